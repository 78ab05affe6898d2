//! What a node tells an operator of itself, of its Raft groups and of the other voters.

use crate::command::RepairPace;
use crate::ids::{GroupId, NodeId};
use crate::map::ClusterMap;
use crate::record;

record! {
    /// What one node knows. Nothing in it was confirmed by a majority.
    pub struct NodeReport {
        1 => node: NodeId,
        /// The newest cluster map that it has seen, where newer than the one asked for; [abridged](ClusterMap::abridged).
        2 -> map: Option<ClusterMap>,
        /// The groups that it takes part in; only metadata nodes do.
        3 -> raft: Option<RaftStatus>,
        /// What it knows of the other voters, on metadata nodes.
        4 -> voters: Vec<VoterSight>,
        /// Voters that refuse to hear this one, each with why.
        5 -> refused_by: Vec<(NodeId, String)>,
        /// What the node finds wrong with itself.
        6 -> reasons: Vec<NodeReason>,
        /// What it has repaired since its start, on gateways that have.
        7 -> repaired: Option<Repaired>,
        /// On the leader of the system group, while a repair makes progress.
        36 -> pace: Option<RepairPace>,
        /// The KMS provider that wraps new KEKs, on metadata nodes.
        110 -> kms: Option<String>,
    }
}

record! {
    /// Fragments that a gateway has written where stripes owed them, or where their disk was being emptied.
    pub struct Repaired {
        /// Bytes of these fragments.
        1 => bytes: u64,
        /// Time in which any of them were being written, in milliseconds; rests that were ordered are not in it.
        2 => busy_ms: u64,
    }
}

record! {
    /// Something that a node finds wrong with itself.
    pub struct NodeReason {
        /// A code that stays the same for ever.
        1 => code: String,
        /// What is wrong and what it means.
        2 => text: String,
        /// What to do: a command where there is one.
        3 => next: String,
    }
}

record! {
    /// What a voter knows of another one.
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
        /// Why the replica has stopped, where it has: it takes part no more until its node is started again.
        9 -> stopped: Option<String>,
        /// Why the replica is not what it should be, although it comes back by itself: no room, or damaged and being
        /// rebuilt.
        15 -> condition: Option<String>,
    }
}
