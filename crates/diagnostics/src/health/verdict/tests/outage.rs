//! Tests of the health verdict on clusters of racks: a rack that is down, narrow stripes, and a rack that is given up.

use super::*;
use crate::backup::agents::tests::agents_of_level;
use crate::jobs::waits::Waits;
use crate::repair::redundancy::Redundancy;
use plinth_protocol::JobId;
use plinth_protocol::meta::NarrowCount;

/// Three racks, each with one voter and a third of the storage nodes: rack3 has m3, s3, s6 and so on. g1 is in rack1.
fn racks(k: u8, m: u8) -> Scene {
    let mut scene = scene(u64::from(k + m), k, m);
    for node in &mut scene.map.nodes {
        let number: u64 = node.name[1..].parse().unwrap();
        node.domain = format!("rack{}", (number - 1) % 3 + 1);
    }
    scene
}

fn members(scene: &Scene, rack: &str) -> BTreeSet<NodeId> {
    scene.map.nodes.iter().filter(|node| node.domain == rack).map(|node| node.node).collect()
}

fn without_rack3(k: u8, m: u8) -> Scene {
    let mut scene = racks(k, m);
    for node in scene.map.nodes.iter_mut().filter(|node| node.domain == "rack3") {
        node.state = State::Down;
        scene.answers.insert(node.node, Err("connection refused".into()));
    }
    scene
}

fn with_rack3_given_up() -> Scene {
    let mut scene = without_rack3(4, 2);
    let lost = members(&scene, "rack3");
    for disk in scene.map.disks.iter_mut().filter(|disk| lost.contains(&disk.node)) {
        disk.state = State::Failed;
    }
    scene
}

fn reason(verdict: &Verdict, code: &str) -> Reason {
    let found = verdict.reasons.iter().find(|reason| reason.code == code);
    found.unwrap_or_else(|| panic!("no {code} in {:?}", verdict.reasons)).clone()
}

fn waits(collected: Collected<'_>) -> Waits<'_> {
    Waits { collected, retention_ms: 900_000, now_ms: 0 }
}

#[test]
fn a_rack_that_is_down_is_one_line_and_keeps_the_codes_of_its_nodes() {
    let scene = without_rack3(5, 4);
    let status = view::status(&scene.collected());
    let parts = status.reasons.iter().filter(|reason| reason.down_domain.as_deref() == Some("rack3"));
    assert_eq!(Vec::from_iter(parts.map(|reason| &*reason.code)), ["N204", "M108", "N201", "N201", "N201"]);
    let text = status.text();
    let lines = Vec::from_iter(text.lines());
    assert!(lines[1].starts_with("  WARN N204  rack3 is down, with 4 nodes and 3 disks"), "{text}");
    assert_eq!(lines[2].trim(), "nodes: m3, s3, s6, s9 (M108, N201)");
    assert!(!text.contains("node s3") && text.contains("DOMAINS    rack3 is down; "), "{text}");
}

#[test]
fn a_rack_with_a_node_that_serves_is_not_down() {
    let mut scene = racks(5, 4);
    scene.down(&["s3", "s6", "s9"]);
    let verdict = scene.verdict();
    assert!(verdict.down_domains.is_empty() && verdict.reasons.iter().all(|reason| reason.down_domain.is_none()));
}

#[test]
fn a_command_quotes_the_name_of_a_rack() {
    let mut scene = without_rack3(4, 2);
    for node in scene.map.nodes.iter_mut().filter(|node| node.domain == "rack3") {
        node.domain = "row 3".into();
    }
    assert!(reason(&scene.verdict(), "N204").text.ends_with("plinth disk replace --domain 'row 3'"));
}

#[test]
fn writes_go_on_without_a_rack_and_their_cost_is_told() {
    for (k, m, cost) in
        [(5, 4, "3.4 bytes per byte instead of 1.8, on 6 of the 9"), (4, 2, "2.0 bytes per byte instead of 1.5")]
    {
        let verdict = without_rack3(k, m).verdict();
        assert!(verdict.writes() && reason(&verdict, "L404").text.contains(cost), "{:?}", verdict.reasons);
        let whole = racks(k, m);
        assert_eq!((whole.verdict().health(), needed_domains(&whole.collected())), ("OK", vec![]));
        assert_eq!(stop_together(&whole.collected(), &members(&whole, "rack3")).stops, []);
        let disks = plinth_state::cluster::layout::expected_candidates(&whole.map);
        assert_eq!(planned_writes_warning(&disks, whole.map.code), None);
    }
}

#[test]
fn a_code_that_can_not_skip_a_third_of_its_slots_needs_every_rack() {
    let whole = racks(2, 4);
    assert!(needed_domains(&whole.collected())[0].text.contains("rack1: code 2+4 needs 5 disks"));
    let disks = plinth_state::cluster::layout::expected_candidates(&whole.map);
    assert!(planned_writes_warning(&disks, whole.map.code).unwrap().contains("needs 5 of its 6 disks"));
    assert!(!without_rack3(2, 4).verdict().writes());
}

#[test]
fn a_plan_warns_if_small_racks_can_not_make_up_for_the_large_one() {
    for (k, m, rack_count) in [(2, 2, 3), (1, 2, 2)] {
        let mut disks = plinth_state::cluster::layout::expected_candidates(&racks(k, m).map);
        for (number, disk) in disks.iter_mut().enumerate() {
            disk.domain = format!("rack{}", number % rack_count);
        }
        assert!(planned_writes_warning(&disks, Code::new(k, m)).is_some(), "{k}+{m}");
    }
}

#[test]
fn a_plan_warns_if_a_large_rack_gets_the_most_slots_of_every_group() {
    let is_warned_of = |sizes: &[usize], code| {
        let mut disks = plinth_state::cluster::layout::expected_candidates(&racks(5, 4).map);
        let names = sizes.iter().enumerate().flat_map(|(rack, size)| vec![format!("rack{rack}"); *size]);
        disks.truncate(sizes.iter().sum());
        disks.iter_mut().zip(names).for_each(|(disk, name)| disk.domain = name);
        planned_writes_warning(&disks, code).is_some()
    };
    assert!(is_warned_of(&[2, 1, 1], Code::new(1, 1)) && is_warned_of(&[4, 2, 2], Code::new(2, 2)));
    assert!(!is_warned_of(&[1, 1, 1], Code::new(1, 1)) && !is_warned_of(&[2, 2, 2], Code::new(2, 2)));
}

#[test]
fn a_pool_within_one_rack_needs_that_rack() {
    let mut scene = racks(5, 4);
    let rack1 = members(&scene, "rack1");
    scene.map.disks.iter_mut().filter(|disk| rack1.contains(&disk.node)).for_each(|disk| disk.pool = PoolId(1));
    assert_eq!(pools_in_one_domain(&scene.map), [], "it has no placement groups yet");
    scene.map.pgs[0].pool = PoolId(1);
    assert!(pools_in_one_domain(&scene.map)[0].text.contains("in the failure domain rack1"));
}

#[test]
fn the_line_about_domains_tells_of_the_gateways_rack_and_promises_nothing_beside_a_full_disk() {
    let mut scene = racks(5, 4);
    assert!(view::status(&scene.collected()).text().contains("failure domain, but no gateway is outside rack1\n"));
    scene.map.disks[0].used_bytes = Some(850);
    scene.shards[0].fill_ins = 1;
    assert!(!view::status(&scene.collected()).text().contains("writes go on without"));
    let told = waits(scene.collected()).of(&JobRow::standing(JobId(1)).unwrap());
    assert!(told.iter().any(|wait| wait.starts_with("room on full disks")), "{told:?}");
}

#[test]
fn widening_waits_for_the_parity_of_an_earlier_code() {
    let mut scene = racks(5, 4);
    scene.shards[0].narrow = Some(NarrowCount { rows: 7, bytes: 2 << 20 });
    scene.map.code = Code::new(4, 2);
    let told = waits(scene.collected()).of_widening();
    assert!(told.iter().any(|wait| wait.ends_with("plinth layout plan --code 5+4 --apply")), "{told:?}");
}

#[test]
fn full_disks_are_never_skipped() {
    let mut scene = racks(5, 4);
    scene.map.disks[..2].iter_mut().for_each(|disk| disk.used_bytes = Some(850));
    assert!(!scene.verdict().writes());
    let mut scene = without_rack3(5, 4);
    assert!(stops(&scene, "s2").0.is_empty(), "a fourth slot is skipped");
    scene.map.disks[0].used_bytes = Some(850);
    assert!(!scene.verdict().writes(), "narrow stripes leave the reserve of a full disk to widening");
}

#[test]
fn narrow_stripes_need_the_feature_level() {
    let mut scene = without_rack3(4, 2);
    scene.map.feature_level = Feature::NarrowStripes.level() - 1;
    let text = reason(&scene.verdict(), "S203").text;
    assert!(text.contains("except for some small ones") && text.ends_with("the upgrade is not finalized"), "{text}");
    assert!(needed_domains(&scene.collected())[0].remedy.ends_with("plinth upgrade finalize"));
}

#[test]
fn an_old_backup_agent_is_named_where_it_prevents_narrow_stripes() {
    let old = agents_of_level(None);
    let whole = racks(5, 4);
    let collected = Collected { backups: &old, ..whole.collected() };
    let warning = reason(&judge(&collected), "B807");
    assert!(warning.text.contains("vault") && warning.next.ends_with("plinth backup create"));
    assert!(needed_domains(&collected)[0].text.contains("vault"));
    assert_eq!(stop_together(&collected, &members(&whole, "rack3")).stops[0].0, "writes");
    let outage = without_rack3(5, 4);
    assert!(reason(&judge(&Collected { backups: &old, ..outage.collected() }), "S203").text.contains("vault"));
    assert_eq!(judge(&Collected { backups: &old, ..racks(1, 2).collected() }).health(), "OK");
    let new = agents_of_level(Some(Feature::NarrowStripes.level()));
    assert_eq!(judge(&Collected { backups: &new, ..whole.collected() }).health(), "OK");
}

#[test]
fn the_line_of_domains_never_says_that_writes_go_on_while_they_have_stopped() {
    let mut scene = racks(1, 2);
    scene.down(&["s1", "s2"]);
    let text = view::status(&scene.collected()).text();
    assert!(text.contains("writes NO") && !text.contains("writes go on"), "{text}");
}

#[test]
fn a_rack_with_most_voters_is_needed_for_reads_too() {
    let mut scene = racks(1, 2);
    scene.record("m2").domain = "rack1".into();
    let [needed] = &needed_domains(&scene.collected())[..] else { panic!("one domain is needed") };
    assert!(needed.text.starts_with("reads and writes stop without the failure domain rack1"));
    assert!(needed.remedy.ends_with("plinth raft add NODE && plinth raft remove m2"), "{needed:?}");
}

#[test]
fn reads_work_partly_while_stripes_are_unreadable() {
    let scene = without_rack3(4, 2);
    for (lost, words) in [(0, "reads yes, writes yes"), (13, "reads PARTLY, writes yes")] {
        let stripes = Redundancy { lost, complete: true, ..Redundancy::default() };
        let status = view::status(&Collected { stripes: Some(&stripes), ..scene.collected() });
        assert!(status.reads && status.reads_partly == (lost > 0) && status.text().contains(words));
    }
}

#[test]
fn the_widening_queue_is_no_warning_and_says_what_it_waits_for() {
    let narrow = Some(NarrowCount { rows: 7, bytes: 2 << 20 });
    let mut whole = racks(5, 4);
    whole.shards[0].narrow = narrow;
    let status = view::status(&whole.collected());
    assert_eq!((status.health, status.narrow_objects, status.narrow_bytes), ("OK", 7, 2 << 20));
    assert!(status.text().contains("WIDENING   7 objects and parts of 2.0 MiB"));
    assert!(waits(whole.collected()).of_widening().is_empty());
    let mut outage = without_rack3(5, 4);
    assert!(waits(outage.collected()).of_widening().is_empty());
    outage.shards[0].narrow = narrow;
    assert!(waits(outage.collected()).of_widening()[0].ends_with("rack3 is down"));
}

#[test]
fn repair_says_that_it_waits_for_a_machine_although_no_shard_has_counted_a_loss() {
    let scene = with_rack3_given_up();
    let stripes = Redundancy { lacking: [(2, 448)].into(), complete: true, ..Redundancy::default() };
    let told =
        waits(Collected { stripes: Some(&stripes), ..scene.collected() }).of(&JobRow::standing(JobId(1)).unwrap());
    let expected = "a machine in the failure domain rack3 or in a new one, to take the place of s3/d0, s6/d0 in 1 \
                    placement groups (448 stripes lack fragments): plinth cluster token create --roles storage";
    assert_eq!(told, [expected]);
}

#[test]
fn advice_leads_through_the_replacement_of_a_rack_and_never_to_its_start() {
    let mut scene = with_rack3_given_up();
    let verdict = scene.verdict();
    assert!(verdict.reasons.iter().all(|reason| !reason.next.contains("start")), "{:?}", verdict.reasons);
    assert_eq!(reason(&verdict, "N204").next, "plinth cluster token create --roles storage");
    assert_eq!(reason(&verdict, "M108").next, "plinth cluster token create --roles meta");
    scene.map.nodes.push(NodeRecord { domain: "rack4".into(), ..node(4, "m4".into(), Role::Meta) });
    assert_eq!(reason(&scene.verdict(), "M108").next, "plinth raft add m4 && plinth raft remove m3");
    scene.map.voters.pop();
    scene.map.shards[0].voters.pop();
    scene.map.pgs.clear();
    assert_eq!(reason(&scene.verdict(), "N204").next, "plinth node remove m3 s3 s6");
}

#[test]
fn a_rack_that_returns_with_its_disks_given_up_is_taken_back_by_one_command() {
    let mut scene = with_rack3_given_up();
    scene.map.nodes.iter_mut().for_each(|node| node.state = State::Up);
    scene.answers = racks(4, 2).answers;
    assert_eq!(reason(&scene.verdict(), "D201").next, "plinth disk return --domain rack3");
}

#[test]
fn a_machine_without_a_rack_is_a_warning_with_its_command() {
    let mut scene = racks(4, 2);
    scene.map.nodes.push(node(17, "s7".into(), Role::Storage));
    assert_eq!(reason(&scene.verdict(), "L405").next, "plinth node set-domain s7 RACK");
}

#[test]
fn racks_whose_names_look_alike_are_a_warning() {
    let mut scene = racks(4, 2);
    for (old, new) in [("rack1", "T\u{1ee7} 1"), ("rack2", "Tu\u{309} 1")] {
        scene.map.nodes.iter_mut().filter(|node| node.domain == old).for_each(|node| node.domain = new.into());
    }
    assert!(reason(&scene.verdict(), "L406").text.contains("look alike"));
}
