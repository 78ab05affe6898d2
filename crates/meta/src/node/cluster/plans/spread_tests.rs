//! Tests of how layout plans spread fragments over random racks, machines and disks, with random codes. Each plan is
//! checked by losing each machine in turn.

use super::draft::draft;
use plinth_protocol::NodeId;
use plinth_protocol::cluster::map::{ClusterMap, FEATURE_LEVEL, PlacementGroup, State};
use plinth_protocol::meta::PlanRequest;
use plinth_protocol::stripe::Code;
use plinth_state::cluster::exposure::{Loss, judge};
use plinth_state::cluster::sample_map::founded;
use plinth_state::cluster::{placement, replacement};
use proptest::collection::vec;
use proptest::prelude::*;

const DISKS_MAX: u64 = 5;

/// A cluster without placement groups. Each machine has a rack, and disks of these sizes in GiB.
fn cluster(machines: &[(u8, Vec<u64>)], code: Code) -> ClusterMap {
    let mut map = founded(machines.len() as u64, DISKS_MAX, Code::new(1, 0));
    let disks = std::mem::take(&mut map.disks);
    for ((node, disks), (rack, sizes)) in map.nodes.iter_mut().zip(disks.chunks(DISKS_MAX as usize)).zip(machines) {
        node.domain = format!("rack{rack}");
        for (mut disk, gib) in disks.iter().cloned().zip(sizes) {
            disk.size_bytes = gib << 30;
            map.disks.push(disk);
        }
    }
    ClusterMap { pgs: vec![], code, feature_level: FEATURE_LEVEL, ..map }
}

/// Adds the groups that earlier versions planned in one rack: each disk counted as a failure domain.
fn planned_by_disks(mut map: ClusterMap) -> ClusterMap {
    let mut candidates = placement::candidates(&map);
    candidates.iter_mut().for_each(|candidate| candidate.domain = candidate.disk.to_string());
    map.pgs = placement::plan_over(&map, candidates, map.code).unwrap().add;
    map
}

fn survives_each_machine<'a>(map: &ClusterMap, mut groups: impl Iterator<Item = &'a PlacementGroup>) -> bool {
    let left = |pg: &PlacementGroup, lost: NodeId| {
        pg.disks.iter().filter(|disk| map.disk(**disk).unwrap().node != lost).count()
    };
    groups.all(|pg| map.nodes.iter().all(|node| left(pg, node.node) >= usize::from(pg.code.k)))
}

fn warns_of_a_machine(map: &ClusterMap, is_repacked: bool) -> bool {
    judge(map, is_repacked.then(Default::default)).is_some_and(|exposure| exposure.loss != Loss::Domain)
}

fn order_of(command: &str) -> PlanRequest {
    let code = command.split(' ').find_map(|word| word.parse().ok());
    let (rebalance, repack) = (command.contains("--rebalance"), command.contains("--repack"));
    PlanRequest { code, rebalance, repack, ..PlanRequest::default() }
}

proptest! {
    #![proptest_config(plinth_tests::seed::cases(128))]
    #[test]
    fn a_plan_survives_any_machine_whenever_a_table_can_and_warns_otherwise(
        machines in vec((0u8..6, vec(100u64..4_000, 1..=DISKS_MAX as usize)), 1..7),
        racks in 1u8..7, k in 1u8..7, m in 0u8..4,
    ) {
        let machines: Vec<_> = machines.into_iter().map(|(rack, disks)| (rack % racks, disks)).collect();
        let code = Code::new(k, m);
        let map = cluster(&machines, code);
        let can_survive = machines.iter().map(|(_, disks)| disks.len().min(m.into())).sum::<usize>() >= code.width();
        let request = PlanRequest { code: Some(code), ..PlanRequest::default() };
        match draft(&map, &request) {
            Err(failure) => prop_assert!(!can_survive, "{}", failure.text),
            Ok(plan) => {
                let after = plan.after;
                prop_assert!(!after.pgs.is_empty());
                for pg in &after.pgs {
                    prop_assert_eq!(std::collections::BTreeSet::from_iter(&pg.disks).len(), code.width());
                }
                prop_assert_eq!(survives_each_machine(&after, after.pgs.iter()), can_survive);
                prop_assert_eq!(warns_of_a_machine(&after, false), !can_survive);
                let again = draft(&after, &PlanRequest { rebalance: true, ..request }).unwrap().steps;
                prop_assert!(again.placement.is_none() && !again.rebalance, "a new layout needs no change");
            }
        }
    }
}

proptest! {
    #![proptest_config(plinth_tests::seed::cases(32))]
    #[test]
    fn the_plan_that_a_warning_names_mends_an_old_layout(
        machines in vec(vec(500u64..2_000, 2..=DISKS_MAX as usize), 2..5), k in 1u8..7, m in 0u8..4,
    ) {
        let machines: Vec<_> = machines.into_iter().map(|disks| (1, disks)).collect();
        let map = cluster(&machines, Code::new(k, m));
        prop_assume!(map.disks.len() >= map.code.width());
        let map = planned_by_disks(map);
        prop_assert_eq!(warns_of_a_machine(&map, false), !survives_each_machine(&map, map.pgs.iter()));
        if let Some(exposure) = judge(&map, None) {
            let request = order_of(&exposure.command.unwrap());
            let after = draft(&map, &request).unwrap().after;
            prop_assert!(survives_each_machine(&after, after.pgs.iter().filter(|pg| pg.code == after.code)));
            prop_assert_eq!(judge(&after, request.repack.then(Default::default)), None);
        }
    }
}

fn one_rack(machines: usize, disks: usize, code: Code) -> ClusterMap {
    let map = cluster(&vec![(1, vec![1_000; disks]); machines], code);
    draft(&map, &PlanRequest { code: Some(code), ..PlanRequest::default() }).unwrap().after
}

#[test]
fn disks_of_one_rack_get_even_shares() {
    let map = one_rack(3, 3, Code::new(4, 2));
    assert!(map.disks.iter().all(|disk| map.groups_of(disk.disk).abs_diff(100) <= 2));
}

#[test]
fn a_slot_of_a_lost_disk_stays_off_machines_that_have_their_part() {
    let mut map = one_rack(3, 3, Code::new(4, 2));
    map.disks[0].state = State::Failed;
    replacement::foresee(&mut map);
    assert_eq!(replacement::waiting(&map).count(), 0);
    assert!(survives_each_machine(&map, map.pgs.iter()));
}

#[test]
fn a_drain_that_would_make_a_machine_critical_is_refused() {
    let drain = PlanRequest { drain: vec!["s1".into()], ..PlanRequest::default() };
    assert!(draft(&one_rack(3, 4, Code::new(4, 2)), &drain).unwrap_err().text.contains("would find no disk"));
    let after = draft(&one_rack(4, 4, Code::new(4, 2)), &drain).unwrap().after;
    assert!(survives_each_machine(&after, after.pgs.iter()));
}

#[test]
fn a_code_that_two_racks_share_is_warned_of() {
    let machines: Vec<_> = (0..6).map(|number| (number % 2, vec![1_000])).collect();
    let request = PlanRequest { code: Some(Code::new(4, 2)), ..PlanRequest::default() };
    let after = draft(&cluster(&machines, Code::new(1, 1)), &request).unwrap().after;
    let exposure = judge(&after, None).unwrap();
    assert_eq!((exposure.loss, &*exposure.remedy()), (Loss::Domain, "plinth layout plan --code 2+2 --repack"));
}
