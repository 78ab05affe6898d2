//! Sets of metadata nodes, and the commands that move a shard between them.
//!
//! A shard lives on all nodes of one set. With free placement almost any two lost nodes would stop some shard. The first set is
//! the voters of the system group. The nodes of the others are its learners, so each has the map.

use super::map::{ClusterMap, ShardRecord};
pub use super::map::{MetaSet, ShardMove};
use crate::ids::{Epoch, GroupId, NodeId};
use crate::record;

/// The number of the set that the voters of the system group form.
pub const FIRST_SET: u32 = 1;
/// The highest number of a set.
pub const SETS_MAX: u32 = 64;
/// Most nodes of a further set: five, and two that replace some of them.
pub const SET_NODES_MAX: usize = 7;
/// A set with fewer nodes takes no shard from a larger one, since the shard would bear fewer losses there.
pub const SET_NODES_MIN: usize = 3;

record! {
    /// A node that shall belong to a set.
    pub struct SetMember {
        1 => node: NodeId,
        2 => set: u32,
    }
}

record! {
    /// A request for a move. It replaces one that is under way, so the shard's own set takes that back.
    pub struct PlanMove {
        1 => group: GroupId,
        2 => set: u32,
        3 => reason: String,
    }
}

record! {
    /// Says that a shard's members are exactly the nodes that a move names.
    pub struct EndMove {
        1 => group: GroupId,
        2 => planned: Epoch,
    }
}

record! {
    /// How far a node has copied the rows of a shard that moves to it.
    pub struct CopyProgress {
        1 => group: GroupId,
        2 => bytes: u64,
        3 => total_bytes: u64,
    }
}

impl MetaSet {
    /// Returns whether it may be a further set.
    pub fn is_valid(&self) -> bool {
        let has_each_once = self.nodes.is_sorted_by(|one, next| one < next);
        (FIRST_SET + 1..=SETS_MAX).contains(&self.number) && self.nodes.len() <= SET_NODES_MAX && has_each_once
    }
}

impl ShardRecord {
    /// Returns the number of its set; during a move, that of the set which it leaves.
    pub fn set(&self) -> u32 {
        self.set.unwrap_or(FIRST_SET)
    }

    /// Returns the set that it moves to, or else its own.
    pub fn destination(&self) -> u32 {
        self.moving.as_ref().map_or(self.set(), |moving| moving.to.number)
    }

    /// Returns whether it lives on a set, or moves there.
    pub fn concerns(&self, set: u32) -> bool {
        self.set() == set || self.destination() == set
    }

    /// Returns the nodes that may lead it: its voters, and those that a move brings.
    pub fn hosts(&self) -> impl Iterator<Item = NodeId> + '_ {
        let coming = self.moving.iter().flat_map(|moving| &moving.to.nodes);
        self.voters.iter().chain(coming.filter(|node| !self.voters.contains(node))).copied()
    }
}

impl ClusterMap {
    /// Returns all sets, the first one too.
    pub fn all_sets(&self) -> Vec<MetaSet> {
        all_sets(&self.voters, &self.sets)
    }

    /// Returns the number of a node's set.
    pub fn set_of(&self, node: NodeId) -> Option<u32> {
        self.voters.contains(&node).then_some(FIRST_SET).or_else(|| set_of(&self.sets, node))
    }
}

/// Returns the first set and the further ones.
pub fn all_sets(voters: &[NodeId], further: &[MetaSet]) -> Vec<MetaSet> {
    let first = MetaSet { number: FIRST_SET, nodes: voters.to_vec() };
    std::iter::once(first).chain(further.iter().cloned()).collect()
}

/// Returns the number of the set that has a node.
pub fn set_of(sets: &[MetaSet], node: NodeId) -> Option<u32> {
    sets.iter().find(|set| set.nodes.contains(&node)).map(|set| set.number)
}
