//! The scrub of the Raft log: walks over all durable records of all segments in use, a window at a time.
//!
//! A start refuses a log with any damaged record, needed or not. So dead records are verified, too, and damage counts as
//! repaired only when its segment has been released.

use plinth_journal::record::{Head, KIND_END, verify_record};
use plinth_journal::segment::RECORDS_START;
use plinth_journal::{Generation, Journal, Position, ReadToken, SegmentInfo, SegmentState, Stream};
use std::collections::BTreeSet;

/// Names the scrub's read: all others count from 1.
pub(super) const SCRUB_READ: ReadToken = ReadToken(0);
/// Bytes that one step reads, unless a record has more; few in unit tests, so that some have.
const WINDOW_BYTES: u32 = if cfg!(test) { 8 << 10 } else { 1 << 20 };

/// What the scrub has done since the start.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LogScrubStat {
    /// How often it has reached the end of the log.
    pub(crate) rounds: u64,
    pub(crate) verified_bytes: u64,
    /// Damaged segments.
    pub(crate) found: u64,
    /// Those of them that have been released.
    pub(crate) repaired: u64,
}

/// Where the scrub stands.
#[derive(Default)]
pub(super) struct LogScrub {
    pub(super) stat: LogScrubStat,
    /// The next record: the life of its segment, and its offset.
    next: (u64, u32),
    /// Its bytes, where a window was too short for it.
    wanted_bytes: u32,
    /// It has failed its check once: one misdirected read is not rot.
    is_doubted: bool,
    /// The life of the newest segment, and its durable end, when the round began.
    goal: Option<(u64, u32)>,
    /// The segment that is being read, and where its durable records end at the latest.
    reading: Option<(SegmentInfo, u32)>,
    damaged: BTreeSet<Generation>,
}

/// Returns the segments that a start would read.
pub(super) fn in_use(journal: &Journal) -> impl Iterator<Item = SegmentInfo> {
    let is_used = |state| matches!(state, SegmentState::Open(_) | SegmentState::Finished(_) | SegmentState::Releasing);
    journal.segments().filter(move |info| is_used(info.state))
}

impl LogScrub {
    /// Begins the next read, or ends the round. Returns whether damaged segments wait for their release.
    pub(super) fn step(&mut self, journal: &mut Journal) -> bool {
        self.damaged.retain(|life| in_use(journal).any(|info| info.generation == *life));
        self.stat.repaired = self.stat.found - self.damaged.len() as u64;
        let newest = in_use(journal).map(|info| info.generation).max();
        if newest.is_some_and(|life| self.damaged.contains(&life)) {
            // Only a finished segment can be released. Only a fenced journal refuses this.
            let _ = journal.finish(Stream::Main);
        }
        if self.reading.is_none() {
            self.read_on(journal);
        }
        !self.damaged.is_empty()
    }

    fn read_on(&mut self, journal: &mut Journal) {
        let goal = *self.goal.get_or_insert_with(|| {
            journal.verify_superblock();
            journal.mark().ends.iter().flatten().map(|end| (end.generation.0, end.offset)).max().unwrap_or_default()
        });
        let ahead = in_use(journal).filter(|info| (self.next.0..=goal.0).contains(&info.generation.0));
        let Some(info) = ahead.min_by_key(|info| info.generation).filter(|_| self.next < goal) else {
            (self.next, self.goal, self.stat.rounds) = ((0, 0), None, self.stat.rounds + 1);
            return;
        };
        self.next = self.next.max((info.generation.0, RECORDS_START));
        let end = if info.generation.0 == goal.0 { goal.1 } else { journal.superblock().segment_bytes };
        let length = WINDOW_BYTES.max(self.wanted_bytes).min(end.saturating_sub(self.next.1));
        if length == 0 {
            self.leave_segment();
        } else if journal.read(SCRUB_READ, info.segment, self.next.1, length).is_ok() {
            self.reading = Some((info, end));
        }
    }

    fn leave_segment(&mut self) {
        (self.next, self.wanted_bytes, self.is_doubted) = ((self.next.0 + 1, 0), 0, false);
    }

    /// Takes the end of the read.
    pub(super) fn handle_read(&mut self, journal: &Journal, window: Result<&[u8], String>) {
        let Some((info, end)) = self.reading.take() else { return };
        if in_use(journal).all(|now| now.generation != info.generation) {
            return self.leave_segment();
        }
        let stamp = journal.superblock().stamp;
        let Err(why) = window.and_then(|window| self.verify(window, info, end, stamp)) else { return };
        if !std::mem::replace(&mut self.is_doubted, true) {
            return;
        }
        if self.damaged.insert(info.generation) {
            self.stat.found += 1;
            tracing::error!(
                segment = %info.segment, offset = self.next.1, why,
                "raft log is damaged: its entries are flushed and the segment is released; a start before that refuses it"
            );
        }
        self.leave_segment();
    }

    /// Verifies the records that a window holds whole.
    fn verify(&mut self, mut window: &[u8], info: SegmentInfo, end: u32, stamp: u64) -> Result<(), String> {
        while !window.is_empty() {
            let head = Head::decode(window).map_err(|error| error.to_string())?;
            let (bytes, position) = (head.record_bytes(), Position { segment: info.segment, offset: self.next.1 });
            if bytes as usize > window.len() && bytes <= end - position.offset {
                self.wanted_bytes = bytes;
                break;
            }
            verify_record(window, position, info.generation, stamp).map_err(|error| error.to_string())?;
            self.stat.verified_bytes += u64::from(bytes);
            if head.kind == KIND_END {
                self.leave_segment();
                break;
            }
            (self.next.1, self.wanted_bytes, self.is_doubted) = (position.offset + bytes, 0, false);
            window = &window[bytes as usize..];
        }
        Ok(())
    }
}
