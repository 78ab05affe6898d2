//! Client calls that create and delete snapshots and clones of buckets, and recover a bucket to a point in time.
//!
//! A snapshot or clone is created like any bucket, and then attached in its shard. A snapshot is released in its shard,
//! and then deleted like any bucket. Every step is idempotent, so an interrupted caller repeats the same request.

use crate::bucket::list::absent;
use crate::bucket::saga;
use crate::client::{Client, unexpected};
use plinth_iam::directory::account_id;
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::bucket::snapshots::{Derivation, Origin, OriginKind, RecoverKeys, RecoveryState};
use plinth_protocol::iam::{BucketAccess, ResourcePolicy};
use plinth_protocol::meta::{
    BucketCommand, Command, CreateBucket, JobCommand, ListPage, ListQuery, Outcome, Query, Refusal, RefusalKind, Reply,
};
use plinth_protocol::object::versions::{VersionEntry, VersionsPage, VersionsQuery};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::{BucketId, Failure};
use std::time::Duration;
use tokio::time::Instant;

/// How long a request to a shard, or one page of a listing, may take.
const META_TIMEOUT: Duration = Duration::from_secs(30);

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
        let (origin, group) = (Origin { kind, parent: parent.bucket }, self.group_of(parent.bucket, ""));
        let mut drawn = std::iter::repeat_with(|| BucketId(self.inner.rng.u64()));
        let bucket = drawn.find(|id| self.group_of(*id, "") == group).expect("the draws do not end");
        let create = CreateBucket {
            bucket,
            name: name.into(),
            owner: parent.owner.clone(),
            location: parent.location.clone(),
            numbered: true,
            access: Some(for_root_alone(bucket, name, &parent.owner)),
            changes: vec![BucketChange::Origin(origin)],
        };
        let row = match saga::create(&self.groups(), create).await? {
            Outcome::Bucket(row) => Some(row),
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::BucketOwnedByYou => {
                self.bucket_now(name).await?.map(|row| BucketRow::clone(&row))
            }
            Outcome::Refused(refusal) => return Ok(Err(refusal)),
            _ => return Err(unexpected("Bucket")),
        };
        let taken = || Ok(Err(Refusal { kind: RefusalKind::BucketExists, text: format!("the name {name} is taken") }));
        let Some(row) = row.filter(|row| row.rules().origin == Some(origin)) else { return taken() };
        if self.derivation(row.bucket).await?.is_some_and(|known| known.is_ready) {
            return taken();
        }
        let attached = self.in_shard(row.bucket, BucketCommand::AttachBucket(row.bucket).into()).await?;
        Ok(derived(attached)?.map(|derived| (row.bucket, derived)))
    }

    /// Deletes a snapshot that has no clones, or finishes that. For operators.
    pub async fn delete_snapshot(&self, snapshot: &BucketRow) -> Decided<()> {
        if snapshot.state == BucketState::Opening {
            saga::finish(&self.groups(), snapshot.clone()).await?;
        }
        let release = BucketCommand::ReleaseSnapshot(snapshot.bucket);
        match derived(self.in_shard(snapshot.bucket, release.into()).await?)? {
            Err(refusal) if refusal.kind != RefusalKind::NoSuchBucket => return Ok(Err(refusal)),
            _ => {}
        }
        Ok(match self.delete_bucket(&snapshot.name, snapshot.bucket).await? {
            Outcome::Refused(refusal) => Err(refusal),
            _ => Ok(()),
        })
    }

    /// Returns what its shard knows of a snapshot or a clone.
    pub async fn derivation(&self, bucket: BucketId) -> Result<Option<Derivation>, Failure> {
        match self.query(self.group_of(bucket, ""), Query::Derivation(bucket), Instant::now() + META_TIMEOUT).await? {
            Reply::Derivation(derived) => Ok(Some(derived)),
            Reply::Absent(_) => Ok(None),
            _ => Err(unexpected("Derivation")),
        }
    }

    /// Gives a clone its next rows, and returns where it stands then.
    pub async fn fill_clone(&self, clone: BucketId) -> Decided<Derivation> {
        derived(self.in_shard(clone, JobCommand::FillClone(clone).into()).await?)
    }

    /// Commits one step of a recovery, and returns the next one with the counts of this one.
    pub async fn recover_keys(&self, step: RecoverKeys) -> Decided<RecoveryState> {
        match self.in_shard(step.moment.bucket, JobCommand::RecoverKeys(step).into()).await? {
            Outcome::Recovered(state) => Ok(Ok(*state)),
            Outcome::Refused(refusal) => Ok(Err(refusal)),
            _ => Err(unexpected("Recovered")),
        }
    }

    /// As [`Client::list`], for a snapshot. The last page may be empty.
    pub async fn list_snapshot(&self, mut query: ListQuery) -> Result<ListPage, Failure> {
        let (group, deadline) = (self.group_of(query.bucket, ""), Instant::now() + META_TIMEOUT);
        let mut whole = ListPage { entries: Vec::new(), prefixes: Vec::new(), more: false };
        loop {
            let page = match self.query(group, Query::Snapshot(query.clone()), deadline).await? {
                Reply::Snapshot(page) => page,
                Reply::Absent(kind) => return Err(absent(kind)),
                _ => return Err(unexpected("Snapshot")),
            };
            query.limit = query.limit.saturating_sub((page.entries.len() + page.prefixes.len()) as u32);
            whole.entries.extend(page.entries);
            whole.prefixes.extend(page.prefixes);
            let Some((after, is_prefix)) = page.next else { return Ok(whole) };
            if query.limit == 0 {
                return Ok(ListPage { more: true, ..whole });
            }
            (query.after, query.after_prefix) = (Some(after), is_prefix);
        }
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

    async fn in_shard(&self, bucket: BucketId, command: Command) -> Result<Outcome, Failure> {
        self.mutate(self.group_of(bucket, ""), command, None, Instant::now() + META_TIMEOUT).await
    }
}
