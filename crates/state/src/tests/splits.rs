//! Tests of splits: what each half has, hides and counts.

use super::*;
use crate::golden::assert_golden;
use crate::store::rows::{self, ShardRow, TrimWalk, UsageOffset};
use crate::{Batch, check_row};
use plinth_env::InjectedFault;
use plinth_protocol::bucket::quotas::{GrantRoom, LearnQuotas, Quota, QuotaUsage, ReturnRoom, RoomWanted};
use plinth_protocol::cluster::map::ShardStart;
use plinth_protocol::cluster::ranges::{ShardCommand, ShardRange, Split};
use plinth_protocol::cluster::shard_usage::total_of;

type Shard = Replica<MemoryStore>;

fn place(bucket: BucketId, key: &str) -> ShardStart {
    ShardStart { bucket, key: key.into() }
}

pub(super) fn whole_range() -> ShardRange {
    ShardRange { start: place(BucketId(0), ""), end: None, parent: None, child: None }
}

/// Splits a shard as a replica does, and returns the new one.
pub(super) fn split_at(parent: &mut Shard, child: u64, at: ShardStart) -> Shard {
    parent.run(ShardCommand::LearnRange(whole_range()).into());
    let (store, mut batch) = (MemoryStore::new(), Batch::new());
    dump(&parent.machine.store().view())
        .unwrap()
        .into_iter()
        .for_each(|(family, key, row)| batch.put(family, key, row));
    store.write(&batch).unwrap();
    let Replica { index, now_ms, requests, .. } = *parent;
    let mut new = Replica { index, now_ms, requests, ..Replica::new(store, GroupId(child)) };
    let command: Command = ShardCommand::Split(Split { parent: parent.group, child: new.group, at }).into();
    let entry = [parent.mutation(command.clone())];
    assert!(parent.machine.child_of(&entry).unwrap().is_some());
    assert_eq!((new.run(command.clone()), parent.run(command)), (Outcome::Done, Outcome::Done));
    new.requests += u128::from(child) << 32;
    new
}

/// Splits the tests' bucket at a key.
pub(super) fn split(parent: &mut Shard, key: &str) -> Shard {
    split_at(parent, 2, place(BUCKET, key))
}

pub(super) fn trim(shard: &mut Shard) {
    while shard.stat().trimmed.is_some() {
        assert_eq!(shard.run(ShardCommand::Trim.into()), Outcome::Done);
    }
    for (family, key, row) in dump(&shard.machine.store().view()).unwrap() {
        assert_eq!(check_row(family, &key, &row), Ok(()));
    }
}

fn put(shard: &mut Shard, key: &str) -> Outcome {
    let stripes = vec![stripe(shard.requests as u64, 9_000)];
    shard.run(ObjectCommand::PutObject(put_stripes(key, stripes)).into())
}

fn filled(keys: &str) -> Shard {
    let mut shard = shard();
    keys.split(' ').for_each(|key| drop(object_row(put(&mut shard, key))));
    shard
}

fn listed(shard: &Shard) -> String {
    let query = ListQuery {
        bucket: BUCKET,
        prefix: String::new(),
        delimiter: None,
        after: None,
        after_prefix: false,
        limit: 100,
    };
    let Reply::List(page) = shard.query(Query::List(query)) else { panic!("no listing") };
    Vec::from_iter(page.entries.into_iter().map(|(key, _)| key)).join(" ")
}

#[test]
fn each_half_refuses_the_keys_of_the_other_and_does_not_remember_that() {
    let check = || {
        let mut left = filled("a m z");
        let mut right = split(&mut left, "m");
        for (half, foreign) in [(&mut left, "m"), (&mut right, "a")] {
            let (write, requests) =
                (half.mutation(ObjectCommand::DeleteObject(delete(foreign)).into()), half.rows(Family::Tokens));
            let outcome = half.apply_one(write);
            if !matches!(&outcome, Outcome::Refused(refusal) if refusal.kind == RefusalKind::WrongShard) {
                return Err(format!("{foreign} is answered with {outcome:?}"));
            }
            assert_eq!(half.rows(Family::Tokens), requests);
            let read = Query::Object(ObjectQuery { bucket: BUCKET, key: foreign.into(), body: false, version: None });
            assert_eq!(half.query(read), Reply::Absent(RefusalKind::WrongShard));
        }
        assert_eq!((listed(&left), listed(&right)), ("a".into(), "m z".into()));
        Ok(())
    };
    check().unwrap();
    plinth_tests::catches(InjectedFault::IgnoreRange, "the halves of a split", check);
}

#[test]
fn a_request_from_before_the_split_gets_its_first_answer_from_either_half() {
    let mut left = shard();
    let write = left.mutation(ObjectCommand::PutObject(put_inline("z", b"once")).into());
    let first = left.apply_one(write.clone());
    let mut right = split(&mut left, "m");
    right.run(ObjectCommand::DeleteObject(delete("z")).into());
    assert_eq!(left.apply_one(write.clone()), first);
    assert_eq!(right.apply_one(Mutation { group: right.group, ..write }), first);
    assert!(right.object("z").is_none());
}

#[test]
fn no_half_hands_out_a_delete_that_a_reader_holds_in_the_other() {
    let check = || {
        let mut left = shard();
        let periods = GarbagePeriods { retention_ms: 60_000, condemned_ms: 60_000 };
        let advance = |shard: &mut Shard| shard.run(JobCommand::AdvanceSafePoint(periods.clone()).into());
        advance(&mut left);
        let row = object_row(put(&mut left, "z"));
        left.run(ObjectCommand::DeleteObject(delete("z")).into());
        let mut right = split(&mut left, "m");
        let (version, since) = (row.modified, row.modified);
        let hold = ReadHold { bucket: BUCKET, key: "z".into(), version, node: NodeId(7), read: 1, since };
        right.now_ms += 30_000;
        assert!(matches!(right.run(JobCommand::HoldRead(hold).into()), Outcome::Held(_)));
        (left.now_ms, right.now_ms) = (left.now_ms + 70_000, right.now_ms + 40_000);
        let due = [&mut left, &mut right].map(|half| (advance(half), half.doomed()).1);
        due.iter().all(Vec::is_empty).then_some(()).ok_or(format!("{due:?} are destroyed under a reader"))
    };
    check().unwrap();
    plinth_tests::catches(InjectedFault::ShowForeignRows, "the halves of a split", check);
}

#[test]
fn the_usage_of_all_halves_is_exact_at_every_step_of_their_trims() {
    let mut halves = vec![filled("a b c d m n o p w x y z")];
    let mut objects = 12;
    let assert_total = |halves: &[Shard], objects: u64| {
        let total = total_of(&Vec::from_iter(halves.iter().map(Shard::stat)));
        assert_eq!((total.objects, total.bytes), (objects, objects * 9_000));
    };
    for (parent, key, gone) in [(0, "m", "n"), (1, "w", "x"), (0, "c", "d")] {
        let child = halves.len() as u64 + 1;
        let new = split_at(&mut halves[parent], child, place(BUCKET, key));
        halves.push(new);
        assert_total(&halves, objects);
        assert_eq!(
            halves.last_mut().unwrap().run(ObjectCommand::DeleteObject(delete(gone)).into()),
            Outcome::Deleted(true)
        );
        objects -= 1;
        for turn in 0..9 {
            let count = halves.len();
            halves[turn % count].run(ShardCommand::Trim.into());
            assert_total(&halves, objects);
        }
    }
    halves.iter_mut().for_each(trim);
    assert_total(&halves, objects);
    assert_eq!(Vec::from_iter(halves.iter().map(listed)), ["a b", "m o p", "w y z", "c"]);
    halves.iter().for_each(Shard::assert_counters);
    assert_eq!(halves.iter().map(|half| half.doomed().len()).sum::<usize>(), 3, "a trim destroys nothing");
}

#[test]
fn short_steps_of_a_trim_keep_their_bound_and_leave_the_same_rows() {
    let [mut long, mut short] = [(); 2].map(|()| split(&mut filled("a b c d m n"), "m"));
    assert!(crate::check(short.group, &short.mutation(ShardCommand::TrimRows(0).into())).is_err());
    while let Some(before) = short.stat().trimmed {
        assert_eq!(short.run(ShardCommand::TrimRows(1).into()), Outcome::Done);
        assert!(short.stat().trimmed.is_none_or(|after| after <= before + 1));
    }
    trim(&mut long);
    let objects = |half: &Shard| {
        let rows = dump(&half.machine.store().view()).unwrap().into_iter();
        Vec::from_iter(rows.filter(|(family, ..)| matches!(family, Family::Objects | Family::Bodies)))
    };
    assert_eq!((listed(&short), objects(&short)), ("m n".into(), objects(&long)));
    short.assert_counters();
}

#[test]
fn an_empty_half_closes_its_bucket_once_it_is_trimmed() {
    let mut left = filled("y z");
    let mut right = split(&mut left, "m");
    let close = |half: &mut Shard| half.mutation(BucketCommand::CloseBucket(BUCKET).into());
    let (of_left, of_right) = (close(&mut left), close(&mut right));
    assert_refused(right.apply_one(of_right), RefusalKind::BucketNotEmpty);
    assert_refused(left.apply_one(of_left.clone()), RefusalKind::TryAgain);
    trim(&mut left);
    assert_eq!(left.apply_one(of_left), Outcome::Done);
}

#[test]
fn a_split_needs_an_entry_of_its_own_and_happens_once() {
    let mut left = filled("a z");
    let again: Command =
        ShardCommand::Split(Split { parent: left.group, child: GroupId(2), at: place(BUCKET, "m") }).into();
    left.run(ShardCommand::LearnRange(whole_range()).into());
    let entry = vec![left.mutation(again.clone()), left.mutation(JobCommand::TakeApart.into())];
    assert_eq!(left.machine.child_of(&entry).unwrap(), None);
    assert_refused(left.apply(entry).remove(0), RefusalKind::Invalid);
    split(&mut left, "m");
    let entry = vec![left.mutation(again)];
    assert_eq!(left.machine.child_of(&entry).unwrap(), None);
    assert_refused(left.apply(entry).remove(0), RefusalKind::WrongShard);
}

#[test]
fn the_middle_lies_between_buckets_if_that_is_even_enough() {
    let mut shard = filled("a b c d e f g h");
    let middle = |shard: &Shard| shard.machine.reader().middle(&whole_range()).unwrap();
    assert_eq!(middle(&shard), Some(place(BUCKET, "e")));
    let other = BucketId(0xc0);
    shard.run(BucketCommand::OpenBucket(other).into());
    for (key, expected) in [("1", place(BUCKET, "e")), ("2", place(BUCKET, "f")), ("3", place(other, ""))] {
        shard.run(
            ObjectCommand::PutObject(PutObject { bucket: other, ..put_stripes(key, vec![stripe(900, 9_000)]) }).into(),
        );
        assert_eq!(middle(&shard), Some(expected));
    }
    assert_eq!(middle(&filled("one")), None);
}

const QUOTA: Quota = Quota { bytes: None, objects: Some(4) };

fn with_quota(keys: &str) -> [Shard; 2] {
    let mut left = filled(keys);
    let (counted, as_of) = (vec![(BUCKET, QUOTA)], HybridTime(1));
    let (account, quota, elsewhere, released) = ("sales".into(), Quota::default(), QuotaUsage::default(), Vec::new());
    left.run(JobCommand::LearnQuotas(LearnQuotas { account, quota, elsewhere, counted, released, as_of }).into());
    let right = split(&mut left, "m");
    [left, right]
}

fn held(half: &mut Shard, round: u128) -> u64 {
    match half.run(BucketCommand::ReturnRoom(ReturnRoom { bucket: BUCKET, round, keeps_half: false }).into()) {
        Outcome::Room(report) => report.held.objects,
        other => panic!("{other:?}"),
    }
}

fn grant(half: &mut Shard, round: u128, objects: u64) -> Outcome {
    half.run(
        BucketCommand::GrantRoom(GrantRoom { bucket: BUCKET, round, room: QuotaUsage { bytes: 0, objects } }).into(),
    )
}

#[test]
fn a_half_takes_no_write_beyond_its_room_and_keeps_the_stripes_of_one_that_may_come_again() {
    let [mut left, mut right] = with_quota("a y z");
    let write = left.mutation(ObjectCommand::PutObject(put_stripes("b", vec![stripe(70, 9_000)])).into());
    let wanted = RoomWanted { bucket: BUCKET, growth: QuotaUsage { bytes: 9_000, objects: 1 } };
    assert_eq!((left.apply_one(write.clone()), left.doomed()), (Outcome::NeedsRoom(wanted), Vec::new()));
    assert_eq!(held(&mut left, 1).wrapping_add(held(&mut right, 1)), 3);
    assert_eq!(grant(&mut left, 1, 1), Outcome::Changed(1));
    object_row(left.apply_one(write));
    trim(&mut left);
    let last = left.mutation(ObjectCommand::PutObject(put_stripes("c", vec![stripe(71, 9_000)])).into());
    assert!(matches!(left.apply_one(last.clone()), Outcome::NeedsRoom(_)), "a trim frees no room");
    assert_refused(left.apply_one(Mutation { is_room_sought: true, ..last }), RefusalKind::QuotaExceeded);
    assert_eq!(left.doomed(), [stripe(71, 9_000).stripe]);
    right.run(ObjectCommand::DeleteObject(delete("y")).into());
    object_row(put(&mut right, "x"));
}

#[test]
fn of_two_rounds_that_have_seen_the_same_room_at_most_one_grants_it() {
    // Each round goes to its own shard, to the other one, and grants. These are all orders of their steps.
    for order in (0u32..64).filter(|order| order.count_ones() == 3) {
        let (mut halves, mut steps, mut sums) = (with_quota("a y z"), [0, 0], [0u64, 0]);
        for round in (0..6).map(|turn| (order >> turn & 1) as usize) {
            match steps[round] {
                2 => drop(grant(&mut halves[round], round as u128, 4u64.saturating_sub(sums[round]))),
                step => sums[round] = sums[round].wrapping_add(held(&mut halves[(round + step) % 2], round as u128)),
            }
            steps[round] += 1;
        }
        let [left, right] = &mut halves;
        let taken = [put(left, "b"), put(right, "x")].iter().filter(|it| matches!(it, Outcome::Object(_))).count();
        assert!(taken <= 1, "in the order {order:06b}");
    }
}

#[test]
fn the_rows_of_level_15_are_those_of_the_golden_file() {
    let [mut left, mut right] = with_quota("a y z");
    held(&mut right, 9);
    let row = |shard: &Shard, key: &[u8]| {
        crate::View::get(&shard.machine.store().view(), Family::State, key).unwrap().unwrap()
    };
    let walk = TrimWalk { stage: 5, from: Some(row_keys::object(BUCKET, "y").into()), removed: 300 };
    let range = rows::decode::<ShardRow>(Family::State, &row(&left, row_keys::SHARD)).unwrap().range;
    left.run(ShardCommand::Trim.into());
    let pause = rows::WritePause { round: 9, until: HybridTime(77) };
    assert_golden(
        "meta_range_rows.hex",
        &[
            (
                "left half",
                rows::encode(&ShardRow { range, trim: Some(Box::new(walk)), ..crate::machine::apply::EMPTY_SHARD }),
            ),
            ("right half", row(&right, row_keys::SHARD)),
            ("bucket with room", row(&right, &row_keys::open_bucket(BUCKET))),
            ("pause", rows::encode(&pause)),
            ("offset key", row_keys::usage_offset(BUCKET)),
            ("offset", rows::encode(&UsageOffset { objects: 3u64.wrapping_neg(), bytes: 300, markers: 1 })),
            ("closed derivation key", row_keys::closed_derivation(BUCKET)),
        ],
    );
}

#[test]
fn a_deletion_pauses_an_empty_part_until_a_later_change_opens_it() {
    let step = |command: fn(BucketAttempt) -> BucketCommand, attempt| {
        command(BucketAttempt { bucket: BUCKET, attempt }).into()
    };
    let mut left = filled("z");
    let mut right = split(&mut left, "m");
    assert_eq!(left.run(step(BucketCommand::PauseAttempt, 5)), Outcome::Done);
    assert_refused(right.run(step(BucketCommand::PauseAttempt, 5)), RefusalKind::BucketNotEmpty);
    left.run(step(BucketCommand::OpenAttempt, 4));
    assert_refused(put(&mut left, "a"), RefusalKind::TryAgain);
    left.run(step(BucketCommand::OpenAttempt, 6));
    assert_refused(left.run(step(BucketCommand::PauseAttempt, 5)), RefusalKind::StaleAttempt);
    object_row(put(&mut left, "a"));
}

#[test]
fn a_deleted_bucket_leaves_only_the_kinds_of_rows_that_the_table_keeps() {
    use crate::store::kinds::{self, Fate};
    let mut left = filled("a z");
    let right = split(&mut left, "m");
    for (mut half, key) in [(left, "a"), (right, "z")] {
        trim(&mut half);
        half.run(ObjectCommand::DeleteObject(delete(key)).into());
        assert_eq!(
            half.run(BucketCommand::CloseAttempt(BucketAttempt { bucket: BUCKET, attempt: 5 }).into()),
            Outcome::Done
        );
        for (family, key, _) in dump(&half.machine.store().view()).unwrap() {
            let kind = kinds::of(family, &key).unwrap();
            assert!(!matches!(kind.deletion, Fate::Awaited | Fate::Removed), "{}", kind.name);
        }
    }
}
