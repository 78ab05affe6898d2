//! Commands for the cluster itself: nodes, disks, placement groups, voters, certificates, and the rules that groups follow.

use super::iam::AccessKeyRow;
use super::layout::{LayoutPlan, PlanApproval, check_that};
use super::state::{Cordon, DecideState, DiskHint, Restrict};
use crate::cluster::map::{ClusterMap, DiskRecord, PlacementGroup, ShardRecord, State};
use crate::cluster::membership::{
    AdmitNode, CertificateRow, ConsumeJoinToken, DenyNode, JoinTokenRow, Recovery, RegisterNode,
};
use crate::cluster::pools::PoolId;
use crate::ids::{DiskId, Epoch, HybridTime, Incarnation, NodeId, PgId, WriterId};
use crate::jobs::JOB_TEXT_BYTES_MAX;
use crate::stripe::Code;
use crate::wire::WireError;
use crate::{choice, record};

choice! {
    /// A change of the cluster's registry or of a group's own rules.
    pub enum ClusterCommand {
        /// Raises the shard's fence: commits of writers below it fail from now on.
        11 => RaiseFence(WriterId),
        /// Makes the shard apply all later log entries by a newer version of its rules, irreversibly. The leader sends
        /// it, so that the log decides which rules hold, not the program version of each voter.
        12 => RaiseRules(u32),
        /// Confirms a jump of time by more than a day, and a recovery: expiry follows the group's time again. For any
        /// group.
        40 => ConfirmTime,
        /// Makes the group continue from one voter, whose log no majority has confirmed. Written into every group's log
        /// offline, never sent. See [`Recovery`].
        48 => Recover(Recovery),
        /// Hands out a writer id to a gateway.
        69 => RegisterWriter(NodeId),
        /// Founds the cluster; only on an empty system group.
        70 => Found(Box<Founding>),
        /// Adds or renews a node; the reply carries its id and incarnation.
        71 => RegisterNode(RegisterNode),
        72 => RegisterDisk(DiskRecord),
        73 => SetNodeState(SetNodeState),
        74 => SetDiskState(SetDiskState),
        /// Adds placement groups and closes others. Refused if one of them, or one of their disks, has changed since the plan.
        75 => ChangePlacement(ChangePlacement),
        /// Keeps a layout plan, and gives it its name, version and times. This command and the next one are answered with
        /// the plan.
        150 => CreatePlan(Box<LayoutPlan>),
        /// Applies a plan, unless that was done before.
        151 => CommitPlan(Box<CommitPlan>),
        76 => SetVoters(SetVoters),
        /// Records a voter's boot counter, log id and durable floor, which are checked at every handshake.
        81 => RecordVoter(VoterRecord),
        /// Records a node's address. Only that node may send it.
        90 => AnnounceAddress(NodeAddress),
        79 => CreateJoinToken(JoinTokenRow),
        /// Uses a join token up: once, before its expiry.
        80 => ConsumeJoinToken(ConsumeJoinToken),
        /// Admits a node by its token.
        96 => AdmitNode(Box<AdmitNode>),
        /// Withdraws a join token, by its hash.
        97 => RevokeJoinToken([u8; 32]),
        /// Records a certificate, and the node's public key if that is not known yet.
        98 => RecordCertificate(CertificateRow),
        /// Refuses a certificate from now on, by its serial number.
        99 => RevokeCertificate(u128),
        /// Refuses a node from now on, or admits it again.
        100 => DenyNode(DenyNode),
        /// Raises the cluster's feature level. The leader sends it once every voter has told that it knows the level.
        101 => RaiseFeatureLevel(u32),
        /// Starts or cancels the draining of disks.
        102 => SetLeaving(SetLeaving),
        /// Declares that all slot moves up to this one ([`ClusterMap::slot_moves`]) have nothing left to copy. Drained
        /// disks are retired.
        103 => EndMoves(u64),
        /// Records a start of a disk, and the position of its log. Refused if the disk is an old image, a copy or
        /// another node's; its node then does not serve it.
        120 => RecordDisk(DiskBoot),
        /// Records that slots are fully rebuilt, while other moves continue. The leader sends it, for at most
        /// [`MOVED_GROUPS_MAX`](super::MOVED_GROUPS_MAX) placement groups.
        140 => SettleRebuilt(Vec<RebuiltSlots>),
        /// Sets the state of a disk or node, with the reason.
        170 => DecideState(DecideState),
        /// A gateway's hint, which may mark a disk as slow or suspect for a while.
        171 => HintDisk(DiskHint),
        /// Ends a disk's slow or suspect mark if it has expired.
        172 => EndEjection(DiskId),
        173 => Cordon(Cordon),
        /// Cordons or denies a node for a time, or extends that time. Refused if it would put an end to an indefinite
        /// cordon or denial.
        174 => Restrict(Restrict),
        /// Ends a node's cordon and denial if their time is over.
        175 => EndRestrictions(NodeId),
        /// Answered with whether the disk's marks have changed, as 1 or 0.
        176 => MarkDisk(crate::repair::damage::MarkDisk),
        /// Puts nodes into another failure domain.
        177 => SetDomain(SetDomain),
        700 => ChangePools(crate::cluster::pools::PoolChange),
        /// A leader's note to its own group.
        902 => NoteClock(crate::cluster::calendar::ClockNote),
        /// Replaces the cluster's calendar by one with more corrections, each within a gap of the system group's log.
        903 => CorrectTime(crate::cluster::calendar::Calendar),
    }
}

record! {
    /// The initial state of a cluster: its map and the first access keys.
    pub struct Founding {
        1 => map: ClusterMap,
        2 => keys: Vec<AccessKeyRow>,
        /// When these keys end, in milliseconds since 1970.
        3 -> keys_end_ms: Option<u64>,
        /// The certificates of the map's operators.
        4 -> certificates: Vec<CertificateRow>,
    }
}

record! {
    /// The network address of a node.
    pub struct NodeAddress {
        1 => node: NodeId,
        /// Host and port of the node-to-node socket, at most [`crate::meta::ADDRESS_BYTES_MAX`].
        2 => address: String,
    }
}

/// Most nodes whose failure domain one command changes.
pub const DOMAIN_NODES_MAX: usize = 100;
/// The longest failure domain that a command names.
pub const DOMAIN_BYTES_MAX: usize = 1024;

record! {
    /// The failure domain of a machine's nodes.
    pub struct SetDomain {
        1 => nodes: Vec<NodeId>,
        2 => domain: String,
    }
}

impl SetDomain {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        check_that((1..=DOMAIN_NODES_MAX).contains(&self.nodes.len()), "nodes")?;
        check_that((1..=DOMAIN_BYTES_MAX).contains(&self.domain.len()), "domain")
    }
}

record! {
    /// A new state of a node.
    pub struct SetNodeState {
        1 => node: NodeId,
        2 => state: State,
    }
}

record! {
    /// A new state of a disk, and its used bytes and damage as last reported.
    pub struct SetDiskState {
        1 => disk: DiskId,
        2 => state: Option<State>,
        3 => used_bytes: Option<u64>,
        4 -> quarantined: Option<u64>,
    }
}

record! {
    /// A start of a disk, and the position that its log has reached since.
    pub struct DiskBoot {
        1 => disk: DiskId,
        /// The node that has it.
        2 => node: NodeId,
        3 => incarnation: Incarnation,
        /// Counts the disk's starts. The disk stores the count durably before it serves any request.
        4 => boot: u64,
        /// Drawn at random when the node's process started.
        5 => session: u64,
        /// Every record of the disk's log up to this sequence number is durable.
        6 => floor: u64,
    }
}

impl DiskBoot {
    /// By how much a start raises the sequence number of a disk's log: past a whole batch, which a power cut may have lost.
    pub const SEQUENCES_SKIPPED: u64 = 1_025;
}

record! {
    /// The system group's record of a disk, outside the cluster map.
    pub struct DiskHistory {
        /// The disk's last start; absent until its node has reported one.
        1 -> boot: Option<DiskBoot>,
        /// When the disk entered its current state; absent if the state has not changed since the system group began to
        /// record this.
        2 -> since: Option<HybridTime>,
        /// When the disk was last restarted: it may have come back as a recent image of itself.
        40 -> restarted: Option<HybridTime>,
    }
}

/// Most disks that one command drains.
pub const LEAVING_DISKS_MAX: usize = 1000;

record! {
    /// Starts or cancels the draining of disks.
    pub struct SetLeaving {
        1 => disks: Vec<DiskId>,
        2 => leaving: bool,
    }
}

record! {
    /// New placement groups, planned on one epoch of the map.
    pub struct ChangePlacement {
        1 => planned_on: Epoch,
        2 => add: Vec<PlacementGroup>,
        3 => close: Vec<PgId>,
        /// The new code of the pool that `add` is in.
        4 => code: Option<Code>,
    }
}

impl ChangePlacement {
    /// Returns the pool whose code it may change.
    pub fn pool(&self) -> PoolId {
        self.add.first().map_or(PoolId::DEFAULT, |pg| pg.pool)
    }
}

record! {
    /// Slots of a placement group whose disks were lost, and in which no stripe misses a fragment any more.
    pub struct RebuiltSlots {
        1 => pg: PgId,
        /// The generation that was checked. A group in any other generation is left unchanged.
        2 => generation: u32,
        /// Bit i: slot i.
        3 => slots: u32,
    }
}

record! {
    /// The voters of a group according to its Raft membership. Also creates the shard record.
    pub struct SetVoters {
        1 => shard: ShardRecord,
    }
}

record! {
    /// The system group's record of a voter's log.
    pub struct VoterRecord {
        1 => node: NodeId,
        /// Drawn at random when the voter's log was formatted.
        2 => log: u128,
        /// Counts the voter's starts.
        3 => boot: u64,
        /// Every log record up to this sequence number was durable at the voter.
        4 => floor: u64,
        /// Drawn at that start. It tells two copies apart that have counted to the same boot. From feature level 22 on.
        5 -> session: Option<u64>,
    }
}

/// The log id in the record of a lost voter. No log has this id, so the voter is refused for ever.
pub const LOST_LOG: u128 = 0;

record! {
    /// The changes that applying a layout plan commits. All further work follows from them.
    #[derive(Default)]
    pub struct PlanSteps {
        1 => placement: Option<ChangePlacement>,
        2 => drain: Vec<DiskId>,
        3 => replace: Vec<DiskId>,
        /// Makes a rebalance job.
        4 => rebalance: bool,
        /// Makes a repack job for this code.
        5 => repack: Option<Code>,
        /// The pool of `placement` and `repack`.
        6 => pool: PoolId,
    }
}

record! {
    /// Applies a layout plan: all of its steps, or none.
    pub struct CommitPlan {
        1 => approval: PlanApproval,
        /// The map on which the leader has checked the plan once more.
        2 => checked_on: Epoch,
        3 => steps: PlanSteps,
    }
}

impl CommitPlan {
    /// Validates the fields that need no state, except the placement groups.
    pub fn check(&self) -> Result<(), WireError> {
        check_that(self.steps.drain.len() + self.steps.replace.len() <= LEAVING_DISKS_MAX, "disks")?;
        check_that(self.approval.by.len() <= JOB_TEXT_BYTES_MAX, "by")?;
        check_that(self.approval.reason.len() <= JOB_TEXT_BYTES_MAX, "reason")
    }
}

impl Founding {
    /// Makes the record of a cluster without operators, whose first keys never end.
    pub fn new(map: ClusterMap, keys: Vec<AccessKeyRow>) -> Founding {
        Founding { map, keys, keys_end_ms: None, certificates: Vec::new() }
    }
}
