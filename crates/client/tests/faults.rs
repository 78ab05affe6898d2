//! Tests of the client with disks that are slow, full, busy, corrupt or gone: redirected stripes, missing fragments,
//! and deletes.
//!
//! Time is paused: it moves on only when nothing else can, so that waits are exact and cost nothing.

use crate::fakes::*;
use plinth_client::Tenant;
use plinth_protocol::cluster::map::State;
use plinth_protocol::{Epoch, FailureKind, NodeId, WriterId};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn a_slow_disk_delays_only_the_first_write_and_its_fragment_is_missing() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.disk(12).set_mood(Mood::Slow(Duration::from_secs(60)));
    let started = Instant::now();
    let body = put(&client, "key", &noise(1, SIZE)).await.unwrap();
    assert!(started.elapsed() < Duration::from_millis(1000), "{:?}", started.elapsed());
    let stripe = &stripes(&body)[0];
    assert_eq!(stripe.missing.unwrap().count_ones(), 1);
    let lacking = stripe.indexes().find(|&index| stripe.is_missing(index)).unwrap();
    assert_eq!(client.map().pg(stripe.pg).unwrap().disks[stripe.slot(lacking)], disk_of(12));
    assert_eq!(client.counters().quorums_hedged, 1);
    assert!(get(&client, "key").await.unwrap() == noise(1, SIZE));
}

#[tokio::test(start_paused = true)]
async fn a_slow_disk_is_avoided_while_other_groups_exist() {
    let cluster = Cluster::new(Shape { nodes: 7, ..Shape::default() });
    let client = cluster.client().await;
    cluster.disk(12).set_mood(Mood::Slow(Duration::from_secs(1)));
    puts(&client, 40).await;
    assert!(client.counters().quorums_hedged <= 6, "{:?}", client.counters());
}

#[tokio::test(start_paused = true)]
async fn two_dead_nodes_do_not_stop_writes() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    cluster.kill(12);
    cluster.kill(15);
    let started = Instant::now();
    puts(&client, 20).await;
    assert!(started.elapsed() < Duration::from_secs(2), "{:?}", started.elapsed());
    gets(&client, 20).await;
}

#[tokio::test(start_paused = true)]
async fn stripes_that_miss_their_quorum_are_sent_elsewhere_under_a_new_id() {
    let cluster = Cluster::new(Shape { nodes: 7, ..Shape::default() });
    let client = cluster.client().await;
    // Learn the two dead disks within one stripe: the first group that has both fails.
    cluster.disk(12).set_mood(Mood::Fenced);
    cluster.disk(13).set_mood(Mood::Fenced);
    puts(&client, 10).await;
    let counters = client.counters();
    assert!(counters.stripes_resent >= 1 && counters.stripes_resent <= 4, "{counters:?}");
    gets(&client, 10).await;
    // The stripes that rows name are whole.
    for number in 0..10 {
        let view = view(&client, &format!("key{number}")).await.unwrap();
        for stripe in stripes(&view.body.unwrap().body) {
            let expected = stripe.indexes().filter(|&index| !stripe.is_missing(index)).count();
            assert_eq!(cluster.fragments_of(stripe).len(), expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn writes_fail_when_no_group_can_hold_a_quorum() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.kill(12);
    cluster.kill(13);
    cluster.kill(14);
    assert_eq!(put(&client, "key", &noise(1, SIZE)).await.unwrap_err().kind, FailureKind::Unavailable);
    assert_eq!(client.counters().write_bytes_held, 0);
    cluster.revive(13);
    tokio::time::sleep(Duration::from_secs(16)).await;
    put(&client, "key", &noise(1, SIZE)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn unreachable_disks_are_skipped_and_the_stripes_survive_two_further_losses() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.kill(12);
    cluster.kill(13);
    let body = put(&client, "key", &noise(1, SIZE)).await.unwrap();
    assert!(stripes(&body).iter().any(|stripe| stripe.is_narrow));
    assert!(stripes(&body).iter().all(|stripe| stripe.data_count() == 1 && stripe.missing.is_none()));
    cluster.kill(14);
    cluster.kill(15);
    assert!(get(&client, "key").await.unwrap() == noise(1, SIZE));
}

#[tokio::test(start_paused = true)]
async fn full_disks_are_never_skipped() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.disk(12).set_mood(Mood::Full);
    cluster.disk(13).set_mood(Mood::Full);
    assert_eq!(put(&client, "key", &noise(1, SIZE)).await.unwrap_err().kind, FailureKind::Full);
}

#[tokio::test(start_paused = true)]
async fn full_disks_get_no_more_stripes() {
    let cluster = Cluster::new(Shape { nodes: 7, ..Shape::default() });
    let client = cluster.client().await;
    cluster.disk(14).set_mood(Mood::Full);
    puts(&client, 1).await;
    let mut tries = 0;
    while client.counters().fragment_writes_failed == 0 {
        puts(&client, 1).await;
        tries += 1;
        assert!(tries < 100, "the full disk is never chosen");
    }
    let failed = client.counters().fragment_writes_failed;
    puts(&client, 30).await;
    assert_eq!(client.counters().fragment_writes_failed, failed);
    gets(&client, 30).await;
}

#[tokio::test(start_paused = true)]
async fn busy_disks_are_waited_for_and_not_forever() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.disk(12).set_mood(Mood::Busy(3));
    let body = put(&client, "key", &noise(1, SIZE)).await.unwrap();
    assert_eq!(stripes(&body)[0].missing, None);
    assert!(client.counters().busy_waits >= 3);
    cluster.disk(12).set_mood(Mood::Busy(usize::MAX));
    let started = Instant::now();
    put(&client, "key", &noise(1, SIZE)).await.unwrap();
    gets(&client, 0).await;
    assert!(started.elapsed() < Duration::from_secs(5));
    assert!(get(&client, "key").await.unwrap() == noise(1, SIZE));
}

#[tokio::test(start_paused = true)]
async fn slow_reads_are_hedged_and_then_the_disk_is_read_around() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    puts(&client, 20).await;
    gets(&client, 20).await;
    cluster.disk(13).set_mood(Mood::Slow(Duration::from_secs(1)));
    let started = Instant::now();
    gets(&client, 20).await;
    // Twenty waits of a second without hedging; a stall at a time while the disk is tried again.
    assert!(started.elapsed() < Duration::from_millis(2500), "{:?}", started.elapsed());
    let counters = client.counters();
    assert!(counters.fragment_reads_degraded > 0);
    cluster.disk(13).set_mood(Mood::Well);
    tokio::time::sleep(Duration::from_secs(20)).await;
    gets(&client, 20).await;
    gets(&client, 20).await;
    let healed = client.counters();
    assert!(healed.fragment_reads_degraded <= counters.fragment_reads_degraded + 20, "the disk is read again");
}

#[tokio::test(start_paused = true)]
async fn extra_reads_stay_within_two_percent_of_the_ordinary_ones() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    puts(&client, 10).await;
    for round in 0..200u64 {
        // Now and then a disk is a little slower than usual, never enough to count as stalled.
        let mood = if round % 3 == 0 { Mood::Slow(Duration::from_millis(60)) } else { Mood::Well };
        cluster.disk(11 + round % 5).set_mood(mood);
        gets(&client, 10).await;
        cluster.disk(11 + round % 5).set_mood(Mood::Well);
    }
    let counters = client.counters();
    assert!(counters.fragment_reads_hedged > 0);
    let share = counters.fragment_reads_hedged as f64 / counters.fragment_reads_plain as f64;
    assert!(share <= 0.022, "{share} {counters:?}");
}

#[tokio::test(start_paused = true)]
async fn rotten_frames_are_never_returned_and_are_counted() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    puts(&client, 5).await;
    cluster.disk(11).rotten.store(true, Relaxed);
    cluster.disk(12).rotten.store(true, Relaxed);
    gets(&client, 5).await;
    assert!(client.counters().fragments_corrupt > 0);
    cluster.disk(13).rotten.store(true, Relaxed);
    let mut failed = 0;
    for number in 0..5 {
        match get(&client, &format!("key{number}")).await {
            Ok(bytes) => assert!(bytes == noise(number, SIZE)),
            Err(failure) => {
                assert_eq!(failure.kind, FailureKind::Corrupt);
                failed += 1;
            }
        }
    }
    assert!(failed > 0, "three rotten disks of five cannot all be read around");
}

#[tokio::test(start_paused = true)]
async fn fragments_that_a_disk_lost_are_read_around() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    let body = put(&client, "key", &noise(0, SIZE)).await.unwrap();
    for index in [0, 1] {
        let fragment = stripes(&body)[0].fragment(index);
        cluster.disks[&cluster.holder(fragment).unwrap()].lose(fragment);
    }
    assert!(get(&client, "key").await.unwrap() == noise(0, SIZE));
    assert!(client.counters().fragments_absent > 0);
}

#[tokio::test(start_paused = true)]
async fn abandoned_writers_and_readers_give_everything_back() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let mut config = cluster.config();
    config.write_bytes_max = 4 << 20;
    config.read_bytes_max = 1 << 20;
    let client = cluster.client_with(config).await;
    let bytes = noise(1, 3_000_000);
    put(&client, "key", &bytes).await.unwrap();
    cluster.disks.values().for_each(|disk| disk.set_mood(Mood::Slow(Duration::from_millis(100))));
    for step in 0..40u64 {
        let attempt = put(&client, "other", &bytes);
        let _ = tokio::time::timeout(Duration::from_millis(step * 13), attempt).await;
        let attempt = get(&client, "key");
        let _ = tokio::time::timeout(Duration::from_millis(step * 13), attempt).await;
    }
    eventually("all memory is given back", || {
        let counters = client.counters();
        counters.write_bytes_held == 0 && counters.read_bytes_held == 0
    })
    .await;
    assert!(get(&client, "key").await.unwrap() == bytes);
}

#[tokio::test]
async fn many_writers_and_readers_stay_within_their_budgets() {
    let cluster = Cluster::new(Shape { nodes: 6, fragment_bytes_max: 16 << 16, ..Shape::default() });
    let mut config = cluster.config();
    config.write_bytes_max = 16 << 20;
    config.read_bytes_max = 4 << 20;
    let client = cluster.client_with(config).await;
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..24u64 {
        let client = client.clone();
        tasks.spawn(async move {
            let bytes = noise(number, 8_000_000);
            let key = format!("key{number}");
            put(&client, &key, &bytes).await.unwrap();
            assert!(get(&client, &key).await.unwrap() == bytes);
        });
    }
    let mut most = (0, 0);
    while !tasks.is_empty() {
        let _ =
            tokio::time::timeout(Duration::from_millis(1), tasks.join_next()).await.map(|done| done.unwrap().unwrap());
        let counters = client.counters();
        most = (most.0.max(counters.write_bytes_held), most.1.max(counters.read_bytes_held));
    }
    assert!(most.0 <= 16 << 20 && most.1 <= 4 << 20, "{most:?}");
    assert!(most.0 > 8 << 20, "the budget was put to use: {most:?}");
}

#[tokio::test(start_paused = true)]
async fn readers_that_hold_all_memory_do_not_stop_the_others() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let mut config = cluster.config();
    config.read_bytes_max = 2 << 20;
    let client = cluster.client_with(config).await;
    let bytes = noise(1, 6_000_000);
    put(&client, "key", &bytes).await.unwrap();
    let view = view(&client, "key").await.unwrap();
    let mut idle = Vec::new();
    for _ in 0..300 {
        // Each takes its first bytes and then stops, as a client does that no longer reads.
        let mut reader = client.open(BUCKET, "key", &view, 0..6_000_000, None);
        let first = reader.next().await.unwrap().unwrap();
        idle.push((reader, first));
    }
    assert!(client.counters().read_bytes_held > 1 << 20);
    let started = Instant::now();
    assert!(get(&client, "key").await.unwrap() == bytes);
    assert!(started.elapsed() < Duration::from_millis(500), "{:?}", started.elapsed());
    // Those that stalled have given back what they had fetched ahead; what they were given they still hold.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(get(&client, "key").await.unwrap() == bytes);
    let held = client.counters().read_bytes_held;
    // They go on where they stopped.
    for (reader, first) in &mut idle[..3] {
        let mut whole = first.to_vec();
        while let Some(piece) = reader.next().await {
            whole.extend_from_slice(&piece.unwrap());
        }
        assert!(whole == bytes);
    }
    drop(idle);
    assert!(held <= 2 << 20);
    assert_eq!(client.counters().read_bytes_held, 0);
}

#[tokio::test(start_paused = true)]
async fn readers_that_stall_give_back_what_they_fetched_ahead() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let mut config = cluster.config();
    config.read_bytes_max = 4 << 20;
    let client = cluster.client_with(config).await;
    let bytes = noise(1, 6_000_000);
    put(&client, "key", &bytes).await.unwrap();
    let view = view(&client, "key").await.unwrap();
    let mut idle = Vec::new();
    for _ in 0..40 {
        let mut reader = client.open(BUCKET, "key", &view, 0..6_000_000, None);
        // What a client is given and has read is gone from memory.
        let first = reader.next().await.unwrap().unwrap().to_vec();
        idle.push((reader, first));
    }
    let before = client.counters().read_bytes_held;
    assert!(before > 3 << 20, "{before}");
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(get(&client, "key").await.unwrap() == bytes);
    let after = client.counters().read_bytes_held;
    assert!(after < before / 8, "{before} bytes before, {after} after");
    for (reader, whole) in &mut idle {
        while let Some(piece) = reader.next().await {
            whole.extend_from_slice(&piece.unwrap());
        }
        assert!(*whole == bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_tenant_with_a_thousand_reads_delays_anothers_by_little() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let mut config = cluster.config();
    config.fetch_bytes_max = 4 << 20;
    let client = cluster.client_with(config).await;
    let bytes = noise(1, 6_000_000);
    put(&client, "key", &bytes).await.unwrap();
    let view = view(&client, "key").await.unwrap();
    // Disks that read one piece after the other: 1,000 reads of 6 MB take minutes.
    cluster.disks.values().for_each(|disk| disk.set_mood(Mood::Narrow(Duration::from_millis(5))));
    let tenant = |account: &str, source: u8| Tenant { account: account.into(), source: [127, 0, 0, source].into() };
    let mut greedy = JoinSet::new();
    for number in 0..1000u32 {
        let (client, view) = (client.on_behalf_of(tenant("greedy", (number % 200) as u8)), view.clone());
        greedy.spawn(async move { read(&client, "key", &view, 0..6_000_000).await });
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let other = client.on_behalf_of(tenant("other", 1));
    let started = Instant::now();
    assert!(read(&other, "key", &view, 0..6_000_000).await.unwrap() == bytes);
    assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
    assert!(greedy.try_join_next().is_none_or(|read| read.unwrap().unwrap() == bytes) && greedy.len() > 500);
    drop(greedy);
    drop(other);
    eventually("all memory is given back", || client.counters().read_bytes_held == 0).await;
}

#[tokio::test(start_paused = true)]
async fn uploads_that_stall_do_not_stop_the_others() {
    let cluster = Cluster::new(Shape { nodes: 5, fragment_bytes_max: 16 << 16, ..Shape::default() });
    let mut config = cluster.config();
    config.write_bytes_max = 16 << 20;
    let client = cluster.client_with(config).await;
    let bytes = noise(1, 3_000_000);
    // A hundred uploads that have sent their beginning; each would take 5 MiB of the 16.
    let mut slow = Vec::new();
    for number in 0..100 {
        let client = client.clone();
        let bytes = bytes.clone();
        slow.push(tokio::spawn(async move {
            let mut writer =
                client.write(owner(&format!("slow{number}")), Some(bytes.len() as u64), Default::default());
            writer.write(&bytes[..200_000]).await.unwrap();
            for _ in 0..60 {
                tokio::time::sleep(Duration::from_millis(500)).await;
                writer.handle_stall().await.unwrap();
            }
            writer.write(&bytes[200_000..]).await.unwrap();
            let body = writer.finish().await.unwrap().body;
            publish(&client, &format!("slow{number}"), bytes.len(), body).await.unwrap();
        }));
    }
    tokio::time::sleep(Duration::from_secs(20)).await;
    for number in 0..5 {
        let started = Instant::now();
        put(&client, &format!("key{number}"), &bytes).await.unwrap();
        assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
    }
    for (number, slow) in slow.into_iter().enumerate() {
        slow.await.unwrap();
        assert!(get(&client, &format!("slow{number}")).await.unwrap() == bytes);
    }
    assert_eq!(client.counters().write_bytes_held, 0);
}

#[tokio::test(start_paused = true)]
async fn uploads_that_trickle_give_way_to_another_account_also_when_the_reserve_is_taken() {
    let cluster = Cluster::new(Shape { nodes: 5, fragment_bytes_max: 16 << 16, ..Shape::default() });
    let mut config = cluster.config();
    config.write_bytes_max = 16 << 20;
    config.gather_bytes_max = 0;
    let client = cluster.client_with(config).await;
    let of = |account: &str| client.on_behalf_of(Tenant { account: account.into(), ..Tenant::own() });
    let bytes = noise(1, 3_000_000);
    let mut trickling = JoinSet::new();
    for account in ["heavy", "heavy", "heavy", "other", "heavy"] {
        let mut writer = of(account).write(owner("slow"), Some(bytes.len() as u64), Default::default());
        trickling.spawn(async move {
            writer.write(&[0; 100_000]).await.unwrap();
            loop {
                tokio::time::sleep(Duration::from_millis(500)).await;
                writer.write(&[0; 1000]).await.unwrap();
                writer.handle_slowness().await.unwrap();
            }
        });
    }
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(client.counters().stripes_written, 0, "no stripe is cut short for an upload of the same account");
    let started = Instant::now();
    put(&of("light"), "key", &bytes).await.unwrap();
    assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
    assert!(trickling.try_join_next().is_none() && get(&client, "key").await.unwrap() == bytes);
}

/// Has clients send an object each, in 20 pieces that take 100 ms each. Returns how long that took.
async fn slow_uploads(clients: u64, gather_bytes_max: usize, knows_size: bool) -> Duration {
    const BYTES: usize = 1_000_000;
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let mut config = cluster.config();
    config.write_bytes_max = 4 << 20;
    config.gather_bytes_max = gather_bytes_max;
    let client = cluster.client_with(config).await;
    let started = Instant::now();
    let upload = async |number: u64| {
        let key = format!("slow{number}");
        let mut writer = client.write(owner(&key), knows_size.then_some(BYTES as u64), Default::default());
        for piece in noise(number, BYTES).chunks(BYTES / 20) {
            tokio::time::sleep(Duration::from_millis(100)).await;
            writer.write(piece).await.unwrap();
            let held = client.counters();
            assert!(held.write_bytes_held <= 4 << 20 && held.gathered_bytes_held <= gather_bytes_max as u64);
        }
        let body = writer.finish().await.unwrap().body;
        let count = stripes(&body).len();
        publish(&client, &key, BYTES, body).await.unwrap();
        count
    };
    let counts = futures_util::future::join_all((0..clients).map(upload)).await;
    let took = started.elapsed();
    assert!(counts.iter().all(|count| *count == counts[0]), "no stripe is short: {counts:?}");
    for number in 0..clients {
        assert!(get(&client, &format!("slow{number}")).await.unwrap() == noise(number, BYTES));
    }
    assert_eq!((client.counters().write_bytes_held, client.counters().gathered_bytes_held), (0, 0));
    took
}

#[tokio::test(start_paused = true)]
async fn slow_uploads_advance_together_with_few_stripe_buffers_and_all_end_when_nothing_more_can_be_gathered() {
    for knows_size in [true, false] {
        let alone = slow_uploads(1, 0, knows_size).await;
        assert!(slow_uploads(20, 32 << 20, knows_size).await < alone * 6 / 5);
        assert!(slow_uploads(20, 3 << 20, knows_size).await > alone * 3 / 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_upload_that_nobody_waits_for_fills_its_stripes() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    let bytes = noise(1, 700_000);
    let mut writer = client.write(owner("key"), Some(bytes.len() as u64), Default::default());
    for piece in bytes.chunks(70_000) {
        writer.write(piece).await.unwrap();
        writer.handle_stall().await.unwrap();
    }
    let body = writer.finish().await.unwrap().body;
    assert_eq!(stripes(&body).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn two_silent_disks_of_a_group_cost_seconds_not_the_object() {
    let cluster = Cluster::new(Shape { nodes: 7, ..Shape::default() });
    let client = cluster.client().await;
    cluster.disk(12).set_mood(Mood::Slow(Duration::from_secs(600)));
    cluster.disk(13).set_mood(Mood::Slow(Duration::from_secs(600)));
    let started = Instant::now();
    puts(&client, 20).await;
    assert!(client.counters().stripes_resent >= 1);
    assert!(started.elapsed() < Duration::from_secs(15), "{:?}", started.elapsed());
    gets(&client, 20).await;
    // What an abandoned try left behind stands under an id of its own.
    let mut groups = std::collections::BTreeMap::new();
    for disk in cluster.disks.values() {
        for fragment in disk.fragments() {
            let header = disk.header(fragment).unwrap();
            let group = groups.entry(fragment.stripe).or_insert(header.stripe.pg);
            assert_eq!(*group, header.stripe.pg, "one stripe id in two placement groups");
        }
    }
    assert!(groups.len() > 20, "an abandoned try left fragments");
}

#[tokio::test(start_paused = true)]
async fn when_every_disk_is_slow_nothing_is_sent_twice() {
    let cluster = Cluster::new(Shape { nodes: 7, ..Shape::default() });
    let client = cluster.client().await;
    cluster.disks.values().for_each(|disk| disk.set_mood(Mood::Slow(Duration::from_secs(8))));
    puts(&client, 1).await;
    assert_eq!(client.counters().stripes_resent, 0);
}

#[tokio::test(start_paused = true)]
async fn damage_and_loss_together_are_read_around_up_to_the_parity() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    let body = put(&client, "key", &noise(0, SIZE)).await.unwrap();
    let stripe = &stripes(&body)[0];
    let holder = |index| &cluster.disks[&cluster.holder(stripe.fragment(index)).unwrap()];
    holder(0).rotten.store(true, Relaxed);
    holder(1).lose(stripe.fragment(1));
    assert!(get(&client, "key").await.unwrap() == noise(0, SIZE));
    let counters = client.counters();
    assert!(counters.fragments_corrupt > 0 && counters.fragments_absent > 0, "{counters:?}");
    holder(2).lose(stripe.fragment(2));
    let kind = get(&client, "key").await.unwrap_err().kind;
    assert!(matches!(kind, FailureKind::Corrupt | FailureKind::NotFound), "{kind:?}");
}

#[tokio::test(start_paused = true)]
async fn a_put_that_meets_a_deleted_fragment_is_no_strike() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    puts(&client, 5).await;
    cluster.disk(12).set_mood(Mood::Conflict);
    let body = put(&client, "other", &noise(9, SIZE)).await.unwrap();
    assert_eq!(stripes(&body)[0].missing.unwrap().count_ones(), 1);
    let degraded = client.counters().fragment_reads_degraded;
    gets(&client, 5).await;
    assert_eq!(client.counters().fragment_reads_degraded, degraded, "the disk is read from as before");
}

#[tokio::test(start_paused = true)]
async fn what_disks_say_of_fragments_is_not_said_of_the_object() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.disk(12).set_mood(Mood::Conflict);
    cluster.disk(13).set_mood(Mood::Conflict);
    assert_eq!(put(&client, "key", &noise(1, SIZE)).await.unwrap_err().kind, FailureKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_black_holed_disk_without_a_spare_domain_costs_one_hedge_not_every_put() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.disk(12).set_mood(Mood::Slow(Duration::from_secs(600)));
    puts(&client, 1).await;
    assert_eq!(client.counters().quorums_hedged, 1);
    // Long enough for the times after which a disk was tried again by a write.
    for number in 1..60 {
        tokio::time::sleep(Duration::from_millis(700)).await;
        let started = Instant::now();
        let body = put(&client, &format!("key{number}"), &noise(number, SIZE)).await.unwrap();
        assert!(started.elapsed() < Duration::from_millis(50), "put {number}: {:?}", started.elapsed());
        assert_eq!(stripes(&body)[0].missing.unwrap().count_ones(), 1);
    }
    assert_eq!(client.counters().quorums_hedged, 1);
    cluster.disk(12).set_mood(Mood::Well);
    tokio::time::sleep(Duration::from_secs(16)).await;
    let body = put(&client, "later", &noise(7, SIZE)).await.unwrap();
    assert_eq!(stripes(&body)[0].missing, None, "a probe has brought the disk back");
    gets(&client, 60).await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_group_0_has_down_is_not_waited_for() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    cluster.disk(12).set_mood(Mood::Slow(Duration::from_secs(600)));
    {
        let mut state = cluster.meta.state.lock().unwrap();
        let map = &mut state.map;
        map.epoch = Epoch(2);
        map.nodes.iter_mut().find(|node| node.node == NodeId(12)).unwrap().state = State::Down;
    }
    let client = cluster.client().await;
    let started = Instant::now();
    puts(&client, 5).await;
    assert!(started.elapsed() < Duration::from_millis(50), "{:?}", started.elapsed());
    assert_eq!(client.counters().quorums_hedged, 0);
    gets(&client, 5).await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_answers_and_does_not_write_is_out_for_longer_each_time() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.disk(12).set_mood(Mood::SlowWrites(Duration::from_secs(600)));
    for number in 0..600 {
        put(&client, &format!("key{number}"), &noise(number, SIZE)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // A minute: out for 0.5, 1, 2, 4, 8 and then 15 seconds at a time.
    assert!(client.counters().quorums_hedged <= 9, "{:?}", client.counters());
}

#[tokio::test(start_paused = true)]
async fn stripes_go_on_under_the_old_writer_while_group_0_is_away() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    let first = put(&client, "key0", &noise(0, SIZE)).await.unwrap();
    cluster.meta.no_writers.store(true, Relaxed);
    tokio::time::sleep(plinth_client::WRITER_ROTATION + Duration::from_secs(1)).await;
    let started = Instant::now();
    let second = put(&client, "key1", &noise(1, SIZE)).await.unwrap();
    assert!(started.elapsed() < Duration::from_millis(50), "{:?}", started.elapsed());
    assert_eq!(stripes(&first)[0].stripe.writer(), stripes(&second)[0].stripe.writer());
    cluster.meta.no_writers.store(false, Relaxed);
    let rotated = async {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let body = put(&client, "key2", &noise(2, SIZE)).await.unwrap();
            if stripes(&body)[0].stripe.writer() != stripes(&first)[0].stripe.writer() {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), rotated).await.expect("the writer rotates once group 0 is back");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_was_idle_for_days_takes_a_new_writer_before_it_writes() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    put(&client, "key0", &noise(0, SIZE)).await.unwrap();
    tokio::time::sleep(plinth_client::WRITER_AGE_MAX * 2).await;
    // Shards have fenced the old one: with it the first write would fail.
    cluster.meta.state.lock().unwrap().fence(2);
    let second = put(&client, "key1", &noise(1, SIZE)).await.unwrap();
    assert_eq!(stripes(&second)[0].stripe.writer(), WriterId(2));
    // While group 0 is away, an old one is better than none.
    tokio::time::sleep(plinth_client::WRITER_AGE_MAX * 2).await;
    cluster.meta.no_writers.store(true, Relaxed);
    let third = put(&client, "key2", &noise(2, SIZE)).await.unwrap();
    assert_eq!(stripes(&third)[0].stripe.writer(), WriterId(2));
}

#[tokio::test(start_paused = true)]
async fn puts_without_a_writer_share_one_failed_request() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.meta.no_writers.store(true, Relaxed);
    let mut tasks = tokio::task::JoinSet::new();
    let started = Instant::now();
    for number in 0..30u64 {
        let client = client.clone();
        tasks.spawn(async move { put(&client, &format!("key{number}"), &noise(number, SIZE)).await });
    }
    while let Some(ended) = tasks.join_next().await {
        assert_eq!(ended.unwrap().unwrap_err().kind, FailureKind::Unavailable);
    }
    assert!(started.elapsed() < Duration::from_secs(6), "{:?}", started.elapsed());
    cluster.meta.no_writers.store(false, Relaxed);
    puts(&client, 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_change_that_may_have_taken_effect_is_unknown_whatever_later_tries_answer() {
    use FailureKind::*;
    for kind in [NotFound, Corrupt, Internal, Invalid, Denied, Full, Conflict, Fenced, Unavailable] {
        let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
        let client = cluster.client().await;
        let body = write(&client, "key", &noise(1, SIZE), SIZE, true).await.unwrap();
        cluster.meta.lose_answers.store(1, Relaxed);
        *cluster.meta.after_loss.lock().unwrap() = Some(kind);
        let failure = publish(&client, "key", SIZE, body).await.unwrap_err();
        assert_eq!(failure.kind, Unknown, "{kind:?}: {failure}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refresh_brings_what_has_changed_a_moment_after_the_last_one() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    for epoch in [Epoch(2), Epoch(3)] {
        cluster.meta.state.lock().unwrap().map.epoch = epoch;
        client.refresh_map().await.unwrap();
        assert_eq!(client.map().epoch, epoch);
    }
}
