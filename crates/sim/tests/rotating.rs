//! Tests on the model of a rotating drive. All times are the model's, so they are the same on every machine.
//!
//! With `--nocapture` they print their figures, beside those of an engine and a client that take the drive for flash.

mod rebuilds;

use crate::moves::ask;
use crate::objects::{bucket, content, deadline, get, put};
use plinth_protocol::meta::{ObjectQuery, Query, Reply};
use plinth_protocol::storage::DeviceClass::{self, Hdd, Nvme};
use plinth_protocol::stripe::Code;
use plinth_sim::rotating::{Filling, Rig, random_reads_per_second};
use plinth_sim::{SecondPool, Shape, Speed, Trace, World};
use std::time::Duration;
use tokio::time::Instant;

const MIB: usize = 1 << 20;
/// Reads a second that keep the drive half busy.
const HALF_BUSY: f64 = 39.0;
const SHAPE: Shape =
    Shape { metas: 1, storages: 22, code: Code::new(8, 3), fragment_bytes_max: 4 << 20, shards: 1, racks: 0 };

#[test]
fn the_model_seeks_as_a_real_drive_does() {
    let (single, queued) = (random_reads_per_second(1), random_reads_per_second(16));
    println!("random reads a second: {single:.0} at depth 1, {queued:.0} at depth 16");
    assert!((70.0..90.0).contains(&single) && (140.0..190.0).contains(&queued));
}

#[test]
fn a_start_after_a_clean_stop_reads_no_heads() {
    let filling = Filling { fragments: 20_000, payload_bytes: 60_000, segment_bytes: 1 << 20 };
    let clean = Rig::fill(filling, Hdd).restart(true);
    let (segments, start, seeks) = (filling.fragments / 15, clean.start, clean.counts().read_seeks);
    let crashed = clean.crash();
    println!(
        "{segments} segments: {start:.1?} and {seeks} seeks after a clean stop, {:.1?} after a crash",
        crashed.start
    );
    assert!(seeks < segments / 10 && crashed.counts().read_seeks > segments);
    assert_eq!(crashed.engine.stat().fragments, filling.fragments);
}

/// Returns the share of a round that the scrub of a half busy drive finishes in its time, and its share of the drive's.
fn scrub(class: DeviceClass) -> (f64, f64) {
    let mut rig = Rig::fill(Filling::of_frames(2_000, 18), class).restart(false);
    let (round, before) = (rig.scrub_every(), rig.counts().busy);
    rig.serve(round, HALF_BUSY, 0);
    let (stats, busy) = (rig.engine.stats().snapshot(), rig.counts().busy - before);
    let mut rig = rig.restart(true);
    let before = rig.counts().busy;
    rig.serve(round, HALF_BUSY, 0);
    let rounds = stats.scrub_verified_bytes as f64 / stats.used_bytes as f64;
    (rounds, (busy - (rig.counts().busy - before)).div_duration_f64(round))
}

#[test]
fn the_scrub_of_a_half_busy_drive_ends_in_time_and_takes_little_of_it() {
    let (as_flash, (rounds, share)) = (scrub(Nvme), scrub(Hdd));
    println!("rounds in time and share of the drive: {:.3?}; as flash {as_flash:.3?}", (rounds, share));
    assert!(rounds >= 1.0 && share <= 0.07);
}

/// Returns the 99th percentile of reads alone, and beside scrub, compaction and repair.
fn latencies(class: DeviceClass) -> (Duration, Duration) {
    let (lasts, filling) = (Duration::from_secs(100), Filling::of_frames(8_000, 18));
    let alone = Rig::fill(filling, class).restart(true).serve(lasts, HALF_BUSY, 0).0.p99();
    let mut rig = Rig::fill(filling, class).restart(false);
    rig.thin_out(filling.fragments);
    let (mut clients, repairs) = rig.serve(lasts, HALF_BUSY, 4);
    let stats = rig.engine.stats().snapshot();
    let (scrubbed, moved) = (stats.scrub_verified_bytes >> 20, stats.moved_bytes >> 20);
    println!("{class:?}: {repairs} fragments for repair, {scrubbed} MiB scrubbed, {moved} MiB moved");
    assert!(repairs > 50 && scrubbed > 50 && moved > 50, "each kind of work has its turns");
    (alone, clients.p99())
}

#[test]
fn scrub_compaction_and_repair_together_at_most_double_the_slow_reads() {
    let (as_flash, (alone, beside)) = (latencies(Nvme), latencies(Hdd));
    println!("p99 alone and beside them: {:.0?}; as flash {as_flash:.0?}", (alone, beside));
    assert!(beside <= 2 * alone);
}

/// Returns the full fragments for each sync, the MB that are written in a second, and the 99th percentile of reads, while writers keep
/// seven fragments waiting, which fill the disk's queue.
fn busy_writes(class: DeviceClass) -> (f64, f64, Duration) {
    let lasts = Duration::from_secs(35);
    let mut rig = Rig::fill(Filling::of_frames(400, 64), class).restart(true);
    let (mut reads, written) = rig.serve_with_writes(lasts, HALF_BUSY / 2.0, 7);
    let syncs: u64 = rig.engine.stats().snapshot().sync.counts.iter().sum();
    (written as f64 / syncs as f64, (written * 4 * MIB) as f64 / lasts.as_secs_f64() / 1e6, reads.p99())
}

#[test]
fn a_busy_drive_syncs_three_full_fragments_at_once_and_reads_wait_at_most_twice_as_long() {
    let [as_flash, found] = [Nvme, Hdd].map(busy_writes);
    println!("full fragments for each sync, MB/s, and p99 of reads: {found:.1?}; as flash {as_flash:.1?}");
    assert!(found.0 >= 3.0 && found.2 <= 2 * as_flash.2);
}

/// Returns the seeks of a PUT and of a GET, and the GET's MB a second.
fn put_and_get(world: &mut World, size: usize) -> (u64, u64, f64) {
    let key = format!("o{size}");
    let (name, before) = (key.clone(), world.seeks());
    ask(world, "an object is written", async move |client| {
        let bucket = client.bucket_now("warehouse").await.unwrap().unwrap().bucket;
        put(&client, bucket, &name, &content(1, size)).await;
    });
    world.wait(Duration::from_secs(1));
    let written = world.seeks();
    let took = ask(world, "it is read", async move |client| {
        let bucket = client.bucket_now("warehouse").await.unwrap().unwrap().bucket;
        client.default_key(bucket).await.unwrap();
        let start = Instant::now();
        assert!(get(&client, bucket, &key).await == Some(content(1, size)));
        Instant::now() - start
    });
    (written.1 - before.1, world.seeks().0 - written.0, size as f64 / took.as_secs_f64() / 1e6)
}

fn world_of(class: DeviceClass) -> World {
    let mut world = World::start(3, SHAPE, Speed { class, ..Speed::ROTATING }, Trace::default());
    ask(&mut world, "every disk has begun a segment", async |client| {
        let bucket = bucket(&client).await;
        for number in 0..12 {
            put(&client, bucket, &number.to_string(), &content(number, 2 * MIB)).await;
        }
    });
    world.wait(Duration::from_secs(1));
    world
}

#[test]
fn a_get_costs_one_seek_for_each_fragment() {
    let sizes = [16 << 10, MIB, 64 * MIB];
    let [as_flash, found] = [Nvme, Hdd].map(world_of).map(|mut world| sizes.map(|size| put_and_get(&mut world, size)));
    println!("seeks of PUT and GET, and MB/s, for 16 KiB, 1 MiB and 64 MiB: {found:.0?}; as flash {as_flash:.0?}");
    assert!(found[0].1 == 1 && found[1].1 <= 6 && found[2].1 <= 17);
}

#[test]
#[ignore = "a measurement: make rotating"]
fn one_get_of_a_gibibyte_keeps_several_drives_busy() {
    let [as_flash, found] = [Nvme, Hdd].map(|class| put_and_get(&mut world_of(class), 1024 * MIB).2);
    println!("GET of 1 GiB: {found:.0} MB/s; as flash {as_flash:.0}");
    assert!(found >= 600.0);
}

#[test]
fn beside_flash_no_healthy_rotating_disk_is_struck_and_each_object_is_in_its_pool() {
    let nvme = SecondPool { storages: 4, speed: Speed::FLASH, code: Code::new(2, 2), is_cold: false };
    let shape = Shape { storages: 9, code: Code::new(3, 2), ..SHAPE };
    let mut world = World::start_pooled(nvme, 5, shape, Speed::ROTATING, Trace::default());
    let strikes = ask(&mut world, "objects are written and read", async |client| {
        let (client, bucket) = (&client, bucket(&client).await);
        let work = async |worker: usize| {
            // Mostly small ones, so that one figure of latency for all disks would be that of flash.
            for (number, size) in
                [[20_000; 20].as_slice(), &[256 << 10, (256 << 10) + 1, 8 * MIB]].concat().into_iter().enumerate()
            {
                let (key, bytes) = (format!("{worker}/{number}"), content(number as u64, size));
                put(client, bucket, &key, &bytes).await;
                assert!(get(client, bucket, &key).await == Some(bytes));
                let query = Query::Object(ObjectQuery { bucket, key: key.clone(), body: true, version: None });
                let Reply::Object(view) = client.query(client.group_of(bucket, &key), query, deadline()).await.unwrap()
                else {
                    panic!()
                };
                let pool = client.map().pool_of(view.body.unwrap().body.stripes());
                assert_eq!(pool == Some(SecondPool::ID), size <= 256 << 10, "{size} bytes");
            }
        };
        futures_util::future::join_all((0..12).map(work)).await;
        client.strikes()
    });
    assert_eq!(strikes, 0);
}

#[test]
#[ignore = "a measurement: make rotating"]
fn a_full_drive_starts_in_time() {
    let mut rig = Rig::fill(Filling::of_frames(4_000_000, 64), Hdd).restart(true);
    let (clean, bytes) = (rig.start, rig.engine.stat().used_bytes);
    // Nearly all the log that there can be after a checkpoint.
    rig.put(350);
    let crashed = rig.crash().start;
    println!("start with {:.1} TB: {clean:.1?} after a clean stop, {crashed:.0?} after a crash", bytes as f64 / 1e12);
    assert!(clean <= Duration::from_secs(30) && crashed <= Duration::from_secs(15 * 60));
}

/// Prints the processor's time, so it asserts only the memory. The fragments are small, and the segments with them: as
/// many of both as on a full drive, without its bytes.
#[test]
#[ignore = "a measurement: make rotating"]
fn start_scrub_and_compaction_grow_with_the_disk() {
    fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
        let start = std::time::Instant::now();
        (work(), start.elapsed())
    }
    for fragments in [1_500_000, 15_000_000] {
        let rig = Rig::fill(Filling { fragments, payload_bytes: 4_000, segment_bytes: 2 << 20 }, Hdd).restart(false);
        let (mut rig, start) = timed(|| rig.crash());
        let (each, part) =
            (rig.engine.index_memory_bytes() as f64 / fragments as f64, rig.engine.stat().used_bytes / 16);
        let ((), scrub) = timed(|| rig.work_until(|stats| stats.scrub_verified_bytes >= part));
        let mut rig = rig.restart(true);
        let ((), compaction) = timed(|| {
            rig.thin_out(fragments / 16);
            rig.work_until(|stats| stats.moved_bytes >= part / 5);
        });
        println!(
            "{fragments} fragments: index {each:.1} bytes each, start {start:.2?}; for a 16th: scrub {scrub:.2?}, compaction {compaction:.2?}"
        );
        assert!(each <= 40.0);
    }
}
