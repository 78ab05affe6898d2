//! The backlogs of bucket replication, for operators' commands and the metrics.

use crate::metrics::gauge;
use plinth_client::Client;
use plinth_protocol::replication::{CopyQueue, CopyQueueName, Lane, LaneCount};
use plinth_protocol::{Failure, GroupId};
use prometheus::proto::MetricFamily;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// Backlogs with samples of their own: the worst ones.
const SAMPLES_MAX: usize = 100;
/// The lag from which on `plinth status` warns, in seconds.
const LAG_SECONDS_MAX: u64 = 15 * 60;
/// The same while the target fails.
const LAG_WITH_ERROR_SECONDS_MAX: u64 = 5;

/// The queues of one bucket and destination, over all shards.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
#[schemars(rename = "ReplicationBacklog")]
pub struct Backlog {
    /// The bucket's name.
    pub bucket: String,
    /// The target, and the bucket there.
    pub destination: String,
    /// Versions that wait, existing ones among them.
    pub pending: u64,
    /// Their bytes.
    pub pending_bytes: u64,
    /// Those of them that a job or an operator has asked for.
    pub existing: u64,
    /// Those of them that could not be sent so far, or wait for such a version of their key.
    pub deferred: u64,
    /// Those of them that are commits of tables, which follow their files, or delete markers, which follow the commits.
    pub held: u64,
    /// The age of the oldest write or change that waits. All before it are at the destination, or have failed.
    pub lag_seconds: u64,
    /// Versions that have failed.
    pub failed: u64,
    /// Versions and changes that the destination has confirmed.
    pub done: u64,
    /// Why the last try has failed, if it has.
    pub error: Option<String>,
}

/// Returns the queues of all shards, but for abandoned ones.
pub async fn queues(client: &Client, deadline: Instant) -> Result<Vec<(GroupId, CopyQueue)>, Failure> {
    let mut queues = Vec::new();
    for group in client.map().shards.iter().map(|shard| shard.group).collect::<BTreeSet<_>>() {
        let own = client.copy_queues(group, deadline).await?.into_iter();
        queues.extend(own.filter(|queue| !queue.is_abandoned).map(|queue| (group, queue)));
    }
    Ok(queues)
}

/// Asks all shards, and sums their queues up.
pub async fn ask(client: &Client, deadline: Instant) -> Result<Vec<Backlog>, Failure> {
    let mut sums = BTreeMap::<CopyQueueName, Backlog>::new();
    for (group, queue) in queues(client, deadline).await? {
        let (bucket, destination) = (queue.bucket.clone(), queue.name.destination.to_string());
        let sum = sums.entry(queue.name.clone()).or_insert(Backlog { bucket, destination, ..Backlog::default() });
        let times = client.group_time(group).zip(queue.lags_since());
        let lag_ms = times.map_or(0, |(now, since)| now.millis().saturating_sub(since.millis()));
        for LaneCount { versions, bytes, .. } in Lane::PENDING.map(|lane| queue.count(lane)) {
            sum.pending = sum.pending.saturating_add(versions);
            sum.pending_bytes = sum.pending_bytes.saturating_add(bytes);
        }
        sum.existing = sum.existing.saturating_add(queue.old.versions);
        sum.deferred = sum.deferred.saturating_add(queue.deferred().versions);
        let holds = queue.holds();
        sum.held = sum.held.saturating_add(holds.commits.versions).saturating_add(holds.trailing.versions);
        sum.lag_seconds = sum.lag_seconds.max(lag_ms.div_ceil(1000));
        sum.failed = sum.failed.saturating_add(queue.failed.versions);
        sum.done = sum.done.saturating_add(queue.done);
        let waits = queue.is_pending();
        sum.error = sum.error.take().or(queue.error.filter(|_| waits).map(|error| error.reason));
    }
    Ok(sums.into_values().collect())
}

/// Returns the code, the text and the next command of each warning.
pub fn warnings(backlogs: &[Backlog]) -> impl Iterator<Item = (&'static str, (String, String))> {
    let is_late = |of: &&Backlog| match of.error {
        Some(_) => of.lag_seconds >= LAG_WITH_ERROR_SECONDS_MAX || of.existing > 0,
        None => of.lag_seconds >= LAG_SECONDS_MAX,
    };
    let late = backlogs.iter().filter(is_late).max_by_key(|of| of.lag_seconds).map(|of| {
        let Backlog { bucket, destination, lag_seconds, pending, .. } = of;
        let text = format!(
            "{destination} is {lag_seconds} s behind {bucket}, and lacks {}",
            crate::wording::count_text(*pending, "version")
        );
        ("R731", (text, "replication list".into()))
    });
    let failed = backlogs.iter().filter(|of| of.failed > 0).max_by_key(|of| of.failed).map(|of| {
        let text = format!("{} versions of {} could not be replicated to {}", of.failed, of.bucket, of.destination);
        ("R732", (text, format!("replication show {}", of.bucket)))
    });
    late.into_iter().chain(failed)
}

/// Exports the backlogs.
pub fn families(backlogs: &[Backlog]) -> [MetricFamily; 4] {
    let mut worst: Vec<&Backlog> = backlogs.iter().collect();
    worst.sort_by_key(|of| std::cmp::Reverse((of.failed > 0, of.lag_seconds, of.pending)));
    worst.truncate(SAMPLES_MAX);
    let samples = |value: fn(&Backlog) -> u64| {
        let labels = |of: &Backlog| vec![("bucket", of.bucket.clone()), ("destination", of.destination.clone())];
        worst.iter().map(|of| (labels(of), value(of) as f64)).collect()
    };
    [
        gauge(
            "plinth_replication_lag_seconds",
            "Age of the oldest change that waits to be replicated.",
            samples(|of| of.lag_seconds),
        ),
        gauge("plinth_replication_backlog_versions", "Versions that wait to be replicated.", samples(|of| of.pending)),
        gauge(
            "plinth_replication_backlog_bytes",
            "Bytes of the versions that wait to be replicated.",
            samples(|of| of.pending_bytes),
        ),
        gauge("plinth_replication_failed_versions", "Versions that have failed to replicate.", samples(|of| of.failed)),
    ]
}
