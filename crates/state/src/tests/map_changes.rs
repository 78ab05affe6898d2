//! Tests of partial changes to the cluster map: compare-and-set of single placement groups, the marking of single
//! slots as fully rebuilt (settled), and the removal of empty groups.

use super::moves::{learn_from, search};
use super::system::{disk, founding, map, node};
use super::*;
use crate::golden::assert_golden;
use crate::repair::rebuilt::Rebuilt;
use crate::store::rows;
use plinth_protocol::cluster::map::{ClusterMap, FEATURE_LEVEL, MetaSet, MovedSlot, PlacementGroup, State};
use plinth_protocol::cluster::ranges::ShardCommand;

/// Returns a system group with eight disks. Placement groups 3 and 4 have the first five.
fn system(feature_level: u32) -> Replica<MemoryStore> {
    let mut founding = founding();
    let group = |pg| {
        let disks = (1..=5).map(DiskId).collect();
        PlacementGroup {
            pg: PgId(pg),
            generation: 1,
            code: Code::new(3, 2),
            disks,
            closed: false,
            moved: vec![],
            pool: Default::default(),
        }
    };
    founding.map.nodes = (1..=8).map(|id| node(id, &format!("n{id}"))).collect();
    founding.map.disks = (1..=8u64).map(|id| disk(id.into(), id)).collect();
    (founding.map.pgs, founding.map.feature_level) = (vec![group(3), group(4)], feature_level);
    let mut system = Replica::new(MemoryStore::new(), GROUP_SYSTEM);
    system.run(ClusterCommand::Found(Box::new(founding)).into());
    system
}

/// Plans that a slot is rebuilt on another disk.
fn plan(system: &Replica<MemoryStore>, pg: u32, slot: u32, to: u128) -> Command {
    let map = map(system);
    let mut pg = map.pg(PgId(pg)).unwrap().clone();
    (pg.generation, pg.disks[slot as usize]) = (pg.generation + 1, DiskId(to));
    pg.moved.push(MovedSlot { slot, since: pg.generation, from: None, settled: false });
    ClusterCommand::ChangePlacement(ChangePlacement { planned_on: map.epoch, add: vec![pg], close: vec![], code: None })
        .into()
}

#[test]
fn a_plan_is_refused_only_if_its_own_groups_or_their_disks_have_changed() {
    let moving = |level| {
        let mut system = system(level);
        assert_eq!(system.run(plan(&system, 3, 0, 6)), Outcome::Done);
        system
    };
    let report = |disk, state| -> Command {
        ClusterCommand::SetDiskState(SetDiskState { disk: DiskId(disk), state, used_bytes: Some(9), quarantined: None })
            .into()
    };
    let down = |node| -> Command {
        ClusterCommand::SetNodeState(SetNodeState { node: NodeId(node), state: State::Down }).into()
    };
    let cases = [
        (vec![down(8), report(7, None)], true),
        (vec![plan(&moving(3), 4, 1, 7)], true),
        (vec![plan(&moving(3), 3, 2, 8)], false),
        (vec![ClusterCommand::EndMoves(1).into()], false),
        (vec![report(7, Some(State::Down))], false),
        (vec![report(2, Some(State::Down))], false),
        (vec![down(3)], false),
    ];
    for (meanwhile, passes) in cases {
        for (level, in_one_entry) in [(FEATURE_LEVEL, false), (FEATURE_LEVEL, true), (3, false)] {
            let mut system = moving(level);
            let commands = meanwhile.iter().cloned().chain([plan(&system, 3, 1, 7)]);
            let mutations: Vec<Mutation> = commands.map(|command| system.mutation(command)).collect();
            let entries = mutations.chunks(if in_one_entry { mutations.len() } else { 1 });
            let mut outcomes: Vec<Outcome> = entries.flat_map(|entry| system.apply(entry.to_vec())).collect();
            match passes && level > 3 {
                true => assert_eq!(outcomes.pop(), Some(Outcome::Done), "{meanwhile:?}"),
                false => assert_refused(outcomes.pop().unwrap(), RefusalKind::StaleEpoch),
            }
        }
    }
}

#[test]
fn a_slot_is_settled_when_nothing_is_missing_in_it_and_only_in_that_generation() {
    let (mut system, mut shard, written) = (system(FEATURE_LEVEL), shard(), stripe(1, 60_000));
    shard.run(ObjectCommand::PutObject(put_stripes("k", vec![written.clone()])).into());
    system.run(plan(&system, 3, 0, 6));
    system.run(plan(&system, 3, 1, 7));
    let moved = map(&system);
    let rebuilt = |shard: &Replica<MemoryStore>| {
        let mut rebuilt = Rebuilt::of(&moved);
        shard.machine.reader().keep_rebuilt(&mut rebuilt).unwrap();
        rebuilt.slots()
    };
    assert_eq!(rebuilt(&shard), [], "the shard has not heard of the moves");
    learn_from(&mut shard, 2, moved.pgs[0].moved.clone());
    assert_eq!(rebuilt(&shard), [], "nor looked through its rows");
    search(&mut shard);
    assert_eq!(rebuilt(&shard), []);
    let fragments = 1 << written.indexes().find(|index| written.slot(*index) == 1).unwrap();
    let filled =
        FilledIn { owner: shard.lacking().remove(0).owner, stripe: written.stripe, fragments, generation: Some(3) };
    shard.run(JobCommand::FillIn(filled).into());
    let settle: Command = ClusterCommand::SettleRebuilt(rebuilt(&shard)).into();
    assert_eq!(system.run(settle.clone()), Outcome::Changed(1));
    assert_eq!([0, 1].map(|slot| map(&system).pgs[0].is_settled(slot)), [false, true]);
    system.run(plan(&system, 3, 1, 8));
    assert_eq!(system.run(settle), Outcome::Changed(0));
}

#[test]
fn a_shard_seals_only_empty_groups_and_calls_them_unused_once_their_deletes_are_done() {
    let (mut shard, groups) = (shard(), [PgId(3), PgId(4)]);
    let put = |sequence, pg| {
        Command::from(ObjectCommand::PutObject(put_stripes("k", vec![StripeRef { pg, ..stripe(sequence, 60_000) }])))
    };
    let unused = |shard: &Replica<MemoryStore>, sealed| shard.machine.reader().unused_groups(&groups, sealed).unwrap();
    let seal = || Command::from(ShardCommand::SealGroups(groups.to_vec()));
    shard.run(put(1, PgId(3)));
    assert_eq!((unused(&shard, false), unused(&shard, true)), (vec![PgId(4)], vec![]));
    assert_eq!(shard.run(seal()), Outcome::Changed(1));
    assert_refused(shard.run(put(2, PgId(4))), RefusalKind::StaleEpoch);
    shard.run(put(3, PgId(5)));
    assert_eq!(shard.run(seal()), Outcome::Changed(2));
    assert_eq!(unused(&shard, true), [PgId(4)], "a reader may need the overwritten stripe");
    learn_from(&mut shard, 2, vec![MovedSlot { slot: 0, since: 2, from: None, settled: false }]);
    assert_refused(shard.run(put(4, PgId(3))), RefusalKind::StaleEpoch);
    let row = |key: &[u8]| crate::View::get(&shard.machine.store().view(), Family::State, key).unwrap().unwrap();
    let flagged = rows::encode(&rows::ShardRow { has_sealed: true, ..crate::machine::apply::EMPTY_SHARD });
    assert_golden("meta_sealed_rows.hex", &[("sealed", row(&row_keys::moved_group(PgId(3)))), ("shard", flagged)]);

    let mut unindexed = shard_without_index();
    assert_eq!((unindexed.run(seal()), unused(&unindexed, false)), (Outcome::Changed(0), vec![]));
}

#[test]
fn a_closed_group_leaves_the_map_and_neither_its_number_nor_a_count_of_moves_comes_again() {
    let mut system = system(FEATURE_LEVEL);
    system.run(plan(&system, 4, 0, 6));
    let (before, remove) = (map(&system), Command::from(ShardCommand::RemoveGroups(vec![PgId(3), PgId(4)])));
    assert_eq!(system.run(remove.clone()), Outcome::Changed(0), "both are open");
    let change = |map: &ClusterMap, add, close| {
        Command::from(ClusterCommand::ChangePlacement(ChangePlacement {
            planned_on: map.epoch,
            add,
            close,
            code: None,
        }))
    };
    system.run(change(&before, vec![], vec![PgId(4)]));
    assert_eq!(system.run(remove), Outcome::Changed(1));
    let after = map(&system);
    assert_eq!((after.pgs.len(), after.slot_moves(), after.first_free_pg()), (1, 1, PgId(5)));
    assert_eq!([3, 4, 5].map(|pg| after.has_removed(PgId(pg))), [false, true, false]);
    assert_refused(system.run(change(&after, vec![before.pgs[1].clone()], vec![])), RefusalKind::StaleEpoch);
    assert_eq!(system.run(ClusterCommand::EndMoves(1).into()), Outcome::Done);
    let nodes = vec![NodeId(7), NodeId(300)];
    let header: rows::MapHeader =
        rows::decode(Family::Registry, &system.machine.reader().registry_row(&row_keys::header()).unwrap()).unwrap();
    let header = rows::MapHeader { sets: vec![MetaSet { number: 2, nodes }], feature_level: 16, ..header };
    assert_golden("meta_header_16.hex", &[("header", rows::encode(&header))]);
}
