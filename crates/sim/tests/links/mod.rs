//! Tests of a cluster on a poor network: voters behind links of limited bandwidth and long round trips, and a gateway
//! that reaches only a minority of the voters.

use crate::objects::{bucket, commit, content, deadline, get, owner, put};
use plinth_meta::MetaLimits;
use plinth_protocol::meta::Query;
use plinth_protocol::object::Body;
use plinth_protocol::stripe::Code;
use plinth_protocol::{BucketId, FailureKind, GROUP_SYSTEM, GroupId, NodeId, Role};
use plinth_sim::{Line, Shape, Speed, Trace, World};
use plinth_transport::{Fault, LocalNetwork};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

const SHARD: GroupId = GroupId(1);
const PUTS: usize = 4_000;
const PUT_BYTES: usize = 4_000;

/// A cluster that keeps as much log as a real one.
fn small_world() -> World {
    let shape = Shape { storages: 3, code: Code::new(1, 2), ..Shape::default() };
    let real = |limits: &mut MetaLimits| *limits = MetaLimits { log_segment_bytes: 4 << 20, ..MetaLimits::default() };
    World::start_with(1, shape, Speed::FLASH, Trace::default(), real)
}

fn with_bucket(world: &mut World) -> BucketId {
    let made = Rc::new(Cell::new(None));
    let told = made.clone();
    world.client(async move |client| told.set(Some(bucket(&client).await)));
    assert!(world.run(Duration::from_secs(60)), "a bucket is made");
    made.get().unwrap()
}

/// Returns the leader of a group, and the last entry that it has applied.
fn leader(world: &World, group: GroupId) -> (NodeId, u64) {
    let led = |node| world.raft_status(node, group).filter(|it| it.leader == Some(node)).map(|it| (node, it.applied));
    world.nodes_with(Role::Meta).into_iter().find_map(led).expect("a leader")
}

#[test]
fn a_voter_catches_up_over_a_slow_link_within_three_times_what_the_bytes_take() {
    let mut world = small_world();
    let bucket = with_bucket(&mut world);
    let away = world.nodes_with(Role::Meta).into_iter().find(|node| *node != leader(&world, SHARD).0).unwrap();
    world.kill(away);
    world.client(async move |client| {
        let writer = async |first: usize| {
            for number in (first..PUTS).step_by(32) {
                let body = Body::Inline(content(number as u64, PUT_BYTES).into());
                commit(&client, bucket, &format!("k{number}"), PUT_BYTES as u64, body).await;
            }
        };
        futures_util::future::join_all((0..32).map(writer)).await;
    });
    assert!(world.run(Duration::from_secs(120)), "the objects are written");
    let line = Line { bits_per_second: 20_000_000, round_trip: Duration::from_millis(80) };
    world.set_line(away, Some(line));
    world.restart(away);
    let (goal, began, least) = (leader(&world, SHARD).1, world.elapsed(), line.time_of(PUTS * PUT_BYTES));
    while world.raft_status(away, SHARD).is_none_or(|status| status.applied < goal) {
        assert!(world.elapsed() - began <= 3 * least, "{:?} of {goal}", world.raft_status(away, SHARD));
        world.wait(Duration::from_millis(100));
    }
    println!("caught up in {:?}; the bytes take {least:?}", world.elapsed() - began);
    assert!(world.elapsed() - began >= least, "the link limits the speed");
}

#[test]
fn a_cluster_with_150_ms_between_its_voters_serves_and_replaces_its_leader() {
    let mut world = small_world();
    // Each message between two voters passes both of their lines.
    let line = Line { bits_per_second: 1_000_000_000, round_trip: Duration::from_millis(75) };
    world.nodes_with(Role::Meta).into_iter().for_each(|voter| world.set_line(voter, Some(line)));
    let bucket = with_bucket(&mut world);
    for round in 0..2 {
        world.client(async move |client| {
            put(&client, bucket, "key", &content(round, 100_000)).await;
            assert_eq!(get(&client, bucket, "key").await.unwrap(), content(round, 100_000));
        });
        assert!(world.run(Duration::from_secs(15)), "round {round}");
        world.kill(leader(&world, SHARD).0);
    }
}

/// Loses all messages between one side and the other nodes.
fn partition(network: &LocalNetwork, all: &[NodeId], side: &[NodeId]) {
    for other in all.iter().filter(|node| !side.contains(node)) {
        for own in side {
            network.set_fault(*own, *other, Fault::Lose);
            network.set_fault(*other, *own, Fault::Lose);
        }
    }
}

#[test]
fn a_gateway_waits_for_an_election_but_not_on_the_side_of_a_minority() {
    let mut world = small_world();
    let bucket = with_bucket(&mut world);
    let (network, first) = (world.network.clone(), leader(&world, GROUP_SYSTEM).0);
    let gateway = world.nodes_with(Role::Gateway)[0];
    let all = [world.nodes(), vec![gateway]].concat();
    world.client(async move |client| {
        client.fail_fast_without_majority();
        put(&client, bucket, "key", &content(1, 100_000)).await;
        let key = client.default_key(bucket).await.unwrap();
        partition(&network, &all, &[first, gateway]);
        let began = Instant::now();
        let mut writer = client.write(owner(bucket, "key"), Some(100_000), key.into());
        writer.write(&content(2, 100_000)).await.unwrap();
        let (written, asked) = tokio::join!(writer.finish(), client.query(SHARD, Query::ShardStat, deadline()));
        let kinds = [written.err(), asked.err()].map(|failure| failure.map(|failure| failure.kind));
        assert_eq!(kinds, [Some(FailureKind::Unavailable); 2]);
        assert!(began.elapsed() < Duration::from_millis(2_500), "{:?}", began.elapsed());
        for voter in client.map().voters.clone() {
            network.heal_all();
            tokio::time::sleep(Duration::from_secs(3)).await;
            partition(&network, &all, &[voter]);
            put(&client, bucket, "key", &content(3, 100_000)).await;
        }
    });
    assert!(world.run(Duration::from_secs(90)), "the client is done");
}
