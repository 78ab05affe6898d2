//! Tests of a real disk under the lowest limit of open files.

use super::*;
use crate::blocking::Blocking;
use std::fs::TryLockError;

const SEGMENTS: u32 = 40;
const BLOCK: usize = 4096;

fn area(number: u32) -> Area {
    Area::Segment(SegmentIndex(number))
}

fn block(byte: u8) -> Bytes {
    let mut block = AlignedBuf::zeroed(BLOCK);
    block.fill(byte);
    block.freeze()
}

fn read(number: u32) -> Action {
    Action::Read { area: area(number), offset: 0, buffer: AlignedBuf::zeroed(BLOCK) }
}

fn write(number: u32, durable: bool) -> Action {
    Action::Write { area: area(number), offset: 0, parts: vec![block(number as u8)], durable }
}

/// Returns a disk whose segments each begin with a block of their number. The first ones are closed.
fn filled(folder: &Path) -> Blocking<UringDisk> {
    let mut io = Blocking { disk: UringDisk::over(Folder::create(folder, 0).unwrap()).unwrap() };
    for number in 0..SEGMENTS {
        io.create(SegmentIndex(number), 2 * BLOCK as u64, Fill::Allocated).unwrap();
        assert!(io.run_all(vec![write(number, true)])[0].is_ok());
    }
    io
}

fn file_of(folder: &Path, number: u32) -> std::path::PathBuf {
    folder.join(format!("{number:08}.seg"))
}

fn locked_count(folder: &Path) -> usize {
    let is_locked = |number: &u32| {
        matches!(File::open(file_of(folder, *number)).unwrap().try_lock(), Err(TryLockError::WouldBlock))
    };
    (0..SEGMENTS).filter(is_locked).count()
}

#[test]
fn more_segments_than_may_be_open_are_written_synced_and_read_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let mut io = filled(folder.path());
    io.write_all((0..SEGMENTS).map(|number| (area(number), 0, block(100 + number as u8))).collect()).unwrap();
    assert_eq!(locked_count(folder.path()), 8 + 4, "those that wait for a sync, and the disk's share");
    io.sync_all(&(0..SEGMENTS).map(area).collect::<Vec<_>>()).unwrap();
    for (number, done) in io.run_all((0..SEGMENTS).map(read).collect()).into_iter().enumerate() {
        assert!(matches!(done, Ok(Done::Read(bytes)) if bytes[..] == block(100 + number as u8)[..]));
    }
    assert_eq!(locked_count(folder.path()), 4);
}

#[test]
fn a_closed_segment_that_is_gone_or_cut_short_is_a_loss_and_is_not_made_anew() {
    let folder = tempfile::tempdir().unwrap();
    let mut io = filled(folder.path());
    std::fs::remove_file(file_of(folder.path(), 0)).unwrap();
    File::create(file_of(folder.path(), 1)).unwrap();
    for done in io.run_all(vec![read(0), read(1), write(0, true), write(1, true)]) {
        assert!(done.is_err_and(|error| error.is_loss()));
    }
    assert!(!file_of(folder.path(), 0).exists());
    assert_eq!(file_of(folder.path(), 1).metadata().unwrap().len(), 0);
}

#[test]
fn another_disk_at_the_same_path_is_not_touched() {
    let root = tempfile::tempdir().unwrap();
    let (path, moved) = (root.path().join("disk"), root.path().join("moved"));
    let mut io = filled(&path);
    std::fs::rename(&path, &moved).unwrap();
    std::fs::create_dir(&path).unwrap();
    std::fs::write(file_of(&path, 1), [9; 2 * BLOCK]).unwrap();
    io.write_all(vec![(area(1), 0, block(7))]).unwrap();
    io.create(SegmentIndex(SEGMENTS), BLOCK as u64, Fill::Allocated).unwrap();
    assert_eq!(std::fs::read(file_of(&path, 1)).unwrap(), [9; 2 * BLOCK]);
    assert!(file_of(&moved, SEGMENTS).exists() && !file_of(&path, SEGMENTS).exists());
}

#[test]
fn a_closed_segment_is_not_written_while_another_has_its_lock() {
    let folder = tempfile::tempdir().unwrap();
    let (mut disk, mut completions) = (filled(folder.path()).disk, Vec::new());
    let other = File::open(file_of(folder.path(), 0)).unwrap();
    other.lock().unwrap();
    disk.submit(Operation { id: OpId(0), action: write(0, true) });
    for _ in 0..10 {
        disk.reap(None, &mut completions);
    }
    assert!(completions.is_empty());
    drop(other);
    while completions.is_empty() {
        disk.reap(None, &mut completions);
    }
    assert!(completions[0].result.is_ok());
}

/// Runs an action, with another result in the place of that of its first entry.
fn run_with(disk: &mut UringDisk, action: Action, first: i32) -> Result<Done, DiskError> {
    disk.submit(Operation { id: OpId(0), action });
    let index = loop {
        disk.enter(None);
        if let Some(entry) = disk.ring.completion().next() {
            break entry.user_data() as usize;
        }
    };
    let mut completions = Vec::from_iter(disk.finish(index, first));
    while completions.is_empty() {
        disk.reap(None, &mut completions);
    }
    completions.remove(0).result
}

#[test]
fn a_shortage_fails_no_read_write_or_creation_but_any_error_fails_a_sync() {
    let folder = tempfile::tempdir().unwrap();
    let disk = &mut filled(folder.path()).disk;
    for (new, errno) in (SEGMENTS..).zip([libc::EAGAIN, libc::EINTR, libc::ENOMEM]) {
        let create = Action::Create { segment: SegmentIndex(new), bytes: BLOCK as u64, fill: Fill::Written };
        for action in [read(1), write(1, true), write(1, false), create] {
            run_with(disk, action, -errno).unwrap();
        }
        assert_eq!(run_with(disk, Action::Sync { area: area(1) }, -errno).err(), Some(DiskError::Errno(errno)));
    }
    assert!(matches!(run_with(disk, read(2), 512), Ok(Done::Read(bytes)) if bytes[..] == block(2)[..]));
    assert_eq!(run_with(disk, write(2, true), -libc::EIO).err(), Some(DiskError::Errno(libc::EIO)));
}
