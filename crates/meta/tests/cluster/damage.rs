//! Tests of bit rot in a running replica's database: another replica answers, and the damaged one is rebuilt.

use crate::harness::*;
use plinth_meta::MetaLimits;
use plinth_protocol::cluster::map::{FEATURE_LEVEL, Feature};
use plinth_protocol::meta::*;
use plinth_protocol::*;
use plinth_state::{Batch, Family, RocksMemory, RocksStore, Store};
use plinth_transport::Fault;
use std::io::{Read, Seek, SeekFrom, Write};
use std::sync::Arc;
use std::time::Duration;

const KEYS: u64 = 300;

fn key(number: u64) -> String {
    format!("k{number:04}")
}

/// Three voters, all of whose rows stand in files that no cache holds.
async fn flushed_cluster() -> Arc<Cluster> {
    let limits = MetaLimits { flush_entries: 20, log_keep_bytes: 4096, ..quick_limits() };
    let cluster = Arc::new(Cluster::new(3, limits));
    for node in 1..=3 {
        cluster.start(NodeId(node)).await.unwrap();
    }
    cluster.open_bucket().await;
    for number in 0..KEYS {
        cluster.put(&key(number), 900).await;
    }
    for node in cluster.running() {
        // Where a voter lags, what it lacks comes as a copy while its files are looked at.
        await_level(&cluster).await;
        flush(&cluster, node).await;
        await_level(&cluster).await;
    }
    cluster
}

/// One voter whose rows stand in files that no cache holds, and whose own commands of a new leader are done. Applying
/// such a command could meet the damage before the test does, and would stop the replica.
async fn flushed_lone_voter() -> Cluster {
    let cluster = Cluster::new(1, MetaLimits { flush_entries: 20, ..quick_limits() });
    cluster.start(NodeId(1)).await.unwrap();
    cluster.open_bucket().await;
    for number in 0..KEYS {
        cluster.put(&key(number), 900).await;
    }
    flush(&cluster, NodeId(1)).await;
    cluster.await_leader(SHARD).await;
    while !log_rests(&cluster, Duration::from_secs(2)).await {}
    cluster
}

/// Lets virtual time pass, and returns whether the lone voter has added nothing to the shard's log.
async fn log_rests(cluster: &Cluster, time: Duration) -> bool {
    let before = cluster.status(NodeId(1), SHARD).await.unwrap().last_log;
    tokio::time::sleep(time).await;
    cluster.status(NodeId(1), SHARD).await.unwrap().last_log == before
}

/// Waits until all running voters have applied the same, and the last of it.
async fn await_level(cluster: &Cluster) {
    let level = until(|| async {
        let ahead = cluster.status(cluster.leader(SHARD).await?, SHARD).await?.last_log;
        for node in cluster.running() {
            let status = cluster.status(node, SHARD).await?;
            if status.applied != ahead || status.condition.is_some() {
                return None;
            }
        }
        Some(())
    });
    level.await.expect("the voters come level");
}

/// Has a voter write all its rows to files and forget them: by a stop and a start.
async fn flush(cluster: &Cluster, node: NodeId) {
    cluster.stop(node).await;
    cluster.start(node).await.unwrap();
    // What it lacks may come to it as a copy, which takes the place of its files: wait until that is over.
    let steady = until(|| async {
        let (status, leader) = (cluster.status(node, SHARD).await?, cluster.leader(SHARD).await?);
        let ahead = cluster.status(leader, SHARD).await?;
        (status.applied >= ahead.last_log && !tables(cluster, node).is_empty()).then_some(())
    });
    steady.await.unwrap_or_else(|| panic!("{node} does not come to rest with files"));
}

/// The sorted files of a voter's object shard.
fn tables(cluster: &Cluster, node: NodeId) -> Vec<std::path::PathBuf> {
    let group = cluster.folder(node).join("groups").join("1");
    let Ok(current) = std::fs::read_to_string(group.join("CURRENT")) else { return Vec::new() };
    let Ok(entries) = std::fs::read_dir(group.join(current.trim())) else { return Vec::new() };
    entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|end| end == "sst"))
        .collect()
}

/// Flips bits in the front of all sorted files, where the rows stand, under the running database.
fn rot(cluster: &Cluster, node: NodeId) {
    let tables = tables(cluster, node);
    assert!(!tables.is_empty());
    for path in tables {
        // A compaction may have taken it away meanwhile.
        let Ok(mut file) = std::fs::OpenOptions::new().read(true).write(true).open(path) else { continue };
        let front = file.metadata().unwrap().len() * 6 / 10;
        for offset in (8..front).step_by(64) {
            let mut byte = [0];
            file.seek(SeekFrom::Start(offset)).unwrap();
            file.read_exact(&mut byte).unwrap();
            file.seek(SeekFrom::Start(offset)).unwrap();
            file.write_all(&[byte[0] ^ 0x55]).unwrap();
        }
        file.sync_all().unwrap();
    }
}

/// Waits until a voter's replica of the shard is a rebuilt one that has caught up and complains of nothing.
async fn await_rebuilt(cluster: &Cluster, node: NodeId) {
    let rebuilt = until(|| async {
        let current = std::fs::read_to_string(cluster.folder(node).join("groups").join("1").join("CURRENT")).ok()?;
        let status = cluster.status(node, SHARD).await?;
        let ahead = cluster.status(cluster.leader(SHARD).await?, SHARD).await?;
        let is_sound = status.condition.is_none() && status.stopped.is_none() && status.applied >= ahead.applied;
        (current != "db.1\n" && is_sound).then_some(())
    });
    let status = cluster.status(node, SHARD).await;
    rebuilt.await.unwrap_or_else(|| panic!("{node} is not rebuilt: {status:?}"));
}

/// Writes over all rows, each of which is read for that, and waits until the voter whose rows are damaged is rebuilt.
async fn assert_rebuilt_under_writes(cluster: &Cluster, node: NodeId) {
    for number in 0..KEYS {
        cluster.put(&key(number), 900).await;
    }
    await_rebuilt(cluster, node).await;
    assert_holds_all(cluster, node).await;
}

/// Reads every key from one voter, once it leads. A third voter is down and lacks an entry meanwhile: leadership that is
/// handed over can go nowhere else.
async fn assert_holds_all(cluster: &Cluster, node: NodeId) {
    await_level(cluster).await;
    let leader = cluster.await_leader(SHARD).await;
    let third = cluster.running().into_iter().find(|other| *other != node && *other != leader).unwrap();
    cluster.stop(third).await;
    cluster.put("without the third", 100).await;
    let read = until(|| async {
        for number in 0..KEYS {
            let query = Query::Object(ObjectQuery { bucket: BUCKET, key: key(number), body: true, version: None });
            let request = MetaRequest::Query(GroupQuery { group: SHARD, query, seen: None });
            match cluster.ask(node, request, Duration::from_secs(2)).await {
                Ok(Reply::Object(_)) => {}
                Ok(other) => panic!("{node} lacks {}: {other:?}", key(number)),
                Err(failure) => {
                    // It does not lead yet: have the leader go.
                    let leader = failure.leader.filter(|leader| *leader != node)?;
                    cluster.node(leader).hand_over().await;
                    return None;
                }
            }
        }
        Some(())
    });
    read.await.unwrap_or_else(|| panic!("{node} never answered for every key"));
    cluster.start(third).await.unwrap();
    await_level(cluster).await;
}

#[test]
fn keys_stay_readable_while_the_leaders_database_rots_and_the_replica_comes_back() {
    on_virtual_time(async {
        let cluster = flushed_cluster().await;
        let leader = cluster.await_leader(SHARD).await;
        rot(&cluster, leader);
        // The copy comes slowly, until the status was told.
        for other in cluster.running().into_iter().filter(|other| *other != leader) {
            cluster.network.set_fault(leader, other, Fault::Delay(Duration::from_millis(30)));
            cluster.network.set_fault(other, leader, Fault::Delay(Duration::from_millis(30)));
        }
        let told = {
            let cluster = cluster.clone();
            tokio::spawn(async move {
                until(|| async { cluster.status(leader, SHARD).await.and_then(|status| status.condition) }).await
            })
        };
        for number in 0..KEYS {
            assert!(cluster.has(&key(number)).await, "{} is on two sound replicas", key(number));
        }
        let told = told.await.unwrap().expect("the status says so");
        cluster.network.heal_all();
        assert!(told.contains("damaged"), "{told}");
        cluster.put("meanwhile", 100).await;
        await_rebuilt(&cluster, leader).await;
        assert_holds_all(&cluster, leader).await;
        cluster.kill(leader);
        cluster.start(leader).await.unwrap();
        assert_holds_all(&cluster, leader).await;
    });
}

#[test]
fn follower_that_can_not_apply_over_damaged_rows_is_rebuilt() {
    on_virtual_time(async {
        let cluster = flushed_cluster().await;
        let leader = cluster.await_leader(SHARD).await;
        let follower = cluster.running().into_iter().find(|node| *node != leader).unwrap();
        rot(&cluster, follower);
        assert_rebuilt_under_writes(&cluster, follower).await;
    });
}

/// The replica is closed by then, and what was tried while it was open can't be tried again.
#[test]
fn rows_that_can_not_take_their_place_at_first_do_so_later() {
    on_virtual_time(async {
        // The log keeps all: no replica is replaced before the damage.
        let cluster = Arc::new(Cluster::new(3, MetaLimits { ..quick_limits() }));
        for node in 1..=3 {
            cluster.start(NodeId(node)).await.unwrap();
        }
        cluster.open_bucket().await;
        for number in 0..KEYS {
            cluster.put(&key(number), 900).await;
        }
        let leader = cluster.await_leader(SHARD).await;
        let follower = cluster.running().into_iter().find(|node| *node != leader).unwrap();
        flush(&cluster, follower).await;
        // Where the next databases would lie stands something else.
        for number in 2..40 {
            let path = cluster.folder(follower).join("groups").join("1").join(format!("db.{number}"));
            std::fs::create_dir(&path).unwrap();
            std::fs::write(path.join("in the way"), b"x").unwrap();
        }
        rot(&cluster, follower);
        assert_rebuilt_under_writes(&cluster, follower).await;
    });
}

#[test]
fn lone_voter_answers_what_it_can_read_of_a_damaged_database() {
    on_virtual_time(async {
        let cluster = flushed_lone_voter().await;
        // No file has this one yet: it stays sound, whatever is damaged.
        cluster.put("in memory", 900).await;
        rot(&cluster, NodeId(1));
        let failure = async |key: String| {
            let query = Query::Object(ObjectQuery { bucket: BUCKET, key, body: true, version: None });
            let request = MetaRequest::Query(GroupQuery { group: SHARD, query, seen: None });
            cluster.ask(NodeId(1), request, Duration::from_secs(2)).await.err().map(|failure| failure.kind)
        };
        let mut answers = Vec::new();
        for number in 0..KEYS {
            answers.push(failure(key(number)).await);
        }
        assert!(answers.contains(&Some(FailureKind::Corrupt)), "no damage was read: {answers:?}");
        // A sound leader moves its safe point every minute.
        assert!(log_rests(&cluster, Duration::from_secs(65)).await, "a command of its own could stop the replica");
        // There is no other replica: a fence would only take away the rest.
        assert_eq!(failure("in memory".to_owned()).await, None);
        let condition = cluster.status(NodeId(1), SHARD).await.unwrap().condition.expect("the status says so");
        assert!(condition.contains("damaged"), "{condition}");
    });
}

/// Apply reads the row that a write replaces. Where that is damaged and no other replica has it, nothing can be decided
/// any more: nothing is acknowledged, and everybody is told why.
#[test]
fn lone_voter_that_can_not_apply_a_write_acknowledges_nothing_and_says_why() {
    on_virtual_time(async {
        let cluster = flushed_lone_voter().await;
        rot(&cluster, NodeId(1));
        let write = |number: u64| {
            let request = MetaRequest::Mutate(cluster.mutation(SHARD, put_command(&key(number), 901)));
            cluster.ask(NodeId(1), request, Duration::from_secs(2))
        };
        let mut failed = None;
        for number in 0..KEYS {
            failed = write(number).await.err();
            if failed.is_some() {
                break;
            }
        }
        let failed = failed.expect("a write meets the damage");
        assert_eq!(failed.kind, FailureKind::Unknown, "it is in the log: {failed}");
        let told = until(|| async {
            let status = cluster.status(NodeId(1), SHARD).await?;
            status.condition.filter(|_| status.stopped.is_some())
        });
        let condition = told.await.expect("the status says that it has stopped and why");
        assert!(condition.contains("damaged") && condition.contains("no other replica"), "{condition}");
        let query = Query::Object(ObjectQuery { bucket: BUCKET, key: key(KEYS - 1), body: true, version: None });
        let read = MetaRequest::Query(GroupQuery { group: SHARD, query, seen: None });
        let answers = [write(KEYS - 1).await, cluster.ask(NodeId(1), read, Duration::from_secs(2)).await];
        for failure in answers.map(Result::unwrap_err) {
            assert_eq!(failure.kind, FailureKind::Unavailable, "{failure}");
            assert!(failure.text.contains("damaged"), "callers are told, and not sent to the same voter: {failure}");
        }
    });
}

/// Starts one voter that scrubs often, with one object.
async fn scrubbing_voter(level: u32) -> Cluster {
    let cluster = Cluster::new(1, MetaLimits { scrub_ms: 2_000, ..quick_limits() }).at_level(level);
    cluster.start(NodeId(1)).await.unwrap();
    cluster.open_bucket().await;
    cluster.put("k", 900).await;
    cluster
}

/// Restarts the voter with or without a stray entry in its index. The checksums hold: only the scrub's comparison sees it.
async fn restart_with_index(cluster: &Cluster, differs: bool) {
    let node = NodeId(1);
    cluster.stop(node).await;
    cluster.wait_unlocked(node).await;
    // The tag of the index, a placement group, a stripe, and a row that does not exist.
    let stray = [&[50][..], &[0; 4], &[7; 16], &[1], b"gone"].concat();
    let mut batch = Batch::new();
    match differs {
        true => batch.put(Family::Registry, stray, Vec::new()),
        false => batch.delete(Family::Registry, stray),
    }
    let folder = cluster.folder(node).join("groups").join("1").join("db.1");
    let store = RocksStore::open(&folder, &RocksMemory::default()).unwrap();
    store.write(&batch).and_then(|()| store.flush()).unwrap();
    drop(store);
    cluster.start(node).await.unwrap();
    cluster.await_leader(SHARD).await;
}

/// Below the level of rebuilds, only the replica's status keeps the finding.
#[test]
fn an_index_that_differs_from_the_rows_is_told_until_it_agrees_again() {
    on_virtual_time(async {
        let cluster = scrubbing_voter(Feature::IndexRebuilds.level() - 1).await;
        for differs in [true, false] {
            restart_with_index(&cluster, differs).await;
            let told = until(|| async { cluster.status(NodeId(1), SHARD).await?.condition }).await;
            assert_eq!(told.as_ref().map(|told| told.contains("index of stripes of g1")), differs.then_some(true));
            assert!(cluster.has("k").await, "the replica goes on serving");
        }
    });
}

#[test]
fn the_shard_records_that_its_index_differs_from_the_rows() {
    on_virtual_time(async {
        let cluster = scrubbing_voter(FEATURE_LEVEL).await;
        let wrong_index = || async {
            let Reply::ShardStat(stat) = cluster.query(SHARD, Query::ShardStat).await else { return None };
            stat.wrong_index
        };
        assert_eq!(until(wrong_index).await, None);
        restart_with_index(&cluster, true).await;
        assert_eq!(until(wrong_index).await, Some(SHARD));
        assert!(cluster.has("k").await, "the replica goes on serving");
    });
}
