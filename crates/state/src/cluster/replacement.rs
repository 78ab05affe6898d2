//! The replacement planner: chooses new disks for the slots of disks that are lost or being drained.
//!
//! Pure and deterministic, like [`placement`](super::placement). A slot goes to the disk of its pool with the fewest
//! slots for its size, in a failure domain that the slot's group does not use yet. The slot's fragments are rebuilt
//! there, or copied if the old disk is being drained. A group with too few readable disks keeps its disks: some of them
//! may come back, and nothing could be rebuilt without them. A moving slot that loses its target disk returns to its
//! source if no other disk is free.
//!
//! The sources of moving slots count as occupied. But a move ends only after garbage collection and backups, for which repair must
//! not wait. So a lost slot that finds no other disk ignores them. Until the move's copies are made, two fragments of a stripe may
//! then share a disk, which is never worse than lacking one of them.
//!
//! In a group whose disks share failure domains, no domain and no machine gets more slots than the fullest one has. In
//! a cluster of one failure domain a machine may get as many as the code can lose, and more if a lost disk finds no
//! other successor: a rebuilt fragment is better than none, and `plinth status` warns of the result.

use super::placement::{Candidate, candidates, mix};
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, Feature, MovedSlot, PlacementGroup, State};
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::ChangePlacement;
use plinth_protocol::{DiskId, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// Most placement groups that one change gives another disk.
const GROUPS_MAX: usize = 1_000;
/// Most slots of a disk that are tried in the search for a successor. Each try looks at all disks.
const SLOTS_TRIED_MAX: usize = 16;
/// What a share of slots is counted in, so that whole numbers tell disks of different sizes apart.
const SHARE: u128 = 1 << 64;

/// Whether a disk is lost: declared so by a request, by a time-out, or after a failed write.
pub fn is_lost(disk: &DiskRecord) -> bool {
    matches!(disk.state, State::Failed | State::Retired)
}

/// Whether a disk's slots are to go to other disks.
fn gives_slots(disk: &DiskRecord) -> bool {
    is_lost(disk) || disk.leaving
}

/// Returns the placement groups, open or closed, that still have a disk that is lost or leaving, or count on a lost one for
/// what has not been copied from it.
pub fn waiting(map: &ClusterMap) -> impl Iterator<Item = &PlacementGroup> {
    let givers: BTreeSet<DiskId> = map.disks.iter().filter(|disk| gives_slots(disk)).map(|disk| disk.disk).collect();
    let failed = map.disks.iter().filter(|disk| disk.state == State::Failed).map(|disk| disk.disk);
    let failed: BTreeSet<DiskId> = failed.collect();
    let counts_on_failed =
        move |pg: &PlacementGroup| pg.moved.iter().any(|moved| moved.from.is_some_and(|disk| failed.contains(&disk)));
    let has_giver = move |pg: &PlacementGroup| pg.disks.iter().any(|disk| givers.contains(disk));
    map.pgs.iter().filter(move |pg| has_giver(pg) || counts_on_failed(pg))
}

/// Forgets the earlier disks of slots that `is_over` names: what is not on the present disks by now was lost with them. Of
/// moves of a slot that follow one another without an earlier disk, the last one tells all.
pub fn forget_sources(moved: &mut Vec<MovedSlot>, is_over: impl Fn(DiskId) -> bool) {
    moved.sort_by_key(|one| (one.slot, one.since));
    let mut kept: Vec<MovedSlot> = Vec::new();
    for mut one in std::mem::take(moved) {
        one.from = one.from.filter(|disk| !is_over(*disk));
        match kept.last_mut().filter(|last| last.slot == one.slot && last.from.is_none() && one.from.is_none()) {
            Some(last) => *last = MovedSlot { settled: one.settled && last.settled, ..one },
            None => kept.push(one),
        }
    }
    *moved = kept;
}

/// Takes note that the present disks have all fragments of their slots.
pub fn settle(moved: &mut Vec<MovedSlot>) {
    moved.iter_mut().for_each(|one| one.settled = true);
    forget_sources(moved, |_| true);
}

/// Plans other disks for the slots of lost ones, for a bounded number of groups. None where nothing can be done.
pub fn plan(map: &ClusterMap) -> Option<ChangePlacement> {
    plan_without(map, None)
}

/// As [`plan`], and also for the groups with too few readable disks that have the disk `unneeded`: the caller knows that no
/// stripe needs it.
pub fn plan_without(map: &ClusterMap, unneeded: Option<DiskId>) -> Option<ChangePlacement> {
    let pools: BTreeSet<PoolId> = waiting(map).map(|pg| pg.pool).collect();
    let mut add = Vec::new();
    for map in pools.into_iter().map(|pool| map.of_pool(pool)) {
        let (mut planner, room) = (Planner::new(&map), GROUPS_MAX - add.len());
        add.extend(waiting(&map).filter_map(|pg| planner.replace(pg, unneeded)).take(room));
    }
    (!add.is_empty()).then(|| ChangePlacement { planned_on: map.epoch, add, close: Vec::new(), code: None })
}

/// Returns those of some disks whose slots no other disk could take if they were lost. Declaring them lost would rebuild nothing.
pub fn without_successor(map: &ClusterMap, disks: &[DiskId]) -> BTreeSet<DiskId> {
    let records = Vec::from_iter(disks.iter().filter_map(|disk| map.disk(*disk)));
    let mut found = BTreeSet::new();
    for pool in BTreeSet::from_iter(records.iter().map(|disk| disk.pool)) {
        let map = map.of_pool(pool);
        let mut planner = Planner::new(&map);
        for disk in records.iter().filter(|disk| disk.pool == pool).map(|disk| disk.disk) {
            let slots = map.pgs.iter().filter_map(|pg| Some((pg, pg.disks.iter().position(|it| *it == disk)?)));
            let slots = Vec::from_iter(slots.take(SLOTS_TRIED_MAX));
            let is_new = planner.lost.insert(disk);
            if !slots.is_empty() && slots.iter().all(|(pg, slot)| planner.choose(pg, *slot).is_none()) {
                found.insert(disk);
            }
            if is_new {
                planner.lost.remove(&disk);
            }
        }
    }
    found
}

/// Carries out on a map what the leader of the system group will decide, now and as fragments arrive: for a look ahead.
pub fn foresee(map: &mut ClusterMap) {
    loop {
        while let Some(change) = plan(map) {
            for pg in change.add {
                if let Some(known) = map.pgs.iter_mut().find(|known| known.pg == pg.pg) {
                    *known = pg;
                }
            }
        }
        let open = map.pgs.iter_mut().filter(|pg| pg.moved.iter().any(|moved| !moved.settled));
        if open.map(|pg| settle(&mut pg.moved)).count() == 0 {
            return;
        }
    }
}

struct Target {
    weight: u64,
    slots: u64,
}

struct Planner<'a> {
    /// The failure domain and the machine of each disk.
    places: BTreeMap<DiskId, (&'a str, NodeId)>,
    /// How many failure domains the cluster has, or has had.
    domains: usize,
    /// Disks that can be read from.
    serving: BTreeSet<DiskId>,
    lost: BTreeSet<DiskId>,
    leaving: BTreeSet<DiskId>,
    /// Disks that may take slots.
    targets: BTreeMap<DiskId, Target>,
    /// Whether slots may return to their sources.
    may_return: bool,
    /// Whether lost slots may go to the sources of other slots.
    may_use_sources: bool,
}

impl<'a> Planner<'a> {
    fn new(map: &'a ClusterMap) -> Planner<'a> {
        let place = |disk: &DiskRecord| map.node(disk.node).map(|node| (disk.disk, (node.domain.as_str(), node.node)));
        let places: BTreeMap<DiskId, (&str, NodeId)> = map.disks.iter().filter_map(place).collect();
        let domains = places.values().map(|(domain, _)| domain).collect::<BTreeSet<_>>().len();
        let usable = candidates(map);
        let is_up = |disk: &&DiskRecord| {
            disk.state == State::Up && map.node(disk.node).is_some_and(|node| node.state == State::Up)
        };
        let serving = map.disks.iter().filter(is_up).map(|disk| disk.disk).collect();
        let has_room = |one: &&Candidate| map.disk(one.disk).is_some_and(|disk| disk.takes(map.fragment_bytes_max));
        let target = |one: &Candidate| (one.disk, Target { weight: one.weight.max(1), slots: 0 });
        let mut targets: BTreeMap<DiskId, Target> = usable.iter().filter(has_room).map(target).collect();
        for disk in map.pgs.iter().flat_map(|pg| &pg.disks) {
            if let Some(target) = targets.get_mut(disk) {
                target.slots += 1;
            }
        }
        let lost = map.disks.iter().filter(|disk| is_lost(disk)).map(|disk| disk.disk).collect();
        let leaving = map.disks.iter().filter(|disk| disk.leaving && !is_lost(disk)).map(|disk| disk.disk).collect();
        let may_return = map.has(Feature::SlotReturns);
        let may_use_sources = map.has(Feature::RebuildsOnSources);
        Planner { places, domains, serving, lost, leaving, targets, may_return, may_use_sources }
    }

    /// Returns a group with other disks in the slots of lost ones; none where no slot can move.
    fn replace(&mut self, pg: &PlacementGroup, unneeded: Option<DiskId>) -> Option<PlacementGroup> {
        // Disks that have got a slot count only once they hold what belongs there.
        let is_readable = |slot: &usize| pg.is_readable(*slot, |disk| self.serving.contains(&disk));
        let is_short = (0..pg.disks.len()).filter(is_readable).count() < usize::from(pg.code.k);
        let may_go = |disk: DiskId| !is_short || Some(disk) == unneeded;
        let mut next = pg.clone();
        next.generation = pg.generation.checked_add(1)?;
        forget_sources(&mut next.moved, |disk| self.lost.contains(&disk) && may_go(disk));
        for slot in (0..pg.disks.len()).filter(|slot| may_go(pg.disks[*slot])) {
            let before = pg.disks[slot];
            // What is still being written to a leaving disk must have arrived first.
            let is_leaving = self.leaving.contains(&before) && pg.is_settled(slot);
            if !self.lost.contains(&before) && !is_leaving {
                continue;
            }
            let Some(disk) = self.choose(&next, slot) else { continue };
            next.disks[slot] = disk;
            let from = is_leaving.then_some(before);
            next.moved.push(MovedSlot { slot: slot as u32, since: next.generation, from, settled: false });
        }
        forget_sources(&mut next.moved, |_| false);
        let is_planned = !is_short || unneeded.is_some();
        (is_planned && (next.disks != pg.disks || next.moved != pg.moved)).then_some(next)
    }

    /// Returns how many of these slots each failure domain and each machine has.
    fn count(
        &self,
        slots: impl Iterator<Item = (usize, DiskId)>,
    ) -> (BTreeMap<&'a str, usize>, BTreeMap<NodeId, usize>) {
        let places: Vec<_> = slots.filter_map(|(slot, disk)| Some((slot, *self.places.get(&disk)?))).collect();
        let (mut domains, mut machines) = (BTreeMap::new(), BTreeMap::new());
        for (_, domain) in BTreeSet::from_iter(places.iter().map(|(slot, (domain, _))| (*slot, *domain))) {
            *domains.entry(domain).or_default() += 1;
        }
        for (_, machine) in BTreeSet::from_iter(places.iter().map(|(slot, (_, machine))| (*slot, *machine))) {
            *machines.entry(machine).or_default() += 1;
        }
        (domains, machines)
    }

    /// Returns how many slots of a group one failure domain and one machine may have, once this slot has moved.
    fn limits(&self, pg: &PlacementGroup, slot: usize) -> (usize, usize) {
        let width = pg.disks.len();
        // With enough domains, a lost disk may share one with the successor of another slot. That allows no more sharing.
        let counts = |(_, disk): &(usize, DiskId)| self.domains < width || !self.lost.contains(disk);
        let (domains, machines) = self.count(pg.disks.iter().copied().enumerate().filter(counts));
        let per_machine = machines.into_values().max().unwrap_or(1);
        match self.domains {
            1 if self.lost.contains(&pg.disks[slot]) => (width, width),
            1 => (width, per_machine.max(usize::from(pg.code.m))),
            _ => (domains.into_values().max().unwrap_or(1), per_machine),
        }
    }

    /// Chooses the disk for a slot.
    fn choose(&mut self, pg: &PlacementGroup, slot: usize) -> Option<DiskId> {
        let is_rebuilt = self.may_use_sources && self.lost.contains(&pg.disks[slot]);
        let own = || Vec::from_iter(pg.moved.iter().filter(|moved| moved.slot as usize == slot).cloned());
        let disk =
            self.best(pg, slot, &pg.moved).or_else(|| is_rebuilt.then(|| self.best(pg, slot, &own())).flatten())?;
        self.targets.entry(disk).and_modify(|target| target.slots += 1);
        Some(disk)
    }

    /// Returns the best disk for a slot, given these moves of its group: on the machine with the fewest slots of the group, the
    /// one with the fewest for its size.
    fn best(&self, pg: &PlacementGroup, slot: usize, moves: &[MovedSlot]) -> Option<DiskId> {
        let others = pg.disks.iter().copied().enumerate().filter(|(_, disk)| !self.lost.contains(disk));
        // Older stripes have other fragments on the disks that are being emptied.
        let sources = moves.iter().filter_map(|moved| Some((moved.slot as usize, moved.from?)));
        let (domains, machines) = self.count(others.chain(sources).filter(|(other, _)| *other != slot));
        let crowding = |disk: &DiskId| {
            let (domain, machine) = self.places.get(disk)?;
            Some((machines.get(machine).copied().unwrap_or(0), domains.get(domain).copied().unwrap_or(0)))
        };
        let (per_domain, per_machine) = self.limits(pg, slot);
        // A disk from which fragments of the group are still being copied must not get others of the same stripes.
        let is_in_use =
            |disk: &DiskId| pg.disks.contains(disk) || moves.iter().any(|moved| moved.from.as_ref() == Some(disk));
        let is_apart = |disk: &DiskId| {
            crowding(disk).is_some_and(|(machine, domain)| machine < per_machine && domain < per_domain)
        };
        let free = self.targets.iter().filter(|(disk, _)| !is_in_use(disk) && is_apart(disk));
        let share = |target: &Target| u128::from(target.slots) * SHARE / u128::from(target.weight);
        let best = free.min_by_key(|(disk, target)| {
            (crowding(disk), share(target), mix(u64::from(pg.pg.0), slot, (disk.0 ^ disk.0 >> 64) as usize))
        });
        // The source may be full: it has most of the slot's fragments still.
        let source = pg.moved.iter().filter(|moved| moved.slot as usize == slot).find_map(|moved| moved.from);
        let stays =
            |disk: &DiskId| self.serving.contains(disk) && !self.leaving.contains(disk) && !pg.disks.contains(disk);
        let source = source.filter(|disk| self.may_return && stays(disk) && is_apart(disk));
        best.map(|(disk, _)| *disk).or(source)
    }
}

#[cfg(test)]
mod tests {
    use super::super::placement;
    use super::*;
    use plinth_protocol::cluster::map::NodeRecord;
    use plinth_protocol::stripe::Code;
    use plinth_protocol::{ClusterId, Epoch, Incarnation, Role};

    fn cluster(nodes: u64, code: Code) -> ClusterMap {
        let node = |id| NodeRecord {
            node: NodeId(id),
            name: format!("s{id}"),
            roles: vec![Role::Storage],
            address: String::new(),
            incarnation: Incarnation(1),
            state: State::Up,
            domain: format!("s{id}"),
            version: None,
            public_key: None,
        };
        let mut map = ClusterMap {
            cluster: ClusterId(1),
            epoch: Epoch(1),
            nodes: (1..=nodes).map(node).collect(),
            disks: (1..=nodes).map(|id| disk(id, id)).collect(),
            code,
            fragment_bytes_max: 1 << 20,
            name: "test".into(),
            feature_level: 3,
            ..ClusterMap::empty()
        };
        map.pgs = placement::plan(&map, code).unwrap().add;
        map
    }

    fn disk(id: u64, node: u64) -> DiskRecord {
        DiskRecord {
            disk: DiskId(id.into()),
            node: NodeId(node),
            incarnation: Incarnation(1),
            state: State::Up,
            name: format!("s{node}/d{id}"),
            size_bytes: 1 << 40,
            used_bytes: None,
            quarantined: None,
            write_stop_bytes: None,
            leaving: false,
            marks: vec![],
            class: None,
            pool: Default::default(),
        }
    }

    fn apply(map: &mut ClusterMap) -> usize {
        let Some(change) = plan(map) else { return 0 };
        assert!(change.add.len() <= GROUPS_MAX);
        let count = change.add.len();
        for pg in change.add {
            let known = map.pgs.iter_mut().find(|known| known.pg == pg.pg).unwrap();
            assert_eq!(pg.generation, known.generation + 1);
            let domains: BTreeSet<DiskId> = pg.disks.iter().copied().collect();
            assert_eq!(domains.len(), pg.code.width(), "one disk a node: {pg:?}");
            for (slot, (new, old)) in pg.disks.iter().zip(&known.disks).enumerate() {
                let is_moved = pg.moved.iter().any(|moved| moved.slot == slot as u32 && moved.since == pg.generation);
                assert_eq!(is_moved, new != old, "{pg:?}");
            }
            *known = pg;
        }
        count
    }

    #[test]
    fn slots_of_a_lost_disk_go_to_others_in_free_domains() {
        let mut map = cluster(8, Code::new(3, 2));
        let had = map.pgs.iter().filter(|pg| pg.disks.contains(&DiskId(1))).count();
        map.disks[0].state = State::Failed;
        assert_eq!(apply(&mut map), had);
        assert_eq!((waiting(&map).count(), apply(&mut map)), (0, 0));
        let slots = |id: u128| map.pgs.iter().filter(|pg| pg.disks.contains(&DiskId(id))).count();
        let counts: Vec<usize> = (2..=8).map(slots).collect();
        assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 4, "{counts:?}");
        assert_eq!(map.slot_moves(), had as u64);
    }

    #[test]
    fn a_slot_waits_until_there_is_a_domain_for_it() {
        let mut map = cluster(5, Code::new(3, 2));
        map.disks[0].state = State::Failed;
        assert_eq!((plan(&map), waiting(&map).count()), (None, map.pgs.len()));
        // A new disk in the lost one's node takes its place.
        map.disks.push(disk(9, 1));
        assert_eq!(apply(&mut map), map.pgs.len());
        assert!(map.pgs.iter().all(|pg| pg.disks.contains(&DiskId(9))));
    }

    #[test]
    fn a_group_with_too_few_disks_to_read_from_keeps_them() {
        let mut map = cluster(8, Code::new(3, 2));
        for disk in &mut map.disks[..3] {
            disk.state = State::Failed;
        }
        apply(&mut map);
        let all_three = |pg: &&PlacementGroup| (1..=3).all(|id| pg.disks.contains(&DiskId(id)));
        assert!(waiting(&map).count() > 0 && waiting(&map).all(|pg| all_three(&pg) && pg.generation == 1));
    }

    #[test]
    fn slots_of_a_leaving_disk_move_and_name_it_as_their_source() {
        let mut map = cluster(8, Code::new(3, 2));
        let had = map.pgs.iter().filter(|pg| pg.disks.contains(&DiskId(1))).count();
        map.disks[0].leaving = true;
        assert_eq!(apply(&mut map), had);
        let sources = |map: &ClusterMap| {
            map.pgs.iter().flat_map(|pg| &pg.moved).filter(|moved| moved.from == Some(DiskId(1))).count()
        };
        assert_eq!((waiting(&map).count(), sources(&map)), (0, had));
        // A slot that is still being copied to a disk does not leave it, unless that disk is lost.
        map.disks[1].leaving = true;
        let both = |pg: &&PlacementGroup| {
            pg.moved.iter().any(|moved| moved.from.is_some() && pg.disks[moved.slot as usize] == DiskId(2))
        };
        let still = map.pgs.iter().filter(both).count();
        apply(&mut map);
        assert!(still > 0 && map.pgs.iter().filter(|pg| pg.disks.contains(&DiskId(2))).count() == still);
        map.disks[1].state = State::Failed;
        apply(&mut map);
        assert!(map.pgs.iter().all(|pg| !pg.disks.contains(&DiskId(2))));
        assert_eq!(sources(&map), had, "what was not copied is where it was");
    }

    #[test]
    fn a_slot_that_has_lost_its_source_does_not_move_on_before_it_is_whole() {
        let mut map = cluster(8, Code::new(3, 2));
        map.disks[0].leaving = true;
        apply(&mut map);
        (map.disks[0].state, map.disks[1].leaving) = (State::Failed, true);
        apply(&mut map);
        let has_slot = |pg: &&PlacementGroup| pg.disks.contains(&DiskId(2));
        let is_lacking = |pg: &PlacementGroup| {
            pg.moved.iter().any(|moved| !moved.settled && pg.disks[moved.slot as usize] == DiskId(2))
        };
        assert!(map.pgs.iter().filter(has_slot).count() > 0 && map.pgs.iter().filter(has_slot).all(is_lacking));
        map.pgs.iter_mut().for_each(|pg| settle(&mut pg.moved));
        apply(&mut map);
        assert_eq!(map.pgs.iter().filter(has_slot).count(), 0);
    }

    #[test]
    fn a_slot_that_loses_its_next_disk_returns_to_its_source_however_full_that_is() {
        let mut map = ClusterMap { feature_level: Feature::SlotReturns.level(), ..cluster(5, Code::new(3, 2)) };
        map.disks.push(disk(9, 1));
        map.disks[0].leaving = true;
        apply(&mut map);
        map.disks[5].state = State::Failed;
        assert_eq!(plan(&map), None, "not to a disk that is to be emptied");
        (map.disks[0].leaving, map.disks[0].used_bytes) = (false, Some(map.disks[0].write_stop()));
        assert_eq!(apply(&mut map), map.pgs.len());
        assert!(waiting(&map).count() == 0 && map.pgs.iter().all(|pg| pg.disks.contains(&DiskId(1))));
    }

    #[test]
    fn a_source_that_is_lost_is_forgotten_under_a_new_generation() {
        let mut map = cluster(8, Code::new(3, 2));
        map.disks[0].leaving = true;
        apply(&mut map);
        let before = map.slot_moves();
        map.disks[0].state = State::Failed;
        let told = apply(&mut map) as u64;
        assert!(told > 0 && map.slot_moves() == before + told);
        assert!(map.pgs.iter().flat_map(|pg| &pg.moved).all(|moved| moved.from.is_none()));
        assert_eq!((waiting(&map).count(), plan(&map)), (0, None));
    }

    #[test]
    fn a_disk_of_which_fragments_are_still_copied_gets_no_other_slot_of_the_group_unless_repair_needs_it() {
        let mut map = cluster(6, Code::new(3, 2));
        map.disks[0].leaving = true;
        apply(&mut map);
        // It was taken back, and another disk is lost.
        (map.disks[0].leaving, map.disks[1].state) = (false, State::Failed);
        apply(&mut map);
        let is_twice = |pg: &PlacementGroup| {
            pg.disks.contains(&DiskId(1)) && pg.moved.iter().any(|moved| moved.from == Some(DiskId(1)))
        };
        assert!(!map.pgs.iter().any(is_twice));

        assert!(waiting(&map).count() > 0, "repair waits for the end of the moves");
        map.feature_level = Feature::RebuildsOnSources.level();
        apply(&mut map);
        assert!(waiting(&map).count() == 0 && map.pgs.iter().any(is_twice));
        // A slot can't return to a source that has got another one.
        map.disks[2].state = State::Failed;
        apply(&mut map);
    }
}
