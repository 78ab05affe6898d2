//! Tests of the estimates of a lost disk's rebuild time, and of the resulting durability.

use super::*;
use plinth_protocol::meta::{JobChange, JobKind, JobRate, NodeReport};
use plinth_protocol::{ClusterId, Epoch, HybridTime, Incarnation, NodeId};
use plinth_state::cluster::placement;

const GIVEN: Circumstances = Circumstances {
    failures_per_year: 0.016,
    notice: None,
    new_disk: Duration::from_secs(3 * 24 * 3_600),
    repair_rate: Some(256 << 20),
    object_bytes: None,
};

/// Nodes that are storage node and gateway, each with a disk of 2 TiB that holds 1 GiB for each number of its own.
fn cluster(nodes: u64, code: Code) -> ClusterMap {
    let node = |id| NodeRecord {
        node: NodeId(id),
        name: format!("s{id}"),
        roles: vec![Role::Storage, Role::Gateway],
        address: String::new(),
        incarnation: Incarnation(1),
        state: State::Up,
        domain: format!("s{id}"),
        version: None,
        public_key: None,
    };
    let disk = |id: u64| DiskRecord {
        disk: DiskId(id.into()),
        node: NodeId(id),
        incarnation: Incarnation(1),
        state: State::Up,
        name: format!("s{id}/d0"),
        size_bytes: 2 << 40,
        used_bytes: Some(id << 30),
        quarantined: None,
        write_stop_bytes: None,
        leaving: false,
        marks: vec![],
        class: None,
        pool: Default::default(),
    };
    let mut map = ClusterMap {
        cluster: ClusterId(1),
        epoch: Epoch(1),
        nodes: (1..=nodes).map(node).collect(),
        disks: (1..=nodes).map(disk).collect(),
        code,
        fragment_bytes_max: 1 << 20,
        name: "test".into(),
        feature_level: 3,
        ..ClusterMap::empty()
    };
    map.pgs = placement::plan(&map, code).unwrap().add;
    map
}

fn answer(node: u64, bytes: u64, busy_ms: u64) -> (NodeId, Result<NodeReport, String>) {
    let (voters, refused_by, reasons) = (vec![], vec![], vec![]);
    let repaired = Some(Repaired { bytes, busy_ms });
    (
        NodeId(node),
        Ok(NodeReport {
            node: NodeId(node),
            map: None,
            raft: None,
            voters,
            refused_by,
            reasons,
            repaired,
            pace: None,
            kms: None,
            stalled_disks: vec![],
        }),
    )
}

fn repair(rate: Option<u64>, state: JobState) -> JobRow {
    let set = JobChange { by: String::new(), at: HybridTime(0), reason: String::new() };
    let rate = rate.map(|bytes| JobRate { bytes, set: set.clone() });
    JobRow { rate, state, ..JobRow::new(JobKind::Repair.standing_id().unwrap(), JobKind::Repair, set) }
}

fn found(map: &ClusterMap, given: &Circumstances) -> DurabilityView {
    foresee(map, &Answers::new(), None, given).unwrap()
}

#[test]
fn the_speed_is_what_was_measured_unless_a_limit_is_lower() {
    let map = cluster(6, Code::new(3, 2));
    let few = Answers::from([answer(1, 1 << 20, 1), (NodeId(2), Err("silent".into()))]);
    let mut many = Answers::from([answer(1, 1 << 30, 10_000), answer(2, 2 << 30, 10_000)]);
    many.insert(NodeId(3), Err("silent".into()));
    let find = |answers: &Answers, limit| Speed::find(&map, answers, Some(&repair(limit, JobState::Running)), None);
    assert_eq!(find(&few, None), Speed::Assumed(ASSUMED_RATE), "a megabyte tells nothing");
    let measured = (1 << 30) / 10 + (2 << 30) / 10;
    assert_eq!(find(&many, None), Speed::Measured(measured));
    // Six gateways, each of which may repair whole stripes of three data fragments.
    assert_eq!(find(&many, Some(30 << 20)), Speed::Limited(60 << 20));
    assert_eq!(find(&few, Some(15 << 20)), Speed::Limited(30 << 20));
    assert_eq!(find(&many, Some(1 << 40)), Speed::Measured(measured));
    assert_eq!(Speed::find(&map, &many, None, Some(7)), Speed::Given(7));
}

#[test]
fn a_rebuild_takes_as_long_as_its_bytes_and_costs_nines() {
    let found = found(&cluster(8, Code::new(4, 2)), &GIVEN);
    let told: Vec<(&str, u64)> = found.items.iter().map(|item| (item.disk.as_str(), item.rebuild_seconds)).collect();
    assert_eq!(told, [("s8/d0 as it is now", 32), ("a full disk", 6_963), ("any 1 TiB", 4_096)]);
    let nines: Vec<f64> = found.items.iter().map(|item| item.nines).collect();
    assert!(nines[0] > nines[2] && nines[2] > nines[1] && nines[1] > 9.0, "{nines:?}");
    assert_eq!((found.repair_rate_source, found.notice_seconds), ("given", 3_600));
}

#[test]
fn a_cluster_without_a_spare_domain_waits_for_a_new_disk() {
    let (spare, none) = (found(&cluster(6, Code::new(3, 2)), &GIVEN), found(&cluster(5, Code::new(3, 2)), &GIVEN));
    assert_eq!((spare.new_disk_seconds, none.new_disk_seconds), (None, Some(3 * 24 * 3_600)));
    assert!(spare.items[0].nines > none.items[0].nines + 3.0, "{spare:?} {none:?}");
}

#[test]
fn each_code_in_use_is_told_apart() {
    let mut map = cluster(8, Code::new(4, 2));
    let older = placement::plan(&map, Code::new(1, 2)).unwrap().add;
    map.pgs.extend(older);
    let found = found(&map, &GIVEN);
    let codes: Vec<&str> = found.items.iter().map(|item| item.code.as_str()).collect();
    assert_eq!(codes, ["1+2", "4+2", "1+2", "4+2", "1+2", "4+2"]);
    assert!(found.items[0].nines > found.items[1].nines);
}

#[test]
fn people_are_told_where_the_figures_come_from() {
    let (map, paused) = (cluster(5, Code::new(3, 2)), repair(None, JobState::Paused));
    let given = Circumstances { repair_rate: None, ..GIVEN };
    let found = foresee(&map, &Answers::new(), Some(&paused), &given).unwrap();
    assert_eq!(
        found.text(),
        "REPAIR  writes 50.0 MiB/s, assumed, since no gateway has repaired enough yet to measure it\n        \
         It is paused: nothing is rebuilt before plinth job resume repair\n\
         DRIVES  could rebuild a full disk in about 54 min without clients and 5 h beside them, for 667490 fragments\n        \
         This is an estimate for objects of 16.0 MiB, an assumed size; the table does not use it\n\
         DISKS   1.60 % fail in a year; a failed one is declared lost after 60 min\n        \
         The others can't take over all of s5/d0: it waits 3 days for a new disk\n"
    );
    let cells = found.items[2].cells();
    assert_eq!(cells[..4], ["any 1 TiB", "1.0 TiB", "6 h", "3+2"]);
    assert!(cells[5].starts_with("once in ") && cells[5].ends_with(" years"), "{cells:?}");
    let spans = [119, 120, 7_199, 7_200, 172_799, 172_800].map(span_text);
    assert_eq!(spans, ["119 s", "2 min", "120 min", "2 h", "48 h", "2 days"]);
}

#[test]
fn what_makes_no_sense_is_refused() {
    let map = cluster(6, Code::new(3, 2));
    let refused = |map: &ClusterMap, given: &Circumstances| foresee(map, &Answers::new(), None, given).unwrap_err();
    let slow = refused(&map, &Circumstances { repair_rate: Some(1_024), ..GIVEN }).to_string();
    assert!(slow.starts_with("a full disk: a lost disk's data would be missing for "), "{slow}");
    assert_eq!(refused(&ClusterMap { pgs: vec![], ..map.clone() }, &GIVEN), DiskLossError::Empty);
    assert_eq!(refused(&ClusterMap { disks: vec![], ..map }, &GIVEN), DiskLossError::Empty);
}
