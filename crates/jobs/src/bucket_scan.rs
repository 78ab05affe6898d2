//! A job's bucket scan: iterates resumably over all buckets in name order, or over those with a given kind of
//! configuration. It measures progress by the shards' object counters.

use crate::configured::next;
use crate::runner::Progress;
use plinth_client::Client;
use plinth_protocol::HybridTime;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::bucket::lifecycle::BucketScanCursor;
use plinth_protocol::cluster::calendar::{AHEAD_MS_MIN, Calendar};
use plinth_protocol::cluster::map::ShardRecord;
use plinth_protocol::meta::{Query, Reply, ShardStat};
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
        bucket_scan.total = Some(total(client, kind, bucket_scan.only.as_deref()).await?);
    }
    let row = next(client, kind, bucket_scan.only.as_deref(), bucket_scan.bucket.clone()).await?;
    let Some(row) = row.filter(|row| bucket_scan.last.as_ref().is_none_or(|last| row.name <= *last)) else {
        return Ok(None);
    };
    let count = object_count(client, row.bucket).await?;
    (bucket_scan.bucket, bucket_scan.is_inside, bucket_scan.left) = (Some(row.name.clone()), true, count);
    Ok(Some(Stop::At(Arc::new(row))))
}

/// Returns the count of objects in the buckets of a scan.
async fn total(client: &Client, kind: Option<DocumentKind>, only: Option<&str>) -> Result<u64, Failure> {
    let (counts, mut after, mut total) = (object_counts(client).await?, None, 0u64);
    while let Some(row) = next(client, kind, only, after).await? {
        total = total.saturating_add(counts.get(&row.bucket).copied().unwrap_or(0));
        after = Some(row.name);
    }
    Ok(total)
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

/// Returns how many objects each shard has of each bucket.
pub(crate) async fn counts_by_shard(
    client: &Client,
    shards: &[ShardRecord],
) -> Result<BTreeMap<(GroupId, BucketId), u64>, Failure> {
    let mut counts = BTreeMap::new();
    for shard in shards {
        let buckets = shard_stat(client, shard.group).await?.buckets.into_iter();
        counts.extend(buckets.filter(|(_, it)| it.objects > 0).map(|(id, it)| ((shard.group, id), it.objects)));
    }
    Ok(counts)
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

/// Returns the date of a group's time, in milliseconds since 1970.
pub(crate) fn date_ms(client: &Client, group: GroupId, calendar: &Calendar) -> Result<u64, Failure> {
    Ok(calendar.date_ms(HybridTime::from_millis(time_ms(client, group)?)))
}

/// Returns the date up to which things may expire. If the voters' clocks are well behind the group's date, theirs counts.
pub(crate) fn expiry_date_ms(client: &Client, group: GroupId, calendar: &Calendar) -> Result<u64, Failure> {
    let date_ms = date_ms(client, group, calendar)?;
    Ok(client.voters_wall_ms().filter(|wall_ms| wall_ms.saturating_add(AHEAD_MS_MIN) <= date_ms).unwrap_or(date_ms))
}

/// Returns a group's stamp in milliseconds. No clock of this machine counts.
pub(crate) fn time_ms(client: &Client, group: GroupId) -> Result<u64, Failure> {
    let unknown = || Failure::new(FailureKind::Unavailable, format!("the time of {group} is not known"));
    Ok(client.group_time(group).ok_or_else(unknown)?.millis())
}
