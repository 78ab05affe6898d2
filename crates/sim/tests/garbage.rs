//! Tests of garbage collection in whole clusters, with slow readers, unresponsive disks, and the orphans of failed
//! uploads.
//!
//! `PLINTH_FULL=1` gives 2,000 failed uploads and ten million stuck deletes.

use crate::objects::{bucket, content, deadline, get, put};
use plinth_client::{Client, ObjectReader};
use plinth_env::InjectedFault;
use plinth_jobs::Maintenance;
use plinth_jobs::census::{self, CensusLimits};
use plinth_protocol::cluster::map;
use plinth_protocol::meta::*;
use plinth_protocol::object::{Body, Etag, ObjectBody, PartRow, StoredHeaders};
use plinth_protocol::stripe::Owner;
use plinth_protocol::*;
use plinth_sim::{Cluster, Shape, Speed, Trace, World};
use plinth_state::store::row_keys;
use plinth_state::store::rows::{self, DeferredDelete, ParkedCount, ShardRow};
use plinth_state::{Batch, Cursor, Family, KeyRange, RocksMemory, RocksStore, StateError, Store, View};
use plinth_transport::{Fault, Identity};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SHARD: GroupId = GroupId(1);
/// An object of this size has three fragments.
const SMALL: usize = 60_000;
const ETAG: Etag = Etag { md5: [7; 16], parts: None };
const HEADERS: StoredHeaders = StoredHeaders { standard: vec![], user: vec![] };

fn volume(short: u64, full: u64) -> u64 {
    if std::env::var("PLINTH_FULL").is_ok_and(|value| value == "1") { full } else { short }
}

fn world(metas: u64) -> World {
    World::start_with(1, Shape { metas, ..Shape::default() }, Speed::FLASH, Trace::default(), |limits| {
        (limits.retention_ms, limits.condemned_ms) = (14_000, 1_000);
    })
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(150);
    while !holds().await {
        assert!(Instant::now() < end, "never: {what}");
        sleep(Duration::from_millis(250)).await;
    }
}

async fn run(client: &Client, command: ObjectCommand) -> Outcome {
    client.mutate(SHARD, command.into(), None, deadline()).await.unwrap()
}

async fn delete(client: &Client, bucket: BucketId, key: &str) {
    let delete =
        DeleteObject { bucket, key: key.into(), expectation: None, bypass: false, version: None, replica: None };
    assert_eq!(run(client, ObjectCommand::DeleteObject(delete)).await, Outcome::Deleted(true));
}

async fn stat(client: &Client) -> ShardStat {
    let Ok(Reply::ShardStat(stat)) = client.query(SHARD, Query::ShardStat, deadline()).await else { panic!("silent") };
    stat
}

async fn garbage(client: &Client) -> GarbageStat {
    client.garbage_stat(SHARD).await.unwrap()
}

/// Returns how many fragments the disks have that answer.
async fn fragments(client: &Client) -> u64 {
    let mut count = 0;
    for disk in &client.map().disks {
        count += client.count_fragments(disk.disk).await.unwrap_or(0);
    }
    count
}

fn owner(bucket: BucketId, key: &str) -> Owner {
    Owner { bucket, key: key.into(), upload: None, part: None, ordinal: 0, offset: 0, version: None }
}

async fn write(client: &Client, owner: Owner, bytes: &[u8]) -> Body {
    let mut writer = client.write(owner, Some(bytes.len() as u64), Default::default());
    writer.write(bytes).await.unwrap();
    writer.finish().await.unwrap().body
}

async fn put_as_part(client: &Client, bucket: BucketId, key: &str, bytes: &[u8]) {
    let upload = UploadId(5);
    let create = CreateUpload {
        bucket,
        key: key.into(),
        upload,
        headers: HEADERS,
        algorithm: None,
        kind: None,
        acl: None,
        initiator: None,
        lock: None,
        tags: Vec::new(),
        envelope: None,
        replica: None,
        class: Default::default(),
    };
    run(client, ObjectCommand::CreateUpload(create)).await;
    let body = write(client, Owner { upload: Some(upload), part: Some(1), ..owner(bucket, key) }, bytes).await;
    let (size_bytes, modified, request) = (bytes.len() as u64, HybridTime(0), RequestId(0));
    let part = PartRow {
        size_bytes,
        md5: ETAG.md5,
        modified,
        checksum: None,
        body,
        request,
        compression: None,
        envelope: None,
    };
    run(client, ObjectCommand::PutPart(PutPart { bucket, key: key.into(), upload, number: 1, part })).await;
    let (key, parts) = (key.into(), vec![CompletePart { number: 1, etag: ETAG.to_string(), checksum: None }]);
    let complete = CompleteUpload { bucket, key, upload, parts, expectation: None, size_bytes: None, checksum: None };
    assert!(matches!(run(client, ObjectCommand::CompleteUpload(complete)).await, Outcome::Object(_)));
}

async fn view(client: &Client, bucket: BucketId, key: &str) -> ObjectView {
    let query = Query::Object(ObjectQuery { bucket, key: key.into(), body: true, version: None });
    let Ok(Reply::Object(view)) = client.query(SHARD, query, deadline()).await else { panic!("no {key}") };
    view
}

/// Opens a reader. It fetches nothing before it is asked for bytes.
async fn open(client: &Client, bucket: BucketId, key: &str) -> ObjectReader {
    let view = view(client, bucket, key).await;
    client.open(bucket, key, &view, 0..view.row.size_bytes, client.key_of(bucket, &view, None).await.unwrap())
}

async fn read(mut reader: ObjectReader) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    while let Some(piece) = reader.next().await {
        bytes.extend_from_slice(&piece?);
    }
    Ok(bytes)
}

#[test]
fn slow_reads_outlive_their_objects_and_every_voter() {
    let mut world = world(3);
    world.client(async move |client| {
        let bucket = bucket(&client).await;
        put(&client, bucket, "plain", &content(1, SMALL)).await;
        put_as_part(&client, bucket, "parts", &content(1, SMALL)).await;
        let readers = [open(&client, bucket, "plain").await, open(&client, bucket, "parts").await];
        put(&client, bucket, "plain", &content(2, SMALL)).await;
        delete(&client, bucket, "plain").await;
        delete(&client, bucket, "parts").await;
        sleep(Duration::from_secs(35)).await;
        let left = fragments(&client).await;
        for reader in readers {
            assert!(read(reader).await.unwrap() == content(1, SMALL));
        }
        assert_eq!(left, 6, "the version that nobody read has gone");
        sleep(Duration::from_secs(5)).await;
        assert_eq!((garbage(&client).await.holds, fragments(&client).await), (0, 0), "before a lease would end");
    });
    for voter in world.nodes_with(Role::Meta) {
        world.wait(Duration::from_secs(7));
        world.crash(voter);
        world.wait(Duration::from_secs(2));
        world.restart(voter);
    }
    assert!(world.run(Duration::from_secs(60)));
}

#[test]
fn ignored_holds_are_noticed() {
    plinth_tests::catches(InjectedFault::IgnoreHolds, "simulated slow reads", || {
        slow_reads_outlive_their_objects_and_every_voter();
        Ok::<(), String>(())
    });
}

#[test]
fn a_gateway_that_can_not_renew_breaks_the_read_off() {
    let mut world = world(1);
    let network = world.network.clone();
    world.client(async move |client| {
        let bucket = bucket(&client).await;
        put(&client, bucket, "k", &content(1, SMALL)).await;
        let reader = open(&client, bucket, "k").await;
        delete(&client, bucket, "k").await;
        until("it is held", async || garbage(&client).await.holds == 1).await;
        network.cut(client.config().node, NodeId(1));
        sleep(Duration::from_secs(22)).await;
        assert!(read(reader).await.unwrap_err().text.contains("no hold"));
        network.heal_all();
        until("the hold has ended", async || fragments(&client).await == 0).await;
    });
    assert!(world.run(Duration::from_secs(200)));
}

#[test]
fn parked_deletes_end_when_their_disk_returns_or_is_declared_lost() {
    for returns in [true, false] {
        let mut world = world(1);
        let silent = world.nodes_with(Role::Storage)[0];
        world.client(async move |client| {
            let bucket = bucket(&client).await;
            for _ in 0..12 {
                put(&client, bucket, "k", &content(1, SMALL)).await;
            }
            delete(&client, bucket, "k").await;
        });
        assert!(world.run(Duration::from_secs(30)));
        world.crash(silent);
        world.client(async move |client| {
            until("the other disks are empty", async || fragments(&client).await == 0).await;
            let is_parked = async || {
                let waiting = stat(&client).await.deferred_deletes;
                garbage(&client).await.parked == [(client.map().disks[0].disk, waiting)]
            };
            until("the rest is parked", is_parked).await;
        });
        assert!(world.run(Duration::from_secs(30)));
        if returns {
            world.restart(silent);
        }
        world.client(async move |client| {
            until("no delete waits", async || stat(&client).await.deferred_deletes == 0).await;
            assert_eq!((fragments(&client).await, garbage(&client).await.pending_bytes), (0, 0));
        });
        assert!(world.run(Duration::from_secs(if returns { 20 } else { 200 })));
    }
}

/// Writes the fragments of two uploads. One is never committed, as after a crash; the other is refused.
async fn fail_two_uploads(client: &Client, bucket: BucketId, key: &str, bytes: &[u8]) -> WriterId {
    write(client, owner(bucket, key), bytes).await;
    let body = write(client, owner(bucket, key), bytes).await;
    let Body::Stripes(stripes) = &body else { panic!("no stripes") };
    let writer = stripes[0].stripe.writer();
    let (body, size_bytes) =
        (ObjectBody { headers: HEADERS, body, compression: None, envelope: None }, bytes.len() as u64);
    let expectation = Some(Expectation { kind: ExpectationKind::Absent, etag: None });
    let put = PutObject {
        bucket,
        key: key.into(),
        size_bytes,
        etag: ETAG,
        checksum: None,
        body,
        expectation,
        acl: None,
        lock: None,
        tags: Vec::new(),
        version: None,
        via: None,
        replica: None,
        class: Default::default(),
    };
    let outcome = client.mutate(SHARD, ObjectCommand::PutObject(put).into(), None, deadline()).await;
    assert!(!matches!(outcome, Ok(Outcome::Object(_))));
    writer
}

#[test]
fn failed_uploads_leave_nothing_and_cost_no_object() {
    let mut world = world(1);
    world.client(async move |client| _ = bucket(&client).await);
    assert!(world.run(Duration::from_secs(30)));
    // In waves, since the disks are small.
    let pairs = volume(10, 100);
    for wave in 1..=volume(1, 10) {
        world.client(async move |client| {
            let bucket = client.bucket_now("warehouse").await.unwrap().unwrap().bucket;
            let (key, bytes, mut writer) = (format!("k{wave}"), content(0, 1 << 20), WriterId(0));
            put(&client, bucket, &key, &content(wave, SMALL)).await;
            for _ in 0..pairs {
                writer = fail_two_uploads(&client, bucket, &key, &bytes).await;
            }
            // Writers grow old by the entries of the system group, and an idle one has few.
            sleep(Duration::from_secs(26)).await;
            let entry = ClusterCommand::RegisterWriter(client.config().node);
            client.mutate(GROUP_SYSTEM, entry.into(), None, deadline()).await.unwrap();
            until("the writer is fenced", async || stat(&client).await.fence > writer).await;
            let limits = CensusLimits { orphans_percent_max: 100, ..CensusLimits::default() };
            let first = census::run(&client, &mut |_, _| {}, limits).await.unwrap();
            assert_eq!((first.orphan_stripes, first.condemned), (2 * pairs, 2 * pairs));
            let second = census::run(&client, &mut |_, _| {}, limits).await.unwrap();
            assert_eq!((second.orphan_stripes, second.restored), (0, 0), "no condemned stripe has a row");
            // A stolen gateway names another owner for a stripe that is needed.
            let Body::Stripes(live) = view(&client, bucket, &key).await.body.unwrap().body else { panic!("inline") };
            let forged = Orphan { owner: owner(bucket, "invented"), stripe: live[0].clone() };
            assert_eq!(client.condemn(SHARD, vec![forged]).await, Ok(1));
            until("no delete waits", async || stat(&client).await.deferred_deletes == 0).await;
            assert_eq!(fragments(&client).await, 3 * wave);
            for wave in 1..=wave {
                assert!(get(&client, bucket, &format!("k{wave}")).await.unwrap() == content(wave, SMALL));
            }
        });
        assert!(world.run(Duration::from_secs(400)));
    }
    let broken = world.take_broken();
    let is_forgery =
        |text: &String| text.starts_with("V17") && text.contains("is condemned; the model of garbage keeps it");
    assert!(
        broken.len() as u64 == volume(1, 10) && broken.iter().all(is_forgery),
        "only the forgeries are noticed: {broken:?}"
    );
}

/// Makes so many of the one parked delete in the database of a voter that has stopped.
fn multiply_parked(voter: &Path, count: u64) {
    let group = voter.join("groups/1");
    let current = std::fs::read_to_string(group.join("CURRENT")).unwrap();
    let store = RocksStore::open(&group.join(current.trim()), &RocksMemory::new(8 << 20, 256 << 20)).unwrap();
    let view = store.view();
    let cursor = view.cursor(Family::Deletes, &KeyRange::default()).unwrap();
    let (place, row) = cursor.item().expect("the voter has flushed its rows");
    let (disk, _) = row_keys::parse_parked(place).unwrap();
    let mut row: DeferredDelete = rows::decode(Family::Deletes, row).unwrap();
    let write = |batch: &Batch| {
        while let Err(error) = store.write(batch) {
            assert!(matches!(error, StateError::Stalled), "{error}");
            store.flush().unwrap();
        }
    };
    let mut batch = Batch::new();
    for number in 1..count {
        (row.at, row.stripes[0].stripe) = (HybridTime(number), StripeId(number.into()));
        batch.put(Family::Deletes, row_keys::parked(disk, &row_keys::deferred(row.at, 0, 0)), rows::encode(&row));
        if number % 10_000 == 0 {
            write(&std::mem::take(&mut batch));
        }
    }
    let shard = rows::decode(Family::State, &view.get(Family::State, row_keys::SHARD).unwrap().unwrap()).unwrap();
    batch.put(Family::State, row_keys::SHARD.to_vec(), rows::encode(&ShardRow { deferred_deletes: count, ..shard }));
    batch.put(Family::State, row_keys::parked_count(disk), rows::encode(&ParkedCount { disk, rows: count }));
    write(&batch);
    store.flush().unwrap();
}

async fn delete_until_due(client: &Client, bucket: BucketId, key: &str) {
    delete(client, bucket, key).await;
    let deleted = client.group_time(SHARD);
    until("the safe point has passed it", async || garbage(client).await.safe_point > deleted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stuck_deletes_delay_neither_a_fill_in_nor_a_fresh_delete() {
    // Each object has a fragment on every disk.
    let mut cluster = Cluster::start(Shape { metas: 1, storages: 5, ..Shape::default() }).await;
    let (client, bytes, stuck) = (cluster.client().await, content(1, 1 << 20), volume(100_000, 10_000_000));
    let (bucket, voter, gateway) = (bucket(&client).await, NodeId(1), client.config().node);
    let [dead, slow, ..] = cluster.nodes_with(Role::Storage)[..] else { panic!("five nodes") };
    cluster.stop_node(voter).await;
    cluster.retention_ms = 0;
    cluster.start_node(voter).await;
    for key in ["first", "fresh"] {
        put(&client, bucket, key, &bytes).await;
    }
    cluster.network.cut(gateway, dead);
    delete_until_due(&client, bucket, "first").await;
    Maintenance::run_once(&client).await;
    cluster.stop_node(voter).await;
    multiply_parked(&cluster.folder(voter), stuck);
    cluster.start_node(voter).await;
    cluster.network.heal_all();
    cluster.network.cut(gateway, slow);
    put(&cluster.client().await, bucket, "owing", &bytes).await;
    cluster.network.heal_all();
    cluster.stop_node(dead).await;
    // As a node says when it stops cleanly.
    let identity =
        Identity { cluster: cluster.map.cluster, node: dead, roles: vec![Role::Storage], incarnation: Incarnation(1) };
    let down = ClusterCommand::SetNodeState(SetNodeState { node: dead, state: map::State::Down });
    let last_words = cluster.client_over(|_| cluster.link(identity)).await;
    last_words.mutate(GROUP_SYSTEM, down.into(), None, deadline()).await.unwrap();
    until("the node is down", async || client.map().node(dead).unwrap().state == map::State::Down).await;
    delete_until_due(&client, bucket, "fresh").await;
    assert_eq!(stat(&client).await.fill_ins, 1);

    // Whoever asks the dead disk now waits for a time-out.
    cluster.network.set_fault(gateway, dead, Fault::Lose);
    let begun = Instant::now();
    Maintenance::run_once(&cluster.client().await).await;
    let took = begun.elapsed();
    cluster.network.heal_all();
    println!("a round beside {stuck} stuck deletes took {took:?}");
    assert!(took < client.config().maintenance_every, "{took:?}");
    assert_eq!((stat(&client).await.fill_ins, fragments(&client).await), (0, 4));
    assert_eq!(garbage(&client).await.parked, [(cluster.map.disks[0].disk, stuck + 1)]);
}

/// Inventory reports and access logs, while the metadata refuses growth.
mod deliveries_without_room {
    use super::{bucket, content};
    use plinth_client::Delivery;
    use plinth_protocol::meta::Reply;
    use plinth_protocol::wire::Wire;
    use plinth_protocol::{Failure, FailureKind, Method};
    use plinth_sim::{Cluster, Shape};
    use plinth_transport::{BoxFuture, Call, Link, Peer};
    use std::sync::Arc;

    /// A link on which every answer of the metadata says that there is no room.
    struct NoRoom(Arc<dyn Link>);

    impl Link for NoRoom {
        fn call<'a>(&'a self, peer: &'a Peer, call: Call) -> BoxFuture<'a, Result<plinth_transport::Reply, Failure>> {
            Box::pin(async move {
                let method = call.method;
                let mut reply = self.0.call(peer, call).await?;
                if method == Method::Meta
                    && let Ok(Reply::Timed(mut timed)) = Reply::decode(&reply.header)
                {
                    timed.no_room = Some(true);
                    reply.header = Reply::Timed(timed).to_bytes();
                }
                Ok(reply)
            })
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn write_no_stripe_that_would_become_an_orphan() {
        let cluster = Cluster::start(Shape { metas: 1, storages: 5, ..Shape::default() }).await;
        let client = cluster.client_over(|link| Arc::new(NoRoom(link))).await;
        bucket(&client).await;
        assert!(client.is_growth_refused());
        let delivery = Delivery { from: "root", bucket: "warehouse", owner: None, encryption: None };
        let refused = client.deliver(delivery, "report", "text/csv", &content(1, 60_000)).await.unwrap_err();
        assert_eq!((refused.kind, super::fragments(&client).await), (FailureKind::Full, 0));
    }
}
