//! Packs beside the other features that move or share an object's bytes: clones, transitions, recoveries and erasures.

use super::{Objects, all_packs, audit, await_no_packs, delete, requested, run_job, start_rival_jobs};
use crate::objects::{content, deadline, put_version};
use bytes::Bytes;
use plinth_client::Client;
use plinth_jobs::{CloneWorker, LifecycleWorker, Next, Progress, RecoverWorker, Worker};
use plinth_protocol::bucket::lifecycle::*;
use plinth_protocol::bucket::snapshots::{Moment, OriginKind, RecoverKeys};
use plinth_protocol::bucket::{BucketChange, BucketDocument, DocumentKind, DocumentName, Versioning};
use plinth_protocol::cluster::map::ShardStart;
use plinth_protocol::cluster::ranges::SplitRequest;
use plinth_protocol::meta::*;
use plinth_protocol::object::BucketRow;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::object::versions::VersionsQuery;
use plinth_protocol::stripe::Code;
use plinth_protocol::wire::Wire;
use plinth_protocol::*;
use plinth_sim::{SecondPool, Shape, Speed, Trace, World};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// Longer than a delete takes to be carried out under the simulator's usual retention period.
const SETTLE: Duration = Duration::from_secs(70);

async fn row(client: &Client, name: &str) -> BucketRow {
    BucketRow::clone(&client.bucket_now(name).await.unwrap().unwrap())
}

async fn configure(client: &Client, change: BucketChange) {
    let outcome = client.configure_bucket(&row(client, "photos").await, change).await.unwrap();
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
}

/// Does the steps of a job until it ends, also after failures.
async fn finish(client: &Client, worker: &dyn Worker, mut cursor: Option<Bytes>) {
    loop {
        match worker.step(client, cursor.clone(), &Progress::default()).await.map(|step| step.next) {
            Ok(Next::GoOn(next)) => cursor = Some(next),
            Ok(Next::Done(_) | Next::Partial(_)) => return,
            Err(_) => sleep(Duration::from_millis(500)).await,
        }
    }
}

/// Replaces and deletes some keys, over a time in which the jobs write packs and switch to them.
async fn churn(client: &Client, bucket: BucketId, objects: &RefCell<Objects>) {
    for _ in 0..5 {
        let key = format!("k{:02}", client.draw() % 16);
        match client.draw() % 4 {
            0 => delete(client, bucket, objects, &key).await,
            _ => write(client, bucket, objects, &key).await,
        }
        sleep(Duration::from_millis(client.draw() as u64 % 6_000)).await;
    }
}

async fn write(client: &Client, bucket: BucketId, objects: &RefCell<Objects>, key: &str) {
    let bytes = content(client.draw() as u64, 4_097 + client.draw() as usize % 30_000);
    // A write may meet a power cut, or the simulator's early fence. A gateway answers both with 503, and clients write again.
    while let Err(failure) = put_version(client, bucket, key, &bytes, client.draw_version()).await {
        assert!(matches!(failure.kind, FailureKind::Fenced | FailureKind::Unavailable), "{failure}");
        sleep(Duration::from_millis(500)).await;
    }
    objects.borrow_mut().insert(key.into(), bytes);
}

async fn move_to_cold_pool(client: &Client, prefix: &str) {
    let prefix = Some(prefix.into());
    let rule = LifecycleRule {
        id: "cold".into(),
        enabled: true,
        filter: LifecycleFilter {
            form: FilterForm::And,
            prefix,
            tags: vec![],
            larger_than: Some(0),
            smaller_than: None,
        },
        expiration: None,
        noncurrent: None,
        abort_days: None,
        transitions: vec![CurrentTransition { class: StorageClass::InfrequentAccess, due: Expiration::Days(0) }],
        noncurrent_transitions: vec![],
    };
    let name = DocumentName { kind: DocumentKind::Lifecycle, id: String::new() };
    let content = Lifecycle { rules: vec![rule], minimum_varies: false }.to_bytes();
    configure(client, BucketChange::PutDocument(BucketDocument { name, content })).await;
    finish(client, &LifecycleWorker { day_ms: 1 }, None).await;
}

async fn recover(client: &Client, operator: &Client, moment: Moment) {
    let step = RecoverKeys {
        moment,
        prefix: String::new(),
        after: None,
        began: None,
        is_dry_run: false,
        from: None,
        erased: Default::default(),
    };
    let state = operator.recover_keys(step).await.unwrap().unwrap();
    finish(client, &RecoverWorker, Some(state.to_bytes())).await;
}

/// Erases all versions under a prefix with the commands of an erasure, whose own loop needs a gateway that is up.
async fn erase(client: &Client, bucket: BucketId, objects: &RefCell<Objects>, prefix: &str) {
    let query = VersionsQuery {
        bucket,
        prefix: prefix.into(),
        delimiter: None,
        after: None,
        after_version: None,
        after_modified: None,
        limit: LIST_ENTRIES_MAX,
    };
    for entry in client.versions(query).await.unwrap().entries {
        let group = client.group_of(bucket, &entry.key);
        let version = Some(entry.row.version_id());
        let delete = DeleteObject { bucket, key: entry.key, expectation: None, version, bypass: false, replica: None };
        let outcome =
            client.mutate(group, ErasureCommand::EraseVersion(delete).into(), None, deadline()).await.unwrap();
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }
    objects.borrow_mut().retain(|key, _| !key.starts_with(prefix));
}

async fn use_features(client: &Client, operator: &Client, bucket: BucketId) {
    let objects = RefCell::default();
    for number in 0..16 {
        write(client, bucket, &objects, &format!("k{number:02}")).await;
    }
    while audit(client, bucket, &objects).await == 0 {
        sleep(Duration::from_secs(5)).await;
    }
    churn(client, bucket, &objects).await;
    move_to_cold_pool(client, "k0").await;
    churn(client, bucket, &objects).await;

    let photos = row(client, "photos").await;
    let (_, derived) = operator.derive_bucket(&photos, OriginKind::Snapshot, "before").await.unwrap().unwrap();
    let snapshot = row(client, "before").await;
    let (clone, _) = operator.derive_bucket(&snapshot, OriginKind::Clone, "clone").await.unwrap().unwrap();
    let before = objects.borrow().clone();
    let cloned = RefCell::new(before.clone());
    tokio::join!(finish(client, &CloneWorker, Some(clone.to_bytes())), churn(client, bucket, &objects));
    // The client learns the clone's home, by which its keys are routed.
    row(client, "clone").await;
    churn(client, clone, &cloned).await;
    audit(client, bucket, &objects).await;

    recover(client, operator, derived.moment.unwrap()).await;
    objects.replace(before);
    churn(client, bucket, &objects).await;
    run_job(client, requested(false)).await;
    sleep(SETTLE).await;
    assert!(audit(client, clone, &cloned).await > 0 && audit(client, bucket, &objects).await > 0);
    assert!(all_packs(client).await.iter().any(|pack| pack.row.facts.pool == SecondPool::ID));

    erase(client, clone, &cloned, "k").await;
    assert!(!matches!(client.delete_bucket("clone", clone).await.unwrap(), Outcome::Refused(_)));
    operator.delete_snapshot(&snapshot).await.unwrap().unwrap();
    erase(client, bucket, &objects, "k1").await;
    sleep(SETTLE).await;
    audit(client, bucket, &objects).await;
    erase(client, bucket, &objects, "k").await;
}

fn pack_beside_features(seed: u64) {
    let cold = SecondPool { storages: 3, speed: Speed::FLASH, code: Code::new(2, 1), is_cold: true };
    let shape = Shape { storages: 7, code: Code::new(3, 1), fragment_bytes_max: 128 << 10, ..Shape::default() };
    let mut world = World::start_pooled(cold, seed, shape, Speed::FLASH, Trace::default());
    let id = Rc::new(Cell::new(BucketId(0)));
    let made = id.clone();
    world.client(async move |client| {
        client.create_bucket("photos", "root", None, None, Vec::new()).await.unwrap();
        configure(&client, BucketChange::Versioning(Versioning::Enabled)).await;
        made.set(row(&client, "photos").await.bucket);
    });
    assert!(world.run(Duration::from_secs(60)));
    let bucket = id.get();
    let is_over = start_rival_jobs(&mut world);
    let (sender, receiver) = tokio::sync::oneshot::channel();
    world.operator_client(async move |operator| drop(sender.send(operator)));
    world.client(async move |client| {
        let operator = receiver.await.unwrap();
        use_features(&client, &operator, bucket).await;
        is_over.set(true);
    });
    for round in 0..8 {
        world.wait(Duration::from_secs(15));
        let nodes = world.nodes();
        let victim = nodes[world.draw() as usize % nodes.len()];
        world.crash(victim);
        world.wait(Duration::from_secs(1));
        world.restart(victim);
        if round == seed % 8 {
            world.request(AdminRequest::SplitShard(SplitRequest::At(ShardStart { bucket, key: "k08".into() })));
        }
    }
    assert!(world.run(Duration::from_secs(900)));
    world.client(async move |client| {
        run_job(&client, requested(false)).await;
        await_no_packs(&client, 2 * SETTLE).await;
    });
    assert!(world.run(Duration::from_secs(400)));
}

#[test]
fn members_are_cloned_moved_recovered_and_erased_among_power_cuts() {
    plinth_tests::seed::each(1, pack_beside_features);
}
