//! Compaction: reclaims disk space by releasing dead segments, and by moving the live records out of mostly dead ones.
//!
//! One segment is compacted at a time. Its live records are found by an incremental scan of the index, which serves many
//! segments of a large disk. They are read in disk order,
//! verified and appended to the relocation stream. Tombstones that are still needed are rewritten. The segment is
//! released only when none of its records is needed any more: every copy is durable by then.

use super::background::continues;
use super::progress::{Compaction, Effect, ReadWork};
use super::read::{READ_TRIES_MAX, body_of, check_frames, header_of, records_of};
use super::request::Responder;
use super::{Engine, Phase};
use crate::index::{IndexEntry, Place};
use crate::space::{Candidate, Room};
use crate::stats::add;
use crate::tombstone::{KIND_FRAGMENT, TOMBSTONE_FRAGMENTS_MAX, TombstoneBody};
use bytes::Bytes;
use plinth_env::{InjectedFault, injected};
use plinth_journal::{Append, DiskError, Refused, SegmentIndex, SegmentState, Stream};
use plinth_wire::FragmentId;
use std::time::Instant;

/// Index entries that one turn of a compaction looks at.
const SCAN_ENTRIES_PER_TURN: usize = 16_384;
/// Bytes that compaction has under way, reads and appends together, while there is room enough.
const MOVE_BYTES_MAX: u64 = 4 << 20;
/// The same while free segments are short.
const MOVE_BYTES_PRESSED_MAX: u64 = 16 << 20;
/// While free segments are short, segments are looked through so many times as often.
const PRESSED_INTERVAL_PART: u32 = 40;
/// Puts see pressure when no more than so many segments are left for them.
const PRESSURE_SEGMENTS: u64 = 2;
/// One walk over the index serves this part of a disk's segments, so all of them take as many walks, however many they are.
const WALKS_PER_DISK: usize = 64;
/// For each so many segments, looks at them are one interval further apart.
const SEGMENTS_PER_INTERVAL: usize = 4096;

impl<T: Responder> Engine<T> {
    /// Returns whether few segments are left for puts.
    pub(super) fn is_pressed(&self) -> bool {
        self.journal.free_bytes() <= PRESSURE_SEGMENTS * self.segment_bytes
    }

    /// Returns whether reclaim is under way or could free anything.
    pub(super) fn may_gain_room(&self) -> bool {
        self.reclaim_due
            || self.compaction.is_some()
            || self.journal.segments().any(|info| info.state == SegmentState::Releasing)
            || !self.choose_victims().is_empty()
    }

    fn finished(&self) -> impl Iterator<Item = Candidate> + '_ {
        let finished = self.journal.segments().filter(|info| matches!(info.state, SegmentState::Finished(_)));
        finished.map(|info| Candidate {
            segment: info.segment.0,
            used_bytes: u64::from(info.used_bytes),
            tombstones: u64::from(self.dead.tombstones_in(info.segment.0)),
        })
    }

    fn choose_victims(&self) -> Vec<u32> {
        if self.compaction_stuck {
            return Vec::new();
        }
        let (segment_bytes, free_bytes) = (self.segment_bytes, self.journal.free_bytes());
        let mut victims =
            self.space.victims(self.finished(), Room { segment_bytes, free_bytes, pressure: self.is_pressed() });
        // Under pressure even little gain counts, so each segment is chosen anew.
        victims.truncate(if self.is_pressed() { 1 } else { (self.space.segment_count() / WALKS_PER_DISK).max(1) });
        victims
    }

    /// When the segments may be looked through again; at once where they never were. A look walks over all of them: it
    /// must not be part of every turn, however often something dies.
    pub(super) fn next_look(&self) -> Option<Instant> {
        let parts = if self.is_pressed() { PRESSED_INTERVAL_PART } else { 1 };
        let intervals = (self.space.segment_count() / SEGMENTS_PER_INTERVAL).max(1) as u32;
        self.reclaimed.map(|at| at + self.options.reclaim_interval * intervals / parts)
    }

    /// Releases what is dead, chooses a segment to compact, and goes on with the one chosen.
    pub(super) fn reclaim(&mut self, now: Instant) {
        if self.reclaim_due && self.next_look().is_none_or(|at| now >= at) {
            self.reclaim_due = false;
            self.reclaimed = Some(now);
            self.looks += 1;
            self.release_dead();
            if self.compaction.is_none() && self.phase == Phase::Serving {
                let victims = self.choose_victims().into_iter().map(SegmentIndex);
                self.compaction = Compaction::new(victims.filter_map(|it| self.journal.segment(it)).collect());
            }
        }
        self.step_compaction(now);
        if self.waits_for_room && self.compaction.is_none() && !self.choose_victims().is_empty() {
            // A segment may have become worth compacting since the last look, although nothing has died.
            self.reclaim_due = true;
        }
        if self.waits_for_room && self.is_pressed() && !self.may_gain_room() {
            // Nothing comes free: the puts that wait for room are told so in the next turn.
            self.turn_again = Some(now);
        }
    }

    fn release_dead(&mut self) {
        let releasable = |candidate: &Candidate| self.space.is_releasable(candidate.segment, candidate.tombstones);
        let dead: Vec<u32> = self.finished().filter(releasable).map(|candidate| candidate.segment).collect();
        for segment in dead {
            // The newest segment of a stream stays until it has a successor: asked again then.
            if self.journal.release(SegmentIndex(segment)) == Err(Refused::Busy) {
                self.reclaim_due = true;
            }
        }
    }

    pub(super) fn step_compaction(&mut self, now: Instant) {
        let Some(mut compaction) = self.compaction.take() else { return };
        self.scan_index(&mut compaction);
        if compaction.scanned && self.step_source(now, &mut compaction) {
            // Whatever could not be moved pins the segment or is being deleted; the next look decides.
            self.reclaim_due = true;
            compaction.sources.pop();
            compaction.tombstones = None;
            if compaction.sources.is_empty() || self.is_pressed() || self.compaction_stuck {
                return;
            }
            self.turn_again = Some(now);
        }
        if !compaction.scanned {
            self.turn_again = Some(now);
        }
        self.compaction = Some(compaction);
    }

    /// Goes on with the present source; returns whether it is done.
    fn step_source(&mut self, now: Instant, compaction: &mut Compaction) -> bool {
        let source = *compaction.sources.last().expect("a compaction ends with its last source");
        if let Some(entries) = compaction.waiting.remove(&source.segment.0) {
            compaction.found = entries;
            compaction.found.sort_unstable_by_key(|entry| std::cmp::Reverse(entry.place.block));
        }
        let bound = if self.is_pressed() { MOVE_BYTES_PRESSED_MAX } else { MOVE_BYTES_MAX };
        while compaction.moving_bytes < bound && (self.background.is_free() || self.is_pressed()) {
            let run = self.next_to_move(compaction);
            let begun = match run[..] {
                [] => break,
                [entry] => self.begin_move(entry, 1),
                _ => self.begin_run(run.clone(), ReadWork::MoveRun),
            };
            if begun.is_err() {
                compaction.found.extend(run.into_iter().rev());
                break;
            }
            let bytes = run.iter().map(|entry| entry.place.record_bytes()).sum();
            compaction.moving_bytes += bytes;
            // It is read, and then written.
            self.note_background_read(now, 2, bytes);
        }
        if !compaction.found.is_empty() || compaction.moving_bytes > 0 {
            return false;
        }
        // It may have been released while it waited.
        let is_gone = self.journal.segment(source.segment) != Some(source);
        (is_gone || self.move_tombstones(now, source.segment.0, compaction)) && compaction.tombstone_records == 0
    }

    /// Takes the next record to move, and on a rotating disk those that follow it.
    fn next_to_move(&self, compaction: &mut Compaction) -> Vec<IndexEntry> {
        let (mut run, is_single) = (Vec::new(), !self.rotates() || compaction.singles > 0);
        compaction.singles = compaction.singles.saturating_sub(1);
        while let Some(entry) =
            compaction.found.pop_if(|next| run.is_empty() || !is_single && continues(&run, next.place))
        {
            // A fragment that is being deleted is left behind: a copy would outlive its tombstone.
            if self.index.get(entry.fragment) == Some(entry) && !self.pending.contains_key(&entry.fragment) {
                run.push(entry);
            }
        }
        run
    }

    fn scan_index(&self, compaction: &mut Compaction) {
        if compaction.scanned {
            return;
        }
        let mut looked_at = 0;
        for entry in self.index.iter_after(compaction.cursor).take(SCAN_ENTRIES_PER_TURN) {
            compaction.cursor = Some(entry.fragment);
            looked_at += 1;
            if compaction.is_source.get(entry.place.segment as usize) == Some(&true) && !entry.quarantined {
                compaction.waiting.entry(entry.place.segment).or_default().push(entry);
            }
        }
        compaction.scanned = looked_at < SCAN_ENTRIES_PER_TURN;
    }

    /// A run to be moved has been read. One bad block must not count against its neighbours, so after an error they are
    /// read one by one.
    pub(super) fn finish_move_run(&mut self, now: Instant, run: Vec<IndexEntry>, result: Result<Bytes, DiskError>) {
        match (result, &mut self.compaction) {
            (Ok(bytes), _) => {
                for (entry, record) in records_of(&run, &bytes) {
                    self.finish_move_read(now, entry, 1, Ok(record));
                }
            }
            (Err(_), Some(compaction)) => {
                let bytes = run.iter().map(|entry| entry.place.record_bytes()).sum();
                compaction.moving_bytes = compaction.moving_bytes.saturating_sub(bytes);
                compaction.singles += run.len();
                compaction.found.extend(run.into_iter().rev());
            }
            (Err(_), None) => {}
        }
    }

    /// A record to be moved has been read.
    pub(super) fn finish_move_read(
        &mut self,
        now: Instant,
        entry: IndexEntry,
        tries: u8,
        result: Result<Bytes, DiskError>,
    ) {
        let bytes = entry.place.record_bytes();
        if !self.append_move(now, entry, tries, result)
            && let Some(compaction) = &mut self.compaction
        {
            compaction.moving_bytes = compaction.moving_bytes.saturating_sub(bytes);
        }
    }

    /// Appends a record anew; tells whether it is on its way.
    fn append_move(&mut self, now: Instant, entry: IndexEntry, tries: u8, result: Result<Bytes, DiskError>) -> bool {
        let IndexEntry { fragment, place, .. } = entry;
        let current = self.index.get(fragment).is_some_and(|now| now == entry);
        if !current || self.pending.contains_key(&fragment) || self.compaction.is_none() {
            return false;
        }
        let Some(record) = self.check_move(entry, tries, result) else { return false };
        let Some(record) = record else { return true };
        let payload = record.slice(place.head_bytes()..);
        let body = body_of(&record, place).expect("the body was checked above");
        let append =
            Append { stream: Stream::Relocation, kind: KIND_FRAGMENT, body, payload: payload.clone(), reserve: true };
        match self.journal.append(append) {
            Ok(placed) => {
                let to = Place::of_record(placed.position, body.len(), payload.len());
                self.space.add(to.segment, to.record_bytes());
                self.note_append(now, placed, Effect::Moved { fragment, from: place, to });
                true
            }
            Err(refused) => {
                match (refused, &mut self.compaction) {
                    (Refused::Busy, Some(compaction)) => compaction.found.push(entry),
                    // Even the reserve is used up: no sense in reading more until something comes free.
                    (Refused::Full, _) => self.compaction_stuck = true,
                    _ => {}
                }
                false
            }
        }
    }

    /// Verifies a record that was read to be moved. `Some(None)`: it is being read once more.
    fn check_move(&mut self, entry: IndexEntry, tries: u8, result: Result<Bytes, DiskError>) -> Option<Option<Bytes>> {
        let (fragment, place) = (entry.fragment, entry.place);
        if let Ok(record) = &result
            && header_of(record, place, fragment).is_some()
            && check_frames(&record[place.head_bytes()..], fragment, 0).is_ok()
        {
            return Some(Some(record.clone()));
        }
        if tries < READ_TRIES_MAX && self.begin_move(entry, tries + 1).is_ok() {
            return Some(None);
        }
        // It stays where it is, its segment with it.
        self.damaged(fragment, place, if result.is_ok() { "damaged, seen by a move" } else { "unreadable" });
        None
    }

    /// A moved record is durable: the index points at the copy.
    pub(super) fn apply_moved(&mut self, fragment: FragmentId, from: Place, to: Place) {
        self.space.end(to.segment);
        add(&self.stats.moved_bytes, to.record_bytes());
        if let Some(compaction) = &mut self.compaction {
            compaction.moving_bytes = compaction.moving_bytes.saturating_sub(from.record_bytes());
        }
        let old = self.index.get(fragment).filter(|entry| entry.place == from);
        let old = old.expect("a fragment under a move is neither deleted nor replaced");
        self.index.insert(IndexEntry { fragment, place: to, quarantined: false });
        self.bury_record(&old);
    }

    /// Writes the needed tombstones of the source anew; tells whether all are on their way.
    fn move_tombstones(&mut self, now: Instant, source: u32, compaction: &mut Compaction) -> bool {
        if injected(InjectedFault::DropTombstoneEarly) {
            self.dead.drop_tombstones(source);
            return true;
        }
        let tombstones = compaction.tombstones.get_or_insert_with(|| self.dead.buried_in(source));
        while !tombstones.is_empty() {
            let start = tombstones.len().saturating_sub(TOMBSTONE_FRAGMENTS_MAX);
            // A repair may bring the fragment back at this moment. Its record comes before whatever is appended now:
            // the new tombstone would delete it. The old one stays where it is until the record is durable and nobody
            // needs it.
            let needed =
                |fragment: &FragmentId| self.dead.is_tombstoned(*fragment) && !self.pending.contains_key(fragment);
            let fragments: Vec<FragmentId> = tombstones[start..].iter().copied().filter(needed).collect();
            if !fragments.is_empty() {
                if self.append_tombstone(now, Stream::Relocation, &TombstoneBody { fragments }).is_err() {
                    return false;
                }
                compaction.tombstone_records += 1;
            }
            tombstones.truncate(start);
        }
        true
    }

    /// A tombstone written anew is durable: it holds down what the old one did.
    pub(super) fn apply_tombstone_moved(&mut self, fragments: &[FragmentId], segment: u32) {
        self.space.end(segment);
        if let Some(compaction) = &mut self.compaction {
            compaction.tombstone_records = compaction.tombstone_records.saturating_sub(1);
        }
        add(&self.stats.moved_tombstones, fragments.len() as u64);
        for &fragment in fragments {
            if self.dead.is_tombstoned(fragment) {
                self.dead.bury(fragment, segment);
            }
        }
        self.reclaim_due = true;
    }
}
