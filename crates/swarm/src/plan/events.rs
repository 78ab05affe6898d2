//! What can happen in a run: the steps of its operator, and its incidents.

use crate::feature::Feature;
use plinth_protocol::NodeId;
use plinth_sim::Fault;
use std::time::Duration;

/// Something that the operator or a bulk loader does. What it acts on is drawn when it begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    /// A command without arguments that depend on the run, as one types it after `plinth`.
    Command(&'static str),
    /// Pauses a kind of job for a while, or throttles or cancels it.
    Steer(&'static str),
    /// Writes many objects at once.
    Load,
    /// Deletes a part of the objects that filled the cluster.
    Unload,
    /// Sets a quota near the present usage, and clears it later.
    Quota,
    /// Makes a snapshot.
    Snapshot,
    /// Clones a snapshot.
    Clone,
    /// Deletes a snapshot.
    DeleteSnapshot,
    /// Recovers the versioned bucket to a time or to a snapshot.
    Recover,
    /// Splits a shard.
    Split,
    /// Moves a shard to the other set.
    Move,
    /// Rebuilds a shard's index of stripes.
    Reindex,
    /// Adds the lifecycle rule that moves objects to the cold pool.
    Transition,
    /// Changes the code, also that of stored data.
    Repack,
    /// Encrypts stored objects anew.
    Reencrypt,
    /// Rotates KEKs.
    Rotate,
    /// Holds the destruction of keys for a while.
    Veto,
    /// Shreds a bucket, and sometimes cancels that.
    Shred,
    /// Erases a key or a prefix.
    Erase,
    /// Adds a disk, and moves data to it.
    Rebalance,
    /// Drains a disk.
    Drain,
    /// Cordons a node for a while.
    Cordon,
    /// Tries a command that would cost redundancy: gives up a disk or a node that is in use, or lowers the parity.
    Haste,
    /// Kills an agent in the middle of its next backup.
    KillBackup,
    /// Kills an agent in the middle of its routine.
    KillRoutine,
    /// Leaves a repository no room for some days.
    FillRepository,
    /// Damages or removes a pack of a repository.
    RotPack,
    /// Cuts a repository off for a while, in the middle of its next changes.
    CutRepository,
    /// Has an agent prune its repository.
    Prune,
    /// Has an agent copy its backups to a second repository.
    Copy,
    /// Has an agent verify its repository.
    Verify,
    /// Keeps an agent from backing up for a while.
    DelayAgent,
    /// Notes the time that the status calls restorable, to restore it later.
    NoteCoverage,
    /// Divides the shards anew among this many agents.
    Ranges(usize),
    /// Restores some keys into a new bucket.
    RestoreBeside,
    /// Restores some keys over their bucket.
    RestoreOver,
}

/// An act at its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// Its place among the steps and incidents that the seed draws. It stays the same where others are left out.
    pub number: usize,
    /// The feature that it belongs to.
    pub feature: Feature,
    /// When it begins, counted from the end of the set-up.
    pub begins: Duration,
    /// It waits a while longer for the next log entry of this feature, to begin in the middle of its work.
    pub awaits: Option<Feature>,
    /// After what time its first command is interrupted, as by Ctrl-C, and given again.
    pub cut_off_after: Option<Duration>,
    /// What is done.
    pub act: Act,
}

/// What can go wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Woe {
    /// A fault that Plinth survives without its operator.
    Fault(Fault),
    /// A rack loses power while a loader writes.
    RackOutage(u64),
    /// The KMS does not answer.
    KmsOutage,
    /// Some nodes are stopped, if `plinth node stop-check` allows it.
    CheckedStop,
    /// The same while the drives of a node hang.
    HungDrive(NodeId),
    /// A copy of a storage node runs in its place, and then the original returns.
    DisplacedStorage(NodeId),
    /// The same with a voter, which is then replaced.
    DisplacedVoter(NodeId),
    /// A node's drive dies, and is replaced.
    DeadDisk(NodeId),
    /// A voter is lost for good, and is replaced.
    LostVoter(NodeId),
    /// More storage nodes are down than the code tolerates. They return after the operator has tried to give them up.
    WideOutage,
    /// More drives die at once than the code tolerates.
    LostDisks,
    /// A voter is down for a while. Then the other two are lost, and the cluster is recovered from it.
    LostMajority(NodeId),
}

impl Woe {
    /// Returns the feature that it belongs to, if any.
    pub fn feature(self) -> Option<Feature> {
        match self {
            Woe::Fault(_) | Woe::KmsOutage | Woe::CheckedStop | Woe::HungDrive(_) => None,
            Woe::RackOutage(_) => Some(Feature::NarrowStripes),
            Woe::DeadDisk(_) | Woe::LostVoter(_) | Woe::LostDisks | Woe::WideOutage => Some(Feature::Replacements),
            Woe::DisplacedStorage(_) | Woe::DisplacedVoter(_) => Some(Feature::Replacements),
            Woe::LostMajority(_) => Some(Feature::RaftRecover),
        }
    }
}

/// The voters start with clocks that are ahead, between the set-up and the active part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WrongClocks {
    /// How far.
    pub ahead: Duration,
    /// Whether a second set goes on with the right clocks.
    pub spares_second_set: bool,
}

/// A woe at its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Incident {
    /// Its place among the steps and incidents that the seed draws.
    pub number: usize,
    /// When it begins, unless the one before it has not ended by then.
    pub begins: Duration,
    /// It waits a while longer for the next log entry of this feature, to strike in the middle of its work.
    pub awaits: Option<Feature>,
    /// How long it lasts, or how long the operator takes to react.
    pub lasts: Duration,
    /// What it is.
    pub woe: Woe,
}
