//! The scrub of the superblock and the index checkpoint, which start-up depends on. Both are also in memory, so the
//! disk repairs them by itself.

use super::progress::ReadWork;
use super::read::READ_TRIES_MAX;
use super::request::Responder;
use super::round::INDEX_ROUNDS;
use super::{Engine, Phase};
use crate::index::Place;
use crate::stats::add;
use bytes::Bytes;
use plinth_journal::Stream;
use plinth_journal::record::verify_record;
use std::time::Instant;

impl<T: Responder> Engine<T> {
    /// When the next round begins; never where the disk is stopping or fenced.
    pub(super) fn index_scrub_at(&self) -> Option<Instant> {
        (self.phase == Phase::Serving && self.fenced.is_none()).then_some(self.scrub.index_due)
    }

    pub(super) fn step_index_scrub(&mut self, now: Instant) {
        if self.index_scrub_at().is_none_or(|at| now < at) {
            return;
        }
        self.scrub.index_due = now + self.options.scrub_every / INDEX_ROUNDS;
        self.journal.verify_superblock();
        if self.checkpointing.is_damaged {
            // The new one may have found no room.
            self.checkpointing.is_asked |= self.checkpointing.is_idle();
        } else if !self.reads.values().any(|(_, work)| matches!(work, ReadWork::Checkpoint { .. })) {
            if self.checkpointing.unverified.is_empty() {
                self.checkpointing.unverified = self.checkpointing.places.clone();
            }
            self.read_checkpoint_record(1);
        }
    }

    /// Reads the next record. Where the disk is too busy, the next round goes on with it.
    fn read_checkpoint_record(&mut self, tries: u8) {
        if let Some(&place) = self.checkpointing.unverified.last()
            && self.phase == Phase::Serving
            && let Ok(token) = self.submit_read(place, 0, place.record_bytes() as usize)
        {
            self.reads.insert(token, (place.record_bytes(), ReadWork::Checkpoint { place, tries }));
        }
    }

    pub(super) fn finish_checkpoint_read(&mut self, place: Place, tries: u8, record: Option<Bytes>) {
        // A newer checkpoint is in force by now.
        if self.checkpointing.unverified.last() != Some(&place) {
            return;
        }
        let (segment, stamp) = (self.journal.segment(place.segment_index()), self.journal.superblock().stamp);
        let read = record.zip(segment);
        if read.is_some_and(|(record, info)| verify_record(&record, place.position(), info.generation, stamp).is_ok()) {
            add(&self.stats.scrub_verified_bytes, place.record_bytes());
            self.checkpointing.unverified.pop();
            self.read_checkpoint_record(1);
        } else if tries < READ_TRIES_MAX {
            self.read_checkpoint_record(tries + 1);
        } else {
            tracing::warn!(disk = %self.disk, at = %place.position(), "checkpoint of the index is damaged: rewritten");
            // In a new segment, so that the damaged one can be released. Only a fenced journal refuses that.
            if !self.is_pressed() && self.checkpointing.is_idle() {
                let _ = self.journal.finish(Stream::Checkpoint);
            }
            self.replace_checkpoint();
        }
    }

    /// Has a new checkpoint take the place of a damaged one.
    pub(super) fn replace_checkpoint(&mut self) {
        add(&self.stats.checkpoints_damaged, 1);
        self.checkpointing.is_damaged = true;
        self.request_checkpoint();
    }
}
