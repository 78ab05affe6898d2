//! Tests of a census that is divided into parts: shared by gateways, interrupted, and guarded as a whole.
//!
//! Time is paused: it moves on only when nothing else can, so that waits are exact and cost nothing.

use crate::census::{abandon, collect_after, lose, without_times};
use crate::fakes::*;
use crate::spread::{gateways, time_until};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_client::Client;
use plinth_jobs::census::{self, ANY_ORPHANS, CensusLimits, CensusReport, CensusWorker};
use plinth_jobs::{Next, Parts, Progress, Runner, Step, Worker};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::*;
use plinth_protocol::{Failure, GROUP_SYSTEM};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// So few fragments that a census of 20 objects has several parts.
const LIMITS: CensusLimits = CensusLimits {
    fragments_max: 12,
    examples_max: 20,
    condemned_max: 100,
    orphans_percent_max: 20,
    accepts_losses: false,
};
const WORKER: CensusWorker = CensusWorker { limits: LIMITS };
/// How long each count of a part takes in the tests with runners.
const PART_TIME: Duration = Duration::from_secs(20);

/// Returns a cluster with 20 objects, whose writers are fenced, and with an orphan after each of these objects.
async fn with_orphans(shape: Shape, after: &[u64]) -> (Cluster, Client) {
    let cluster = Cluster::new(shape);
    let client = cluster.client().await;
    for number in 0..20 {
        put(&client, &format!("key{number}"), &noise(number, SIZE)).await.unwrap();
        if after.contains(&number) {
            abandon(&client, &format!("failed{number}")).await;
        }
    }
    cluster.meta.state.lock().unwrap().fence(100);
    (cluster, client)
}

async fn divide(client: &Client) -> Vec<Bytes> {
    let parts = WORKER.divide(client, None).await.unwrap();
    assert!(parts.len() >= 8, "{} parts", parts.len());
    parts.into_iter().map(|(cursor, _)| cursor).collect()
}

async fn count_parts(client: &Client, cursors: &mut [Bytes]) {
    count_parts_by(&WORKER, client, cursors).await;
}

async fn count_parts_by(worker: &CensusWorker, client: &Client, cursors: &mut [Bytes]) {
    for cursor in cursors {
        let step = worker.step(client, Some(cursor.clone()), &Progress::default()).await.unwrap();
        let Next::GoOn(counted) = step.next else { panic!("{step:?}") };
        *cursor = counted;
    }
}

async fn sum_up(client: &Client, cursors: &[Bytes]) -> CensusReport {
    serde_json::from_str(&WORKER.sum_up(client, cursors).await.unwrap()).unwrap()
}

async fn count_in_parts(client: &Client) -> CensusReport {
    let mut cursors = divide(client).await;
    count_parts(client, &mut cursors).await;
    sum_up(client, &cursors).await
}

fn condemned(cluster: &Cluster) -> usize {
    cluster.meta.state.lock().unwrap().deletes().len()
}

#[tokio::test(start_paused = true)]
async fn parts_find_and_condemn_what_a_whole_census_does() {
    let mut reports = Vec::new();
    for is_divided in [false, true] {
        let (cluster, client) = with_orphans(Shape::default(), &[0, 7, 19]).await;
        for (key, losses) in [("key2", 1), ("key15", 3)] {
            let body = view(&client, key).await.unwrap().body.unwrap().body;
            (0..losses).for_each(|index| lose(&cluster, &stripes(&body)[0], index));
        }
        reports.push(without_times(match is_divided {
            true => count_in_parts(&client).await,
            false => census::run(&client, &mut |_, _| {}, LIMITS).await.unwrap(),
        }));
    }
    let found = &reports[1];
    assert_eq!((found.condemned, found.fragments.healed, found.lost.len()), (3, 1, 1));
    assert_eq!(*found, reports[0]);
}

#[tokio::test(start_paused = true)]
async fn the_guard_against_too_many_orphans_judges_all_parts_together() {
    // Two neighbours are most of their part, and few in the cluster.
    let (cluster, client) = with_orphans(Shape::default(), &[7, 8]).await;
    let mut cursors = divide(&client).await;
    count_parts(&client, &mut cursors).await;
    assert_eq!(condemned(&cluster), 0, "a part condemns nothing");
    assert_eq!(sum_up(&client, &cursors).await.condemned, 2);

    // The rows of the newest objects are lost. The orphan in an early part is left alone too.
    let (cluster, client) = with_orphans(Shape::default(), &[0]).await;
    (14..20).for_each(|number| drop(cluster.meta.state.lock().unwrap().lose_object(&format!("key{number}"))));
    let found = count_in_parts(&client).await;
    assert_eq!((found.orphan_stripes, found.condemned, condemned(&cluster)), (7, 0, 0));
    assert!(found.not_condemned.unwrap().contains("all stripes"));
}

#[tokio::test(start_paused = true)]
async fn a_shard_without_rows_is_noticed_by_a_census_in_parts() {
    let (cluster, client) = with_orphans(Shape { splits: vec!["key9"], ..Shape::default() }, &[3]).await;
    let only_row = cluster.meta.state.lock().unwrap().lose_object("key9");
    let found = count_in_parts(&client).await;
    assert_eq!((found.orphan_stripes, found.condemned), (2, 1));
    cluster.meta.state.lock().unwrap().bring_back(only_row);
    collect_after(&cluster, &client, 30).await;
    gets(&client, 20).await;
}

#[tokio::test(start_paused = true)]
async fn a_stripe_whose_row_is_back_at_the_end_is_not_condemned() {
    let (cluster, client) = with_orphans(Shape::default(), &[]).await;
    let rows = cluster.meta.state.lock().unwrap().lose_object("key5");
    let mut cursors = divide(&client).await;
    count_parts(&client, &mut cursors).await;
    cluster.meta.state.lock().unwrap().bring_back(rows);
    let found = sum_up(&client, &cursors).await;
    assert_eq!((found.orphan_stripes, found.condemned), (1, 0));
    let applied = &cluster.meta.state.lock().unwrap().applied;
    assert!(!applied.iter().any(|(_, command)| matches!(command, Command::Job(JobCommand::Condemn(_)))));
}

#[tokio::test(start_paused = true)]
async fn rows_that_are_lost_after_their_part_was_counted_do_not_slip_past_the_guard() {
    // One part has both orphans, and the object between them.
    let (cluster, client) = with_orphans(Shape::default(), &[1, 2]).await;
    let worker = CensusWorker { limits: CensusLimits { fragments_max: 60, ..LIMITS } };
    let mut cursors = Vec::from_iter(worker.divide(&client, None).await.unwrap().into_iter().map(|(cursor, _)| cursor));
    count_parts_by(&worker, &client, &mut cursors).await;
    cluster.meta.state.lock().unwrap().lose_object("key2");
    let found = sum_up(&client, &cursors).await;
    assert_eq!((found.orphan_stripes, condemned(&cluster)), (2, 0));
    assert!(found.not_condemned.unwrap().contains("more have appeared"));
}

#[tokio::test(start_paused = true)]
async fn what_is_written_between_parts_is_no_orphan() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    puts(&client, 20).await;
    // The upload has its fragments while its part is counted, and its row only afterwards. Then its writer is fenced.
    let body = write(&client, "late", &noise(50, SIZE), SIZE, true).await.unwrap();
    let mut cursors = divide(&client).await;
    for at in 0..cursors.len() {
        put(&client, &format!("between{at}"), &noise(60, SIZE)).await.unwrap();
        count_parts(&client, &mut cursors[at..=at]).await;
    }
    publish(&client, "late", SIZE, body).await.unwrap();
    cluster.meta.state.lock().unwrap().fence(100);
    let found = sum_up(&client, &cursors).await;
    assert_eq!((found.orphan_stripes, found.unpublished.fragments, condemned(&cluster)), (0, 5, 0));
    assert!(found.is_sound());
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_misses_one_part_is_not_counted() {
    let (cluster, client) = with_orphans(Shape::default(), &[]).await;
    let mut cursors = divide(&client).await;
    cluster.kill(12);
    count_parts(&client, &mut cursors[..1]).await;
    cluster.revive(12);
    count_parts(&client, &mut cursors[1..]).await;
    let found = sum_up(&client, &cursors).await;
    assert_eq!(Vec::from_iter(found.disks_not_counted.iter().map(|disk| disk.name.as_str())), ["node12/d0"]);
    assert_eq!((found.disks_counted, found.fragments.missing, found.is_sound()), (5, 0, false));
}

#[tokio::test(start_paused = true)]
async fn a_part_that_has_ended_without_findings_is_counted_at_the_end() {
    let (_cluster, client) = with_orphans(Shape::default(), &[0]).await;
    let mut cursors = divide(&client).await;
    count_parts(&client, &mut cursors[3..]).await;
    let found = sum_up(&client, &cursors).await;
    assert_eq!((found.stripes.whole, found.condemned), (20, 1));
}

#[tokio::test(start_paused = true)]
async fn a_census_is_not_divided_while_older_gateways_may_run() {
    let (cluster, _) = with_orphans(Shape::default(), &[]).await;
    cluster.meta.state.lock().unwrap().map.feature_level = Feature::CensusParts.level() - 1;
    assert_eq!(WORKER.divide(&cluster.client().await, None).await.unwrap(), []);
}

/// The cursors of the parts whose counts have begun.
type Begun = Arc<Mutex<Vec<Bytes>>>;

/// The census's worker, but the first step of each part takes [`PART_TIME`], and is noted.
struct Slow(Begun, Mutex<Vec<Bytes>>);

impl Worker for Slow {
    fn kind(&self) -> JobKind {
        WORKER.kind()
    }

    fn resumes_by_parts(&self) -> bool {
        WORKER.resumes_by_parts()
    }

    fn divide<'a>(&'a self, client: &'a Client, cursor: Option<Bytes>) -> BoxFuture<'a, Result<Parts, Failure>> {
        WORKER.divide(client, cursor)
    }

    fn sum_up<'a>(&'a self, client: &'a Client, cursors: &'a [Bytes]) -> BoxFuture<'a, Result<String, Failure>> {
        WORKER.sum_up(client, cursors)
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let part = cursor.clone().expect("the census is divided");
            if !self.1.lock().unwrap().contains(&part) {
                self.0.lock().unwrap().push(part);
                tokio::time::sleep(PART_TIME).await;
            }
            let step = WORKER.step(client, cursor, progress).await?;
            if let Next::GoOn(counted) = &step.next {
                self.1.lock().unwrap().push(counted.clone());
            }
            Ok(step)
        })
    }
}

fn start_runner(client: &Client, begun: &Begun) -> Runner {
    Runner::start(client, vec![Box::new(Slow(begun.clone(), Mutex::default()))])
}

async fn create_job(client: &Client, cursor: Option<Bytes>) {
    let create = CreateJob { kind: JobKind::Census, by: "mai".into(), reason: String::new(), idle_ms: None, cursor };
    let created = client.mutate(GROUP_SYSTEM, JobCommand::CreateJob(create).into(), None, soon()).await;
    assert!(matches!(created, Ok(Outcome::Job(_))), "{created:?}");
}

/// Waits for the end of the census. Returns its report, and the seconds until then.
async fn report_of(client: &Client) -> (CensusReport, f64) {
    let row = async || match client.query(GROUP_SYSTEM, Query::Jobs(JobsQuery::new(true)), soon()).await {
        Ok(Reply::Jobs(list)) => list.jobs.into_iter().rfind(|row| row.kind == JobKind::Census).unwrap(),
        other => panic!("{other:?}"),
    };
    let seconds = time_until(async || row().await.state.is_finished()).await;
    let row = row().await;
    assert_eq!(row.state, JobState::Done, "{row:?}");
    (serde_json::from_str(&row.result.unwrap()).unwrap(), seconds)
}

#[tokio::test(start_paused = true)]
async fn a_census_that_is_killed_halfway_repeats_one_part() {
    let (cluster, _) = with_orphans(Shape::default(), &[0, 19]).await;
    let client = gateways(&cluster, 1, Duration::ZERO).await.remove(0);
    let parts = divide(&client).await.len();
    let begun = Begun::default();
    create_job(&client, None).await;
    let runner = start_runner(&client, &begun);
    time_until(async || begun.lock().unwrap().len() > parts / 2).await;
    drop(runner);
    let _restarted = start_runner(&client, &begun);
    let (found, _) = report_of(&client).await;
    assert_eq!((found.stripes.whole, found.fragments.there, found.condemned), (20, 100, 2));
    assert_eq!(begun.lock().unwrap().len(), parts + 1);
}

#[tokio::test(start_paused = true)]
async fn four_gateways_share_a_census() {
    let mut times = Vec::new();
    for count in [1, 4] {
        let (cluster, _) = with_orphans(Shape::default(), &[0, 5, 19]).await;
        let clients = gateways(&cluster, count, Duration::ZERO).await;
        let begun = Begun::default();
        create_job(&clients[0], None).await;
        let _runners = Vec::from_iter(clients.iter().map(|client| start_runner(client, &begun)));
        let (found, seconds) = report_of(&clients[0]).await;
        assert_eq!((found.stripes.whole, found.condemned), (20, 3));
        times.push(seconds);
    }
    println!("census: {times:?} s with one gateway and with four");
    assert!(times[0] >= 2.5 * times[1], "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn an_operator_lifts_the_limit_on_orphans_of_a_divided_census() {
    let (cluster, _) = with_orphans(Shape::default(), &Vec::from_iter(0..8)).await;
    let client = gateways(&cluster, 1, Duration::ZERO).await.remove(0);
    let _runner = start_runner(&client, &Begun::default());
    for (cursor, condemned) in [(None, 0), (Some(Bytes::from_static(ANY_ORPHANS)), 8)] {
        create_job(&client, cursor).await;
        assert_eq!(report_of(&client).await.0.condemned, condemned);
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_lists_without_end_neither_stalls_the_parts_nor_hides_orphans() {
    let (cluster, client) = with_orphans(Shape::default(), &[3]).await;
    let mut cursors = divide(&client).await;
    cluster.disk(12).invents.store(true, Relaxed);
    let worker = CensusWorker { limits: CensusLimits { fragments_max: 6_000, orphans_percent_max: 100, ..LIMITS } };
    count_parts_by(&worker, &client, &mut cursors).await;
    let found: CensusReport = serde_json::from_str(&worker.sum_up(&client, &cursors).await.unwrap()).unwrap();
    assert_eq!((found.condemned, found.disks_counted), (1, 5));
}
