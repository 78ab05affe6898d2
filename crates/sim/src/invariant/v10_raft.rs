//! Invariant V10: a Raft voter never returns to an earlier leader, and all replicas apply the same entry at each index.
//!
//! A term can have several leaders: openraft orders them by term and id, and each is followed by a later one only.

use crate::World;
use plinth_protocol::{GroupId, NodeId};
use std::collections::BTreeMap;

/// What all voters have shown so far.
#[derive(Default)]
pub(super) struct Raft {
    /// Term and id of the last leader that each voter followed. An earlier image of a voter can't know what came after it, so
    /// the key counts how often the voter was set back.
    leaders: BTreeMap<(GroupId, NodeId, u32), (u64, NodeId)>,
    entries: BTreeMap<(GroupId, u64), (u64, NodeId)>,
}

impl Raft {
    pub(super) fn look(&mut self, world: &World) -> Result<(), String> {
        let services = world.services.borrow();
        for (node, meta) in services.iter().filter_map(|(node, service)| Some((node, service.parts.meta.get()?))) {
            let set_backs = world.set_backs.get(node).copied().unwrap_or(0);
            for status in meta.report().raft.groups {
                let Some(leader) = status.leader else { continue };
                let leader = (status.term, leader);
                let before = self.leaders.insert((status.group, *node, set_backs), leader).unwrap_or(leader);
                if leader < before {
                    return Err(format!("{} on {node} follows {leader:?} after {before:?}", status.group));
                }
            }
        }
        for replica in world.replicas() {
            let Some(position) = replica.applied().map(|applied| applied.position) else { continue };
            let entry = (position.term, position.leader);
            let known = *self.entries.entry((replica.group, position.index)).or_insert(entry);
            if known != entry {
                let (group, index) = (replica.group, position.index);
                return Err(format!(
                    "{group}: entry {index} is {known:?} for one replica and {entry:?} on {}",
                    replica.node
                ));
            }
        }
        Ok(())
    }
}
