//! Tests the order of writes across sets of metadata nodes whose wall clocks differ.
//!
//! A restore cuts all shards at one time. So a table is whole only if no commit has an earlier time than its data file.

use crate::objects::{deadline, put};
use plinth_client::Client;
use plinth_env::InjectedFault;
use plinth_protocol::cluster::map::ShardStart;
use plinth_protocol::cluster::ranges::SplitRequest;
use plinth_protocol::cluster::sets::{PlanMove, SetMember};
use plinth_protocol::meta::{AdminRequest, ObjectQuery, Query, Reply};
use plinth_protocol::timers::GROUP_OFFSET_MS_WARN;
use plinth_protocol::{BucketId, HybridTime, Role};
use plinth_sim::{Shape, Speed, Trace, Weather, World};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// Runs work with a new client, which has seen no time of another.
fn finish<T: 'static>(world: &mut World, work: impl AsyncFnOnce(Client) -> T + 'static) -> T {
    let result = Rc::new(Cell::new(None));
    let told = result.clone();
    world.client(async move |client| told.set(Some(work(client).await)));
    assert!(world.run(Duration::from_secs(120)), "the client is done");
    result.take().unwrap()
}

/// Returns a bucket whose `log` is on the second set, and whose `data` is on the first.
fn table_on_two_sets(world: &mut World) -> BucketId {
    for node in world.nodes_with(Role::Meta).split_off(3) {
        world.request(AdminRequest::AddToSet(SetMember { node, set: 2 }));
    }
    let bucket = finish(world, async |client| crate::objects::bucket(&client).await);
    world.request(AdminRequest::SplitShard(SplitRequest::At(ShardStart { bucket, key: "l".into() })));
    world.wait(Duration::from_secs(5));
    for (key, set) in [("log", 2), ("data", 1)] {
        let group = finish(world, async move |client| client.group_of(bucket, key));
        world.request(AdminRequest::MoveShard(PlanMove { group, set, reason: String::new() }));
        world.wait(Duration::from_secs(10));
    }
    bucket
}

async fn write(client: &Client, bucket: BucketId, key: &str) -> (u32, HybridTime) {
    put(client, bucket, key, b"rows").await;
    let query = Query::Object(ObjectQuery { bucket, key: key.into(), body: false, version: None });
    let group = client.group_of(bucket, key);
    let Reply::Object(view) = client.query(group, query, deadline()).await.unwrap() else { panic!("{key} is absent") };
    (client.map().shards.iter().find(|shard| shard.group == group).unwrap().set(), view.row.modified)
}

fn writes_keep_their_order(seed: u64, skew_ms: i64) -> Result<(), String> {
    let mut world = World::start(seed, Shape { metas: 6, ..Shape::default() }, Speed::FLASH, Trace::default());
    world.set_weather(Weather { delay_max: Duration::from_millis(5), lost: 0 });
    let metas = world.nodes_with(Role::Meta);
    metas[3..].iter().for_each(|node| world.set_skew(*node, skew_ms));
    let (bucket, mut writes) = (table_on_two_sets(&mut world), Vec::new());
    // Together the rounds are long enough to slew 900 ms away.
    for _ in 0..8 {
        let victim = metas[world.draw() as usize % metas.len()];
        world.crash(victim);
        world.wait(Duration::from_secs(6));
        world.restart(victim);
        world.wait(Duration::from_secs(6));
        for [first, second] in [["data", "log"], ["data", "log"], ["log", "data"], ["log", "data"]] {
            let both = async move |it: Client| [write(&it, bucket, first).await, write(&it, bucket, second).await];
            let both = finish(&mut world, both);
            assert_ne!(both[0].0, both[1].0, "the keys are on different sets");
            writes.extend(both);
            // Writes through two gateways are ordered from this distance on.
            world.wait(Duration::from_millis(GROUP_OFFSET_MS_WARN));
        }
    }
    let overtaken = writes.windows(2).find(|pair| pair[0].1.millis() > pair[1].1.millis());
    overtaken.map_or(Ok(()), |pair| Err(format!("a later write has an earlier time: {pair:?}")))
}

#[test]
fn writes_keep_their_order_across_sets_whose_clocks_are_late_or_early() {
    plinth_tests::seed::each(1, |seed| {
        for skew_ms in [-900, -5_000, 900] {
            assert_eq!(writes_keep_their_order(seed, skew_ms), Ok(()), "{skew_ms} ms");
        }
    });
    let faulty = InjectedFault::SteerByOwnSet.inject(|| writes_keep_their_order(1, -900));
    assert!(faulty.is_err(), "a shard that follows its own set's clocks is noticed");
}
