//! Event notifications: a bucket's notification rules, the events, and the queues (the outbox) in which they await
//! delivery.
//!
//! A shard writes an event in the commit that makes the change. Each shard has one queue for each target and account, so
//! neither a dead target nor another account's backlog holds an event up.

use crate::ids::{HybridTime, NodeId, RequestId, VersionId};
use crate::wire::{Wire, WireError};
use crate::{choice, numbered, record};

/// Most rules of a bucket (S3).
pub const EVENT_RULES_MAX: usize = 100;
/// Most bytes of a bucket's encoded [`Notifications`].
pub const NOTIFICATIONS_BYTES_MAX: usize = 16 << 10;
/// Longest name of a target in bytes (SQS).
pub const TARGET_NAME_BYTES_MAX: usize = 80;
/// Longest name of an account or a bucket, and longest reason of a failed delivery, in bytes.
pub const QUEUE_TEXT_BYTES_MAX: usize = 512;
/// Writes are refused once a queue's backlog reaches this many bytes, unless its target has another limit.
pub const BACKLOG_BYTES_DEFAULT: u64 = 1 << 30;
/// How long after its change a delivered event can be replayed, in milliseconds.
pub const REPLAY_MS: u64 = 24 * 60 * 60 * 1000;
/// Most bytes of delivered events that one queue keeps for a replay.
pub const REPLAY_BYTES_MAX: u64 = 256 << 20;
/// How long a gateway's lease on a queue lasts after its last report, in milliseconds.
pub const QUEUE_LEASE_MS: u64 = 15_000;

numbered! {
    /// The type of an event. A multiple of 16 is a wildcard for the 15 numbers after it, and occurs only in rules.
    pub enum EventKind {
        /// A test of the target; no object has changed.
        Test = 1,
        AnyCreated = 16,
        Put = 17,
        Post = 18,
        Copy = 19,
        Complete = 20,
        AnyRemoved = 32,
        Deleted = 33,
        MarkerCreated = 34,
        AnyExpired = 48,
        Expired = 49,
        ExpiredWithMarker = 50,
        AnyTagging = 64,
        TagsPut = 65,
        TagsDeleted = 66,
        AclPut = 81,
        RetentionPut = 97,
    }
}

impl EventKind {
    /// Returns whether a rule for this kind matches an event of the other kind.
    pub fn covers(self, other: EventKind) -> bool {
        self == other || self as u8 == other as u8 & 0xf0
    }

    /// Returns S3's name for it, without `s3:`.
    pub fn name(self) -> &'static str {
        match self {
            EventKind::Test => "TestEvent",
            EventKind::AnyCreated => "ObjectCreated:*",
            EventKind::Put => "ObjectCreated:Put",
            EventKind::Post => "ObjectCreated:Post",
            EventKind::Copy => "ObjectCreated:Copy",
            EventKind::Complete => "ObjectCreated:CompleteMultipartUpload",
            EventKind::AnyRemoved => "ObjectRemoved:*",
            EventKind::Deleted => "ObjectRemoved:Delete",
            EventKind::MarkerCreated => "ObjectRemoved:DeleteMarkerCreated",
            EventKind::AnyExpired => "LifecycleExpiration:*",
            EventKind::Expired => "LifecycleExpiration:Delete",
            EventKind::ExpiredWithMarker => "LifecycleExpiration:DeleteMarkerCreated",
            EventKind::AnyTagging => "ObjectTagging:*",
            EventKind::TagsPut => "ObjectTagging:Put",
            EventKind::TagsDeleted => "ObjectTagging:Delete",
            EventKind::AclPut => "ObjectAcl:Put",
            EventKind::RetentionPut => "ObjectRetention:Put",
        }
    }
}

record! {
    /// A bucket's notification configuration.
    pub struct Notifications {
        /// The bucket's name, which shards do not know otherwise.
        1 => bucket: String,
        /// The account that owns it.
        2 => account: String,
        /// No two rules match the same event.
        3 => rules: Vec<EventRule>,
    }
}

impl Notifications {
    /// Returns the rule that matches an event.
    pub fn rule(&self, kind: EventKind, key: &str) -> Option<&EventRule> {
        self.rules.iter().find(|rule| {
            key.starts_with(&rule.prefix)
                && key.ends_with(&rule.suffix)
                && rule.kinds.iter().any(|wanted| wanted.covers(kind))
        })
    }

    /// Returns the queue that a rule fills.
    pub fn queue(&self, rule: &EventRule) -> QueueName {
        QueueName { target: rule.target().to_owned(), account: self.account.clone() }
    }

    /// Checks the limits.
    pub fn check(&self) -> Result<(), WireError> {
        if self.rules.len() > EVENT_RULES_MAX || self.to_wire().len() > NOTIFICATIONS_BYTES_MAX {
            return Err(WireError::OutOfRange("notifications"));
        }
        self.rules.iter().try_for_each(|rule| self.queue(rule).check())
    }
}

record! {
    /// A rule that selects the events for one target.
    pub struct EventRule {
        1 => id: String,
        /// The destination as the client has stated it. Its last part names the target.
        2 => arn: String,
        3 => kinds: Vec<EventKind>,
        4 => prefix: String,
        5 => suffix: String,
        /// Names and values of the filters as the client has stated them, URL-encoded.
        6 => filters: Vec<(String, String)>,
    }
}

impl EventRule {
    /// Returns the name of its target.
    pub fn target(&self) -> &str {
        self.arn.rsplit(':').next().unwrap_or_default()
    }
}

record! {
    /// Names a queue of a shard.
    #[derive(PartialOrd, Ord)]
    pub struct QueueName {
        1 => target: String,
        /// The account whose buckets fill it; empty for an operator's test.
        2 => account: String,
    }
}

impl QueueName {
    /// Checks that the target's name has only letters, digits, `-` and `_`, and that neither name is too long.
    pub fn check(&self) -> Result<(), WireError> {
        let is_plain = self.target.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        let is_short = self.target.len() <= TARGET_NAME_BYTES_MAX && self.account.len() <= QUEUE_TEXT_BYTES_MAX;
        match is_plain && is_short && !self.target.is_empty() && !self.account.contains('\0') {
            true => Ok(()),
            false => Err(WireError::OutOfRange("name of a queue")),
        }
    }
}

record! {
    /// An event in its queue.
    pub struct Event {
        /// The total bytes of all earlier events of the queue.
        1 => offset: u64,
        2 => kind: EventKind,
        /// The time of the commit.
        3 => at: HybridTime,
        /// Its position among the events of that commit.
        4 => ordinal: u32,
        5 => bucket: String,
        /// The id of the matching rule.
        6 => rule: String,
        7 => key: String,
        /// Absent for the `null` version.
        8 => version: Option<VersionId>,
        /// Absent for a removal, as the ETag is.
        9 => size_bytes: Option<u64>,
        /// Without quotes.
        10 => etag: Option<String>,
        11 => request: RequestId,
        /// The principal that made the change; absent for the cluster's own changes.
        12 => principal: Option<String>,
        /// That principal's address.
        13 => source: Option<String>,
    }
}

record! {
    /// A place in a queue: before one of its events, or at its end.
    #[derive(Copy, Default)]
    pub struct QueuePlace {
        /// How many events the queue has had before it.
        1 => number: u64,
        /// Their bytes.
        2 => offset: u64,
        /// The time of the event that follows; absent at the end.
        3 => at: Option<HybridTime>,
    }
}

record! {
    /// A gateway's right to deliver a queue.
    pub struct QueueLease {
        1 => node: NodeId,
        /// The fencing number. It is never reused, so late reports of an earlier holder are refused.
        2 => fence: u64,
        3 => until: HybridTime,
    }
}

record! {
    /// The reason why the delivery of a queue's events fails.
    pub struct QueueError {
        1 => reason: String,
        /// Failed tries in a row.
        2 => tries: u32,
        /// When the next try is due.
        3 => retry_at: HybridTime,
    }
}

record! {
    /// A queue. It exists while it has events, delivered or not.
    pub struct QueueRow {
        1 => name: QueueName,
        /// The oldest event that is stored.
        2 => kept: QueuePlace,
        /// The oldest event that is not delivered.
        3 => next: QueuePlace,
        4 => end: QueuePlace,
        /// Writes are refused once the backlog reaches this many bytes.
        5 => backlog_bytes_max: u64,
        6 => lease: Option<QueueLease>,
        7 => error: Option<QueueError>,
        /// Events that operators have dropped.
        8 => dropped: u64,
        /// Shards that this one was split from, each with the time of the split. Their events up to then come first.
        9 => waits_for: Vec<(crate::ids::GroupId, HybridTime)>,
    }
}

impl QueueRow {
    /// Returns a queue that has never had an event.
    pub fn new(name: QueueName) -> Self {
        let (start, backlog_bytes_max) = (QueuePlace::default(), BACKLOG_BYTES_DEFAULT);
        QueueRow {
            name,
            kept: start,
            next: start,
            end: start,
            backlog_bytes_max,
            lease: None,
            error: None,
            dropped: 0,
            waits_for: Vec::new(),
        }
    }

    /// Returns how many events wait.
    pub fn backlog(&self) -> u64 {
        self.end.number.saturating_sub(self.next.number)
    }

    /// Returns their bytes.
    pub fn backlog_bytes(&self) -> u64 {
        self.end.offset.saturating_sub(self.next.offset)
    }

    /// Returns whether changes that would add an event are refused.
    pub fn is_full(&self) -> bool {
        self.backlog_bytes() >= self.backlog_bytes_max
    }

    /// Returns whether a node may take the lease at this time of the shard. The current holder may retake it at once.
    pub fn is_free(&self, node: NodeId, now: HybridTime) -> bool {
        let is_held = self.lease.as_ref().is_some_and(|lease| lease.until > now && lease.node != node);
        !is_held && self.error.as_ref().is_none_or(|error| error.retry_at <= now)
    }

    /// Returns whether its oldest event is delivered and no longer kept for a replay.
    pub fn has_surplus(&self, now: HybridTime) -> bool {
        let is_old = self.kept.at.is_some_and(|at| at.after(REPLAY_MS) <= now);
        let is_large = self.next.offset.saturating_sub(self.kept.offset) > REPLAY_BYTES_MAX;
        self.kept.number < self.next.number && (is_old || is_large)
    }
}

record! {
    /// A change of a queue. The outcome is its row, or the refusal `NoSuchQueue`.
    pub struct ChangeQueue {
        1 => queue: QueueName,
        2 => change: QueueChange,
    }
}

choice! {
    /// The operations on an event queue.
    pub enum QueueChange {
        /// Takes the lease. Refused as `JobConflict` unless the queue [is free](QueueRow::is_free).
        1 => Lease(LeaseQueue),
        /// Refused as `JobConflict` unless the fence is that of the last lease.
        2 => Report(QueueReport),
        /// Removes a bounded number of the events that are no longer kept.
        3 => Trim,
        /// Adds a test event for the bucket of this name. Refused as `QueueFull`.
        4 => Test(String),
        /// Delivers the kept events from this time on again.
        5 => Replay(HybridTime),
        /// Drops the backlog. Its events are kept like delivered ones.
        6 => Drop,
        /// As `Replay`, once these shards have delivered their earlier events: this one descends from them.
        7 => ReplayAfter((HybridTime, Vec<crate::ids::GroupId>)),
    }
}

record! {
    /// A gateway's request for the lease of a queue.
    pub struct LeaseQueue {
        1 => node: NodeId,
        /// The bound that the target has in its configuration.
        2 => backlog_bytes_max: u64,
    }
}

record! {
    /// A gateway's delivery report. It renews the lease, or ends the lease if it has an error.
    pub struct QueueReport {
        1 => fence: u64,
        /// The target has confirmed all events below this number.
        2 => delivered: u64,
        3 => error: Option<String>,
    }
}

impl ChangeQueue {
    /// Checks the limits.
    pub fn check(&self) -> Result<(), WireError> {
        let text = match &self.change {
            QueueChange::Report(report) => report.error.as_deref().unwrap_or_default(),
            QueueChange::Test(bucket) => bucket,
            QueueChange::ReplayAfter((_, shards)) if shards.len() > crate::cluster::ranges::SHARDS_MAX => {
                return Err(WireError::OutOfRange("shards"));
            }
            QueueChange::Replay(_) | QueueChange::ReplayAfter(_) => "",
            QueueChange::Lease(_) | QueueChange::Trim | QueueChange::Drop => "",
        };
        if text.len() > QUEUE_TEXT_BYTES_MAX { Err(WireError::OutOfRange("text")) } else { self.queue.check() }
    }
}

record! {
    /// A page of a shard's queues.
    pub struct QueuesQuery {
        1 => after: Option<QueueName>,
    }
}

record! {
    /// Queues by target, then by account.
    pub struct QueuesPage {
        1 => queues: Vec<QueueRow>,
        2 => more: bool,
    }
}

record! {
    /// The oldest events of a queue that are not delivered.
    pub struct EventsPage {
        /// The number of the first one.
        1 => first: u64,
        2 => events: Vec<Event>,
    }
}
