//! Tests in which a backup agent pulls a whole cluster into a repository in memory.

mod distrust;
use crate::objects;
mod tap;

use crate::objects::{PATIENCE, bucket, commit, content, deadline};
use bytes::Bytes;
use plinth_backup::contents::{BlobId, Changes, KekName, Rows};
use plinth_backup::pull::{PullError, PullOptions, Pulled, pull};
use plinth_backup::repository::{KekOwner, Manifest, Memory, Options, Repository, RepositoryError, Target};
use plinth_client::{Client, Storing};
use plinth_iam::kms::SecretKey;
use plinth_protocol::backup::archive::{GrantLimits, Grants};
use plinth_protocol::frame::{FRAME_PAYLOAD_BYTES, SEAL_BYTES};
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::meta::*;
use plinth_protocol::object::{Body, ObjectBody};
use plinth_protocol::stripe::{Code, Owner};
use plinth_protocol::wire::Wire;
use plinth_protocol::*;
use plinth_sim::{Cluster, Shape};
use plinth_state::Family;
use plinth_state::store::{row_keys, rows};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const META: NodeId = NodeId(1);
/// The bucket that the two shards divide, between the keys `a` and `z`.
const DIVIDED: BucketId = BucketId(1 << 63);
const FULL: PullOptions = PullOptions {
    is_full: true,
    is_anew: false,
    skips_changes: false,
    bytes_per_s: None,
    is_encrypted: None,
    keeps_listing: false,
};

type Objects = BTreeMap<String, Vec<u8>>;

struct Test {
    cluster: Cluster,
    gateway: Client,
    domain: Client,
    tap: Arc<tap::Tap>,
    key: SecretKey,
    target: Arc<Memory>,
    repository: Repository,
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let end = Instant::now() + PATIENCE;
    while !holds().await {
        assert!(Instant::now() < end, "never: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

fn owner(key: &str) -> Owner {
    Owner { bucket: DIVIDED, key: key.into(), upload: None, part: None, ordinal: 0, offset: 0, version: None }
}

async fn store(client: &Client, key: &str, bytes: &[u8]) -> Body {
    let mut writer = client.write(owner(key), Some(bytes.len() as u64), Storing::default());
    writer.write(bytes).await.unwrap();
    writer.finish().await.unwrap().body
}

/// Writes an object in clear, and returns the time of its commit.
async fn put(client: &Client, key: &str, bytes: &[u8]) -> HybridTime {
    commit(client, DIVIDED, key, bytes.len() as u64, store(client, key, bytes).await).await;
    let query = Query::Object(ObjectQuery { bucket: DIVIDED, key: key.into(), body: false, version: None });
    let Ok(Reply::Object(view)) = client.query(client.group_of(DIVIDED, key), query, deadline()).await else {
        panic!()
    };
    view.row.modified
}

/// Destroys what the shards allow, and returns how many deletes are left.
async fn collect_garbage(client: &Client) -> u64 {
    let mut left = 0;
    for group in client.all_groups().into_iter().skip(1) {
        let query = DueQuery { before: HybridTime(u64::MAX), after: None, limit: 1000, age_ms: Some(0), lane: None };
        let Ok(Reply::DueDeletes(page)) = client.query(group, Query::DueDeletes(query), deadline()).await else {
            panic!()
        };
        client.delete_page(group, page.rows).await.unwrap();
        let Ok(Reply::ShardStat(stat)) = client.query(group, Query::ShardStat, deadline()).await else { panic!() };
        left += stat.deferred_deletes;
    }
    left
}

impl Test {
    async fn start(limits: GrantLimits) -> Test {
        let shape =
            Shape { metas: 1, storages: 4, code: Code::new(2, 2), shards: 2, fragment_bytes_max: 256 << 10, racks: 0 };
        let mut cluster = Cluster::start(shape).await;
        cluster.retention_ms = 50;
        cluster.stop_node(META).await;
        cluster.start_node(META).await;
        let gateway = cluster.client().await;
        for key in ["a", "z"] {
            let open = BucketCommand::OpenBucket(DIVIDED).into();
            gateway.mutate(gateway.group_of(DIVIDED, key), open, None, deadline()).await.unwrap();
        }
        let (tap, key) = (Arc::<tap::Tap>::default(), SecretKey::draw());
        let domain = cluster.granted_over("vault", Role::Backup, limits, |link| tap.around(link)).await;
        let target = Arc::new(Memory::default());
        let repository = Repository::create(target.clone(), &key).await.unwrap();
        Test { cluster, gateway, domain, tap, key, target, repository }
    }

    /// Makes a backup into an empty repository.
    async fn pull_elsewhere(&self) -> Pulled {
        let repository = Repository::create(Arc::new(Memory::default()), &self.key).await.unwrap();
        pull(&self.domain, &repository, FULL).await.unwrap()
    }

    async fn pull(&self) -> Pulled {
        pull(&self.domain, &self.repository, PullOptions::default()).await.unwrap()
    }

    async fn grants(&self, group: u64) -> Grants {
        self.domain.grants(GroupId(group), deadline()).await.unwrap()
    }

    /// Returns the objects that a backup has at a time, with the payloads of their stripes.
    async fn objects(&self, manifest: &Manifest, at: HybridTime) -> Objects {
        assert!((manifest.contents.earliest..=manifest.contents.latest).contains(&at));
        let (reader, mut changes) = (self.repository.reader(manifest).await.unwrap(), Vec::new());
        for group in &manifest.contents.groups {
            for id in &group.rows {
                changes.extend(Rows::decode(&reader.get(*id).await.unwrap()).unwrap().rows);
            }
            for id in &group.changes {
                let entries = Changes::decode(&reader.get(*id).await.unwrap()).unwrap().entries;
                changes.extend(entries.into_iter().filter(|entry| entry.time <= at).flat_map(|entry| entry.changes));
            }
        }
        let bodies = changes.into_iter().filter(|change| change.family == Family::Bodies as u8);
        let bodies: BTreeMap<Bytes, Option<Bytes>> = bodies.map(|change| (change.key, change.value)).collect();
        let mut objects = Objects::new();
        for (key, row) in bodies.iter().filter_map(|(key, row)| Some((key, row.as_ref()?))) {
            let bytes = objects.entry(row_keys::parse(key).unwrap().key).or_default();
            let body = rows::decode::<ObjectBody>(Family::Bodies, row).unwrap().body;
            if let Body::Inline(inline) = &body {
                bytes.extend(inline);
            }
            for stripe in body.stripes() {
                bytes.extend(reader.get(BlobId::of_stripe(stripe)).await.unwrap_or_default());
            }
        }
        objects
    }

    async fn newest(&self, pulled: &Pulled) -> Objects {
        self.objects(&pulled.manifest, pulled.manifest.contents.latest).await
    }

    async fn stop(mut self) {
        for node in self.cluster.map.nodes.clone() {
            self.cluster.stop_node(node.node).await;
        }
    }
}

/// Overwrites a few keys of both shards in turn, and has the old bytes destroyed as soon as the shards allow it.
async fn churn(client: Client, stop: Arc<AtomicBool>) -> Vec<(HybridTime, String, Vec<u8>)> {
    let mut history = Vec::new();
    for turn in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let key = format!("{}{}", ["a", "z"][turn % 2], turn % 5);
        let bytes = content(turn as u64, [100, 9_000, 30_000][turn % 3]);
        history.push((put(&client, &key, &bytes).await, key, bytes));
        collect_garbage(&client).await;
    }
    history
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_moment_is_restorable_despite_overwrites_garbage_collection_and_a_dead_node() {
    let mut test = Test::start(GrantLimits::default()).await;
    let large = content(7, 1_300_000);
    let mut history = vec![(put(&test.gateway, "large", &large).await, String::from("large"), large)];
    let stop = Arc::new(AtomicBool::new(false));
    let writing = tokio::spawn(churn(test.gateway.clone(), stop.clone()));
    let slowly = PullOptions { bytes_per_s: Some(2 << 20), ..FULL };
    let began = Instant::now();
    let first = pull(&test.domain, &test.repository, slowly).await.unwrap();
    assert!(began.elapsed() > Duration::from_millis(400), "the rate is limited");
    assert_eq!(test.pull().await.why_full, None);
    pull(&test.domain, &test.repository, FULL).await.unwrap();
    let watermark = test.grants(1).await.archive.copied;
    until("the safe point is at the watermark", async || {
        test.gateway.garbage_stat(GroupId(1)).await.unwrap().safe_point == watermark
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    history.extend(writing.await.unwrap());
    assert!(history.is_sorted_by_key(|(time, ..)| time.millis()), "one client's writes are ordered across shards");
    test.cluster.stop_node(NodeId(2)).await;
    test.pull().await;
    let backups = test.repository.backups().await.unwrap();
    let ends = history.iter().map(|(time, ..)| HybridTime(time.0 | 0xffff));
    let times: Vec<_> =
        ends.filter(|at| (first.manifest.contents.earliest..backups[4].contents.latest).contains(at)).collect();
    for at in times.iter().step_by(times.len().div_ceil(40)) {
        let covers = |backup: &&Manifest| (backup.contents.earliest..=backup.contents.latest).contains(at);
        let found = test.objects(backups.iter().rfind(covers).expect("no time lies between two backups"), *at).await;
        let written =
            history.iter().filter(|(time, ..)| time <= at).map(|(_, key, bytes)| (key.clone(), bytes.clone()));
        assert!(found == written.collect(), "at {at}");
    }
    assert!(backups[2].contents.latest >= backups[3].contents.earliest, "the old chain reaches into the new one");
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sealed_stripes_and_their_keks_are_copied_once() {
    let test = Test::start(GrantLimits::default()).await;
    let (bucket, size) = (bucket(&test.gateway).await, 3 * FRAME_PAYLOAD_BYTES + 10);
    objects::put(&test.gateway, bucket, "k", &content(1, size)).await;
    let first = test.pull().await;
    assert_eq!(test.newest(&first).await["k"].len(), size + 4 * SEAL_BYTES);
    let (scope, packs) = (KekScope::Bucket(bucket), test.target.files("packs/"));
    let reader = test.repository.reader(&first.manifest).await.unwrap();
    let copied = reader.kek(KekName { scope, number: 1 }).await.unwrap();
    assert_eq!(copied.expose(), test.gateway.kek(scope, None).await.unwrap().key.expose());
    let again = pull(&test.domain, &test.repository, FULL).await.unwrap();
    assert_eq!((again.progress.stripes, again.progress.kept_bytes), (0, size as u64));
    assert_eq!((again.manifest.root, test.target.files("packs/")), (first.manifest.root, packs));
    assert!(again.manifest.contents.latest > first.manifest.contents.latest, "the time of an idle cluster advances");
    assert!(test.grants(0).await.rows[0].backups.succeeded.is_some());
    let delete =
        DeleteObject { bucket, key: "k".into(), expectation: None, bypass: false, version: None, replica: None };
    let group = test.domain.group_of(bucket, "k");
    let refused = test.domain.mutate(group, ObjectCommand::DeleteObject(delete).into(), None, deadline()).await;
    assert_eq!(refused.unwrap_err().kind, FailureKind::Denied);
    test.stop().await;
}

/// Backs up a thousand objects twice, and once more after some have changed. Returns that last backup.
async fn full_backup_again_moves_a_hundredth(size_of: fn(u64) -> usize) -> Pulled {
    let test = Test::start(GrantLimits::default()).await;
    let (bucket, gateway) = (bucket(&test.gateway).await, &test.gateway);
    let write = async |number: u64, seed| {
        objects::put(gateway, bucket, &format!("{number:07}"), &content(seed, size_of(number))).await;
    };
    for first in (0..1000).step_by(50) {
        futures_util::future::join_all((first..first + 50).map(|number| write(number, number))).await;
    }
    let stored = async || test.target.list("").await.unwrap().iter().map(|file| file.bytes).sum::<u64>();
    let (first, bytes) = (test.pull().await, (0..1000).map(size_of).sum::<usize>() as u64);
    let (sent, written) = (test.tap.bytes(), stored().await);
    assert!(sent.min(written).min(first.progress.read_bytes).min(first.progress.written_bytes) > bytes);
    let again = pull(&test.domain, &test.repository, FULL).await.unwrap();
    let (sent, written) = (test.tap.bytes() - sent, stored().await - written);
    println!("of {bytes} bytes, {sent} were sent and {written} written again: {:?}", again.progress);
    assert!(sent + written <= bytes / 100 && again.manifest.root == first.manifest.root);
    assert!((1..=sent).contains(&again.progress.read_bytes) && (1..=written).contains(&again.progress.written_bytes));

    for number in [0, 400, 401, 999, 1000] {
        write(number, 5000).await;
    }
    let changed = pull(&test.domain, &test.repository, FULL).await.unwrap();
    assert_eq!(changed.manifest.root, test.pull_elsewhere().await.manifest.root);
    test.stop().await;
    changed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_backup_again_moves_a_hundredth_of_objects_of_4_kib() {
    let changed = full_backup_again_moves_a_hundredth(|_| 4096).await.progress;
    assert!(changed.kept_row_bytes > 100 * 4096, "{changed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_backup_again_moves_a_hundredth_of_objects_of_mixed_sizes() {
    // The sizes of `tests/faults/backup/test_point_in_time.py`.
    let size_of = |number| match number * 7 % 1000 {
        0..2 => 0,
        2..302 => 100,
        302..702 => 4000,
        702..952 => 5000,
        952..997 => 70_000,
        _ => 1 << 20,
    };
    full_backup_again_moves_a_hundredth(size_of).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_are_damaged_in_the_repository_are_stored_again() {
    let test = Test::start(GrantLimits::default()).await;
    put(&test.gateway, "a", &content(1, 100)).await;
    test.pull().await;
    // The only pack has nothing but rows.
    let (name, pack) = test.target.files("packs/").remove(0);
    test.target.damage(&name, Some([&[!pack[0]], &pack[1..]].concat().into()));
    let error = pull(&test.domain, &test.repository, FULL).await.unwrap_err();
    assert!(error.to_string().contains("quarantine"), "{error}");
    assert!(test.newest(&test.pull().await).await["a"] == content(1, 100));
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_that_breaks_off_at_any_step_is_resumed_without_a_gap() {
    let (test, mut objects) = (Test::start(GrantLimits::default()).await, Objects::new());
    let earliest = test.pull().await.manifest.contents.earliest;
    for steps in 1.. {
        let (key, bytes) = (format!("k{steps}"), content(steps, 20_000));
        put(&test.gateway, &key, &bytes).await;
        objects.insert(key, bytes);
        test.target.fail_after(Some(steps));
        let broken = pull(&test.domain, &test.repository, PullOptions::default()).await;
        test.target.fail_after(None);
        assert_eq!(test.grants(0).await.rows[0].backups.failed.is_some(), broken.is_err());
        let resumed = test.pull().await;
        assert_eq!((resumed.manifest.contents.earliest, resumed.progress.stripes), (earliest, 0), "after {steps}");
        assert!(test.newest(&resumed).await == objects, "after {steps}");
        if broken.is_ok() {
            assert!(steps > 3);
            break;
        }
    }
    until("the archive is trimmed", async || {
        let archive = test.grants(1).await.archive;
        archive.first_entry == archive.next_entry && archive.next_entry > 0
    })
    .await;
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn domain_that_falls_behind_is_dropped_and_begins_anew() {
    let test = Test::start(GrantLimits { hold_bytes: 10_000, ..GrantLimits::default() }).await;
    test.pull().await;
    for seed in 0..2 {
        put(&test.gateway, "a", &content(seed, 20_000)).await;
    }
    until("the garbage is destroyed", async || collect_garbage(&test.gateway).await == 0).await;
    let operator = test.cluster.operator_over(|link| link).await;
    let warnings = async || plinth_diagnostics::backup::agents::ask(&operator, deadline()).await.unwrap()[0].warnings();
    assert_eq!(warnings().await[0].0, "B803");
    let pulled = test.pull().await;
    assert!(
        pulled.why_full.as_ref().is_some_and(|why| why.contains("deleted objects waited")),
        "{:?}",
        pulled.why_full
    );
    assert!(test.newest(&pulled).await["a"] == content(1, 20_000) && warnings().await.is_empty());
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kek_whose_name_was_claimed_fails_the_backup() {
    let test = Test::start(GrantLimits::default()).await;
    test.pull().await;
    let bucket = bucket(&test.gateway).await;
    let (name, writer) = (KekName { scope: KekScope::Bucket(bucket), number: 1 }, test.repository.writer(None).await);
    writer.unwrap().put_kek(name, &KekOwner::default(), &SecretKey::draw()).await.unwrap();
    objects::put(&test.gateway, bucket, "k", &content(1, 10)).await;
    for options in [PullOptions::default(), FULL] {
        let error = pull(&test.domain, &test.repository, options).await.unwrap_err();
        assert!(error.to_string().contains("holds another key"), "{error}");
    }
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_whose_time_is_far_from_the_clock_of_the_domain_is_refused() {
    let test = Test::start(GrantLimits::default()).await;
    for (shift_ms, side) in [(-3_600_000, "ahead of"), (3_600_000, "behind")] {
        let clock = Arc::new(move || plinth_node::clock::wall_clock_ms().saturating_add_signed(shift_ms));
        let (target, options) = (Arc::new(Memory::default()), Options { clock, ..Options::default() });
        let repository = Repository::create_with(target, &test.key, options).await.unwrap();
        let error = pull(&test.domain, &repository, FULL).await.unwrap_err();
        assert!(error.to_string().contains(side), "{error}");
        assert_eq!(repository.backups().await.unwrap(), []);
    }
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_stripe_is_noted_and_the_rest_is_saved() {
    let test = Test::start(GrantLimits::default()).await;
    let bytes = content(1, 20_000);
    put(&test.gateway, "a", &bytes).await;
    let Body::Stripes(mut stripes) = store(&test.gateway, "z", &bytes).await else { panic!() };
    stripes[0].stripe.0 ^= 1;
    commit(&test.gateway, DIVIDED, "z", 20_000, Body::Stripes(stripes.clone())).await;
    for pulled in [test.pull().await, test.pull().await] {
        assert_eq!(pulled.manifest.contents.unreadable, [stripes[0].stripe]);
        assert!(test.newest(&pulled).await["a"] == bytes);
    }
    assert!(test.grants(0).await.rows[0].backups.failed.is_some());
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_that_has_gone_back_or_has_a_successor_is_refused() {
    let mut test = Test::start(GrantLimits::default()).await;
    test.pull().await;
    let (folder, image) = (test.cluster.folder(META), test.cluster.folder(NodeId(99)));
    test.cluster.stop_node(META).await;
    assert!(std::process::Command::new("cp").arg("-a").args([&folder, &image]).status().unwrap().success());
    test.cluster.start_node(META).await;
    let last = test.pull().await.manifest;
    test.cluster.stop_node(META).await;
    std::fs::remove_dir_all(&folder).and_then(|()| std::fs::rename(&image, &folder)).unwrap();
    test.cluster.start_node(META).await;
    for _ in 0..2 {
        assert!(matches!(pull(&test.domain, &test.repository, FULL).await, Err(PullError::Refused(_))));
    }
    // To the domain, a last backup whose marks were forged looks the same.
    let anew = pull(&test.domain, &test.repository, PullOptions { is_anew: true, ..FULL }).await.unwrap();
    assert!(anew.why_full.is_some() && test.pull().await.why_full.is_none());
    test.repository.record_successor(ClusterId(9), "new", last.id).await.unwrap();
    let refused = pull(&test.domain, &test.repository, FULL).await;
    assert!(matches!(refused, Err(PullError::Repository(RepositoryError::Succeeded { .. }))));
    let foreign = Repository::create(Arc::new(Memory::default()), &SecretKey::draw()).await.unwrap();
    foreign.admit(ClusterId(9)).await.unwrap();
    assert!(matches!(
        pull(&test.domain, &foreign, FULL).await,
        Err(PullError::Repository(RepositoryError::Conflict(_)))
    ));
    test.stop().await;
}
