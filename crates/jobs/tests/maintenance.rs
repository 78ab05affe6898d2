//! Tests of maintenance on the client's fake cluster: missing fragments, deferred deletes and unfinished bucket
//! changes.
//!
//! Time is paused: it moves on only when nothing else can, so that waits are exact and cost nothing.

use crate::fakes::*;
use bytes::Bytes;
use plinth_jobs::Maintenance;
use plinth_protocol::cluster::map::MovedSlot;
use plinth_protocol::meta::{
    Command, DeleteObject, DueDelete, JobChange, JobCommand, JobKind, JobRate, JobRow, JobState, LeftCopies,
    MovedGroup, ObjectCommand, Outcome, SlotMoves,
};
use plinth_protocol::object::BucketState;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{DiskId, GroupId, HybridTime, UploadId};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn missing_fragments_are_filled_in_and_the_rows_go() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.kill(12);
    puts(&client, 6).await;
    Maintenance::run_once(&client).await;
    assert_eq!(client.counters().fragments_filled_in, 0, "the disk is still gone");
    assert!(!cluster.meta.state.lock().unwrap().fill_ins().is_empty());
    let degraded: Vec<_> = cluster.meta.state.lock().unwrap().fill_ins().into_iter().map(|row| row.stripe).collect();
    cluster.revive(12);
    Maintenance::run_once(&client).await;
    assert!(cluster.meta.state.lock().unwrap().fill_ins().is_empty());
    let missing_bytes = |stripe: &StripeRef| {
        let lacking = stripe.indexes().filter(|index| stripe.is_missing(*index));
        lacking.map(|index| stripe.fragment_payload(index) as u64).sum::<u64>()
    };
    let lacking: u64 = degraded.iter().map(missing_bytes).sum();
    assert!(lacking > 0 && client.counters().fill_in_bytes >= lacking, "{lacking} bytes were owed");
    for stripe in degraded {
        assert_eq!(cluster.fragments_of(&stripe).len(), stripe.indexes().count());
    }
    // The filled-in fragments are as good as written ones: they carry a read alone.
    cluster.kill(11);
    cluster.kill(13);
    gets(&cluster.client().await, 6).await;
}

#[tokio::test(start_paused = true)]
async fn fragments_that_a_read_finds_damaged_are_written_anew() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    let body = put(&client, "key", &noise(0, SIZE)).await.unwrap();
    let stripe = &stripes(&body)[0];
    let holder = |index| cluster.holder(stripe.fragment(index)).unwrap();
    let lost = [(0, holder(0)), (1, holder(1))];
    lost.iter().for_each(|(index, disk)| cluster.disks[disk].lose(stripe.fragment(*index)));
    assert!(get(&client, "key").await.unwrap() == noise(0, SIZE));
    Maintenance::run_once(&client).await;
    assert_eq!(client.counters().fragments_mended, 2);
    for (index, disk) in lost {
        assert_eq!(cluster.holder(stripe.fragment(index)), Some(disk), "where it was");
        assert_eq!(cluster.disks[&disk].header(stripe.fragment(index)).unwrap().owner.unwrap().key, "key");
    }
    // They are as good as the first ones.
    cluster.disks[&holder(2)].lose(stripe.fragment(2));
    assert!(get(&client, "key").await.unwrap() == noise(0, SIZE));
    // Of a stripe that is gone nothing is written.
    let before = client.counters().fragments_mended;
    stripe.indexes().filter_map(|index| Some((index, cluster.holder(stripe.fragment(index))?))).for_each(
        |(index, disk)| {
            cluster.disks[&disk].lose(stripe.fragment(index));
        },
    );
    assert!(get(&client, "key").await.is_err());
    Maintenance::run_once(&client).await;
    assert_eq!(client.counters().fragments_mended, before);
}

#[tokio::test(start_paused = true)]
async fn fragments_that_disks_find_damaged_are_written_anew() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    let body = put(&client, "key", &noise(0, SIZE)).await.unwrap();
    let stripe = stripes(&body)[0].clone();
    let part = stripes(&put_part(&client, "parts", UploadId(9), 3, &noise(1, SIZE)).await)[0].clone();
    // What nobody has published yet is not written anew, and not deleted either.
    let unpublished = write(&client, "later", &noise(2, SIZE), 100_000, true).await.unwrap();
    let later = stripes(&unpublished)[0].clone();
    let damaged = [(stripe.fragment(0), true), (stripe.fragment(4), false), (part.fragment(1), true)];
    for (fragment, has_header) in damaged.into_iter().chain([(later.fragment(0), true)]) {
        let disk = cluster.holder(fragment).unwrap();
        cluster.disks[&disk].quarantine(fragment, has_header);
        let mut state = cluster.meta.state.lock().unwrap();
        let map = &mut state.map;
        map.epoch.0 += 1;
        map.disks.iter_mut().find(|record| record.disk == disk).unwrap().quarantined = Some(1);
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    client.refresh_map().await.unwrap();
    Maintenance::run_once(&client).await;
    let left: Vec<_> = cluster.disks.values().flat_map(|disk| disk.quarantined()).collect();
    assert_eq!(left, [later.fragment(0)]);
    assert_eq!(client.counters().fragments_mended, 3);
    // They are as good as the first ones.
    cluster.kill(cluster.holder(stripe.fragment(1)).unwrap().0 as u64 - 1000);
    cluster.kill(cluster.holder(stripe.fragment(2)).unwrap().0 as u64 - 1000);
    assert!(get(&cluster.client().await, "key").await.unwrap() == noise(0, SIZE));
}

#[tokio::test(start_paused = true)]
async fn deletes_wait_for_their_retention_and_for_every_disk() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    puts(&client, 3).await;
    for number in 0..2 {
        let delete = DeleteObject {
            bucket: BUCKET,
            key: format!("key{number}"),
            expectation: None,
            bypass: false,
            version: None,
            replica: None,
        };
        let outcome = client
            .mutate(client.group_of(BUCKET, "key0"), Command::Object(ObjectCommand::DeleteObject(delete)), None, soon())
            .await;
        assert_eq!(outcome, Ok(Outcome::Deleted(true)));
    }
    let fragments = || cluster.disks.values().map(|disk| disk.fragments().len()).sum::<usize>();
    let before = fragments();
    Maintenance::run_once(&client).await;
    assert_eq!(fragments(), before, "too young");
    // A gateway's clock decides nothing, however far it is ahead.
    cluster.wall.fetch_add(365 * 24 * 3600 * 1000, Relaxed);
    Maintenance::run_once(&client).await;
    assert_eq!(fragments(), before, "the gateway's clock is ahead");
    cluster.meta.wall.fetch_add(901_000, Relaxed);
    cluster.kill(14);
    Maintenance::run_once(&client).await;
    assert!(fragments() < before);
    assert_eq!(cluster.meta.state.lock().unwrap().deletes().len(), 2, "a silent disk keeps the row");
    cluster.revive(14);
    Maintenance::run_once(&client).await;
    assert_eq!(cluster.meta.state.lock().unwrap().deletes().len(), 0);
    let stripes_left: std::collections::BTreeSet<_> =
        cluster.disks.values().flat_map(|disk| disk.fragments()).map(|fragment| fragment.stripe).collect();
    assert_eq!(stripes_left.len(), 1);
    assert!(get(&client, "key2").await.unwrap() == noise(2, SIZE));
}

/// Requests something of standing work.
fn request(cluster: &Cluster, kind: JobKind, request: impl Fn(&mut JobRow)) {
    let mut row = JobRow::standing(kind.standing_id().unwrap()).unwrap();
    request(&mut row);
    cluster.meta.state.lock().unwrap().set_jobs(&[row]);
}

#[tokio::test(start_paused = true)]
async fn paused_work_rests_and_the_other_kind_goes_on() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.kill(12);
    puts(&client, 3).await;
    cluster.revive(12);
    let delete = DeleteObject {
        bucket: BUCKET,
        key: "key0".into(),
        expectation: None,
        bypass: false,
        version: None,
        replica: None,
    };
    let group = client.group_of(BUCKET, "key0");
    client.mutate(group, Command::Object(ObjectCommand::DeleteObject(delete)), None, soon()).await.unwrap();
    cluster.meta.wall.fetch_add(901_000, Relaxed);
    let left = || {
        let state = cluster.meta.state.lock().unwrap();
        (state.fill_ins().is_empty(), state.deletes().is_empty())
    };
    request(&cluster, JobKind::Garbage, |row| row.state = JobState::Paused);
    Maintenance::run_once(&client).await;
    assert_eq!(left(), (true, false), "the stop of garbage collection leaves repair alone");
    request(&cluster, JobKind::Repair, |row| row.state = JobState::Paused);
    cluster.kill(12);
    put(&client, "later", &noise(9, SIZE)).await.unwrap();
    cluster.revive(12);
    Maintenance::run_once(&client).await;
    assert_eq!(left(), (false, true));
    request(&cluster, JobKind::Repair, |row| row.state = JobState::Running);
    Maintenance::run_once(&client).await;
    assert_eq!(left(), (true, true));
}

#[tokio::test(start_paused = true)]
async fn a_pause_holds_while_the_system_group_does_not_answer() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    request(&cluster, JobKind::Repair, |row| row.state = JobState::Paused);
    let _maintenance = Maintenance::start(&client);
    tokio::time::sleep(Duration::from_secs(20)).await;
    cluster.kill(12);
    puts(&client, 1).await;
    cluster.revive(12);
    cluster.meta.wall.fetch_add(10_000, Relaxed);
    cluster.meta.no_jobs.store(true, Relaxed);
    request(&cluster, JobKind::Repair, |row| row.state = JobState::Running);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(client.counters().fragments_filled_in, 0, "nobody has told that it may go on");
    cluster.meta.no_jobs.store(false, Relaxed);
    eventually("the owed fragment is filled in", || client.counters().fragments_filled_in > 0).await;
}

#[tokio::test(start_paused = true)]
async fn repair_keeps_to_the_rate_that_was_set() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    const OBJECTS: u64 = 12;
    cluster.kill(12);
    puts(&client, OBJECTS).await;
    cluster.revive(12);
    cluster.meta.wall.fetch_add(10_000, Relaxed);
    let lacking = || cluster.meta.state.lock().unwrap().fill_ins().len();
    let bytes: u64 = cluster.meta.state.lock().unwrap().fill_ins().iter().map(|row| row.stripe.payload_bytes).sum();
    let set = JobChange { by: "mai".into(), at: HybridTime(0), reason: String::new() };
    request(&cluster, JobKind::Repair, |row| row.rate = Some(JobRate { bytes: 100_000, set: set.clone() }));
    let _maintenance = Maintenance::start(&client);
    let begun = tokio::time::Instant::now();
    while lacking() > 0 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(begun.elapsed() < Duration::from_secs(600), "{} stripes still owe", lacking());
    }
    let (took, wanted) = (begun.elapsed().as_secs_f64(), bytes as f64 / 100_000.0);
    // Four stripes may be under way at a time, and rounds have pauses.
    assert!(took > wanted * 0.5 && took < wanted * 2.0 + 30.0, "{took} s instead of {wanted} s");
}

#[tokio::test(start_paused = true)]
async fn maintenance_runs_by_itself_and_stops() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.kill(12);
    puts(&client, 1).await;
    cluster.revive(12);
    cluster.meta.wall.fetch_add(10_000, Relaxed);
    let maintenance = Maintenance::start(&client);
    eventually("the owed fragment is filled in", || client.counters().fragments_filled_in > 0).await;
    maintenance.stop().await;
}

#[tokio::test(start_paused = true)]
async fn half_way_buckets_are_taken_to_where_they_were_going() {
    let cluster = Cluster::new(Shape { splits: vec!["h"], ..Shape::default() });
    let client = cluster.client().await;
    for name in ["opening", "closing"] {
        client.create_bucket(name, "me", None, None, Vec::new()).await.unwrap();
    }
    {
        // As a crash after the first step of each saga leaves them.
        let mut state = cluster.meta.state.lock().unwrap();
        state.lose_open_buckets();
        state.set_bucket_state("opening", BucketState::Opening);
        state.set_bucket_state("closing", BucketState::Closing);
    }
    assert_eq!(client.bucket_now("opening").await.unwrap(), None, "not visible yet");
    request(&cluster, JobKind::Buckets, |row| row.state = JobState::Paused);
    let _maintenance = Maintenance::start(&client);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(
        cluster.meta.state.lock().unwrap().bucket("opening").unwrap().state,
        BucketState::Opening,
        "it is paused"
    );
    cluster.meta.state.lock().unwrap().set_jobs(&[]);
    tokio::time::sleep(Duration::from_secs(60)).await;
    {
        let state = cluster.meta.state.lock().unwrap();
        assert_eq!(state.bucket("opening").unwrap().state, BucketState::Active);
        assert!(state.bucket("closing").is_none());
        assert_eq!(state.open_buckets(), 2);
    }
    // A request for the same name need not wait for maintenance.
    cluster.meta.state.lock().unwrap().set_bucket_state("opening", BucketState::Opening);
    assert!(matches!(client.create_bucket("opening", "me", None, None, Vec::new()).await.unwrap(), Outcome::Bucket(_)));
    cluster.meta.state.lock().unwrap().set_bucket_state("opening", BucketState::Closing);
    assert!(matches!(
        client.create_bucket("opening", "you", None, None, Vec::new()).await.unwrap(),
        Outcome::Bucket(_)
    ));
}

/// Has the slot of a stripe's fragment move to the disk of another node while its present one is being emptied.
pub(crate) fn move_slot(cluster: &Cluster, stripe: &StripeRef, index: u8) -> (DiskId, DiskId) {
    let mut state = cluster.meta.state.lock().unwrap();
    let map = &mut state.map;
    map.epoch.0 += 1;
    let pg = map.pgs.iter_mut().find(|pg| pg.pg == stripe.pg).unwrap();
    let slot = stripe.slot(index);
    let to = *cluster.disks.keys().find(|disk| !pg.disks.contains(disk)).unwrap();
    let from = std::mem::replace(&mut pg.disks[slot], to);
    (pg.generation, pg.moved) = (2, vec![MovedSlot { slot: slot as u32, since: 2, from: Some(from), settled: false }]);
    let groups = vec![MovedGroup { is_open: false, pg: pg.pg, slots: pg.moved.clone(), generation: 2 }];
    state.run_in_shards(JobCommand::LearnMoves(SlotMoves { moves: 1, groups, complete: true }).into());
    state.run_in_shards(JobCommand::ScanMoved.into());
    (from, to)
}

#[tokio::test(start_paused = true)]
async fn fragments_on_a_disk_that_is_being_emptied_are_read_there_and_copied() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    let body = put(&client, "key", &noise(0, SIZE)).await.unwrap();
    let stripe = &stripes(&body)[0];
    let (from, to) = move_slot(&cluster, stripe, 0);
    client.refresh_map().await.unwrap();
    assert!(get(&client, "key").await.unwrap() == noise(0, SIZE));
    Maintenance::run_once(&client).await;
    assert_eq!(client.counters().fragment_reads_degraded, 0, "nothing had to be rebuilt");
    for disk in [from, to] {
        assert!(cluster.disks[&disk].fragments().contains(&stripe.fragment(0)), "kept where it was, for readers");
    }
    assert!(cluster.meta.state.lock().unwrap().fill_ins().is_empty());
    assert_eq!(cluster.disks[&to].header(stripe.fragment(0)).unwrap().stripe.away, None);
}

#[tokio::test(start_paused = true)]
async fn what_an_emptied_disk_does_not_give_is_rebuilt() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    let body = put(&client, "key", &noise(0, SIZE)).await.unwrap();
    let stripe = &stripes(&body)[0];
    let (from, to) = move_slot(&cluster, stripe, 0);
    cluster.disks[&from].lose(stripe.fragment(0));
    client.refresh_map().await.unwrap();
    Maintenance::run_once(&client).await;
    assert!(cluster.disks[&to].fragments().contains(&stripe.fragment(0)));
    assert!(client.counters().fragment_reads_degraded > 0);
}

#[tokio::test(start_paused = true)]
async fn copies_are_deleted_from_the_disk_that_their_slot_has_left_and_from_no_other() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    let body = put(&client, "key", &noise(0, SIZE)).await.unwrap();
    let stripe = &stripes(&body)[0];
    let (from, to) = move_slot(&cluster, stripe, 0);
    let moved = StripeRef { generation: 2, ..stripe.clone() };
    let row = |disk| DueDelete {
        row: Bytes::copy_from_slice(&77u64.to_be_bytes()),
        at: HybridTime(0),
        stripes: vec![moved.clone()],
        condemned: None,
        is_in_use: true,
        copies: Some(LeftCopies { disk, fragments: 1 }),
        release: None,
    };
    let has = |disk: DiskId| cluster.disks[&disk].fragments().contains(&stripe.fragment(0));
    client.delete_page(GroupId(1), vec![row(from)]).await.unwrap();
    assert!(has(from), "by the old map the slot is still there");
    client.refresh_map().await.unwrap();
    Maintenance::run_once(&client).await;
    assert!(has(from) && has(to));
    // The copy that an earlier move has left is the source of this one.
    client.delete_page(GroupId(1), vec![DueDelete { stripes: vec![stripe.clone()], ..row(from) }]).await.unwrap();
    assert!(has(from));
    // A slot that has returned to a disk needs what is there.
    client.delete_page(GroupId(1), vec![row(from), row(to)]).await.unwrap();
    assert_eq!((has(from), has(to)), (false, true));
    for index in stripe.indexes().skip(1) {
        assert!(cluster.disks.values().any(|disk| disk.fragments().contains(&stripe.fragment(index))));
    }
}
