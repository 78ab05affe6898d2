//! Delivers event notifications from the shards' queues (the outbox) to their targets: webhooks and message brokers.
//!
//! Every gateway polls the queues of all shards, and takes the lease of those that have a backlog and a target in its
//! configuration. It sends events in rounds, and reports the confirmed ones to the shard. No round has two events of
//! one key, and no round begins before the previous one is confirmed. So the first copies of a key's events arrive in
//! order despite any failure, even if two gateways believe that they hold the lease.

mod message;

pub use message::Message;

use futures_util::future::{BoxFuture, join_all};
use plinth_client::Client;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::events::{
    Event, EventsPage, LeaseQueue, QUEUE_TEXT_BYTES_MAX, QueueChange, QueueName, QueueReport, QueueRow,
};
use plinth_protocol::{Failure, GroupId, HybridTime};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

/// How often a gateway looks at the queues.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How often one without targets does. It only removes old events.
const LOOK_WITHOUT_TARGETS_EVERY: Duration = Duration::from_secs(60);
/// Queues of one target that a gateway delivers at a time.
const QUEUES_PER_TARGET_MAX: usize = 16;
/// How long it keeps one of them before others get a turn.
const TURN_MAX: Duration = Duration::from_secs(10);
/// How long a target may take to connect and confirm one round. With [`REPORT_EVERY`] it is less than a lease.
const ROUND_TIME_MAX: Duration = Duration::from_secs(10);
/// How long rounds follow each other without a report.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Pause between two looks at a queue that has run empty.
const IDLE_PAUSE: Duration = Duration::from_millis(50);
/// How long such a queue is watched that closely.
const IDLE_MAX: Duration = Duration::from_secs(2);
/// How long one request to a shard may take.
const META_TIMEOUT: Duration = Duration::from_secs(3);
/// How long old events may stay beyond their time, in milliseconds, so that they are removed many at once.
const TRIM_SLACK_MS: u64 = 60_000;

/// Why a target has not confirmed. Operators see the text, so it must hold no secret.
pub type SinkError = Box<dyn std::error::Error + Send + Sync>;

/// A connection to a webhook or a broker. It is made when it is first needed, and dropped after an error.
pub trait Sink: Send {
    /// Returns how many messages it takes at a time.
    fn messages_max(&self) -> usize;

    /// Sends messages in any order, and succeeds once the receiver has confirmed all of them.
    fn send<'a>(&'a mut self, messages: &'a [Message]) -> BoxFuture<'a, Result<(), SinkError>>;
}

/// A place to which operators allow events to be sent.
pub struct Target {
    /// The name in the ARNs of rules.
    pub name: String,
    /// The accounts that may use it; `*` stands for all.
    pub accounts: Vec<String>,
    /// The backlog of one queue from which on changes are refused, in bytes.
    pub backlog_bytes_max: u64,
    /// Makes a connection.
    pub sink: Box<dyn Fn() -> Box<dyn Sink> + Send + Sync>,
}

impl Target {
    /// Returns whether a queue is delivered here. That of an account which has lost its permission is not.
    fn takes(&self, queue: &QueueName) -> bool {
        let is_allowed = self.accounts.iter().any(|account| account == "*" || *account == queue.account);
        self.name == queue.target && (is_allowed || queue.account.is_empty())
    }
}

/// Delivers events until the future is dropped. `region` is what they name as theirs.
pub async fn deliver(client: Client, targets: Vec<Target>, region: String) {
    let pause = if targets.is_empty() { LOOK_WITHOUT_TARGETS_EVERY } else { LOOK_EVERY };
    let targets: Vec<Arc<Target>> = targets.into_iter().map(Arc::new).collect();
    let (mut tasks, mut busy) = (JoinSet::new(), BTreeMap::<(GroupId, QueueName), AbortHandle>::new());
    // When each queue with a backlog was last taken here. The one that has waited longest is next.
    let mut turns = BTreeMap::new();
    loop {
        tokio::time::sleep(client.jitter(pause)).await;
        let mut queues = look(&client).await;
        while tasks.try_join_next().is_some() {}
        busy.retain(|_, task| !task.is_finished());
        queues.sort_by_cached_key(|(group, row)| turns.get(&(*group, row.name.clone())).copied());
        let before = std::mem::take(&mut turns);
        for (group, row) in queues {
            let (id, now) = ((group, row.name.clone()), client.group_time(group).unwrap_or_else(|| client.now()));
            turns.extend(before.get(&id).filter(|_| row.backlog() > 0).map(|at| (id.clone(), *at)));
            if busy.contains_key(&id) {
                continue;
            }
            let taken = busy.keys().filter(|(_, name)| name.target == row.name.target).count();
            if taken >= QUEUES_PER_TARGET_MAX {
                continue;
            }
            let is_due = row.backlog() > 0 && row.is_free(client.config().node, now);
            let queue = Queue { client: client.clone(), group, name: row.name.clone() };
            if let Some(target) = targets.iter().find(|target| is_due && target.takes(&row.name)) {
                turns.insert(id.clone(), Instant::now());
                busy.insert(id, tasks.spawn(queue.deliver(row.waits_for, target.clone(), region.clone())));
            } else if row.has_surplus(now.before(TRIM_SLACK_MS)) {
                busy.insert(id, tasks.spawn(queue.trim(row)));
            }
        }
    }
}

/// Returns the queues of the shards that answer.
async fn look(client: &Client) -> Vec<(GroupId, QueueRow)> {
    let groups: BTreeSet<GroupId> = client.map().shards.iter().map(|shard| shard.group).collect();
    let answers = join_all(groups.iter().map(|group| client.queues(*group, Instant::now() + META_TIMEOUT))).await;
    let mut queues = Vec::new();
    for (group, answer) in groups.into_iter().zip(answers) {
        match answer {
            Ok(rows) => queues.extend(rows.into_iter().map(|row| (group, row))),
            Err(failure) => tracing::debug!(%group, %failure, "queues of events are asked for again later"),
        }
    }
    queues
}

struct Queue {
    client: Client,
    group: GroupId,
    name: QueueName,
}

impl Queue {
    /// Returns the new row; none if the shard refuses, because another gateway or an operator has been there.
    async fn change(&self, change: QueueChange) -> Result<Option<QueueRow>, Failure> {
        Ok(self.client.change_queue(self.group, &self.name, change, Instant::now() + META_TIMEOUT).await?.ok())
    }

    async fn trim(self, mut before: QueueRow) {
        let end = Instant::now() + TURN_MAX;
        while let Ok(Some(row)) = self.change(QueueChange::Trim).await {
            let now = self.client.group_time(self.group).unwrap_or_else(|| self.client.now());
            if row.kept == before.kept || !row.has_surplus(now.before(TRIM_SLACK_MS)) || Instant::now() >= end {
                return;
            }
            before = row;
        }
    }

    /// Returns whether the shards that this one was split from have delivered their events from before the splits.
    async fn is_due(&self, waits_for: &[(GroupId, HybridTime)]) -> Result<bool, Failure> {
        for &(parent, split) in waits_for {
            let queues = self.client.queues(parent, Instant::now() + META_TIMEOUT).await?;
            if queues.iter().any(|row| row.name == self.name && row.backlog() > 0 && row.next.at <= Some(split)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn deliver(self, waits_for: Vec<(GroupId, HybridTime)>, target: Arc<Target>, region: String) {
        let turn =
            async { if self.is_due(&waits_for).await? { self.take_turn(&target, &region).await } else { Ok(()) } };
        if let Err(failure) = turn.await {
            tracing::info!(group = %self.group, name = target.name, %failure, "delivery of events goes on later");
        }
    }

    async fn take_turn(&self, target: &Target, region: &str) -> Result<(), Failure> {
        let take = LeaseQueue { node: self.client.config().node, backlog_bytes_max: target.backlog_bytes_max };
        let Some(QueueRow { lease: Some(lease), error, .. }) = self.change(QueueChange::Lease(take)).await? else {
            return Ok(());
        };
        // A target that is slow or limits its rate may fail every full round, but still take a few events at a time.
        let mut width = if error.is_some() { 1 } else { usize::MAX };
        let (mut sink, began, mut reported) = ((target.sink)(), Instant::now(), Instant::now());
        while began.elapsed() < TURN_MAX && reported.elapsed() < IDLE_MAX {
            let page = self.client.events(self.group, &self.name, Instant::now() + META_TIMEOUT).await?;
            if page.events.is_empty() {
                tokio::time::sleep(IDLE_PAUSE).await;
                continue;
            }
            let (delivered, error) =
                send(&mut *sink, &page, &mut width, &self.client.calendar(), &self.name.account, region).await;
            if let Some(error) = &error {
                tracing::warn!(event = "event_not_delivered", name = target.name, error, "a target has not confirmed");
            }
            let row = self.change(QueueChange::Report(QueueReport { fence: lease.fence, delivered, error })).await?;
            if row.is_none_or(|row| row.lease.is_none()) {
                break;
            }
            reported = Instant::now();
        }
        Ok(())
    }
}

/// Sends the events of a page until a report is due. Returns the first number that is not confirmed, and any error.
///
/// A round has at most `width` events, which doubles with each round that is confirmed.
async fn send(
    sink: &mut dyn Sink,
    page: &EventsPage,
    width: &mut usize,
    calendar: &Calendar,
    account: &str,
    region: &str,
) -> (u64, Option<String>) {
    let (began, mut rest, mut delivered) = (Instant::now(), &page.events[..], page.first);
    while !rest.is_empty() && began.elapsed() < REPORT_EVERY {
        let (round, later) = rest.split_at(round_length(rest, sink.messages_max().min(*width)));
        let messages: Vec<Message> = round.iter().map(|event| Message::new(event, calendar, account, region)).collect();
        let sent = tokio::time::timeout(ROUND_TIME_MAX, sink.send(&messages)).await;
        if let Err(error) = sent.unwrap_or_else(|_| Err(format!("no confirmation within {ROUND_TIME_MAX:?}").into())) {
            let mut reason = error.to_string();
            reason.truncate(reason.floor_char_boundary(QUEUE_TEXT_BYTES_MAX));
            return (delivered, Some(reason));
        }
        (rest, delivered, *width) = (later, delivered + round.len() as u64, width.saturating_mul(2));
    }
    (delivered, None)
}

/// Returns how many events may be under way together: those before the first that repeats a key.
fn round_length(events: &[Event], events_max: usize) -> usize {
    let mut keys = BTreeSet::new();
    events.iter().take(events_max).take_while(|event| keys.insert((&event.bucket, &event.key))).count()
}

#[cfg(test)]
mod tests;
