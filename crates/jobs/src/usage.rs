//! Samples the bytes that each bucket stores in each class. The system group turns the samples into byte-hours.

use crate::first_gateway::await_turn;
use plinth_client::Client;
use plinth_protocol::audit::AUDIT_BUCKET;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::usage::{USAGE_LINES_MAX, UsageCommand, UsageKey};
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two samples, and what each line adds to it: the system group's work does not grow with the buckets.
const SAMPLE_EVERY: Duration = Duration::from_secs(10);
const PAUSE_PER_LINE: Duration = Duration::from_millis(30);
/// How long one request may take.
const META_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn run(client: &Client) {
    loop {
        await_turn(client, Feature::Metering, SAMPLE_EVERY).await;
        match sample(client).await {
            Ok(lines) => tokio::time::sleep(PAUSE_PER_LINE * lines).await,
            Err(failure) => tracing::info!(%failure, "stored bytes are sampled later"),
        }
    }
}

fn unexpected() -> Failure {
    Failure::new(FailureKind::Internal, "unexpected answer about usage")
}

/// Returns the keys of the last sample, each with no bytes. A key that the next sample lacks stops counting by that.
async fn last_keys(client: &Client) -> Result<BTreeMap<UsageKey, u64>, Failure> {
    let (mut all, mut after) = (BTreeMap::new(), None);
    loop {
        let reply = client.query(GROUP_SYSTEM, Query::StoredKeys(after), Instant::now() + META_TIMEOUT).await?;
        let Reply::StoredKeys(keys) = reply else { return Err(unexpected()) };
        let Some(last) = keys.last() else { return Ok(all) };
        after = Some(last.clone());
        all.extend(keys.into_iter().map(|key| (key, 0)));
    }
}

async fn class_bytes(client: &Client) -> Result<BTreeMap<(BucketId, StorageClass), u64>, Failure> {
    let (mut all, mut last) = (BTreeMap::<_, u64>::new(), None);
    while let Some(shard) = client.next_shard(last) {
        let reply = client.query(shard, Query::ClassBytes, Instant::now() + META_TIMEOUT).await?;
        let Reply::ClassBytes(parts) = reply else { return Err(unexpected()) };
        for part in parts {
            let sum = all.entry((part.bucket, part.class)).or_default();
            *sum = sum.wrapping_add(part.bytes);
        }
        last = Some(shard);
    }
    Ok(all)
}

/// Takes one sample, and returns its number of lines.
async fn sample(client: &Client) -> Result<u32, Failure> {
    let (mut sizes, of_classes) = (last_keys(client).await?, class_bytes(client).await?);
    let totals = client.bucket_usage(Instant::now() + META_TIMEOUT).await?;
    let mut buckets = client.all_buckets(None);
    while let Some(row) = buckets.next().await? {
        let mut rest = totals.get(&row.bucket).filter(|_| row.owner != AUDIT_BUCKET).map_or(0, |total| total.bytes);
        for class in StorageClass::ALL.into_iter().rev() {
            let counted =
                of_classes.get(&(row.bucket, class)).map_or(0, |sum| sum.cast_signed().max(0).cast_unsigned());
            let bytes = if class == StorageClass::Standard { rest } else { counted.min(rest) };
            rest -= bytes;
            if bytes > 0 {
                sizes.insert(UsageKey { account: row.owner.clone(), bucket: row.name.clone(), class }, bytes);
            }
        }
    }
    let sizes = Vec::from_iter(sizes);
    for some in sizes.chunks(USAGE_LINES_MAX) {
        client.report_usage(UsageCommand::SampleStorage(some.to_vec())).await?;
    }
    Ok(sizes.len() as u32)
}
