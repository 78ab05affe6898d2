//! Records of bucket replication: a bucket's rules, the replication state in object rows, and the queues of versions to
//! copy.
//!
//! A queue is part of a shard's outbox. It has at most one entry for each version, which is deleted with the version.
//! So a queue can't overflow, and never refuses a write. The queue for the other site of a pair also has entries for keys
//! (`site/keys.rs`).

pub(crate) mod selection;
mod tables;

pub use tables::{
    CATALOG_KEY, commit_folder, is_delta_or_iceberg_commit, is_pointer, is_purgeable_commit, is_table_commit, is_tag,
    outside_commit_folder, table_folder,
};

use crate::bucket::filter_form::FilterForm;
use crate::events::{QUEUE_TEXT_BYTES_MAX, QueueError, QueueLease, QueueName};
use crate::ids::{BucketId, HybridTime, NodeId, VersionId};
use crate::object::lock::ObjectLock;
use crate::packs::PackEntry;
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
/// How long a replicated version is refused after its deletion, in milliseconds.
pub const TOMBSTONE_MS: u64 = 30 * 24 * 60 * 60 * 1000;
/// Most principals that may send replicas to one bucket.
pub const SENDERS_MAX: usize = 16;
/// Longest ARN of such a principal, in bytes.
const SENDER_BYTES_MAX: usize = 1024;
/// A version's replication fails after this many errors that concern that version.
pub const COPY_TRIES_MAX: u32 = 8;
/// Most deferred and failed entries that are read to find the tables that they hold back. More hold all tables.
pub const STUCK_COPIES_MAX: usize = 8192;
/// The reason for which a version fails that was left over at a failover. Queue entries store this text.
pub const FENCED: &str = "it was written before a failover or failback at the destination";

/// The header that makes a write a replica. Its value is a [`Replica`].
pub const REPLICA_HEADER: &str = "x-plinth-replica";
/// The subresource of a bucket that takes replicas, and of a replica's tags and lock.
pub const REPLICA_SUBRESOURCE: &str = "plinth-replica";
/// The header in which such a bucket answers with a [`Peer`].
pub const PEER_HEADER: &str = "x-plinth-location";
/// The header in which a HEAD of a replica names the location of its [`Origin`].
pub const ORIGIN_HEADER: &str = "x-plinth-origin";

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
        /// The configuration's author was allowed to read all objects that the rules select. Never set below feature
        /// level 11.
        5 => is_checked: bool,
    }
}

record! {
    /// A rule that selects the versions for one destination.
    pub struct ReplicationRule {
        1 => id: String,
        2 => enabled: bool,
        /// Of the rules that select a version for one destination, the one with the highest priority decides.
        3 => priority: Option<u32>,
        4 => filter: ReplicationFilter,
        5 => destination: Destination,
        /// The destination's ARN as the client has stated it.
        6 => arn: String,
        /// Whether delete markers are replicated. This and the next three are absent if the client did not set them.
        7 => markers: Option<bool>,
        /// Whether versions that are older than the rule are replicated.
        8 => existing: Option<bool>,
        /// Whether changes of the tags and locks of replicas are replicated.
        9 => replica_changes: Option<bool>,
        /// Whether SSE-KMS objects are replicated.
        10 => kms_objects: Option<bool>,
        /// The KMS key of their replicas.
        11 => kms_key: Option<String>,
        /// The client has named the storage class, of which there is only one.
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

    /// Returns whether a name matches a bucket. A name that ends in `*` matches by prefix.
    pub fn matches(name: &str, bucket: &str) -> bool {
        name.strip_suffix('*').map_or(name == bucket, |prefix| bucket.starts_with(prefix))
    }
}

impl ReplicationRule {
    /// Returns whether delete markers are replicated. S3's first form of rules has no setting for them, and replicates
    /// them.
    pub fn replicates_markers(&self) -> bool {
        self.markers.unwrap_or(self.filter.form == FilterForm::RulePrefix)
    }
}

impl Replication {
    /// Returns the destinations, including those of disabled rules, whose queued versions are still sent.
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
    /// The existing versions that a resync job has yet to queue.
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
        /// As `all`, but only for the other site of a pair.
        5 => all_for_site: bool,
        /// A standby site has begun it, to find the versions that only it has. It leaves replicas out for the other site.
        6 => own_only: bool,
    }
}

record! {
    /// A bucket's failover state: whether it accepts client writes. A bucket that has never had a failover has the
    /// default.
    #[derive(Default)]
    pub struct Standing {
        /// Rises with each failover and failback. Replicas of a lower one are refused.
        1 => generation: u64,
        /// The bucket accepts only replicas.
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

record! {
    /// A bucket as a part of a pair of sites.
    pub struct SiteBucket {
        /// The other site, and the bucket's name at both.
        1 => destination: Destination,
        2 => account: String,
        /// The least generation of its [`Standing`].
        3 => generation: u64,
        4 => is_standby: bool,
        /// It is being created, so there are no versions to queue.
        5 => is_empty: bool,
    }
}

choice! {
    /// A change of how a bucket replicates.
    pub enum ReplicationChange {
        /// Refused as `WrongBucketState` unless versioning is enabled.
        1 => Configure(Replication),
        2 => Remove,
        /// Adds to the pending resync. The revision in it is ignored.
        3 => Resync(Resync),
        /// The resync that this revision asked for is fully queued.
        4 => Resynced(u64),
        /// Replaces the first failover state with the second. Refused as `PreconditionFailed` if the bucket has
        /// another.
        5 => Stand((Standing, Standing)),
        /// Replaces the senders of replicas.
        6 => Accept(Senders),
        /// Gives the bucket the rule for the other site, and the site's standing. No other change touches either.
        7 => Join(SiteBucket),
        /// Removes that rule, and lets the bucket take writes.
        8 => Leave,
        /// Records what the bucket is at the other site.
        9 => Twin(Twin),
        /// The same for a twin that is new to this site, so a resync queues the versions that it may lack.
        10 => NewTwin(Twin),
        /// Changes the mark of a returning bucket.
        11 => Mark(crate::site::rewind::MoveMark),
    }
}

impl ReplicationChange {
    /// Checks the limits.
    pub fn check(&self) -> Result<(), WireError> {
        match self {
            ReplicationChange::Configure(replication) => replication.check(),
            ReplicationChange::Join(join) => join.destination.check(),
            ReplicationChange::Stand((_, new)) => demand(new.heir.as_deref().is_none_or(is_name), "heir"),
            ReplicationChange::Accept(Senders { principals }) => {
                let fits = |arn: &String| (1..=SENDER_BYTES_MAX).contains(&arn.len());
                demand(principals.len() <= SENDERS_MAX && principals.iter().all(fits), "principals")
            }
            _ => Ok(()),
        }
    }
}

/// The self-description of a bucket that accepts replicas, written `1,NAME,GENERATION,HEIR`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The name of its location; empty if it has none.
    pub location: String,
    /// As in its [`Standing`].
    pub generation: u64,
    /// As in its `Standing`.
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
    /// When the tags and the lock of a version were last changed, in any location. For each, the later change wins.
    #[derive(Default, Copy)]
    pub struct ChangeTimes {
        1 => tags: Option<HybridTime>,
        2 => retention: Option<HybridTime>,
        3 => legal_hold: Option<HybridTime>,
    }
}

record! {
    /// The data that marks a write as a replica. [`REPLICA_HEADER`] has
    /// `1,VERSION,TIME,LOCATION,GENERATION,TAGS,RETENTION,HOLD`: the id in hexadecimal, hybrid times in decimal, and an
    /// empty field for an attribute that was never changed.
    pub struct Replica {
        1 => version: VersionId,
        2 => origin: Origin,
        3 => generation: u64,
        4 => changed: ChangeTimes,
        /// The name of the receiving location, which shards do not know otherwise. It is not in the header.
        5 => here: String,
        /// The sender may bypass governance retention. It is not in the header.
        6 => bypass: bool,
        /// A change of an existing version's tags or retention is an event. Set from feature level 11 on; not in the header.
        7 => announces: bool,
        /// The bucket belongs to a pair of sites, and the sender is not the other site. Set from feature level 20 on; not in
        /// the header.
        8 => is_from_outside: bool,
        /// The offset of the calendar by which the gateway has turned its dates into stamps. Set from feature level 22 on; not
        /// in the header.
        9 => offset_ms: Option<u64>,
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
            is_from_outside: false,
            offset_ms: None,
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
        /// The receiving gateway has found the version in this entry of a pack that is lost. Its shard can't know that.
        4 => lost_entry: Option<PackEntry>,
    }
}

record! {
    /// The replication state in a version's row.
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
            None if is_in(&[Lane::Failed, Lane::GivenUp, Lane::Abandoned, Lane::Stricter, Lane::Hidden]) => {
                Some("FAILED")
            }
            None if is_in(&Lane::PENDING) => Some("PENDING"),
            None => is_in(&[Lane::Done]).then_some("COMPLETED"),
        }
    }

    /// Returns the version's replication state for a destination.
    pub fn copy(&self, destination: &Destination) -> Option<&RemoteCopy> {
        self.copies.iter().find(|copy| copy.destination == *destination)
    }
}

record! {
    /// A version's replication state for one destination.
    pub struct RemoteCopy {
        1 => destination: Destination,
        2 => lane: Lane,
        /// When the version entered its lane: part of its queue entry's key.
        3 => since: HybridTime,
        /// Present once the destination has the data: the version's id there, or empty if the id is the same.
        4 => stored: Option<String>,
    }
}

numbered! {
    /// The stage of a version's replication to a destination. `Done` and `GivenUp` have no queue entries.
    pub enum Lane {
        /// The version was written or changed. This lane is sent first.
        New = 1,
        /// A job or an operator has asked for it.
        Old = 2,
        Failed = 3,
        Done = 4,
        /// It has failed, and an operator has accepted that.
        GivenUp = 5,
        /// The version could not be sent yet, or an earlier version of its key is in this lane. It keeps its original
        /// entry time.
        Deferred = 6,
        /// A table's commit, which is sent after the bucket's earlier files. From feature level 19 on.
        Commits = 7,
        /// Another delete marker or the catalog, which is sent after the bucket's earlier commits. From the same level on.
        Trailing = 8,
        /// A key whose latest version has changed at the active site, in a way that no queued version tells. This lane and
        /// the following ones exist from feature level 20 on, in the queue for the other site of a pair.
        Unchecked = 9,
        /// A key that may differ between the sites, since an unknown time.
        Doubted = 10,
        /// A key for which the standby serves a version that the active site has deleted.
        Surplus = 11,
        /// A key whose current version the standby's own erasure keeps out.
        Erased = 12,
        /// A version that an operator has given up, and that the other site lacks.
        Abandoned = 13,
        /// A version that the other site has, but whose weaker lock it has refused.
        Stricter = 14,
        /// A version that is hidden so that the other site's version wins. It is not sent.
        Hidden = 15,
        /// The base of a table with unsent commits, under the key of one of them. From feature level 22 on.
        Bases = 16,
    }
}

impl Lane {
    /// The lanes whose versions wait to be sent.
    pub const PENDING: [Lane; 5] = [Lane::New, Lane::Old, Lane::Deferred, Lane::Commits, Lane::Trailing];

    /// The lanes whose versions wait to be sent, or have failed.
    pub const UNSENT: [Lane; 6] = [Lane::New, Lane::Old, Lane::Deferred, Lane::Failed, Lane::Commits, Lane::Trailing];

    /// Returns whether its versions have entries.
    pub fn is_queued(self) -> bool {
        !matches!(self, Lane::Done | Lane::GivenUp)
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
        /// The lane from which it was deferred, or in place of which it has entered a held one.
        7 => from: Option<Lane>,
        /// When it entered a held lane. In the lane of new versions: when a rewrite of its key moved delete markers there.
        8 => queued: Option<HybridTime>,
    }
}

impl CopyEntry {
    /// Returns whether it has failed because it was left over at a failover.
    pub fn is_fenced(&self) -> bool {
        self.reason.as_deref() == Some(FENCED)
    }

    /// Returns whether the peer refuses it, or has refused it, because it is from before the failover with this fence.
    pub fn is_stale(&self, fence: u64) -> bool {
        self.generation < fence || self.is_fenced()
    }

    /// Returns whether the commits of its table wait while it is deferred or has failed. No commit needs a delete marker,
    /// an empty object, or what a failover has left behind.
    pub fn holds_commits(&self) -> bool {
        !self.is_fenced() && (self.size_bytes > 0 || is_table_commit(&self.key))
    }
}

record! {
    /// The entries of one lane.
    #[derive(Default, Copy)]
    pub struct LaneCount {
        1 => versions: u64,
        /// The sizes of their objects.
        2 => bytes: u64,
        /// When the first entry arrived. Reads of the lane can start there.
        3 => since: Option<HybridTime>,
    }
}

record! {
    /// The held lanes of a queue, and the times by which senders decide when those may go.
    #[derive(Default, Copy)]
    pub struct Holds {
        1 => commits: LaneCount,
        2 => trailing: LaneCount,
        /// When the queue got its latest entry.
        3 => latest: Option<HybridTime>,
        /// When a resync or a retry has last queued a version.
        4 => requeued: Option<HybridTime>,
        /// When the lane of commits was last empty.
        5 => commits_since: Option<HybridTime>,
        /// The queue has had a commit.
        6 => has_commits: bool,
        /// Only in answers: a resync has more versions to queue.
        7 => is_resyncing: bool,
    }
}

record! {
    /// What a bucket is at the other site of its pair.
    #[derive(Copy)]
    pub struct Twin {
        /// The id by which the sites name the bucket to each other: its id at the site that has created it.
        1 => pair_id: BucketId,
        /// Its id at the other site. Another id there means that the other site has created the bucket again.
        2 => peer_id: Option<BucketId>,
        /// All current versions have been compared with that bucket. From then on the queues name each key that may differ.
        3 => is_compared: bool,
    }
}

record! {
    /// The lanes that only the queue for the other site has. See [`Lane`].
    #[derive(Default, Copy)]
    pub struct SiteLanes {
        1 => unchecked: LaneCount,
        2 => doubted: LaneCount,
        3 => surplus: LaneCount,
        4 => erased: LaneCount,
        5 => abandoned: LaneCount,
        6 => stricter: LaneCount,
        7 => hidden: LaneCount,
        /// When the lane of surplus keys got its latest entry.
        8 => surplus_at: Option<HybridTime>,
        /// Absent until a base is stored.
        9 => bases: Option<LaneCount>,
    }
}

record! {
    /// A queue. It exists from its first entry until its bucket no longer has the destination.
    pub struct CopyQueue {
        1 => name: CopyQueueName,
        /// The name of the bucket, and its owner.
        2 => bucket: String,
        3 => account: String,
        /// Versions that were queued when they were written.
        4 => new: LaneCount,
        /// Versions that a resync or a retry has queued later.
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
        /// Absent until the queue gets an entry at feature level 19.
        12 => holds: Option<Holds>,
        /// Absent until one of these lanes gets an entry.
        13 => site: Option<SiteLanes>,
    }
}

impl CopyQueue {
    /// Returns a queue without entries.
    pub fn new(name: CopyQueueName, of: &Replication) -> Self {
        let (bucket, account, [new, old, failed]) = (of.bucket.clone(), of.account.clone(), Default::default());
        let (done, lease, error, is_abandoned, deferred, holds, site) = Default::default();
        CopyQueue { name, bucket, account, new, old, failed, done, lease, error, is_abandoned, deferred, holds, site }
    }

    /// Returns the counters of the deferred versions.
    pub fn deferred(&self) -> LaneCount {
        self.deferred.unwrap_or_default()
    }

    /// Returns its held lanes.
    pub fn holds(&self) -> Holds {
        self.holds.unwrap_or_default()
    }

    /// Returns whether versions wait to be sent.
    pub fn is_pending(&self) -> bool {
        Lane::PENDING.into_iter().any(|lane| self.count(lane).versions > 0)
    }

    /// Returns whether versions wait to be sent, or have failed.
    pub fn has_unsent(&self) -> bool {
        Lane::UNSENT.into_iter().any(|lane| self.count(lane).versions > 0)
    }

    /// Returns the time from which its lag counts, if it has any.
    pub fn lags_since(&self) -> Option<HybridTime> {
        let holds = self.holds();
        // A commit that a resync has queued stands at the time when it was written.
        let commits = holds.commits.since.and_then(|since| holds.commits_since.max(Some(since)));
        [self.new.since, self.deferred().since, holds.trailing.since, commits].into_iter().flatten().min()
    }

    /// Returns the counters of a lane that has entries.
    pub fn count(&self, lane: Lane) -> LaneCount {
        let site = self.site.unwrap_or_default();
        match lane {
            Lane::New => self.new,
            Lane::Old => self.old,
            Lane::Deferred => self.deferred(),
            Lane::Commits => self.holds().commits,
            Lane::Trailing => self.holds().trailing,
            Lane::Unchecked => site.unchecked,
            Lane::Doubted => site.doubted,
            Lane::Surplus => site.surplus,
            Lane::Erased => site.erased,
            Lane::Abandoned => site.abandoned,
            Lane::Stricter => site.stricter,
            Lane::Hidden => site.hidden,
            Lane::Bases => site.bases.unwrap_or_default(),
            Lane::Failed | Lane::Done | Lane::GivenUp => self.failed,
        }
    }

    /// As [`CopyQueue::count`], for a change.
    pub fn lane(&mut self, lane: Lane) -> &mut LaneCount {
        match lane {
            Lane::New => &mut self.new,
            Lane::Old => &mut self.old,
            Lane::Deferred => self.deferred.get_or_insert_default(),
            Lane::Commits => &mut self.holds.get_or_insert_default().commits,
            Lane::Trailing => &mut self.holds.get_or_insert_default().trailing,
            Lane::Unchecked => &mut self.site.get_or_insert_default().unchecked,
            Lane::Doubted => &mut self.site.get_or_insert_default().doubted,
            Lane::Surplus => &mut self.site.get_or_insert_default().surplus,
            Lane::Erased => &mut self.site.get_or_insert_default().erased,
            Lane::Abandoned => &mut self.site.get_or_insert_default().abandoned,
            Lane::Stricter => &mut self.site.get_or_insert_default().stricter,
            Lane::Hidden => &mut self.site.get_or_insert_default().hidden,
            Lane::Bases => self.site.get_or_insert_default().bases.get_or_insert_default(),
            Lane::Failed | Lane::Done | Lane::GivenUp => &mut self.failed,
        }
    }

    /// Returns whether a node may take the lease at this time of the shard. The current holder may retake it at once.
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
    /// The operations on a replication queue. The last three take at most [`COPIES_MAX`] entries at a time.
    pub enum CopyChange {
        /// Takes the lease. Refused as `JobConflict` unless the queue [is free](CopyQueue::is_free).
        1 => Lease(NodeId),
        /// Refused as `JobConflict` unless the fence is that of the last lease.
        2 => Report(CopyReport),
        /// Queues the versions that failed before this time again, under the current generation. From feature level 19
        /// on, a table's commit that was left over at a failover stays failed.
        3 => Retry(HybridTime),
        /// Removes the entries of the versions that failed before this time.
        4 => GiveUp(HybridTime),
        /// Removes the entries of a queue that is abandoned, and then the queue.
        5 => Clear,
    }
}

record! {
    /// A gateway's replication report. It renews the lease, or ends the lease if it has an error.
    pub struct CopyReport {
        1 => fence: u64,
        2 => results: Vec<CopyResult>,
        3 => error: Option<String>,
    }
}

record! {
    /// The result for one queue entry.
    pub struct CopyResult {
        1 => key: String,
        2 => version: VersionId,
        /// The row's change times when it was read. If they have changed since, the entry stays.
        3 => changed: ChangeTimes,
        4 => end: CopyEnd,
    }
}

choice! {
    /// How an attempt has ended.
    pub enum CopyEnd {
        /// The destination has the version, as [`RemoteCopy::stored`] says.
        1 => Stored(String),
        /// The destination refuses the version, for this reason.
        2 => Refused(String),
        /// An error that concerns this version, and may be transient. The version is deferred, and fails after too many
        /// errors.
        3 => Error(String),
        /// The version is deferred for this reason, without a limit on retries.
        4 => Later(String),
        /// It is deferred because an earlier version of its key is.
        5 => Behind,
        /// It was unsent at a site's failover, and is queued again under the present generation.
        20 => Kept,
        /// It was unsent then, and is given up.
        21 => Discarded,
    }
}

impl CopyEnd {
    /// Returns whether the version is not to be tried again.
    pub fn is_final(&self) -> bool {
        matches!(self, CopyEnd::Stored(_) | CopyEnd::Refused(_))
    }

    /// Returns the error, if it may be transient.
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
            CopyEnd::Behind | CopyEnd::Kept | CopyEnd::Discarded => true,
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
