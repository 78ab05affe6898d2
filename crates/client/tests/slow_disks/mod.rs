//! Tests of when a gateway reports a slow disk, and of how it treats disks that are marked as slow.

use crate::fakes::*;
use plinth_client::Client;
use plinth_protocol::Role;
use plinth_protocol::cluster::map::{ClusterMap, DiskMark, NodeRecord};
use plinth_protocol::meta::{ClusterCommand, Command, DiskHint};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);

fn change_map(cluster: &Cluster, change: impl FnOnce(&mut ClusterMap)) {
    let mut state = cluster.meta.state.lock().unwrap();
    let map = &mut state.map;
    map.epoch.0 += 1;
    change(map);
}

async fn gateway(nodes: u64) -> (Cluster, Client) {
    let cluster = Cluster::new(Shape { nodes, ..Shape::default() });
    change_map(&cluster, |map| {
        map.nodes.push(NodeRecord { node: GATEWAY, roles: vec![Role::Gateway], ..map.nodes[0].clone() })
    });
    let client = cluster.client().await;
    (cluster, client)
}

/// Writes and reads for so many seconds; returns all hints so far.
async fn work(cluster: &Cluster, client: &Client, seconds: u32) -> Vec<DiskHint> {
    let until = Instant::now() + SECOND * seconds;
    while Instant::now() < until {
        put(client, "key", &[7; 5_000]).await.unwrap();
        get(client, "key").await.unwrap();
        tokio::time::sleep(SECOND / 20).await;
    }
    let state = cluster.meta.state.lock().unwrap();
    let hints = state.applied.iter().filter_map(|(_, command)| match command {
        Command::Cluster(ClusterCommand::HintDisk(hint)) => Some(hint.clone()),
        _ => None,
    });
    hints.collect()
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_keeps_stalling_or_failing_is_hinted_at_within_seconds() {
    for (mood, fails) in [(Mood::Slow(SECOND), false), (Mood::SlowWrites(SECOND), false), (Mood::Fenced, true)] {
        let (cluster, client) = gateway(5).await;
        assert_eq!(work(&cluster, &client, 3).await, []);
        cluster.disk(12).set_mood(mood);
        let hint = DiskHint { node: GATEWAY, disk: disk_of(12), fails };
        assert_eq!(work(&cluster, &client, 11).await, [hint], "{mood:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn transient_errors_cost_no_disk() {
    let (cluster, client) = gateway(5).await;
    for mood in [Mood::Fenced, Mood::Slow(SECOND)].repeat(3) {
        cluster.disk(12).set_mood(mood);
        work(&cluster, &client, 3).await;
        cluster.disk(12).set_mood(Mood::Well);
        let before = cluster.disk(12).puts.load(Relaxed);
        assert_eq!(work(&cluster, &client, 4).await, []);
        assert!(cluster.disk(12).puts.load(Relaxed) > before, "it takes stripes again");
    }
}

#[tokio::test(start_paused = true)]
async fn no_disk_is_blamed_while_many_are_slow() {
    let (cluster, client) = gateway(6).await;
    (11..14).for_each(|node| cluster.disk(node).set_mood(Mood::Slow(SECOND * 3)));
    assert_eq!(work(&cluster, &client, 60).await, []);
}

#[tokio::test(start_paused = true)]
async fn a_disk_takes_stripes_again_after_reads_have_stalled() {
    let (cluster, client) = gateway(5).await;
    puts(&client, 5).await;
    cluster.disk(12).set_mood(Mood::Slow(SECOND));
    for _ in 0..4 {
        gets(&client, 5).await;
    }
    cluster.disk(12).set_mood(Mood::Well);
    let before = cluster.disk(12).puts.load(Relaxed);
    work(&cluster, &client, 5).await;
    assert!(cluster.disk(12).puts.load(Relaxed) > before);
}

#[tokio::test(start_paused = true)]
async fn a_slow_disk_is_used_only_if_nothing_else_will_do() {
    let (cluster, client) = gateway(6).await;
    puts(&client, 8).await;
    change_map(&cluster, |map| map.disks[0].marks = vec![DiskMark::Slow]);
    let client = cluster.client().await;
    let used = || (cluster.disk(11).puts.load(Relaxed), cluster.disk(11).reads.load(Relaxed));
    let before = used();
    gets(&client, 8).await;
    work(&cluster, &client, 2).await;
    assert_eq!(used(), before);
    cluster.kill(12);
    cluster.kill(13);
    gets(&client, 8).await;
    puts(&client, 2).await;
    assert!(used().0 > before.0 && used().1 > before.1);
}
