//! The resync job: puts a bucket's existing versions into the replication queues. The job only lists versions; the
//! shard decides which of them the bucket's rules select.

use crate::bucket_scan::{META_TIMEOUT, object_counts};
use crate::runner::{Next, Progress, Step, Worker};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_client::Client;
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::meta::{BucketsQuery, JobCommand, JobKind, Outcome};
use plinth_protocol::object::versions::VersionsQuery;
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::replication::{COPIES_MAX, QueueCopies, ReplicationChange, ResyncCursor};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind};
use tokio::time::Instant;

/// Buckets that are asked for at a time.
const BUCKETS_AT_A_TIME: u32 = 100;

/// Goes through the buckets whose rules have a `Resync`.
pub struct ResyncWorker;

impl Worker for ResyncWorker {
    fn kind(&self) -> JobKind {
        JobKind::Resync
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let mut cursor = cursor.map_or(Ok(ResyncCursor::default()), |bytes| ResyncCursor::decode(&bytes))?;
            if let Some((name, revision)) = cursor.bucket.clone() {
                let row = client.bucket_now(&name).await?;
                // If more is asked for meanwhile, the bucket is begun again.
                let row = row.filter(|row| row.rules().resync.is_some_and(|due| due.revision == revision));
                let has_more = match &row {
                    Some(row) => page(client, row, revision, &mut cursor).await?,
                    None => false,
                };
                if !has_more {
                    (cursor.bucket, cursor.after, cursor.total) = (None, None, cursor.done);
                }
            } else if let Some((row, revision)) = first_due(client).await? {
                cursor.total += object_counts(client).await?.get(&row.bucket).copied().unwrap_or(0);
                cursor.bucket = Some((row.name, revision));
            } else {
                let text = format!("{} versions were queued; to follow them: plinth replication list", cursor.queued);
                return Ok(Step { bytes: 0, next: Next::Done(text) });
            }
            progress.tell(cursor.done, Some(cursor.total.max(cursor.done)), "objects");
            Ok(Step { bytes: 0, next: Next::GoOn(cursor.to_bytes()) })
        })
    }
}

async fn first_due(client: &Client) -> Result<Option<(BucketRow, u64)>, Failure> {
    let query = BucketsQuery { prefix: String::new(), after: None, limit: BUCKETS_AT_A_TIME, account: None };
    let is_due = |row: &BucketRow| row.state == BucketState::Active && row.rules().resync.is_some();
    let found = client.walk_buckets(query).find(is_due).await?;
    Ok(found.and_then(|row| row.rules().resync.map(|due| (row, due.revision))))
}

/// Does the next versions; returns whether the bucket has more.
async fn page(client: &Client, row: &BucketRow, revision: u64, cursor: &mut ResyncCursor) -> Result<bool, Failure> {
    // What is written after the listing must meet the rules in its commit.
    if row.unsettled {
        client.resume_bucket(row.clone()).await?;
    }
    let (bucket, (after, after_modified)) = (row.bucket, cursor.after.clone().unzip());
    let (prefix, limit) = (String::new(), COPIES_MAX as u32);
    let query = VersionsQuery { bucket, prefix, delimiter: None, after, after_version: None, after_modified, limit };
    let mut page = match client.versions(query).await {
        Err(failure) if failure.kind == FailureKind::NotFound => return Ok(false),
        page => page?,
    };
    // The versions of a key are sent oldest first if one commit queues them.
    let last = page.entries.last().filter(|_| page.more).map(|last| last.key.clone());
    if page.entries.first().is_some_and(|first| Some(&first.key) != last.as_ref()) {
        page.entries.retain(|entry| Some(&entry.key) != last.as_ref());
    }
    if let Some(last) = page.entries.last() {
        let versions = page.entries.iter().map(|entry| (entry.key.clone(), entry.row.version_id())).collect();
        let (group, command) = (client.group_of(bucket, &last.key), QueueCopies { bucket, revision, versions });
        match client.mutate(group, JobCommand::QueueCopies(command).into(), None, Instant::now() + META_TIMEOUT).await?
        {
            Outcome::Changed(queued) => cursor.queued += queued,
            _ => return Err(Failure::new(FailureKind::Unavailable, "a shard does not take the versions yet")),
        }
        cursor.done += page.entries.iter().filter(|entry| !entry.row.marker).count() as u64;
        cursor.after = Some((last.key.clone(), last.row.modified));
    }
    if !page.more {
        client.configure_bucket(row, BucketChange::Replication(ReplicationChange::Resynced(revision))).await?;
    }
    Ok(page.more)
}
