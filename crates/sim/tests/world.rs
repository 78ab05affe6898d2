//! Tests that a cluster of simulated machines keeps its acknowledged writes, whichever machines crash.

use crate::objects::{bucket, commit, content, deadline, get, put};
use plinth_client::Client;
use plinth_protocol::meta::{
    AdminRequest, DrainRequest, JobKind, JobState, JobsQuery, PlanRequest, Query, RebalanceRequest, Reply, ShardStat,
    StripeHolder, StripesQuery,
};
use plinth_protocol::object::Body;
use plinth_protocol::stripe::{Code, StripeRef};
use plinth_protocol::{GROUP_SYSTEM, Role, StripeId};
use plinth_sim::{Shape, Speed, Trace, Weather, World};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

#[test]
fn a_cluster_on_virtual_time_serves_and_survives_a_power_cut_everywhere() {
    let mut world = World::start(1, Shape::default(), Speed::FLASH, Trace::default());
    world.set_weather(Weather { delay_max: Duration::from_millis(2), lost: 0 });
    let found = Rc::new(Cell::new(None));
    let told = found.clone();
    world.client(async move |client| {
        let bucket = bucket(&client).await;
        put(&client, bucket, "small", &content(1, 100)).await;
        put(&client, bucket, "large", &content(2, 300_000)).await;
        told.set(Some(bucket));
    });
    assert!(world.run(Duration::from_secs(60)), "the client is done");
    let bucket = found.get().unwrap();
    let nodes = world.nodes();
    nodes.iter().for_each(|node| world.crash(*node));
    world.wait(Duration::from_secs(1));
    nodes.iter().for_each(|node| world.restart(*node));
    world.client(async move |client| {
        assert_eq!(get(&client, bucket, "small").await.unwrap(), content(1, 100));
        assert_eq!(get(&client, bucket, "large").await.unwrap(), content(2, 300_000));
    });
    assert!(world.run(Duration::from_secs(60)), "what was acknowledged is read back");
}

pub async fn shard_stat(client: &Client) -> ShardStat {
    let group = client.map().shards[0].group;
    match client.query(group, Query::ShardStat, deadline()).await.unwrap() {
        Reply::ShardStat(stat) => stat,
        other => panic!("{other:?}"),
    }
}

/// Waits until slots have moved, and the shard counts the wanted number of stripes that lack fragments.
async fn await_degraded(client: &Client, wanted: u64) {
    loop {
        let (stat, moves) = (shard_stat(client).await, client.map().slot_moves());
        if moves > 0 && stat.moves == Some(moves) && stat.fill_ins == wanted {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn what_a_lost_disk_held_is_rebuilt_on_others() {
    const OBJECTS: u64 = 40;
    let size = |number: u64| 5_000 + 7_000 * number as usize;
    let mut world = World::start(3, Shape::default(), Speed::FLASH, Trace::default());
    let storages = world.nodes_with(Role::Storage);
    let (lost, held) = (storages[0], Rc::new(Cell::new(0)));
    let told = held.clone();
    world.client(async move |client| {
        let bucket = bucket(&client).await;
        for number in 0..OBJECTS {
            put(&client, bucket, &format!("o{number}"), &content(number, size(number))).await;
        }
        let disk = client.map().disks.iter().find(|disk| disk.node == lost).unwrap().disk;
        told.set(client.count_fragments(disk).await.unwrap());
    });
    assert!(world.run(Duration::from_secs(60)), "the client is done");
    let held = held.get();
    assert!(held > 0);
    world.crash(lost);
    // Nothing is rebuilt until the missing fragments have been counted.
    let gateway = world.nodes_with(Role::Gateway)[0];
    world.crash(gateway);
    world.client(async move |client| await_degraded(&client, held).await);
    assert!(world.run(Duration::from_secs(120)), "each of its {held} fragments is owed");
    world.restart(gateway);
    world.client(async |client| await_degraded(&client, 0).await);
    assert!(world.run(Duration::from_secs(60)), "all is rebuilt");
    // Each group has five of the five disks left: two more may go.
    storages[1..3].iter().for_each(|node| world.crash(*node));
    world.client(async move |client| {
        let bucket = bucket_of(&client).await;
        for number in 0..OBJECTS {
            assert_eq!(get(&client, bucket, &format!("o{number}")).await.unwrap(), content(number, size(number)));
        }
    });
    assert!(world.run(Duration::from_secs(120)), "everything is read back");
}

/// Waits until a job is in a state; returns its result.
async fn await_job(client: &Client, kind: JobKind, state: JobState) -> Option<String> {
    loop {
        let jobs = client.query(GROUP_SYSTEM, Query::Jobs(JobsQuery::new(true)), deadline()).await.unwrap();
        let Reply::Jobs(list) = jobs else { panic!("{jobs:?}") };
        if let Some(job) = list.jobs.into_iter().find(|job| (job.kind, job.state) == (kind, state)) {
            return job.result;
        }
        // A job runs only for a moment, and stays as it has ended.
        tokio::time::sleep(Duration::from_millis(if state.is_finished() { 1_000 } else { 20 })).await;
    }
}

async fn stripes_of_objects(client: &Client) -> Vec<StripeRef> {
    let all = StripesQuery { after: None, from: StripeId(0), to: None, groups: Vec::new() };
    let page = client.stripes_page(client.map().shards[0].group, all).await.unwrap();
    page.rows.into_iter().filter(|row| row.holder == StripeHolder::Object).flat_map(|row| row.stripes).collect()
}

#[test]
fn a_repack_passes_a_lost_object_over_and_names_it() {
    let mut world = World::start(8, Shape { metas: 1, ..Shape::default() }, Speed::FLASH, Trace::default());
    world.client(async |client| {
        let bucket = bucket(&client).await;
        for number in 0..20 {
            put(&client, bucket, &format!("o{number}"), &content(number, 5_000)).await;
        }
        let mut nowhere = stripes_of_objects(&client).await.remove(0);
        (nowhere.stripe.0, nowhere.sealing) = (nowhere.stripe.0 ^ 1, None);
        commit(&client, bucket, "a lost one", 5_000, Body::Stripes(vec![nowhere])).await;
    });
    assert!(world.run(Duration::from_secs(60)), "the client is done");
    let code = Code::new(4, 2);
    world.request(AdminRequest::MakePlan(PlanRequest { code: Some(code), repack: true, ..PlanRequest::default() }));
    world.client(async move |client| {
        let result = await_job(&client, JobKind::Repack, JobState::Failed).await.unwrap();
        assert!(result.contains("a lost one"), "{result}");
        assert_eq!(stripes_of_objects(&client).await.iter().filter(|stripe| stripe.code == code).count(), 20);
    });
    assert!(world.run(Duration::from_secs(900)), "the job ends");
}

#[test]
fn a_repack_outlasts_crashes_and_gains_the_space_of_the_new_code() {
    // Four full stripes of 3+2, or three of 4+2.
    const SIZE: usize = 12 * plinth_protocol::frame::FRAME_PAYLOAD_BYTES;
    const OBJECTS: u64 = 10;
    let shape = Shape { fragment_bytes_max: 64 << 10, ..Shape::default() };
    let mut world = World::start(7, shape, Speed::FLASH, Trace::default());
    world.client(async |client| {
        let bucket = bucket(&client).await;
        for number in 0..OBJECTS {
            put(&client, bucket, &format!("o{number}"), &content(number, SIZE)).await;
        }
    });
    assert!(world.run(Duration::from_secs(60)), "the client is done");
    let code = Code::new(4, 2);
    world.request(AdminRequest::MakePlan(PlanRequest { code: Some(code), repack: true, ..PlanRequest::default() }));
    world.client(async |client| drop(await_job(&client, JobKind::Repack, JobState::Running).await));
    assert!(world.run(Duration::from_secs(60)), "the job begins");
    let storages = world.nodes_with(Role::Storage);
    for node in [storages[0], world.nodes_with(Role::Gateway)[0]] {
        world.crash(node);
        world.wait(Duration::from_secs(3));
        world.restart(node);
    }
    world.client(async |client| drop(await_job(&client, JobKind::Repack, JobState::Done).await));
    assert!(world.run(Duration::from_secs(120)), "the job ends");
    storages[1..3].iter().for_each(|node| world.crash(*node));
    world.client(async move |client| {
        let live = stripes_of_objects(&client).await;
        assert!(live.iter().all(|stripe| stripe.code == code && !stripe.has_work()));
        let stored: usize =
            live.iter().flat_map(|stripe| stripe.indexes().map(|index| stripe.fragment_payload(index))).sum();
        assert_eq!(stored, OBJECTS as usize * SIZE * 6 / 4);
        let bucket = bucket_of(&client).await;
        for number in 0..OBJECTS {
            assert_eq!(get(&client, bucket, &format!("o{number}")).await.unwrap(), content(number, SIZE));
        }
    });
    assert!(world.run(Duration::from_secs(120)), "everything is read back");
}

pub async fn bucket_of(client: &Client) -> plinth_protocol::BucketId {
    client.bucket_now("warehouse").await.unwrap().expect("the bucket was made").bucket
}

#[test]
fn data_moves_back_to_a_disk_that_has_given_it_away() {
    const OBJECTS: u64 = 40;
    let size = |number: u64| 5_000 + 7_000 * number as usize;
    let mut world = World::start(5, Shape::default(), Speed::FLASH, Trace::default());
    let storages = world.nodes_with(Role::Storage);
    let (node, name) = (storages[0], Rc::new(RefCell::new(String::new())));
    let told = name.clone();
    world.client(async move |client| {
        let bucket = bucket(&client).await;
        for number in 0..OBJECTS {
            put(&client, bucket, &format!("o{number}"), &content(number, size(number))).await;
        }
        *told.borrow_mut() = client.map().disks.iter().find(|disk| disk.node == node).unwrap().name.clone();
    });
    assert!(world.run(Duration::from_secs(60)), "the client is done");
    let name = name.borrow().clone();
    let rebalance = || AdminRequest::Rebalance(RebalanceRequest { dry_run: false });
    // A request is repeated until it is carried out: the next one waits for the end of the moves before.
    for request in [
        AdminRequest::Drain(DrainRequest { names: vec![name.clone()], dry_run: false }),
        AdminRequest::ReturnDisk(name),
        rebalance(),
        rebalance(),
    ] {
        world.request(request.clone());
        assert!(world.run(Duration::from_secs(300)), "{request:?} is carried out");
    }
    // Three disks are left to most groups, and the one that everything has come back to is among them.
    storages[1..3].iter().for_each(|node| world.crash(*node));
    world.client(async move |client| {
        let map = client.map();
        let disk = map.disks.iter().find(|disk| disk.node == node).unwrap().disk;
        let groups = map.pgs.iter().filter(|pg| pg.disks.contains(&disk)).count();
        assert!(groups * 10 > map.pgs.len() * 7, "{groups} of {} groups", map.pgs.len());
        let bucket = bucket_of(&client).await;
        for number in 0..OBJECTS {
            assert_eq!(get(&client, bucket, &format!("o{number}")).await.unwrap(), content(number, size(number)));
        }
    });
    assert!(world.run(Duration::from_secs(120)), "everything is read back");
}
