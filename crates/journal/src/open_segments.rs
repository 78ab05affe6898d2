//! The segment files that a disk keeps open: a bounded number, so that a node's capacity does not depend on its limit of
//! open files.
//!
//! A file is closed only when it is idle and synced. Its lock therefore covers every write until that write is durable, and
//! the error of a write-back is never lost with a descriptor.

use crate::disk::SegmentIndex;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The disks of a process together keep one in so many of the files that it may open.
const OPEN_FILES_PARTS: usize = 4;
/// Bounds of the synced segments that one disk keeps open.
const SYNCED_MIN: usize = 4;
const SYNCED_MAX: usize = 16_384;
/// Most segments of one disk that wait for a sync. They can't be closed, so a write to one more must sync itself.
const UNSYNCED_MAX: usize = 8;

/// Disks that this process has open. They share its descriptors.
static DISKS: AtomicUsize = AtomicUsize::new(0);

/// An open, locked segment.
pub(crate) struct OpenSegment {
    pub file: File,
    /// Its size when it was opened.
    pub bytes: u64,
    /// Operations in flight.
    operations: u32,
    /// Writes that need a sync: how many have started, have ended, and are covered by a sync that has succeeded.
    writes_started: u64,
    writes_ended: u64,
    writes_synced: u64,
    /// Used since the search for a file to close last passed it.
    is_recent: bool,
}

impl OpenSegment {
    fn is_synced(&self) -> bool {
        self.writes_synced == self.writes_started
    }
}

/// What an operation means for the closing of its segment.
#[derive(Clone, Copy)]
pub(crate) enum Usage {
    /// A read, or a write that is durable when it ends.
    Settled,
    /// A write that needs a sync.
    Volatile,
    /// A sync that covers so many writes.
    Sync(u64),
}

/// The open segments of one disk.
pub(crate) struct OpenSegments {
    files: BTreeMap<SegmentIndex, OpenSegment>,
    /// The order in which files are looked at for closing (second chance).
    turns: VecDeque<SegmentIndex>,
    unsynced: usize,
    /// The process's limit of open files.
    open_files_max: usize,
}

impl OpenSegments {
    /// Counts one more disk of a process that may open so many files.
    pub fn new(open_files_max: usize) -> Self {
        DISKS.fetch_add(1, Ordering::Relaxed);
        OpenSegments { files: BTreeMap::new(), turns: VecDeque::new(), unsynced: 0, open_files_max }
    }

    fn synced_max(&self) -> usize {
        (self.open_files_max / OPEN_FILES_PARTS / DISKS.load(Ordering::Relaxed)).clamp(SYNCED_MIN, SYNCED_MAX)
    }

    /// Returns a segment if it is open.
    pub fn get(&self, segment: SegmentIndex) -> Option<&OpenSegment> {
        self.files.get(&segment)
    }

    /// Returns whether one more file may be opened without closing another.
    fn has_room(&self) -> bool {
        self.files.len() - self.unsynced < self.synced_max()
    }

    /// Closes files until one more may be opened; false if too many are in use.
    pub fn make_room(&mut self) -> bool {
        while !self.has_room() {
            if !self.close_one() {
                return false;
            }
        }
        true
    }

    /// Closes what exceeds the disk's share, which shrinks when the process opens another disk.
    pub fn trim(&mut self) {
        while self.files.len() - self.unsynced > self.synced_max() && self.close_one() {}
    }

    /// Closes an idle, synced file that was not used lately; false if there is none.
    pub fn close_one(&mut self) -> bool {
        for _ in 0..2 * self.turns.len() {
            let segment = self.turns.pop_front().expect("each turn is put back");
            let open = self.files.get_mut(&segment).expect("only open files have a turn");
            if !std::mem::take(&mut open.is_recent) && open.operations == 0 && open.is_synced() {
                self.files.remove(&segment);
                return true;
            }
            self.turns.push_back(segment);
        }
        false
    }

    /// Takes a file that is locked, and has no write that waits for a sync.
    pub fn insert(&mut self, segment: SegmentIndex, file: File, bytes: u64) {
        let (writes_started, writes_ended, writes_synced) = (0, 0, 0);
        let open =
            OpenSegment { file, bytes, operations: 0, writes_started, writes_ended, writes_synced, is_recent: true };
        assert!(self.files.insert(segment, open).is_none(), "a segment is opened once");
        self.turns.push_back(segment);
    }

    /// Closes the file of a segment that no longer exists.
    pub fn remove(&mut self, segment: SegmentIndex) {
        if let Some(open) = self.files.remove(&segment) {
            self.unsynced -= usize::from(!open.is_synced());
            self.turns.retain(|turn| *turn != segment);
        }
    }

    /// Returns how a write to an open segment is to be made: `Settled` if it must be durable at once.
    pub fn usage_of_write(&self, segment: SegmentIndex, durable: bool) -> Usage {
        let may_wait = self.unsynced < UNSYNCED_MAX || self.get(segment).is_some_and(|open| !open.is_synced());
        if !durable && may_wait { Usage::Volatile } else { Usage::Settled }
    }

    /// Returns what a sync that starts now covers: the writes that have ended.
    pub fn usage_of_sync(&self, segment: SegmentIndex) -> Usage {
        Usage::Sync(self.get(segment).map_or(0, |open| open.writes_ended))
    }

    /// Keeps an open segment open until [`OpenSegments::end`].
    pub fn begin(&mut self, segment: SegmentIndex, usage: Usage) {
        let open = self.files.get_mut(&segment).expect("the caller has opened it");
        (open.operations, open.is_recent) = (open.operations + 1, true);
        if matches!(usage, Usage::Volatile) {
            self.unsynced += usize::from(open.is_synced());
            open.writes_started += 1;
        }
    }

    /// Notes the end of an operation.
    pub fn end(&mut self, segment: SegmentIndex, usage: Usage, has_succeeded: bool) {
        let Some(open) = self.files.get_mut(&segment) else { return };
        open.operations -= 1;
        match usage {
            Usage::Volatile => open.writes_ended += 1,
            Usage::Sync(covered) if has_succeeded && covered > open.writes_synced => {
                open.writes_synced = covered;
                self.unsynced -= usize::from(open.is_synced());
            }
            Usage::Sync(_) | Usage::Settled => {}
        }
    }
}

impl Drop for OpenSegments {
    fn drop(&mut self) {
        DISKS.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_closed_only_when_it_is_idle_and_a_sync_has_covered_all_its_writes() {
        let (mut open, segment) = (OpenSegments::new(0), SegmentIndex(0));
        open.insert(segment, tempfile::tempfile().unwrap(), 0);
        open.begin(segment, Usage::Volatile);
        let early = open.usage_of_sync(segment);
        open.begin(segment, early);
        open.end(segment, Usage::Volatile, true);
        open.end(segment, early, true);
        assert!(!open.close_one(), "the sync began before the write had ended");
        for has_succeeded in [false, true] {
            assert!(!open.close_one(), "no sync has succeeded");
            let sync = open.usage_of_sync(segment);
            open.begin(segment, sync);
            open.end(segment, sync, has_succeeded);
        }
        open.begin(segment, Usage::Settled);
        assert!(!open.close_one(), "it is being read");
        open.end(segment, Usage::Settled, true);
        assert!(open.close_one() && open.get(segment).is_none());
    }
}
