//! The rebalance planner: chooses slots to move from disks with more than their share to disks with less.
//!
//! Pure and deterministic, like [`placement`](super::placement). It visits the placement groups in numerical order and
//! counts how many slots each disk is due so far. If one disk is too far ahead of another, a slot moves between them.
//! So every range of groups, not only their total, is spread by disk size. That matters because groups that were
//! planned together hold data of the same age.
//!
//! A group moves one slot at a time. If it needs more moves, the plan accounts for them, and the next plan makes the
//! next one. So a series of plans reaches the end state that the first one predicted, and no data moves twice.
//!
//! Before that, slots leave a machine or failure domain that has more of a group than [`Spread`] allows.
//!
//! A disk is assigned no more data than it has space for. A slot's size is estimated as its share of its disk's used
//! bytes.

use super::placement::{SLOT, Spread, candidates, shares};
use super::replacement::forget_sources;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, MovedSlot, PlacementGroup};
use plinth_protocol::stripe::Code;
use plinth_protocol::{DiskId, NodeId};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// How many slots one disk may be ahead of another, each measured by its share. New placement groups are spread to
/// within 3.
const TOLERANCE: i64 = 4 * SLOT;

/// What is to be done until the data is balanced.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rebalance {
    /// Placement groups that can move a slot now, in their next generation.
    pub groups: Vec<PlacementGroup>,
    /// Moves of slots until all is balanced, those of `groups` among them.
    pub moves: usize,
}

/// Returns the disk that a slot is leaving, until its move has ended.
fn source(pg: &PlacementGroup, slot: usize) -> Option<DiskId> {
    pg.moved.iter().filter(|moved| moved.slot as usize == slot).find_map(|moved| moved.from)
}

/// Returns about how many bytes each disk holds in a slot, by what it has told. A slot that moves counts for the disk
/// before.
pub fn slot_bytes(map: &ClusterMap) -> BTreeMap<DiskId, u64> {
    let mut slots: BTreeMap<DiskId, u64> = BTreeMap::new();
    for pg in &map.pgs {
        for (slot, disk) in pg.disks.iter().enumerate() {
            *slots.entry(source(pg, slot).unwrap_or(*disk)).or_default() += 1;
        }
    }
    let of_slot = |disk: &DiskRecord| Some((disk.disk, disk.used_bytes?.checked_div(*slots.get(&disk.disk)?)?));
    map.disks.iter().filter_map(of_slot).collect()
}

/// Plans moves. Groups that have a moving slot wait; those with a disk that is lost, leaving or down are left alone.
pub fn plan(map: &ClusterMap) -> Rebalance {
    let mut plan = Rebalance::default();
    map.pools().ids().for_each(|pool| plan_pool(&map.of_pool(pool), &mut plan));
    plan
}

fn plan_pool(map: &ClusterMap, plan: &mut Rebalance) {
    let mut balance = Balance::new(map);
    let mut groups: Vec<&PlacementGroup> = map.pgs.iter().collect();
    groups.sort_unstable_by_key(|pg| (!pg.closed, pg.pg));
    for (number, pg) in groups.iter().enumerate() {
        if number > 0 && groups[number - 1].closed != pg.closed {
            // Open groups hold little yet: they don't make up for what old ones have too much.
            balance.members.iter_mut().for_each(|member| member.due = 0);
        }
        let moves = balance.settle(pg);
        plan.moves += moves.len();
        let is_moving = (0..pg.disks.len()).any(|slot| !pg.is_settled(slot));
        let next = moves.first().filter(|_| !is_moving).and_then(|&(slot, to)| with_disk(pg, slot, to));
        plan.groups.extend(next);
    }
}

/// Returns the next generation of a group, in which a slot has another disk.
fn with_disk(pg: &PlacementGroup, slot: usize, to: DiskId) -> Option<PlacementGroup> {
    let mut next = pg.clone();
    next.generation = pg.generation.checked_add(1)?;
    let from = Some(std::mem::replace(&mut next.disks[slot], to));
    next.moved.push(MovedSlot { slot: slot as u32, since: next.generation, from, settled: false });
    forget_sources(&mut next.moved, |_| false);
    Some(next)
}

struct Member {
    disk: DiskId,
    /// The number of its failure domain.
    domain: usize,
    machine: NodeId,
    /// Slots that it has less than its share of the groups so far, in units of [`SLOT`].
    due: i64,
    /// Bytes that it still takes, less what is on its way to it.
    room_bytes: u64,
}

struct Balance<'a> {
    map: &'a ClusterMap,
    /// The disks that serve and stay.
    members: Vec<Member>,
    numbers: BTreeMap<DiskId, usize>,
    /// What each member is due of a group, by the group's code; none where the code finds too few disks.
    shares: BTreeMap<Code, Option<(Spread, Vec<i64>)>>,
    /// About how many bytes each disk holds in a slot.
    slot_bytes: BTreeMap<DiskId, u64>,
}

impl<'a> Balance<'a> {
    fn new(map: &'a ClusterMap) -> Balance<'a> {
        let usable = candidates(map);
        let mut domains: BTreeMap<&str, usize> = BTreeMap::new();
        let mut members = Vec::with_capacity(usable.len());
        for candidate in &usable {
            let next = domains.len();
            let domain = *domains.entry(&candidate.domain).or_insert(next);
            let room = |disk: &DiskRecord| disk.write_stop().saturating_sub(disk.used_bytes.unwrap_or(0));
            let room_bytes = map.disk(candidate.disk).map_or(0, room);
            members.push(Member { disk: candidate.disk, domain, machine: candidate.node, due: 0, room_bytes });
        }
        let numbers = members.iter().zip(0..).map(|(member, number)| (member.disk, number)).collect();
        Balance { map, members, numbers, shares: BTreeMap::new(), slot_bytes: slot_bytes(map) }
    }

    /// Whether a disk has room for a slot with so many bytes, and for one more fragment of any size.
    fn has_room(&self, member: &Member, slot_bytes: u64) -> bool {
        member.room_bytes >= slot_bytes.max(u64::from(self.map.fragment_bytes_max))
    }

    fn promise(&mut self, to: usize, bytes: u64) {
        let room = &mut self.members[to].room_bytes;
        *room = room.saturating_sub(bytes);
    }

    /// Counts a group, and returns the moves of its slots that bring the disks closer to their shares.
    fn settle(&mut self, pg: &PlacementGroup) -> Vec<(usize, DiskId)> {
        let shares = self.shares.entry(pg.code).or_insert_with(|| {
            let usable = candidates(self.map);
            let (spread, shares) = (Spread::of(&usable, pg.code)?, shares(&usable, pg.code)?);
            Some((spread, self.members.iter().map(|member| shares.get(&member.disk).copied().unwrap_or(0)).collect()))
        });
        let Some((spread, shares)) = shares else { return Vec::new() };
        let spread = *spread;
        for (member, share) in self.members.iter_mut().zip(shares.iter()) {
            member.due += *share;
        }
        let places: Vec<Option<usize>> = pg.disks.iter().map(|disk| self.numbers.get(disk).copied()).collect();
        let mut slot_bytes = Vec::with_capacity(places.len());
        for (slot, place) in places.iter().enumerate() {
            let from = source(pg, slot);
            slot_bytes.push(self.slot_bytes.get(&from.unwrap_or(pg.disks[slot])).copied().unwrap_or(0));
            let Some(place) = *place else { continue };
            self.members[place].due -= SLOT;
            if from.is_some() {
                self.promise(place, slot_bytes[slot]);
            }
        }
        let Some(mut places) = places.into_iter().collect::<Option<Vec<usize>>>() else { return Vec::new() };
        let mut moves = Vec::new();
        // This ends: each move makes the group less crowded, or else the sum of the squares of what is due smaller.
        while let Some((slot, to)) =
            self.relieve(&places, &slot_bytes, spread).or_else(|| self.choose(&places, &slot_bytes, spread))
        {
            self.members[places[slot]].due += SLOT;
            self.members[to].due -= SLOT;
            self.promise(to, slot_bytes[slot]);
            places[slot] = to;
            moves.push((slot, self.members[to].disk));
        }
        moves
    }

    /// Returns the slots of a group that are on a member's machine, and those in its failure domain.
    fn beside(&self, places: &[usize], member: &Member) -> (usize, usize) {
        let count = |is: &dyn Fn(&Member) -> bool| places.iter().filter(|place| is(&self.members[**place])).count();
        (count(&|other| other.machine == member.machine), count(&|other| other.domain == member.domain))
    }

    /// Whether a slot may go to a member: its machine and its failure domain don't get more than they may have.
    fn may_take(&self, from: &Member, to: &Member, (on_machine, in_domain): (usize, usize), spread: Spread) -> bool {
        (from.machine == to.machine || on_machine < spread.per_machine)
            && (from.domain == to.domain || in_domain < spread.per_domain)
    }

    /// Chooses a move away from a machine, or else a failure domain, that has too many slots of a group.
    fn relieve(&self, places: &[usize], slot_bytes: &[u64], spread: Spread) -> Option<(usize, usize)> {
        let mut best = None;
        for (slot, from) in places.iter().map(|place| &self.members[*place]).enumerate() {
            let (on_machine, in_domain) = self.beside(places, from);
            let is_machine_crowded = on_machine > spread.per_machine;
            if !is_machine_crowded && in_domain <= spread.per_domain {
                continue;
            }
            for (to, member) in self.members.iter().enumerate() {
                let is_away =
                    if is_machine_crowded { member.machine != from.machine } else { member.domain != from.domain };
                let is_free = is_away && !places.contains(&to) && self.has_room(member, slot_bytes[slot]);
                if is_free && self.may_take(from, member, self.beside(places, member), spread) {
                    best = best.max(Some((is_machine_crowded, member.due - from.due, Reverse(slot), Reverse(to))));
                }
            }
        }
        best.map(|(_, _, Reverse(slot), Reverse(to))| (slot, to))
    }

    /// Chooses the slot and the disk that are furthest apart, where that is more than is tolerated.
    fn choose(&self, places: &[usize], slot_bytes: &[u64], spread: Spread) -> Option<(usize, usize)> {
        let due = |slot: usize| self.members[places[slot]].due;
        let most_ahead = (0..places.len()).min_by_key(|slot| due(*slot))?;
        let offer = |(to, member): (usize, &Member)| {
            if member.due - due(most_ahead) <= TOLERANCE || places.contains(&to) {
                return None;
            }
            let beside = self.beside(places, member);
            let slots =
                (0..places.len()).filter(|slot| self.may_take(&self.members[places[*slot]], member, beside, spread));
            let slot = slots.min_by_key(|slot| due(*slot))?;
            self.has_room(member, slot_bytes[slot]).then(|| (member.due - due(slot), Reverse(slot), Reverse(to)))
        };
        let (apart, Reverse(slot), Reverse(to)) = self.members.iter().enumerate().filter_map(offer).max()?;
        (apart > TOLERANCE).then_some((slot, to))
    }
}

#[cfg(test)]
mod tests {
    use super::super::placement;
    use super::*;
    use crate::cluster::replacement::settle;
    use plinth_protocol::cluster::map::{NodeRecord, State};
    use plinth_protocol::{ClusterId, Epoch, Incarnation, Role};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    /// A cluster of nodes with disks of these sizes, in GiB, and placement groups over them.
    fn cluster(nodes: &[Vec<u64>], code: Code) -> ClusterMap {
        let mut map = ClusterMap {
            cluster: ClusterId(1),
            epoch: Epoch(1),
            code,
            fragment_bytes_max: 1 << 20,
            name: "test".into(),
            feature_level: 3,
            ..ClusterMap::empty()
        };
        grow(&mut map, nodes);
        map
    }

    /// Adds nodes, and new placement groups in place of the open ones, as operators do.
    fn grow(map: &mut ClusterMap, nodes: &[Vec<u64>]) {
        for sizes in nodes {
            let id = map.nodes.len() as u64 + 1;
            map.nodes.push(NodeRecord {
                node: NodeId(id),
                name: format!("s{id}"),
                roles: vec![Role::Storage],
                address: String::new(),
                incarnation: Incarnation(1),
                state: State::Up,
                domain: format!("s{id}"),
                version: None,
                public_key: None,
            });
            for size in sizes {
                let disk = map.disks.len() as u128 + 1;
                map.disks.push(DiskRecord {
                    disk: DiskId(disk),
                    node: NodeId(id),
                    incarnation: Incarnation(1),
                    state: State::Up,
                    name: format!("s{id}/d{disk}"),
                    size_bytes: size << 30,
                    used_bytes: None,
                    quarantined: None,
                    write_stop_bytes: None,
                    leaving: false,
                    marks: vec![],
                    class: None,
                    pool: Default::default(),
                });
            }
        }
        let change = placement::plan(map, map.code).unwrap();
        map.pgs.iter_mut().for_each(|pg| pg.closed = true);
        map.pgs.extend(change.add);
    }

    fn nodes(count: usize) -> Vec<Vec<u64>> {
        vec![vec![1_000]; count]
    }

    /// Makes the moves of a plan, one slot in each group.
    fn carry_out(map: &mut ClusterMap, groups: Vec<PlacementGroup>) {
        let nodes: BTreeMap<DiskId, NodeId> = map.disks.iter().map(|disk| (disk.disk, disk.node)).collect();
        for pg in groups {
            let known = map.pgs.iter_mut().find(|known| known.pg == pg.pg).unwrap();
            let changed: Vec<usize> =
                (0..pg.disks.len()).filter(|slot| pg.disks[*slot] != known.disks[*slot]).collect();
            assert_eq!((changed.len(), pg.generation), (1, known.generation + 1));
            let (slot, from) = (changed[0] as u32, Some(known.disks[changed[0]]));
            assert!(pg.moved.contains(&MovedSlot { slot, since: pg.generation, from, settled: false }), "{pg:?}");
            let distinct: BTreeSet<NodeId> = pg.disks.iter().map(|disk| nodes[disk]).collect();
            assert_eq!(distinct.len(), pg.code.width(), "{pg:?}");
            *known = pg;
        }
    }

    /// Takes note that everything has been copied.
    fn end_moves(map: &mut ClusterMap) {
        map.pgs.iter_mut().for_each(|pg| settle(&mut pg.moved));
    }

    /// Returns how many slots each disk has less than its share of some groups.
    fn due(map: &ClusterMap, groups: &[PlacementGroup]) -> Vec<f64> {
        let slots = |disk: DiskId| groups.iter().filter(|pg| pg.disks.contains(&disk)).count() as f64;
        let shares = shares(&candidates(map), map.code).unwrap();
        let due = |(disk, share): (DiskId, i64)| share as f64 / SLOT as f64 * groups.len() as f64 - slots(disk);
        shares.into_iter().map(due).collect()
    }

    fn furthest(due: &[f64]) -> f64 {
        due.iter().fold(0.0, |most, due| due.abs().max(most))
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(32))]
        #[test]
        fn a_series_of_plans_ends_balanced_with_no_move_too_many(
            old in vec(vec(500u64..2_000, 1..4), 5..9),
            new in vec(vec(500u64..2_000, 1..4), 1..6),
            k in 1u8..4, m in 0u8..3,
        ) {
            let mut map = cluster(&old, Code::new(k, m));
            prop_assert_eq!(plan(&map), Rebalance::default(), "nothing to do in a new cluster");
            let old_groups = map.pgs.len();
            grow(&mut map, &new);
            let needed: f64 = due(&map, &map.pgs).into_iter().filter(|due| *due < 0.0).map(f64::abs).sum();
            let foreseen = plan(&map).moves;
            prop_assert!(foreseen as f64 <= needed + 1.0, "{} moves, {} needed", foreseen, needed);
            let mut made = 0;
            loop {
                let next = plan(&map);
                prop_assert_eq!(next.moves, foreseen - made);
                if next.groups.is_empty() {
                    break;
                }
                made += next.groups.len();
                carry_out(&mut map, next.groups);
                let again = plan(&map);
                prop_assert_eq!((again.groups.len(), again.moves), (0, foreseen - made), "nothing to do meanwhile");
                end_moves(&mut map);
            }
            prop_assert_eq!(made, foreseen);
            for groups in [&map.pgs[..], &map.pgs[..old_groups]] {
                let due = due(&map, groups);
                prop_assert!(furthest(&due) <= 5.0, "{:?}", due);
            }
        }
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(32))]
        #[test]
        fn disks_get_no_more_than_they_have_room_for(
            old in vec(vec(500u64..2_000, 1..3), 5..8),
            new in vec(vec(500u64..2_000, 1..3), 1..4),
            full_percent in vec(0u64..100, 30),
        ) {
            let mut map = cluster(&old, Code::new(2, 1));
            grow(&mut map, &new);
            for (disk, percent) in map.disks.iter_mut().zip(&full_percent) {
                disk.used_bytes = Some(disk.size_bytes / 100 * percent);
            }
            let of_slot = slot_bytes(&map);
            let first = plan(&map);
            let mut gets: BTreeMap<DiskId, u64> = BTreeMap::new();
            for pg in &first.groups {
                let moved = pg.moved.iter().find(|moved| !moved.settled).unwrap();
                *gets.entry(pg.disks[moved.slot as usize]).or_default() += of_slot[&moved.from.unwrap()];
            }
            for (disk, bytes) in gets {
                let disk = map.disk(disk).unwrap();
                prop_assert!(disk.used_bytes.unwrap() + bytes <= disk.write_stop(), "{}: {} bytes", disk.name, bytes);
            }
            let (moves, made) = (first.moves, first.groups.len());
            carry_out(&mut map, first.groups);
            let again = plan(&map);
            prop_assert_eq!((again.groups.len(), again.moves), (0, moves - made), "what is on its way counts");
        }
    }

    #[test]
    fn old_groups_spread_to_new_nodes_and_new_ones_stay() {
        let mut map = cluster(&nodes(6), Code::new(3, 2));
        let old = map.pgs.len();
        grow(&mut map, &nodes(3));
        let first = plan(&map);
        // Of 600 slots 200 belong on the new disks, and most groups have two of them.
        assert!((185..=200).contains(&first.moves) && first.groups.len() > 80, "{}", first.moves);
        assert!(first.groups.iter().all(|pg| pg.closed && (pg.pg.0 as usize) < old));
        let waiting = first.moves - first.groups.len();
        carry_out(&mut map, first.groups);
        assert_eq!(plan(&map), Rebalance { groups: vec![], moves: waiting }, "one slot of a group at a time");
        end_moves(&mut map);
        assert!(!plan(&map).groups.is_empty());
    }

    #[test]
    fn groups_with_a_disk_that_is_lost_or_leaves_are_left_alone() {
        for change in [|disk: &mut DiskRecord| disk.leaving = true, |disk: &mut DiskRecord| disk.state = State::Failed]
        {
            let mut map = cluster(&nodes(6), Code::new(2, 1));
            grow(&mut map, &nodes(3));
            change(&mut map.disks[0]);
            let groups = plan(&map).groups;
            let is_left = |pg: &PlacementGroup| {
                let before = map.pgs.iter().find(|known| known.pg == pg.pg).unwrap();
                !before.disks.contains(&DiskId(1)) && !pg.disks.contains(&DiskId(1))
            };
            assert!(!groups.is_empty() && groups.iter().all(is_left));
        }
    }

    #[test]
    fn full_disks_take_nothing() {
        let mut map = cluster(&nodes(5), Code::new(3, 1));
        grow(&mut map, &nodes(2));
        let full = map.disks[5].size_bytes;
        map.disks[5].used_bytes = Some(full);
        let plan = plan(&map);
        assert!(plan.groups.iter().any(|pg| pg.closed && pg.disks.contains(&DiskId(7))));
        assert!(plan.groups.iter().all(|pg| pg.moved.iter().all(|moved| pg.disks[moved.slot as usize] != DiskId(6))));
    }
}
