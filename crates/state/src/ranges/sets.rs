//! The system group's part in sets of metadata nodes: it records their members, and where each shard is to live.
//!
//! The shards' leaders carry the moves out. A new member of a set is a move of each of its shards, too.

use crate::StateError;
use crate::machine::apply::{Apply, decided, refuse};
use crate::store::rows::{MapHeader, NodeRow};
use crate::store::{Family, View, row_keys};
use plinth_protocol::NodeId;
use plinth_protocol::cluster::map::{ShardRecord, State};
use plinth_protocol::cluster::sets::{
    EndMove, FIRST_SET, MetaSet, PlanMove, SET_NODES_MIN, ShardMove, all_sets, set_of,
};
use plinth_protocol::meta::{Outcome, Recovery, RefusalKind};
use plinth_protocol::{GroupId, Role};

fn find_set(map: &MapHeader, number: u32) -> Option<MetaSet> {
    all_sets(&map.voters, &map.sets).into_iter().find(|set| set.number == number)
}

/// Has a shard move to a set. The caller raises the epoch, so no later move has this one.
fn send(shard: &mut ShardRecord, map: &MapHeader, to: MetaSet) {
    shard.moving = Some(Box::new(ShardMove { planned: map.epoch, to }));
}

fn settle(shard: &mut ShardRecord, on: MetaSet) {
    (shard.voters, shard.set, shard.moving) = (on.nodes, (on.number != FIRST_SET).then_some(on.number), None);
}

/// A new shard inherits the members of its parent, which must stand still meanwhile.
fn being_split(group: GroupId) -> Result<Outcome, StateError> {
    Ok(refuse(RefusalKind::JobConflict, format!("{group} is being split: try again afterwards")))
}

impl<V: View> Apply<'_, V> {
    /// Gives a further set its nodes. Without any it is gone.
    pub(crate) fn set_nodes(&mut self, set: &MetaSet) -> Result<Outcome, StateError> {
        let (mut header, number) = (decided!(self.header()), set.number);
        let map = &mut header.record;
        let before = all_sets(&map.voters, &map.sets);
        for node in set.nodes.iter().filter(|node| set_of(&before, **node) != Some(number)) {
            let row = self.read::<NodeRow>(Family::Registry, &row_keys::node(*node))?.map(|row| row.node);
            let Some(row) = row.filter(|row| row.roles.contains(&Role::Meta) && row.state != State::Retired) else {
                return Ok(refuse(RefusalKind::NoSuchNode, format!("{node} is no metadata node")));
            };
            if let Some(other) = set_of(&before, *node) {
                return Ok(refuse(RefusalKind::AlreadyExists, format!("{} belongs to set {other}", row.name)));
            }
        }
        if before.contains(set) {
            return Ok(Outcome::Done);
        }
        let mut shards: Vec<ShardRecord> = self.registered(row_keys::registry::SHARD)?;
        shards.retain(|shard| shard.concerns(number));
        if let Some(shard) = shards.first().filter(|_| set.nodes.is_empty()) {
            let text = format!("set {number} still has {0}: plinth shard move {0} --to {FIRST_SET}", shard.group);
            return Ok(refuse(RefusalKind::JobConflict, text));
        }
        if let Some(shard) = shards.iter().find(|shard| shard.split.is_some()) {
            return being_split(shard.group);
        }
        for shard in shards.iter().filter(|shard| shard.destination() == number) {
            self.edit_shard(shard.group, |shard| send(shard, map, set.clone()))?;
        }
        map.sets.retain(|known| known.number != number);
        map.sets.extend((!set.nodes.is_empty()).then(|| set.clone()));
        map.sets.sort_by_key(|set| set.number);
        self.bump_epoch(header);
        Ok(Outcome::Done)
    }

    pub(crate) fn plan_move(&mut self, plan: &PlanMove) -> Result<Outcome, StateError> {
        let (header, PlanMove { group, set, .. }) = (decided!(self.header()), plan);
        let Some(shard) = self.read::<ShardRecord>(Family::Registry, &row_keys::shard(*group))? else {
            return Ok(refuse(RefusalKind::Invalid, format!("{group} is no shard; see plinth shard list")));
        };
        let Some(to) = find_set(&header.record, *set) else {
            return Ok(refuse(RefusalKind::Invalid, format!("there is no set {set}; see plinth shard list")));
        };
        if shard.destination() == *set {
            return Ok(Outcome::Done);
        }
        if shard.split.is_some() {
            return being_split(*group);
        }
        decided!(self.check_shards_known(&header.record.sets));
        let needed = SET_NODES_MIN.min(shard.voters.len());
        if shard.set() != *set && to.nodes.len() < needed {
            let text = format!("{group} needs {needed} nodes, and set {set} has {}", to.nodes.len());
            return Ok(refuse(RefusalKind::Invalid, format!("{text}: plinth raft add NODE --set {set}")));
        }
        if shard.set() != *set {
            decided!(self.check_room_in_set(*set));
        }
        self.edit_shard(*group, |shard| send(shard, &header.record, to))?;
        self.bump_epoch(header);
        Ok(Outcome::Done)
    }

    pub(crate) fn end_move(&mut self, end: &EndMove) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let shard = self.read::<ShardRecord>(Family::Registry, &row_keys::shard(end.group))?;
        let Some(moving) = shard.and_then(|shard| shard.moving).filter(|moving| moving.planned == end.planned) else {
            return Ok(refuse(RefusalKind::StaleEpoch, "this move has ended, or another one has replaced it"));
        };
        self.edit_shard(end.group, |shard| settle(shard, moving.to))?;
        self.bump_epoch(header);
        Ok(Outcome::Done)
    }

    /// Records that a further set goes on from one node. Repeated, it changes nothing.
    pub(crate) fn recover_set(&mut self, recovery: &Recovery) -> Result<Outcome, StateError> {
        let mut header = decided!(self.header());
        let Some(set) = header.record.sets.iter_mut().find(|set| set.nodes.contains(&recovery.node)) else {
            return Ok(refuse(RefusalKind::NoSuchNode, format!("{} belongs to no further set", recovery.node)));
        };
        let is_lost = |node: &mut NodeId| *node != recovery.node && recovery.lost.contains(node);
        let lost: Vec<NodeId> = set.nodes.extract_if(.., is_lost).collect();
        if lost.is_empty() {
            return Ok(Outcome::Done);
        }
        let set = set.clone();
        self.leave_shards_to(&header.record, &set, recovery)?;
        for node in lost {
            self.give_voter_up(&mut header.record, node)?;
        }
        self.bump_epoch(header);
        Ok(Outcome::Done)
    }

    /// Makes the survivor of a set the only voter of its shards, and takes back the moves to it that had not got so far. Returns
    /// the voters that those shards had.
    pub(crate) fn leave_shards_to(
        &mut self,
        map: &MapHeader,
        set: &MetaSet,
        recovery: &Recovery,
    ) -> Result<Vec<NodeId>, StateError> {
        let (mut former, alone) = (Vec::new(), MetaSet { number: set.number, nodes: vec![recovery.node] });
        for shard in self.registered::<ShardRecord>(row_keys::registry::SHARD)? {
            let stays = shard.set() == set.number && shard.destination() == set.number;
            if stays || (shard.concerns(set.number) && recovery.groups.contains(&shard.group)) {
                former.extend(shard.voters);
                self.edit_shard(shard.group, |shard| {
                    settle(shard, alone.clone());
                    if *set != alone {
                        send(shard, map, set.clone());
                    }
                })?;
            } else if let Some(own) = find_set(map, shard.set()).filter(|_| shard.destination() == set.number) {
                self.edit_shard(shard.group, |shard| send(shard, map, own))?;
            }
        }
        Ok(former)
    }
}
