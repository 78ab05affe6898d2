//! Reading fragments. All bytes from the disk are verified before they are returned, and a fragment that fails is
//! quarantined.

use super::Engine;
use super::background::bytes_through;
use super::progress::{Admitted, ReadWork, Waiter};
use super::put::{other_bytes, stored};
use super::request::{Request, Responder};
use crate::admission::frame_range;
use crate::index::{IndexEntry, Place};
use crate::queue::limit;
use crate::stats::add;
use bytes::Bytes;
use plinth_env::{InjectedFault, injected};
use plinth_journal::{DiskError, HEAD_BYTES, ReadToken, Refused};
use plinth_memory::buffer::AlignedBuf;
use plinth_wire::frame::{FrameError, verify_frames};
use plinth_wire::storage::{StorageAction, StorageReply};
use plinth_wire::stripe::FragmentHeader;
use plinth_wire::wire::Wire;
use plinth_wire::{Failure, FailureKind, FragmentId};
use std::time::Instant;

/// How often a range is read before its bytes count as damaged: one misdirected read is not rot.
pub(super) const READ_TRIES_MAX: u8 = 2;

impl<T: Responder> Engine<T> {
    pub(super) fn begin_read(&mut self, now: Instant, bytes: u64, admitted: Admitted<T>) {
        let StorageAction::Read(read) = &admitted.request.action else { unreachable!("only reads come here") };
        let (fragment, first, count) = (read.fragment, read.first, read.count);
        let Some(place) = self.readable_place(fragment) else {
            return self.answer_unreadable(now, fragment, admitted.request);
        };
        let Some(range) = frame_range(place, first, count) else {
            let failure = Failure::new(FailureKind::Invalid, "the fragment has no such frames");
            return self.answer(now, admitted.request, Err(failure));
        };
        let make = |request: Request<T>| ReadWork::Frames {
            waiter: waiter_of(request),
            fragment,
            place,
            first,
            range,
            tries: 1,
        };
        self.submit_or_put_back(bytes, place, place.head_bytes() + range.0, range.1 - range.0, admitted, make);
    }

    pub(super) fn begin_stat(&mut self, now: Instant, bytes: u64, admitted: Admitted<T>) {
        let StorageAction::Stat(fragment) = admitted.request.action else { unreachable!("only stats come here") };
        let Some(place) = self.readable_place(fragment) else {
            return self.answer_unreadable(now, fragment, admitted.request);
        };
        let make = |request: Request<T>| ReadWork::Header { waiter: waiter_of(request), fragment, place, tries: 1 };
        self.submit_or_put_back(bytes, place, 0, place.head_bytes(), admitted, make);
    }

    fn readable_place(&self, fragment: FragmentId) -> Option<Place> {
        self.index.get(fragment).filter(|entry| !entry.quarantined).map(|entry| entry.place)
    }

    fn answer_unreadable(&self, now: Instant, fragment: FragmentId, request: Request<T>) {
        let failure = match self.index.get(fragment) {
            Some(_) => corrupt(fragment, "quarantined"),
            None => Failure::new(FailureKind::NotFound, "no such fragment"),
        };
        self.answer(now, request, Err(failure));
    }

    fn submit_or_put_back(
        &mut self,
        bytes: u64,
        place: Place,
        offset: usize,
        length: usize,
        mut admitted: Admitted<T>,
        make: impl FnOnce(Request<T>) -> ReadWork<T>,
    ) {
        if !std::mem::replace(&mut admitted.reserved, true) && !admitted.request.responder.reserve(length as u64) {
            add(&self.stats.refused_busy, 1);
            let busy = Failure::new(FailureKind::Busy, "too many bytes are in flight in this process");
            let retry_after_ms = Some(limit(admitted.request.class).retry_after_ms);
            return self.refuse(admitted.request, Failure { retry_after_ms, ..busy });
        }
        match self.submit_read(place, offset, length) {
            Ok(token) => {
                self.reads.insert(token, (length as u64, make(admitted.request)));
            }
            Err(Refused::Busy) => {
                self.reads_blocked = true;
                self.put_back(bytes, admitted);
            }
            Err(refused) => self.refuse(admitted.request, Failure::from(refused)),
        }
    }

    /// Asks the journal for `length` bytes at `offset` of a record. The caller keeps the work.
    pub(super) fn submit_read(&mut self, place: Place, offset: usize, length: usize) -> Result<ReadToken, Refused> {
        let token = ReadToken(self.read_token);
        let at = place.offset() + offset as u32;
        self.journal.read(token, place.segment_index(), at, length as u32)?;
        self.read_token += 1;
        self.read_bytes += length as u64;
        Ok(token)
    }

    /// Reads the stored frames of a fragment that is put again: a repeated put proves what it confirms.
    pub(super) fn begin_compare(&mut self, bytes: u64, entry: IndexEntry, admitted: Admitted<T>) {
        if entry.place.payload_bytes() != admitted.request.payload.len() {
            return self.refuse(admitted.request, other_bytes(entry.fragment));
        }
        match self.submit_read(entry.place, entry.place.head_bytes(), entry.place.payload_bytes()) {
            Ok(token) => {
                let length = entry.place.payload_bytes() as u64;
                self.reads.insert(
                    token,
                    (length, ReadWork::Compare { bytes, entry, admitted: Box::new(admitted), tries: 1 }),
                );
            }
            Err(Refused::Busy) => {
                self.reads_blocked = true;
                self.writes_blocked = true;
                self.put_back(bytes, admitted);
            }
            Err(refused) => self.refuse(admitted.request, Failure::from(refused)),
        }
    }

    /// Asks for a whole record that compaction wants to move.
    pub(super) fn begin_move(&mut self, entry: IndexEntry, tries: u8) -> Result<(), Refused> {
        let length = entry.place.record_bytes() as usize;
        let token = self.submit_read(entry.place, 0, length)?;
        self.reads.insert(token, (length as u64, ReadWork::Move { entry, tries }));
        Ok(())
    }

    /// Asks for neighbouring records in one read.
    pub(super) fn begin_run(
        &mut self,
        run: Vec<IndexEntry>,
        work: fn(Vec<IndexEntry>) -> ReadWork<T>,
    ) -> Result<(), Refused> {
        let (first, last) = (run[0].place, run[run.len() - 1].place);
        let length = bytes_through(first, last);
        let token = self.submit_read(first, 0, length as usize)?;
        self.reads.insert(token, (length, work(run)));
        Ok(())
    }

    /// Gives the turn of background work to the read that has just been begun.
    pub(super) fn note_background_read(&mut self, now: Instant, operations: u32, bytes: u64) {
        if self.rotates() {
            self.background.read = Some(ReadToken(self.read_token - 1));
            self.background.take(now, operations, bytes);
        }
    }

    pub(super) fn handle_read(&mut self, now: Instant, token: ReadToken, result: Result<AlignedBuf, DiskError>) {
        let (length, work) = self.reads.remove(&token).expect("the journal answers only what was asked");
        self.read_bytes -= length;
        self.background.read.take_if(|read| *read == token);
        if result.is_err() {
            add(&self.stats.errors_eio, 1);
        }
        let result = result.map(AlignedBuf::freeze);
        match work {
            ReadWork::Frames { .. } => self.finish_frames(now, work, result),
            ReadWork::Header { .. } => self.finish_header(now, work, result),
            ReadWork::Compare { .. } => self.finish_compare(now, work, result),
            ReadWork::Move { entry, tries } => self.finish_move_read(now, entry, tries, result),
            ReadWork::Scrub { entry, tries } => self.finish_scrub(now, entry, tries, result),
            ReadWork::MoveRun(run) => self.finish_move_run(now, run, result),
            ReadWork::ScrubRun(run) => self.finish_scrub_run(now, &run, result),
            ReadWork::Checkpoint { place, tries } => self.finish_checkpoint_read(place, tries, result.ok()),
            ReadWork::Damaged { waiter, list } => self.finish_damaged(now, waiter, list, result),
        }
    }

    fn finish_frames(&mut self, now: Instant, work: ReadWork<T>, result: Result<Bytes, DiskError>) {
        let ReadWork::Frames { waiter, fragment, place, first, range, tries } = work else { return };
        let checked = match result {
            Ok(frames) => match check_frames(&frames, fragment, first) {
                Ok(()) => {
                    add(&self.stats.read_bytes, frames.len() as u64);
                    return self.finish(now, waiter, Ok((StorageReply::Frames, frames)));
                }
                Err(error) => Ok(error),
            },
            Err(error) => Err(error),
        };
        if let Some((place, tries)) = self.read_again(fragment, place, tries)
            && let Ok(token) = self.submit_read(place, place.head_bytes() + range.0, range.1 - range.0)
        {
            let work = ReadWork::Frames { waiter, fragment, place, first, range, tries };
            self.reads.insert(token, ((range.1 - range.0) as u64, work));
            return;
        }
        let failure = match checked {
            Ok(error) => self.damaged(fragment, place, &error.to_string()),
            Err(error) if error.is_loss() => self.damaged(fragment, place, &error.to_string()),
            Err(error) => unreadable(fragment, &error),
        };
        self.finish(now, waiter, Err(failure));
    }

    fn finish_header(&mut self, now: Instant, work: ReadWork<T>, result: Result<Bytes, DiskError>) {
        let ReadWork::Header { waiter, fragment, place, tries } = work else { return };
        let header = result.map(|head| header_of(&head, place, fragment));
        if let Ok(Some(header)) = header {
            return self.finish(now, waiter, Ok((StorageReply::Header(header), Bytes::new())));
        }
        if let Some((place, tries)) = self.read_again(fragment, place, tries)
            && let Ok(token) = self.submit_read(place, 0, place.head_bytes())
        {
            let work = ReadWork::Header { waiter, fragment, place, tries };
            self.reads.insert(token, (place.head_bytes() as u64, work));
            return;
        }
        let failure = match header {
            Ok(_) => self.damaged(fragment, place, "header damaged"),
            Err(error) if error.is_loss() => self.damaged(fragment, place, &error.to_string()),
            Err(error) => unreadable(fragment, &error),
        };
        self.finish(now, waiter, Err(failure));
    }

    fn finish_compare(&mut self, now: Instant, work: ReadWork<T>, result: Result<Bytes, DiskError>) {
        let ReadWork::Compare { bytes, entry, admitted, tries } = work else { return };
        let (fragment, place) = (entry.fragment, entry.place);
        let damaged = match &result {
            Ok(frames) if *frames == admitted.request.payload => return self.answer(now, admitted.request, stored()),
            Ok(frames) => check_frames(frames, fragment, 0).err(),
            Err(_) => None,
        };
        if (damaged.is_some() || result.is_err())
            && let Some((place, tries)) = self.read_again(fragment, place, tries)
            && let Ok(token) = self.submit_read(place, place.head_bytes(), place.payload_bytes())
        {
            let work = ReadWork::Compare { bytes, entry: IndexEntry { place, ..entry }, admitted, tries };
            self.reads.insert(token, (place.payload_bytes() as u64, work));
            return;
        }
        match (result, damaged) {
            (Err(error), _) => self.refuse(admitted.request, unreadable(fragment, &error)),
            (Ok(_), None) => self.refuse(admitted.request, other_bytes(fragment)),
            (Ok(_), Some(error)) => {
                // The copy on disk is damaged, the one in hand is not: it takes the place.
                self.damaged(fragment, place, &error.to_string());
                self.put_back(bytes, *admitted);
            }
        }
    }

    /// Where, and as which try, a failed read is done again: at the fragment's new place where it was
    /// moved meanwhile, at the old one for a second time otherwise.
    fn read_again(&self, fragment: FragmentId, place: Place, tries: u8) -> Option<(Place, u8)> {
        match self.index.get(fragment) {
            Some(now) if now.place != place && now.place.payload_blocks == place.payload_blocks => Some((now.place, 1)),
            _ => (tries < READ_TRIES_MAX).then_some((place, tries + 1)),
        }
    }

    /// Quarantines a fragment whose stored bytes failed their check, unless the index has moved on
    /// since they were read. Returns what the caller is told.
    pub(super) fn damaged(&mut self, fragment: FragmentId, place: Place, why: &str) -> Failure {
        add(&self.stats.errors_checksum, 1);
        match self.index.get(fragment) {
            Some(entry) if entry.place == place => {
                if !entry.quarantined {
                    tracing::warn!(%fragment, disk = %self.disk, why, "fragment quarantined");
                    add(&self.stats.fragments_damaged, 1);
                    self.index.insert(IndexEntry { quarantined: true, ..entry });
                    self.space.pin(place.segment);
                    // A graceful end writes it down, so that the next start knows.
                    self.checkpointing.note_change();
                }
                corrupt(fragment, why)
            }
            Some(_) => Failure::new(FailureKind::Unavailable, "the fragment was moved while it was read"),
            None => Failure::new(FailureKind::NotFound, "no such fragment"),
        }
    }
}

/// Cuts the bytes of a run into its records.
pub(super) fn records_of(run: &[IndexEntry], bytes: &Bytes) -> impl Iterator<Item = (IndexEntry, Bytes)> {
    run.iter().map(|entry| {
        let end = bytes_through(run[0].place, entry.place);
        (*entry, bytes.slice((end - entry.place.record_bytes()) as usize..end as usize))
    })
}

pub(super) fn waiter_of<T>(request: Request<T>) -> Waiter<T> {
    Waiter { class: request.class, arrived: request.arrived, responder: request.responder }
}

fn corrupt(fragment: FragmentId, why: &str) -> Failure {
    Failure::new(FailureKind::Corrupt, format!("fragment {fragment}: {why}"))
}

fn unreadable(fragment: FragmentId, error: &DiskError) -> Failure {
    Failure::new(FailureKind::Unavailable, format!("fragment {fragment} cannot be read: {error}"))
}

/// Verifies frames as they came from the disk.
pub(super) fn check_frames(frames: &[u8], fragment: FragmentId, first: u16) -> Result<(), FrameError> {
    if injected(InjectedFault::IgnoreFrameChecksum) {
        return Ok(());
    }
    verify_frames(frames, fragment, first)
}

/// Returns the fragment header out of a record's head and body, where it is whole and the right one.
pub(super) fn header_of(head: &[u8], place: Place, fragment: FragmentId) -> Option<FragmentHeader> {
    let body = body_of(head, place)?;
    FragmentHeader::decode(body).ok().filter(|header| header.fragment == fragment)
}

/// Returns the body out of a record's head and body, where its checksum fits.
pub(super) fn body_of(head: &[u8], place: Place) -> Option<&[u8]> {
    let body = head.get(HEAD_BYTES..HEAD_BYTES + usize::from(place.body_bytes))?;
    let stored = u32::from_le_bytes(head.get(20..24)?.try_into().ok()?);
    (crc32fast::hash(body) == stored).then_some(body)
}
