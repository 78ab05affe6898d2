//! Tests that a read sees all acknowledged writes, whatever failures the voters went through.

use crate::harness::*;
use plinth_protocol::meta::*;
use plinth_protocol::*;
use plinth_transport::{Fault, Passage};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Entries of the log: the more there are, the longer a leader looks for what its followers have of them.
const KEYS: usize = 200;
/// Kills before each of which a write was acknowledged.
const ROUNDS: usize = 4;

#[test]
fn a_write_that_was_acknowledged_is_read_after_all_voters_were_killed() {
    on_virtual_time(async {
        let cluster = Cluster::started(3).await;
        cluster.open_bucket().await;
        for number in 0..KEYS {
            cluster.put(&format!("k{number}"), 100).await;
        }
        for round in 0..ROUNDS {
            let key = format!("last{round}");
            cluster.put(&key, 100).await;
            let leader = cluster.await_leader(SHARD).await;
            // What a kill leaves: a database that ends in this process flushes its rows even so.
            let left = |node| cluster.folder(NodeId(node)).with_extension("left");
            for node in 1..=3 {
                copy_folder(&cluster.folder(NodeId(node)), &left(node));
            }
            for node in 1..=3 {
                cluster.kill(NodeId(node));
            }
            for node in 1..=3 {
                cluster.wait_unlocked(NodeId(node)).await;
                std::fs::remove_dir_all(cluster.folder(NodeId(node))).unwrap();
                std::fs::rename(left(node), cluster.folder(NodeId(node))).unwrap();
            }
            // Messages overtake each other, so that a leader is confirmed before it has heard what its followers hold.
            let count = AtomicU64::new(round as u64);
            cluster.network.set_judge(Some(Arc::new(move |_: Passage| {
                Fault::Delay(Duration::from_millis(count.fetch_add(1, Ordering::Relaxed) * 7 % 40))
            })));
            for node in 1..=3 {
                cluster.start(NodeId(node)).await.unwrap();
            }
            // Whoever answers first is to know it; the last leader may think that it still leads.
            let answer = until(|| async {
                let query = Query::Object(ObjectQuery { bucket: BUCKET, key: key.clone(), body: false, version: None });
                let request = MetaRequest::Query(GroupQuery { group: SHARD, query, seen: None });
                match cluster.ask(leader, request, Duration::from_millis(500)).await {
                    Err(failure) if failure.leader.is_none_or(|other| other == leader) => None,
                    Err(_) => Some(cluster.has(&key).await),
                    Ok(reply) => Some(matches!(reply, Reply::Object(_))),
                }
            });
            let answer = answer.await;
            cluster.network.set_judge(None);
            assert_eq!(answer, Some(true), "{key} was acknowledged before round {round}");
        }
    });
}
