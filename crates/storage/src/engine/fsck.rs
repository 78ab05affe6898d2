//! The offline check of a storage disk: `plinth fsck`. Nothing is written, since the disk is never mounted.
//!
//! First the disk is read as at start-up: its checkpoint, then the log after it. Then the log is read from its
//! beginning, without the checkpoint: both must give the same index. Finally every fragment is read in disk order, and
//! verified as by the scrub.

use super::read::READ_TRIES_MAX;
use super::recovery::{Rebuild, RecoveryReport, check_segments};
use super::round::{Search, Spot, spot_of};
use super::scrub::check_record;
use crate::admission::check_geometry;
use crate::index::{Index, IndexEntry, Place};
use bytes::Bytes;
use plinth_journal::{Damage, DamagedCopy, Disk, DiskIdentity, HEAD_BYTES, JournalError, Position, Recovery};
use plinth_memory::buffer::BLOCK_BYTES;
use plinth_wire::FragmentId;
use plinth_wire::frame::{FRAME_BYTES, FrameError, verify_frames};
use plinth_wire::storage::FragmentEntry;
use plinth_wire::stripe::FragmentHeader;
use plinth_wire::wire::Wire;
use std::collections::{BTreeMap, HashSet};

/// Most problems that a check names one by one; all are counted.
pub const PROBLEMS_TOLD_MAX: usize = 10_000;
/// Fragments that one walk over the index finds, in the order of the disk: 48 MiB of memory.
const FOUND_AT_A_TIME: usize = if cfg!(test) { 7 } else { 1 << 20 };
/// Bytes of records that are read at a time; more only where one record has more.
const READ_BYTES_AT_A_TIME: u64 = 16 << 20;

/// A part of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskPart {
    /// Superblock and floor slots.
    Superblock,
    /// Segments and their records.
    Journal,
    /// The checkpoint of the index.
    Index,
    /// A fragment.
    Fragment,
}

impl DiskPart {
    /// Returns the part's name.
    pub const fn name(self) -> &'static str {
        match self {
            DiskPart::Superblock => "superblock",
            DiskPart::Journal => "journal",
            DiskPart::Index => "index",
            DiskPart::Fragment => "fragment",
        }
    }
}

/// Something on a disk that is not as it should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskProblem {
    /// What it is about.
    pub part: DiskPart,
    /// The fragment that is damaged or that the index has wrong.
    pub fragment: Option<FragmentId>,
    /// Where it is, if it is in one place. For a damaged frame, where the frame begins.
    pub position: Option<Position>,
    /// What is wrong.
    pub text: String,
}

/// What a disk holds, and what is wrong with it.
pub struct DiskCheck {
    /// Which disk it is.
    pub identity: DiskIdentity,
    /// How often it has been taken into service.
    pub mounts: u32,
    /// Fragments that are whole.
    pub whole: u64,
    /// What they take, without the heads of their records.
    pub whole_bytes: u64,
    /// Fragments that are damaged.
    pub damaged: u64,
    /// Whole fragments that do not say whose they are.
    pub unowned: u64,
    /// Records of deletions.
    pub tombstones: u64,
    /// Records of an unfinished write at the end of the log. They were never acknowledged, and the next start drops them.
    pub unfinished: u32,
    /// What is wrong, up to [`PROBLEMS_TOLD_MAX`].
    pub problems: Vec<DiskProblem>,
    /// How much is wrong.
    pub problem_count: u64,
    index: Index,
}

/// Reads everything that is on a disk and verifies it. Writes nothing.
///
/// Fails where the disk can't be read as a whole: without a superblock, say, or where a newer version has written it.
pub fn check_disk<D: Disk>(disk: D) -> Result<DiskCheck, JournalError> {
    scan_disk(disk, &mut drop).map(|scanned| scanned.check)
}

/// A disk that has been checked, and is still open for reading.
pub struct ScannedDisk<D: Disk> {
    /// What the check has found.
    pub check: DiskCheck,
    recovery: Recovery<D>,
}

impl<D: Disk> ScannedDisk<D> {
    /// Reads the frames of a fragment and verifies them. Returns none where it is absent or damaged.
    pub fn frames(&mut self, fragment: FragmentId) -> Option<Bytes> {
        let entry = self.check.index.get(fragment)?;
        let place = (entry.place.position(), entry.place.record_bytes() as u32);
        (0..READ_TRIES_MAX).find_map(|_| {
            let record = self.recovery.read_blocks(&[place]).pop()?.ok()?.freeze();
            verify(&record, &entry).is_ok().then(|| record.slice(entry.place.head_bytes()..))
        })
    }
}

/// As [`check_disk`], and shows `whole` the header of each fragment that is whole.
pub fn scan_disk<D: Disk>(disk: D, whole: &mut dyn FnMut(FragmentHeader)) -> Result<ScannedDisk<D>, JournalError> {
    let mut recovery = Recovery::start(disk, None)?;
    check_segments(&recovery)?;
    let mut started = Rebuild::default();
    started.load_checkpoint(&mut recovery);
    read_log(&mut started, &mut recovery);
    let mut check = DiskCheck::begin(&recovery);
    if let Some(why) = &started.report.checkpoint_rejected {
        check.tell(DiskPart::Index, None, None, format!("the checkpoint can't be used: {why}"));
    }
    let mut report = std::mem::take(&mut started.report);
    check.index = started.index;
    if report.checkpoint.is_some() {
        recovery = Recovery::start(recovery.abandon(), None)?;
        let mut scanned = Rebuild::default();
        read_log(&mut scanned, &mut recovery);
        report = scanned.report;
        // What damaged records said is missing from the one index and not from the other.
        if report.damage.is_empty() && report.foreign.is_empty() {
            check.compare_index(&scanned.index);
        }
    }
    let damaged = check.read_fragments(&mut recovery, whole);
    check.tell_report(&report, &damaged);
    Ok(ScannedDisk { check, recovery })
}

/// Reads what is left of the log, and leaves the index as a start would have it.
fn read_log<D: Disk>(rebuild: &mut Rebuild, recovery: &mut Recovery<D>) {
    rebuild.replay_all(recovery);
    let segments: BTreeMap<_, _> = recovery.segments().into_iter().map(|info| (info.segment, info)).collect();
    rebuild.finish(|segment| segments.get(&segment).copied());
}

impl DiskCheck {
    fn begin<D: Disk>(recovery: &Recovery<D>) -> DiskCheck {
        let superblock = recovery.superblock();
        let mut check = DiskCheck {
            identity: superblock.identity,
            mounts: superblock.mount,
            whole: 0,
            whole_bytes: 0,
            damaged: 0,
            unowned: 0,
            tombstones: 0,
            unfinished: 0,
            problems: Vec::new(),
            problem_count: 0,
            index: Index::default(),
        };
        for copy in recovery.damaged_copies() {
            let part = match copy {
                DamagedCopy::Superblock(_) | DamagedCopy::FloorSlot(_) => DiskPart::Superblock,
                DamagedCopy::SegmentHead { .. } => DiskPart::Journal,
            };
            check.tell(part, None, None, format!("{copy}; the others are whole, and the next start rewrites it"));
        }
        check
    }

    /// Returns whether everything is as it should be.
    pub fn is_sound(&self) -> bool {
        self.problem_count == 0
    }

    /// Returns every fragment in the order of ids, and whether it is whole.
    pub fn fragments(&self) -> impl Iterator<Item = (FragmentEntry, bool)> + '_ {
        let entry = |entry: IndexEntry| {
            let bytes = entry.place.payload_bytes() as u32;
            (FragmentEntry { fragment: entry.fragment, bytes }, !entry.quarantined)
        };
        self.index.iter_after(None).map(entry)
    }

    fn tell(&mut self, part: DiskPart, fragment: Option<FragmentId>, position: Option<Position>, text: String) {
        self.problem_count += 1;
        if self.problems.len() < PROBLEMS_TOLD_MAX {
            self.problems.push(DiskProblem { part, fragment, position, text });
        }
    }

    /// Tells what reading the log has found, but for the records of fragments that have been told.
    fn tell_report(&mut self, report: &RecoveryReport, damaged: &HashSet<Position>) {
        (self.tombstones, self.unfinished) = (report.tombstones, report.cut.map_or(0, |cut| cut.records));
        for damage in &report.damage {
            match damage {
                Damage::Body { position, .. } | Damage::Payload { position, .. } if damaged.contains(position) => {}
                _ => self.tell(DiskPart::Journal, None, None, damage.to_string()),
            }
        }
        for (position, why) in &report.foreign {
            self.tell(DiskPart::Journal, None, Some(*position), format!("the record is not understood: {why}"));
        }
    }

    /// Compares the index with that which the whole log leads to.
    fn compare_index(&mut self, scanned: &Index) {
        let place = |index: &Index, fragment| index.get(fragment).map(|entry: IndexEntry| entry.place);
        let is_other = |entry: &IndexEntry| place(&self.index, entry.fragment) != Some(entry.place);
        let lacking: Vec<IndexEntry> = scanned.iter_after(None).filter(is_other).take(PROBLEMS_TOLD_MAX).collect();
        let is_gone = |entry: &IndexEntry| scanned.get(entry.fragment).is_none();
        let excess: Vec<IndexEntry> = self.index.iter_after(None).filter(is_gone).take(PROBLEMS_TOLD_MAX).collect();
        for (entries, text) in [
            (lacking, "the log has the fragment here, the checkpoint of the index has not"),
            (excess, "the checkpoint of the index has the fragment here, the log has none"),
        ] {
            for entry in entries {
                let position = entry.place.position();
                self.tell(DiskPart::Index, Some(entry.fragment), Some(position), text.to_owned());
            }
        }
    }

    /// Reads and verifies every fragment, and marks the damaged ones in the index. Returns where their records are.
    fn read_fragments<D: Disk>(
        &mut self,
        recovery: &mut Recovery<D>,
        whole: &mut dyn FnMut(FragmentHeader),
    ) -> HashSet<Position> {
        let (mut after, mut damaged) = (None, HashSet::new());
        loop {
            let found = self.next_on_disk(after);
            let Some(last) = found.last() else { return damaged };
            after = Some(spot_of(last.place));
            let mut rest = &found[..];
            while !rest.is_empty() {
                let mut bytes = 0;
                let fits = |entry: &&IndexEntry| {
                    bytes += entry.place.record_bytes();
                    bytes <= READ_BYTES_AT_A_TIME
                };
                let (now, later) = rest.split_at(rest.iter().take_while(fits).count().max(1));
                self.read_some(recovery, now, &mut damaged, whole);
                rest = later;
            }
        }
    }

    /// Returns the fragments that come next on the disk.
    fn next_on_disk(&self, after: Option<Spot>) -> Vec<IndexEntry> {
        let mut search = Search::with_room(FOUND_AT_A_TIME);
        let spots = self.index.iter_after(None).map(|entry| (spot_of(entry.place), entry.fragment));
        spots.filter(|(spot, _)| Some(*spot) > after).for_each(|found| search.note(found));
        let found = search.nearest.into_sorted_vec();
        found.into_iter().filter_map(|(_, fragment)| self.index.get(fragment)).collect()
    }

    fn read_some<D: Disk>(
        &mut self,
        recovery: &mut Recovery<D>,
        entries: &[IndexEntry],
        damaged: &mut HashSet<Position>,
        whole: &mut dyn FnMut(FragmentHeader),
    ) {
        let place = |entry: &IndexEntry| (entry.place.position(), entry.place.record_bytes() as u32);
        let records = recovery.read_blocks(&entries.iter().map(place).collect::<Vec<_>>());
        for (entry, record) in entries.iter().zip(records) {
            let mut verified =
                record.map_err(|error| unreadable(entry, &error)).and_then(|record| verify(&record, entry));
            for _ in 1..READ_TRIES_MAX {
                if verified.is_err() {
                    let again = recovery.read_blocks(&[place(entry)]).pop().expect("one place has one answer");
                    verified = again.map_err(|error| unreadable(entry, &error)).and_then(|again| verify(&again, entry));
                }
            }
            match verified {
                Ok(header) => {
                    self.whole += 1;
                    self.whole_bytes += entry.place.payload_bytes() as u64;
                    self.unowned += u64::from(header.owner.is_none());
                    whole(header);
                }
                Err((position, why)) => {
                    self.damaged += 1;
                    damaged.insert(entry.place.position());
                    self.index.insert(IndexEntry { quarantined: true, ..*entry });
                    self.tell(DiskPart::Fragment, Some(entry.fragment), Some(position), why);
                }
            }
        }
    }
}

fn unreadable(entry: &IndexEntry, error: &impl ToString) -> (Position, String) {
    (entry.place.position(), error.to_string())
}

/// Verifies the record of a fragment: what the scrub verifies, and that its header is possible. Returns the header, or
/// where the damage is and what is wrong.
fn verify(record: &[u8], entry: &IndexEntry) -> Result<FragmentHeader, (Position, String)> {
    let IndexEntry { fragment, place, quarantined } = *entry;
    let start = place.position();
    if let Err(why) = check_record(record, *entry) {
        return Err(match damaged_frame(record, fragment, place) {
            Some((frame, error)) => (at_frame(place, frame), format!("frame {frame}: {error}")),
            None => (start, why),
        });
    }
    let header = header(record, place).ok_or_else(|| (start, "header damaged".to_owned()))?;
    check_geometry(&header, place.payload_bytes()).map_err(|why| (start, why))?;
    // The disk does not serve it either.
    if quarantined { Err((start, "found damaged before, although it can be read now".to_owned())) } else { Ok(header) }
}

fn header(record: &[u8], place: Place) -> Option<FragmentHeader> {
    let body = record.get(HEAD_BYTES..HEAD_BYTES + usize::from(place.body_bytes))?;
    FragmentHeader::decode(body).ok()
}

/// Returns the first frame that fails its check.
fn damaged_frame(record: &[u8], fragment: FragmentId, place: Place) -> Option<(u16, FrameError)> {
    let mut frames = (0..).zip(record.get(place.head_bytes()..)?.chunks(FRAME_BYTES));
    frames.find_map(|(number, frame)| verify_frames(frame, fragment, number).err().map(|error| (number, error)))
}

fn at_frame(place: Place, frame: u16) -> Position {
    let blocks = place.head_bytes() / BLOCK_BYTES + usize::from(frame) * (FRAME_BYTES / BLOCK_BYTES);
    let start = place.position();
    Position { offset: start.offset + (blocks * BLOCK_BYTES) as u32, ..start }
}

#[cfg(test)]
mod tests;
