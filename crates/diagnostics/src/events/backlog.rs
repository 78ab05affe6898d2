//! The backlog of undelivered event notifications over all shards, for `plinth event list` and the metrics.

use crate::metrics::gauge;
use plinth_client::Client;
use plinth_protocol::events::{QueueName, QueueRow};
use plinth_protocol::{Failure, GroupId};
use prometheus::proto::MetricFamily;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// Backlogs with samples of their own: the oldest ones.
const SAMPLES_MAX: usize = 100;

/// The queues of one target and account, over all shards.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
#[schemars(rename = "EventBacklog")]
pub struct Backlog {
    /// The target's name.
    pub target: String,
    /// The account whose buckets have raised the events; empty for operators' tests.
    pub account: String,
    /// Events that are not delivered.
    pub events: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The age of the oldest one.
    pub age_seconds: u64,
    /// The used part of the fullest queue. From 1 on, changes are refused.
    pub used_ratio: f64,
    /// Events that are delivered or dropped, and can be replayed.
    pub kept: u64,
    /// Events that operators have dropped.
    pub dropped: u64,
    /// Why the last try has failed, if it has.
    pub error: Option<String>,
}

/// Returns the queues of all shards.
pub async fn queues(client: &Client, deadline: Instant) -> Result<Vec<(GroupId, QueueRow)>, Failure> {
    let mut queues = Vec::new();
    for group in client.map().shards.iter().map(|shard| shard.group).collect::<BTreeSet<_>>() {
        queues.extend(client.queues(group, deadline).await?.into_iter().map(|row| (group, row)));
    }
    Ok(queues)
}

/// Asks all shards, and sums their queues up. Operators' tests count only while they wait: their target may not exist.
pub async fn ask(client: &Client, deadline: Instant) -> Result<Vec<Backlog>, Failure> {
    let mut sums = BTreeMap::<QueueName, Backlog>::new();
    for (group, row) in queues(client, deadline).await? {
        if row.name.account.is_empty() && row.backlog() == 0 {
            continue;
        }
        let QueueName { target, account } = row.name.clone();
        let sum = sums.entry(row.name.clone()).or_insert(Backlog { target, account, ..Backlog::default() });
        let times = client.group_time(group).zip(row.next.at);
        let age_ms = times.map_or(0, |(now, at)| now.millis().saturating_sub(at.millis()));
        sum.events = sum.events.saturating_add(row.backlog());
        sum.bytes = sum.bytes.saturating_add(row.backlog_bytes());
        sum.age_seconds = sum.age_seconds.max(age_ms / 1000);
        sum.used_ratio = sum.used_ratio.max(row.backlog_bytes() as f64 / row.backlog_bytes_max.max(1) as f64);
        sum.kept = sum.kept.saturating_add(row.next.number.saturating_sub(row.kept.number));
        sum.dropped = sum.dropped.saturating_add(row.dropped);
        sum.error = sum.error.take().or(row.error.map(|error| error.reason));
    }
    Ok(sums.into_values().collect())
}

/// Says what it means that some queues are full, if any is.
pub fn describe_full(backlogs: &[Backlog]) -> Option<String> {
    let mut full = backlogs.iter().filter(|backlog| backlog.used_ratio >= 1.0);
    let Backlog { target, account, .. } = full.next()?;
    let others = match full.count() {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    Some(format!(
        "the events of {account} for {target} fill their queue{others}: changes that would add one are refused"
    ))
}

/// Exports the backlogs.
pub fn families(backlogs: &[Backlog]) -> [MetricFamily; 4] {
    let mut oldest: Vec<&Backlog> = backlogs.iter().collect();
    oldest.sort_by_key(|backlog| std::cmp::Reverse((backlog.age_seconds, backlog.events)));
    oldest.truncate(SAMPLES_MAX);
    let samples = |value: fn(&Backlog) -> f64| {
        let labels = |of: &Backlog| vec![("target", of.target.clone()), ("account", of.account.clone())];
        oldest.iter().map(|backlog| (labels(backlog), value(backlog))).collect()
    };
    [
        gauge("plinth_event_backlog_events", "Events that are not delivered.", samples(|of| of.events as f64)),
        gauge(
            "plinth_event_backlog_bytes",
            "Bytes of the events that are not delivered.",
            samples(|of| of.bytes as f64),
        ),
        gauge(
            "plinth_event_backlog_age_seconds",
            "Age of the oldest event that is not delivered.",
            samples(|of| of.age_seconds as f64),
        ),
        gauge(
            "plinth_event_backlog_used_ratio",
            "Used fraction of the fullest event queue.",
            samples(|of| of.used_ratio),
        ),
    ]
}
