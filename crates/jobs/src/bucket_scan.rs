//! A job's bucket scan: iterates resumably over all buckets in name order, or over those with a given kind of
//! configuration. It measures progress by the shards' object counters.

use crate::configured::next;
use crate::runner::{Parts, Progress};
use bytes::Bytes;
use plinth_client::Client;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::bucket::lifecycle::BucketScanCursor;
use plinth_protocol::meta::{JOB_PARTS_MAX, JobProgress, Query, Reply, ShardStat};
use plinth_protocol::object::BucketRow;
use plinth_protocol::{BucketId, Failure, FailureKind, GroupId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a request to the metadata may take.
pub(crate) const META_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the bucket to work on as it is now: the one that the bucket scan is inside, else the next; nothing at the end.
pub(crate) async fn bucket(
    client: &Client,
    kind: Option<DocumentKind>,
    bucket_scan: &mut BucketScanCursor,
) -> Result<Option<Stop>, Failure> {
    if let Some(name) = bucket_scan.bucket.as_deref().filter(|_| bucket_scan.is_inside) {
        return Ok(Some(client.bucket_now(name).await?.map_or(Stop::Gone, Stop::At)));
    }
    if bucket_scan.total.is_none() {
        let buckets = counted(client, kind, bucket_scan.only.as_deref()).await?;
        bucket_scan.total = Some(buckets.iter().map(|(_, count)| *count).fold(0, u64::saturating_add));
    }
    let row = next(client, kind, bucket_scan.only.as_deref(), bucket_scan.bucket.clone()).await?;
    let Some(row) = row.filter(|row| bucket_scan.last.as_ref().is_none_or(|last| row.name <= *last)) else {
        return Ok(None);
    };
    let count = object_count(client, row.bucket).await?;
    (bucket_scan.bucket, bucket_scan.is_inside, bucket_scan.left) = (Some(row.name.clone()), true, count);
    Ok(Some(Stop::At(Arc::new(row))))
}

/// Returns the names of the buckets of a scan, each with its count of objects.
async fn counted(
    client: &Client,
    kind: Option<DocumentKind>,
    only: Option<&str>,
) -> Result<Vec<(String, u64)>, Failure> {
    let (counts, mut buckets) = (object_counts(client).await?, Vec::<(String, u64)>::new());
    while let Some(row) = next(client, kind, only, buckets.last().map(|(name, _)| name.clone())).await? {
        buckets.push((row.name, counts.get(&row.bucket).copied().unwrap_or(0)));
    }
    Ok(buckets)
}

/// Divides a scan of all buckets that has not begun into scans of consecutive names. `cursor` makes a job's cursor of one.
pub(crate) async fn divide(
    client: &Client,
    kind: DocumentKind,
    whole: &BucketScanCursor,
    cursor: impl Fn(BucketScanCursor) -> Bytes,
) -> Result<Parts, Failure> {
    if *whole != BucketScanCursor::default() {
        return Ok(Vec::new());
    }
    let buckets = counted(client, Some(kind), None).await?;
    let (mut parts, mut before) = (Vec::new(), None);
    let mut shares = buckets.chunks(buckets.len().div_ceil(JOB_PARTS_MAX).max(1)).peekable();
    while let Some(share) = shares.next() {
        let total = Some(share.iter().map(|(_, count)| *count).fold(0, u64::saturating_add));
        // The parts leave no name out: the last one has no end.
        let last = shares.peek().and(share.last()).map(|(name, _)| name.clone());
        let scan =
            BucketScanCursor { bucket: std::mem::replace(&mut before, last.clone()), total, last, ..whole.clone() };
        parts.push((cursor(scan), JobProgress { done: 0, total, unit: "objects".into() }));
    }
    Ok(parts)
}

/// Where a bucket scan is.
pub(crate) enum Stop {
    /// At this bucket.
    At(Arc<BucketRow>),
    /// At one that has been deleted meanwhile.
    Gone,
}

/// Counts objects of the bucket as done.
pub(crate) fn advance(bucket_scan: &mut BucketScanCursor, objects: u64, progress: &Progress) {
    let objects = objects.min(bucket_scan.left);
    (bucket_scan.done, bucket_scan.left) = (bucket_scan.done.saturating_add(objects), bucket_scan.left - objects);
    progress.tell(bucket_scan.done, bucket_scan.total.max(Some(bucket_scan.done)), "objects");
}

/// Goes through the bucket's objects another time.
pub(crate) async fn repeat(
    client: &Client,
    bucket_scan: &mut BucketScanCursor,
    bucket: BucketId,
) -> Result<(), Failure> {
    let count = object_count(client, bucket).await?;
    bucket_scan.total = bucket_scan.total.map(|total| total.saturating_add(count));
    (bucket_scan.done, bucket_scan.left) = (bucket_scan.done.saturating_add(bucket_scan.left), count);
    Ok(())
}

/// Leaves the bucket. What no rule has selected counts as done.
pub(crate) fn leave(bucket_scan: &mut BucketScanCursor, progress: &Progress) {
    advance(bucket_scan, u64::MAX, progress);
    bucket_scan.is_inside = false;
}

pub(crate) async fn shard_stat(client: &Client, shard: GroupId) -> Result<ShardStat, Failure> {
    match client.query(shard, Query::ShardStat, Instant::now() + META_TIMEOUT).await? {
        Reply::ShardStat(stat) => Ok(stat),
        _ => Err(Failure::new(FailureKind::Internal, "unexpected answer: ShardStat")),
    }
}

async fn object_count(client: &Client, bucket: BucketId) -> Result<u64, Failure> {
    let mut stats = Vec::new();
    for shard in client.shards_of(bucket).await? {
        stats.push(shard_stat(client, shard).await?);
    }
    Ok(plinth_protocol::cluster::shard_usage::usage_of(&stats).get(&bucket).map_or(0, |usage| usage.objects))
}

pub(crate) async fn object_counts(client: &Client) -> Result<BTreeMap<BucketId, u64>, Failure> {
    let usage = client.bucket_usage(Instant::now() + META_TIMEOUT).await?;
    Ok(usage.into_iter().map(|(bucket, usage)| (bucket, usage.objects)).collect())
}

/// Returns a group's time in milliseconds since 1970. No clock of this machine counts.
pub(crate) fn time_ms(client: &Client, group: GroupId) -> Result<u64, Failure> {
    let unknown = || Failure::new(FailureKind::Unavailable, format!("the time of {group} is not known"));
    Ok(client.group_time(group).ok_or_else(unknown)?.millis())
}
