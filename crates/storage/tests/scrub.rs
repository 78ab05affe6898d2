//! Tests of the scrub: stored fragments are verified on time, and damaged ones are found, reported and replaced.

use crate::sim::{Content, Sim, small_options};
use bytes::Bytes;
use plinth_journal::sim::{SimFaults, SimOp};
use plinth_journal::{Area, HEAD_BYTES, SegmentIndex};
use plinth_storage::{DiskStatsSnapshot, EngineOptions};
use plinth_wire::storage::{DAMAGED_FRAGMENTS_MAX, DamagedFragment, DamagedPage, IoClass, ListDamaged};
use plinth_wire::storage::{StorageAction, StorageReply};
use plinth_wire::{FailureKind, FragmentId};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn sim_with(scrub_every: Duration) -> Sim {
    Sim::new(1, 1 << 20, 48, EngineOptions { scrub_every, ..small_options() })
}

fn fill(sim: &mut Sim, contents: impl Iterator<Item = Content>) -> Vec<Content> {
    let contents: Vec<Content> = contents.collect();
    contents.iter().for_each(|content| sim.put_now(content).expect("there is room"));
    sim.settle();
    contents
}

fn stats(sim: &Sim) -> DiskStatsSnapshot {
    sim.engine.stats().snapshot()
}

/// Flips a bit of a stored record, `offset` bytes after its beginning.
fn rot(sim: &mut Sim, content: &Content, offset: u64) {
    let place = sim.engine.entry(content.id()).expect("the fragment is stored").place;
    sim.disk.rot(Area::Segment(SegmentIndex(place.segment)), u64::from(place.block) * 4096 + offset, 3);
}

/// Lets time pass as the disk's thread does: it sleeps until something is due. Returns how often it woke up.
fn pass(sim: &mut Sim, time: Duration) -> u64 {
    let (end, mut turns) = (sim.now + time, 0);
    while sim.now < end {
        sim.turn();
        turns += 1;
        let idle = sim.engine.in_flight() == 0;
        match sim.engine.deadline() {
            Some(due) if idle => sim.now = sim.now.max(due.min(end)),
            None if idle => sim.now = end,
            _ => {}
        }
    }
    turns
}

#[test]
fn rot_in_every_part_of_a_record_is_found_on_time() {
    let mut sim = sim_with(Duration::from_secs(10));
    let contents = fill(&mut sim, (0..40).map(|stripe| Content::new(stripe, 150_000)));
    // The record's head, the fragment's header, the first frame, a trailer, the last frame.
    let offsets = [13, HEAD_BYTES as u64 + 5, 4096 + 77, 4096 + 65_530, 4096 + 150_000];
    for (content, offset) in contents.iter().zip(offsets) {
        rot(&mut sim, content, offset);
    }
    pass(&mut sim, Duration::from_secs(11));
    let found = stats(&sim);
    assert_eq!((found.scrub_corruptions, found.errors_checksum, sim.engine.stat().quarantined), (5, 5, 5));
    for (number, content) in contents.iter().enumerate() {
        assert_eq!(sim.engine.entry(content.id()).unwrap().quarantined, number < offsets.len(), "{number}");
    }
    // Known damage is not found again; a whole copy takes its place.
    contents[..5].iter().for_each(|content| sim.put_now(content).expect("a whole copy is taken"));
    assert_eq!(sim.engine.stat().quarantined, 0);
    pass(&mut sim, Duration::from_secs(11));
    assert_eq!((stats(&sim).scrub_corruptions, sim.engine.stat().quarantined), (5, 0));
}

#[test]
fn a_round_takes_three_weeks_at_a_steady_rate_and_the_disk_sleeps_in_between() {
    let mut sim = Sim::new(1, 1 << 20, 48, small_options());
    fill(&mut sim, (0..1_200).map(|stripe| Content::new(stripe, 9_000)));
    let used = sim.engine.stat().used_bytes;
    let mut before = 0;
    for week in 1..=3 {
        let turns = pass(&mut sim, 7 * DAY);
        let verified = stats(&sim).scrub_verified_bytes;
        let percent = (verified - before) * 100 / used;
        assert!((33..=40).contains(&percent), "{percent} % in week {week}");
        assert!(turns < 5_000, "{turns} turns for some 450 fragments in week {week}");
        before = verified;
    }
    assert!(before >= used, "{before} bytes of {used}");
    pass(&mut sim, 40 * DAY);
    let oldest = Duration::from_secs(stats(&sim).scrub_oldest_unverified_seconds);
    assert!(18 * DAY < oldest && oldest < 21 * DAY, "{oldest:?} between two rounds");
}

#[test]
fn an_empty_disk_sleeps_and_has_nothing_unverified() {
    let mut sim = Sim::new(1, 1 << 20, 48, small_options());
    let turns = pass(&mut sim, 30 * DAY);
    assert!(turns < 3_000, "{turns} turns");
    assert!(stats(&sim).scrub_oldest_unverified_seconds <= 3_600);
}

#[test]
fn a_disk_that_restarts_all_the_time_gets_round_as_well() {
    let mut sim = sim_with(Duration::from_secs(100));
    let contents = fill(&mut sim, (0..300).map(|stripe| Content::new(stripe, 9_000)));
    sim.checkpoint();
    contents.iter().for_each(|content| rot(&mut sim, content, 4096 + 77));
    let found =
        |sim: &Sim| contents.iter().filter(|content| sim.engine.entry(content.id()).unwrap().quarantined).count();
    for _ in 0..50 {
        pass(&mut sim, Duration::from_secs(6));
        sim = sim.restart();
        assert!(sim.report.damage.is_empty(), "the start has not looked at them: {:?}", sim.report.damage);
    }
    assert_eq!(found(&sim), contents.len());
}

#[test]
fn moved_replaced_and_deleted_fragments_are_not_taken_for_damaged() {
    // A record is due in every turn, so that all that happens to it happens while it is read.
    let mut sim =
        Sim::new(1, 64 << 10, 48, EngineOptions { scrub_every: Duration::from_millis(60), ..small_options() });
    let content = |stripe| Content::new(stripe, 9_000);
    for stripe in 0..2_000 {
        let put = sim.put(&content(stripe));
        sim.wait(put).unwrap();
        if stripe >= 60 {
            // Two of three go at once, so that the others have to be moved.
            let old = if stripe % 3 == 0 { stripe - 60 } else { stripe - 21 };
            let delete = sim.delete(&[content(old).id()]);
            sim.wait(delete).unwrap();
        }
    }
    let stats = stats(&sim);
    assert!(stats.moved_bytes > 1 << 20 && stats.scrub_verified_bytes > 8 << 20, "{stats:?}");
    assert_eq!((stats.scrub_corruptions, sim.engine.stat().quarantined), (0, 0));
}

#[test]
fn a_fragment_that_cannot_be_read_counts_as_damaged_but_a_disk_that_is_away_for_a_while_does_not() {
    let mut sim = sim_with(Duration::from_secs(3600));
    let contents = fill(&mut sim, (0..100).map(|stripe| Content::new(stripe, 9_000)));
    sim.disk.fail_at(SimOp::Read, 0);
    pass(&mut sim, Duration::from_secs(120));
    assert_eq!((stats(&sim).errors_eio, stats(&sim).scrub_corruptions), (1, 0), "read again at once");
    let fail = |sim: &mut Sim, read_error| sim.disk.set_faults(SimFaults { read_error, ..SimFaults::default() });
    fail(&mut sim, 1_000_000);
    pass(&mut sim, Duration::from_secs(50));
    fail(&mut sim, 0);
    pass(&mut sim, Duration::from_secs(3600));
    assert_eq!(stats(&sim).scrub_corruptions, 0, "read again after a while");
    fail(&mut sim, 1_000_000);
    pass(&mut sim, Duration::from_secs(600));
    fail(&mut sim, 0);
    let lost = sim.engine.stat().quarantined;
    assert!((2..=10).contains(&lost), "{lost} fragments in ten minutes");
    assert_eq!(stats(&sim).scrub_corruptions, lost);
    assert!(contents.iter().filter(|content| sim.read_now(content.id()).is_ok()).count() >= 90);
}

#[test]
fn a_fenced_disk_is_not_scrubbed() {
    let mut sim = sim_with(Duration::from_secs(10));
    let contents = fill(&mut sim, (0..40).map(|stripe| Content::new(stripe, 9_000)));
    sim.disk.fail_at(SimOp::Write, 0);
    sim.put_now(&Content::new(99, 9_000)).unwrap_err();
    sim.turns(10);
    let before = stats(&sim).scrub_verified_bytes;
    pass(&mut sim, Duration::from_secs(60));
    assert_eq!(stats(&sim).scrub_verified_bytes, before);
    assert!(sim.read_now(contents[0].id()).is_ok());
}

#[test]
fn requests_come_first_but_do_not_stop_the_scrub() {
    let mut sim = Sim::new(1, 8 << 20, 48, EngineOptions { scrub_every: Duration::from_secs(1), ..small_options() });
    let contents = fill(&mut sim, (0..60).map(|stripe| Content::new(stripe, 900_000)));
    let before = stats(&sim).scrub_verified_bytes;
    // More is asked in every turn than one begins.
    for turn in 0..2_000 {
        for number in 0..6 {
            sim.read(contents[(turn * 7 + number) % 60].id());
        }
        sim.turn();
        sim.mailbox.answers.borrow_mut().clear();
    }
    let records = (stats(&sim).scrub_verified_bytes - before) / 900_000;
    assert!((5..=9).contains(&records), "{records} records in two busy seconds, four a second at most");
}

fn damaged(sim: &mut Sim, after: Option<FragmentId>, limit: u32) -> Result<DamagedPage, FailureKind> {
    let list = StorageAction::Damaged(ListDamaged { after, limit });
    let number = sim.ask_as(IoClass::Repair, list, Bytes::new());
    match sim.wait(number) {
        Ok((StorageReply::Damaged(page), _)) => Ok(page),
        Ok(other) => panic!("a list of damage is answered as {other:?}"),
        Err(failure) => Err(failure.kind),
    }
}

#[test]
fn damaged_fragments_are_listed_with_the_headers_that_are_whole() {
    let mut sim = sim_with(Duration::from_secs(10));
    let contents = fill(&mut sim, (0..40).map(|stripe| Content::new(stripe, 9_000)));
    assert_eq!(damaged(&mut sim, None, 2), Ok(DamagedPage { fragments: vec![], more: false }));
    rot(&mut sim, &contents[3], 4096 + 77);
    rot(&mut sim, &contents[8], HEAD_BYTES as u64 + 5);
    rot(&mut sim, &contents[11], 4096 + 77);
    pass(&mut sim, Duration::from_secs(11));
    let mut expected = [3, 8, 11].map(|number| DamagedFragment {
        fragment: contents[number].id(),
        header: (number != 8).then(|| contents[number].header()),
    });
    expected.sort_by_key(|damaged| damaged.fragment);
    let first = damaged(&mut sim, None, 2).unwrap();
    assert_eq!((&first.fragments[..], first.more), (&expected[..2], true));
    let rest = damaged(&mut sim, Some(expected[1].fragment), 2).unwrap();
    assert_eq!((&rest.fragments[..], rest.more), (&expected[2..], false));
    for limit in [0, DAMAGED_FRAGMENTS_MAX + 1] {
        assert_eq!(damaged(&mut sim, None, limit), Err(FailureKind::Invalid));
    }
}

/// Has so many bytes verified; returns whether that is under way, and how many damaged fragments were found so far.
fn verify(sim: &mut Sim, bytes: u64) -> (bool, u64) {
    let number = sim.ask_as(IoClass::Background, StorageAction::Verify(bytes), Bytes::new());
    match sim.wait(number) {
        Ok((StorageReply::Verification(verification), _)) => (verification.is_running, verification.found),
        other => panic!("a verification is answered as {other:?}"),
    }
}

#[test]
fn a_burst_of_damage_has_the_whole_disk_verified_at_once_and_single_rot_has_not() {
    for (read, found) in [(3, 3), (4, 20)] {
        let mut sim = sim_with(21 * DAY);
        let contents = fill(&mut sim, (0..60).map(|stripe| Content::new(stripe, 9_000)));
        contents.iter().step_by(3).for_each(|content| rot(&mut sim, content, 4096 + 77));
        for content in contents.iter().step_by(3).take(read) {
            let number = sim.read(content.id());
            assert_eq!(sim.wait(number).unwrap_err().kind, FailureKind::Corrupt);
        }
        pass(&mut sim, Duration::from_secs(5));
        assert_eq!(verify(&mut sim, 0), (false, found));
        assert!(stats(&sim).scrub_verified_bytes <= stats(&sim).used_bytes, "one round is enough");
    }
}

#[test]
fn a_sample_is_as_large_as_was_asked_and_finds_a_disk_that_has_lost_everything() {
    let mut sim = sim_with(21 * DAY);
    let contents = fill(&mut sim, (0..60).map(|stripe| Content::new(stripe, 9_000)));
    let each = stats(&sim).used_bytes / 60;
    assert_eq!(verify(&mut sim, 5 * each), (true, 0));
    pass(&mut sim, Duration::from_secs(5));
    assert_eq!(verify(&mut sim, 0), (false, 0));
    assert!((5..=6).contains(&(stats(&sim).scrub_verified_bytes / each)));
    contents.iter().for_each(|content| rot(&mut sim, content, 4096 + 77));
    verify(&mut sim, 5 * each);
    pass(&mut sim, Duration::from_secs(5));
    assert_eq!(verify(&mut sim, 0), (false, 60));
}

#[test]
fn rot_in_a_superblock_is_repaired_within_a_day() {
    let mut sim = Sim::new(1, 1 << 20, 48, small_options());
    for (count, offset) in (1..).zip(plinth_journal::superblock::COPY_OFFSETS) {
        let whole = sim.disk.durable_bytes(Area::Super, offset, 4096);
        sim.disk.rot(Area::Super, offset + 100, 3);
        pass(&mut sim, DAY);
        sim.turns(20);
        assert_eq!((stats(&sim).superblocks_damaged, stats(&sim).superblocks_repaired), (count, count));
        assert!(sim.disk.durable_bytes(Area::Super, offset, 4096) == whole);
    }
}
