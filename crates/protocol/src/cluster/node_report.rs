//! A node's status report to operators: its own health, its Raft groups, and its view of the other voters.

use crate::cluster::map::ClusterMap;
use crate::command::RepairPace;
use crate::ids::{GroupId, NodeId};
use crate::record;

record! {
    /// One node's own view. No majority has confirmed any of it.
    pub struct NodeReport {
        1 => node: NodeId,
        /// The newest cluster map that it has seen, where newer than the one asked for; [abridged](ClusterMap::abridged).
        2 -> map: Option<ClusterMap>,
        /// The groups that it takes part in; only metadata nodes do.
        3 -> raft: Option<RaftStatus>,
        /// The node's view of the other voters, on metadata nodes.
        4 -> voters: Vec<VoterSight>,
        /// Voters that refuse this one, each with the reason.
        5 -> refused_by: Vec<(NodeId, String)>,
        /// The problems that the node has found in itself.
        6 -> reasons: Vec<NodeReason>,
        /// The repair work since the node's start, on gateways that have done any.
        7 -> repaired: Option<Repaired>,
        /// On the leader of the system group, while a repair makes progress.
        36 -> pace: Option<RepairPace>,
        /// The KMS provider that wraps new KEKs, on metadata nodes.
        110 -> kms: Option<String>,
        /// The disks whose drives finish no writes.
        111 -> stalled_disks: Vec<crate::DiskId>,
    }
}

record! {
    /// Totals of the fragments that a gateway has rebuilt, or copied from draining disks.
    pub struct Repaired {
        /// Bytes of these fragments.
        1 => bytes: u64,
        /// Time in which any of them were being written, in milliseconds, without requested pauses.
        2 => busy_ms: u64,
    }
}

record! {
    /// A problem that a node has found in itself.
    pub struct NodeReason {
        /// A code that stays the same for ever.
        1 => code: String,
        /// The problem and its consequences.
        2 => text: String,
        /// The remedy: a command, if there is one.
        3 => next: String,
    }
}

record! {
    /// A voter's view of another voter.
    pub struct VoterSight {
        1 => node: NodeId,
        /// Milliseconds since it was last heard, where it has been.
        2 -> heard_ms: Option<u64>,
        /// Why it is refused, where it is.
        3 -> refused: Option<String>,
        /// For how many milliseconds it has lacked an entry, in the worst of the groups that the reporting node leads.
        4 -> lag_ms: Option<u64>,
    }
}

record! {
    /// A node's view of its groups.
    pub struct RaftStatus {
        1 => groups: Vec<RaftGroupStatus>,
        /// The shards that it is copying.
        2 -> copies: Vec<super::sets::CopyProgress>,
    }
}

record! {
    /// One group as one node sees it.
    pub struct RaftGroupStatus {
        1 => group: GroupId,
        2 => leader: Option<NodeId>,
        3 => term: u64,
        4 => last_log: u64,
        5 => applied: u64,
        6 => voters: Vec<NodeId>,
        7 => learners: Vec<NodeId>,
        /// On the leader: the last index known to be on each peer.
        8 => matched: Vec<(NodeId, u64)>,
        /// Why the replica has stopped, if it has. It stays stopped until its node restarts.
        9 -> stopped: Option<String>,
        /// A condition from which the replica recovers by itself: out of space, or damaged and being rebuilt.
        15 -> condition: Option<String>,
        /// Whether the condition is a shortage of space. Read it with [`RaftGroupStatus::lacks_room`].
        16 -> is_shortage: Option<bool>,
    }
}

impl RaftGroupStatus {
    /// Returns whether the replica's node has no room for growth.
    pub fn lacks_room(&self) -> bool {
        // Releases up to 0.4.0 say so only in the condition's text.
        self.is_shortage.unwrap_or_else(|| self.condition.as_ref().is_some_and(|text| text.contains("no room")))
    }
}

/// Words a metadata node's shortage of space. The node and its groups report the same text, so the verdict shows it
/// once. Programs up to release 0.4.0 look for "no room" in it.
pub fn shortage_text(why: &str) -> String {
    format!("no room for growth: {why}")
}
