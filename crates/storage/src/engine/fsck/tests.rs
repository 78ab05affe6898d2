//! Tests that `fsck` reports each kind of damage, and reports nothing on an intact disk after any crash.

use super::*;
use plinth_journal::superblock::COPY_OFFSETS;
use plinth_journal::{Area, SegmentIndex, SimDisk};
use sim::{Content, Sim, small_options};

#[path = "../../../tests/sim/mod.rs"]
mod sim;

/// A disk with a checkpoint, fragments before and after it, deleted ones, and segments that were recycled.
fn disk_in_use() -> (Sim, Vec<Content>) {
    let mut sim = Sim::new(1, 1 << 20, 48, small_options());
    let contents: Vec<Content> = (0..60).map(|stripe| Content::new(stripe, 70_000)).collect();
    contents.iter().for_each(|content| sim.put_now(content).expect("there is room"));
    let deleted: Vec<FragmentId> = contents[..20].iter().map(Content::id).collect();
    sim.delete_now(&deleted).expect("they are there");
    sim.checkpoint();
    let late: Vec<Content> = (60..70).map(|stripe| Content::new(stripe, 9_000)).collect();
    late.iter().for_each(|content| sim.put_now(content).expect("there is room"));
    sim.settle();
    (sim, contents[20..].iter().chain(&late).copied().collect())
}

fn check(disk: &SimDisk) -> DiskCheck {
    check_disk(disk.clone()).expect("the disk can be read")
}

fn place(sim: &Sim, content: &Content) -> Place {
    sim.engine.entry(content.id()).expect("the fragment is stored").place
}

/// Flips a bit, and returns the only problem that there is then.
fn only_problem(disk: &SimDisk, area: Area, offset: u64) -> DiskProblem {
    let mut disk = disk.clone();
    disk.rot(area, offset, 3);
    let check = check(&disk);
    assert_eq!((check.problem_count, check.is_sound()), (1, false), "{area:?}+{offset}: {:?}", check.problems);
    check.problems.into_iter().next().expect("it is counted")
}

#[test]
fn a_sound_disk_is_counted_and_nothing_is_wrong() {
    let (sim, contents) = disk_in_use();
    let check = check(&sim.disk);
    assert_eq!(check.problems, []);
    assert_eq!((check.whole, check.damaged, check.identity), (contents.len() as u64, 0, sim::IDENTITY));
    assert!(check.tombstones > 0 && check.mounts == 1 && check.unowned == check.whole);
    let mut expected: Vec<FragmentId> = contents.iter().map(Content::id).collect();
    expected.sort();
    let listed: Vec<FragmentId> = check.fragments().map(|(entry, _)| entry.fragment).collect();
    assert_eq!(listed, expected);
    assert!(check.fragments().all(|(_, is_whole)| is_whole));
}

#[test]
fn a_flipped_bit_of_a_fragment_is_named_with_stripe_and_offset() {
    let (sim, contents) = disk_in_use();
    for content in [&contents[0], contents.last().unwrap()] {
        let place = place(&sim, content);
        let (start, area) = (place.position(), Area::Segment(SegmentIndex(place.segment)));
        let record = u64::from(start.offset);
        let frames = record + place.head_bytes() as u64;
        let last = (place.payload_bytes() - 1) / FRAME_BYTES;
        for (offset, position) in [
            (frames + 77, at_frame(place, 0)),
            (frames + (last * FRAME_BYTES) as u64 + 1, at_frame(place, last as u16)),
        ] {
            let found = only_problem(&sim.disk, area, offset);
            assert_eq!((found.part, found.fragment), (DiskPart::Fragment, Some(content.id())), "{found:?}");
            assert_eq!(found.position, Some(position), "{found:?}");
        }
    }
}

#[test]
fn a_damaged_description_is_known_from_the_checkpoint_only() {
    let (sim, contents) = disk_in_use();
    let damage = |content: &Content| {
        let place = place(&sim, content);
        let description = u64::from(place.offset()) + HEAD_BYTES as u64 + 5;
        only_problem(&sim.disk, Area::Segment(SegmentIndex(place.segment)), description)
    };
    let (old, new) = (damage(&contents[0]), damage(contents.last().unwrap()));
    assert_eq!((old.part, old.fragment), (DiskPart::Fragment, Some(contents[0].id())), "{old:?}");
    assert_eq!((new.part, new.fragment), (DiskPart::Journal, None), "nobody knows whose it was: {new:?}");
}

#[test]
fn a_fragment_whose_record_head_is_gone_is_known_from_the_checkpoint() {
    let (mut sim, contents) = disk_in_use();
    let place = place(&sim, &contents[0]);
    sim.disk.rot(Area::Segment(SegmentIndex(place.segment)), u64::from(place.offset()) + 13, 3);
    let check = check(&sim.disk);
    let found = check.problems.iter().find(|problem| problem.part == DiskPart::Fragment).expect("it is named");
    assert_eq!((found.fragment, found.position), (Some(contents[0].id()), Some(place.position())));
    assert!(check.problems.iter().any(|problem| problem.part == DiskPart::Journal), "{:?}", check.problems);
    assert_eq!((check.damaged, check.whole), (1, contents.len() as u64 - 1));
}

#[test]
fn copies_of_the_superblock_and_heads_of_segments_are_named() {
    let (sim, contents) = disk_in_use();
    for (copy, offset) in COPY_OFFSETS.into_iter().enumerate() {
        let found = only_problem(&sim.disk, Area::Super, offset + 90);
        assert_eq!(found.part, DiskPart::Superblock);
        assert!(found.text.contains(&format!("copy {} of 4", copy + 1)), "{}", found.text);
    }
    let segment = place(&sim, &contents[0]).segment;
    for (head, offset) in [(1, 40), (2, (1 << 20) - 4096 + 40)] {
        let found = only_problem(&sim.disk, Area::Segment(SegmentIndex(segment)), offset);
        let expected = format!("head {head} of 2 of segment {}", SegmentIndex(segment));
        assert!(found.part == DiskPart::Journal && found.text.contains(&expected), "{found:?}");
    }
}

#[test]
fn a_damaged_checkpoint_is_named_and_the_fragments_are_found_without_it() {
    let (sim, contents) = disk_in_use();
    let recovery = Recovery::start(sim.disk.clone(), None).unwrap();
    let note = &recovery.checkpoint().expect("one was written").note;
    let root = crate::checkpoint::decode_note(note).unwrap();
    let mut disk = sim.disk.clone();
    disk.rot(Area::Segment(SegmentIndex(root.segment)), u64::from(root.offset()) + HEAD_BYTES as u64 + 2, 3);
    let check = check(&disk);
    assert!(check.problems.iter().any(|problem| problem.part == DiskPart::Index), "{:?}", check.problems);
    assert_eq!((check.whole, check.damaged), (contents.len() as u64, 0));
}

#[test]
fn an_index_that_contradicts_the_log_is_told() {
    let (sim, contents) = disk_in_use();
    let mut check = check(&sim.disk);
    let entry = check.index.remove(contents[3].id()).expect("it is there");
    let mut scanned = Index::default();
    for entry in check.index.iter_after(None).chain([entry]) {
        scanned.insert(entry);
    }
    scanned.remove(contents[5].id());
    check.compare_index(&scanned);
    let told: Vec<_> = check.problems.iter().map(|problem| (problem.part, problem.fragment)).collect();
    assert_eq!(told, [3, 5].map(|number: usize| (DiskPart::Index, Some(contents[number].id()))));
}

#[test]
fn whatever_crashes_leave_behind_is_no_damage() {
    // Each sequence ends with a check of what a power cut leaves.
    let sequences = if cfg!(debug_assertions) { 150 } else { 1_000 };
    sim::model::run_sequences(sequences, 0xf5c4).unwrap_or_else(|failure| panic!("{failure}"));
}
