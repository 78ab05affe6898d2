//! Tests of the health verdict on the redundancy of stripes, the marks of disks, and the time that a repair takes.

use super::*;
use crate::repair::redundancy::{Question, Redundancy, Survey};
use plinth_protocol::StripeId;
use plinth_protocol::cluster::map::{DiskMark, MovedSlot};
use plinth_protocol::meta::{RepairPace, StripeHolder, StripesRow};
use plinth_protocol::stripe::StripeRef;

/// An object of one stripe, whose fragment i is on disk 11 + i.
fn row(key: &str, data_fragments: u64, missing: Option<u32>) -> StripesRow {
    let stripe = StripeRef {
        stripe: StripeId(0),
        pg: PgId(0),
        generation: 1,
        code: Code::new(3, 2),
        payload_bytes: 100 * data_fragments,
        fragment_payload_bytes: 100,
        missing,
        plain_bytes: None,
        sealing: None,
        pack_offset: None,
        skipped: None,
        is_narrow: false,
        away: None,
    };
    let (holder, bucket) = (StripeHolder::Object, BucketId(1));
    StripesRow {
        holder,
        bucket,
        key: key.into(),
        upload: None,
        part: None,
        stripes: vec![stripe],
        condemned: None,
        version: None,
        damage: vec![],
    }
}

fn survey(scene: &Scene) -> Survey {
    let mut survey = Survey::default();
    (survey.counts.full, survey.counts.complete) = (Some(0), true);
    let question = Question { names_max: 1, ..Question::new(&scene.map, scene.collected().gone_disks()) };
    let deleted = StripesRow { holder: StripeHolder::Deleted, ..row("deleted", 3, Some(1)) };
    for row in [row("short", 1, None), row("long", 3, None), row("owing", 3, Some(1)), deleted] {
        question.take(row, &mut survey);
    }
    survey
}

#[test]
fn stripes_are_counted_by_the_fragments_that_they_have_on_serving_disks() {
    let mut scene = scene(5, 3, 2);
    assert_eq!(survey(&scene).counts.text(), "full 2   -1 1   lost 0");
    scene.kill("s2");
    assert_eq!(survey(&scene).counts.text(), "full 1   -1 1   -2 1   lost 0", "a short stripe has nothing there");
    scene.map.pgs[0].moved = vec![MovedSlot { slot: 4, since: 2, from: None, settled: false }];
    let found = survey(&scene);
    assert_eq!(found.counts.text(), "full 0   -1 1   -2 1   lost 1", "before the rows know of the move");
    assert_eq!((found.hurt, found.worst.len(), found.worst.first().unwrap().body.key.as_str()), (3, 1, "owing"));
    let verdict = judge(&Collected { stripes: Some(&found.counts), ..scene.collected() });
    assert_eq!(codes(&verdict)[..2], ["R303", "R302"]);
}

#[test]
fn counters_stand_for_rows_only_while_all_disks_serve() {
    let mut scene = scene(5, 3, 2);
    let told = |scene: &Scene| Redundancy::of_counters(&scene.map, &scene.collected().gone_disks(), &scene.shards);
    assert_eq!(told(&scene).unwrap().text(), "all full   lost 0");
    (scene.shards[0].fill_ins, scene.shards[0].exposed) = (5, Some(2));
    assert_eq!(told(&scene).unwrap().lacking, [(1, 3), (2, 2)].into());
    scene.kill("s1");
    assert_eq!(told(&scene), None);
}

#[test]
fn marked_disks_are_told_and_stop_nothing() {
    let mut scene = scene(5, 3, 2);
    (scene.map.disks[0].marks, scene.map.disks[1].marks) = (vec![DiskMark::Slow], vec![DiskMark::Cordoned]);
    assert_eq!((codes(&scene.verdict()), scene.verdict().writes()), (vec!["D206", "N203"], true));
    let states: Vec<_> = view::disks(&scene.collected()).iter().map(|disk| disk.state).collect();
    assert_eq!(states[..3], ["SLOW", "CORDONED", "UP"]);
}

#[test]
fn the_time_of_a_repair_follows_from_its_pace() {
    let mut scene = scene(5, 3, 2);
    scene.shards[0].fill_ins = 6_000;
    scene.report("m1").pace = Some(RepairPace { stripes: 100, within_ms: 10_000 });
    assert!(view::status(&scene.collected()).text().contains("6000 stripes are missing fragments   ETA 10 min"));
}
