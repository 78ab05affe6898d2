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

/// The call that confirms leaderships, as the first field of a Raft message's header.
const CONFIRM: &[u8] = &[2, 1, 32];

fn read_of(group: GroupId, key: &str) -> MetaRequest {
    let object = Query::Object(ObjectQuery { bucket: BUCKET, key: key.into(), body: false, version: None });
    MetaRequest::Query(GroupQuery { group, query: if group == SHARD { object } else { Query::Voters }, seen: None })
}

#[test]
fn the_reads_of_several_groups_share_one_message_to_each_peer() {
    on_virtual_time(async {
        let cluster = Cluster::started(3).await;
        cluster.open_bucket().await;
        let leader = cluster.await_leader(GROUP_SYSTEM).await;
        while cluster.await_leader(SHARD).await != leader {
            let (from, to) = (cluster.await_leader(SHARD).await, leader);
            cluster.network.set_judge(Some(Arc::new(move |it: Passage| {
                // Only the node that is to lead the shard is heard in its elections. The group is a header's second field.
                let is_of_shard = it.method == Method::Raft && it.header[3..].starts_with(&[4, 1, 1]);
                if is_of_shard && !it.reply && it.from != to { Fault::Refuse } else { Fault::None }
            })));
            until(|| async { cluster.leader(SHARD).await.filter(|now| *now != from) }).await.unwrap();
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
        let sent = Arc::new(AtomicU64::new(0));
        let counted = sent.clone();
        cluster.network.set_judge(Some(Arc::new(move |it: Passage| {
            counted.fetch_add((!it.reply && it.header.starts_with(CONFIRM)).into(), Ordering::Relaxed);
            Fault::None
        })));
        let ask = |group| cluster.ask(leader, read_of(group, "k"), PATIENCE);
        let (system, shard) = tokio::join!(ask(GROUP_SYSTEM), ask(SHARD));
        assert!(system.is_ok() && shard.is_ok());
        assert_eq!(sent.load(Ordering::Relaxed), 2);
    });
}

#[test]
fn a_leader_that_has_not_heard_of_its_successor_answers_no_read() {
    on_virtual_time(async {
        let cluster = Cluster::started(3).await;
        cluster.open_bucket().await;
        // A new shard's own commands end first: a leader with an entry in flight leaves its reads to openraft.
        tokio::time::sleep(Duration::from_secs(10)).await;
        let old = cluster.await_leader(SHARD).await;
        assert!(matches!(cluster.ask(old, read_of(SHARD, "k"), PATIENCE).await, Ok(Reply::Absent(_))));
        let asked = Arc::new(AtomicU64::new(0));
        let counted = asked.clone();
        // Nothing else passes from or to the old leader, so it never learns of the new one.
        cluster.network.set_judge(Some(Arc::new(move |it: Passage| {
            let is_confirmation = it.header.starts_with(CONFIRM);
            counted.fetch_add((is_confirmation && it.reply && it.to == old).into(), Ordering::Relaxed);
            if is_confirmation || (it.from != old && it.to != old) { Fault::None } else { Fault::Refuse }
        })));
        // Its lease ends, so that it puts the write into no log.
        tokio::time::sleep(Duration::from_secs(5)).await;
        cluster.put("k", 100).await;
        let before = asked.load(Ordering::Relaxed);
        let answer = cluster.ask(old, read_of(SHARD, "k"), Duration::from_secs(3)).await;
        assert!(answer.is_err() && asked.load(Ordering::Relaxed) > before, "{answer:?}");
    });
}
