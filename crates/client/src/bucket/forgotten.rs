//! Finds the snapshots and clones that shards still have after a recovery of the system group has lost their rows.
//!
//! Such a snapshot keeps versions from being deleted, and such a clone keeps its snapshot. Shards don't know names, so each gets
//! its row back under a name that is made from its id. From then on it is listed and deleted like any other.

use super::saga;
use super::snapshots::creation;
use crate::client::{Client, unexpected};
use plinth_protocol::bucket::snapshots::{Origin, OriginKind};
use plinth_protocol::meta::{Outcome, Query, Reply};
use plinth_protocol::object::BucketRow;
use plinth_protocol::{BucketId, Failure, GroupId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long one question to a shard may take.
const META_TIMEOUT: Duration = Duration::from_secs(30);

/// A snapshot or a clone that the system group had lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forgotten {
    /// Its new name.
    pub name: String,
    /// The name of the bucket or snapshot that it was made from.
    pub parent: String,
    /// Why it has not got its row back.
    pub refusal: Option<String>,
}

impl Client {
    /// Gives the snapshots and clones their rows back that only shards know. Those of a bucket that is lost too are left out,
    /// because they keep nothing that a client could delete. For operators.
    pub async fn rediscover_derived(&self) -> Result<Vec<Forgotten>, Failure> {
        // A row appears before any shard opens its bucket, and goes after all have closed it. So a bucket that is open both
        // before and after a listing that lacks it is neither being created nor being deleted.
        let open = self.open_buckets().await?;
        let rows = self.all_buckets(None).filter(|_| true).await?;
        let mut rows = BTreeMap::from_iter(rows.into_iter().map(|row| (row.bucket, row)));
        let mut origins = BTreeMap::new();
        for (bucket, groups) in open.into_iter().filter(|(bucket, _)| !rows.contains_key(bucket)) {
            origins.extend(self.origin_in(bucket, &groups).await?.map(|origin| (bucket, origin)));
        }
        let mut found = Vec::new();
        // A clone follows its snapshot, which may be among the lost ones.
        while let Some((&bucket, &origin)) = origins.iter().find(|(_, origin)| rows.contains_key(&origin.parent)) {
            origins.remove(&bucket);
            let (forgotten, row) = self.register(&rows[&origin.parent], origin.kind, bucket).await?;
            rows.extend(row.map(|row| (bucket, row)));
            found.push(forgotten);
        }
        Ok(found)
    }

    /// Returns the open buckets, each with the shards that have it open.
    async fn open_buckets(&self) -> Result<BTreeMap<BucketId, BTreeSet<GroupId>>, Failure> {
        let mut open: BTreeMap<BucketId, BTreeSet<GroupId>> = BTreeMap::new();
        for group in self.each_shard() {
            let Reply::ShardStat(stat) = self.query(group, Query::ShardStat, Instant::now() + META_TIMEOUT).await?
            else {
                return Err(unexpected("ShardStat"));
            };
            for (bucket, _) in stat.buckets {
                open.entry(bucket).or_default().insert(group);
            }
        }
        Ok(open)
    }

    /// Returns what a bucket was made from, if one of these shards has keys of it and knows it as a snapshot or a clone.
    async fn origin_in(&self, bucket: BucketId, groups: &BTreeSet<GroupId>) -> Result<Option<Origin>, Failure> {
        for group in groups {
            match self.query(*group, Query::Derivation(bucket), Instant::now() + META_TIMEOUT).await? {
                Reply::Derivation(derived) => return Ok(Some(derived.origin)),
                Reply::Absent(_) => {}
                _ => return Err(unexpected("Derivation")),
            }
        }
        Ok(None)
    }

    async fn register(
        &self,
        parent: &BucketRow,
        kind: OriginKind,
        bucket: BucketId,
    ) -> Result<(Forgotten, Option<BucketRow>), Failure> {
        let name = match kind {
            OriginKind::Snapshot => format!("snapshot-{bucket}"),
            OriginKind::Clone => format!("clone-{bucket}"),
        };
        let outcome = saga::create(&self.groups(), creation(parent, kind, bucket, &name)).await?;
        let forgotten = Forgotten { name, parent: parent.name.clone(), refusal: None };
        match outcome {
            Outcome::Bucket(row) => Ok((forgotten, Some(row))),
            Outcome::Refused(refusal) => Ok((Forgotten { refusal: Some(refusal.text), ..forgotten }, None)),
            _ => Err(unexpected("Bucket")),
        }
    }
}
