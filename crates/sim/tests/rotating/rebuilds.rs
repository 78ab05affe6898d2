//! How fast a cluster of rotating drives rebuilds a lost one, and what its clients notice.

use super::SHAPE;
use crate::moves::ask;
use crate::objects::{bucket, content, deadline, get, put};
use crate::world::{bucket_of, shard_stat};
use futures_util::future::join_all;
use plinth_client::Client;
use plinth_journal::sim::SeededRng;
use plinth_protocol::cluster::map::ShardStart;
use plinth_protocol::cluster::ranges::SplitRequest;
use plinth_protocol::meta::{AdminRequest, Command, FilledIn, JobCommand, Outcome, Query, Reply};
use plinth_protocol::repair::RepairsQuery;
use plinth_protocol::stripe::Code;
use plinth_protocol::{GroupId, HybridTime};
use plinth_sim::{Shape, Speed, Trace, World};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NODES: u64 = 8;
const FRAGMENTS_PER_DRIVE: u64 = 800;
const CODE: Code = Code::new(3, 2);
/// The smallest objects that are divided among k fragments, and those that clients read.
const STRIPED_BYTES: usize = 260 << 10;
const SMALL_BYTES: usize = 16 << 10;
const SMALL_OBJECTS_PER_DRIVE: u64 = 20;
const WRITERS: u64 = 32;
/// Each reader pauses for up to so long after a GET. Four of them keep a drive nearly half busy.
const READERS_PER_DRIVE: u64 = 4;
const PAUSE_MS_MAX: u64 = 200;
/// How long the readers are measured before the loss.
const QUIET_TIME: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(40);

/// Returns a cluster of nodes with one drive each, and with objects.
fn filled(nodes: u64) -> World {
    let shape = Shape { storages: nodes, code: CODE, ..SHAPE };
    let mut world = World::start(11, shape, Speed::ROTATING, Trace::default());
    ask(&mut world, "objects are written", async move |client| {
        let bucket = bucket(&client).await;
        let striped = content(1, STRIPED_BYTES);
        let write = async |writer: u64| {
            for number in (writer..nodes * FRAGMENTS_PER_DRIVE / CODE.width() as u64).step_by(WRITERS as usize) {
                put(&client, bucket, &format!("striped{number}"), &striped).await;
            }
            for number in (writer..nodes * SMALL_OBJECTS_PER_DRIVE).step_by(WRITERS as usize) {
                put(&client, bucket, &format!("small{number}"), &striped[..SMALL_BYTES]).await;
            }
        };
        join_all((0..WRITERS).map(write)).await;
    });
    world
}

/// Has clients read small objects for ever. Returns the list to which they add the time of each GET.
fn start_readers(world: &mut World, nodes: u64) -> Rc<RefCell<Vec<Duration>>> {
    let times: Rc<RefCell<Vec<Duration>>> = Rc::default();
    let noted = times.clone();
    world.client(async move |client| {
        let bucket = bucket_of(&client).await;
        let read = async |reader: u64| {
            let mut rng = SeededRng::new(reader);
            loop {
                sleep(Duration::from_millis(rng.below(PAUSE_MS_MAX))).await;
                let key = format!("small{}", rng.below(nodes * SMALL_OBJECTS_PER_DRIVE));
                let begun = Instant::now();
                assert!(get(&client, bucket, &key).await.is_some());
                noted.borrow_mut().push(begun.elapsed());
            }
        };
        join_all((0..nodes * READERS_PER_DRIVE).map(read)).await;
    });
    times
}

/// Waits until the shard has recorded the first rebuilt fragments. Returns how many stripes are left.
async fn first_progress(client: &Client) -> u64 {
    let mut most = 0;
    loop {
        let left = shard_stat(client).await.fill_ins;
        if left < most {
            return left;
        }
        most = left;
        sleep(POLL).await;
    }
}

/// Loses a drive. Returns the fragments a second from the first commit of its rebuild to the last; `begins` is called at
/// the first.
fn rebuild_rate(world: &mut World, begins: impl FnOnce() + 'static) -> f64 {
    let disk = world.map.disks[0].clone();
    world.crash(disk.node);
    world.request(AdminRequest::ReplaceDisk(disk.name));
    let rate = Rc::new(Cell::new(None));
    let found = rate.clone();
    world.client(async move |client| {
        let fragments = first_progress(&client).await;
        let begun = Instant::now();
        begins();
        while shard_stat(&client).await.fill_ins > 0 {
            sleep(POLL).await;
        }
        found.set(Some(fragments as f64 / begun.elapsed().as_secs_f64()));
    });
    let end = world.elapsed() + Duration::from_secs(600);
    while rate.get().is_none() {
        assert!(world.elapsed() < end, "the drive is rebuilt");
        world.wait(POLL);
    }
    rate.get().unwrap()
}

fn p99(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

#[test]
#[ignore = "a measurement: make rotating"]
fn twice_the_nodes_rebuild_a_drive_much_faster() {
    let [few, many] = [NODES, 2 * NODES].map(|nodes| {
        let mut world = filled(nodes);
        world.wait(QUIET_TIME);
        rebuild_rate(&mut world, || ())
    });
    println!("fragments a second without clients: {few:.0} on {NODES} nodes, {many:.0} on twice as many");
    assert!(many >= 1.6 * few);
}

#[test]
#[ignore = "a measurement: make rotating"]
fn beside_clients_twice_the_nodes_are_much_faster_and_slow_reads_at_most_double() {
    let [few, many] = [NODES, 2 * NODES].map(|nodes| {
        let mut world = filled(nodes);
        let times = start_readers(&mut world, nodes);
        world.wait(QUIET_TIME);
        let quiet = p99(times.take());
        let before = times.clone();
        let rate = rebuild_rate(&mut world, move || before.borrow_mut().clear());
        let during = p99(times.take());
        println!("{nodes} nodes: {rate:.1} fragments a second; p99 of GETs {quiet:.0?} before, {during:.0?} meanwhile");
        assert!(during <= 2 * quiet);
        rate
    });
    assert!(many >= 1.6 * few);
}

/// Returns the records that would complete the stripes of a shard that lack one fragment.
async fn owed(client: &Client, group: GroupId) -> Vec<FilledIn> {
    let query = RepairsQuery { before: HybridTime(u64::MAX), after: None, spare: 1, parked: Default::default() };
    let Reply::Repairs(page) = client.query(group, Query::Repairs(query), deadline()).await.unwrap() else {
        panic!("no page")
    };
    let mut records = Vec::new();
    for (owner, stripe) in page.stripes {
        let fragments = stripe.missing.unwrap();
        records.push(FilledIn { owner, stripe: stripe.stripe, fragments, generation: Some(stripe.generation) });
    }
    records
}

#[test]
fn a_shared_commit_reaches_both_halves_of_a_shard_that_has_split() {
    let first = GroupId(1);
    let shape = Shape { storages: 5, code: CODE, ..SHAPE };
    let mut world = World::start(4, shape, Speed::FLASH, Trace::default());
    world.kill(world.map.disks[0].node);
    let (bucket, records) = ask(&mut world, "objects are written without a disk", async move |client| {
        let bucket = bucket(&client).await;
        for key in ["a", "b", "y", "z"] {
            put(&client, bucket, key, &content(1, STRIPED_BYTES)).await;
        }
        (bucket, owed(&client, first).await)
    });
    assert_eq!(records.len(), 4);
    world.request(AdminRequest::SplitShard(SplitRequest::At(ShardStart { bucket, key: "m".into() })));
    ask(&mut world, "the fragments are recorded", async move |client| {
        while client.current_map(deadline()).await.unwrap().shards.len() < 2 {
            sleep(POLL).await;
        }
        let second = client.next_shard(Some(first)).unwrap();
        assert_eq!(owed(&client, second).await.iter().filter(|record| record.owner.key.as_str() > "m").count(), 2);
        let command = Command::Job(JobCommand::FillInMany(records));
        assert_eq!(client.mutate(first, command, None, deadline()).await, Ok(Outcome::Done));
        assert!(owed(&client, first).await.iter().all(|record| record.owner.key.as_str() > "m"));
        assert!(owed(&client, second).await.iter().all(|record| record.owner.key.as_str() < "m"));
    });
    // The invariants judge the halves once each has removed the other's rows.
    world.wait(Duration::from_secs(10));
}
