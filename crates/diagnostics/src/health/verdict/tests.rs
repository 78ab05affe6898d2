//! Tests of the health verdict on clusters with faults, and the fixture that those tests share.

use super::*;
use crate::health::view;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::cluster::map::{ShardRecord, ShardStart};
use plinth_protocol::meta::{NodeReason, RaftStatus, Recovery};
use plinth_protocol::stripe::MATRIX_VANDERMONDE;
use plinth_protocol::{BucketId, ClusterId, DiskId, Epoch, Incarnation, PgId, WriterId};

mod admission;
mod margins;
mod outage;
mod states;

const SHARD: GroupId = GroupId(1);

/// A cluster and what was heard of it; tests hurt it and look at the verdict.
struct Scene {
    map: ClusterMap,
    answers: Answers,
    shards: Vec<ShardStat>,
    confirmed: bool,
}

fn node(id: u64, name: String, role: Role) -> NodeRecord {
    NodeRecord {
        node: NodeId(id),
        domain: name.clone(),
        name,
        roles: vec![role],
        address: format!("host{id}:7000"),
        incarnation: Incarnation(1),
        state: State::Up,
        version: None,
        public_key: None,
    }
}

fn disk(id: u64) -> DiskRecord {
    DiskRecord {
        disk: DiskId(u128::from(id)),
        node: NodeId(id),
        incarnation: Incarnation(1),
        state: State::Up,
        name: format!("s{}/d0", id - 10),
        size_bytes: 1_000,
        used_bytes: Some(100),
        quarantined: None,
        write_stop_bytes: None,
        leaving: false,
        marks: vec![],
        class: None,
        pool: Default::default(),
    }
}

/// All lists of `width` disks out of `count`, so that what holds for a large table holds here.
fn groups(count: u64, code: Code) -> Vec<PlacementGroup> {
    let lists = (0..1u64 << count).filter(|bits| bits.count_ones() as usize == code.width());
    let disks = |bits: u64| (0..count).filter(|at| bits >> at & 1 == 1).map(|at| DiskId(u128::from(11 + at))).collect();
    let group = |(at, bits): (usize, u64)| PlacementGroup {
        pg: PgId(at as u32),
        generation: 1,
        code,
        disks: disks(bits),
        closed: false,
        moved: vec![],
        pool: Default::default(),
    };
    lists.enumerate().map(group).collect()
}

/// m1 to m3 (leader m1), s1 to s`storage`, g1.
fn scene(storage: u64, k: u8, m: u8) -> Scene {
    let code = Code { matrix: MATRIX_VANDERMONDE, k, m };
    let metas = (1..=3).map(|id| node(id, format!("m{id}"), Role::Meta));
    let stores = (1..=storage).map(|id| node(10 + id, format!("s{id}"), Role::Storage));
    let voters: Vec<NodeId> = (1..=3).map(NodeId).collect();
    let start = ShardStart { bucket: BucketId(0), key: String::new() };
    let map = ClusterMap {
        cluster: ClusterId(1),
        epoch: Epoch(5),
        nodes: metas.chain(stores).chain([node(30, "g1".into(), Role::Gateway)]).collect(),
        disks: (11..=10 + storage).map(disk).collect(),
        pgs: groups(storage, code),
        shards: vec![ShardRecord {
            group: SHARD,
            start,
            voters: voters.clone(),
            parent: None,
            split: None,
            set: None,
            moving: None,
        }],
        code,
        fragment_bytes_max: 1,
        name: "test".into(),
        voters,
        feature_level: FEATURE_LEVEL,
        ..ClusterMap::empty()
    };
    let answers = map.nodes.iter().map(|node| (node.node, Ok(report(node.node)))).collect();
    let stat = ShardStat {
        damaged: None,
        damaged_lost: None,
        objects: 1,
        object_bytes: 1,
        uploads: 0,
        deferred_deletes: 0,
        fill_ins: 0,
        fence: WriterId(0),
        buckets: vec![],
        discards: None,
        expiry_held_ms: None,
        exposed: None,
        lost: None,
        moves: None,
        away: None,
        unsettled: None,
        leftovers: None,
        recovered: None,
        condemned: None,
        index: None,
        offsets: Vec::new(),
        trimmed: None,
        incomplete_snapshots: Vec::new(),
        narrow: None,
        wrong_index: None,
        unchecked_recovery_ms: None,
        gaps: Vec::new(),
        offset_ms: None,
        packs: None,
    };
    Scene { map, answers, shards: vec![stat], confirmed: true }
}

fn report(id: NodeId) -> NodeReport {
    let group = |group| RaftGroupStatus {
        group,
        leader: Some(NodeId(1)),
        term: 1,
        last_log: 1,
        applied: 1,
        voters: (1..=3).map(NodeId).collect(),
        learners: vec![],
        matched: vec![],
        stopped: None,
        condition: None,
        is_shortage: None,
    };
    let is_meta = id.0 <= 3;
    let raft = is_meta.then(|| RaftStatus { groups: vec![group(GROUP_SYSTEM), group(SHARD)], copies: Vec::new() });
    let sight = |node: u64| VoterSight { node: NodeId(node), heard_ms: Some(100), refused: None, lag_ms: None };
    let voters = if id == NodeId(1) { vec![sight(2), sight(3)] } else { vec![] };
    NodeReport {
        node: id,
        map: None,
        raft,
        voters,
        refused_by: vec![],
        reasons: vec![],
        repaired: None,
        pace: None,
        kms: None,
        stalled_disks: vec![],
    }
}

impl Scene {
    fn collected(&self) -> Collected<'_> {
        let shards = self.confirmed.then_some(&self.shards[..]);
        let Scene { map, confirmed, answers, .. } = self;
        Collected {
            map,
            confirmed: *confirmed,
            answers,
            shards,
            jobs: &[],
            backlogs: &[],
            backups: &[],
            restores: &[],
            replication: &[],
            site: None,
            demo: false,
            stripes: None,
        }
    }

    fn verdict(&self) -> Verdict {
        judge(&self.collected())
    }

    fn record(&mut self, name: &str) -> &mut NodeRecord {
        self.map.nodes.iter_mut().find(|node| node.name == name).unwrap()
    }

    fn report(&mut self, name: &str) -> &mut NodeReport {
        let node = self.record(name).node;
        self.answers.get_mut(&node).unwrap().as_mut().unwrap()
    }

    /// A process that has ended: nobody answers, group 0 may know.
    fn kill(&mut self, name: &str) {
        let node = self.record(name).node;
        self.answers.insert(node, Err("connection refused".into()));
    }

    fn state(&mut self, name: &str, state: State) {
        self.record(name).state = state;
    }

    fn down(&mut self, names: &[&str]) {
        names.iter().for_each(|name| self.state(name, State::Down));
    }

    fn leader_sees(&mut self, voter: u64, heard_ms: Option<u64>, refused: Option<&str>) {
        let sights = &mut self.report("m1").voters;
        let sight = sights.iter_mut().find(|sight| sight.node == NodeId(voter)).unwrap();
        (sight.heard_ms, sight.refused) = (heard_ms, refused.map(str::to_owned));
    }
}

fn codes(verdict: &Verdict) -> Vec<&str> {
    verdict.reasons.iter().map(|reason| reason.code.as_str()).collect()
}

/// Returns what would stop with a node, and why, as `node list` shows it.
fn stops(scene: &Scene, name: &str) -> (Vec<&'static str>, String) {
    let view = view::nodes(&scene.collected()).into_iter().find(|view| view.name == name).unwrap();
    assert_eq!(view.safe_to_stop, view.stops.is_empty());
    (view.stops, view.reason)
}

#[test]
fn a_voter_or_a_disk_counts_only_while_its_drive_finishes_writes() {
    let mut scene = scene(6, 4, 2);
    let stall = NodeReason { code: "M119".into(), text: "stalled".into(), next: "plinth explain M119".into() };
    scene.report("m1").reasons.push(stall.clone());
    let verdict = scene.verdict();
    assert_eq!((codes(&verdict), verdict.metadata.can_lose, verdict.writes()), (vec!["M119"], 0, true));
    assert!(stops(&scene, "m2").1.contains("the drive of m1 is stalled") && stops(&scene, "m1").0.is_empty());
    scene.report("m2").reasons.push(stall);
    assert_eq!((scene.verdict().health(), scene.verdict().writes()), ("CRITICAL", false));

    let disk = scene.map.disks[0].clone();
    scene.answers.insert(disk.node, Ok(NodeReport { stalled_disks: vec![disk.disk], ..report(disk.node) }));
    assert_eq!(scene.collected().gone_disks(), BTreeSet::from([disk.disk]));
}

type Hurt = fn(&mut Scene);

/// What was done, to what, and what must be said: health, codes, voters that take part, how many more may be lost,
/// whether reads and writes work.
type Row = (&'static str, Hurt, &'static str, &'static [&'static str], (usize, usize), (bool, bool));

const WOUNDS: [Row; 18] = [
    ("nothing", |_| {}, "OK", &[], (3, 1), (true, true)),
    ("voter killed", |scene| scene.kill("m3"), "CRITICAL", &["M102", "M108"], (2, 0), (true, true)),
    (
        "voter that group 0 has as down and that was not asked",
        |scene| {
            scene.answers.clear();
            scene.state("m3", State::Down);
        },
        "CRITICAL",
        &["M102", "M108"],
        (2, 0),
        (true, true),
    ),
    (
        "voter rolled back: it runs, answers, follows, and is refused",
        |scene| scene.leader_sees(3, Some(100), Some("boot 3 is not newer than boot 3; it was rolled back")),
        "CRITICAL",
        &["M102", "M110"],
        (2, 0),
        (true, true),
    ),
    (
        "voter wiped, as it knows itself",
        |scene| scene.report("m3").refused_by = vec![(NodeId(1), "it was wiped".into())],
        "CRITICAL",
        &["M102", "M110"],
        (2, 0),
        (true, true),
    ),
    (
        "voter that its leader does not hear",
        |scene| scene.leader_sees(2, Some(9_000), None),
        "CRITICAL",
        &["M102", "M109"],
        (2, 0),
        (true, true),
    ),
    (
        "replica stopped",
        |scene| scene.report("m2").raft.as_mut().unwrap().groups[1].stopped = Some("no space".into()),
        "CRITICAL",
        &["M102", "M104"],
        (2, 0),
        (true, true),
    ),
    (
        "voter of one group of two",
        |scene| scene.report("m1").raft.as_mut().unwrap().groups[1].voters.truncate(2),
        "WARN",
        &["M107"],
        (2, 0),
        (true, true),
    ),
    (
        "majority lost",
        |scene| {
            scene.kill("m1");
            scene.kill("m2");
            scene.confirmed = false;
        },
        "CRITICAL",
        &["M106", "M102", "M108", "M108"],
        (1, 0),
        (false, false),
    ),
    ("a shard does not answer", |scene| scene.shards.clear(), "CRITICAL", &["M103"], (3, 1), (false, false)),
    ("storage node killed", |scene| scene.kill("s1"), "WARN", &["N201"], (3, 1), (true, true)),
    (
        "two of six storage nodes down",
        |scene| scene.down(&["s1", "s2"]),
        "WARN",
        &["N201", "N201", "R305"],
        (3, 1),
        (true, true),
    ),
    (
        "three of six storage nodes down",
        |scene| scene.down(&["s1", "s2", "s3"]),
        "CRITICAL",
        &["D202", "L404", "N201", "N201", "N201", "R305"],
        (3, 1),
        (true, true),
    ),
    (
        "four of six storage nodes down",
        |scene| scene.down(&["s1", "s2", "s3", "s4"]),
        "CRITICAL",
        &["D202", "S203", "N201", "N201", "N201", "N201", "R305"],
        (3, 1),
        (true, false),
    ),
    ("disk wiped", |scene| scene.map.disks[0].state = State::Down, "WARN", &["D201"], (3, 1), (true, true)),
    (
        "all disks full",
        |scene| scene.map.disks.iter_mut().for_each(|disk| disk.used_bytes = Some(850)),
        "CRITICAL",
        &["S203", "D204", "D204", "D204", "D204", "D204", "D204"],
        (3, 1),
        (true, false),
    ),
    ("only gateway down", |scene| scene.kill("g1"), "CRITICAL", &["G501", "N201"], (3, 1), (false, false)),
    (
        "no open placement group",
        |scene| scene.map.pgs.iter_mut().for_each(|pg| pg.closed = true),
        "CRITICAL",
        &["L401"],
        (3, 1),
        (true, false),
    ),
];

#[test]
fn every_wound_is_told_as_it_is() {
    for (what, hurt, health, expected, (voters_up, can_lose), (reads, writes)) in WOUNDS {
        let mut scene = scene(6, 3, 2);
        hurt(&mut scene);
        let verdict = scene.verdict();
        assert_eq!((verdict.health(), codes(&verdict)), (health, expected.to_vec()), "{what}: {:?}", verdict.reasons);
        let metadata = &verdict.metadata;
        assert_eq!((metadata.voters_up, metadata.can_lose), (voters_up, can_lose), "{what}");
        assert_eq!((verdict.reads(), verdict.writes()), (reads, writes), "{what}");
        let status = view::status(&scene.collected());
        assert_eq!((status.voters_up, status.can_lose, status.writes), (voters_up, can_lose, writes), "{what}");
        assert!(verdict.reasons.iter().all(|reason| !reason.next.is_empty()), "{what}: {:?}", verdict.reasons);
    }
}

#[test]
fn a_refused_voter_is_named_with_its_remedy_and_its_state() {
    let mut scene = scene(6, 3, 2);
    scene.leader_sees(3, Some(100), Some("it was rolled back"));
    let verdict = scene.verdict();
    let reason = verdict.reasons.iter().find(|reason| reason.code == "M110").unwrap();
    assert!(reason.text.contains("m3") && reason.text.contains("rolled back"), "{}", reason.text);
    assert_eq!(reason.next, "plinth raft remove m3 && plinth cluster token create --roles meta");
    assert_eq!(verdict.states[&NodeId(3)], "REFUSED");
    // The trial's outage: one more voter was stopped because three were counted.
    for name in ["m1", "m2"] {
        assert_eq!(stops(&scene, name).0, ["reads", "writes"], "{name}");
    }
    assert_eq!(stops(&scene, "m3").0, [""; 0], "it takes no part");
}

#[test]
fn safe_to_stop_answers_for_reads_writes_and_service() {
    let none: [&str; 0] = [];
    // Five nodes at 3+2, one down: without narrow stripes, writes need four.
    let mut five = scene(5, 3, 2);
    five.map.feature_level = Feature::NarrowStripes.level() - 1;
    assert_eq!(stops(&five, "s2").0, none);
    five.kill("s1");
    let (what, why) = stops(&five, "s2");
    assert_eq!(what, ["writes"], "{why}");
    assert!(why.contains("code 3+2 needs 4 disks"), "{why}");
    five.kill("s2");
    assert_eq!(stops(&five, "s3").0, ["reads", "writes"], "two of five would be left");
    assert_eq!(stops(&five, "s1").0, none, "it does not serve as it is");
    assert!(five.verdict().health() == "CRITICAL" && !five.verdict().writes());

    // Six nodes at 3+2: groups without the dead node remain.
    let mut six = scene(6, 3, 2);
    six.kill("s1");
    assert_eq!(stops(&six, "s2").0, none);
    assert_eq!(stops(&six, "g1"), (vec!["service"], "service stops: g1 is the only gateway that serves".into()));
    six.map.nodes.push(node(31, "g2".into(), Role::Gateway));
    assert_eq!(stops(&six, "g1").0, none);
    // A stripe that lacks a fragment bears one loss less.
    six.shards[0].fill_ins = 1;
    assert_eq!(stops(&six, "s2").0, ["reads"]);

    // A code that may lack no fragment, and a single node that is everything.
    assert_eq!(stops(&scene(3, 2, 1), "s1").0, ["writes"]);
    let mut single = scene(1, 1, 0);
    single.map.nodes.retain(|node| node.name == "s1");
    single.record("s1").roles = vec![Role::Meta, Role::Storage, Role::Gateway];
    single.map.voters = vec![NodeId(11)];
    single.map.shards[0].voters = vec![NodeId(11)];
    single.answers.clear();
    assert_eq!(single.verdict().health(), "OK");
    assert_eq!(stops(&single, "s1").0, ["reads", "writes", "reads", "writes", "service"]);
    assert!(stops(&single, "s1").1.contains("only metadata node"));
}

#[test]
fn write_quorums_are_never_below_one_more_than_reads_need() {
    for (k, m, expected) in [(3, 2, 4), (1, 2, 2), (2, 2, 3), (2, 1, 3), (1, 0, 1), (8, 3, 10)] {
        assert_eq!(write_quorum(Code::new(k, m)), expected, "{k}+{m}");
    }
}

#[test]
fn a_disk_that_no_group_uses_makes_no_object_unreadable() {
    let mut scene = scene(5, 3, 2);
    // Three nodes that joined and never started, beside two that are down.
    for id in 16..19 {
        let mut never = node(id, format!("s{}", id - 10), Role::Storage);
        never.state = State::Down;
        scene.map.nodes.push(never);
        scene.map.disks.push(DiskRecord { state: State::Down, ..disk(id) });
    }
    scene.state("s1", State::Down);
    scene.state("s2", State::Down);
    let verdict = scene.verdict();
    assert!(!codes(&verdict).contains(&"D202"), "{:?}", verdict.reasons);
    assert!(codes(&verdict).contains(&"L404"), "the two that are in groups are skipped");
}

#[test]
fn a_metadata_node_that_votes_nowhere_is_no_reason_to_worry() {
    let mut scene = scene(6, 3, 2);
    let never = node(4, "m4".into(), Role::Meta);
    scene.map.nodes.push(NodeRecord { state: State::Down, ..never });
    assert_eq!(scene.verdict().health(), "OK");
    assert_eq!(stops(&scene, "m4").0, [""; 0]);
}

#[test]
fn a_metadata_node_that_takes_part_in_no_group_yet_judges_by_the_map() {
    let mut scene = scene(6, 3, 2);
    let mut new = report(NodeId(2));
    new.raft.as_mut().unwrap().groups.clear();
    scene.answers = Answers::from([(NodeId(4), Ok(new))]);
    scene.map.nodes.push(node(4, "m4".into(), Role::Meta));
    assert_eq!(scene.verdict().health(), "OK");
}

#[test]
fn a_replica_that_comes_back_by_itself_is_told_once_and_without_a_restart() {
    let mut scene = scene(6, 3, 2);
    for group in &mut scene.report("m3").raft.as_mut().unwrap().groups {
        group.condition = Some("no room for growth: 5 MiB are free".into());
    }
    let verdict = scene.verdict();
    assert_eq!((verdict.metadata.voters_up, codes(&verdict)), (3, vec!["M105"]), "it takes part all the while");
    assert!(!verdict.reasons[0].text.contains("restarted") && verdict.writes());
    scene.report("m1").raft.as_mut().unwrap().groups[1].condition = Some("no room for growth".into());
    assert!(!scene.verdict().writes() && scene.verdict().reads(), "a leader refuses what grows");
    scene.report("m3").raft.as_mut().unwrap().groups[0].stopped = Some("corrupt".into());
    assert_eq!(scene.verdict().metadata.voters_up, 2, "it is being brought back");
}

#[test]
fn a_leader_without_room_stops_writes_however_its_condition_is_worded() {
    for (text, is_shortage, writes) in [
        ("the volume is nearly full", Some(true), false),
        ("there is no room for doubt: it is damaged", Some(false), true),
        // A node of release 0.4.0.
        ("no room for growth: 5 MiB are free", None, false),
    ] {
        let mut scene = scene(6, 3, 2);
        let group = &mut scene.report("m1").raft.as_mut().unwrap().groups[1];
        group.condition = Some(text.into());
        group.is_shortage = is_shortage;
        assert_eq!(codes(&scene.verdict()), ["M105"], "{text}");
        assert_eq!(scene.verdict().writes(), writes, "{text}");
    }
}

#[test]
fn a_follower_without_room_does_not_count() {
    let mut scene = scene(6, 3, 2);
    for group in &mut scene.report("m3").raft.as_mut().unwrap().groups {
        group.condition = Some("the volume is nearly full".into());
        group.is_shortage = Some(true);
    }
    assert_eq!((scene.verdict().metadata.can_lose, scene.verdict().writes()), (0, true));
    assert!(stops(&scene, "m2").1.contains("would need m3") && stops(&scene, "m3").0.is_empty());
    let stall = NodeReason { code: "M119".into(), text: "stalled".into(), next: "plinth explain M119".into() };
    scene.report("m2").reasons.push(stall);
    assert_eq!((scene.verdict().reads(), scene.verdict().writes()), (true, false));
    scene.kill("m2");
    assert_eq!((scene.verdict().reads(), scene.verdict().writes()), (true, false));
}

#[test]
fn a_voter_without_room_is_told_once_with_what_helps() {
    let mut scene = scene(6, 3, 2);
    for name in ["m1", "m2", "m3"] {
        let report = scene.report(name);
        report.raft.as_mut().unwrap().groups[0].condition = Some("no room for growth: 5 MiB are free".into());
        let next = "free room on its file system".into();
        report.reasons.push(NodeReason {
            code: "S205".into(),
            text: "no room for growth: 5 MiB are free".into(),
            next,
        });
    }
    let verdict = scene.verdict();
    assert_eq!(codes(&verdict), ["M105"; 3], "the nodes' own words say the same");
    assert_eq!(verdict.reasons[0].next, "free space on the file system of m1; it resumes automatically");
    for reason in &verdict.reasons {
        let known = CODES.iter().find(|(code, _)| *code == reason.code).unwrap();
        assert!(known.1.contains(&reason.severity), "{} can't be alerted on as {}", reason.code, reason.severity);
    }
}

#[test]
fn a_denied_node_is_told_as_denied_and_its_remedy_is_no_start() {
    for (name, state) in [("s2", State::Up), ("s2", State::Down), ("m3", State::Up), ("m3", State::Down)] {
        let mut scene = scene(6, 3, 2);
        scene.state(name, state);
        let denied = scene.record(name).node;
        scene.map.denied_nodes.push(denied);
        let verdict = scene.verdict();
        assert_eq!(verdict.states.get(&denied), Some(&"DENIED"), "{name} {state:?}");
        let reason = verdict.reasons.iter().find(|reason| reason.code == "N202").unwrap();
        assert_eq!(reason.next, format!("plinth node undeny {name}"));
        let starts = verdict.reasons.iter().filter(|reason| reason.next.contains("start "));
        assert_eq!(starts.count(), 0, "a start helps nobody: {:?}", verdict.reasons);
    }
    let mut scene = scene(6, 3, 2);
    let gateway = scene.record("g1").node;
    scene.map.denied_nodes.push(gateway);
    let verdict = scene.verdict();
    assert_eq!((verdict.gateways, codes(&verdict)), ((0, 1), vec!["G501", "N202"]), "nobody takes its requests on");
    assert_eq!(verdict.reasons[0].next, "plinth node undeny g1");
    assert!(stops(&scene, "g1").0.is_empty());
}

#[test]
fn a_cluster_of_two_versions_is_told_as_one() {
    let mut scene = scene(5, 3, 2);
    assert_eq!(codes(&scene.verdict()), Vec::<&str>::new());
    scene.map.feature_level = FEATURE_LEVEL - 1;
    let verdict = scene.verdict();
    assert_eq!((verdict.health(), codes(&verdict)), ("WARN", vec!["M113"]));
    assert!(verdict.reads() && verdict.writes());
}

#[test]
fn two_voters_are_told_to_bear_no_loss() {
    let mut scene = scene(6, 3, 2);
    scene.map.voters.pop();
    scene.map.shards[0].voters.pop();
    for name in ["m1", "m2"] {
        let groups = &mut scene.report(name).raft.as_mut().unwrap().groups;
        groups.iter_mut().for_each(|group| group.voters.truncate(2));
    }
    let verdict = scene.verdict();
    assert_eq!((verdict.health(), codes(&verdict)), ("WARN", vec!["M112"]));
    assert!(verdict.writes() && verdict.metadata.can_lose == 0);
    scene.kill("m2");
    assert!(!codes(&scene.verdict()).contains(&"M112"), "one that is away is told by itself");
}

#[test]
fn expiry_that_is_held_up_by_a_jump_of_time_is_told_with_its_length_until_it_is_confirmed() {
    let mut scene = scene(6, 3, 2);
    scene.shards.push(scene.shards[0].clone());
    scene.shards[0].expiry_held_ms = Some(25 * 3_600_000);
    scene.shards[1].expiry_held_ms = Some(49 * 3_600_000 + 1);
    let verdict = scene.verdict();
    assert_eq!((verdict.health(), codes(&verdict)), ("WARN", vec!["M111"]));
    let reason = &verdict.reasons[0];
    assert!(reason.text.contains("time jumped by 49 h"), "the longest of all shards: {}", reason.text);
    assert!(reason.next.ends_with("clock confirm"), "{}", reason.next);
    assert!(verdict.reads() && verdict.writes(), "nothing stands still for it");
    scene.shards.iter_mut().for_each(|shard| shard.expiry_held_ms = None);
    assert_eq!(codes(&scene.verdict()), Vec::<&str>::new());
}

#[test]
fn a_recovery_is_told_until_it_is_confirmed() {
    let mut scene = scene(6, 3, 2);
    let recovery = Recovery { node: NodeId(1), lost: vec![NodeId(8)], at_ms: 1_800_000_000_000, groups: Vec::new() };
    scene.shards[0].recovered = Some(recovery);
    let verdict = scene.verdict();
    assert_eq!((verdict.health(), codes(&verdict)), ("WARN", vec!["M114"]));
    let reason = &verdict.reasons[0];
    assert!(reason.text.contains("recovered from m1 alone at 2027-01-15T08:00:00Z"), "{}", reason.text);
    assert!(reason.next.ends_with("clock confirm") && verdict.writes(), "{}", reason.next);
}

#[test]
fn what_nobody_could_be_asked_is_not_told_as_none() {
    let mut scene = scene(6, 3, 2);
    scene.confirmed = false;
    scene.kill("m2");
    scene.kill("m3");
    let status = view::status(&scene.collected());
    assert_eq!((status.objects, status.owed_stripes, status.deferred_deletes), (None, None, None));
    let text = status.text();
    assert!(text.contains("objects not known") && text.contains("REDUNDANCY ? stripes"), "{text}");
    assert!(!text.contains("raft remove"), "nobody can be removed without a majority: {text}");
    scene.confirmed = true;
    assert_eq!(view::status(&scene.collected()).objects, Some(1));
}

#[test]
fn a_lost_disk_is_told_until_what_it_held_is_rebuilt() {
    let mut scene = scene(6, 3, 2);
    let lost = scene.map.disks[0].disk;
    scene.map.disks[0].state = State::Failed;
    let reasons = |scene: &Scene| {
        let reasons = scene.verdict().reasons;
        reasons.into_iter().map(|reason| (reason.code, reason.text)).collect::<Vec<_>>()
    };
    assert!(reasons(&scene)[0].1.contains("can't replace it"), "{:?}", reasons(&scene));
    for pg in &mut scene.map.pgs {
        pg.disks.iter_mut().filter(|disk| **disk == lost).for_each(|disk| *disk = DiskId(99));
        pg.generation += 1;
    }
    let told = reasons(&scene);
    assert!(told.iter().any(|(code, text)| code == "R304" && text.starts_with("1 of")), "{told:?}");
    scene.shards[0] =
        ShardStat { moves: Some(scene.map.slot_moves()), fill_ins: 5, exposed: Some(2), ..scene.shards[0].clone() };
    let told = reasons(&scene);
    let codes: Vec<&str> = told.iter().map(|(code, _)| code.as_str()).collect();
    assert!(codes.contains(&"R301") && codes.contains(&"R302") && !codes.contains(&"R304"), "{told:?}");
    assert!(told.iter().any(|(code, text)| code == "D201" && text.contains("repair rebuilds")), "{told:?}");
    let repair = JobRow::standing(plinth_protocol::JobId(1)).unwrap();
    let jobs = [JobRow { state: plinth_protocol::meta::JobState::Paused, ..repair }];
    scene.map.disks.iter_mut().find(|disk| disk.disk != lost).unwrap().quarantined = Some(3);
    let told = format!("{:?}", judge(&Collected { jobs: &jobs, ..scene.collected() }).reasons);
    assert!(told.contains("3 damaged fragments") && !told.contains("being rebuilt"), "{told}");
    let text = view::status(&scene.collected()).text();
    assert!(text.contains("REPAIR     5 stripes are missing fragments   ETA not known"), "{text}");
    scene.shards[0] = ShardStat { fill_ins: 0, exposed: None, ..scene.shards[0].clone() };
    let left: Vec<String> = scene.verdict().reasons.into_iter().map(|reason| reason.code).collect();
    assert_eq!(left, ["D208"], "all is on other disks, and the dead one waits to be retired");
}

#[test]
fn a_disk_that_its_running_node_lost_is_told_with_what_can_be_done() {
    let mut scene = scene(6, 3, 2);
    scene.map.disks[0].state = State::Down;
    let (reason, lost) = (scene.verdict().reasons.remove(0), scene.map.disks[0].disk);
    assert_eq!((reason.code.as_str(), reason.next.as_str()), ("D201", "plinth disk replace s1/d0"));
    assert!(reason.text.contains("Mount it and start s1 again"), "{}", reason.text);
    scene.map.pgs.retain(|pg| !pg.disks.contains(&lost));
    assert_eq!(scene.verdict().reasons[0].next, "plinth disk list", "nothing new goes there any more");
}

#[test]
fn usable_bytes_are_those_that_stripes_can_fill() {
    let (mut scene, mut small) = (scene(6, 3, 2), scene(5, 3, 2));
    let usable = |scene: &Scene| view::status(&scene.collected()).usable_bytes;
    let stop = scene.map.disks[0].write_stop();
    assert_eq!(usable(&scene), stop * 6 / 5 * 3);
    // A far larger disk among equals: each of its fragments wants four others.
    scene.map.disks[0].size_bytes *= 100;
    assert_eq!(usable(&scene), stop * 5 / 4 * 3);
    // A disk that no group uses takes nothing.
    let mut spare = disk(17);
    spare.size_bytes *= 100;
    scene.map.disks.push(spare);
    scene.map.nodes.push(node(17, "s7".into(), Role::Storage));
    assert_eq!(usable(&scene), stop * 5 / 4 * 3);
    // Fewer nodes than a stripe is wide: disks of one node stand for domains.
    scene.map.nodes.iter_mut().for_each(|node| node.domain = "rack".into());
    assert_eq!(usable(&scene), stop * 5 / 4 * 3);
    // With a fragment missing, writes go on.
    small.kill("s1");
    assert_eq!(usable(&small), stop * 3);
    small.kill("s2");
    assert_eq!(usable(&small), stop, "each of the three disks takes a whole copy in narrow stripes");
    small.kill("s3");
    assert_eq!(usable(&small), 0, "and below their quorum they don't");
}

#[test]
fn what_a_node_says_of_itself_is_shown_once() {
    let mut scene = scene(6, 3, 2);
    let wiped = scene.map.disks[0].disk;
    scene.map.disks[0].state = State::Down;
    let next = "plinth disk add s1 /data/d0".to_owned();
    let text = format!("disk {wiped} at /data/d0 is not in service: it is empty");
    scene.report("s1").reasons = vec![NodeReason { code: "D201".into(), text, next: next.clone() }];
    let verdict = scene.verdict();
    assert_eq!(codes(&verdict), ["D201"]);
    assert_eq!(verdict.reasons[0].next, next);
    let collected = Collected { demo: true, ..scene.collected() };
    assert_eq!(judge(&collected).reasons[0].next, "plinth --demo disk add s1 /data/d0");
}

#[test]
fn a_stolen_node_does_not_choose_what_operators_are_told_to_run() {
    let mut scene = scene(6, 3, 2);
    let (own, others) = (scene.map.disks[0].disk, scene.map.disks[1].disk);
    let mut shown = |next: &str| {
        scene.report("s1").reasons = vec![NodeReason { code: "D201".into(), text: "gone".into(), next: next.into() }];
        scene.verdict().reasons[0].next.clone()
    };
    let elsewhere = "stop the process at [::1]:9021; this one takes its place within a minute";
    for honest in [&format!("plinth disk replace {own}"), "plinth disk add s1 /srv/d-1", elsewhere] {
        assert_eq!(shown(honest), honest);
    }
    for forged in [
        "plinth disk add s1 /d0$(id)",
        "plinth disk add s1 /d0;id",
        "plinth disk add s1 /d0; id",
        "plinth disk add s1 --create",
        "plinth disk add s2 /d0",
        "plinth raft remove m1 && plinth cluster token create --roles meta",
        "wait\nid",
        &format!("plinth disk replace {others}"),
    ] {
        assert_eq!(shown(forged), "plinth node show s1", "{forged}");
    }
}

#[test]
fn full_disks_are_told_before_and_when_they_take_no_more() {
    let mut scene = scene(6, 3, 2);
    for (used, health, expected) in
        [(799, "OK", vec![]), (800, "WARN", vec!["D203"]), (849, "WARN", vec!["D203"]), (850, "CRITICAL", vec!["D204"])]
    {
        scene.map.disks[0].used_bytes = Some(used);
        let verdict = scene.verdict();
        assert_eq!((verdict.health(), codes(&verdict)), (health, expected), "{used} of 1,000 bytes");
    }
    // Of a disk of few segments much is kept free: it stops at half.
    scene.map.disks[0].write_stop_bytes = Some(475);
    for (used, expected) in [(424, vec![]), (425, vec!["D203"]), (474, vec!["D203"]), (475, vec!["D204"])] {
        scene.map.disks[0].used_bytes = Some(used);
        assert_eq!(codes(&scene.verdict()), expected, "{used} of 1,000 bytes, stop at 475");
    }
    scene.map.disks.iter_mut().for_each(|disk| (disk.used_bytes, disk.write_stop_bytes) = (Some(475), Some(475)));
    assert!(!scene.verdict().writes(), "507 is what clients get");
    scene.map.disks.iter_mut().for_each(|disk| disk.used_bytes = Some(100));
    scene.map.disks[0].write_stop_bytes = None;
    scene.map.disks[0].used_bytes = Some(u64::MAX / 16);
    scene.map.disks[0].size_bytes = u64::MAX / 16;
    assert_eq!(codes(&scene.verdict()), ["D204"]);
}

#[test]
fn a_full_queue_of_events_is_critical_and_stops_only_its_own_writes() {
    let scene = scene(6, 3, 2);
    let backlog = |used_ratio| crate::events::backlog::Backlog {
        target: "index".into(),
        account: "sales".into(),
        used_ratio,
        ..Default::default()
    };
    assert!(judge(&Collected { backlogs: &[backlog(0.99)], ..scene.collected() }).reasons.is_empty());
    let verdict = judge(&Collected { backlogs: &[0.5, 1.0, 1.2].map(backlog), ..scene.collected() });
    assert_eq!((verdict.health(), codes(&verdict), verdict.writes()), ("CRITICAL", vec!["E701"], true));
    assert!(verdict.reasons[0].text.starts_with("the events of sales for index fill their queue (and 1 more)"));
}

#[test]
fn paused_work_is_told_with_who_and_why_and_how_it_goes_on() {
    use plinth_protocol::meta::{JobChange, JobKind, JobState};
    let scene = scene(6, 3, 2);
    let row = |kind: JobKind| JobRow::standing(kind.standing_id().unwrap()).unwrap();
    let mut jobs = vec![row(JobKind::Repair), row(JobKind::Garbage)];
    assert!(judge(&Collected { jobs: &jobs, ..scene.collected() }).reasons.is_empty());
    jobs[1].state = JobState::Paused;
    let at = plinth_protocol::HybridTime::from_millis(1_800_000_000_000);
    jobs[1].changed = JobChange { by: "mai".into(), at, reason: "a wrong delete".into() };
    let verdict = judge(&Collected { jobs: &jobs, ..scene.collected() });
    assert_eq!((verdict.health(), codes(&verdict)), ("WARN", vec!["J601"]));
    assert!(verdict.reads() && verdict.writes());
    assert_eq!(
        verdict.reasons[0].text,
        "garbage collection is paused since 2027-01-15T08:00:00Z by mai (a wrong delete): deleted objects keep their space"
    );
    assert_eq!(verdict.reasons[0].next, "plinth job resume garbage");
    // A census that rests holds nothing up.
    jobs = vec![JobRow { state: JobState::Paused, kind: JobKind::Census, ..row(JobKind::Repair) }];
    assert!(judge(&Collected { jobs: &jobs, ..scene.collected() }).reasons.is_empty());
}

#[test]
fn every_code_of_a_verdict_can_be_alerted_on() {
    let source =
        concat!(include_str!("../verdict.rs"), include_str!("codes.rs"), include_str!("../../backup/agents.rs"));
    let is_code = |word: &&str| {
        let bytes = word.as_bytes();
        bytes.len() == 4 && bytes[0].is_ascii_uppercase() && bytes[1..].iter().all(u8::is_ascii_digit)
    };
    let used: BTreeSet<&str> = source.split('"').filter(is_code).collect();
    let known: BTreeSet<&str> = CODES.iter().map(|(code, _)| *code).collect();
    assert_eq!(used, known);
}

#[test]
fn a_gateway_that_asked_nobody_judges_by_the_map() {
    let mut scene = scene(6, 3, 2);
    scene.answers.clear();
    assert_eq!((scene.verdict().health(), scene.verdict().metadata.leaderless), ("OK", 0));
    scene.state("s1", State::Suspect);
    scene.state("s2", State::Down);
    assert!(scene.verdict().writes(), "groups without one of them need only four");
    scene.state("s3", State::Suspect);
    assert!(scene.verdict().writes(), "narrow stripes skip two of them");
    scene.state("s4", State::Down);
    assert!(!scene.verdict().writes() && scene.verdict().reads());
}

#[test]
fn a_shard_without_a_leader_stops_its_own_buckets_alone() {
    let mut scene = scene(6, 3, 2);
    let start = ShardStart { bucket: BucketId(1 << 63), key: String::new() };
    scene.map.shards.push(ShardRecord {
        group: GroupId(2),
        start,
        voters: scene.map.voters.clone(),
        parent: None,
        split: None,
        set: None,
        moving: None,
    });
    for name in ["m1", "m2", "m3"] {
        let groups = &mut scene.report(name).raft.as_mut().unwrap().groups;
        groups.push(RaftGroupStatus { group: GroupId(2), leader: None, ..groups[1].clone() });
    }
    let verdict = scene.verdict();
    assert_eq!((verdict.health(), codes(&verdict)), ("CRITICAL", vec!["M101", "M103"]));
    assert!(verdict.reads() && verdict.writes(), "the other shard serves its buckets");
    assert!(verdict.reasons.iter().all(|reason| reason.text.contains("objects in some buckets")), "{verdict:?}");
    for name in ["m1", "m2", "m3"] {
        scene.report(name).raft.as_mut().unwrap().groups[1].leader = None;
    }
    scene.shards.clear();
    assert!(!scene.verdict().reads(), "no shard serves");
}

#[test]
fn an_upgrade_that_is_not_finalized_names_both_levels() {
    let mut scene = scene(5, 3, 2);
    for level in Feature::UpgradeByVoters.level()..FEATURE_LEVEL {
        scene.map.feature_level = level;
        let text = scene.verdict().reasons.remove(0).text;
        let levels = format!("feature level {level}, without the features of level {FEATURE_LEVEL}");
        assert!(text.contains(&levels) && !text.contains("bucket"), "{text}");
    }
}

#[test]
fn a_job_that_keeps_failing_and_a_wrong_index_are_warnings() {
    use plinth_protocol::meta::{JobKind, JobState::*};
    let mut scene = scene(6, 3, 2);
    let standing = JobRow::standing(JobKind::Repair.standing_id().unwrap()).unwrap();
    let job =
        |state: &_| JobRow { kind: JobKind::Census, state: *state, result: Some("why".into()), ..standing.clone() };
    for (states, warns) in
        [(&[Done, Failed][..], false), (&[Failed, Failed], true), (&[Failed, Failed, Done], false), (&[Running], true)]
    {
        let jobs = Vec::from_iter(states.iter().map(job));
        assert_eq!(codes(&judge(&Collected { jobs: &jobs, ..scene.collected() })) == ["J602"], warns, "{states:?}");
    }
    // A lifecycle job that could not move versions counts as failed, whatever its result's words are. Release 0.4.0 said
    // so only in words.
    let released = "0 versions expired; 3 versions keep their class until the next job";
    for (result, is_partial, warns) in [("why", true, true), ("why", false, false), (released, false, true)] {
        let ended = JobRow { kind: JobKind::Lifecycle, result: Some(result.into()), is_partial, ..job(&Done) };
        let jobs = [ended.clone(), ended];
        assert_eq!(codes(&judge(&Collected { jobs: &jobs, ..scene.collected() })) == ["J602"], warns, "{result}");
    }
    let expiring = format!("0 versions expired; {}lake, pond", plinth_protocol::bucket::lifecycle::WAREHOUSES_TEXT);
    let jobs = [expiring, "0 versions expired".into()].map(|result| JobRow {
        kind: JobKind::Lifecycle,
        result: Some(result),
        ..job(&Done)
    });
    let verdict = judge(&Collected { jobs: &jobs[..1], ..scene.collected() });
    assert_eq!((codes(&verdict), verdict.reasons[0].next.as_str()), (vec!["J604"], "plinth table check lake"));
    assert!(codes(&judge(&Collected { jobs: &jobs, ..scene.collected() })).is_empty(), "only the last job counts");
    scene.shards[0].wrong_index = Some(SHARD);
    assert_eq!(scene.verdict().reasons[0].next, "plinth shard reindex g1");
}
