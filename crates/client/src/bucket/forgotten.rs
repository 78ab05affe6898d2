//! Brings back the buckets, snapshots and clones that only some shards remember after a recovery of the metadata.
//!
//! Without a row in the system group, a bucket keeps its space, a snapshot keeps versions from being deleted, and a clone keeps its
//! snapshot. Shards know neither names nor owners, so each gets a row under a name that is made from its id. It is then listed and
//! deleted like any other.
//!
//! A clone can be neither listed nor emptied while a shard lacks its snapshot. So that shard takes the snapshot again, at its time.

use super::saga;
use super::snapshots::creation;
use crate::client::{Client, unexpected};
use plinth_protocol::bucket::snapshots::{OriginKind, SnapshotRound};
use plinth_protocol::bucket::{BucketChange, BucketRules};
use plinth_protocol::iam::ACCOUNT_ROOT;
use plinth_protocol::meta::{BucketCommand, CreateBucket, Outcome, Query, Reply};
use plinth_protocol::object::BucketRow;
use plinth_protocol::packs::PACKS;
use plinth_protocol::{BucketId, Failure, GroupId, HybridTime};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long one question to a shard may take.
const META_TIMEOUT: Duration = Duration::from_secs(30);

/// A bucket, a snapshot or a clone that a recovery had lost, wholly or in part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forgotten {
    /// Its name, which is new if its row was lost.
    pub name: String,
    /// The name of the bucket or snapshot that it was made from, if any.
    pub parent: Option<String>,
    /// Why it has not come back.
    pub refusal: Option<String>,
}

impl Client {
    /// Brings back the buckets, snapshots and clones that only some shards know. For operators.
    pub async fn rediscover_buckets(&self) -> Result<Vec<Forgotten>, Failure> {
        // A row appears before any shard opens its bucket, and goes after all have closed it. So a bucket that is open both
        // before and after a listing that lacks it is neither being created nor being deleted.
        let open = self.open_buckets().await?;
        let rows = self.all_buckets(None).filter(|_| true).await?;
        let mut rows = BTreeMap::from_iter(rows.into_iter().map(|row| (row.bucket, row)));
        let mut lost = BTreeMap::new();
        for (bucket, group) in open.into_iter().filter(|(bucket, _)| *bucket != PACKS && !rows.contains_key(bucket)) {
            match self.query(group, Query::Rules(bucket), Instant::now() + META_TIMEOUT).await? {
                Reply::Rules(rules) => _ = lost.insert(bucket, rules),
                Reply::Absent(_) => {}
                _ => return Err(unexpected("Rules")),
            }
        }
        let mut found = Vec::new();
        // A snapshot or a clone follows its parent, which may be among the lost ones.
        while let Some((bucket, rules)) =
            lost.extract_if(.., |_, rules| rules.origin.is_none_or(|it| rows.contains_key(&it.parent))).next()
        {
            let parent = rules.origin.map(|origin| &rows[&origin.parent]);
            let create = creation_again(bucket, &rules, parent);
            let mut forgotten =
                Forgotten { name: create.name.clone(), parent: parent.map(|it| it.name.clone()), refusal: None };
            match saga::create(&self.groups(), create).await? {
                Outcome::Bucket(row) => _ = rows.insert(bucket, row),
                Outcome::Refused(refusal) => forgotten.refusal = Some(refusal.text),
                _ => return Err(unexpected("Bucket")),
            }
            found.push(forgotten);
        }
        for (at, snapshot, groups) in self.partly_lost(&rows).await? {
            let Some(parent) = snapshot.rules().origin.and_then(|origin| rows.get(&origin.parent)) else { continue };
            let refusal = self.take_again(snapshot, at, &groups).await?;
            found.retain(|known| known.name != snapshot.name);
            found.push(Forgotten { name: snapshot.name.clone(), parent: Some(parent.name.clone()), refusal });
        }
        Ok(found)
    }

    /// Returns the snapshots that have clones in some shards and are missing in others, each with its time and those others. The
    /// oldest comes first, because a shard takes no snapshot from before its last one.
    async fn partly_lost<'a>(
        &self,
        rows: &'a BTreeMap<BucketId, BucketRow>,
    ) -> Result<Vec<(HybridTime, &'a BucketRow, Vec<GroupId>)>, Failure> {
        let mut found = Vec::new();
        for row in rows.values().filter(|row| row.rules().is_snapshot()) {
            let mut cloned_at = None;
            let mut lacking = Vec::new();
            for (group, part) in self.derivation_parts(row.bucket).await? {
                match part.and_then(|part| Some((part.moment?.at, part.clones))) {
                    None => lacking.push(group),
                    Some((_, 0)) => {}
                    Some((at, _)) => cloned_at = Some(at),
                }
            }
            found.extend(cloned_at.filter(|_| !lacking.is_empty()).map(|at| (at, row, lacking)));
        }
        found.sort_by_key(|(at, ..)| *at);
        Ok(found)
    }

    /// Has some shards take a snapshot at an earlier time. Returns why one has refused.
    async fn take_again(
        &self,
        snapshot: &BucketRow,
        at: HybridTime,
        groups: &[GroupId],
    ) -> Result<Option<String>, Failure> {
        self.open_where_lost(snapshot).await?;
        for group in groups {
            let round = SnapshotRound { snapshot: snapshot.bucket, round: self.draw(), at: None };
            let take = BucketCommand::TakeSnapshot(SnapshotRound { at: Some(at), ..round.clone() });
            for step in [BucketCommand::PrepareSnapshot(round), take] {
                let outcome = self.mutate(*group, step.into(), None, Instant::now() + META_TIMEOUT).await?;
                if let Outcome::Refused(refusal) = outcome {
                    return Ok(Some(format!("{group} can't take it again: {}", refusal.text)));
                }
            }
        }
        Ok(None)
    }

    /// Returns the open buckets, each with a shard that has it open.
    async fn open_buckets(&self) -> Result<BTreeMap<BucketId, GroupId>, Failure> {
        let mut open = BTreeMap::new();
        for group in self.each_shard() {
            let Reply::ShardStat(stat) = self.query(group, Query::ShardStat, Instant::now() + META_TIMEOUT).await?
            else {
                return Err(unexpected("ShardStat"));
            };
            open.extend(stat.buckets.into_iter().map(|(bucket, _)| (bucket, group)));
        }
        Ok(open)
    }
}

/// Returns the command that gives a lost bucket a row. One without a parent goes to the root account.
fn creation_again(bucket: BucketId, rules: &BucketRules, parent: Option<&BucketRow>) -> CreateBucket {
    if let Some((origin, parent)) = rules.origin.zip(parent) {
        let kind = if origin.kind == OriginKind::Snapshot { "snapshot" } else { "clone" };
        return creation(parent, origin.kind, bucket, &format!("{kind}-{bucket}"));
    }
    let changes = rules.versioning.map(BucketChange::Versioning).into_iter().chain(rules.lock.map(BucketChange::Lock));
    CreateBucket {
        bucket,
        name: format!("bucket-{bucket}"),
        owner: ACCOUNT_ROOT.into(),
        location: None,
        numbered: true,
        access: None,
        changes: changes.collect(),
    }
}
