//! The state of a disk's scrub: its position in the current round, its schedule, and the search for the next fragments.

use crate::index::{IndexEntry, Place};
use plinth_wire::FragmentId;
use std::collections::{BinaryHeap, VecDeque};
use std::time::{Duration, Instant};

/// By default every fragment is read again within this time.
pub(super) const SCRUB_EVERY: Duration = Duration::from_secs(21 * 24 * 3600);
/// How often superblock and checkpoint are verified in that time: they are small, and each start needs them.
pub(super) const INDEX_ROUNDS: u32 = 21;
/// What a round takes of that time by plan, in percent: the rest makes up for delays.
const ROUND_PERCENT: u32 = 90;
/// Longest pause between two fragments. Disks that hold little are read more often than they need to be.
const PAUSE_MAX: Duration = Duration::from_secs(3600);
/// Longest pause after a start, while others have more to do.
const FIRST_PAUSE_MAX: Duration = Duration::from_secs(60);
/// Fragments that one search finds on a small disk: 200 KiB of memory. On a large one it finds those of one part.
const FOUND_MIN: usize = 4096;
/// Parts of the disk, by segment number, of which the scrub remembers when they were begun. What a search has found
/// is used for as long as one of them takes: fragments written since are not among it.
const PARTS: usize = 64;
/// 2³² divided by the golden ratio: its multiples, modulo 2³², leave no large gap between them.
const START_STEP: u32 = 0x9e37_79b9;

/// Where a record lies: its segment, and its first block.
pub(super) type Spot = (u32, u16);

pub(super) fn spot_of(place: Place) -> Spot {
    (place.segment, place.block)
}

/// Returns the live byte, out of `live_bytes` in the order of segments, at which the scrub begins after mount `mount`.
pub(super) fn start_byte(mount: u32, live_bytes: u64) -> u64 {
    ((u128::from(live_bytes) * u128::from(mount.wrapping_mul(START_STEP))) >> 32) as u64
}

/// A walk over the index for the fragments that come next on the disk.
pub(super) struct Search {
    found_max: usize,
    /// The last entry that has been looked at.
    pub(super) after: Option<FragmentId>,
    /// The nearest fragments so far, the farthest of them on top.
    pub(super) nearest: BinaryHeap<(Spot, FragmentId)>,
}

impl Search {
    /// Begins a walk over so many entries. A round takes as many walks on a large disk as on a middling one.
    pub(super) fn in_index_of(fragments: usize) -> Self {
        Search::with_room(FOUND_MIN.max(fragments / PARTS))
    }

    /// Begins a walk that finds at most so many.
    pub(super) fn with_room(found_max: usize) -> Self {
        Search { found_max, after: None, nearest: BinaryHeap::new() }
    }

    pub(super) fn note(&mut self, found: (Spot, FragmentId)) {
        if self.nearest.len() < self.found_max {
            self.nearest.push(found);
        } else if let Some(mut farthest) = self.nearest.peek_mut()
            && found < *farthest
        {
            *farthest = found;
        }
    }
}

/// Counts damaged fragments within a window of time.
pub(super) struct Burst {
    /// Fragments that the disk had quarantined at the last look, and when the window began.
    pub(super) seen: u64,
    pub(super) before_window: u64,
    pub(super) window_ends: Instant,
}

impl Burst {
    pub(super) fn new(now: Instant, found: u64) -> Burst {
        Burst { seen: found, before_window: found, window_ends: now }
    }
}

/// A stretch of the scrub without pauses.
pub(super) struct Hurry {
    /// Bytes that are still to be read; `u64::MAX` for the whole disk.
    bytes: u64,
    /// The cursor at the beginning, and whether the end of the disk has been passed since: one round is enough.
    start: Option<Spot>,
    has_wrapped: bool,
}

/// Where the scrub of a disk stands.
pub(super) struct Scrub {
    pub(super) hurry: Option<Hurry>,
    every: Duration,
    /// Segments that the disk may have.
    segments: u64,
    /// The last record that was begun; the next one lies after it.
    pub(super) cursor: Option<Spot>,
    pub(super) search: Option<Search>,
    /// What comes next, in its order on the disk.
    pub(super) found: VecDeque<(Spot, FragmentId)>,
    /// When that was looked for.
    searched: Instant,
    pub(super) is_reading: bool,
    /// So many of the next fragments are not read in runs.
    pub(super) singles: usize,
    /// When the next fragment would be due if there had never been a delay.
    planned: Instant,
    /// When it is due.
    pub(super) due: Instant,
    /// When superblock and checkpoint are verified next.
    pub(super) index_due: Instant,
    /// A fragment that the device could not read.
    pub(super) doubted: Option<FragmentId>,
    /// The part that the scrub is in, and since when.
    part: usize,
    part_begun: Instant,
    /// When each part was begun the last time that it was gone through; the start before.
    pub(super) begun: [Instant; PARTS],
}

impl Scrub {
    /// Begins at a segment of a disk that has room for `segments`.
    pub(super) fn new(now: Instant, every: Duration, segments: u64, start: u32) -> Self {
        let due = now + (every / PARTS as u32).min(FIRST_PAUSE_MAX);
        let mut scrub = Scrub {
            hurry: None,
            every,
            segments: segments.max(1),
            cursor: Some((start, 0)),
            search: None,
            found: VecDeque::new(),
            searched: now,
            is_reading: false,
            singles: 0,
            planned: due,
            due,
            index_due: now + every / INDEX_ROUNDS,
            doubted: None,
            part: 0,
            part_begun: now,
            begun: [now; PARTS],
        };
        scrub.part = scrub.part_of(start);
        scrub
    }

    /// Goes on without pauses for at least so many bytes, or for one round.
    pub(super) fn begin_hurry(&mut self, now: Instant, bytes: u64) {
        match &mut self.hurry {
            Some(hurry) => hurry.bytes = hurry.bytes.max(bytes),
            None => {
                self.hurry = Some(Hurry { bytes, start: self.cursor, has_wrapped: false });
                // An earlier search lacks the fragments that were written since.
                (self.found, self.search, self.due) = (VecDeque::new(), None, now);
            }
        }
    }

    pub(super) fn is_hurrying_through_all(&self) -> bool {
        self.hurry.as_ref().is_some_and(|hurry| hurry.bytes == u64::MAX)
    }

    fn part_of(&self, segment: u32) -> usize {
        (u64::from(segment) * PARTS as u64 / self.segments).min(PARTS as u64 - 1) as usize
    }

    /// Notes that everything before this part has been gone through.
    fn enter(&mut self, now: Instant, part: usize) {
        for passed in self.part..part {
            self.begun[passed] = std::mem::replace(&mut self.part_begun, now);
        }
        self.part = part;
    }

    /// Notes that a run of fragments is being read, and plans the next one.
    pub(super) fn note_begun(&mut self, now: Instant, run: &[IndexEntry], used_bytes: u64) {
        let place = run[0].place;
        self.enter(now, self.part_of(place.segment));
        self.cursor = run.last().map(|last| spot_of(last.place));
        if now >= self.searched + self.every / PARTS as u32 {
            self.found.clear();
        }
        let bytes: u64 = run.iter().map(|entry| entry.place.record_bytes()).sum();
        // A hurry ends with the first record beyond it, so all of its own have been verified by then.
        self.hurry.take_if(|hurry| hurry.bytes == 0 || hurry.has_wrapped && Some(spot_of(place)) > hurry.start);
        if let Some(hurry) = &mut self.hurry {
            hurry.bytes = if hurry.bytes == u64::MAX { u64::MAX } else { hurry.bytes.saturating_sub(bytes) };
            (self.planned, self.due) = (now, now);
            return;
        }
        let round_ns = self.every.as_nanos() * u128::from(ROUND_PERCENT) / 100;
        let pause_ns = round_ns * u128::from(bytes) / u128::from(used_bytes.max(bytes).max(1));
        let pause = Duration::from_nanos(pause_ns.min(PAUSE_MAX.as_nanos()) as u64);
        // What is late is made up for at twice the pace, not at once.
        self.planned += pause;
        self.due = self.planned.max(now + pause / 2);
    }

    /// Comes back to a fragment at `due`.
    pub(super) fn come_back(&mut self, due: Instant, entry: IndexEntry) {
        let spot = spot_of(entry.place);
        self.found.push_front((spot, entry.fragment));
        // A new search shall find it as well.
        self.cursor = Some((spot.0, spot.1.saturating_sub(1)));
        self.due = due;
    }

    /// Comes back to each of some fragments from `due` on.
    pub(super) fn read_singly(&mut self, due: Instant, entries: &[IndexEntry]) {
        entries.iter().rev().for_each(|entry| self.come_back(due, *entry));
        self.singles += entries.len();
    }

    /// Takes over what a search has found after the cursor.
    pub(super) fn take_found(&mut self, now: Instant, nearest: BinaryHeap<(Spot, FragmentId)>) {
        self.found = nearest.into_sorted_vec().into();
        self.searched = now;
        if !self.found.is_empty() {
            return;
        }
        // The end of the disk: on from its beginning.
        self.enter(now, PARTS);
        self.part = 0;
        self.hurry.take_if(|hurry| std::mem::replace(&mut hurry.has_wrapped, true));
        if self.cursor.take().is_none() {
            self.hurry = None;
            // Nothing is there at all.
            self.begun = [now; PARTS];
            self.due = now + (self.every / PARTS as u32).min(PAUSE_MAX);
            self.planned = self.due;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_every_day_get_round_the_whole_disk_within_five_weeks() {
        // A day is a twenty-first part of a round by plan, and a tenth more.
        let (whole, day) = (1_000_000u64, 1_000_000 * 100 / u64::from(ROUND_PERCENT) / 21);
        for first in [1, 77, u32::MAX - 10] {
            let mut starts: Vec<u64> = (0..35).map(|day| start_byte(first.wrapping_add(day), whole)).collect();
            starts.sort_unstable();
            let around = starts[0] + whole;
            let gap = starts.iter().zip(starts[1..].iter().chain([&around])).map(|(one, next)| next - one).max();
            assert!(gap.unwrap() <= day, "{gap:?} of {whole} between two starts, {day} read in a day");
        }
    }

    #[test]
    fn search_keeps_the_nearest() {
        let mut search = Search::in_index_of(10_007);
        let fragment = FragmentId { stripe: plinth_wire::StripeId(1), index: 0 };
        let spot = |number: u32| (number.wrapping_mul(7919) % 10_007, 1);
        (0..10_007).for_each(|number| search.note((spot(number), fragment)));
        let found = search.nearest.into_sorted_vec();
        assert!(found.iter().map(|(spot, _)| spot.0).eq(0..FOUND_MIN as u32));
    }
}
