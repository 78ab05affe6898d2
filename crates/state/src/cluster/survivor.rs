//! Applies the recovery of a cluster from one voter, after the majority was lost for good (`plinth_meta::node::survivor`).
//!
//! Entries that only the lost voters had acknowledged are gone, and their contents are unknown. So all counters skip
//! ahead, and no epoch, id, generation or log index is used twice. Lost rows could make live data look deleted, so nothing is
//! destroyed until an operator confirms.

use crate::StateError;
use crate::machine::apply::{Apply, decided};
use crate::store::row_keys;
use crate::store::rows::{Kept, MapHeader, NodeRow};
use crate::store::{Family, View};
use plinth_protocol::cluster::map::{Feature, PlacementGroup, State};
use plinth_protocol::cluster::sets::{FIRST_SET, MetaSet, set_of};
use plinth_protocol::meta::{LOST_LOG, Outcome, RULES_REWRITES, Recovery, VoterRecord};
use plinth_protocol::{Epoch, GROUP_SYSTEM, NodeId, PgId, Role, WriterId};
use std::collections::BTreeSet;

/// Nodes that they may have admitted.
const NODES_SKIPPED: u64 = 1_000;
/// Placement groups that they may have added: stripes of the object shards may name them.
const GROUPS_SKIPPED: u32 = 1_000_000;
/// Generations that they may have given a placement group. Rows and shards of other sets may have those, and would ignore the
/// map's later moves.
const GENERATIONS_SKIPPED: u32 = 10_000;
/// Writers that they may have handed out. There are 2^48.
const WRITERS_SKIPPED: u64 = 1 << 20;
/// Entries that they may have had beyond this log.
const INDEXES_SKIPPED: u64 = 1_000_000_000;

impl<V: View> Apply<'_, V> {
    /// Goes on from one voter. Repeated, it does the same again.
    pub(crate) fn recover(&mut self, recovery: &Recovery) -> Result<Outcome, StateError> {
        if self.group == GROUP_SYSTEM {
            let header = decided!(self.header());
            self.go_on_alone(header, recovery)?;
            let skipped = &mut self.shard.record.indexes_skipped;
            *skipped = Some(skipped.unwrap_or(0).saturating_add(INDEXES_SKIPPED));
            tracing::warn!(
                event = "cluster_recovered",
                node = %recovery.node,
                lost = ?recovery.lost,
                "the cluster goes on from one metadata node: what only the lost ones had is gone, and nothing that was \
                 deleted is destroyed until `plinth clock confirm`"
            );
        }
        self.drop_followers()?;
        self.record_recovery()?;
        self.shard.record.recovered = Some(recovery.clone());
        // The new counts get a later time, by which the pack job knows that it must repeat all switches.
        self.shard.record.packing = None;
        if self.group != GROUP_SYSTEM && self.follows(RULES_REWRITES) {
            // A census that began before this recovery must not settle it, even if the clock has gone back.
            let unchecked = &mut self.shard.record.unchecked_recovery_ms;
            *unchecked = Some(recovery.at_ms.max(unchecked.map_or(0, |earlier| earlier.saturating_add(1))));
        }
        Ok(Outcome::Done)
    }

    /// Forgets a recovery that a census has checked.
    pub(crate) fn settle_recovery(&mut self, checked_ms: u64) -> Outcome {
        self.shard.record.unchecked_recovery_ms.take_if(|recovered_ms| *recovered_ms <= checked_ms);
        Outcome::Done
    }

    fn go_on_alone(&mut self, mut header: Kept<MapHeader>, recovery: &Recovery) -> Result<(), StateError> {
        let mut lost: BTreeSet<NodeId> = recovery.lost.iter().chain(&header.record.voters).copied().collect();
        header.record.voters = vec![recovery.node];
        let first = MetaSet { number: FIRST_SET, nodes: vec![recovery.node] };
        let former = self.leave_shards_to(&header.record, &first, recovery)?;
        lost.extend(former.into_iter().filter(|node| set_of(&header.record.sets, *node).is_none()));
        lost.remove(&recovery.node);
        for node in lost {
            self.give_voter_up(&mut header.record, node)?;
        }
        let groups: Vec<PlacementGroup> = self.registered(row_keys::registry::PG)?;
        let last =
            groups.iter().map(|group| group.pg.0).chain(header.record.next_pg.map(|next| next.0)).max().unwrap_or(0);
        if header.record.feature_level >= Feature::SkippedCounters.level() {
            self.skip_generations()?;
            // The skipped groups then count as removed, so the deletes of their stripes go to all disks.
            header.record.removed_moves.get_or_insert(0);
        }
        let map = &mut header.record;
        map.next_pg = Some(PgId(last.saturating_add(GROUPS_SKIPPED)));
        map.epoch = Epoch(map.epoch.0.saturating_add(Recovery::EPOCHS_SKIPPED));
        map.next_node = NodeId(map.next_node.0.saturating_add(NODES_SKIPPED));
        map.next_writer = WriterId(map.next_writer.0.saturating_add(WRITERS_SKIPPED));
        // Who reads this command knows the level, and there is no other voter.
        map.feature_level = map.feature_level.max(Feature::SurvivorRecovery.level());
        self.bump_epoch(header);
        Ok(())
    }

    fn skip_generations(&mut self) -> Result<(), StateError> {
        for (key, mut group) in self.registered_rows::<PlacementGroup>(row_keys::registry::PG)? {
            group.record.generation = group.record.generation.saturating_add(GENERATIONS_SKIPPED);
            self.rewrite(key, &group);
        }
        Ok(())
    }

    /// Has nobody hear a voter again. A node with other roles is denied, which can be taken back: its disks may be sound.
    pub(crate) fn give_voter_up(&mut self, map: &mut MapHeader, node: NodeId) -> Result<(), StateError> {
        let never = VoterRecord { node, log: LOST_LOG, boot: u64::MAX, floor: u64::MAX, session: None };
        self.put(Family::Registry, row_keys::voter(node), &never);
        self.forget_end_of_denial(node)?;
        let key = row_keys::node(node);
        match self.read_kept::<NodeRow>(Family::Registry, &key)? {
            Some(mut row) if row.record.node.roles == [Role::Meta] => {
                row.record.node.state = State::Retired;
                self.rewrite(key, &row);
            }
            _ if map.denied.contains(&node) => {}
            _ => {
                map.denied.push(node);
                map.denied.sort();
            }
        }
        Ok(())
    }
}
