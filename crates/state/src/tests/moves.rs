//! Tests of the fragments that stripes miss after slots have moved to other disks.

use super::*;
use plinth_protocol::cluster::map::{FragmentPlace, MovedSlot, place_fragment};
use plinth_protocol::repair::damage::{BadFragment, RecordDamage, WriteOff};
use plinth_protocol::stripe::Owner;

/// Large enough to stand in stripes.
const BYTES: u64 = 60_000;

/// Tells a shard of slots that have moved, each with the generation since when, because their disks were declared lost.
pub fn learn(shard: &mut Replica<MemoryStore>, moves: u64, slots: &[(u32, u32)]) {
    learn_from(
        shard,
        moves,
        slots.iter().map(|&(slot, since)| MovedSlot { slot, since, from: None, settled: false }).collect(),
    );
}

pub fn learn_from(shard: &mut Replica<MemoryStore>, moves: u64, slots: Vec<MovedSlot>) {
    let groups = vec![MovedGroup { is_open: false, pg: PgId(3), slots, generation: 1 + moves as u32 }];
    let learned = SlotMoves { moves, groups, complete: true };
    assert_eq!(shard.run(Command::Job(JobCommand::LearnMoves(learned))), Outcome::Done);
}

/// Has all rows looked through; returns how many commands that took.
pub fn search(shard: &mut Replica<MemoryStore>) -> usize {
    let mut commands = 0;
    while shard.machine.reader().background().unwrap().searches {
        assert!(commands < 100, "a search ends");
        assert_eq!(shard.run(Command::Job(JobCommand::ScanMoved)), Outcome::Done);
        commands += 1;
    }
    shard.assert_counters();
    commands
}

fn put(shard: &mut Replica<MemoryStore>, key: &str, stripes: Vec<StripeRef>) -> Outcome {
    shard.run(Command::Object(ObjectCommand::PutObject(put_stripes(key, stripes))))
}

fn stripe_of(shard: &Replica<MemoryStore>, key: &str) -> StripeRef {
    match shard.object(key).unwrap().body.unwrap().body {
        Body::Stripes(stripes) => stripes[0].clone(),
        other => panic!("{other:?}"),
    }
}

/// Returns the bit of the fragment that a stripe has in a slot.
fn in_slot(stripe: &StripeRef, slot: usize) -> u32 {
    stripe.indexes().filter(|index| stripe.slot(*index) == slot).fold(0, |bits, index| bits | 1 << index)
}

fn fill_in(shard: &mut Replica<MemoryStore>, generation: Option<u32>) {
    for row in shard.lacking() {
        let (owner, stripe, fragments) = (row.owner, row.stripe.stripe, u32::MAX);
        shard.run(Command::Job(JobCommand::FillIn(FilledIn { owner, stripe, fragments, generation })));
    }
    shard.assert_counters();
}

#[test]
fn stripes_lack_the_fragments_of_a_slot_that_has_moved() {
    let mut shard = shard();
    for number in 0..10 {
        put(&mut shard, &format!("k{number}"), vec![stripe(number, BYTES)]);
    }
    put(&mut shard, "elsewhere", vec![StripeRef { pg: PgId(4), ..stripe(20, BYTES) }]);
    shard.run(Command::Object(ObjectCommand::PutObject(put_inline("small", b"bytes"))));
    learn(&mut shard, 1, &[(2, 2)]);
    assert_eq!(shard.stat().moves, None, "not known yet");
    assert!(search(&mut shard) > 3, "a bounded number of rows at a time");
    assert_eq!((shard.stat().moves, shard.stat().fill_ins, shard.lacking().len()), (Some(1), 10, 10));
    for number in 0..10 {
        let degraded = stripe_of(&shard, &format!("k{number}"));
        assert_eq!((degraded.generation, degraded.missing), (2, Some(in_slot(&degraded, 2))));
    }
    assert_eq!(stripe_of(&shard, "elsewhere").missing, None);
    fill_in(&mut shard, Some(2));
    assert_eq!((shard.lacking().len(), stripe_of(&shard, "k1").missing), (0, None));
    // Learning it again changes nothing.
    learn(&mut shard, 1, &[(2, 2)]);
    assert_eq!(search(&mut shard), 0);
}

#[test]
fn parts_of_uploads_and_of_finished_objects_lack_theirs() {
    let mut shard = shard();
    let upload = UploadId(1);
    let create = CreateUpload {
        bucket: BUCKET,
        key: "k".into(),
        upload,
        headers: headers(),
        algorithm: None,
        kind: None,
        acl: None,
        initiator: None,
        lock: None,
        tags: Vec::new(),
        envelope: None,
        replica: None,
        class: Default::default(),
    };
    shard.run(Command::Object(ObjectCommand::CreateUpload(create)));
    for number in 1..=5u16 {
        let part = PartRow {
            size_bytes: BYTES,
            md5: [0; 16],
            modified: HybridTime(0),
            checksum: None,
            body: Body::Stripes(vec![stripe(number.into(), BYTES)]),
            request: RequestId(0),
            compression: None,
            envelope: None,
        };
        let put = PutPart { bucket: BUCKET, key: "k".into(), upload, number, part };
        shard.run(Command::Object(ObjectCommand::PutPart(put)));
    }
    learn(&mut shard, 1, &[(0, 2)]);
    search(&mut shard);
    let lacking = shard.lacking();
    assert_eq!(lacking.len(), 5);
    assert!(
        lacking
            .iter()
            .all(|row| row.owner.upload == Some(upload) && row.stripe.missing == Some(in_slot(&row.stripe, 0)))
    );
    fill_in(&mut shard, Some(2));
    assert_eq!(shard.lacking(), []);
}

#[test]
fn a_gateway_with_an_old_map_commits_what_it_lacks() {
    let mut shard = shard();
    learn(&mut shard, 1, &[(1, 2)]);
    search(&mut shard);
    put(&mut shard, "old", vec![stripe(1, BYTES)]);
    put(&mut shard, "new", vec![StripeRef { generation: 2, ..stripe(2, BYTES) }]);
    let degraded = stripe_of(&shard, "old");
    assert_eq!((degraded.generation, degraded.missing), (2, Some(in_slot(&degraded, 1))));
    assert_eq!((stripe_of(&shard, "new").missing, shard.lacking().len()), (None, 1));
    shard.assert_counters();
}

#[test]
fn what_was_filled_in_before_a_further_move_stays_missing() {
    let mut shard = shard();
    put(&mut shard, "k", vec![stripe(1, BYTES)]);
    learn(&mut shard, 1, &[(1, 2)]);
    search(&mut shard);
    learn(&mut shard, 2, &[(1, 3)]);
    for generation in [None, Some(1), Some(2)] {
        fill_in(&mut shard, generation);
        assert_eq!(shard.lacking().len(), 1, "{generation:?}: that disk is lost, too");
    }
    search(&mut shard);
    fill_in(&mut shard, Some(3));
    assert_eq!(shard.lacking(), []);
}

#[test]
fn stripes_with_no_fragment_to_spare_are_told_and_lost_ones_left_alone() {
    let mut shard = shard();
    put(&mut shard, "k", vec![stripe(1, BYTES)]);
    learn(&mut shard, 1, &[(0, 2)]);
    search(&mut shard);
    assert_eq!(shard.stat().exposed, None);
    learn(&mut shard, 2, &[(0, 2), (1, 3)]);
    search(&mut shard);
    assert_eq!((shard.stat().exposed, shard.stat().fill_ins), (Some(1), 1));
    let query = DueQuery { before: HybridTime(u64::MAX), after: None, limit: 10, age_ms: None, lane: None };
    assert!(matches!(shard.query(Query::Exposed(query)), Reply::FillIns(page) if page.rows.len() == 1));
    learn(&mut shard, 3, &[(0, 2), (1, 3), (2, 4)]);
    search(&mut shard);
    assert_eq!(shard.stat().lost, Some(1));
    let before = stripe_of(&shard, "k");
    assert_eq!((before.generation, before.missing.unwrap().count_ones()), (3, 2), "its row stays as it is");
    // A new one is refused, and its gateway writes it again.
    assert_refused(put(&mut shard, "late", vec![stripe(2, BYTES)]), RefusalKind::StaleEpoch);
}

#[test]
fn a_stripe_that_is_written_off_stays_lost_and_holds_up_no_moves() {
    let mut shard = shard();
    shard.run(Command::Cluster(ClusterCommand::RaiseRules(plinth_protocol::meta::RULES_REWRITES)));
    put(&mut shard, "k", vec![stripe(1, BYTES)]);
    learn(&mut shard, 1, &[(0, 2)]);
    search(&mut shard);
    learn(&mut shard, 2, &[(0, 2), (1, 3), (2, 3)]);
    search(&mut shard);
    assert_refused(settle(&mut shard, 2), RefusalKind::StaleEpoch);
    let row = shard.lacking().remove(0);
    let mut write_off = |slots: usize| {
        let gone = row.stripe.indexes().filter(|index| row.stripe.slot(*index) < slots);
        let bad = gone.map(|index| BadFragment { index, disk: DiskId(1) }).collect();
        let found = RecordDamage { owner: row.owner.clone(), stripe: row.stripe.clone(), bad, unknown: 0 };
        shard.run(Command::Job(JobCommand::WriteOff(WriteOff { found, generation: 3 })))
    };
    assert_eq!(write_off(2), Outcome::Changed(0), "it could be rebuilt");
    assert_eq!(write_off(3), Outcome::Changed(1));
    assert_eq!(write_off(3), Outcome::Changed(0), "its row has changed");
    shard.assert_counters();
    assert_eq!((shard.stat().lost, shard.stat().damaged_lost, shard.lacking()), (None, Some(1), vec![]));
    assert_eq!(settle(&mut shard, 2), Outcome::Done);
}

#[test]
fn a_stripe_that_was_whole_until_it_was_lost_takes_fragments_that_are_copied_back() {
    let mut shard = shard();
    shard.run(Command::Cluster(ClusterCommand::RaiseRules(plinth_protocol::meta::RULES_REWRITES)));
    put(&mut shard, "k", vec![stripe(1, BYTES)]);
    learn(&mut shard, 1, &[(0, 2), (1, 2), (2, 2), (3, 2)]);
    search(&mut shard);
    let lost = stripe_of(&shard, "k");
    let owner =
        Owner { bucket: BUCKET, key: "k".into(), upload: None, part: None, ordinal: 0, offset: 0, version: None };
    let mut copy_back = |fragments| {
        let filled = FilledIn { owner: owner.clone(), stripe: lost.stripe, fragments, generation: Some(2) };
        shard.run(Command::Job(JobCommand::FillIn(filled)));
        shard.assert_counters();
        (shard.stat().lost, shard.lacking().len())
    };
    assert_eq!(copy_back(0), (Some(1), 0));
    assert_eq!(copy_back(in_slot(&lost, 0) | in_slot(&lost, 1)), (None, 1));
    assert_eq!(stripe_of(&shard, "k").missing, Some(in_slot(&lost, 2) | in_slot(&lost, 3)));
}

const EMPTIED: DiskId = DiskId(5);

fn leaving(slot: u32, since: u32) -> MovedSlot {
    MovedSlot { slot, since, from: Some(EMPTIED), settled: false }
}

#[test]
fn fragments_on_a_disk_that_is_being_emptied_are_away_and_not_missing() {
    let mut shard = shard();
    put(&mut shard, "k", vec![stripe(1, BYTES)]);
    learn_from(&mut shard, 1, vec![leaving(0, 2)]);
    search(&mut shard);
    let away = stripe_of(&shard, "k");
    assert_eq!((away.generation, away.missing, away.away), (2, None, Some(in_slot(&away, 0))));
    assert_eq!((shard.stat().away, shard.stat().fill_ins, shard.stat().exposed), (Some(1), 0, None));
    // What comes late from a gateway with the old map is there, too.
    put(&mut shard, "late", vec![stripe(2, BYTES)]);
    assert_eq!(shard.stat().away, Some(2));
    fill_in(&mut shard, Some(2));
    assert_eq!((shard.lacking(), shard.stat().away, stripe_of(&shard, "k").away), (vec![], None, None));
    shard.run(Command::Object(ObjectCommand::DeleteObject(delete("k"))));
    shard.assert_counters();
}

/// A shard with two objects that have a fragment on the emptied disk; that of the first has been copied.
fn half_copied() -> Replica<MemoryStore> {
    let mut shard = shard();
    for (number, key) in (1..).zip(["copied", "not copied"]) {
        put(&mut shard, key, vec![stripe(number, BYTES)]);
    }
    learn_from(&mut shard, 1, vec![leaving(0, 2)]);
    search(&mut shard);
    fill_in_of(&mut shard, "copied");
    shard
}

/// Writes what one object lacks, by the second generation of its placement group.
fn fill_in_of(shard: &mut Replica<MemoryStore>, key: &str) {
    let row = shard.lacking().into_iter().find(|row| row.owner.key == key).unwrap();
    let filled = FilledIn { owner: row.owner, stripe: row.stripe.stripe, fragments: u32::MAX, generation: Some(2) };
    shard.run(Command::Job(JobCommand::FillIn(filled)));
}

fn settle(shard: &mut Replica<MemoryStore>, moves: u64) -> Outcome {
    shard.run(Command::Job(JobCommand::SettleMoves(moves)))
}

#[test]
fn what_was_not_copied_in_time_is_missing_when_the_emptied_disk_is_lost() {
    let mut shard = half_copied();
    learn(&mut shard, 2, &[(0, 2)]);
    search(&mut shard);
    assert!(!stripe_of(&shard, "copied").has_work());
    let degraded = stripe_of(&shard, "not copied");
    assert_eq!((degraded.missing, degraded.away), (Some(in_slot(&degraded, 0)), None));
    assert_eq!((shard.stat().fill_ins, shard.stat().away), (1, None));
}

#[test]
fn the_loss_of_the_next_disk_takes_only_what_was_copied_to_it() {
    let mut shard = half_copied();
    learn_from(&mut shard, 2, vec![leaving(0, 2), MovedSlot { slot: 0, since: 3, from: None, settled: false }]);
    search(&mut shard);
    let (copied, other) = (stripe_of(&shard, "copied"), stripe_of(&shard, "not copied"));
    assert_eq!((copied.missing, copied.away), (Some(in_slot(&copied, 0)), None));
    assert_eq!((other.missing, other.away), (None, Some(in_slot(&other, 0))), "still where it was");
}

#[test]
fn what_was_filled_in_by_an_older_map_than_the_stripe_s_stays_missing() {
    let mut shard = shard();
    let written = StripeRef { generation: 2, ..stripe(1, BYTES) };
    let missing = Some(in_slot(&written, 1));
    put(&mut shard, "k", vec![StripeRef { missing, ..written }]);
    // The shard has not heard yet that a slot has moved, and the worker has not either.
    fill_in(&mut shard, Some(1));
    assert_eq!(stripe_of(&shard, "k").missing, missing);
    learn(&mut shard, 1, &[(1, 2)]);
    search(&mut shard);
    fill_in(&mut shard, Some(1));
    assert_eq!(stripe_of(&shard, "k").missing, missing);
    fill_in(&mut shard, Some(2));
    assert_eq!((shard.lacking(), stripe_of(&shard, "k").missing), (vec![], None));
}

#[test]
fn what_comes_late_is_missing_or_refused_once_moves_are_settled() {
    let mut shard = half_copied();
    assert_refused(settle(&mut shard, 1), RefusalKind::StaleEpoch);
    fill_in(&mut shard, Some(2));
    assert_refused(settle(&mut shard, 2), RefusalKind::StaleEpoch);
    assert_eq!(settle(&mut shard, 1), Outcome::Done);
    // Their gateways have written to the emptied disk, by the map from before.
    put(&mut shard, "late", vec![stripe(3, BYTES)]);
    let late = stripe_of(&shard, "late");
    assert_eq!((late.missing, late.away), (Some(in_slot(&late, 0)), None));
    let hedged = stripe(4, BYTES);
    let hedged = StripeRef { missing: Some(in_slot(&hedged, 1)), ..hedged };
    assert_refused(put(&mut shard, "nothing to spare", vec![hedged]), RefusalKind::StaleEpoch);
    shard.assert_counters();
}

#[test]
fn what_is_missing_since_the_entry_that_ended_a_search_does_not_stand_for_older_rows() {
    let mut shard = shard();
    put(&mut shard, "old", vec![stripe(1, BYTES)]);
    learn(&mut shard, 1, &[(1, 2)]);
    // Objects were looked through; parts are next, and last.
    shard.run(Command::Job(JobCommand::ScanMoved));
    let hedged = StripeRef { generation: 2, ..stripe(2, BYTES) };
    let hedged = StripeRef { missing: Some(in_slot(&hedged, 0)), ..hedged };
    let put = Command::Object(ObjectCommand::PutObject(put_stripes("new", vec![hedged])));
    let entry = [Command::Job(JobCommand::ScanMoved), put].map(|command| shard.mutation(command));
    shard.apply(entry.into());
    assert!(!shard.machine.reader().background().unwrap().searches);
    fill_in_of(&mut shard, "new");
    assert_refused(settle(&mut shard, 1), RefusalKind::StaleEpoch);
    fill_in_of(&mut shard, "old");
    assert_eq!(settle(&mut shard, 1), Outcome::Done);
}

/// Whether a reader looks for a fragment on the emptied disk, as long as its map names that.
fn is_looked_for_on_emptied(stripe: &StripeRef) -> bool {
    let counted_on = |index: &u8| !stripe.is_missing(*index);
    let place = |index| place_fragment(&[leaving(0, 2)], stripe, index);
    stripe.indexes().filter(counted_on).map(place).any(|place| place == FragmentPlace::Earlier(EMPTIED))
}

#[test]
fn what_is_committed_late_is_not_looked_for_on_the_emptied_disk() {
    let mut shard = shard();
    let settle = |shard: &mut Replica<MemoryStore>| shard.run(Command::Job(JobCommand::SettleMoves(1)));
    let lacks = |number| {
        let written = stripe(number, BYTES);
        StripeRef { missing: Some(in_slot(&written, 0)), ..written }
    };
    put(&mut shard, "in time", vec![stripe(1, BYTES)]);
    learn_from(&mut shard, 1, vec![leaving(0, 2)]);
    search(&mut shard);
    fill_in(&mut shard, Some(2));
    let last_look = shard.stat();
    assert_eq!((last_look.moves, last_look.away, last_look.unsettled.unwrap_or(0)), (Some(1), None, 0));
    // After the last look a gateway with the old map commits what it has written to the emptied disk.
    put(&mut shard, "after the look", vec![stripe(2, BYTES)]);
    assert!(is_looked_for_on_emptied(&stripe_of(&shard, "after the look")));
    assert_refused(settle(&mut shard), RefusalKind::StaleEpoch);
    fill_in(&mut shard, Some(2));
    assert_eq!(settle(&mut shard), Outcome::Done);
    // The shard has confirmed, and the system group is about to retire the disk.
    put(&mut shard, "written late", vec![stripe(3, BYTES)]);
    put(&mut shard, "copied late", vec![lacks(4)]);
    fill_in(&mut shard, Some(1));
    for key in ["in time", "after the look", "written late", "copied late"] {
        assert!(!is_looked_for_on_emptied(&stripe_of(&shard, key)), "{key}");
    }
    assert_eq!((shard.stat().away, shard.stat().fill_ins), (None, 2), "owed, and written to the next disk");
    fill_in(&mut shard, Some(2));
    assert_eq!(shard.lacking(), []);
}

/// Forgets all deferred deletes, as if their fragments were gone; returns them.
fn finish_deletes(shard: &mut Replica<MemoryStore>) -> Vec<DueDelete> {
    let due = shard.due_rows();
    let rows = due.iter().map(|row| row.row.clone()).collect();
    shard.run(Command::Job(JobCommand::FinishDeletes(FinishDeletes { rows })));
    due
}

#[test]
fn copies_that_a_slot_has_left_behind_are_deleted_and_their_stripe_lives_on() {
    let mut shard = shard();
    put(&mut shard, "k", vec![stripe(1, BYTES)]);
    learn_from(&mut shard, 1, vec![leaving(0, 2)]);
    search(&mut shard);
    assert_eq!((shard.due_rows(), shard.stat().leftovers), (vec![], None));
    fill_in(&mut shard, Some(2));
    assert_eq!(shard.stat().leftovers, Some(true));
    let (due, stripe) = (finish_deletes(&mut shard), stripe_of(&shard, "k"));
    let copies = Some(LeftCopies { disk: EMPTIED, fragments: in_slot(&stripe, 0) });
    assert_eq!((due.len(), &due[0].copies, &due[0].stripes), (1, &copies, &vec![stripe]));
    assert_eq!(shard.stat().leftovers, None);
    // What was never copied leaves nothing behind.
    fill_in(&mut shard, Some(2));
    assert_eq!(shard.due_rows(), []);
}

#[test]
fn deletes_that_concern_the_disk_before_are_told() {
    let mut shard = shard();
    for (number, key) in (1..).zip(["before", "away"]) {
        put(&mut shard, key, vec![stripe(number, BYTES)]);
    }
    let delete_and_ask = |shard: &mut Replica<MemoryStore>, key: &str| {
        shard.run(Command::Object(ObjectCommand::DeleteObject(delete(key))));
        shard.stat().leftovers
    };
    assert_eq!(delete_and_ask(&mut shard, "before"), None, "no slot has moved yet");
    learn_from(&mut shard, 1, vec![leaving(0, 2)]);
    search(&mut shard);
    assert_eq!(shard.stat().leftovers, Some(true), "its fragments are where they were");
    finish_deletes(&mut shard);
    assert_eq!(shard.stat().leftovers, None);
    assert_eq!(delete_and_ask(&mut shard, "away"), Some(true));
    finish_deletes(&mut shard);
    put(&mut shard, "new", vec![StripeRef { generation: 2, ..stripe(3, BYTES) }]);
    assert_eq!(delete_and_ask(&mut shard, "new"), None, "it was never there");
}
