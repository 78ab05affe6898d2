//! Tests of the table that a clean stop leaves: a quick start finds what a full one does, and trusts no stale table.

use crate::format::hex;
use crate::golden;
use crate::harness::{formatted, options, payload};
use plinth_journal::sim::SimOp;
use plinth_journal::*;
use std::time::{Duration, Instant};

/// Where the table begins: after the first copy of the superblock.
const TABLE_OFFSET: u64 = 4096;

fn settle(journal: &mut Journal, disk: &mut SimDisk) {
    let (now, mut completions) = (Instant::now() + Duration::from_secs(60), Vec::new());
    while !journal.is_idle() {
        while let Some(operation) = journal.poll_disk(now) {
            disk.submit(operation);
        }
        disk.reap(Some(Duration::ZERO), &mut completions);
        completions.drain(..).for_each(|completion| journal.handle_completion(now, completion));
    }
}

/// Mounts a disk, appends records over several segments, and stops.
fn used(disk: SimDisk, records: usize, leaves_table: bool) -> SimDisk {
    let options = JournalOptions { leaves_table, ..options() };
    let (mut journal, mut disk) = Recovery::start(disk, None).unwrap().resume(Instant::now(), options).unwrap();
    for _ in 0..records {
        journal
            .append(Append { stream: Stream::Main, kind: 17, body: b"b", payload: payload(5, 1), reserve: false })
            .unwrap();
        settle(&mut journal, &mut disk);
    }
    journal.stop();
    settle(&mut journal, &mut disk);
    disk.crash_with(&[]);
    disk
}

fn records(recovery: Result<Recovery<SimDisk>, JournalError>) -> Vec<(Position, Generation)> {
    recovery.unwrap().map(|record| (record.position, record.generation)).collect()
}

/// Returns how many reads a start needs: the first that may fail without any effect.
fn reads(disk: &SimDisk, start: fn(SimDisk, Option<DiskIdentity>) -> Result<Recovery<SimDisk>, JournalError>) -> u64 {
    let is_spared = |nth: &u64| {
        let mut disk = disk.clone();
        (*nth..nth + 3).for_each(|nth| disk.fail_at(SimOp::Read, nth));
        let Ok(mut recovery) = start(disk, None) else { return false };
        // The planned failures, one for each attempt, are still to come.
        let place = Position { segment: SegmentIndex(0), offset: 0 };
        recovery.read_blocks(&[(place, 4096)])[0].is_err()
    };
    (0..).find(is_spared).unwrap()
}

#[test]
fn a_quick_start_finds_the_same_records_with_fewer_reads() {
    let disk = used(formatted(1), 24, true);
    assert_eq!(records(Recovery::start_quickly(disk.clone(), None)), records(Recovery::start(disk.clone(), None)));
    assert!(reads(&disk, Recovery::start_quickly) < reads(&disk, Recovery::start));
    golden::assert_golden(
        "journal_stop_table.hex",
        &hex("table", &disk.durable_bytes(Area::Super, TABLE_OFFSET, 4096)),
    );
}

#[test]
fn a_table_that_is_stale_or_damaged_is_passed_over() {
    // As after a version that knows no table.
    let stale = used(used(formatted(1), 12, true), 12, false);
    assert_eq!(records(Recovery::start_quickly(stale, None)).len(), 24);
    let disk = used(formatted(1), 24, true);
    for byte in 0..96 {
        let mut damaged = disk.clone();
        damaged.rot(Area::Super, TABLE_OFFSET + byte, 0);
        assert_eq!(records(Recovery::start_quickly(damaged, None)).len(), 24, "byte {byte}");
    }
}
