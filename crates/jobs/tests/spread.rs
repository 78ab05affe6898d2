//! Tests of background work on several gateways, against metadata that takes time to answer.
//!
//! Time is paused: it moves on only when nothing else can, so the rates are those of the protocol and not of this machine.

use crate::fakes::*;
use bytes::Bytes;
use plinth_client::Client;
use plinth_jobs::{LifecycleWorker, Maintenance, RepackWorker, Runner};
use plinth_protocol::bucket::lifecycle::*;
use plinth_protocol::bucket::{BucketChange, BucketDocument, DocumentKind, DocumentName};
use plinth_protocol::cluster::map::{NodeRecord, PlacementGroup};
use plinth_protocol::meta::*;
use plinth_protocol::object::Body;
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::stripe::{Code, StripeRef};
use plinth_protocol::wire::Wire;
use plinth_protocol::*;
use plinth_transport::{BoxFuture, Request, Response, Service};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const BUCKETS: usize = 12;
const OBJECTS: usize = 1_000;

/// A metadata node whose every answer takes a while.
struct Distant(MetaService, Duration);

impl Service for Distant {
    fn serve(&self, request: Request) -> BoxFuture<'static, Result<Response, Failure>> {
        let (answer, delay) = (self.0.serve(request), self.1);
        Box::pin(async move {
            sleep(delay).await;
            answer.await
        })
    }
}

/// Lets two days pass, slows the metadata down, and connects so many gateways, all of which the map knows.
pub async fn gateways(cluster: &Cluster, count: u64, delay: Duration) -> Vec<Client> {
    cluster.meta.wall.fetch_add(2 * DAY_MS, Relaxed);
    cluster.wall.fetch_add(2 * DAY_MS, Relaxed);
    for node in (1..=3).map(NodeId) {
        cluster
            .network
            .attach(identity(node, Role::Meta), Arc::new(Distant(MetaService(cluster.meta.clone(), node), delay)));
    }
    let nodes = (0..count).map(|number| NodeId(GATEWAY.0 + number));
    for node in nodes.clone() {
        let map = &mut cluster.meta.state.lock().unwrap().map;
        map.nodes.push(NodeRecord { node, roles: vec![Role::Gateway], ..map.nodes[0].clone() });
    }
    let mut clients = Vec::new();
    for node in nodes {
        let mut config = cluster.config();
        (config.node, config.seed, config.maintenance_every) =
            (node, [node.0 as u8 + 1; 32], Duration::from_millis(500));
        clients.push(
            Client::connect(config, Arc::new(cluster.network.link(identity(node, Role::Gateway)))).await.unwrap(),
        );
    }
    clients
}

/// Returns how long it takes until something holds.
pub async fn time_until(mut holds: impl AsyncFnMut() -> bool) -> f64 {
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < Duration::from_secs(550), "it never ends");
        sleep(Duration::from_millis(500)).await;
    }
    began.elapsed().as_secs_f64()
}

/// Returns a cluster with so many deferred deletes.
async fn with_garbage(count: u64) -> Cluster {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    let first = stripes(&put(&client, "key", &noise(1, 10_000)).await.unwrap())[0].clone();
    for number in 0..count {
        let stripe = StripeRef { stripe: StripeId::new(first.stripe.writer(), 1_000 + number, 0), ..first.clone() };
        publish(&client, "key", 10_000, Body::Stripes(vec![stripe])).await.unwrap();
    }
    assert_eq!(cluster.meta.state.lock().unwrap().deletes().len() as u64, count);
    cluster
}

async fn time_of_garbage(count: u64) -> f64 {
    let cluster = with_garbage(12_000).await;
    let clients = gateways(&cluster, count, Duration::from_millis(300)).await;
    let _work = Vec::from_iter(clients.iter().map(Maintenance::start));
    time_until(async || cluster.meta.state.lock().unwrap().deletes().is_empty()).await
}

#[tokio::test(start_paused = true)]
async fn four_gateways_collect_the_garbage_of_one_shard_three_times_as_fast() {
    let (one, four) = (time_of_garbage(1).await, time_of_garbage(4).await);
    println!("garbage: {one} s with one gateway, {four} s with four");
    assert!(one >= 3.0 * four, "{one} s and {four} s");
}

#[tokio::test(start_paused = true)]
async fn the_lane_of_a_gateway_that_does_nothing_passes_to_another() {
    let cluster = with_garbage(100).await;
    let clients = gateways(&cluster, 2, Duration::ZERO).await;
    let _work = Maintenance::start(&clients[0]);
    let left = || cluster.meta.state.lock().unwrap().deletes().len();
    time_until(async || left() < 100).await;
    assert!(left() > 25, "{} are left to the other gateway", left());
    cluster.wall.fetch_add(10_000, Relaxed);
    time_until(async || left() == 0).await;
}

/// Returns a rule by which objects expire after a day.
fn expiry() -> BucketChange {
    let filter =
        LifecycleFilter { form: FilterForm::And, prefix: None, tags: vec![], larger_than: Some(0), smaller_than: None };
    let rule = LifecycleRule {
        id: "old".into(),
        enabled: true,
        filter,
        expiration: Some(Expiration::Days(1)),
        noncurrent: None,
        abort_days: None,
        transitions: vec![],
        noncurrent_transitions: vec![],
    };
    let name = DocumentName { kind: DocumentKind::Lifecycle, id: String::new() };
    let document = BucketDocument { name, content: Lifecycle { rules: vec![rule], minimum_varies: false }.to_bytes() };
    BucketChange::PutDocument(document)
}

/// Returns a cluster with buckets under that rule, and one bucket without.
async fn with_rules() -> Cluster {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    for number in 0..=BUCKETS {
        let created = client.create_bucket(&format!("bucket-{number}"), "root", None, None, Vec::new()).await;
        let Ok(Outcome::Bucket(row)) = created else { panic!("{created:?}") };
        if number > 0 {
            client.configure_bucket(&row, expiry()).await.unwrap();
        }
        for key in 0..OBJECTS {
            publish_in(&client, row.bucket, &format!("k{key}"), 1, Body::Inline(Bytes::from_static(b"x")))
                .await
                .unwrap();
        }
    }
    cluster
}

/// A lifecycle job under way.
struct Job {
    runners: Vec<Runner>,
    client: Client,
    id: JobId,
}

impl Job {
    async fn start(cluster: &Cluster, count: u64) -> Job {
        let clients = gateways(cluster, count, Duration::from_secs(1)).await;
        Job::start_on(clients, JobKind::Lifecycle, None).await
    }

    async fn start_on(clients: Vec<Client>, kind: JobKind, cursor: Option<Bytes>) -> Job {
        let create = CreateJob { kind, by: "mai".into(), reason: String::new(), idle_ms: None, cursor };
        let created = clients[0].mutate(GROUP_SYSTEM, JobCommand::CreateJob(create).into(), None, soon()).await;
        let Ok(Outcome::Job(row)) = created else { panic!("{created:?}") };
        let runners = clients.iter().map(|client| {
            Runner::start(client, vec![Box::new(LifecycleWorker { day_ms: DAY_MS }), Box::new(RepackWorker)])
        });
        Job { runners: runners.collect(), client: clients[0].clone(), id: row.id }
    }

    async fn row(&self) -> JobRow {
        let Ok(Reply::Jobs(list)) = self.client.query(GROUP_SYSTEM, Query::Jobs(JobsQuery::new(true)), soon()).await
        else {
            panic!("no jobs")
        };
        list.jobs.into_iter().find(|row| row.id == self.id).unwrap()
    }

    async fn objects(&self) -> usize {
        let Ok(Reply::ShardStat(stat)) = self.client.query(GroupId(1), Query::ShardStat, soon()).await else {
            panic!("silent")
        };
        stat.objects as usize
    }

    async fn control(&self, request: JobRequest) {
        let control = ControlJob { job: self.id, request, by: "mai".into(), reason: String::new() };
        self.client.mutate(GROUP_SYSTEM, JobCommand::ControlJob(control).into(), None, soon()).await.unwrap();
    }

    /// Returns the job once it is done, after which only the bucket without a rule has objects.
    async fn end(&self) -> JobRow {
        time_until(async || self.row().await.state.is_finished()).await;
        let row = self.row().await;
        assert_eq!((row.state, self.objects().await), (JobState::Done, OBJECTS), "{row:?}");
        row
    }
}

/// Returns the time from the first expiry to the last.
async fn time_of_lifecycle(count: u64) -> f64 {
    let cluster = with_rules().await;
    let job = Job::start(&cluster, count).await;
    time_until(async || job.objects().await < (BUCKETS + 1) * OBJECTS).await;
    let time = time_until(async || job.objects().await == OBJECTS).await;
    let (row, all) = (job.end().await, (BUCKETS * OBJECTS) as u64);
    assert_eq!(row.result.unwrap(), format!("{all} versions expired, 0 uploads aborted"));
    assert_eq!(row.progress.map(|progress| (progress.done, progress.total)), Some((all, Some(all))));
    time
}

#[tokio::test(start_paused = true)]
async fn four_gateways_apply_lifecycle_rules_three_times_as_fast() {
    let (one, four) = (time_of_lifecycle(1).await, time_of_lifecycle(4).await);
    println!("lifecycle: {one} s with one gateway, {four} s with four");
    assert!(one >= 3.0 * four, "{one} s and {four} s");
}

#[tokio::test(start_paused = true)]
async fn a_divided_job_rests_when_it_is_paused_and_outlives_the_gateway_that_directs_it() {
    let cluster = with_rules().await;
    let mut job = Job::start(&cluster, 3).await;
    time_until(async || job.objects().await < (BUCKETS - 2) * OBJECTS).await;
    job.control(JobRequest::Pause).await;
    sleep(Duration::from_secs(10)).await;
    let left = job.objects().await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(job.objects().await, left);
    job.control(JobRequest::Resume).await;
    time_until(async || job.objects().await < left - OBJECTS).await;
    let row = job.row().await;
    assert!(row.is_divided);
    job.runners.remove((row.lease.unwrap().node.0 - GATEWAY.0) as usize);
    job.end().await;
}

/// Returns the time in which so many gateways expire all objects of one bucket that eight shards hold.
async fn time_of_cut_bucket(count: u64) -> f64 {
    const KEYS: u64 = 32_000;
    let splits = vec!["04000", "08000", "12000", "16000", "20000", "24000", "28000"];
    let cluster = Cluster::new(Shape { splits, ..Shape::default() });
    let (client, name, owner) = (cluster.client().await, "lake".into(), "root".into());
    let create =
        CreateBucket { bucket: BUCKET, name, owner, location: None, numbered: true, access: None, changes: vec![] };
    let Ok(Outcome::Bucket(row)) = client.create_bucket_as(create).await else { panic!("no bucket") };
    client.configure_bucket(&row, expiry()).await.unwrap();
    for key in 0..KEYS {
        publish(&client, &format!("{key:05}"), 1, Body::Inline(Bytes::from_static(b"x"))).await.unwrap();
    }
    let job = Job::start(&cluster, count).await;
    let left = || cluster.meta.state.lock().unwrap().object_count();
    time_until(async || left() < KEYS as usize).await;
    let time = time_until(async || left() == 0).await;
    time_until(async || job.row().await.state.is_finished()).await;
    let row = job.row().await;
    assert_eq!(row.result.unwrap(), format!("{KEYS} versions expired, 0 uploads aborted"));
    assert_eq!(row.progress.map(|progress| (progress.done, progress.total)), Some((KEYS, Some(KEYS))));
    time
}

#[tokio::test(start_paused = true)]
async fn four_gateways_share_the_lifecycle_of_one_bucket() {
    let (one, four) = (time_of_cut_bucket(1).await, time_of_cut_bucket(4).await);
    println!("lifecycle of one bucket: {one} s with one gateway, {four} s with four");
    assert!(one >= 3.0 * four, "{one} s and {four} s");
}

/// Returns the time in which so many gateways give another code to the objects of eight shards.
async fn time_of_repack(count: u64) -> f64 {
    const KEYS: usize = 160;
    let splits = vec!["020", "040", "060", "080", "100", "120", "140"];
    let (cluster, code) = (Cluster::new(Shape { splits, ..Shape::default() }), Code::new(2, 3));
    let client = cluster.client().await;
    for key in 0..KEYS {
        put(&client, &format!("{key:03}"), &noise(key as u64, 20_000)).await.unwrap();
    }
    {
        let map = &mut cluster.meta.state.lock().unwrap().map;
        let new =
            Vec::from_iter(map.pgs.iter().map(|pg| PlacementGroup { pg: PgId(100 + pg.pg.0), code, ..pg.clone() }));
        map.pgs.iter_mut().for_each(|pg| pg.closed = true);
        map.pgs.extend(new);
        (map.code, map.epoch) = (code, Epoch(map.epoch.0 + 1));
    }
    let clients = gateways(&cluster, count, Duration::from_millis(500)).await;
    let job =
        Job::start_on(clients, JobKind::Repack, Some(RepackCursor::new(Default::default(), code).to_bytes())).await;
    let time = time_until(async || job.row().await.state.is_finished()).await;
    let (row, all) = (job.row().await, KEYS as u64 * 20_000);
    assert_eq!(row.result.unwrap(), RepackCursor::result(job.client.map().pools(), Default::default(), code));
    assert_eq!(row.progress.map(|progress| (progress.done, progress.total)), Some((all, Some(all))));
    time
}

#[tokio::test(start_paused = true)]
async fn four_gateways_share_a_repack_by_ranges() {
    let (one, four) = (time_of_repack(1).await, time_of_repack(4).await);
    println!("repack: {one} s with one gateway, {four} s with four");
    assert!(one >= 2.5 * four, "{one} s and {four} s");
}

/// Returns the time in which so many gateways write 30 fragments on each of 256 nodes.
async fn time_of_repair(count: u64) -> f64 {
    let cluster = Cluster::new(Shape { nodes: 256, ..Shape::default() });
    let client = cluster.client().await;
    for key in (0..256 * 30).map(|number| format!("{number}")) {
        let body = write(&client, &key, &noise(1, 10_000), 10_000, true).await.unwrap();
        let stripe = stripes(&body)[0].clone();
        let body = Body::Stripes(vec![StripeRef { missing: Some(1), ..stripe }]);
        publish(&client, &key, 10_000, body).await.unwrap();
    }
    for disk in cluster.disks.values() {
        disk.takes_tokens.store(true, Relaxed);
        disk.set_mood(Mood::Slow(Duration::from_millis(900)));
    }
    let clients = gateways(&cluster, count, Duration::from_millis(5)).await;
    let _work = Vec::from_iter(clients.iter().map(Maintenance::start));
    time_until(async || cluster.meta.state.lock().unwrap().fill_ins().is_empty()).await
}

#[tokio::test(start_paused = true)]
async fn four_gateways_share_the_storage_nodes_of_a_repair() {
    let (one, four) = (time_of_repair(1).await, time_of_repair(4).await);
    println!("repair: {one} s with one gateway, {four} s with four");
    assert!(one >= 2.0 * four, "{one} s and {four} s");
}

#[tokio::test(start_paused = true)]
async fn of_many_idle_gateways_only_some_look_for_repairs_in_a_shard() {
    let cluster = Cluster::new(Shape { splits: vec!["b", "c", "d"], ..Shape::default() });
    let clients = gateways(&cluster, 32, Duration::ZERO).await;
    let _work = Vec::from_iter(clients.iter().map(Maintenance::start));
    sleep(Duration::from_secs(2)).await;
    let before = cluster.meta.repair_queries.load(Relaxed);
    sleep(Duration::from_secs(50)).await;
    let by_round = (cluster.meta.repair_queries.load(Relaxed) - before) / 100;
    assert!((20..50).contains(&by_round), "{by_round} questions in a round, where 8 gateways for each shard ask 32");
    let client = cluster.client().await;
    crate::repair::mark(&cluster, &client, "c", &[11]).await;
    assert!(time_until(async || cluster.meta.state.lock().unwrap().fill_ins().is_empty()).await < 3.0);
}
