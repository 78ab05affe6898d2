//! Tests of the simulated drive: its faults, and the writes that survive a power cut.

use super::*;
use std::collections::BTreeSet;

const BLOCK: usize = 4096;
const NOW: Duration = Duration::ZERO;
const SECOND: Duration = Duration::from_secs(1);

impl Medium for Vec<u8> {
    fn load(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        buffer.copy_from_slice(&self[offset as usize..][..buffer.len()]);
        Ok(())
    }

    fn store(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self[offset as usize..][..data.len()].copy_from_slice(data);
        Ok(())
    }
}

fn drive(faults: &[Fault]) -> Drive<Vec<u8>> {
    let mut drive = Drive::new(vec![0; 16 * BLOCK], 16 * BLOCK as u64);
    faults.iter().for_each(|fault| drive.inject(NOW, Rule::new(*fault, SECOND)));
    drive
}

fn write(block: usize, byte: u8) -> Operation {
    Operation::Write { offset: (block * BLOCK) as u64, data: vec![byte; BLOCK] }
}

fn read(block: usize) -> Operation {
    Operation::Read { offset: (block * BLOCK) as u64, length: BLOCK }
}

fn apply<const N: usize>(drive: &mut Drive<Vec<u8>>, operations: [Operation; N]) {
    operations.into_iter().for_each(|operation| drop(drive.handle(NOW, operation).unwrap()));
}

/// The first byte of the first four blocks on the medium.
fn durable(drive: &Drive<Vec<u8>>) -> [u8; 4] {
    [0, 1, 2, 3].map(|block| drive.medium[block * BLOCK])
}

#[test]
fn after_a_cut_each_sector_is_as_flushed_or_as_written_since() {
    for seed in 0..200 {
        let (mut rng, mut drive) = (StdRng::seed_from_u64(seed), drive(&[]));
        let mut history = vec![vec![0u8]; 128];
        for byte in 1..40 {
            let (first, count) = (rng.random_range(0..100), rng.random_range(1..28));
            let data = vec![byte; count * 512];
            apply(&mut drive, [Operation::Write { offset: first as u64 * 512, data }]);
            history[first..first + count].iter_mut().for_each(|versions| versions.push(byte));
            if rng.random_bool(0.2) {
                apply(&mut drive, [Operation::Flush]);
                history.iter_mut().for_each(|versions| *versions = vec![*versions.last().unwrap()]);
            }
            let from = rng.random_range(0..100);
            let seen = drive.handle(NOW, Operation::Read { offset: from as u64 * 512, length: 28 * 512 }).unwrap();
            assert!(seen.chunks(512).zip(&history[from..]).all(|(sector, it)| sector == [*it.last().unwrap(); 512]));
        }
        drive.cut(if seed % 2 == 0 { Survivors::Sectors } else { Survivors::Blocks }, seed).unwrap();
        for (sector, versions) in drive.medium.chunks(512).zip(&history) {
            assert!(versions.iter().any(|byte| sector == [*byte; 512]), "seed {seed}");
        }
    }
}

#[test]
fn a_cut_tears_at_the_unit_that_it_was_given_and_never_the_superblock() {
    let outcomes = |survivors, block| {
        let outcome = |seed| {
            let mut drive = drive(&[]);
            apply(&mut drive, [write(block, 1)]);
            let loss = drive.cut(survivors, seed).unwrap();
            let sectors = drive.medium.iter().step_by(512).filter(|byte| **byte == 1).count();
            assert_eq!((loss.dropped, loss.kept), (u64::from(sectors == 0), u64::from(sectors == 8)));
            sectors
        };
        assert!((0..20).all(|seed| outcome(seed) == outcome(seed)));
        (0..100).map(outcome).collect::<BTreeSet<_>>()
    };
    assert_eq!(outcomes(Survivors::None, 1), [0].into());
    assert_eq!(outcomes(Survivors::All, 1), [8].into());
    assert_eq!(outcomes(Survivors::Blocks, 1), [0, 8].into());
    assert_eq!(outcomes(Survivors::Sectors, 0), [0, 8].into());
    assert!(outcomes(Survivors::Sectors, 1).is_superset(&[0, 4, 8].into()));
}

#[test]
fn a_later_write_can_survive_without_an_earlier_one() {
    let outcome = |seed| {
        let mut drive = drive(&[]);
        apply(&mut drive, [write(1, 1), write(2, 2)]);
        drive.cut(Survivors::Blocks, seed).unwrap();
        durable(&drive)
    };
    assert_eq!((0..50).map(outcome).collect::<BTreeSet<_>>().len(), 4);
}

#[test]
fn the_flush_of_an_unmount_saves_nothing_after_a_cut() {
    let mut drive = drive(&[]);
    apply(&mut drive, [write(1, 1), Operation::Flush, write(2, 2)]);
    drive.cut(Survivors::None, 0).unwrap();
    assert!([Operation::Flush, write(3, 3), read(1)].into_iter().all(|it| drive.handle(NOW, it).is_err()));
    drive.cut(Survivors::All, 0).unwrap();
    assert_eq!(durable(&drive), [0, 1, 0, 0]);
}

#[test]
fn nothing_behind_a_flush_that_did_not_happen_survives() {
    for (survivors, expected) in [(Survivors::All, [0, 1, 0, 0]), (Survivors::None, [0; 4])] {
        let mut drive = drive(&[]);
        drive.begin_to_fail(NOW);
        apply(&mut drive, [write(1, 1), Operation::Flush, write(2, 2), Operation::Flush, write(3, 3)]);
        drive.cut(survivors, 0).unwrap();
        assert_eq!(durable(&drive), expected);
    }
}

#[test]
fn a_drive_does_not_wait_for_its_cut_for_ever() {
    let mut drive = drive(&[]);
    drive.begin_to_fail(NOW);
    assert!(drive.handle(FAILING_MAX, Operation::Flush).is_err());
}

#[test]
fn errors_hit_their_own_kind_of_request_until_they_expire() {
    let table = [
        (Fault::ReadError, [true, false, false]),
        (Fault::WriteError, [false, true, false]),
        (Fault::FlushError, [false, false, true]),
        (Fault::Dead, [true; 3]),
    ];
    for (fault, expected) in table {
        let mut drive = drive(&[fault]);
        let mut fails = |now| [read(1), write(1, 1), Operation::Flush].map(|it| drive.handle(now, it).is_err());
        assert_eq!((fails(NOW), fails(SECOND)), (expected, [false; 3]), "{fault:?}");
        assert_eq!(drive.counters().errors as usize, expected.iter().filter(|failed| **failed).count());
    }
}

#[test]
fn lies_succeed_and_leave_something_else_on_the_medium() {
    let table = [
        (Fault::LyingFlush, [0; 4]),
        (Fault::LostWrite, [0; 4]),
        (Fault::MisdirectedWrite(16), [0, 0, 0, 1]),
        (Fault::MisdirectedWrite(i64::MIN), [1, 0, 0, 0]),
        (Fault::TornWrite, [0, 1, 0, 0]),
    ];
    for (fault, expected) in table {
        let mut drive = drive(&[fault]);
        apply(&mut drive, [write(1, 1), Operation::Flush]);
        assert_eq!(
            (durable(&drive), drive.medium[2 * BLOCK - 1], drive.counters().lies),
            (expected, 0, 1),
            "{fault:?}"
        );
    }
}

#[test]
fn wrong_reads_leave_the_medium_as_it_is() {
    let mut shifted = drive(&[Fault::MisdirectedRead(i64::MAX)]);
    apply(&mut shifted, [write(15, 9)]);
    assert_eq!(shifted.handle(NOW, read(1)).unwrap(), [9; BLOCK]);
    let mut flipping = drive(&[Fault::CorruptRead]);
    let mut ones = |now| flipping.handle(now, read(1)).unwrap().iter().map(|byte| byte.count_ones()).sum::<u32>();
    assert_eq!((ones(NOW), ones(SECOND)), (1, 0));
}

#[test]
fn a_rule_keeps_to_its_regions_its_count_and_its_probability() {
    let failures = |rule: Rule, blocks: &[usize]| {
        let mut drive = drive(&[]);
        drive.inject(NOW, rule);
        blocks.iter().map(|block| drive.handle(NOW, read(*block)).is_err()).collect::<Vec<_>>()
    };
    let rule = Rule::new(Fault::ReadError, SECOND);
    let regions = Some(vec![8191..8192, 12288..12289]);
    assert_eq!(failures(Rule { regions, ..rule.clone() }, &[0, 1, 2, 3]), [false, true, false, true]);
    assert_eq!(failures(Rule { hits_max: 2, ..rule.clone() }, &[0; 3]), [true, true, false]);
    let sometimes = |seed| failures(Rule { probability: 0.25, seed, ..rule.clone() }, &[0; 1000]);
    assert!((180..320).contains(&sometimes(1).iter().filter(|failed| **failed).count()));
    assert!(sometimes(1) == sometimes(1) && sometimes(1) != sometimes(2));
}

#[test]
fn delays_add_up_and_end() {
    let mut drive = drive(&[Fault::Slow(SECOND), Fault::SlowFlush(SECOND * 2)]);
    assert_eq!([read(1), Operation::Flush].map(|it| drive.delay(NOW, &it)), [SECOND, SECOND * 3]);
    assert_eq!(drive.delay(SECOND, &Operation::Flush), Duration::ZERO);
}

#[test]
fn a_full_cache_writes_its_oldest_data_first() {
    let mut drive = drive(&[]);
    apply(&mut drive, [write(1, 1), write(2, 2)]);
    (1..CACHE_BYTES_MAX / BLOCK).for_each(|_| apply(&mut drive, [write(3, 3)]));
    assert_eq!((durable(&drive), drive.cache_bytes), ([0, 1, 0, 0], CACHE_BYTES_MAX));
}
