//! Tests of what lets a cluster grow, in whole simulated clusters: balanced leaders, and a census by the index of stripes.

use crate::objects::{bucket, content, get, put};
use plinth_jobs::census::{self, CensusLimits, CensusReport};
use plinth_protocol::{GroupId, NodeId};
use plinth_sim::{Shape, Speed, Trace, World};
use std::time::Duration;

const SHARDS: u64 = 6;

/// Returns the leader and the term of each shard.
fn leaders(world: &World) -> Vec<(Option<NodeId>, u64)> {
    let statuses = (1..=SHARDS).map(|group| world.raft_status(NodeId(1), GroupId(group)).unwrap());
    statuses.map(|status| (status.leader, status.term)).collect()
}

fn counts(world: &World) -> [usize; 3] {
    [1, 2, 3].map(|node| leaders(world).iter().filter(|(leader, _)| *leader == Some(NodeId(node))).count())
}

#[test]
fn a_voter_that_returns_gets_its_share_of_the_leaders_and_no_request_fails() {
    let mut world = World::start(1, Shape { shards: SHARDS, ..Shape::default() }, Speed::FLASH, Trace::default());
    world.wait(Duration::from_secs(5));
    world.crash(NodeId(3));
    world.wait(Duration::from_secs(5));
    world.restart(NodeId(3));
    world.wait(Duration::from_secs(2));
    assert_eq!(counts(&world)[2], 0);
    world.client(async |client| {
        let bucket = bucket(&client).await;
        for number in 0..300 {
            let (key, began) = (format!("key{:03}", number % 18), tokio::time::Instant::now());
            put(&client, bucket, &key, &content(number, 100)).await;
            assert!(get(&client, bucket, &key).await == Some(content(number, 100)));
            assert!(began.elapsed() < Duration::from_secs(1), "{:?} for request {number}", began.elapsed());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    assert!(world.run(Duration::from_secs(120)));
    let balanced = leaders(&world);
    assert_eq!(counts(&world), [2, 2, 2]);
    world.wait(Duration::from_secs(60));
    assert_eq!(leaders(&world), balanced);
}

#[test]
fn a_census_in_parts_counts_what_a_whole_one_does() {
    let mut world = World::start(1, Shape { shards: 2, ..Shape::default() }, Speed::FLASH, Trace::default());
    world.client(async |client| {
        let bucket = bucket(&client).await;
        for number in 0..30 {
            put(
                &client,
                bucket,
                &format!("key{:03}", number % 25),
                &content(number, 10_000 + 30_000 * number as usize),
            )
            .await;
        }
        let mut reports = Vec::new();
        for fragments_max in [1 << 20, 16] {
            let limits = CensusLimits { fragments_max, ..CensusLimits::default() };
            let found = census::run(&client, &mut |_, _| {}, limits).await.unwrap();
            reports.push(CensusReport { started_ms: 0, finished_ms: 0, ..found });
        }
        assert!(reports[0].stripes.whole >= 25 && reports[0].deleted > 0, "{}", reports[0]);
        assert_eq!(reports[1], reports[0]);
    });
    assert!(world.run(Duration::from_secs(120)));
}
