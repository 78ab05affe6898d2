//! Tests of the delays in garbage collection: the safe point, readers' holds, parts that are kept for readers, and
//! deletes that wait for an unresponsive disk.

use super::discards::{complete, ruled, take_apart, upload};
use super::*;
use crate::gc::safe_point::HOLDS_MAX;
use crate::{CONDEMNED_MS, KEPT_ROWS_MAX};
use plinth_protocol::stripe::Owner;

type Shard = Replica<MemoryStore>;

const BYTES: u64 = 60_000;
/// More than half of the retention period.
const A_WHILE: u64 = RETENTION_MS * 2 / 3;

fn advance(shard: &mut Shard, ms: u64) {
    shard.now_ms += ms;
    let periods = GarbagePeriods { retention_ms: RETENTION_MS, condemned_ms: CONDEMNED_MS };
    shard.run(JobCommand::AdvanceSafePoint(periods).into());
    shard.assert_counters();
}

fn started() -> Shard {
    let mut shard = ruled();
    advance(&mut shard, 0);
    shard
}

fn read_of(row: &ObjectRow) -> ReadHold {
    ReadHold { bucket: BUCKET, key: "k".into(), version: row.modified, node: NodeId(1), read: 0, since: row.modified }
}

/// Writes the key; returns the hold of a read that begins at once.
fn put(shard: &mut Shard, sequence: u64) -> ReadHold {
    read_of(&object_row(shard.run(ObjectCommand::PutObject(put_stripes("k", vec![stripe(sequence, BYTES)])).into())))
}

fn hold(shard: &mut Shard, read: &ReadHold) -> bool {
    matches!(shard.run(JobCommand::HoldRead(read.clone()).into()), Outcome::Held(_))
}

fn garbage(shard: &Shard) -> GarbageStat {
    let Reply::Garbage(stat) = shard.query(Query::Garbage) else { panic!("no garbage") };
    stat
}

fn park(shard: &mut Shard, disk: u128, rows: Vec<DueDelete>) -> Outcome {
    let rows = rows.into_iter().map(|row| row.row).collect();
    shard.run(JobCommand::ParkDeletes(ParkDeletes { disk: DiskId(disk), rows }).into())
}

fn parked(shard: &Shard, disk: u128) -> Vec<DueDelete> {
    let query = Query::ParkedDeletes(ParkedQuery { disk: DiskId(disk), after: None, limit: 100, lane: None });
    let Reply::DueDeletes(page) = shard.query(query) else { panic!("no page") };
    page.rows
}

#[test]
fn a_reader_holds_its_own_version_until_its_lease_ends() {
    let mut shard = started();
    let [_, read, late, _] = [1, 2, 3, 4].map(|sequence| put(&mut shard, sequence));
    advance(&mut shard, A_WHILE);
    assert_eq!(shard.doomed(), [], "whatever time the asker names");
    assert!(hold(&mut shard, &read));
    advance(&mut shard, A_WHILE);
    assert_eq!(shard.doomed(), [1, 3].map(|sequence| stripe(sequence, BYTES).stripe));
    assert!(!hold(&mut shard, &late), "the safe point has passed it");
    advance(&mut shard, A_WHILE);
    assert_eq!((shard.doomed().len(), garbage(&shard).holds), (3, 0));
    assert!(!hold(&mut shard, &read), "a renewal tells that the hold has ended");
}

#[test]
fn a_read_outlives_its_object_by_a_day_at_most() {
    let mut shard = started();
    let read = put(&mut shard, 1);
    let renewals = |shard: &mut Shard| {
        let renew = |_: &u64| {
            advance(shard, A_WHILE);
            hold(shard, &read)
        };
        (0..200).take_while(renew).count() as u64
    };
    assert_eq!(renewals(&mut shard), 200, "the object is still there");
    put(&mut shard, 2);
    assert_eq!(renewals(&mut shard), HOLD_MS_MAX / A_WHILE - 1);
    assert_eq!(shard.doomed().len(), 1);
}

#[test]
fn holds_are_bounded() {
    let mut shard = started();
    let first = put(&mut shard, 1);
    let live = put(&mut shard, 2);
    let granted = (0..10).filter(|read| hold(&mut shard, &ReadHold { read: *read, ..first.clone() }));
    assert_eq!(granted.count(), HOLDS_MAX);
    assert!(hold(&mut shard, &first), "a renewal needs no room");
    assert!(hold(&mut shard, &live), "nor does a read of an object that is still there");
    assert_eq!(garbage(&shard).holds, HOLDS_MAX as u64);
}

#[test]
fn old_stripes_of_a_live_object_wait_only_for_earlier_reads_and_for_a_day() {
    for (began_after_ms, waits) in [(0, HOLD_MS_MAX / A_WHILE + 1), (A_WHILE / 2, 1)] {
        let mut shard = started();
        let read = put(&mut shard, 1);
        let read = ReadHold { since: read.since.after(began_after_ms), ..read };
        let owner =
            Owner { bucket: BUCKET, key: "k".into(), upload: None, part: None, ordinal: 0, offset: 0, version: None };
        let (old, body) = (vec![stripe(1, BYTES).stripe], Body::Stripes(vec![stripe(2, BYTES)]));
        shard.run(JobCommand::Repack(Repack { owner, old, size_bytes: BYTES, body, transition: None }).into());
        let is_kept = |_: &u64| {
            advance(&mut shard, A_WHILE);
            hold(&mut shard, &read) && shard.doomed().is_empty()
        };
        assert_eq!((0..200).take_while(is_kept).count() as u64, waits);
    }
}

#[test]
fn parts_are_kept_for_readers_and_go_in_bounded_steps() {
    let readable = |shard: &Shard| {
        let mut query = PartsQuery { bucket: BUCKET, key: "k".into(), upload: UploadId(1), from: 1, limit: 700 };
        loop {
            let Reply::Parts(page) = shard.query(Query::KeptParts(query.clone())) else { panic!("no page") };
            for (number, _) in page.parts {
                assert_eq!(number, query.from);
                query.from += 1;
            }
            if !page.more {
                return query.from - 1;
            }
        }
    };
    for count in [2, 2_000] {
        let mut shard = started();
        upload(&mut shard, "k", 1, count);
        let read = read_of(&object_row(shard.run(complete("k", 1, 1..=count))));
        shard.run(ObjectCommand::DeleteObject(delete("k")).into());
        shard.run(JobCommand::TakeApart.into());
        assert_eq!((readable(&shard), shard.stat().discards.is_some()), (count, count > 2), "half-way");
        take_apart(&mut shard);
        advance(&mut shard, A_WHILE);
        assert!(hold(&mut shard, &read));
        advance(&mut shard, A_WHILE);
        assert_eq!((readable(&shard), shard.doomed().len()), (count, 0));
        shard.run(JobCommand::ReleaseRead(read).into());
        assert_eq!(shard.doomed().len(), usize::from(count));
        for _ in 0..5 {
            let before = shard.rows(Family::State);
            advance(&mut shard, 2 * A_WHILE);
            assert!(before - shard.rows(Family::State) <= KEPT_ROWS_MAX);
        }
        assert_eq!(shard.rows(Family::State), started().rows(Family::State));
    }
}

#[test]
fn parked_deletes_leave_the_queue_and_still_count() {
    let mut shard = ruled();
    put(&mut shard, 1);
    put(&mut shard, 2);
    let early = shard.due_rows();
    advance(&mut shard, 0);
    assert_eq!(park(&mut shard, 7, early), Outcome::Changed(0), "no way around the safe point");
    put(&mut shard, 3);
    super::moves::learn(&mut shard, 1, &[(1, 2)]);
    super::moves::search(&mut shard);
    advance(&mut shard, 2 * A_WHILE);
    put(&mut shard, 4);
    let due = shard.due_rows();
    assert_eq!(park(&mut shard, 7, due), Outcome::Changed(2));
    assert_eq!((shard.doomed().len(), shard.stat().leftovers), (0, Some(true)));
    let waiting = parked(&shard, 7);
    park(&mut shard, 8, waiting);
    assert_eq!((garbage(&shard).parked, garbage(&shard).pending_bytes), (vec![(DiskId(8), 2)], 2 * BYTES));
    let query = StripesQuery { after: None, from: StripeId(0), to: None, groups: Vec::new() };
    let Reply::Stripes(page) = shard.query(Query::Stripes(query)) else { panic!("no page") };
    assert!(page.rows.iter().any(|row| row.stripes == [stripe(1, BYTES)]), "a census meets them");
    let rows = parked(&shard, 8).into_iter().map(|row| row.row).collect();
    shard.run(JobCommand::FinishDeletes(FinishDeletes { rows }).into());
    assert_eq!((garbage(&shard).parked, garbage(&shard).pending_bytes), (vec![], BYTES));
    assert_eq!(shard.stat().leftovers, None);
    shard.assert_counters();
}
