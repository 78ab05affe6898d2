//! Tests of damage records of stripes, and the marks of damaged disks.

use super::system::map;
use super::*;
use plinth_protocol::cluster::map::{DiskMark, State};
use plinth_protocol::repair::damage::{BadFragment, MarkDisk, RecordDamage, bits_of};
use plinth_protocol::repair::{MarkMissing, RepairsQuery};
use plinth_protocol::stripe::Owner;

const BYTES: u64 = 60_000;

fn owner(key: &str) -> Owner {
    Owner { bucket: BUCKET, key: key.into(), upload: None, part: None, ordinal: 0, offset: 0, version: None }
}

fn put(shard: &mut Replica<MemoryStore>, key: &str, stripe: &StripeRef) {
    let outcome = shard.run(Command::Object(ObjectCommand::PutObject(put_stripes(key, vec![stripe.clone()]))));
    assert!(matches!(outcome, Outcome::Object(_)), "{outcome:?}");
    shard.assert_counters();
}

/// Returns whether the record has changed.
fn record(shard: &mut Replica<MemoryStore>, key: &str, stripe: &StripeRef, bad: &[u8], unknown: u32) -> bool {
    let bad = bad.iter().map(|index| BadFragment { index: *index, disk: DiskId(u128::from(*index)) }).collect();
    let found = RecordDamage { owner: owner(key), stripe: stripe.clone(), bad, unknown };
    let outcome = shard.run(Command::Job(JobCommand::RecordDamage(found)));
    shard.assert_counters();
    outcome == Outcome::Changed(1)
}

/// Returns each recorded key with the bits of its bad fragments, and how many stripes count as lost.
fn recorded(shard: &Replica<MemoryStore>) -> (Vec<(String, u32)>, u64) {
    let (mut found, mut after) = (Vec::new(), None);
    loop {
        let Reply::Stripes(page) = shard.query(Query::DamagedStripes(after)) else { panic!("not a page") };
        assert!(page.rows.iter().all(|row| row.stripes[0].stripe == row.damage[0].stripe));
        found.extend(page.rows.into_iter().map(|row| (row.key, bits_of(&row.damage[0].bad))));
        after = page.next;
        if after.is_none() {
            return (found, shard.stat().damaged_lost.unwrap_or(0));
        }
    }
}

#[test]
fn damage_beyond_the_code_is_recorded_and_goes_with_its_object() {
    let mut shard = shard();
    for number in 1..=5 {
        put(&mut shard, &format!("k{number}"), &stripe(number, BYTES));
        assert!(record(&mut shard, &format!("k{number}"), &stripe(number, BYTES), &[0, 3, 4], 0));
    }
    assert!(!record(&mut shard, "k1", &stripe(1, BYTES), &[0, 3, 4], 0), "it is recorded already");
    assert!(!record(&mut shard, "other", &stripe(1, BYTES), &[0], 0), "no row refers to the stripe there");
    assert_eq!(recorded(&shard), ((1..=5).map(|number| (format!("k{number}"), 0b11001)).collect(), 5));
    for number in 1..=5 {
        put(&mut shard, &format!("k{number}"), &stripe(10 + number, BYTES));
    }
    assert_eq!((recorded(&shard), shard.stat().damaged), ((vec![], 0), None));
}

#[test]
fn a_record_keeps_what_silent_disks_had_and_drops_what_is_back() {
    let (mut shard, stripe) = (shard(), stripe(1, BYTES));
    put(&mut shard, "k", &stripe);
    record(&mut shard, "k", &stripe, &[0, 3], 0);
    record(&mut shard, "k", &stripe, &[4], 0b1001);
    assert_eq!(recorded(&shard), (vec![("k".into(), 0b11001)], 1));
    record(&mut shard, "k", &stripe, &[4], 0b1);
    assert_eq!(recorded(&shard), (vec![("k".into(), 0b10001)], 0));
    record(&mut shard, "k", &stripe, &[], 0);
    assert_eq!(recorded(&shard), (vec![], 0));
}

#[test]
fn repair_takes_damaged_stripes_first_and_clears_what_it_writes() {
    let (mut shard, seen) = (shard(), stripe(1, BYTES));
    put(&mut shard, "k", &seen);
    record(&mut shard, "k", &seen, &[0, 3], 0);
    shard.run(Command::Job(JobCommand::MarkMissing(MarkMissing { owner: owner("k"), stripe: seen.clone(), index: 0 })));
    assert!(!record(&mut shard, "k", &seen, &[0, 3, 4], 0), "the row has changed since the disks were asked");
    let exposed = RepairsQuery { before: HybridTime(u64::MAX), after: None, spare: 0, parked: [].into() };
    assert!(matches!(shard.query(Query::Repairs(exposed)), Reply::Repairs(page) if page.stripes.len() == 1));
    let filled = FilledIn { owner: owner("k"), stripe: seen.stripe, fragments: 1, generation: Some(seen.generation) };
    shard.run(Command::Job(JobCommand::FillIn(filled)));
    shard.assert_counters();
    assert_eq!(recorded(&shard), (vec![("k".into(), 0b1000)], 0));
}

#[test]
fn a_failing_disk_is_emptied_and_then_is_dead_not_retired() {
    let mut system = super::states::system(11, 7);
    let mark = |disk, mark, node| -> Command {
        let (disk, node) = (DiskId(disk), Some(NodeId(node)));
        ClusterCommand::MarkDisk(MarkDisk { disk, mark, is_set: true, node, reason: "rot".into() }).into()
    };
    assert_refused(system.run(mark(7, DiskMark::Failing, 2)), RefusalKind::NoSuchDisk);
    system.run(mark(7, DiskMark::Failing, 1));
    system.run(mark(7, DiskMark::Damaged, 1));
    system.run(ClusterCommand::HintDisk(DiskHint { node: NodeId(2), disk: DiskId(7), fails: true }).into());
    system.now_ms += 60_000;
    system.run(ClusterCommand::EndEjection(DiskId(7)).into());
    let disk = map(&system).disk(DiskId(7)).unwrap().clone();
    assert_eq!((disk.marks, disk.leaving), (vec![DiskMark::Damaged, DiskMark::Failing], true));
    assert_eq!(system.run(ClusterCommand::EndMoves(map(&system).slot_moves()).into()), Outcome::Done);
    let disk = map(&system).disk(DiskId(7)).unwrap().clone();
    assert_eq!((disk.state, disk.leaving), (State::Failed, false));
}
