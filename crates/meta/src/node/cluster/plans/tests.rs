//! Tests of the steps that layout requests result in, and of the changes that make a plan stale.

use super::draft::draft;
use plinth_protocol::cluster::map::{ClusterMap, FEATURE_LEVEL, State};
use plinth_protocol::meta::{PlanRequest, PlanSteps};
use plinth_protocol::stripe::Code;
use plinth_state::cluster::sample_map::founded;

/// Six nodes with so many GiB on a disk of 1 TiB each, and some empty ones that have joined since.
fn cluster(used_gib: u64, joined: u64) -> ClusterMap {
    let code = Code::new(3, 2);
    let mut map =
        ClusterMap { feature_level: FEATURE_LEVEL, pgs: founded(6, 1, code).pgs, ..founded(6 + joined, 1, code) };
    map.disks[..6].iter_mut().for_each(|disk| disk.used_bytes = Some(used_gib << 30));
    map
}

fn drain(names: &[&str]) -> PlanRequest {
    PlanRequest { drain: names.iter().map(|name| (*name).into()).collect(), ..PlanRequest::default() }
}

fn repack(k: u8, m: u8) -> PlanRequest {
    PlanRequest { code: Some(Code::new(k, m)), repack: true, less_redundancy: true, ..PlanRequest::default() }
}

#[track_caller]
fn assert_after(map: &ClusterMap, request: &PlanRequest, gib: &[u64]) {
    let nodes = draft(map, request).unwrap().forecast.nodes;
    let after: Vec<u64> = nodes.iter().map(|node| (node.before + node.incoming - node.outgoing) >> 30).collect();
    assert!(
        after.len() == gib.len() && after.iter().zip(gib).all(|(is, wanted)| is.abs_diff(*wanted) <= 12),
        "{after:?}"
    );
}

#[test]
fn a_plan_tells_what_each_node_will_hold() {
    assert_after(&cluster(300, 0), &drain(&["s1"]), &[0, 360, 360, 360, 360, 360]);
    assert_after(&cluster(800, 0), &repack(4, 2), &[720; 6]);
    assert_after(&cluster(300, 3), &PlanRequest { rebalance: true, ..PlanRequest::default() }, &[200; 9]);
    let all = PlanRequest { rebalance: true, repack: true, ..PlanRequest::default() };
    assert_eq!(draft(&cluster(300, 0), &all).unwrap().steps, PlanSteps::default(), "nothing to do");
}

#[test]
fn a_plan_that_does_not_fit_is_refused() {
    for (request, words) in [
        (drain(&["s1"]), "would hold about"),
        (repack(2, 2), "would hold about"),
        (drain(&["s1", "s2"]), "would find no disk"),
        (repack(5, 2), "needs 7 failure domains"),
        (repack(5, 1), "never lowers redundancy"),
    ] {
        let text = draft(&cluster(800, 0), &request).unwrap_err().text;
        assert!(text.contains(words), "{text}");
    }
}

#[test]
fn only_a_disk_that_is_down_and_can_be_rebuilt_is_replaced() {
    let (mut map, request) = (cluster(300, 0), PlanRequest { replace: vec!["s1/d0".into()], ..PlanRequest::default() });
    assert!(draft(&map, &request).unwrap_err().text.contains("serves"));
    map.disks[0].state = State::Down;
    assert_eq!(draft(&map, &request).unwrap().forecast.losses_borne, 1);
    map.disks[1..3].iter_mut().for_each(|disk| disk.state = State::Down);
    assert!(draft(&map, &request).unwrap_err().text.contains("too few other disks"));
}

#[test]
fn a_plan_rests_on_the_layout_and_not_on_statistics() {
    let basis = |change: fn(&mut ClusterMap)| {
        let mut map = cluster(300, 1);
        change(&mut map);
        draft(&map, &repack(4, 2)).unwrap().basis
    };
    let first = basis(|_| ());
    assert_eq!(first, basis(|map| map.epoch.0 += 9));
    assert_eq!(first, basis(|map| *map = cluster(400, 1)));
    assert_eq!(first, basis(|map| map.disks[0].size_bytes -= 1 << 30));
    assert_eq!(first, basis(|map| map.nodes[0].state = State::Down));
    assert_ne!(first, basis(|map| *map = cluster(300, 2)));
    assert_ne!(first, basis(|map| map.disks[0].state = State::Failed));
    assert_ne!(first, basis(|map| map.pgs[0].disks[0] = map.disks[6].disk));
}
