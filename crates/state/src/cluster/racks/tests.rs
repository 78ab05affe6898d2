//! Tests of machines and racks, and of the plans that follow a change of rack.

use super::*;
use crate::cluster::layout::arrange;
use crate::cluster::sample_map::{disk, founded, node};
use crate::cluster::{exposure, placement, rebalance, replacement};
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::LayoutRequest;
use plinth_protocol::stripe::Code;

/// Six machines of two disks in three racks.
fn three_racks(code: Code) -> ClusterMap {
    let mut map = founded(6, 2, code);
    map.nodes.iter_mut().for_each(|node| node.domain = format!("rack{}", node.node.0.div_ceil(2)));
    map.pgs.clear();
    map.pgs = placement::plan(&map, code).unwrap().add;
    map
}

fn join(map: &mut ClusterMap, id: u64) {
    map.nodes.push(node(id));
    map.disks.extend([disk(id, 0), disk(id, 1)]);
}

fn lay_out(map: &mut ClusterMap, code: Option<Code>) {
    let request = LayoutRequest { code, skip_down: false, less_redundancy: false, dry_run: false };
    let Some(change) = arrange(map, PoolId::DEFAULT, &request).unwrap().0 else { return };
    map.pgs.iter_mut().for_each(|pg| pg.closed = true);
    map.pgs.extend(change.add);
    map.code = change.code.unwrap_or(map.code);
}

fn names_of(nodes: Vec<&NodeRecord>) -> Vec<&str> {
    nodes.into_iter().map(|node| node.name.as_str()).collect()
}

fn beside(storage: u64, id: u64, name: &str, role: Role) -> NodeRecord {
    NodeRecord { node: NodeId(id), name: name.into(), domain: name.into(), roles: vec![role], ..node(storage) }
}

#[test]
fn a_machine_is_unnamed_only_where_others_share_racks() {
    assert!(unnamed(&founded(6, 1, Code::new(3, 2))).is_empty());
    let mut map = three_racks(Code::new(3, 2));
    assert!(are_shared(&map) && unnamed(&map).is_empty());
    join(&mut map, 7);
    map.nodes.extend([beside(7, 8, "m7", Role::Meta), beside(9, 9, "g9", Role::Gateway)]);
    assert_eq!(names_of(unnamed(&map)), ["s7"], "one node of a machine, and no gateway");
    assert!(unnamed_warning(&map).unwrap().ends_with("plinth node set-domain s7 RACK"));
    map.nodes[6].domain = "machine7".into();
    assert_eq!(names_of(unnamed(&map)), ["s7"], "the default of a cluster file");
    map.nodes[6].domain = "rack4".into();
    assert_eq!(names_of(unnamed(&map)), ["m7"]);
    map.nodes[7].state = State::Retired;
    assert_eq!(unnamed_warning(&map), None);
}

#[test]
fn the_nodes_of_one_machine_do_not_share_a_rack() {
    let mut map = founded(3, 1, Code::new(1, 2));
    map.nodes.push(NodeRecord { domain: "s1".into(), ..beside(1, 4, "m1", Role::Meta) });
    assert!(!are_shared(&map));
    assert_eq!(names_of(machine_of(&map, NodeId(4))), ["s1", "m1"]);
}

#[test]
fn gateways_that_share_a_domain_leave_no_other_machine_unnamed() {
    let mut map = founded(3, 1, Code::new(1, 2));
    map.nodes.extend([8, 9].map(|id| NodeRecord { domain: "edge".into(), ..beside(id, id, "g", Role::Gateway) }));
    assert!(!are_shared(&map) && unnamed(&map).is_empty());
}

#[test]
fn each_node_of_a_trial_cluster_stands_for_a_machine() {
    for host in ["127.0.0.1", "[::1]", "10.0.0.1"] {
        let mut map = founded(3, 1, Code::new(1, 2));
        map.nodes.iter_mut().for_each(|node| node.address = format!("{host}:700{}", node.node.0));
        assert_eq!(machines(&map).len(), 3, "{host}");
        map.nodes.push(node(9));
        assert_eq!(machines(&map).len(), if host == "10.0.0.1" { 2 } else { 4 }, "{host}");
    }
}

#[test]
fn names_that_differ_only_in_case_or_blanks_are_refused() {
    let known = BTreeSet::from(["rack1", "Hall A"]);
    for good in ["rack1", "rack2", "Hall A", "rack-1"] {
        assert_eq!(check_name(good, &known), Ok(()));
    }
    for similar in ["Rack1", "rack1 ", "rack 1", "halla"] {
        assert!(check_name(similar, &known).unwrap_err().contains("only in case or blanks"), "{similar}");
    }
    for bad in ["", " ", "Hall B", PLACEHOLDER, &"r".repeat(NAME_BYTES_MAX + 1)] {
        check_name(bad, &known).expect_err(bad);
    }
}

#[test]
fn a_rack_with_half_of_the_voters_is_needed() {
    assert_eq!(voter_majority(&["a", "b", "c"]), None);
    assert_eq!(voter_majority(&["a", "a", "b", "b", "c"]), None);
    assert_eq!(voter_majority(&["b", "a", "a"]), Some(("a", 2)));
    assert_eq!(voter_majority(&["a", "a", "b", "c"]), Some(("a", 2)));
}

#[test]
fn an_unnamed_machine_does_not_change_the_code() {
    let mut map = three_racks(Code::new(1, 2));
    join(&mut map, 7);
    let mut named = map.clone();
    lay_out(&mut map, None);
    assert_eq!(map.code, Code::new(1, 2));
    named.nodes[6].domain = "rack4".into();
    lay_out(&mut named, None);
    assert_eq!(named.code, Code::new(2, 2));
}

#[test]
fn a_rebalance_restores_the_protection_of_racks_after_a_correction() {
    for code in [Code::new(3, 2), Code::new(2, 2), Code::new(4, 2), Code::new(5, 4), Code::new(1, 2)] {
        let mut map = three_racks(code);
        join(&mut map, 7);
        lay_out(&mut map, None);
        map.nodes[6].domain = "rack1".into();
        assert!(code != Code::new(3, 2) || exposure::judge(&map, None).is_some());
        lay_out(&mut map, None);
        while let groups = rebalance::plan(&map).groups
            && !groups.is_empty()
        {
            for mut moved in groups {
                replacement::settle(&mut moved.moved);
                let known = map.pgs.iter_mut().find(|pg| pg.pg == moved.pg).unwrap();
                *known = moved;
            }
        }
        assert_eq!((map.code, exposure::judge(&map, None)), (code, None));
    }
}

#[test]
fn a_machine_that_a_code_needs_as_its_fourth_rack_can_be_drained_once_its_rack_is_named() {
    let mut map = three_racks(Code::new(1, 2));
    join(&mut map, 7);
    lay_out(&mut map, Some(Code::new(2, 2)));
    map.disks.iter_mut().for_each(|disk| disk.leaving = disk.node == NodeId(7));
    let is_emptied = |mut map: ClusterMap| {
        replacement::foresee(&mut map);
        map.pgs.iter().flat_map(|pg| &pg.disks).all(|disk| !map.disk(*disk).unwrap().leaving)
    };
    assert!(!is_emptied(map.clone()));
    map.nodes[6].domain = "rack1".into();
    assert!(is_emptied(map));
}
