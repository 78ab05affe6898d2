//! The records of background jobs. The system group stores them, so that any gateway can continue a job, and operators
//! can see and control it.
//!
//! *Standing work*, such as repair, always exists, and every gateway does a part of it. A *one-off job* has an end, and
//! one worker at a time. That worker may divide it into *parts*, which are leased and reported on like jobs.

use crate::bucket::lifecycle::UNMOVED_TEXT;
use crate::bucket::snapshots::TABLES_UNCHECKED;
use crate::cluster::map::{FEATURE_LEVEL, Feature};
use crate::ids::{HybridTime, JobId, NodeId};
use crate::{numbered, record};
use bytes::Bytes;
use std::fmt;

/// The first id of one-off jobs. The id of standing work is the number of its kind.
pub const JOB_ID_FIRST: u64 = 100;
/// How many finished jobs are kept when a new one is created. The oldest are removed.
pub const FINISHED_JOBS_MAX: usize = 50;
/// Longest requester name, reason or progress unit, in bytes.
pub const JOB_TEXT_BYTES_MAX: usize = 512;
/// Longest result of a job in bytes. With [`FINISHED_JOBS_MAX`] it keeps a list of all jobs within one message.
pub const JOB_RESULT_BYTES_MAX: usize = 8 << 10;
/// Longest cursor in bytes.
pub const JOB_CURSOR_BYTES_MAX: usize = 4 << 10;
/// Most parts of a job. With the longest cursors and texts, a list of them stays within one message.
pub const JOB_PARTS_MAX: usize = 128;
/// Longest lease in milliseconds: a worker that has gone is replaced after its lease.
pub const JOB_LEASE_MS_MAX: u64 = 10 * 60 * 1000;
/// Lowest rate limit in bytes a second, since one stripe has some megabytes. To go slower, pause the job.
pub const JOB_RATE_BYTES_MIN: u64 = 64 << 10;

numbered! {
    /// The kind of a job. Numbers below 16 are standing work.
    pub enum JobKind {
        /// Rebuilds missing fragments.
        Repair = 1,
        /// Deletes the fragments of deleted objects once their retention period is over.
        Garbage = 2,
        /// Moves fragments to other disks at an operator's request.
        Relocation = 3,
        /// Finishes creations and deletions of buckets that a crash has interrupted.
        Buckets = 4,
        /// Compares the fragments on the disks with the rows of the metadata.
        Census = 16,
        /// Applies the lifecycle rules of buckets.
        Lifecycle = 17,
        /// Writes the inventory reports of buckets.
        Inventory = 18,
        /// Encrypts what is stored in clear, or gives objects new DEKs.
        Encrypt = 19,
        /// Gives KEKs of buckets a new version, and wraps their DEKs under it. The leader of the system group does it.
        Rekey = 20,
        /// Shows the state of a shred; several may exist at once. The leader of the system group runs it.
        Shred = 21,
        /// Rewrites stored data with the code of new objects.
        Repack = 28,
        /// Moves slots, round after round, until each disk has its share. The leader of the system group does it.
        Rebalance = 29,
        /// Puts existing versions into the queues of replication.
        Resync = 30,
        /// Gives a new clone the objects of its snapshot.
        Clone = 32,
        /// Gives the keys of a bucket the state that they had at a time.
        Recover = 33,
        /// Restarts nodes with the program that is installed. An operator's program does it.
        Upgrade = 34,
        /// Packs small objects, and rewrites packs that have become sparse.
        Pack = 35,
    }
}

impl JobKind {
    /// Returns whether the work always exists.
    pub fn is_standing(self) -> bool {
        (self as u8) < 16
    }

    /// Returns whether gateways request one each day.
    pub fn is_daily(self) -> bool {
        matches!(self, JobKind::Lifecycle | JobKind::Inventory | JobKind::Pack)
    }

    /// Returns whether the job writes stored data anew. Relocation does so when it widens narrow stripes.
    pub fn rewrites(self) -> bool {
        matches!(self, JobKind::Relocation | JobKind::Lifecycle | JobKind::Encrypt | JobKind::Repack | JobKind::Pack)
    }

    /// Returns the id under which standing work is controlled.
    pub fn standing_id(self) -> Option<JobId> {
        self.is_standing().then_some(JobId(self as u64))
    }

    /// Returns the name by which operators call it.
    pub fn name(self) -> &'static str {
        match self {
            JobKind::Repair => "repair",
            JobKind::Garbage => "garbage",
            JobKind::Relocation => "relocation",
            JobKind::Buckets => "buckets",
            JobKind::Census => "census",
            JobKind::Lifecycle => "lifecycle",
            JobKind::Inventory => "inventory",
            JobKind::Encrypt => "encrypt",
            JobKind::Rekey => "rekey",
            JobKind::Shred => "shred",
            JobKind::Repack => "repack",
            JobKind::Rebalance => "rebalance",
            JobKind::Resync => "resync",
            JobKind::Clone => "clone",
            JobKind::Recover => "recover",
            JobKind::Upgrade => "upgrade",
            JobKind::Pack => "pack",
        }
    }
}

impl fmt::Display for JobKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

numbered! {
    /// The state of a job.
    pub enum JobState {
        /// Nobody has worked on it yet.
        Queued = 1,
        /// A worker holds the lease, or is about to take it.
        Running = 2,
        /// Suspended until an operator resumes it.
        Paused = 3,
        Done = 4,
        Failed = 5,
        Cancelled = 6,
    }
}

impl JobState {
    /// Returns whether the job has ended: nothing changes it any more.
    pub fn is_finished(self) -> bool {
        matches!(self, JobState::Done | JobState::Failed | JobState::Cancelled)
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            JobState::Queued => "queued",
            JobState::Running => "running",
            JobState::Paused => "paused",
            JobState::Done => "done",
            JobState::Failed => "failed",
            JobState::Cancelled => "cancelled",
        })
    }
}

record! {
    /// Who changed something, when and why.
    pub struct JobChange {
        /// An operator, or the name of a node.
        1 => by: String,
        /// The time of the system group.
        2 => at: HybridTime,
        3 => reason: String,
    }
}

record! {
    /// A limit of a job's speed, and who set it.
    pub struct JobRate {
        /// Bytes a second. For standing work at each gateway.
        1 => bytes: u64,
        2 => set: JobChange,
    }
}

record! {
    /// A worker's lease on a job. The last lease is kept after it has expired.
    pub struct JobLease {
        1 => node: NodeId,
        /// The fencing number. It counts the job's leases, so that late reports of an earlier worker are refused.
        2 => fence: u64,
        /// Until when nobody else may take the job over, in the time of the system group.
        3 => until: HybridTime,
    }
}

record! {
    /// The progress of a job.
    pub struct JobProgress {
        1 => done: u64,
        /// The total, if it is known.
        2 => total: Option<u64>,
        /// The unit of the counts, in the plural.
        3 => unit: String,
    }
}

/// How the failure of a step begins if the job only waits. A worker reports it at once, and it is no reason for a warning.
pub const WAITS_FOR: &str = "it waits for ";
/// How it begins once the job has long waited for something that needs an operator.
pub const STUCK_WAITING_FOR: &str = "it can't go on, and waits for ";
/// For how long standing work stays urgent, in milliseconds.
pub const STANDING_URGENCY_MS: u64 = 24 * 60 * 60 * 1000;

record! {
    /// A job.
    pub struct JobRow {
        1 => id: JobId,
        2 => kind: JobKind,
        3 => state: JobState,
        /// Who made it; empty for standing work.
        4 => created: JobChange,
        /// The last change of its state.
        5 => changed: JobChange,
        6 => rate: Option<JobRate>,
        7 => lease: Option<JobLease>,
        /// The worker's last report; absent for standing work, whose progress the object shards count.
        8 => progress: Option<JobProgress>,
        /// The position from which another worker continues; only workers of this kind can decode it.
        9 => cursor: Option<Bytes>,
        /// The job's result, or the reason why it failed. Before its end: why its steps keep failing.
        10 => result: Option<String>,
        /// Whether the unfinished job has parts.
        11 => is_divided: bool,
        /// Set by the last report, from feature level 20 on. Read it with [`JobRow::has_left_work`].
        12 -> is_partial: bool,
        /// When an operator has made it urgent. Read it with [`JobRow::is_urgent`].
        13 -> urged: Option<HybridTime>,
    }
}

impl JobRow {
    /// Returns a newly created job.
    pub fn new(id: JobId, kind: JobKind, created: JobChange) -> Self {
        let state = if kind.is_standing() { JobState::Running } else { JobState::Queued };
        let changed = created.clone();
        JobRow {
            id,
            kind,
            state,
            created,
            changed,
            rate: None,
            lease: None,
            progress: None,
            cursor: None,
            result: None,
            is_divided: false,
            is_partial: false,
            urged: None,
        }
    }

    /// Returns whether the job rewrites stored data without waiting for backups or garbage collection. Standing work never
    /// ends, so it is urgent only for [`STANDING_URGENCY_MS`].
    pub fn is_urgent(&self, now: HybridTime) -> bool {
        self.urged.is_some_and(|at| !self.kind.is_standing() || now < at.after(STANDING_URGENCY_MS))
    }

    /// Returns what the worker of a running job has reported that it waits for.
    pub fn wait(&self) -> Option<&str> {
        let text = self.result.as_deref().filter(|_| self.state == JobState::Running)?;
        text.strip_prefix(WAITS_FOR).or_else(|| text.strip_prefix(STUCK_WAITING_FOR))
    }

    /// Returns whether the job is done, but its result names something that it left undone. Rows that were written below
    /// feature level 20 say so only by a phrase in the result.
    pub fn has_left_work(&self) -> bool {
        let phrase = match self.kind {
            JobKind::Lifecycle => Some(UNMOVED_TEXT),
            JobKind::Recover => Some(TABLES_UNCHECKED),
            _ => None,
        };
        self.is_partial || self.result.as_ref().zip(phrase).is_some_and(|(result, phrase)| result.contains(phrase))
    }

    /// Returns the default row of standing work, before any command for it; nothing for ids of one-off jobs.
    pub fn standing(id: JobId) -> Option<Self> {
        let kind = JobKind::ALL.iter().find(|kind| kind.standing_id() == Some(id))?;
        let never = JobChange { by: String::new(), at: HybridTime(0), reason: String::new() };
        Some(JobRow::new(id, *kind, never))
    }

    /// Returns whether a node may take the job's lease at this time of the system group: no other node holds it, and
    /// work is left. The current holder may retake it at once, since its earlier run is gone.
    pub fn is_free(&self, node: NodeId, now: HybridTime) -> bool {
        let is_held = self.lease.as_ref().is_some_and(|lease| lease.until > now && lease.node != node);
        let is_for_others = matches!(self.kind, JobKind::Rekey | JobKind::Shred | JobKind::Upgrade);
        let is_for_gateways = !self.kind.is_standing() && !is_for_others;
        is_for_gateways && matches!(self.state, JobState::Queued | JobState::Running) && !is_held
    }
}

record! {
    /// Which jobs to list.
    pub struct JobsQuery {
        /// Include finished jobs.
        1 => finished: bool,
        /// The feature level of the requester; none = 3. Kinds that it could not read are left out.
        2 -> level: Option<u32>,
        /// Lists the parts of this job instead, in the order of their numbers.
        3 => parts_of: Option<JobId>,
    }
}

impl JobsQuery {
    /// Asks for all kinds that this version knows, with or without the jobs that have ended.
    pub const fn new(finished: bool) -> Self {
        JobsQuery { finished, level: Some(FEATURE_LEVEL), parts_of: None }
    }

    /// Returns whether the asker can read a job of this kind.
    pub fn knows(&self, kind: JobKind) -> bool {
        match kind {
            JobKind::Repair | JobKind::Garbage | JobKind::Relocation | JobKind::Census => true,
            JobKind::Buckets => self.level >= Some(Feature::BucketsJob.level()),
            JobKind::Repack | JobKind::Rebalance => self.level >= Some(Feature::LayoutPlans.level()),
            JobKind::Lifecycle | JobKind::Inventory => self.level >= Some(Feature::DailyJobs.level()),
            JobKind::Encrypt | JobKind::Rekey | JobKind::Shred => self.level >= Some(Feature::Encryption.level()),
            JobKind::Resync => self.level >= Some(Feature::Replication.level()),
            JobKind::Clone | JobKind::Recover => self.level >= Some(Feature::Snapshots.level()),
            JobKind::Upgrade => self.level >= Some(Feature::ManagedUpgrades.level()),
            JobKind::Pack => self.level >= Some(Feature::Packs.level()),
        }
    }
}

record! {
    /// Jobs by id. Standing work is always listed, but [`JobKind::Buckets`] only after the first command for it.
    pub struct JobList {
        1 => jobs: Vec<JobRow>,
    }
}

numbered! {
    /// The kinds of shard rows that refer to stripes, in scan order. A stripe only ever passes from an earlier kind to
    /// a later one, so one scan sees every stripe that has a row throughout.
    pub enum StripeHolder {
        /// An object with stripes of its own.
        Object = 1,
        /// A part of an open upload or of a finished object.
        Part = 2,
        /// A deferred delete: fragments of its stripes may be gone already.
        Deleted = 3,
    }
}

record! {
    /// The last row that a page of stripes has looked at.
    pub struct StripesPlace {
        1 => holder: StripeHolder,
        2 => row: Bytes,
        /// The row is one of the index by placement group, which stands for all objects and parts.
        3 => is_in_index: bool,
    }
}
