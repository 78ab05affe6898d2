//! Tests of the index of stripes: it equals the rows, and whoever goes by it finds what a pass over all rows finds.

use super::moves::search;
use super::*;
use crate::Batch;
use crate::golden::assert_golden;
use crate::repair::stripe_index::{self, Entry};
use crate::store::rows::{self, MoveSearch, MovedSlots};
use plinth_protocol::cluster::map::MovedSlot;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const BYTES: u64 = 60_000;
const GROUPS: u32 = 4;

/// Checks that a complete index has one entry for each stripe of a body or a part, and no other.
pub fn assert_index<S: Store>(shard: &Replica<S>) {
    let reader = shard.machine.reader();
    if !reader.background().is_ok_and(|background| background.is_indexed) {
        return;
    }
    // A trim removes the rows of the other half before their entries, and hides both.
    if reader.part().unwrap().is_trimming {
        return assert!(reader.index_equals_rows().unwrap(), "the index and the rows that are not hidden");
    }
    let (mut held, mut entered) = (BTreeSet::new(), BTreeSet::new());
    for family in [Family::Bodies, Family::Parts] {
        let look = |place: &[u8], row: &[u8]| {
            let body = match family {
                Family::Parts => rows::decode::<PartRow>(family, row).unwrap().body,
                _ => rows::decode::<ObjectBody>(family, row).unwrap().body,
            };
            held.extend(body.stripes().iter().map(|stripe| (stripe.pg, stripe.stripe, family, place.to_vec())));
        };
        reader.each_row(family, look).unwrap();
    }
    let look = |key: &[u8], row: &[u8]| {
        assert_eq!(crate::check_row(Family::Registry, key, row), Ok(()));
        let entry = Entry::parse(key).unwrap();
        entered.insert((entry.pg, entry.stripe, entry.family, entry.place.to_vec()));
    };
    reader.each_row(Family::Registry, look).unwrap();
    assert_eq!(entered, held, "the index and the rows");
}

/// Writes an object with a stripe in each of these placement groups.
fn put(shard: &mut Replica<MemoryStore>, key: u32, groups: &[u32], generation: impl Fn(u32) -> u32) {
    let number = |position| shard.index * 10 + position;
    let stripes = (0..).zip(groups).map(|(position, pg)| StripeRef {
        pg: PgId(*pg),
        generation: generation(*pg),
        ..stripe(number(position), BYTES)
    });
    let put = put_stripes(&format!("k{key}"), stripes.collect());
    shard.run(ObjectCommand::PutObject(put).into());
}

/// Returns a shard with ten objects in each of 50 placement groups.
fn filled(mut shard: Replica<MemoryStore>) -> Replica<MemoryStore> {
    (0..500).for_each(|key| put(&mut shard, key, &[key % 50], |_| 1));
    shard
}

fn fill_index(shard: &mut Replica<MemoryStore>) {
    while !shard.machine.reader().background().unwrap().is_indexed {
        shard.run(JobCommand::IndexStripes.into());
    }
}

fn lost_slot(slot: u32, since: u32) -> MovedSlot {
    MovedSlot { slot, since, from: None, settled: false }
}

/// Returns the stripes that a pass finds, and how many pages it takes.
fn pass(shard: &Replica<MemoryStore>, mut query: StripesQuery) -> (Vec<StripeId>, usize) {
    let (mut found, mut pages) = (Vec::new(), 0);
    loop {
        let Reply::Stripes(page) = shard.query(Query::Stripes(query.clone())) else { panic!("no page") };
        found.extend(page.rows.iter().flat_map(|row| &row.stripes).map(|stripe| stripe.stripe));
        (query.after, pages) = (page.next, pages + 1);
        if query.after.is_none() {
            found.sort();
            return (found, pages);
        }
    }
}

fn all_stripes() -> StripesQuery {
    StripesQuery { after: None, from: StripeId(0), to: None, groups: Vec::new() }
}

#[test]
fn a_lost_disk_has_only_its_groups_searched_and_a_later_one_does_not_repeat_them() {
    let mut shard = filled(shard());
    let mut groups = Vec::new();
    for (moves, pg) in [(1, 7), (2, 3), (3, 40)] {
        groups.push(MovedGroup { is_open: false, pg: PgId(pg), slots: vec![lost_slot(1, 2)], generation: 2 });
        shard.run(JobCommand::LearnMoves(SlotMoves { moves, groups: groups.clone(), complete: true }).into());
        let commands = search(&mut shard);
        assert!(commands <= 5, "{commands} commands of three rows for ten stripes");
        assert_eq!(shard.stat().fill_ins, 10 * moves);
    }
}

#[test]
fn a_pass_for_some_stripes_reads_a_share_of_the_rows_and_finds_the_same() {
    let (mut old, mut new) = (filled(shard_without_index()), filled(shard()));
    for shard in [&mut old, &mut new] {
        shard.run(ObjectCommand::DeleteObject(delete("k3")).into());
    }
    let (all, all_pages) = pass(&new, all_stripes());
    let some = [
        StripesQuery { to: Some(all[10]), ..all_stripes() },
        StripesQuery { from: all[200], to: Some(all[210]), ..all_stripes() },
        StripesQuery { from: all[490], ..all_stripes() },
        StripesQuery { groups: vec![PgId(3)], ..all_stripes() },
        StripesQuery { from: all[250], groups: vec![PgId(0), PgId(49), PgId(77)], ..all_stripes() },
    ];
    for query in some {
        let (found, pages) = pass(&new, query.clone());
        assert_eq!((found.len(), &found), (10, &pass(&old, query.clone()).0), "{query:?}");
        assert!(pages * 4 < all_pages, "{pages} of {all_pages} pages for {query:?}");
    }
    // It ends, whatever it finds.
    pass(&new, StripesQuery { groups: vec![PgId(30), PgId(2), PgId(u32::MAX), PgId(1)], ..all_stripes() });
}

#[test]
fn a_pass_that_has_begun_without_the_index_ends_without_it() {
    let mut shard = filled(shard_without_index());
    let query = StripesQuery { from: StripeId(1), ..all_stripes() };
    let Reply::Stripes(first) = shard.query(Query::Stripes(query.clone())) else { panic!("no page") };
    assert_eq!(shard.stat().index, None);
    (0..4).for_each(|_| drop(shard.run(JobCommand::IndexStripes.into())));
    assert_eq!(shard.stat().index, Some(IndexState { is_complete: false, rows: 12 }));
    fill_index(&mut shard);
    assert_eq!(first.rows.len() + pass(&shard, StripesQuery { after: first.next, ..query }).0.len(), 500);
}

#[test]
fn an_entry_that_is_missing_or_left_over_is_noticed() {
    let shard = filled(shard());
    let (reader, store) = (shard.machine.reader(), shard.machine.store());
    let entry = dump(&store.view()).unwrap().into_iter().find(|row| row.0 == Family::Registry).unwrap().1;
    let mut stray = entry.clone();
    stray[4] ^= 1;
    for (key, is_there, is_sound) in [(&entry, false, false), (&entry, true, true), (&stray, true, false)] {
        let mut batch = Batch::new();
        match is_there {
            true => batch.put(Family::Registry, key.clone(), Vec::new()),
            false => batch.delete(Family::Registry, key.clone()),
        }
        store.write(&batch).unwrap();
        assert_eq!(reader.index_equals_rows().unwrap(), is_sound);
    }
}

#[test]
fn the_rows_of_level_14_are_those_of_the_golden_file() {
    let stripes = [stripe(2, BYTES)];
    let holder = crate::object::stripe_holder::Holder::of_part(BUCKET, "k", UploadId(7), 258);
    let row =
        |key: &[u8]| dump(&shard().machine.store().view()).unwrap().into_iter().find(|row| row.1 == key).unwrap().2;
    assert_golden(
        "meta_stripe_index.hex",
        &[
            ("entry", stripe_index::keys(holder, &stripes).next().unwrap()),
            ("job-part", row_keys::job_part(JobId(101), 258)),
            ("shard", row(row_keys::SHARD)),
            (
                "moved-slots",
                rows::encode(&MovedSlots {
                    slots: vec![lost_slot(1, 2)],
                    generation: 2,
                    is_searched: true,
                    is_sealed: false,
                }),
            ),
            ("search", rows::encode(&MoveSearch { by_index: true, passed: Some(300), ..MoveSearch::default() })),
        ],
    );
}

#[derive(Debug, Clone)]
enum Step {
    Put(u32, Vec<u32>),
    Delete(u32),
    /// A slot of a group moves, from a disk that is lost or not. The shard hears of it at once, in part or whole.
    Move(u32, u32, bool, bool),
    Scan,
    Fill,
    /// The search comes to its end, and is compared with one through all rows.
    Compare,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0u32..12, proptest::collection::vec(0..GROUPS, 1..4)).prop_map(|(key, groups)| Step::Put(key, groups)),
        1 => (0u32..12).prop_map(Step::Delete),
        2 => (0..GROUPS, 0u32..5, any::<bool>(), any::<bool>()).prop_map(|(pg, slot, is_lost, whole)| Step::Move(pg, slot, is_lost, whole)),
        5 => Just(Step::Scan),
        5 => Just(Step::Fill),
        1 => Just(Step::Compare),
    ]
}

fn learn(shard: &mut Replica<MemoryStore>, moved: &BTreeMap<u32, Vec<MovedSlot>>, complete: bool) {
    let group = |(pg, slots): (&u32, &Vec<MovedSlot>)| MovedGroup {
        is_open: false,
        pg: PgId(*pg),
        slots: slots.clone(),
        generation: 1 + slots.len() as u32,
    };
    let (moves, groups) = (moved.values().map(|slots| slots.len() as u64).sum(), moved.iter().map(group).collect());
    shard.run(JobCommand::LearnMoves(SlotMoves { moves, groups, complete }).into());
}

/// Checks that a search through all rows changes none, and counts as many lost stripes as a fresh one by the index.
fn assert_nothing_is_left(shard: &mut Replica<MemoryStore>, is_quiet: bool) {
    let bodies = |shard: &Replica<MemoryStore>| {
        Vec::from_iter(dump(&shard.machine.store().view()).unwrap().into_iter().filter(|row| row.0 == Family::Bodies))
    };
    let (before, lost) = (bodies(shard), shard.stat().lost);
    let mut batch = Batch::new();
    batch.put(Family::State, row_keys::MOVE_SEARCH.to_vec(), rows::encode(&MoveSearch::default()));
    shard.machine.store().write(&batch).unwrap();
    (0..10).for_each(|_| drop(shard.run(JobCommand::ScanMoved.into())));
    assert_eq!(bodies(shard), before);
    // A lost stripe that is deleted during a search may stay counted until the next one.
    assert!(if is_quiet { shard.stat().lost == lost } else { shard.stat().lost <= lost });
}

proptest! {
    #![proptest_config(plinth_tests::seed::cases(200))]
    #[test]
    fn a_search_by_the_index_leaves_nothing_to_one_through_all_rows(steps in proptest::collection::vec(any_step(), 1..120)) {
        let (mut shard, mut moved, mut is_quiet) = (shard_without_index(), BTreeMap::<u32, Vec<MovedSlot>>::new(), true);
        for step in steps.into_iter().chain([Step::Compare]) {
            is_quiet &= !matches!(step, Step::Put(..) | Step::Delete(_));
            match step {
                Step::Put(key, groups) => put(&mut shard, key, &groups, |pg| 1 + moved.get(&pg).map_or(0, Vec::len) as u32),
                Step::Delete(key) => drop(shard.run(ObjectCommand::DeleteObject(delete(&format!("k{key}"))).into())),
                Step::Move(pg, slot, is_lost, complete) => {
                    let slots = moved.entry(pg).or_default();
                    slots.push(MovedSlot { from: (!is_lost).then_some(DiskId(7)), ..lost_slot(slot, 2 + slots.len() as u32) });
                    learn(&mut shard, &moved, complete);
                    is_quiet = true;
                }
                Step::Scan => drop(shard.run(JobCommand::ScanMoved.into())),
                Step::Fill => drop(shard.run(JobCommand::IndexStripes.into())),
                Step::Compare => {
                    learn(&mut shard, &moved, true);
                    search(&mut shard);
                    assert_nothing_is_left(&mut shard, is_quiet);
                }
            }
        }
        fill_index(&mut shard);
        shard.assert_counters();
        assert!(shard.machine.reader().index_equals_rows().unwrap());
    }
}

#[test]
fn a_wrong_index_is_recorded_until_a_rebuild_corrects_it_under_writes() {
    let mut shard = filled(shard());
    let entry =
        dump(&shard.machine.store().view()).unwrap().into_iter().find(|row| row.0 == Family::Registry).unwrap().1;
    let (mut stray, mut batch) = (entry.clone(), Batch::new());
    stray[4] ^= 1;
    batch.delete(Family::Registry, entry);
    batch.put(Family::Registry, stray, Vec::new());
    shard.run(JobCommand::DistrustIndex.into());
    shard.machine.store().write(&batch).unwrap();
    assert_eq!(shard.stat().wrong_index, Some(shard.group));
    let row = rows::ShardRow { is_index_wrong: true, ..crate::machine::apply::EMPTY_SHARD };
    assert_golden("meta_wrong_index.hex", &[("shard", rows::encode(&row))]);

    shard.run(JobCommand::RebuildIndex.into());
    for key in 10..60 {
        shard.run(JobCommand::IndexStripes.into());
        put(&mut shard, key, &[key % 7], |_| 1);
    }
    fill_index(&mut shard);
    assert_index(&shard);
    assert_eq!(shard.stat().wrong_index, None);
}
