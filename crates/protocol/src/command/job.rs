//! Commands of background work: progress reports of repair, garbage collection and queues, and the creation, leasing
//! and control of jobs.

use super::layout::Repack;
use crate::cluster::map::MovedSlot;
use crate::gc::{GarbagePeriods, ParkDeletes, ReadHold};
use crate::ids::{JobId, NodeId, PgId, StripeId};
use crate::jobs::{
    JOB_CURSOR_BYTES_MAX, JOB_LEASE_MS_MAX, JOB_PARTS_MAX, JOB_RATE_BYTES_MIN, JOB_RESULT_BYTES_MAX,
    JOB_TEXT_BYTES_MAX, JobKind, JobProgress,
};
use crate::repair::{MarkMissing, TokenScope};
use crate::stripe::{Owner, StripeRef};
use crate::wire::WireError;
use crate::{choice, record};
use bytes::Bytes;

choice! {
    /// A step of background work.
    pub enum JobCommand {
        /// Records that missing fragments of a stripe are durable now.
        9 => FillIn(FilledIn),
        /// Forgets deferred deletes whose fragments are gone.
        10 => FinishDeletes(FinishDeletes),
        /// Removes a bounded number of the rows that large deletions have left for later. The leader sends it.
        13 => TakeApart,
        /// Replaces a row's stripes with others that hold the same bytes, by compare-and-set; answered with how many
        /// rows have changed. The stripes that the row does not refer to afterwards, old or new, are deleted.
        152 => Repack(Repack),
        /// Tells a shard which slots of placement groups have moved. Its leader sends it.
        20 => LearnMoves(SlotMoves),
        /// Records the fragments that stripes miss because slots have moved, for a bounded number of rows. The leader
        /// sends it.
        21 => ScanMoved,
        /// Schedules the deletion of stripes for which no row was found. The shard checks again that no row refers to
        /// them; answered with how many it has condemned.
        22 => Condemn(Condemn),
        /// Makes a shard confirm that nothing is left to write for the slot moves up to this one
        /// ([`ClusterMap::slot_moves`](crate::cluster::map::ClusterMap::slot_moves)). A late commit from before these moves has
        /// its moved fragments marked as missing, since the earlier disks are no longer read.
        23 => SettleMoves(u64),
        /// Cancels the deletion of condemned stripes; answered with how many there were.
        24 => Restore(Restore),
        /// Makes a one-off job; refused while one of its kind is unfinished. This command and the next three are answered
        /// with the job.
        110 => CreateJob(CreateJob),
        /// Takes a job's lease; refused while another node holds it.
        111 => LeaseJob(LeaseJob),
        /// Reports a job's progress and renews its lease; refused once another worker has taken the job over.
        112 => ReportJob(ReportJob),
        /// An operator's command for a job or for standing work.
        113 => ControlJob(ControlJob),
        /// Issues a repair token to a storage node, which replaces the node's previous one.
        130 => IssueToken(TokenScope),
        /// Records a damaged or absent fragment as missing; answered with 1 if it was recorded, else 0.
        131 => MarkMissing(MarkMissing),
        /// Replaces the damage record of a stripe; answered with whether that has changed, as 1 or 0.
        132 => RecordDamage(crate::repair::damage::RecordDamage),
        /// Advances a shard's safe point, and removes expired rows; answered with how many part rows were removed. The
        /// leader sends it.
        160 => AdvanceSafePoint(GarbagePeriods),
        /// Takes a hold, or renews it.
        161 => HoldRead(ReadHold),
        /// Ends a hold.
        162 => ReleaseRead(ReadHold),
        /// Moves deletes that are due to the queue of a disk that does not answer.
        163 => ParkDeletes(ParkDeletes),
        230 => LearnQuotas(crate::bucket::quotas::LearnQuotas),
        /// Deletes versions that lifecycle rules have expired.
        260 => Expire(crate::object::versions::Expire),
        /// Gives a version whose stripes have moved its new storage class; answered with 1 if it has, else 0.
        701 => Transition(crate::bucket::lifecycle::Transition),
        /// Delivers, tests, replays or drops the events of a queue.
        270 => ChangeQueue(crate::events::ChangeQueue),
        300 => Reseal(Box<crate::keys::reseal::Reseal>),
        /// Sends, retries or clears the entries of a queue of replication.
        380 => ChangeCopies(crate::replication::ChangeCopies),
        381 => QueueCopies(crate::replication::QueueCopies),
        /// Adds the next rows to a clone; the outcome is `Derived`.
        402 => FillClone(crate::ids::BucketId),
        403 => RecoverKeys(crate::bucket::snapshots::RecoverKeys),
        /// Reports the progress of an upgrade, and takes or renews its lease. The operator's program picks its own
        /// fencing number; refused while another program holds the lease.
        500 => ReportUpgrade(ReportJob),
        /// Adds a bounded number of older rows to a shard's index of stripes. From the first such command on, every change of
        /// a row changes the index too. The leader sends it.
        710 => IndexStripes,
        /// Divides a job into parts, each with a lease of its own; answered with the job.
        711 => DivideJob(DivideJob),
        /// Records that a replica's index of stripes differs from its rows. The leader sends it.
        821 => DistrustIndex,
        /// Has the shard compare its index of stripes with all rows, and correct it.
        822 => RebuildIndex,
        /// Compares keys with the other site of a pair, or acts on the differences.
        870 => SettleKeys(crate::site::keys::SettleKeys),
        /// As `FillIn`, for at most [`FILL_INS_MAX`] stripes.
        880 => FillInMany(Vec<FilledIn>),
        890 => Pack(crate::packs::PackCommand),
        /// Records that a census has found no last copy without a row, since the recoveries up to this time in milliseconds.
        900 => SettleRecovery(u64),
        /// Gives up the repair of a lost stripe.
        901 => WriteOff(crate::repair::damage::WriteOff),
    }
}

/// Most stripes whose fragments one command records as durable.
pub const FILL_INS_MAX: usize = 64;

/// Most rows of deferred deletes that one command forgets.
pub const FINISHED_DELETES_MAX: usize = 1000;

record! {
    /// Fragments of a stripe that are durable now.
    pub struct FilledIn {
        1 => owner: Owner,
        2 => stripe: StripeId,
        /// Bit i: fragment i.
        3 => fragments: u32,
        /// The generation of the placement group by which they were placed; none = 1, from before slots moved.
        4 -> generation: Option<u32>,
    }
}

/// Most placement groups that one command lists.
pub const MOVED_GROUPS_MAX: usize = 1000;

record! {
    /// The slots that have moved, or one batch of them.
    pub struct SlotMoves {
        /// [`ClusterMap::slot_moves`](crate::cluster::map::ClusterMap::slot_moves) of the map that the slots are taken from.
        1 => moves: u64,
        /// At most [`MOVED_GROUPS_MAX`].
        2 => groups: Vec<MovedGroup>,
        /// Whether the shard knows all moved slots after this batch.
        3 => complete: bool,
    }
}

record! {
    /// The slots of one placement group that have moved.
    pub struct MovedGroup {
        1 => pg: PgId,
        2 => slots: Vec<MovedSlot>,
        /// The generation of the group that the slots are of.
        3 => generation: u32,
        /// From feature level 22 on: it takes new stripes. A shard may have sealed it after a plan that a recovery has lost.
        9 => is_open: bool,
    }
}

record! {
    /// Deferred deletes that are done, by their row's key.
    pub struct FinishDeletes {
        1 => rows: Vec<Bytes>,
    }
}

/// Most stripes that one command condemns or takes back.
pub const CONDEMNED_AT_A_TIME_MAX: usize = 100;

record! {
    /// Stripes that nothing refers to, all of keys of one shard.
    pub struct Condemn {
        /// At most [`CONDEMNED_AT_A_TIME_MAX`].
        1 => orphans: Vec<Orphan>,
    }
}

record! {
    /// A stripe without a row, as one of its fragments describes it.
    pub struct Orphan {
        /// The object or part whose row would refer to the stripe.
        1 => owner: Owner,
        2 => stripe: StripeRef,
    }
}

record! {
    /// Condemned stripes that are to be kept.
    pub struct Restore {
        /// At most [`CONDEMNED_AT_A_TIME_MAX`].
        1 => stripes: Vec<StripeId>,
    }
}

/// Shortest time without a job of some kind, in milliseconds, after which a gateway may create one automatically.
pub const JOB_IDLE_MS_MIN: u64 = 6 * 60 * 60 * 1000;
/// The same for daily jobs, whose days are short in tests.
pub const DAILY_IDLE_MS_MIN: u64 = 1000;

record! {
    /// A new one-off job.
    pub struct CreateJob {
        1 => kind: JobKind,
        /// Who wants it, and why.
        2 => by: String,
        3 => reason: String,
        /// Creates the job only if no job of its kind has ended for this long, in milliseconds of the group's time.
        /// Gateways must set it, to at least [`JOB_IDLE_MS_MIN`], so that several of them create only one job.
        4 => idle_ms: Option<u64>,
        /// The initial cursor. Only operators may set it, and only workers of this kind can decode it.
        5 => cursor: Option<Bytes>,
    }
}

record! {
    /// A node's request for the lease of a job.
    pub struct LeaseJob {
        1 => job: JobId,
        2 => node: NodeId,
        /// At most [`JOB_LEASE_MS_MAX`].
        3 => lease_ms: u64,
        /// Asks for this part of the job instead; answered with the part.
        4 => part: Option<u16>,
    }
}

record! {
    /// The parts of a job, from the holder of its lease.
    pub struct DivideJob {
        1 => job: JobId,
        /// The fencing number of the lease.
        2 => fence: u64,
        /// Each part's first cursor and its amount of work; at most [`JOB_PARTS_MAX`].
        3 => parts: Vec<(Bytes, JobProgress)>,
    }
}

record! {
    /// A worker's progress report, under its lease.
    pub struct ReportJob {
        1 => job: JobId,
        /// The fencing number of the lease.
        2 => fence: u64,
        /// The duration of the renewed lease.
        3 => lease_ms: u64,
        4 => progress: Option<JobProgress>,
        5 => cursor: Option<Bytes>,
        6 => end: Option<JobEnd>,
        /// The report and its fencing number are those of this part; answered with the part.
        7 => part: Option<u16>,
        /// Why the steps of a job that goes on keep failing.
        8 => failure: Option<String>,
        /// The job ends as done, but its result names something that it left undone. From feature level 20 on.
        9 -> is_partial: bool,
    }
}

choice! {
    /// How a job has ended.
    pub enum JobEnd {
        /// With this result.
        1 => Done(String),
        /// For this reason.
        2 => Failed(String),
    }
}

record! {
    /// An operator's command for a job.
    pub struct ControlJob {
        /// For standing work [`JobKind::standing_id`].
        1 => job: JobId,
        2 => request: JobRequest,
        /// Who gives it, and why.
        3 => by: String,
        4 => reason: String,
    }
}

choice! {
    /// The actions by which an operator controls a job.
    pub enum JobRequest {
        1 => Pause,
        2 => Resume,
        /// Ends it for good; standing work can't be cancelled.
        3 => Cancel,
        /// Limits its bytes a second, or lifts the limit.
        4 => Throttle(Option<u64>),
        /// As `Resume`, and makes the job [urgent](crate::meta::JobRow::is_urgent). A later `Resume` takes that back.
        5 => Urge,
    }
}

fn check_length(length: usize, max: usize, field: &'static str) -> Result<(), WireError> {
    if length <= max { Ok(()) } else { Err(WireError::OutOfRange(field)) }
}

fn check_lease(lease_ms: u64) -> Result<(), WireError> {
    if lease_ms <= JOB_LEASE_MS_MAX { Ok(()) } else { Err(WireError::OutOfRange("lease_ms")) }
}

impl CreateJob {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        check_length(self.by.len(), JOB_TEXT_BYTES_MAX, "by")?;
        check_length(self.reason.len(), JOB_TEXT_BYTES_MAX, "reason")?;
        check_length(self.cursor.as_ref().map_or(0, Bytes::len), JOB_CURSOR_BYTES_MAX, "cursor")?;
        let is_frequent = self.kind.is_daily() || matches!(self.kind, JobKind::Resync | JobKind::Census);
        let idle_ms_min = if is_frequent { DAILY_IDLE_MS_MIN } else { JOB_IDLE_MS_MIN };
        match self.idle_ms {
            Some(idle_ms) if idle_ms < idle_ms_min => Err(WireError::OutOfRange("idle_ms")),
            Some(_) if self.cursor.is_some() => Err(WireError::OutOfRange("cursor")),
            _ => Ok(()),
        }
    }
}

impl LeaseJob {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        check_lease(self.lease_ms)
    }
}

impl DivideJob {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        check_length(self.parts.len(), JOB_PARTS_MAX, "parts")?;
        self.parts.iter().try_for_each(|(cursor, progress)| {
            check_length(progress.unit.len(), JOB_TEXT_BYTES_MAX, "unit")?;
            check_length(cursor.len(), JOB_CURSOR_BYTES_MAX, "cursor")
        })
    }
}

impl ReportJob {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        check_lease(self.lease_ms)?;
        check_length(self.progress.as_ref().map_or(0, |progress| progress.unit.len()), JOB_TEXT_BYTES_MAX, "unit")?;
        check_length(self.cursor.as_ref().map_or(0, Bytes::len), JOB_CURSOR_BYTES_MAX, "cursor")?;
        check_length(self.failure.as_ref().map_or(0, String::len), JOB_TEXT_BYTES_MAX, "failure")?;
        match &self.end {
            Some(JobEnd::Done(text) | JobEnd::Failed(text)) => check_length(text.len(), JOB_RESULT_BYTES_MAX, "result"),
            None => Ok(()),
        }
    }
}

impl ControlJob {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        check_length(self.by.len(), JOB_TEXT_BYTES_MAX, "by")?;
        check_length(self.reason.len(), JOB_TEXT_BYTES_MAX, "reason")?;
        match self.request {
            JobRequest::Throttle(Some(rate)) if rate < JOB_RATE_BYTES_MIN => Err(WireError::OutOfRange("rate")),
            _ => Ok(()),
        }
    }
}
