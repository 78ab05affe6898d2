//! Jobs: background work as the system group keeps it, so that any gateway can go on with it, and operators see and steer it.
//!
//! Standing work always exists and every gateway does its part of it. A one-off job has an end and one worker at a time.

use crate::ids::{HybridTime, JobId, NodeId};
use crate::map::{FEATURE_LEVEL, FEATURE_LEVEL_FOUR, FEATURE_LEVEL_SEVEN, FEATURE_LEVEL_SIX};
use crate::{numbered, record};
use bytes::Bytes;
use std::fmt;

/// The first id of one-off jobs. The id of standing work is the number of its kind.
pub const JOB_ID_FIRST: u64 = 100;
/// Finished jobs that are left when a new one is made: the oldest go.
pub const FINISHED_JOBS_MAX: usize = 50;
/// Longest name of who ordered something, longest reason, and longest name of what progress counts, in bytes.
pub const JOB_TEXT_BYTES_MAX: usize = 512;
/// Longest result of a job in bytes. With [`FINISHED_JOBS_MAX`] it keeps a list of all jobs within one message.
pub const JOB_RESULT_BYTES_MAX: usize = 8 << 10;
/// Longest cursor in bytes.
pub const JOB_CURSOR_BYTES_MAX: usize = 4 << 10;
/// Longest lease in milliseconds: a worker that has gone is replaced after its lease.
pub const JOB_LEASE_MS_MAX: u64 = 10 * 60 * 1000;
/// Lowest rate in bytes a second. A stripe has some megabytes: whoever wants less, pauses the job.
pub const JOB_RATE_BYTES_MIN: u64 = 64 << 10;

numbered! {
    /// What a job does. Numbers below 16 are standing work.
    pub enum JobKind {
        /// Writes the fragments that stripes owe.
        Repair = 1,
        /// Deletes the fragments of deleted objects once their retention period is over.
        Garbage = 2,
        /// Moves fragments to other disks by order.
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
        /// Shows where a shred stands; there may be several. The leader of the system group does it.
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
    }
}

impl JobKind {
    /// Returns whether the work always exists.
    pub fn is_standing(self) -> bool {
        (self as u8) < 16
    }

    /// Returns whether gateways order one each day.
    pub fn is_daily(self) -> bool {
        matches!(self, JobKind::Lifecycle | JobKind::Inventory)
    }

    /// Returns the id under which standing work is steered.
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
        }
    }
}

impl fmt::Display for JobKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

numbered! {
    /// Where a job stands.
    pub enum JobState {
        /// Nobody has worked on it yet.
        Queued = 1,
        /// A worker has it, or takes it over in a moment.
        Running = 2,
        /// It rests until an operator resumes it.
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
    /// A worker's right to a job. The last one is kept, also when it has ended.
    pub struct JobLease {
        1 => node: NodeId,
        /// Counts the leases of the job: what an earlier worker still reports is refused.
        2 => fence: u64,
        /// Until when nobody else may take the job over, in the time of the system group.
        3 => until: HybridTime,
    }
}

record! {
    /// How far a job is.
    pub struct JobProgress {
        1 => done: u64,
        /// Where it is known.
        2 => total: Option<u64>,
        /// What is counted, in the plural.
        3 => unit: String,
    }
}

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
        /// What its worker reported last; nothing for standing work, whose progress the object shards count.
        8 => progress: Option<JobProgress>,
        /// Where another worker goes on; only the kind's workers can read it.
        9 => cursor: Option<Bytes>,
        /// What came of it, or why it failed.
        10 => result: Option<String>,
    }
}

impl JobRow {
    /// Returns a job to which nothing has happened yet.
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
        }
    }

    /// Returns standing work as it is before any order; nothing for ids of one-off jobs.
    pub fn standing(id: JobId) -> Option<Self> {
        let kind = JobKind::ALL.iter().find(|kind| kind.standing_id() == Some(id))?;
        let never = JobChange { by: String::new(), at: HybridTime(0), reason: String::new() };
        Some(JobRow::new(id, *kind, never))
    }

    /// Returns whether a node may take the job over at this time of the system group: nobody else has it, and it has work
    /// left. A node takes over from itself at once: its earlier run is gone.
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
        /// Those that have ended too.
        1 => finished: bool,
        /// The feature level of the asker; none = 3. Kinds that it could not read are left out.
        2 -> level: Option<u32>,
    }
}

impl JobsQuery {
    /// Asks for all kinds that this version knows, with or without the jobs that have ended.
    pub const fn new(finished: bool) -> Self {
        JobsQuery { finished, level: Some(FEATURE_LEVEL) }
    }

    /// Returns whether the asker can read a job of this kind.
    pub fn knows(&self, kind: JobKind) -> bool {
        match kind {
            JobKind::Repair | JobKind::Garbage | JobKind::Relocation | JobKind::Census => true,
            JobKind::Buckets | JobKind::Repack | JobKind::Rebalance => self.level >= Some(FEATURE_LEVEL_FOUR),
            JobKind::Lifecycle | JobKind::Inventory => self.level >= Some(FEATURE_LEVEL_SIX),
            JobKind::Encrypt | JobKind::Rekey | JobKind::Shred => self.level >= Some(FEATURE_LEVEL_SEVEN),
            JobKind::Resync | JobKind::Clone | JobKind::Recover => self.level >= Some(crate::map::FEATURE_LEVEL_EIGHT),
            JobKind::Upgrade => self.level >= Some(crate::map::FEATURE_LEVEL_TEN),
        }
    }
}

record! {
    /// Jobs by id. Standing work is always among them, but [`JobKind::Buckets`] only after its first order.
    pub struct JobList {
        1 => jobs: Vec<JobRow>,
    }
}

numbered! {
    /// The rows of a shard that refer to stripes, in the order in which they are gone through. Stripes only ever pass from
    /// an earlier kind to a later one, so that one pass meets every stripe that has a row all the time.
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
    }
}
