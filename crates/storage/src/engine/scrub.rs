//! The scrub: reads and verifies every live fragment within a set period, so that bit rot is found while the other
//! fragments of the stripe can still repair it.
//!
//! Fragments are read in disk order, with one read in flight: a record, or on a rotating disk a run of them.
//! Reads are paced so that a round takes a little
//! less than `scrub_every`. Records that compaction moves past the scrub's position were verified by the move.
//!
//! The position within a round is not stored. Instead, each start of the disk begins at a different position: a node
//! that is restarted every day still covers the whole disk, within five weeks instead of three.

use super::background::continues;
use super::progress::ReadWork;
use super::read::{READ_TRIES_MAX, check_frames, header_of, records_of};
use super::request::Responder;
use super::round::{Search, spot_of};
use super::{Engine, Phase};
use crate::index::IndexEntry;
use crate::stats::add;
use bytes::Bytes;
use plinth_journal::record::Head;
use plinth_journal::{DiskError, Refused};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// How long a fragment that is due lets requests go first that wait for the disk.
const PATIENCE: Duration = Duration::from_millis(250);
/// When a fragment that the device could not read is tried for the last time. A whole disk that is away for a while
/// thus loses one fragment a minute, not all.
const ERROR_PAUSE: Duration = Duration::from_secs(60);
/// Index entries that one turn of a search looks at.
const SEARCH_ENTRIES_PER_TURN: usize = 16_384;

impl<T: Responder> Engine<T> {
    /// When the scrub goes on; never where the disk is stopping or fenced, or while a fragment is being read.
    pub(super) fn scrub_at(&self) -> Option<Instant> {
        let goes_on = self.phase == Phase::Serving
            && self.fenced.is_none()
            && !self.scrub.is_reading
            && self.background.is_free();
        let patience = if self.queues.count() > 0 { PATIENCE } else { Duration::ZERO };
        goes_on.then(|| self.scrub.due + patience)
    }

    /// Reads the next fragment where it is due, or looks for it.
    pub(super) fn step_scrub(&mut self, now: Instant) {
        if self.scrub_at().is_none_or(|at| now < at) {
            return;
        }
        let Some(entry) = self.next_to_scrub() else { return self.search(now) };
        let run = self.run_from(entry);
        let begun =
            if run.len() == 1 { self.begin_scrub(entry, 1) } else { self.begin_run(run.clone(), ReadWork::ScrubRun) };
        match begun {
            Ok(()) => {
                self.scrub.is_reading = true;
                self.scrub.note_begun(now, &run, self.space.live_bytes());
                self.note_background_read(now, 1, run.iter().map(|entry| entry.place.record_bytes()).sum());
            }
            Err(refused) if refused == Refused::Busy || run.len() > 1 => self.scrub.read_singly(now + PATIENCE, &run),
            Err(refused) => self.scrub_damaged(entry, &refused.to_string()),
        }
    }

    /// Returns a fragment with those that are read together with it.
    fn run_from(&mut self, first: IndexEntry) -> Vec<IndexEntry> {
        let (mut run, is_single) = (vec![first], !self.rotates() || self.scrub.singles > 0);
        self.scrub.singles = self.scrub.singles.saturating_sub(1);
        while !is_single && let Some(next) = self.next_to_scrub() {
            if !continues(&run, next.place) {
                self.scrub.found.push_front((spot_of(next.place), next.fragment));
                break;
            }
            run.push(next);
        }
        run
    }

    /// A run has been read to be verified. Records that fail are read again by themselves, and judged then.
    pub(super) fn finish_scrub_run(&mut self, now: Instant, run: &[IndexEntry], result: Result<Bytes, DiskError>) {
        self.scrub.is_reading = false;
        let Ok(bytes) = result else { return self.scrub.read_singly(now, run) };
        let mut failed = Vec::new();
        for (entry, record) in records_of(run, &bytes) {
            match check_record(&record, entry) {
                Ok(()) => add(&self.stats.scrub_verified_bytes, entry.place.record_bytes()),
                Err(_) => failed.push(entry),
            }
        }
        self.scrub.read_singly(now, &failed);
    }

    /// Takes the next fragment that is still where it was found.
    fn next_to_scrub(&mut self) -> Option<IndexEntry> {
        while let Some((spot, fragment)) = self.scrub.found.pop_front() {
            let entry = self.index.get(fragment).filter(|entry| !entry.quarantined && spot_of(entry.place) == spot);
            if entry.is_some() {
                return entry;
            }
        }
        None
    }

    fn search(&mut self, now: Instant) {
        let mut search = self.scrub.search.take().unwrap_or_else(|| Search::in_index_of(self.index.count()));
        let mut looked_at = 0;
        for entry in self.index.iter_after(search.after).take(SEARCH_ENTRIES_PER_TURN) {
            search.after = Some(entry.fragment);
            looked_at += 1;
            let spot = spot_of(entry.place);
            if !entry.quarantined && Some(spot) > self.scrub.cursor {
                search.note((spot, entry.fragment));
            }
        }
        match looked_at < SEARCH_ENTRIES_PER_TURN {
            true => self.scrub.take_found(now, search.nearest),
            false => self.scrub.search = Some(search),
        }
    }

    fn begin_scrub(&mut self, entry: IndexEntry, tries: u8) -> Result<(), Refused> {
        let length = entry.place.record_bytes();
        let token = self.submit_read(entry.place, 0, length as usize)?;
        self.reads.insert(token, (length, ReadWork::Scrub { entry, tries }));
        self.scrub.is_reading = true;
        Ok(())
    }

    /// A record has been read to be verified.
    pub(super) fn finish_scrub(
        &mut self,
        now: Instant,
        entry: IndexEntry,
        tries: u8,
        result: Result<Bytes, DiskError>,
    ) {
        self.scrub.is_reading = false;
        // Moved, replaced, deleted or quarantined meanwhile: what was read says nothing of what is there now.
        if self.index.get(entry.fragment) != Some(entry) {
            return;
        }
        let checked = match &result {
            Ok(record) => check_record(record, entry),
            Err(error) => Err(format!("unreadable: {error}")),
        };
        let Err(why) = checked else { return add(&self.stats.scrub_verified_bytes, entry.place.record_bytes()) };
        if tries < READ_TRIES_MAX {
            if self.begin_scrub(entry, tries + 1).is_err() {
                self.scrub.come_back(now + PATIENCE, entry);
            }
            return;
        }
        if result.is_err_and(|error| !error.is_loss()) && self.scrub.doubted != Some(entry.fragment) {
            self.scrub.doubted = Some(entry.fragment);
            return self.scrub.come_back(now + ERROR_PAUSE, entry);
        }
        self.scrub_damaged(entry, &why);
    }

    fn scrub_damaged(&mut self, entry: IndexEntry, why: &str) {
        add(&self.stats.scrub_corruptions, 1);
        self.damaged(entry.fragment, entry.place, why);
    }

    /// Publishes how long ago the part of the disk was begun that was verified least recently.
    pub(super) fn publish_scrub(&self, now: Instant) {
        let oldest = self.scrub.begun.iter().min().copied().unwrap_or(now);
        let seconds = now.saturating_duration_since(oldest).as_secs();
        self.stats.scrub_oldest_unverified_seconds.store(seconds, Relaxed);
        self.stats.superblocks_damaged.store(self.journal.stats().superblocks_damaged, Relaxed);
        self.stats.superblocks_repaired.store(self.journal.stats().superblocks_repaired, Relaxed);
    }
}

/// Verifies a whole record: its head, which a start needs, the fragment's header and every frame.
pub(super) fn check_record(record: &[u8], entry: IndexEntry) -> Result<(), String> {
    let IndexEntry { fragment, place, .. } = entry;
    let head = Head::decode(record).map_err(|error| error.to_string())?;
    if head.position != place.position() {
        return Err("the record is that of another place".to_owned());
    }
    header_of(record, place, fragment).ok_or("header damaged")?;
    check_frames(&record[place.head_bytes()..], fragment, 0).map_err(|error| error.to_string())
}
