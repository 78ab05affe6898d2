//! Client calls that create and delete snapshots and clones of buckets, and recover a bucket to a point in time.
//!
//! A snapshot or clone is created like any bucket, and then attached in its shards. A snapshot is released there,
//! and then deleted like any bucket. Every step is idempotent, so an interrupted caller repeats the same request.

use super::list::{ShardWalk, last_shown};
use crate::bucket::saga;
use crate::client::{Client, unexpected};
use plinth_iam::directory::account_id;
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::bucket::snapshots::{
    Derivation, Moment, Origin, OriginKind, RecoverKeys, RecoveryState, SnapshotRound,
};
use plinth_protocol::iam::{BucketAccess, ResourcePolicy};
use plinth_protocol::meta::{
    BucketCommand, Command, CreateBucket, JobCommand, ListPage, ListQuery, Outcome, Query, Refusal, RefusalKind, Reply,
};
use plinth_protocol::object::versions::{VersionEntry, VersionsPage, VersionsQuery};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::{BucketId, Failure, GroupId};
use std::time::Duration;
use tokio::time::Instant;

/// How long a request to a shard, or one page of a listing, may take.
const META_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a snapshot is tried, if its bucket splits meanwhile or a shard answers only after its pause has ended.
const ATTACH_TRIES_MAX: u32 = 5;

/// A decided answer: what was asked for, or why not.
type Decided<T> = Result<Result<T, Refusal>, Failure>;

/// Returns the settings that a snapshot, clone or restored copy begins with: only its account's root may use it.
///
/// Denials that protect the source name the source. Whoever may read all buckets but that one must not get at its data under
/// another name, until the owner has decided so.
pub fn for_root_alone(bucket: BucketId, name: &str, owner: &str) -> BucketAccess {
    let root = plinth_iam::arn::root(&account_id(owner));
    let document = format!(
        r#"{{"Version":"2012-10-17","Statement":[{{"Sid":"OnlyRoot","Effect":"Deny","Principal":"*","Action":"s3:*","Resource":["arn:aws:s3:::{name}","arn:aws:s3:::{name}/*"],"Condition":{{"StringNotEquals":{{"aws:PrincipalArn":"{root}"}}}}}}]}}"#
    );
    BucketAccess { policy: Some(ResourcePolicy { document, ..Default::default() }), ..BucketAccess::private(bucket) }
}

/// Returns the command that creates a snapshot or a clone.
pub(super) fn creation(parent: &BucketRow, kind: OriginKind, bucket: BucketId, name: &str) -> CreateBucket {
    CreateBucket {
        bucket,
        name: name.into(),
        owner: parent.owner.clone(),
        location: parent.location.clone(),
        numbered: true,
        access: Some(for_root_alone(bucket, name, &parent.owner)),
        changes: vec![BucketChange::Origin(Origin { kind, parent: parent.bucket })],
    }
}

/// Joins what two shards know of a snapshot or a clone. It is ready only if both are, with the same time.
fn joined(one: Derivation, other: Derivation) -> Derivation {
    let at = |part: &Derivation| part.moment.map(|moment| moment.at);
    let later =
        |one: Moment, other: Moment| Moment { at: one.at.max(other.at), reach: one.reach.max(other.reach), ..one };
    Derivation {
        is_ready: one.is_ready && other.is_ready && at(&one) == at(&other),
        moment: one.moment.zip(other.moment).map(|(one, other)| later(one, other)),
        clones: one.clones.max(other.clones),
        linked: one.linked.saturating_add(other.linked),
        ..one
    }
}

fn derived(outcome: Outcome) -> Decided<Derivation> {
    match outcome {
        Outcome::Derived(derived) => Ok(Ok(*derived)),
        Outcome::Refused(refusal) => Ok(Err(refusal)),
        _ => Err(unexpected("Derived")),
    }
}

impl Client {
    /// Makes a snapshot of a bucket or a clone of a snapshot, under a valid name of a bucket; or finishes that. A clone
    /// serves nothing until [`Client::fill_clone`] has said so. For operators.
    pub async fn derive_bucket(
        &self,
        parent: &BucketRow,
        kind: OriginKind,
        name: &str,
    ) -> Decided<(BucketId, Derivation)> {
        // A client that knows of no split goes by the id, so that must lead to the same shard of the founding map.
        let map = self.map();
        let founded = |id: BucketId| {
            map.shards.iter().rfind(|it| it.parent.is_none() && it.start.place() <= (id, "")).map(|it| it.group)
        };
        let mut drawn = std::iter::repeat_with(|| BucketId(self.inner.rng.u64()));
        let bucket = drawn.find(|id| founded(*id) == founded(parent.bucket)).expect("the draws do not end");
        let origin = Origin { kind, parent: parent.bucket };
        let row = match saga::create(&self.groups(), creation(parent, kind, bucket, name)).await? {
            Outcome::Bucket(row) => Some(row),
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::BucketOwnedByYou => {
                self.bucket_now(name).await?.map(|row| BucketRow::clone(&row))
            }
            Outcome::Refused(refusal) => return Ok(Err(refusal)),
            _ => return Err(unexpected("Bucket")),
        };
        let taken = || Ok(Err(Refusal { kind: RefusalKind::BucketExists, text: format!("the name {name} is taken") }));
        let Some(row) = row.filter(|row| row.rules().origin == Some(origin)) else { return taken() };
        if kind == OriginKind::Clone {
            self.open_where_lost(&row).await?;
        }
        if self.derivation(row.bucket).await?.is_some_and(|known| known.is_ready) {
            return taken();
        }
        let attached = self.attach(row.bucket, kind).await?;
        if attached.is_err() && kind == OriginKind::Clone {
            // Its snapshot may have been released meanwhile. The empty clone would keep that from being deleted.
            self.delete_checked_bucket(name, row.bucket).await?;
        }
        Ok(attached.map(|derived| (row.bucket, derived)))
    }

    /// Opens a snapshot or a clone again if the recovery of a further set has lost it in some of its shards.
    pub(super) async fn open_where_lost(&self, row: &BucketRow) -> Result<(), Failure> {
        if row.state == BucketState::Active
            && self.derivation_parts(row.bucket).await?.iter().any(|(_, part)| part.is_none())
        {
            saga::open(&self.groups(), row.clone()).await?;
        }
        Ok(())
    }

    /// Attaches a bucket in all its shards. A snapshot in several of them takes two steps (`state/bucket/cut_snapshots.rs`).
    async fn attach(&self, bucket: BucketId, kind: OriginKind) -> Decided<Derivation> {
        let mut tries = 1..ATTACH_TRIES_MAX;
        loop {
            let attached = if kind == OriginKind::Clone || self.shards_of(bucket).await?.len() == 1 {
                self.in_each_part(bucket, BucketCommand::AttachBucket(bucket)).await?
            } else {
                let round = SnapshotRound { snapshot: bucket, round: self.draw(), at: None };
                match self.in_each_part(bucket, BucketCommand::PrepareSnapshot(round.clone())).await? {
                    Ok(Derivation { moment, .. }) => {
                        let round = SnapshotRound { at: moment.map(|moment| moment.at), ..round };
                        self.in_each_part(bucket, BucketCommand::TakeSnapshot(round)).await?
                    }
                    refused => refused,
                }
            };
            if !matches!(&attached, Err(refusal) if refusal.kind == RefusalKind::StaleEpoch) || tries.next().is_none() {
                return Ok(attached);
            }
        }
    }

    async fn in_each_part(&self, bucket: BucketId, command: impl Into<Command>) -> Decided<Derivation> {
        let outcomes = self.mutate_each_part(bucket, &command.into(), None, Instant::now() + META_TIMEOUT).await?;
        let parts: Vec<_> = outcomes.into_iter().map(derived).collect::<Result<_, _>>()?;
        match parts.into_iter().collect::<Result<Vec<_>, _>>() {
            Ok(parts) => parts.into_iter().reduce(joined).map(Ok).ok_or_else(|| unexpected("Derived")),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Deletes a snapshot that has no clones, or finishes that. For operators.
    pub async fn delete_snapshot(&self, snapshot: &BucketRow) -> Decided<()> {
        self.check_sets_answer(snapshot.bucket).await?;
        if snapshot.state == BucketState::Opening || snapshot.reopening {
            saga::finish(&self.groups(), snapshot.clone()).await?;
        }
        self.open_where_lost(snapshot).await?;
        // One shard must not release it while another refuses to.
        if self.derivation(snapshot.bucket).await?.is_some_and(|known| known.clones > 0) {
            let text = "only a snapshot without clones can be deleted".into();
            return Ok(Err(Refusal { kind: RefusalKind::WrongBucketState, text }));
        }
        match self.in_each_part(snapshot.bucket, BucketCommand::ReleaseSnapshot(snapshot.bucket)).await? {
            Err(refusal) if refusal.kind != RefusalKind::NoSuchBucket => return Ok(Err(refusal)),
            _ => {}
        }
        Ok(match self.delete_checked_bucket(&snapshot.name, snapshot.bucket).await? {
            Outcome::Refused(Refusal { kind, text }) => {
                let text = format!(
                    "the snapshot shows nothing any more, but keeps its name until you delete it again. {text}"
                );
                Err(Refusal { kind, text })
            }
            _ => Ok(()),
        })
    }

    /// Returns what its shards know of a snapshot or a clone.
    pub async fn derivation(&self, bucket: BucketId) -> Result<Option<Derivation>, Failure> {
        Ok(self.derivation_parts(bucket).await?.into_iter().filter_map(|(_, part)| part).reduce(joined))
    }

    /// Returns the same for each shard that has keys of it.
    pub(super) async fn derivation_parts(
        &self,
        bucket: BucketId,
    ) -> Result<Vec<(GroupId, Option<Derivation>)>, Failure> {
        let (mut parts, mut last) = (Vec::new(), None);
        while let Some(group) = self.next_shard_of(bucket, last).await? {
            match self.query(group, Query::Derivation(bucket), Instant::now() + META_TIMEOUT).await? {
                Reply::Derivation(part) => parts.push((group, Some(part))),
                Reply::Absent(_) => parts.push((group, None)),
                _ => return Err(unexpected("Derivation")),
            }
            last = Some(group);
        }
        Ok(parts)
    }

    /// Gives a clone its next rows in each shard, and returns where it stands then.
    pub async fn fill_clone(&self, clone: BucketId) -> Decided<Derivation> {
        self.in_each_part(clone, JobCommand::FillClone(clone)).await
    }

    /// Commits one step of a recovery, and returns the next one with the counts of this one.
    pub async fn recover_keys(&self, step: RecoverKeys) -> Decided<RecoveryState> {
        let (bucket, deadline) = (step.moment.bucket, Instant::now() + META_TIMEOUT);
        let group = step.began.map(|_| self.group_of(bucket, step.position()));
        let command = JobCommand::RecoverKeys(step).into();
        let outcomes = match group {
            Some(group) => vec![self.mutate(group, command, None, deadline).await?],
            // The first step only finds its times, and must know of the writes in every shard.
            None => self.mutate_each_part(bucket, &command, None, deadline).await?,
        };
        let mut whole: Option<RecoveryState> = None;
        for outcome in outcomes {
            let mut state = match outcome {
                Outcome::Recovered(state) => *state,
                Outcome::Refused(refusal) => return Ok(Err(refusal)),
                _ => return Err(unexpected("Recovered")),
            };
            if let Some((next, other)) = state.next.as_mut().zip(whole.and_then(|other| other.next)) {
                (next.began, next.moment.reach) =
                    (next.began.max(other.began), next.moment.reach.max(other.moment.reach));
            }
            whole = Some(state);
        }
        whole.map(Ok).ok_or_else(|| unexpected("Recovered"))
    }

    /// As [`Client::list`], for a snapshot. The last page may be empty.
    pub async fn list_snapshot(&self, mut query: ListQuery) -> Result<ListPage, Failure> {
        let mut walk = ShardWalk::new(self, query.bucket, META_TIMEOUT);
        let mut whole = ListPage { entries: Vec::new(), prefixes: Vec::new(), more: false };
        while let Some(reply) = walk.ask(&query.prefix, query.after.as_deref(), Query::Snapshot(query.clone())).await? {
            let Reply::Snapshot(page) = reply else { return Err(unexpected("Snapshot")) };
            query.limit = query.limit.saturating_sub((page.entries.len() + page.prefixes.len()) as u32);
            whole.entries.extend(page.entries);
            whole.prefixes.extend(page.prefixes);
            if page.next.is_some() {
                walk.repeat();
            }
            let known = query.after.take().map(|after| (after, query.after_prefix));
            let (after, is_prefix) = page.next.or(last_shown(&whole).max(known)).unzip();
            (query.after, query.after_prefix) = (after, is_prefix == Some(true));
            if query.limit == 0 {
                let is_shown = !whole.entries.is_empty() || !whole.prefixes.is_empty();
                whole.more = is_shown && walk.next(&query.prefix, query.after.as_deref()).await?.is_some();
                break;
            }
        }
        Ok(whole)
    }

    /// As [`Client::versions`], for a snapshot: each object is its key's `null` version.
    pub async fn snapshot_versions(&self, query: VersionsQuery) -> Result<VersionsPage, Failure> {
        let VersionsQuery { bucket, prefix, delimiter, mut after, limit, .. } = query;
        // A key inside a common prefix stands for all of it.
        let rest = after.as_deref().and_then(|after| after.strip_prefix(&prefix));
        let end = rest.zip(delimiter.as_deref().filter(|it| !it.is_empty()));
        let end = end.and_then(|(rest, delimiter)| Some(prefix.len() + rest.find(delimiter)? + delimiter.len()));
        after.iter_mut().zip(end).for_each(|(after, end)| after.truncate(end));
        let list = ListQuery { bucket, prefix, delimiter, after, after_prefix: end.is_some(), limit };
        let ListPage { entries, prefixes, more } = self.list_snapshot(list).await?;
        let entries = entries.into_iter().map(|(key, row)| VersionEntry { key, row, latest: true }).collect();
        Ok(VersionsPage { entries, prefixes, more })
    }
}
