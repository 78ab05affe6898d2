//! Tests of the census on the client's fake cluster: its findings, its repairs, and the absence of false alarms.
//!
//! Time is paused: it moves on only when nothing else can, so that waits are exact and cost nothing.

use crate::fakes::*;
use crate::maintenance::move_slot;
use plinth_client::Client;
use plinth_jobs::Maintenance;
use plinth_jobs::census::{self, CensusLimits, CensusReport, StripeCounts};
use plinth_protocol::meta::{Command, DeleteObject, JobCommand, JobKind, JobRow, JobState, ObjectCommand, Outcome};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::repair::MarkMissing;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{FailureKind, HybridTime, UploadId};
use std::sync::atomic::Ordering::Relaxed;

/// So few fragments that a census takes several batches.
const FEW: CensusLimits =
    CensusLimits { fragments_max: 8, examples_max: 2, condemned_max: 2, orphans_percent_max: 5, accepts_losses: false };

async fn count_with(client: &Client, limits: CensusLimits) -> CensusReport {
    let mut last = (0, 0);
    let mut note = |done: u64, total: Option<u64>| {
        assert!(done >= last.0 && total.unwrap() >= done, "progress goes forward: {last:?}, {done} of {total:?}");
        last = (done, total.unwrap());
    };
    let found = census::run(client, &mut note, limits).await.unwrap();
    println!("{found}");
    found
}

async fn count(client: &Client) -> CensusReport {
    count_with(client, CensusLimits::default()).await
}

async fn delete(client: &Client, key: &str) {
    let delete = DeleteObject {
        bucket: BUCKET,
        key: key.into(),
        expectation: None,
        bypass: false,
        version: None,
        replica: None,
    };
    let command = Command::Object(ObjectCommand::DeleteObject(delete));
    let outcome = client.mutate(client.group_of(BUCKET, key), command, None, soon()).await;
    assert_eq!(outcome, Ok(Outcome::Deleted(true)));
}

/// Loses a fragment of a stripe behind everybody's back.
pub fn lose(cluster: &Cluster, stripe: &StripeRef, index: u8) {
    let fragment = stripe.fragment(index);
    cluster.disks[&cluster.holder(fragment).unwrap()].lose(fragment);
}

pub fn without_times(report: CensusReport) -> CensusReport {
    CensusReport { started_ms: 0, finished_ms: 0, ..report }
}

#[tokio::test(start_paused = true)]
async fn a_whole_cluster_is_found_whole_in_any_number_of_batches() {
    let cluster = Cluster::new(Shape { splits: vec!["key3"], ..Shape::default() });
    let client = cluster.client().await;
    puts(&client, 6).await;
    // A part of an upload counts like an object.
    put_part(&client, "parts", UploadId(5), 3, &noise(9, SIZE)).await;

    let found = count(&client).await;
    let fragments: u64 = cluster.disks.values().map(|disk| disk.fragments().len() as u64).sum();
    assert!(found.is_sound());
    assert_eq!(found.stripes, StripeCounts { whole: found.stripes.whole, ..StripeCounts::default() });
    assert_eq!((found.fragments.there, found.disks_counted), (fragments, 6));
    assert_eq!((found.orphans.fragments, found.unpublished.fragments, found.misplaced), (0, 0, 0));
    let in_batches = count_with(&client, FEW).await;
    assert_eq!(without_times(in_batches), without_times(found));
}

#[tokio::test(start_paused = true)]
async fn missing_fragments_are_found_and_written_anew() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    puts(&client, 5).await;
    let body = put(&client, "short", &noise(7, SIZE)).await.unwrap();
    let stripe = &stripes(&body)[0];
    for limits in [CensusLimits::default(), FEW] {
        lose(&cluster, stripe, 0);
        lose(&cluster, stripe, 4);
        let found = count_with(&client, limits).await;
        assert_eq!((found.stripes.short, found.fragments.missing, found.fragments.healed), (1, 2, 2));
        assert!(found.is_sound(), "by now");
        assert_eq!(cluster.fragments_of(stripe).len(), 5, "they are there again");
        let found = count(&client).await;
        assert_eq!((found.stripes.short, found.fragments.missing), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_lies_about_a_stripe_does_not_keep_others_from_being_mended() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    let body = put(&client, "short", &noise(7, SIZE)).await.unwrap();
    let stripe = &stripes(&body)[0];
    let first = stripe.fragment(0);
    cluster.disks[&cluster.holder(first).unwrap()].forge(first, |header| header.stripe.stripe.0 += 1);
    lose(&cluster, stripe, 2);
    assert_eq!(count(&client).await.fragments.healed, 1);
}

#[tokio::test(start_paused = true)]
async fn objects_that_can_not_be_read_are_named() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    let row = BucketRow {
        bucket: BUCKET,
        name: "warehouse".into(),
        created: HybridTime(0),
        state: BucketState::Active,
        owner: "me".into(),
        location: None,
        attempt: None,
        reopening: false,
        documents: Vec::new(),
        rules: None,
        unsettled: false,
        changed: Vec::new(),
    };
    cluster.meta.state.lock().unwrap().put_bucket(&row);
    puts(&client, 2).await;
    let body = put(&client, "gone", &noise(7, SIZE)).await.unwrap();
    (0..3).for_each(|index| lose(&cluster, &stripes(&body)[0], index));
    let found = count(&client).await;
    assert_eq!((found.stripes.lost, found.fragments.missing, found.fragments.healed), (1, 3, 0));
    let [lost] = &found.lost[..] else { panic!("{found:?}") };
    assert_eq!((lost.bucket.as_str(), lost.key.as_str(), lost.found, lost.needed), ("warehouse", "gone", 2, 3));
    assert!(!found.is_sound());
}

#[tokio::test(start_paused = true)]
async fn what_is_on_silent_disks_is_unknown_and_never_missing() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    puts(&client, 4).await;
    cluster.kill(12);
    let found = count(&client).await;
    let held = cluster.disk(12).fragments().len() as u64;
    assert_eq!((found.fragments.missing, found.fragments.unknown), (0, held));
    assert_eq!((found.stripes.whole, found.stripes.short, found.stripes.lost), (0, 0, 0));
    assert_eq!(found.disks_counted, 4);
    assert_eq!(found.disks_not_counted.iter().map(|disk| disk.name.as_str()).collect::<Vec<_>>(), ["node12/d0"]);
    // Three of five: nothing can be read now, but nothing is known to be lost.
    cluster.kill(13);
    cluster.kill(14);
    let found = count(&client).await;
    assert_eq!((found.fragments.missing, found.stripes.lost), (0, 0));
    [12, 13, 14].into_iter().for_each(|node| cluster.revive(node));
    assert!(count(&client).await.is_sound());
}

#[tokio::test(start_paused = true)]
async fn missing_fragments_are_no_surprise() {
    let cluster = Cluster::new(Shape { nodes: 5, ..Shape::default() });
    let client = cluster.client().await;
    cluster.kill(12);
    puts(&client, 3).await;
    cluster.revive(12);
    let found = count(&client).await;
    assert_eq!((found.fragments.missing, found.stripes.whole), (0, 0));
    assert!(found.stripes.owing > 0 && found.fragments.owed == found.stripes.owing);
    Maintenance::run_once(&client).await;
    let found = count(&client).await;
    assert_eq!((found.stripes.owing, found.fragments.owed), (0, 0), "healed means counted");
}

#[tokio::test(start_paused = true)]
async fn garbage_is_counted_by_its_kind_and_left_alone() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    puts(&client, 4).await;
    let fragments = || cluster.disks.values().map(|disk| disk.fragments().len() as u64).sum::<u64>();
    let before = fragments();
    // Deleted as it should be: its fragments wait.
    let deleted = stripes(&view(&client, "key0").await.unwrap().body.unwrap().body).len() as u64 * 5;
    delete(&client, "key0").await;
    // Its row is lost.
    let unclaimed = stripes(&view(&client, "key1").await.unwrap().body.unwrap().body).len() as u64 * 5;
    cluster.meta.state.lock().unwrap().lose_object("key1");
    // Somebody copied a fragment to the one disk that its placement group does not have.
    let stripe = stripes(&view(&client, "key2").await.unwrap().body.unwrap().body)[0].clone();
    let holder = cluster.holder(stripe.fragment(0)).unwrap();
    let holders: Vec<_> = stripe.indexes().map(|index| cluster.holder(stripe.fragment(index)).unwrap()).collect();
    let other = cluster.disks.iter().find(|(disk, _)| !holders.contains(disk)).unwrap().1;
    other.copy(&cluster.disks[&holder], stripe.fragment(0));

    for limits in [CensusLimits::default(), FEW] {
        let found = count_with(&client, limits).await;
        assert_eq!((found.deleted, found.misplaced), (deleted, 1));
        assert_eq!((found.unpublished.fragments, found.orphans.fragments), (unclaimed, 0), "its gateway still runs");
        assert!(found.unpublished.bytes >= SIZE as u64);
        assert!(found.is_sound(), "garbage harms nobody");
    }
    // Once the gateway's writer is fenced, nothing can refer to it any more.
    cluster.meta.state.lock().unwrap().fence(100);
    let found = count(&client).await;
    assert_eq!((found.unpublished.fragments, found.orphans.fragments), (0, unclaimed));
    assert_eq!(fragments(), before + 1, "a census deletes nothing");
}

/// Writes an object whose commit never comes, as if the gateway had crashed.
pub async fn abandon(client: &Client, key: &str) -> StripeRef {
    let body = write(client, key, &noise(99, SIZE), SIZE, true).await.unwrap();
    stripes(&body)[0].clone()
}

fn fragments(cluster: &Cluster) -> usize {
    cluster.disks.values().map(|disk| disk.fragments().len()).sum()
}

/// Lets time pass and has garbage collected.
pub async fn collect_after(cluster: &Cluster, client: &Client, days: u64) {
    cluster.meta.wall.fetch_add(days * 24 * 3_600_000 + 901_000, Relaxed);
    Maintenance::run_once(client).await;
}

#[tokio::test(start_paused = true)]
async fn what_failed_uploads_have_left_is_destroyed_two_weeks_after_a_census_has_found_it() {
    let cluster = Cluster::new(Shape { splits: vec!["key3"], ..Shape::default() });
    let client = cluster.client().await;
    puts(&client, 6).await;
    let before = fragments(&cluster);
    // One of each shard, and one too many for a census.
    for key in ["a", "key9", "b"] {
        abandon(&client, key).await;
    }
    let limits = CensusLimits { orphans_percent_max: 50, ..FEW };
    let found = count_with(&client, limits).await;
    assert_eq!((found.orphan_stripes, found.condemned), (0, 0), "their gateway may still publish them");
    cluster.meta.state.lock().unwrap().fence(100);
    let found = count_with(&client, limits).await;
    assert_eq!((found.orphan_stripes, found.condemned, found.not_condemned), (3, 2, None));
    let found = count_with(&client, limits).await;
    assert_eq!((found.orphan_stripes, found.condemned), (1, 1), "the rest, and none twice");
    let found = count_with(&client, limits).await;
    assert_eq!((found.orphan_stripes, found.condemned, found.restored), (0, 0, 0));
    assert_eq!(found.deleted, 15);
    collect_after(&cluster, &client, 13).await;
    assert_eq!(fragments(&cluster), before + 15, "they are kept");
    collect_after(&cluster, &client, 1).await;
    assert_eq!(fragments(&cluster), before);
    assert!(count(&client).await.is_sound());
    gets(&client, 6).await;
}

#[test]
fn a_census_from_rows_alone_is_noticed() {
    plinth_tests::catches(plinth_env::InjectedFault::CensusFromRows, "census", || {
        missing_fragments_are_found_and_written_anew();
        Ok::<(), String>(())
    });
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_lists_without_end_neither_stalls_a_census_nor_hides_orphans() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    puts(&client, 3).await;
    abandon(&client, "a").await;
    cluster.meta.state.lock().unwrap().fence(100);
    cluster.disk(12).invents.store(true, Relaxed);
    let found = count_with(&client, CensusLimits { fragments_max: 6_000, orphans_percent_max: 100, ..FEW }).await;
    assert_eq!(found.disks_not_counted.iter().map(|disk| disk.name.as_str()).collect::<Vec<_>>(), ["node12/d0"]);
    assert_eq!((found.condemned, found.fragments.missing), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn an_orphan_with_damaged_fragments_only_is_condemned() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    let live = stripes(&put(&client, "live", &noise(7, SIZE)).await.unwrap())[0].clone();
    let orphan = abandon(&client, "a").await;
    for fragment in (0..5).flat_map(|index| [live.fragment(index), orphan.fragment(index)]) {
        cluster.disks[&cluster.holder(fragment).unwrap()].quarantine(fragment, true);
    }
    {
        let mut state = cluster.meta.state.lock().unwrap();
        state.fence(100);
        let map = &mut state.map;
        map.epoch.0 += 1;
        map.disks.iter_mut().for_each(|disk| disk.quarantined = Some(1));
    }
    let found = count_with(&cluster.client().await, CensusLimits { orphans_percent_max: 100, ..FEW }).await;
    assert_eq!((found.orphan_stripes, found.condemned), (1, 1));
    collect_after(&cluster, &client, 14).await;
    assert_eq!((cluster.fragments_of(&orphan).len(), cluster.fragments_of(&live).len()), (0, 5));
}

#[tokio::test(start_paused = true)]
async fn nothing_is_condemned_where_rows_may_be_missing() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    puts(&client, 10).await;
    cluster.meta.state.lock().unwrap().fence(100);
    // A shard has lost half of its rows, and says that nothing refers to their stripes.
    let lost = [0, 1, 2, 3, 4].map(|number| cluster.meta.state.lock().unwrap().lose_object(&format!("key{number}")));
    let found = count(&client).await;
    assert_eq!((found.orphan_stripes, found.condemned), (5, 0));
    assert!(found.not_condemned.unwrap().contains("--any-orphans"));
    assert!(cluster.meta.state.lock().unwrap().deletes().is_empty());
    // An operator says that it is so. Then the rows come back: the next census keeps their stripes.
    let any = CensusLimits { orphans_percent_max: 100, ..CensusLimits::default() };
    assert_eq!(count_with(&client, any).await.condemned, 5);
    lost.into_iter().for_each(|rows| cluster.meta.state.lock().unwrap().bring_back(rows));
    let found = count(&client).await;
    assert_eq!((found.restored, found.is_sound()), (5, false));
    assert!(cluster.meta.state.lock().unwrap().deletes().is_empty());
    collect_after(&cluster, &client, 30).await;
    gets(&client, 10).await;
    assert!(count(&client).await.is_sound());
}

#[tokio::test(start_paused = true)]
async fn a_shard_without_rows_is_noticed_among_others() {
    let cluster = Cluster::new(Shape { splits: vec!["key9"], ..Shape::default() });
    let client = cluster.client().await;
    puts(&client, 10).await;
    abandon(&client, "a").await;
    let object = {
        let mut state = cluster.meta.state.lock().unwrap();
        state.fence(100);
        // The only row of the second shard.
        state.lose_object("key9")
    };
    let limits = CensusLimits { orphans_percent_max: 20, ..CensusLimits::default() };
    let found = count_with(&client, limits).await;
    assert_eq!((found.orphan_stripes, found.condemned), (2, 1), "2 of 11 are few, 1 of 1 is not");
    assert!(found.not_condemned.unwrap().contains("--any-orphans"));
    cluster.meta.state.lock().unwrap().bring_back(object);
    collect_after(&cluster, &client, 30).await;
    gets(&client, 10).await;
}

#[tokio::test(start_paused = true)]
async fn several_censuses_condemn_no_more_than_one() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    puts(&client, 20).await;
    cluster.meta.state.lock().unwrap().fence(100);
    let limits = CensusLimits { orphans_percent_max: 10, ..CensusLimits::default() };
    // Rows go one after the other.
    for (number, condemned) in [(0, 1), (1, 1), (2, 0), (3, 0)] {
        cluster.meta.state.lock().unwrap().lose_object(&format!("key{number}"));
        assert_eq!(count_with(&client, limits).await.condemned, condemned, "{number}");
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_condemned_while_garbage_collection_is_paused() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    puts(&client, 2).await;
    abandon(&client, "a").await;
    let mut garbage = JobRow::standing(JobKind::Garbage.standing_id().unwrap()).unwrap();
    garbage.state = JobState::Paused;
    {
        let mut state = cluster.meta.state.lock().unwrap();
        state.fence(100);
        state.set_jobs(&[garbage]);
    }
    let any = CensusLimits { orphans_percent_max: 100, ..CensusLimits::default() };
    let found = count_with(&client, any).await;
    assert_eq!((found.orphan_stripes, found.condemned), (1, 0));
    assert!(found.not_condemned.unwrap().contains("paused"));
    cluster.meta.state.lock().unwrap().set_jobs(&[]);
    assert_eq!(count_with(&client, any).await.condemned, 1);
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_is_written_to_gives_no_false_alarm() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    puts(&client, 8).await;
    // Answers take a while, so that much happens between lists and rows.
    *cluster.meta.narrow.lock().await = std::time::Duration::from_millis(3);
    let writing = async {
        for round in 0..u64::MAX {
            let key = format!("key{}", round % 8);
            delete(&client, &key).await;
            // What is deleted goes at once: harder than any cluster, which keeps it for a while.
            cluster.meta.wall.fetch_add(901_000, Relaxed);
            Maintenance::run_once(&client).await;
            put(&client, &key, &noise(round, SIZE)).await.unwrap();
        }
    };
    let counting = async {
        for _ in 0..10 {
            let found = count_with(&client, FEW).await;
            assert_eq!((found.fragments.missing, found.stripes.lost, found.misplaced), (0, 0, 0));
            assert!(found.stripes.whole > 0);
        }
    };
    tokio::select! {
        () = writing => unreachable!("it goes on for ever"),
        () = counting => {}
    }
    assert!(cluster.meta.state.lock().unwrap().applied.len() > 50, "much was written meanwhile");
}

#[tokio::test(start_paused = true)]
async fn objects_that_are_deleted_meanwhile_leave_no_orphans() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    puts(&client, 40).await;
    // All writers are fenced: whatever has no row is an orphan.
    cluster.meta.state.lock().unwrap().fence(100);
    *cluster.meta.narrow.lock().await = std::time::Duration::from_millis(3);
    let deleting = async {
        for number in 0..40 {
            delete(&client, &format!("key{number}")).await;
            cluster.meta.wall.fetch_add(901_000, Relaxed);
            Maintenance::run_once(&client).await;
        }
    };
    let limits = CensusLimits { fragments_max: 60, ..FEW };
    let counting = async {
        let found = count_with(&client, limits).await;
        assert_eq!((found.orphans.fragments, found.fragments.missing), (0, 0));
        assert!(found.stripes.whole > 0);
    };
    tokio::join!(deleting, counting);
}

#[tokio::test(start_paused = true)]
async fn older_metadata_nodes_are_not_asked() {
    let cluster = Cluster::new(Shape::default());
    cluster.meta.state.lock().unwrap().map.feature_level = 2;
    let client = cluster.client().await;
    let failure = census::run(&client, &mut |_, _| {}, CensusLimits::default()).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::Unavailable);
}

#[test]
fn a_census_can_run_on_any_thread() {
    fn is_send(_: impl Send) {}
    #[allow(clippy::let_underscore_future)]
    let _ = |client: &Client| is_send(census::run(client, &mut |_, _| {}, CensusLimits::default()));
}

#[tokio::test(start_paused = true)]
async fn damage_is_recorded_although_the_row_has_changed_since_it_was_read() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    let read = stripes(&write(&client, "key", &noise(1, 300_000), 300_000, true).await.unwrap())[0].clone();
    // A move of a slot changes the row in the same way, and the disks of a census may begin one at any moment.
    let now = StripeRef { missing: Some(1 << 4), ..read.clone() };
    publish(&client, "key", 300_000, plinth_protocol::object::Body::Stripes(vec![now])).await.unwrap();
    lose(&cluster, &read, 0);
    client.record_damage(&owner("key"), &read).await.unwrap();
    let page = client.damaged_stripes(client.group_of(BUCKET, "key"), None).await.unwrap();
    let recorded = page.rows.iter().flat_map(|row| &row.damage).flat_map(|damage| &damage.bad);
    assert_eq!(Vec::from_iter(recorded.map(|bad| bad.index)), [0]);
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_recorded_although_its_row_is_newer_than_the_map_of_the_census() {
    let cluster = Cluster::new(Shape { splits: vec!["k"], ..Shape::default() });
    let client = cluster.client().await;
    let stripe = stripes(&put(&client, "key", &noise(1, 300_000)).await.unwrap())[0].clone();
    lose(&cluster, &stripe, 0);
    // The first progress comes between the rows of the two shards.
    let moved = std::sync::Once::new();
    let mut on_progress = |_, _| moved.call_once(|| _ = move_slot(&cluster, &stripe, 0));
    let found = census::run(&client, &mut on_progress, CensusLimits::default()).await.unwrap();
    assert_eq!((found.fragments.missing, found.fragments.owed), (1, 0));
    let applied = &cluster.meta.state.lock().unwrap().applied;
    assert!(applied.iter().any(|(_, command)| matches!(command, Command::Job(JobCommand::RecordDamage(_)))));
}

#[tokio::test(start_paused = true)]
async fn a_disks_damage_is_recorded_although_its_row_is_newer_than_the_map() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    let stripe = stripes(&put(&client, "key", &noise(1, 300_000)).await.unwrap())[0].clone();
    let (disk, _) = move_slot(&cluster, &stripe, 0);
    cluster.disks[&disk].quarantine(stripe.fragment(0), true);
    assert!(client.mend_disk(disk, None, false).await.unwrap().is_recorded);
    assert_eq!(client.damaged_stripes(client.group_of(BUCKET, "key"), None).await.unwrap().rows.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_checked_record_keeps_the_damage_that_waits_for_repair() {
    let cluster = Cluster::new(Shape::default());
    let client = cluster.client().await;
    let stripe = stripes(&put(&client, "key", &noise(1, 300_000)).await.unwrap())[0].clone();
    lose(&cluster, &stripe, 0);
    client.record_damage(&owner("key"), &stripe).await.unwrap();
    let mark = JobCommand::MarkMissing(MarkMissing { owner: owner("key"), stripe, index: 0 });
    client.mutate(client.group_of(BUCKET, "key"), mark.into(), None, soon()).await.unwrap();
    let records = async || client.damaged_stripes(client.group_of(BUCKET, "key"), None).await.unwrap().rows;
    let row = records().await.remove(0);
    assert!(row.stripes[0].is_missing(0));
    client.check_damage(&row, &row.stripes[0]).await.unwrap();
    assert_eq!(records().await.len(), 1);
}
