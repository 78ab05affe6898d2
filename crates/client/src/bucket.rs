//! Looks up, lists, creates and deletes buckets. A bucket is a row in the system group that every shard must know of;
//! [`saga`] has the steps that keep them in agreement.

pub(crate) mod cache;
pub(crate) mod configuration;
pub(crate) mod forgotten;
pub(crate) mod free_room;
pub(crate) mod list;
pub(crate) mod quota_room;
#[doc(hidden)]
pub mod saga;
pub(crate) mod snapshots;
pub(crate) mod unknown;

use crate::client::{Client, unexpected};
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::cluster::sets::FIRST_SET;
use plinth_protocol::iam::BucketAccess;
use plinth_protocol::meta::{
    BucketsPage, BucketsQuery, Command, CreateBucket, LIST_ENTRIES_MAX, Outcome, Query, Reply,
};
use plinth_protocol::object::versions::VersionsQuery;
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, GroupId};
use saga::Groups;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a whole saga, or one look at a bucket, may take.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(15);

/// A walk over buckets in name order, which asks for one page at a time.
pub struct BucketWalk<'a> {
    client: &'a Client,
    /// The query for the next page; none after the last page.
    query: Option<BucketsQuery>,
    rows: std::vec::IntoIter<BucketRow>,
    patience: Duration,
}

impl BucketWalk<'_> {
    /// Sets how long the request for one page may take.
    pub fn patience(self, patience: Duration) -> Self {
        BucketWalk { patience, ..self }
    }

    /// Returns the next bucket, whatever its state.
    pub async fn next(&mut self) -> Result<Option<BucketRow>, Failure> {
        if let Some(query) = self.query.as_ref().filter(|_| self.rows.len() == 0) {
            let page = self.client.buckets_within(query.clone(), self.patience).await?;
            let last = page.buckets.last().filter(|_| page.more);
            self.query = last.map(|last| BucketsQuery { after: Some(last.name.clone()), ..query.clone() });
            self.rows = page.buckets.into_iter();
        }
        Ok(self.rows.next())
    }

    /// Returns the next bucket that is wanted.
    pub async fn find(mut self, is_wanted: impl Fn(&BucketRow) -> bool) -> Result<Option<BucketRow>, Failure> {
        while let Some(row) = self.next().await? {
            if is_wanted(&row) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Returns all remaining buckets that are wanted.
    pub async fn filter(mut self, is_wanted: impl Fn(&BucketRow) -> bool) -> Result<Vec<BucketRow>, Failure> {
        let mut rows = Vec::new();
        while let Some(row) = self.next().await? {
            rows.extend(is_wanted(&row).then_some(row));
        }
        Ok(rows)
    }
}

impl Client {
    /// Returns a bucket by name, from memory of the last seconds where possible. When a shard
    /// answers `NoSuchBucket`, that memory has been dropped: ask again, once, and see whether the
    /// bucket's id is another one.
    pub async fn bucket(&self, name: &str) -> Result<Option<Arc<BucketRow>>, Failure> {
        match self.inner.buckets.get(name) {
            Some(row) => Ok(Some(row)),
            None => self.bucket_now(name).await,
        }
    }

    /// Returns a bucket by name as group 0 has it now. One that is being deleted still exists: its deletion may be refused.
    pub async fn bucket_now(&self, name: &str) -> Result<Option<Arc<BucketRow>>, Failure> {
        if self.tenant.account.is_empty() || self.inner.buckets.has_seen(name) {
            return self.look_up(name).await;
        }
        Box::pin(self.inner.buckets.unknown.look_up(&self.tenant, name, self.look_up(name))).await
    }

    async fn look_up(&self, name: &str) -> Result<Option<Arc<BucketRow>>, Failure> {
        let row = self.bucket_row(name, Instant::now() + BUCKET_TIMEOUT).await?;
        let Some(row) = row.filter(|row| row.exists()).map(Arc::new) else {
            self.inner.buckets.forget(name);
            return Ok(None);
        };
        match row.state {
            BucketState::Active => self.inner.buckets.put(row.clone()),
            _ => self.inner.buckets.forget(name),
        }
        Ok(Some(row))
    }

    /// Returns a page of buckets in name order; those half-way in or out are among them, with their state.
    pub async fn buckets(&self, query: BucketsQuery) -> Result<BucketsPage, Failure> {
        self.buckets_within(query, BUCKET_TIMEOUT).await
    }

    async fn buckets_within(&self, query: BucketsQuery, patience: Duration) -> Result<BucketsPage, Failure> {
        match self.query(GROUP_SYSTEM, Query::Buckets(query), Instant::now() + patience).await? {
            Reply::Buckets(page) => Ok(page),
            _ => Err(unexpected("Buckets")),
        }
    }

    /// Walks over the buckets of a query. Its limit is the size of a page.
    pub fn walk_buckets(&self, query: BucketsQuery) -> BucketWalk<'_> {
        BucketWalk { client: self, query: Some(query), rows: Default::default(), patience: BUCKET_TIMEOUT }
    }

    /// Walks over all buckets. With an account, buckets of other accounts may be left out.
    pub fn all_buckets(&self, account: Option<String>) -> BucketWalk<'_> {
        self.walk_buckets(BucketsQuery { prefix: String::new(), after: None, limit: LIST_ENTRIES_MAX, account })
    }

    /// Creates a bucket in group 0 and every shard. The outcome is the active row, or the refusal
    /// `BucketExists`, `BucketOwnedByYou` or `TooManyBuckets`. Without `access` the bucket is private. It has
    /// the configuration of `changes` before anything can be written to it.
    pub async fn create_bucket(
        &self,
        name: &str,
        owner: &str,
        location: Option<String>,
        access: Option<BucketAccess>,
        changes: Vec<BucketChange>,
    ) -> Result<Outcome, Failure> {
        self.check_numbers()?;
        let bucket = BucketId(self.inner.rng.u64());
        let create =
            CreateBucket { bucket, name: name.into(), owner: owner.into(), location, numbered: true, access, changes };
        let changes_directory = create.access.is_some();
        let outcome = saga::create(&self.groups(), create).await?;
        if changes_directory {
            self.learn_own_change().await;
        }
        Ok(outcome)
    }

    /// Deletes an empty bucket from every shard and group 0. The outcome is `Done`, or the refusal
    /// `NoSuchBucket`, also where another bucket has the name by now, or `BucketNotEmpty`.
    pub async fn delete_bucket(&self, name: &str, bucket: BucketId) -> Result<Outcome, Failure> {
        self.check_numbers()?;
        // The listing comes first, since it also brings the splits that the map lacks.
        if self.has_feature(Feature::Splits) && self.has_versions(bucket).await? && self.map().has_cuts() {
            return Ok(saga::not_empty("objects are left"));
        }
        self.delete_unlisted_bucket(name, bucket).await
    }

    /// As [`Client::delete_bucket`], for an operator, who may not list objects. The shards refuse if there are any.
    pub async fn delete_unlisted_bucket(&self, name: &str, bucket: BucketId) -> Result<Outcome, Failure> {
        self.check_sets_answer(bucket).await?;
        self.delete_checked_bucket(name, bucket).await
    }

    /// Fails unless every shard of a further set answers. A deletion that waited for one would leave the bucket half closed.
    async fn check_sets_answer(&self, bucket: BucketId) -> Result<(), Failure> {
        self.refresh_map().await?;
        let (map, deadline) = (self.map(), Instant::now() + BUCKET_TIMEOUT);
        for shard in map.shards.iter().filter(|shard| shard.set() != FIRST_SET) {
            self.query(shard.group, Query::Home(bucket), deadline).await?;
        }
        Ok(())
    }

    async fn delete_checked_bucket(&self, name: &str, bucket: BucketId) -> Result<Outcome, Failure> {
        let outcome = saga::delete(&self.groups(), name, bucket).await;
        self.inner.buckets.forget(name);
        outcome
    }

    /// Returns whether a bucket has an object, a version or a delete marker.
    async fn has_versions(&self, bucket: BucketId) -> Result<bool, Failure> {
        let (prefix, after) = (String::new(), None);
        let first = VersionsQuery {
            bucket,
            prefix,
            delimiter: None,
            after,
            after_version: None,
            after_modified: None,
            limit: 1,
        };
        match self.versions(first).await {
            // A shard has closed it already, or it is an incomplete clone. The shards decide.
            Err(failure) if failure.kind == FailureKind::NotFound => Ok(false),
            page => Ok(!page?.entries.is_empty()),
        }
    }

    /// Fails with `Conflict` where some voters may not know numbered changes of buckets.
    fn check_numbers(&self) -> Result<(), Failure> {
        if self.has_feature(Feature::NumberedBucketChanges) {
            return Ok(());
        }
        let text =
            "some metadata nodes run an older version: no bucket is created or deleted here until all are upgraded";
        Err(Failure::new(FailureKind::Conflict, text))
    }

    /// Takes a bucket that stands half-way, or whose rules are unsettled, to where it was going.
    pub async fn resume_bucket(&self, row: BucketRow) -> Result<(), Failure> {
        self.check_numbers()?;
        tracing::info!(bucket = %row.bucket, state = ?row.state, "resuming an interrupted bucket change");
        saga::finish(&self.groups(), row).await.map(drop)
    }

    /// Returns the groups as a saga sees them, for [`BUCKET_TIMEOUT`] from now on.
    pub(crate) fn groups(&self) -> ClusterGroups<'_> {
        ClusterGroups { client: self, deadline: Instant::now() + BUCKET_TIMEOUT }
    }

    async fn bucket_row(&self, name: &str, deadline: Instant) -> Result<Option<BucketRow>, Failure> {
        match self.query(GROUP_SYSTEM, Query::Bucket(name.into()), deadline).await? {
            Reply::Bucket(row) => Ok(Some(row)),
            Reply::Absent(_) => Ok(None),
            _ => Err(unexpected("Bucket")),
        }
    }
}

/// The groups of a cluster, until a deadline.
pub(crate) struct ClusterGroups<'a> {
    client: &'a Client,
    deadline: Instant,
}

impl Groups for ClusterGroups<'_> {
    async fn mutate(&self, group: GroupId, command: Command) -> Result<Outcome, Failure> {
        self.client.mutate(group, command, None, self.deadline).await
    }

    async fn bucket_row(&self, name: &str) -> Result<Option<BucketRow>, Failure> {
        self.client.bucket_row(name, self.deadline).await
    }

    async fn parts(&self, row: &BucketRow) -> Result<Vec<GroupId>, Failure> {
        match self.client.has_feature(Feature::PausedDeletions) {
            true => self.client.shards_of_row(row).await,
            false => Ok(Vec::new()),
        }
    }

    fn shard_groups(&self) -> Vec<GroupId> {
        self.client.view().shard_groups().into_iter().collect()
    }
}
