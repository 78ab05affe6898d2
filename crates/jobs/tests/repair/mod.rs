//! Tests of the order in which stripes are repaired, and of repair work that waits for a disk, on the fake cluster with
//! paused time.

use crate::fakes::*;
use plinth_client::Client;
use plinth_jobs::Maintenance;
use plinth_protocol::meta::Outcome;
use plinth_protocol::object::Body;
use plinth_protocol::stripe::{Code, StripeRef};
use std::time::Duration;
use tokio::time::Instant;

/// Writes an object, loses the fragments that these nodes have of it, and publishes it without them. Returns its body.
pub async fn mark(cluster: &Cluster, client: &Client, key: &str, nodes: &[u64]) -> Body {
    let body = write(client, key, &noise(1, SIZE), SIZE, true).await.unwrap();
    let (stripe, mut missing) = (&stripes(&body)[0], 0);
    for disk in nodes.iter().map(|node| cluster.disk(*node)) {
        let fragment = disk.fragments().into_iter().find(|fragment| fragment.stripe == stripe.stripe).unwrap();
        disk.lose(fragment);
        missing |= 1 << fragment.index;
    }
    let body = Body::Stripes(vec![StripeRef { missing: Some(missing), ..stripe.clone() }]);
    assert!(matches!(publish(client, key, SIZE, body.clone()).await, Ok(Outcome::Object(_))));
    body
}

fn degraded(cluster: &Cluster) -> Vec<String> {
    cluster.meta.state.lock().unwrap().fill_ins().into_iter().map(|row| row.owner.key).collect()
}

#[tokio::test(start_paused = true)]
async fn stripes_with_fewest_fragments_come_first_in_all_shards() {
    for level in [3, plinth_protocol::cluster::map::FEATURE_LEVEL] {
        let cluster = Cluster::new(Shape { code: Code::new(3, 3), splits: vec!["b", "c"], ..Shape::default() });
        cluster.meta.state.lock().unwrap().map.feature_level = level;
        let client = cluster.client().await;
        for (key, nodes) in [("a", &[11][..]), ("b", &[11, 12]), ("c", &[11, 12, 13])] {
            mark(&cluster, &client, key, nodes).await;
        }
        cluster.disk(11).set_mood(Mood::SlowWrites(Duration::from_millis(100)));
        let _maintenance = Maintenance::start(&client);
        for (done, left) in [("c", 2), ("b", 1), ("a", 0)] {
            eventually("a stripe is whole", || degraded(&cluster).len() == left).await;
            assert!(!degraded(&cluster).contains(&done.to_owned()), "level {level}: {:?}", degraded(&cluster));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn work_for_a_stalled_disk_waits_and_holds_up_no_other() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    for number in 0..20 {
        mark(&cluster, &client, &format!("stalled{number}"), &[11]).await;
    }
    mark(&cluster, &client, "other", &[12]).await;
    cluster.disk(11).set_mood(Mood::Slow(Duration::from_secs(3600)));
    let _maintenance = Maintenance::start(&client);
    eventually("the other disk has its fragment", || degraded(&cluster).len() == 20).await;
    cluster.disk(11).set_mood(Mood::Full);
    tokio::time::sleep(Duration::from_secs(300)).await;
    let tried = client.counters().fragment_writes_failed;
    assert!((1..60).contains(&tried), "{tried} tries for 20 fragments in 60 rounds");
    cluster.disk(11).set_mood(Mood::Well);
    let back = Instant::now();
    while !degraded(&cluster).is_empty() {
        assert!(back.elapsed() < Duration::from_secs(45), "parked work goes on");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_does_not_stop_less_urgent_work() {
    let cluster = Cluster::new(Shape { code: Code::new(3, 3), ..Shape::default() });
    let client = cluster.client().await;
    let mut urgent = Vec::new();
    for key in (0..40).map(|number| format!("slow{number}")) {
        urgent.push((mark(&cluster, &client, &key, &[11, 12]).await, key));
    }
    mark(&cluster, &client, "other", &[13]).await;
    cluster.disk(11).set_mood(Mood::Slow(Duration::from_secs(1)));
    let (_maintenance, begun) = (Maintenance::start(&client), Instant::now());
    while degraded(&cluster).contains(&"other".to_owned()) {
        assert!(begun.elapsed() < Duration::from_secs(90));
        // Urgent work never ends: a stripe that has been repaired is published again without its fragments.
        let lacking = degraded(&cluster);
        for (body, key) in urgent.iter().filter(|(_, key)| !lacking.contains(key)) {
            assert!(matches!(publish(&client, key, SIZE, body.clone()).await, Ok(Outcome::Object(_))));
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
