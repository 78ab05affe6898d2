//! Tests of sets of metadata nodes: moves of shards between them, their members, and their recovery.

use crate::harness::*;
use plinth_meta::{MetaLimits, survivor};
use plinth_protocol::cluster::map::{NodeRecord, ShardRecord, ShardStart, State};
use plinth_protocol::cluster::ranges::SplitRequest;
use plinth_protocol::cluster::sets::{PlanMove, SetMember};
use plinth_protocol::meta::*;
use plinth_protocol::*;
use std::sync::Arc;
use std::time::Duration;

const FIRST: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const SECOND: [NodeId; 3] = [NodeId(4), NodeId(5), NodeId(6)];
const KEYS: usize = 20;

async fn add(cluster: &Cluster, set: u32) -> NodeId {
    let name = NodeId(cluster.map().await.nodes.len() as u64 + 1);
    let Outcome::Node(new) = cluster.run(GROUP_SYSTEM, cluster.register(name)).await else { panic!("not registered") };
    cluster.start(new.node).await.unwrap();
    cluster.admin(AdminRequest::AddToSet(SetMember { node: new.node, set })).await.unwrap();
    new.node
}

async fn one_set(limits: MetaLimits) -> Arc<Cluster> {
    let cluster = Arc::new(Cluster::new(3, limits));
    for node in FIRST {
        cluster.start(node).await.unwrap();
    }
    cluster.open_bucket().await;
    for number in 0..KEYS {
        cluster.put(&format!("k{number}"), 1_000).await;
    }
    cluster
}

async fn two_sets_with(limits: MetaLimits) -> Arc<Cluster> {
    let cluster = one_set(limits).await;
    for node in SECOND {
        assert_eq!(add(&cluster, 2).await, node);
    }
    cluster
}

async fn two_sets() -> Arc<Cluster> {
    two_sets_with(quick_limits()).await
}

async fn plan(cluster: &Cluster, set: u32) -> Result<AdminReply, Failure> {
    cluster.admin(AdminRequest::MoveShard(PlanMove { group: SHARD, set, reason: String::new() })).await
}

/// Waits until the map and the running nodes agree that the shard lives on these nodes.
async fn await_on(cluster: &Cluster, nodes: &[NodeId]) {
    let is_there = until(|| async {
        let shard = cluster.map().await.shards.remove(0);
        let has_rows = |node: &NodeId| cluster.folder(*node).join("groups").join(SHARD.0.to_string()).exists();
        let is_right = |node: &NodeId| has_rows(node) == nodes.contains(node);
        (shard.moving.is_none() && shard.voters == nodes && cluster.running().iter().all(is_right)).then_some(())
    });
    assert!(is_there.await.is_some(), "{:?}", cluster.map().await.shards);
}

async fn assert_serves(cluster: &Cluster) {
    for number in 0..KEYS {
        assert!(cluster.has(&format!("k{number}")).await, "k{number} was acknowledged");
    }
    cluster.put("after", 100).await;
}

async fn kill(cluster: &Cluster, nodes: &[NodeId]) {
    nodes.iter().for_each(|node| cluster.kill(*node));
    for node in nodes {
        cluster.wait_unlocked(*node).await;
    }
}

#[test]
fn a_shard_moves_there_and_back_under_load_and_over_restarts() {
    on_virtual_time(async {
        let cluster = two_sets().await;
        let writing = cluster.clone();
        let writer = tokio::spawn(async move {
            let mut written = 0;
            while !writing.has("stop").await {
                writing.put(&format!("load{written}"), 100).await;
                written += 1;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            written
        });
        for (set, nodes) in [(2, SECOND), (1, FIRST), (2, SECOND)] {
            plan(&cluster, set).await.unwrap();
            await_on(&cluster, &nodes).await;
        }
        cluster.put("stop", 1).await;
        let written = writer.await.unwrap();
        kill(&cluster, &cluster.running()).await;
        for node in FIRST.into_iter().chain(SECOND) {
            cluster.start(node).await.unwrap();
        }
        for number in 0..written {
            assert!(cluster.has(&format!("load{number}")).await);
        }
        assert!(cluster.status(NodeId(1), SHARD).await.is_none(), "a founder does not found the shard again");
        kill(&cluster, &FIRST).await;
        assert_serves(&cluster).await;
    });
}

#[test]
fn a_voter_that_has_missed_a_move_finds_no_majority_among_the_old_ones() {
    on_virtual_time(async {
        let cluster = two_sets().await;
        let late = NodeId(3);
        kill(&cluster, &[late]).await;
        plan(&cluster, 2).await.unwrap();
        await_on(&cluster, &SECOND).await;
        SECOND.iter().for_each(|node| cluster.network.cut(late, *node));
        cluster.start(late).await.unwrap();
        for _ in 0..100 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert_ne!(cluster.status(late, SHARD).await.expect("nobody has confirmed the move").leader, Some(late));
        }
        assert!(cluster.status(NodeId(1), SHARD).await.is_none() && cluster.status(NodeId(2), SHARD).await.is_none());
        cluster.network.heal_all();
        await_on(&cluster, &SECOND).await;
    });
}

#[test]
fn a_slow_move_shows_its_progress_keeps_other_changes_out_and_is_taken_back() {
    on_virtual_time(async {
        let cluster = two_sets_with(MetaLimits { move_bytes_per_s: 10_000, ..quick_limits() }).await;
        plan(&cluster, 2).await.unwrap();
        let is_halfway = || async { cluster.node(SECOND[0]).report().raft.copies.pop().filter(|copy| copy.bytes > 0) };
        let copy = until(is_halfway).await.expect("the first node copies");
        assert!(copy.group == SHARD && copy.bytes < copy.total_bytes, "{copy:?}");
        let refused = cluster.admin(AdminRequest::RemoveVoter(NodeId(1))).await.unwrap_err();
        assert!(refused.text.contains("plinth shard move g1 --to 1"), "{refused}");
        kill(&cluster, &SECOND[..1]).await;
        plan(&cluster, 1).await.unwrap();
        await_on(&cluster, &FIRST).await;
        cluster.start(SECOND[0]).await.unwrap();
        await_on(&cluster, &FIRST).await;
        assert_serves(&cluster).await;
    });
}

#[test]
fn a_shard_goes_to_no_set_that_is_small_or_away_and_a_node_has_one_set() {
    on_virtual_time(async {
        let cluster = one_set(quick_limits()).await;
        assert!(plan(&cluster, 2).await.unwrap_err().text.contains("there is no set 2"));
        let node = add(&cluster, 2).await;
        assert!(plan(&cluster, 2).await.unwrap_err().text.contains("g1 needs 3 nodes, and set 2 has 1"));
        for (node, set, own) in [(node, 1, "set 2"), (node, 3, "set 2"), (NodeId(1), 2, "set 1")] {
            let refused = cluster.admin(AdminRequest::AddToSet(SetMember { node, set })).await.unwrap_err();
            assert!(refused.text.contains(own), "{refused}");
        }
        kill(&cluster, &[node]).await;
        let is_missed = || async { cluster.map().await.node(node).filter(|it| it.state != State::Up).map(drop) };
        until(is_missed).await.unwrap();
        assert!(plan(&cluster, 2).await.unwrap_err().text.contains("meta4 of set 2 is away"));
        cluster.admin(AdminRequest::RemoveVoter(node)).await.unwrap();
        assert_eq!(cluster.map().await.sets, []);
        let leader = cluster.await_leader(GROUP_SYSTEM).await;
        assert_eq!(cluster.status(leader, GROUP_SYSTEM).await.unwrap().learners, []);
    });
}

#[test]
fn each_set_replaces_a_node_without_the_other() {
    on_virtual_time(async {
        let cluster = two_sets().await;
        plan(&cluster, 2).await.unwrap();
        await_on(&cluster, &SECOND).await;
        let first = add(&cluster, 1).await;
        kill(&cluster, &SECOND[..1]).await;
        let second = add(&cluster, 2).await;
        cluster.admin(AdminRequest::RemoveVoter(SECOND[0])).await.unwrap();
        await_on(&cluster, &[SECOND[1], SECOND[2], second]).await;
        assert!(cluster.map().await.voters.contains(&first));
        kill(&cluster, &SECOND[1..2]).await;
        assert_serves(&cluster).await;
    });
}

async fn await_in_step(cluster: &Cluster, node: NodeId, group: GroupId) {
    let is_in_step = || async {
        let ahead = cluster.status(cluster.leader(group).await?, group).await?;
        (cluster.status(node, group).await?.applied >= ahead.last_log).then_some(())
    };
    until(is_in_step).await.expect("the node follows");
}

#[test]
fn a_further_set_goes_on_from_one_node() {
    on_virtual_time(async {
        let (cluster, left) = (two_sets().await, SECOND[2]);
        plan(&cluster, 2).await.unwrap();
        await_on(&cluster, &SECOND).await;
        await_in_step(&cluster, left, SHARD).await;
        kill(&cluster, &SECOND).await;
        let is_missed = |node: &NodeRecord| !SECOND.contains(&node.node) || node.state != State::Up;
        until(|| async { cluster.map().await.nodes.iter().all(is_missed).then_some(()) }).await.unwrap();
        let refused = cluster.admin(AdminRequest::RemoveVoter(SECOND[0])).await.unwrap_err();
        assert!(refused.text.contains("set 2 has no majority"), "{refused}");
        let found = survivor::recover(&cluster.config(left), "test").await.unwrap();
        assert_eq!(found.groups.iter().map(|held| held.group).collect::<Vec<_>>(), [SHARD]);
        assert_eq!(found.others.iter().map(|other| other.node).collect::<Vec<_>>(), SECOND[..2]);
        cluster.start(left).await.unwrap();
        await_on(&cluster, &[left]).await;
        assert_serves(&cluster).await;
        let map = cluster.map().await;
        assert_eq!((&map.voters[..], map.node(SECOND[0]).unwrap().state), (&FIRST[..], State::Retired));
        let new = add(&cluster, 2).await;
        await_on(&cluster, &[left, new]).await;
    });
}

#[test]
fn a_node_that_has_missed_the_end_of_a_move_takes_the_shard() {
    on_virtual_time(async {
        let (cluster, left) = (two_sets().await, SECOND[0]);
        plan(&cluster, 2).await.unwrap();
        // The second learner is added once the first one has its copy.
        while !cluster.status(left, SHARD).await.is_some_and(|status| status.learners.contains(&SECOND[1])) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        kill(&cluster, &[left]).await;
        await_on(&cluster, &SECOND).await;
        kill(&cluster, &SECOND[1..]).await;
        let found = survivor::look(&cluster.config(left)).await.unwrap();
        assert_eq!((found.moving, found.groups), (vec![SHARD], vec![]));
        survivor::recover_taking(&cluster.config(left), "test", &[SHARD]).await.unwrap();
        cluster.start(left).await.unwrap();
        await_on(&cluster, &[left]).await;
        assert_serves(&cluster).await;
    });
}

#[test]
fn the_first_set_goes_on_from_one_node_that_is_behind_the_other_sets() {
    on_virtual_time(async {
        let (cluster, left) = (two_sets().await, FIRST[2]);
        plan(&cluster, 2).await.unwrap();
        await_on(&cluster, &SECOND).await;
        await_in_step(&cluster, left, GROUP_SYSTEM).await;
        kill(&cluster, &[left]).await;
        for node in 20..30 {
            cluster.run(GROUP_SYSTEM, cluster.register(NodeId(node))).await;
        }
        await_in_step(&cluster, SECOND[0], GROUP_SYSTEM).await;
        kill(&cluster, &FIRST[..2]).await;
        let found = survivor::recover(&cluster.config(left), "test").await.unwrap();
        assert_eq!(found.others.iter().map(|other| other.node).collect::<Vec<_>>(), FIRST[..2]);
        cluster.start(left).await.unwrap();
        for node in SECOND {
            let has_map = || async { cluster.node(node).own_map(Epoch(1_000_000_000)) };
            let map = until(has_map).await.expect("the other set takes the recovered map");
            assert_eq!((map.nodes.len(), &map.shards[0].voters[..]), (6, &SECOND[..]));
        }
        assert_serves(&cluster).await;
        plan(&cluster, 1).await.expect_err("one node is too few");
    });
}

/// Plans a split at a key of a bucket that the system group knows.
async fn plan_split(cluster: &Cluster, key: &str) {
    let (name, owner) = ("lake".into(), "root".into());
    let create =
        CreateBucket { bucket: BUCKET, name, owner, location: None, numbered: false, access: None, changes: vec![] };
    cluster.run(GROUP_SYSTEM, BucketCommand::CreateBucket(create).into()).await;
    let at = ShardStart { bucket: BUCKET, key: key.into() };
    cluster.admin(AdminRequest::SplitShard(SplitRequest::At(at))).await.unwrap();
}

async fn await_shards(cluster: &Cluster, count: usize) {
    until(|| async { (cluster.map().await.shards.len() == count).then_some(()) }).await.expect("it is split");
}

#[test]
fn one_recovery_is_enough_for_a_split_that_only_the_survivor_has_in_its_log() {
    on_virtual_time(async {
        let (cluster, left) = (one_set(quick_limits()).await, FIRST[2]);
        for group in [GROUP_SYSTEM, SHARD] {
            cluster.make_lead(left, group).await;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        plan_split(&cluster, "k5").await;
        FIRST[..2].iter().for_each(|node| cluster.kill(*node));
        tokio::time::sleep(Duration::from_secs(1)).await;
        let status = cluster.status(left, SHARD).await.unwrap();
        assert!(status.last_log > status.applied, "the split is not in the log: {status:?}");
        kill(&cluster, &[left]).await;
        assert_eq!(survivor::recover(&cluster.config(left), "test").await.unwrap().groups.len(), 3);
        cluster.start(left).await.unwrap();
        await_shards(&cluster, 2).await;
    });
}

#[test]
fn a_new_set_gets_its_share_and_nothing_moves_when_the_rest_has_ended() {
    on_virtual_time(async {
        let (heartbeat_ms, election_ms_min, election_ms_max, ping_ms) = (2_000, 6_000, 9_000, 5_000);
        let slow = MetaLimits { heartbeat_ms, election_ms_min, election_ms_max, ping_ms, ..MetaLimits::default() };
        let cluster = one_set(MetaLimits { balance_bytes: 1, suspect_ms: 20_000, down_ms: 40_000, ..slow }).await;
        for (key, count) in [("k5", 2), ("k18", 3), ("k13", 4)] {
            plan_split(&cluster, key).await;
            await_shards(&cluster, count).await;
        }
        for _ in SECOND {
            add(&cluster, 2).await;
        }
        tokio::time::sleep(Duration::from_secs(120)).await;
        let map = cluster.map().await;
        assert_eq!(map.shards.iter().map(ShardRecord::set).filter(|set| *set == 2).count(), 2, "{:?}", map.shards);
        tokio::time::sleep(Duration::from_secs(660)).await;
        assert_eq!(cluster.map().await.epoch, map.epoch);
    });
}

/// Writes to a shard on a set with wrong clocks, between two readings of the system group's time.
async fn write_between_the_system_groups_times(skew_ms: i64) {
    let cluster = two_sets().await;
    SECOND.iter().for_each(|node| cluster.set_skew(*node, skew_ms));
    plan(&cluster, 2).await.unwrap();
    await_on(&cluster, &SECOND).await;
    // Long enough to slew 300 ms away.
    tokio::time::sleep(Duration::from_secs(30)).await;
    let system_ms = async || {
        let query = GroupQuery { group: GROUP_SYSTEM, query: Query::Voters, seen: Some(HybridTime(0)) };
        let Reply::Timed(timed) = cluster.request(MetaRequest::Query(query)).await else { panic!("no time") };
        timed.time.millis()
    };
    let before_ms = system_ms().await;
    cluster.put("commit", 10).await;
    let (after_ms, written_ms) = (system_ms().await, cluster.row("commit").await.modified.millis());
    assert!((before_ms - 50..after_ms + 50).contains(&written_ms), "{written_ms} is outside {before_ms} to {after_ms}");
    assert!(SECOND.iter().all(|node| cluster.node(*node).warnings().is_empty()));
    kill(&cluster, &FIRST).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    cluster.put("alone", 10).await;
    assert!(
        cluster.row("alone").await.modified.millis().abs_diff(wall_ms()) < 100,
        "it goes on without the system group"
    );
}

#[test]
fn a_shard_keeps_the_time_of_the_system_group_whether_its_set_is_late_or_early() {
    for skew_ms in [-5_000, 900] {
        on_virtual_time(write_between_the_system_groups_times(skew_ms));
    }
    plinth_tests::catches(plinth_env::InjectedFault::SteerByOwnSet, "two sets on virtual time", || {
        on_virtual_time(write_between_the_system_groups_times(-900));
        Ok::<_, String>(())
    });
}

#[test]
fn a_shard_whose_set_has_started_ahead_is_warned_of_until_it_has_slewed_back() {
    on_virtual_time(async {
        let cluster = two_sets().await;
        plan(&cluster, 2).await.unwrap();
        await_on(&cluster, &SECOND).await;
        kill(&cluster, &SECOND).await;
        for node in SECOND {
            cluster.set_skew(node, 400);
            cluster.start(node).await.unwrap();
        }
        for (seconds, wanted) in [(15, "M116"), (30, "")] {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            assert_eq!(
                String::from_iter(SECOND.iter().flat_map(|node| cluster.node(*node).warnings()).map(|it| it.code)),
                wanted
            );
        }
    });
}
