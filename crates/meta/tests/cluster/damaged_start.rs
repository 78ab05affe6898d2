//! Tests of a voter that finds its database damaged at start-up: it rebuilds it from a peer or, if alone, does not
//! start.

use crate::harness::*;
use plinth_meta::{MetaError, MetaLimits};
use plinth_protocol::*;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const KEYS: u64 = 100;

async fn filled_cluster(voters: u64) -> Arc<Cluster> {
    let limits = MetaLimits { flush_entries: 20, log_keep_bytes: 4096, ..quick_limits() };
    let cluster = Arc::new(Cluster::new(voters, limits));
    for node in 1..=voters {
        cluster.start(NodeId(node)).await.unwrap();
    }
    cluster.open_bucket().await;
    for number in 0..KEYS {
        cluster.put(&format!("k{number:03}"), 900).await;
    }
    cluster
}

fn group_folder(cluster: &Cluster, node: NodeId, group: GroupId) -> PathBuf {
    cluster.folder(node).join("groups").join(group.0.to_string())
}

fn current(folder: &Path) -> String {
    std::fs::read_to_string(folder.join("CURRENT")).unwrap_or_default()
}

fn manifest_of(folder: &Path) -> PathBuf {
    let database = folder.join(current(folder).trim());
    let names = std::fs::read_dir(database).unwrap().flatten().map(|entry| entry.path());
    names.filter(|path| path.to_string_lossy().contains("MANIFEST")).max().expect("a database has a manifest")
}

fn tables_go(folder: &Path) {
    let database = folder.join(current(folder).trim());
    let paths = std::fs::read_dir(database).unwrap().flatten().map(|entry| entry.path());
    let tables: Vec<_> = paths.filter(|path| path.extension().is_some_and(|end| end == "sst")).collect();
    assert!(!tables.is_empty(), "a stop flushes");
    tables.iter().for_each(|path| std::fs::remove_file(path).unwrap());
}

fn manifest_rots(folder: &Path) {
    let path = manifest_of(folder);
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle..middle + 16].iter_mut().for_each(|byte| *byte ^= 0x55);
    std::fs::write(&path, bytes).unwrap();
}

fn name_rots(folder: &Path) {
    std::fs::write(folder.join("CURRENT"), b"xx.1").unwrap();
}

/// Waits until a voter's replica has caught up and complains of nothing.
async fn await_sound(cluster: &Cluster, node: NodeId, group: GroupId) {
    let sound = until(|| async {
        let status = cluster.status(node, group).await?;
        let ahead = cluster.status(cluster.leader(group).await?, group).await?;
        let is_sound = status.condition.is_none() && status.stopped.is_none() && status.applied >= ahead.applied;
        is_sound.then_some(())
    });
    let status = cluster.status(node, group).await;
    sound.await.unwrap_or_else(|| panic!("{node} is not rebuilt: {status:?}"));
}

#[test]
fn a_database_found_damaged_at_the_start_is_rebuilt_from_a_peer() {
    on_virtual_time(async {
        type Damage = fn(&Path);
        let cases: [(&str, Damage, GroupId); 4] = [
            ("lost tables", tables_go, SHARD),
            ("a manifest that rots", manifest_rots, SHARD),
            ("a name that rots", name_rots, SHARD),
            ("a manifest of the system group", manifest_rots, GROUP_SYSTEM),
        ];
        let cluster = filled_cluster(3).await;
        let node = NodeId(1);
        for (what, damage, group) in cases {
            cluster.stop(node).await;
            cluster.wait_unlocked(node).await;
            let folder = group_folder(&cluster, node, group);
            damage(&folder);
            cluster.start(node).await.unwrap_or_else(|error| panic!("{what}: {error}"));
            for group in [GROUP_SYSTEM, SHARD] {
                await_sound(&cluster, node, group).await;
            }
            cluster.put(what, 100).await;
            await_sound(&cluster, node, SHARD).await;
        }
        // With another voter away, the rebuilt one is needed for every answer.
        cluster.kill(NodeId(2));
        for number in 0..KEYS {
            assert!(cluster.has(&format!("k{number:03}")).await, "k{number:03}");
        }
        for (what, ..) in cases {
            assert!(cluster.has(what).await, "{what}");
        }
    });
}

#[test]
fn a_lone_voter_with_a_damaged_database_does_not_start() {
    on_virtual_time(async {
        let cluster = filled_cluster(1).await;
        cluster.stop(NodeId(1)).await;
        cluster.wait_unlocked(NodeId(1)).await;
        manifest_rots(&group_folder(&cluster, NodeId(1), SHARD));
        let error = cluster.start(NodeId(1)).await.unwrap_err();
        assert!(matches!(error, MetaError::DatabaseDamaged { group: SHARD, .. }), "{error}");
    });
}
