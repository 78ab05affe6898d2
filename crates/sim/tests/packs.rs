//! Tests of packs in whole simulated clusters: no row names a released entry, and no pack without members stays.

mod features;
mod rowless;

use crate::objects::{bucket, content, deadline, get, put};
use bytes::Bytes;
use plinth_client::Client;
use plinth_env::InjectedFault;
use plinth_jobs::{Next, PackWorker, Progress, Worker};
use plinth_protocol::cluster::map::ShardStart;
use plinth_protocol::cluster::ranges::SplitRequest;
use plinth_protocol::meta::*;
use plinth_protocol::packs::{PACKS, PackCounts, PackCursor, PackView};
use plinth_protocol::wire::Wire;
use plinth_protocol::*;
use plinth_sim::{Shape, Speed, Trace, World};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Longer than a delete takes to be carried out, even one that a release has queued.
const SETTLE: Duration = Duration::from_secs(25);
const WORKER: PackWorker = PackWorker { day_ms: 86_400_000 };

type Objects = BTreeMap<String, Vec<u8>>;

/// Starts a cluster whose packs hold up to 384 KiB.
fn world(seed: u64, metas: u64) -> World {
    let shape = Shape { metas, fragment_bytes_max: 128 << 10, ..Shape::default() };
    let mut world = World::start_with(seed, shape, Speed::FLASH, Trace::default(), |limits| {
        limits.retention_ms = 6_000;
        limits.writer_age_ms = 3_600_000;
    });
    world.operator_client(hold_daily_job_off);
    assert!(world.run(Duration::from_secs(30)));
    world
}

/// These tests take the job's steps themselves. A paused job keeps the gateway from ordering the daily one.
async fn hold_daily_job_off(operator: Client) {
    hold_job_off(operator, plinth_protocol::meta::JobKind::Pack).await;
}

async fn hold_job_off(operator: Client, kind: plinth_protocol::meta::JobKind) {
    use plinth_protocol::meta::{ControlJob, CreateJob, JobCommand, JobRequest, Outcome};
    let send = async |command: JobCommand| {
        operator.mutate(plinth_protocol::GROUP_SYSTEM, command.into(), None, deadline()).await
    };
    let (by, reason) = (String::from("test"), String::from("by hand"));
    let create = CreateJob { kind, by: by.clone(), reason: reason.clone(), idle_ms: None, cursor: None };
    let Ok(Outcome::Job(job)) = send(JobCommand::CreateJob(create)).await else { panic!("no job is made") };
    let paused = send(JobCommand::ControlJob(ControlJob { job: job.id, request: JobRequest::Pause, by, reason })).await;
    assert!(matches!(paused, Ok(Outcome::Job(_))), "{paused:?}");
}

fn requested(rewrites_all: bool) -> Option<Bytes> {
    Some(PackCursor { is_requested: true, rewrites_all, ..PackCursor::default() }.to_bytes())
}

/// Does steps of a job, also after failures, until it ends or `stops` holds for its cursor.
async fn run_until(client: &Client, mut cursor: Option<Bytes>, stops: fn(&PackCursor) -> bool) -> Next {
    loop {
        match WORKER.step(client, cursor.clone(), &Progress::default()).await.map(|step| step.next) {
            Ok(Next::GoOn(next)) if !stops(&PackCursor::decode(&next).unwrap()) => cursor = Some(next),
            Ok(end) => return end,
            Err(_) => sleep(Duration::from_millis(500)).await,
        }
    }
}

async fn run_job(client: &Client, cursor: Option<Bytes>) -> Next {
    run_until(client, cursor, |_| false).await
}

async fn write(client: &Client, bucket: BucketId, objects: &RefCell<Objects>, key: &str, bytes: Vec<u8>) {
    put(client, bucket, key, &bytes).await;
    objects.borrow_mut().insert(key.into(), bytes);
}

async fn delete(client: &Client, bucket: BucketId, objects: &RefCell<Objects>, key: &str) {
    let delete =
        DeleteObject { bucket, key: key.into(), expectation: None, bypass: false, version: None, replica: None };
    let command = ObjectCommand::DeleteObject(delete).into();
    client.mutate(client.group_of(bucket, key), command, None, deadline()).await.unwrap();
    objects.borrow_mut().remove(key);
}

async fn all_packs(client: &Client) -> Vec<PackView> {
    let mut all = Vec::new();
    let mut next = Some(String::new());
    while let Some(from) = next {
        let page = client.packs(&from, 3).await.unwrap();
        all.extend(page.packs);
        next = page.next;
    }
    all
}

/// Reads every object, and checks the entry that its row names. Returns how many objects are packed.
async fn audit(client: &Client, bucket: BucketId, objects: &RefCell<Objects>) -> usize {
    let objects = objects.borrow().clone();
    let mut packed = 0;
    for (key, bytes) in objects {
        let query = Query::Object(ObjectQuery { bucket, key: key.clone(), body: true, version: None });
        let reply = client.query(client.group_of(bucket, &key), query, deadline()).await.unwrap();
        let Reply::Object(view) = reply else { panic!("{key} is gone") };
        if let Some(member) = view.body.unwrap().body.member() {
            let pack = client.pack(&member.at.pack).await.unwrap().unwrap_or_else(|| panic!("{key} has no pack"));
            assert!(!pack.row.is_released(member.at.entry), "{key} names a released entry");
            packed += 1;
        }
        assert!(get(client, bucket, &key).await == Some(bytes), "{key} has other bytes");
    }
    packed
}

/// Returns a sum over the shards' counts, once they are complete.
async fn counted(client: &Client, of: fn(PackCounts) -> u64) -> u64 {
    let mut sum = 0;
    for group in client.each_shard() {
        while client.count_small_objects(group).await.unwrap() {}
        let Ok(Reply::ShardStat(stat)) = client.query(group, Query::ShardStat, deadline()).await else { panic!() };
        sum += of(stat.packs.unwrap());
    }
    sum
}

async fn delete_all(client: &Client, bucket: BucketId, objects: &RefCell<Objects>) {
    let keys = Vec::from_iter(objects.borrow().keys().cloned());
    for key in keys {
        delete(client, bucket, objects, &key).await;
    }
    await_no_packs(client, 2 * SETTLE).await;
}

/// Waits until no pack is left, and checks that nothing is counted.
async fn await_no_packs(client: &Client, patience: Duration) {
    let end = Instant::now() + patience;
    while !all_packs(client).await.is_empty() {
        assert!(Instant::now() < end, "a pack without members stays");
        sleep(Duration::from_secs(1)).await;
    }
    let left = counted(client, |it| {
        let tallies = [it.unpacked, it.members, it.packs].map(|tally| tally.count + tally.bytes + tally.disk_bytes);
        tallies.iter().sum::<u64>() + it.freeable_bytes + it.released_bytes + it.unswitched
    });
    assert_eq!(left.await, 0);
}

#[test]
fn switches_may_be_lost_repeated_and_late() {
    let mut world = world(1, 1);
    world.client(async move |client| {
        let bucket = bucket(&client).await;
        let objects = RefCell::default();
        for (number, size) in [5_000, 20_000, 65_492, 65_493, 140_000].into_iter().enumerate() {
            write(&client, bucket, &objects, &format!("k{number}"), content(number as u64, size)).await;
        }
        let Next::GoOn(waiting) = run_until(&client, requested(false), |it| it.is_waiting).await else { panic!() };
        let first = all_packs(&client).await.pop().unwrap();
        let table = client.check_pack(&first).await.unwrap();
        write(&client, bucket, &objects, "k0", content(9, 5_000)).await;
        delete(&client, bucket, &objects, "k1").await;
        assert_eq!(
            run_job(&client, Some(waiting)).await,
            Next::Done("3 objects moved into packs; 0 packs rewritten".into())
        );
        assert_eq!(client.switch_pack(&[], &first, &table, HybridTime(u64::MAX)).await, Ok(0));
        sleep(SETTLE).await;
        assert_eq!(audit(&client, bucket, &objects).await, 3);

        // The first pack's switch comes once more, after its members have moved on.
        assert_eq!(
            run_job(&client, requested(true)).await,
            Next::Done("3 objects moved into packs; 1 packs rewritten".into())
        );
        assert_eq!(client.switch_pack(&[], &first, &table, HybridTime(u64::MAX)).await, Ok(0));
        delete(&client, bucket, &objects, "k2").await;
        delete(&client, bucket, &objects, "k3").await;
        sleep(SETTLE).await;
        assert_eq!(audit(&client, bucket, &objects).await, 1);
        assert_eq!(all_packs(&client).await.len(), 1, "a pack without members stays");
        delete_all(&client, bucket, &objects).await;
    });
    assert!(world.run(Duration::from_secs(300)));
}

#[test]
fn faults_of_the_switch_and_the_release_are_noticed() {
    use InjectedFault::*;
    for fault in [RepeatedSwitchLoses, SwitchAnyPlace, KeepLostEntries, DeletePackEarly] {
        plinth_tests::catches(fault, "simulated packs", || {
            switches_may_be_lost_repeated_and_late();
            Ok::<(), String>(())
        });
    }
}

#[test]
fn any_range_of_a_member_is_read_and_a_slow_read_outlives_its_pack() {
    let mut world = world(1, 1);
    world.client(async move |client| {
        let bucket = bucket(&client).await;
        let objects = RefCell::default();
        let bytes = content(2, 250_000);
        write(&client, bucket, &objects, "a", content(1, 70_000)).await;
        write(&client, bucket, &objects, "b", bytes.clone()).await;
        run_job(&client, requested(false)).await;
        assert_eq!(audit(&client, bucket, &objects).await, 2);
        let query = Query::Object(ObjectQuery { bucket, key: "b".into(), body: true, version: None });
        let Ok(Reply::Object(view)) = client.query(GroupId(1), query, deadline()).await else { panic!() };
        let key = client.key_of(bucket, &view, None).await.unwrap();
        let ranges = [0..1, 65_491..65_493, 65_492..130_984, 100_000..250_000, 249_999..250_000];
        let readers = ranges.map(|range| (client.open(bucket, "b", &view, range.clone(), key.clone()), range));
        delete(&client, bucket, &objects, "a").await;
        delete(&client, bucket, &objects, "b").await;
        sleep(SETTLE).await;
        for (mut reader, range) in readers {
            let mut found = Vec::new();
            while let Some(piece) = reader.next().await {
                found.extend_from_slice(&piece.unwrap());
            }
            assert!(found == bytes[range.start as usize..range.end as usize], "{range:?}");
        }
        delete_all(&client, bucket, &objects).await;
    });
    assert!(world.run(Duration::from_secs(300)));
}

/// Has two clients run one pack job after the other, until the returned flag is set.
fn start_rival_jobs(world: &mut World) -> Rc<Cell<bool>> {
    let is_over = Rc::new(Cell::new(false));
    for rewrites_all in [false, true] {
        let ends = is_over.clone();
        world.client(async move |client| {
            while !ends.get() {
                run_job(&client, requested(rewrites_all)).await;
                sleep(Duration::from_secs(1)).await;
            }
        });
    }
    is_over
}

/// Has two jobs at once pack objects that a client keeps replacing, while nodes lose their power and shards split.
fn pack_among_faults(seed: u64) {
    let mut world = world(seed, 3);
    let objects = Rc::new(RefCell::<Objects>::default());
    let id = Rc::new(Cell::new((BucketId(0), 0)));
    let made = id.clone();
    world.client(async move |client| made.set((bucket(&client).await, client.now().millis())));
    assert!(world.run(Duration::from_secs(60)));
    let (bucket, started_ms) = id.get();
    let is_over = start_rival_jobs(&mut world);
    let written = objects.clone();
    let ends = is_over.clone();
    world.client(async move |client| {
        while !ends.get() {
            let key = format!("k{:02}", client.draw() % 24);
            let size = 4_097 + client.draw() as usize % 90_000;
            match client.draw() % 4 {
                0 => delete(&client, bucket, &written, &key).await,
                _ => write(&client, bucket, &written, &key, content(client.draw() as u64, size)).await,
            }
            let is_filled = written.borrow().len() > 14;
            sleep(Duration::from_millis(if is_filled { 1_500 } else { 50 })).await;
        }
    });
    world.run(Duration::from_secs(5));
    for round in 0..5 {
        let nodes = world.nodes();
        let victim = nodes[world.draw() as usize % nodes.len()];
        world.crash(victim);
        world.wait(Duration::from_millis(500 + seed % 4 * 1_000));
        world.restart(victim);
        let at = match round {
            1 => Some(ShardStart { bucket, key: "k08".into() }),
            2 => Some(ShardStart { bucket: PACKS, key: format!("{:012x}", started_ms + 10_000) }),
            3 => Some(ShardStart { bucket, key: "k16".into() }),
            _ => None,
        };
        at.into_iter().for_each(|at| world.request(AdminRequest::SplitShard(SplitRequest::At(at))));
        world.run(Duration::from_secs(8));
    }
    is_over.set(true);
    assert!(world.run(Duration::from_secs(200)));
    world.client(async move |client| {
        assert!(matches!(run_job(&client, requested(false)).await, Next::Done(_)));
        sleep(SETTLE).await;
        let packed = audit(&client, bucket, &objects).await;
        assert!(packed > 0 && client.map().shards.len() == 4);
        assert_eq!(counted(&client, |it| it.members.count).await, packed as u64);
        assert_eq!(counted(&client, |it| it.packs.count).await, all_packs(&client).await.len() as u64);
        delete_all(&client, bucket, &objects).await;
    });
    assert!(world.run(Duration::from_secs(300)));
}

#[test]
fn rival_jobs_keep_all_objects_among_power_cuts_and_splits() {
    plinth_tests::seed::each(2, pack_among_faults);
}
