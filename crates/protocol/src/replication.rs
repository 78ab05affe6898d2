//! Replication: a bucket's rules, what rows remember of it, and the queues in which versions wait (decision 117).
//!
//! A queue is part of the outbox. It has at most one entry for each version, which goes with the version. So it can't
//! overflow, and it refuses no write.

use crate::events::{QUEUE_TEXT_BYTES_MAX, QueueError, QueueLease, QueueName};
use crate::filter_form::FilterForm;
use crate::ids::{BucketId, HybridTime, NodeId, VersionId};
use crate::lock::ObjectLock;
use crate::wire::{Wire, WireError};
use crate::{choice, numbered, record};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Most bytes of a bucket's encoded [`Replication`].
pub const REPLICATION_BYTES_MAX: usize = 16 << 10;
/// Most destinations of a bucket. Each is an entry in every commit.
pub const DESTINATIONS_MAX: usize = 8;
/// Most versions that one command names, and most entries of a page.
pub const COPIES_MAX: usize = 256;
/// Longest name of a location or a bucket, in bytes.
pub const LOCATION_BYTES_MAX: usize = 64;
/// Longest version id of a target in bytes (S3).
pub const REMOTE_ID_BYTES_MAX: usize = 1024;
/// How far a replica's time may be ahead of its shard's, in milliseconds.
pub const SOURCE_AHEAD_MS_MAX: u64 = 5 * 60 * 1000;
/// How long a deleted version that replication knows is not taken again, in milliseconds.
pub const TOMBSTONE_MS: u64 = 30 * 24 * 60 * 60 * 1000;
/// Most principals that may send replicas to one bucket.
pub const SENDERS_MAX: usize = 16;
/// Longest ARN of such a principal, in bytes.
const SENDER_BYTES_MAX: usize = 1024;
/// After so many errors that concern one version it has failed.
pub const COPY_TRIES_MAX: u32 = 8;

/// The header that makes a write a replica. Its value is a [`Replica`].
pub const REPLICA_HEADER: &str = "x-plinth-replica";
/// The subresource of a bucket that takes replicas, and of a replica's tags and lock.
pub const REPLICA_SUBRESOURCE: &str = "plinth-replica";
/// The header in which such a bucket answers with a [`Peer`].
pub const PEER_HEADER: &str = "x-plinth-location";

record! {
    /// A bucket's replication configuration.
    pub struct Replication {
        /// The bucket's name, which shards do not know otherwise.
        1 => bucket: String,
        /// The account that owns it.
        2 => account: String,
        /// The role's ARN as the client has stated it.
        3 => role: String,
        4 => rules: Vec<ReplicationRule>,
        /// Its author was allowed to read all that the rules select. Never set below feature level 11.
        5 => is_checked: bool,
    }
}

record! {
    /// Which versions go to a destination.
    pub struct ReplicationRule {
        1 => id: String,
        2 => enabled: bool,
        /// Of the rules that select a version for one destination, the one with the highest decides.
        3 => priority: Option<u32>,
        4 => filter: ReplicationFilter,
        5 => destination: Destination,
        /// The destination's ARN as the client has stated it.
        6 => arn: String,
        /// Whether delete markers go too. This and the next three are absent where the client has said nothing.
        7 => markers: Option<bool>,
        /// Whether versions go that are older than the rule.
        8 => existing: Option<bool>,
        /// Whether changes of the tags and locks of replicas go.
        9 => replica_changes: Option<bool>,
        /// Whether objects of SSE-KMS go.
        10 => kms_objects: Option<bool>,
        /// The KMS key of their replicas.
        11 => kms_key: Option<String>,
        /// The client has named the one storage class that there is.
        12 => names_class: bool,
    }
}

record! {
    /// Conditions that must all hold.
    pub struct ReplicationFilter {
        1 => form: FilterForm,
        2 => prefix: Option<String>,
        3 => tags: Vec<(String, String)>,
        4 => not: Option<Exclusion>,
    }
}

record! {
    /// Conditions of which none may hold.
    pub struct Exclusion {
        /// They were written within `Or`.
        1 => is_list: bool,
        2 => prefixes: Vec<String>,
        3 => tags: Vec<(String, String)>,
    }
}

record! {
    /// A bucket at a target that operators have named.
    #[derive(PartialOrd, Ord)]
    pub struct Destination {
        1 => target: String,
        2 => bucket: String,
    }
}

impl Destination {
    /// Checks that both names are plain and short.
    pub fn check(&self) -> Result<(), WireError> {
        QueueName { target: self.target.clone(), account: String::new() }.check()?;
        demand(!self.bucket.is_empty() && is_name(&self.bucket), "bucket")
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.target, self.bucket)
    }
}

/// For each account, the buckets of a target that it may write.
#[derive(Debug, Clone, Default)]
pub struct BucketGrants(pub BTreeMap<String, Vec<String>>);

impl BucketGrants {
    /// Returns whether the account may write the bucket.
    pub fn allows(&self, account: &str, bucket: &str) -> bool {
        self.0.get(account).is_some_and(|names| names.iter().any(|name| BucketGrants::matches(name, bucket)))
    }

    /// Returns whether a name stands for a bucket. One that ends in `*` stands for all that begin so.
    pub fn matches(name: &str, bucket: &str) -> bool {
        name.strip_suffix('*').map_or(name == bucket, |prefix| bucket.starts_with(prefix))
    }
}

impl ReplicationRule {
    /// Returns whether delete markers go. S3's first form of rules has no word for them, and replicates them.
    pub fn replicates_markers(&self) -> bool {
        self.markers.unwrap_or(self.filter.form == FilterForm::RulePrefix)
    }
}

impl Replication {
    /// Returns the destinations, also those of disabled rules: what waits for them is still sent.
    pub fn destinations(&self) -> BTreeSet<&Destination> {
        self.rules.iter().map(|rule| &rule.destination).collect()
    }

    /// Checks the limits.
    pub fn check(&self) -> Result<(), WireError> {
        let destinations = self.destinations();
        demand(destinations.len() <= DESTINATIONS_MAX && self.to_wire().len() <= REPLICATION_BYTES_MAX, "rules")?;
        destinations.into_iter().try_for_each(Destination::check)
    }
}

record! {
    /// Versions that a job has yet to put into the queues.
    #[derive(Default, Copy)]
    pub struct Resync {
        /// The revision of the bucket's configuration that has last asked for it.
        1 => revision: u64,
        /// Those that were never sent, if their rule asks for existing objects.
        2 => existing: bool,
        /// Those that were never sent, from this time on.
        3 => since: Option<HybridTime>,
        /// All, also those that were sent, and replicas.
        4 => all: bool,
    }
}

record! {
    /// Whether a bucket takes the writes of clients. One that has never had a failover has the default.
    #[derive(Default)]
    pub struct Standing {
        /// Rises with each failover and failback. Replicas of a lower one are refused.
        1 => generation: u64,
        /// It takes only replicas.
        2 => is_standby: bool,
        /// The location to which a failback has handed the writes.
        3 => heir: Option<String>,
        /// The time of the failover, if that was here.
        4 => since: Option<HybridTime>,
    }
}

record! {
    /// The principals from which a bucket takes replicas. Only operators name them.
    #[derive(Default)]
    pub struct Senders {
        /// ARNs of users, roles or accounts' roots, as `aws:PrincipalArn` has them. Without any the bucket takes none.
        1 => principals: Vec<String>,
    }
}

choice! {
    /// A change of how a bucket replicates.
    pub enum ReplicationChange {
        /// Refused as `WrongBucketState` unless versioning is enabled.
        1 => Configure(Replication),
        2 => Remove,
        /// Adds to what is due. The revision in it is not read.
        3 => Resync(Resync),
        /// What this revision has asked for is in the queues.
        4 => Resynced(u64),
        /// Replaces the first standing by the second. Refused as `PreconditionFailed` if the bucket has another.
        5 => Stand((Standing, Standing)),
        /// Replaces the senders of replicas.
        6 => Accept(Senders),
    }
}

impl ReplicationChange {
    /// Checks the limits.
    pub fn check(&self) -> Result<(), WireError> {
        match self {
            ReplicationChange::Configure(replication) => replication.check(),
            ReplicationChange::Stand((_, new)) => demand(new.heir.as_deref().is_none_or(is_name), "heir"),
            ReplicationChange::Accept(Senders { principals }) => {
                let fits = |arn: &String| (1..=SENDER_BYTES_MAX).contains(&arn.len());
                demand(principals.len() <= SENDERS_MAX && principals.iter().all(fits), "principals")
            }
            _ => Ok(()),
        }
    }
}

/// What a bucket that takes replicas says of itself, written `1,NAME,GENERATION,HEIR`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The name of its location; empty if it has none.
    pub location: String,
    /// As in its [`Standing`].
    pub generation: u64,
    /// Likewise.
    pub heir: Option<String>,
}

impl Peer {
    /// Reads the value of [`PEER_HEADER`].
    pub fn parse(text: &str) -> Option<Peer> {
        let ["1", location, generation, heir] = text.split(',').collect::<Vec<_>>()[..] else { return None };
        let peer = Peer {
            location: location.into(),
            generation: generation.parse().ok()?,
            heir: Some(heir.to_owned()).filter(|heir| !heir.is_empty()),
        };
        (is_name(location) && is_name(heir)).then_some(peer)
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1,{},{},{}", self.location, self.generation, self.heir.as_deref().unwrap_or_default())
    }
}

record! {
    /// When and where a version was first committed. That is the order of a key's versions in all locations.
    #[derive(PartialOrd, Ord)]
    pub struct Origin {
        1 => time: HybridTime,
        2 => location: String,
    }
}

record! {
    /// When the tags and the lock of a version were last changed, in any location. Of each the later change wins.
    #[derive(Default, Copy)]
    pub struct ChangeTimes {
        1 => tags: Option<HybridTime>,
        2 => retention: Option<HybridTime>,
        3 => legal_hold: Option<HybridTime>,
    }
}

record! {
    /// What makes a write a replica. [`REPLICA_HEADER`] has `1,VERSION,TIME,LOCATION,GENERATION,TAGS,RETENTION,HOLD`: the
    /// id in hexadecimal, hybrid times in decimal, and nothing for what was never changed.
    pub struct Replica {
        1 => version: VersionId,
        2 => origin: Origin,
        3 => generation: u64,
        4 => changed: ChangeTimes,
        /// The name of the receiving location, which shards do not know otherwise. It is not in the header.
        5 => here: String,
        /// The sender may bypass governance retention. Nor is this.
        6 => bypass: bool,
        /// A change of an existing version's tags or retention is an event. Set from feature level 11 on; not in the header.
        7 => announces: bool,
    }
}

impl Replica {
    /// Reads the value of [`REPLICA_HEADER`].
    pub fn parse(text: &str) -> Option<Replica> {
        let parts: Vec<&str> = text.split(',').collect();
        let ["1", version, time, location, generation, tags, retention, hold] = parts[..] else { return None };
        let stamp = |text: &str| (!text.is_empty()).then(|| text.parse().map(HybridTime)).transpose().ok();
        let replica = Replica {
            version: VersionId(u128::from_str_radix(version, 16).ok()?),
            origin: Origin { time: stamp(time)??, location: location.into() },
            generation: generation.parse().ok()?,
            changed: ChangeTimes { tags: stamp(tags)?, retention: stamp(retention)?, legal_hold: stamp(hold)? },
            here: String::new(),
            bypass: false,
            announces: false,
        };
        replica.check().is_ok().then_some(replica)
    }

    /// Checks the limits. A time leaves room for versions before it.
    pub fn check(&self) -> Result<(), WireError> {
        let has_names = is_name(&self.origin.location) && is_name(&self.here);
        demand(has_names && self.version != VersionId::NULL && self.origin.time.millis() > 0, "replica")
    }
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1,{},{},{},{}", self.version, self.origin.time.0, self.origin.location, self.generation)?;
        let ChangeTimes { tags, retention, legal_hold } = self.changed;
        [tags, retention, legal_hold].into_iter().try_for_each(|time| match time {
            Some(time) => write!(f, ",{}", time.0),
            None => f.write_str(","),
        })
    }
}

record! {
    /// The tags and the lock that a version has in another location.
    pub struct ReplicaState {
        1 => replica: Replica,
        2 => tags: Vec<(String, String)>,
        3 => lock: ObjectLock,
    }
}

record! {
    /// What the row of a version remembers of replication.
    #[derive(Default)]
    pub struct Replicated {
        /// Present if it is a replica.
        1 => origin: Option<Origin>,
        2 => changed: ChangeTimes,
        3 => copies: Vec<RemoteCopy>,
    }
}

impl Replicated {
    /// Returns the value of `x-amz-replication-status`.
    pub fn status(&self) -> Option<&'static str> {
        let is_in = |lanes: &[Lane]| self.copies.iter().any(|copy| lanes.contains(&copy.lane));
        match &self.origin {
            Some(_) => Some("REPLICA"),
            None if is_in(&[Lane::Failed, Lane::GivenUp]) => Some("FAILED"),
            None if is_in(&[Lane::New, Lane::Old, Lane::Deferred]) => Some("PENDING"),
            None => is_in(&[Lane::Done]).then_some("COMPLETED"),
        }
    }

    /// Returns how the version stands with a destination.
    pub fn copy(&self, destination: &Destination) -> Option<&RemoteCopy> {
        self.copies.iter().find(|copy| copy.destination == *destination)
    }
}

record! {
    /// How a version stands with one destination.
    pub struct RemoteCopy {
        1 => destination: Destination,
        2 => lane: Lane,
        /// When it came into the lane: part of its entry's key.
        3 => since: HybridTime,
        /// Present once the destination has its bytes: the id that it has there, or empty if that is its own.
        4 => stored: Option<String>,
    }
}

numbered! {
    /// Where a version is on its way to a destination. `Done` and `GivenUp` have no entries.
    pub enum Lane {
        /// It was written or changed. These go first.
        New = 1,
        /// A job or an operator has asked for it.
        Old = 2,
        Failed = 3,
        Done = 4,
        /// It has failed, and an operator has accepted that.
        GivenUp = 5,
        /// It could not be sent yet, or an earlier version of its key is here. It keeps the time of its entry.
        Deferred = 6,
    }
}

impl Lane {
    /// Returns whether its versions have entries.
    pub fn is_queued(self) -> bool {
        matches!(self, Lane::New | Lane::Old | Lane::Failed | Lane::Deferred)
    }
}

record! {
    /// Names a queue of a shard.
    #[derive(PartialOrd, Ord)]
    pub struct CopyQueueName {
        1 => bucket: BucketId,
        2 => destination: Destination,
    }
}

record! {
    /// A version in a queue.
    pub struct CopyEntry {
        1 => key: String,
        2 => version: VersionId,
        3 => size_bytes: u64,
        /// The bucket's generation when it came into the queue.
        4 => generation: u64,
        /// Errors so far that concern this version.
        5 => tries: u32,
        /// Why it has failed, or is deferred.
        6 => reason: Option<String>,
        /// The lane from which it was deferred.
        7 => from: Option<Lane>,
    }
}

record! {
    /// The entries of one lane.
    #[derive(Default, Copy)]
    pub struct LaneCount {
        1 => versions: u64,
        /// The sizes of their objects.
        2 => bytes: u64,
        /// When the first one came. Nothing before it needs to be read.
        3 => since: Option<HybridTime>,
    }
}

record! {
    /// A queue. It exists from its first entry until its bucket no longer has the destination.
    pub struct CopyQueue {
        1 => name: CopyQueueName,
        /// The name of the bucket, and its owner.
        2 => bucket: String,
        3 => account: String,
        4 => new: LaneCount,
        5 => old: LaneCount,
        6 => failed: LaneCount,
        /// How many entries the destination has confirmed.
        7 => done: u64,
        8 => lease: Option<QueueLease>,
        9 => error: Option<QueueError>,
        /// Only in answers: the bucket no longer has the destination.
        10 => is_abandoned: bool,
        /// Absent until a version is deferred.
        11 => deferred: Option<LaneCount>,
    }
}

impl CopyQueue {
    /// Returns a queue without entries.
    pub fn new(name: CopyQueueName, of: &Replication) -> Self {
        let (bucket, account, [new, old, failed]) = (of.bucket.clone(), of.account.clone(), Default::default());
        let (done, lease, error, is_abandoned, deferred) = Default::default();
        CopyQueue { name, bucket, account, new, old, failed, done, lease, error, is_abandoned, deferred }
    }

    /// Returns the counters of the deferred versions.
    pub fn deferred(&self) -> LaneCount {
        self.deferred.unwrap_or_default()
    }

    /// Returns whether versions wait to be sent.
    pub fn is_pending(&self) -> bool {
        [self.new, self.old, self.deferred()].iter().any(|count| count.versions > 0)
    }

    /// Returns the counters of a lane that has entries.
    pub fn lane(&mut self, lane: Lane) -> &mut LaneCount {
        match lane {
            Lane::New => &mut self.new,
            Lane::Old => &mut self.old,
            Lane::Deferred => self.deferred.get_or_insert_default(),
            Lane::Failed | Lane::Done | Lane::GivenUp => &mut self.failed,
        }
    }

    /// Returns whether a node may take the lease at this time of the shard. It takes over from itself at once.
    pub fn is_free(&self, node: NodeId, now: HybridTime) -> bool {
        let is_held = self.lease.as_ref().is_some_and(|lease| lease.until > now && lease.node != node);
        !is_held && self.error.as_ref().is_none_or(|error| error.retry_at <= now)
    }
}

record! {
    /// A change of a queue. The outcome is its row, or the refusal `NoSuchQueue`.
    pub struct ChangeCopies {
        1 => queue: CopyQueueName,
        2 => change: CopyChange,
    }
}

choice! {
    /// What can be done with a queue. The last three take at most [`COPIES_MAX`] entries at a time.
    pub enum CopyChange {
        /// Takes the lease. Refused as `JobConflict` unless the queue [is free](CopyQueue::is_free).
        1 => Lease(NodeId),
        /// Refused as `JobConflict` unless the fence is that of the last lease.
        2 => Report(CopyReport),
        /// Has versions sent again, under the present generation, that have failed before this time.
        3 => Retry(HybridTime),
        /// Removes their entries.
        4 => GiveUp(HybridTime),
        /// Removes the entries of a queue that is abandoned, and then the queue.
        5 => Clear,
    }
}

record! {
    /// What a gateway has done. It renews the lease, or with an error ends it.
    pub struct CopyReport {
        1 => fence: u64,
        2 => results: Vec<CopyResult>,
        3 => error: Option<String>,
    }
}

record! {
    /// What has become of one entry.
    pub struct CopyResult {
        1 => key: String,
        2 => version: VersionId,
        /// What the row had when it was read. If it has changed since, the entry stays.
        3 => changed: ChangeTimes,
        4 => end: CopyEnd,
    }
}

choice! {
    /// How an attempt has ended.
    pub enum CopyEnd {
        /// The destination has the version, as [`RemoteCopy::stored`] says.
        1 => Stored(String),
        /// It will not take it, for this reason.
        2 => Refused(String),
        /// An error that concerns this version, and may pass. It is deferred, and fails at last.
        3 => Error(String),
        /// It is deferred for this reason, however often.
        4 => Later(String),
        /// It is deferred because an earlier version of its key is.
        5 => Behind,
    }
}

impl CopyEnd {
    /// Returns whether the version is not to be tried again.
    pub fn is_final(&self) -> bool {
        matches!(self, CopyEnd::Stored(_) | CopyEnd::Refused(_))
    }

    /// Returns what has gone wrong, if that may pass.
    pub fn error(&self) -> Option<&str> {
        if let CopyEnd::Error(reason) | CopyEnd::Later(reason) = self { Some(reason) } else { None }
    }
}

impl ChangeCopies {
    /// Checks the limits.
    pub fn check(&self) -> Result<(), WireError> {
        let CopyChange::Report(report) = &self.change else { return self.queue.destination.check() };
        let fits = |result: &CopyResult| match &result.end {
            CopyEnd::Stored(id) => id.len() <= REMOTE_ID_BYTES_MAX,
            CopyEnd::Refused(text) | CopyEnd::Error(text) | CopyEnd::Later(text) => text.len() <= QUEUE_TEXT_BYTES_MAX,
            CopyEnd::Behind => true,
        };
        demand(report.results.len() <= COPIES_MAX && report.results.iter().all(fits), "results")?;
        demand(report.error.as_ref().is_none_or(|text| text.len() <= QUEUE_TEXT_BYTES_MAX), "error")?;
        self.queue.destination.check()
    }
}

record! {
    /// Puts versions into the queues of their bucket, as far as its [`Resync`] asks for them. The outcome counts the new
    /// entries: `Changed`. Refused as `StaleEpoch` if the shard does not know the revision yet.
    pub struct QueueCopies {
        1 => bucket: BucketId,
        2 => revision: u64,
        3 => versions: Vec<(String, VersionId)>,
    }
}

record! {
    /// A page of a shard's queues.
    pub struct CopyQueuesQuery {
        1 => after: Option<CopyQueueName>,
    }
}

record! {
    /// Queues by bucket, then by destination.
    pub struct CopyQueuesPage {
        1 => queues: Vec<CopyQueue>,
        2 => more: bool,
    }
}

record! {
    /// A page of a lane.
    pub struct CopiesQuery {
        1 => queue: CopyQueueName,
        2 => lane: Lane,
        /// Where the page before has ended.
        3 => after: Option<Bytes>,
    }
}

record! {
    /// Entries in the order in which they came; those of one key and commit, the oldest version first.
    pub struct CopiesPage {
        1 => entries: Vec<CopyEntry>,
        /// The place of the last one.
        2 => last: Option<Bytes>,
    }
}

record! {
    /// The cursor of the job that puts existing versions into the queues.
    #[derive(Default)]
    pub struct ResyncCursor {
        /// The bucket that is being worked on, and the revision of its [`Resync`].
        1 => bucket: Option<(String, u64)>,
        /// The last version that is done.
        2 => after: Option<(String, HybridTime)>,
        /// Objects that are done, those of the buckets so far, and new entries.
        3 => done: u64,
        4 => total: u64,
        5 => queued: u64,
    }
}

fn is_name(name: &str) -> bool {
    name.len() <= LOCATION_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn demand(holds: bool, field: &'static str) -> Result<(), WireError> {
    if holds { Ok(()) } else { Err(WireError::OutOfRange(field)) }
}
