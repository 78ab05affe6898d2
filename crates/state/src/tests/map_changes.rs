//! Tests of partial changes to the cluster map: compare-and-set of single placement groups, and the marking of single
//! slots as fully rebuilt (settled).

use super::moves::{learn_from, search};
use super::system::{disk, founding, map, node};
use super::*;
use crate::repair::rebuilt::Rebuilt;
use plinth_protocol::cluster::map::{FEATURE_LEVEL, MovedSlot, PlacementGroup, State};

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
