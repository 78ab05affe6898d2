//! Storing fragments. A put is fully validated before a byte is written, stored only once, and answered when it is
//! durable.

use super::progress::{Admitted, Effect, Waiter};
use super::request::{Answer, Responder};
use super::{Engine, fenced_failure};
use crate::admission::{CheckedPut, check_put};
use crate::index::{IndexEntry, Place};
use crate::space::stop_bytes;
use crate::stats::add;
use crate::tombstone::KIND_FRAGMENT;
use bytes::Bytes;
use plinth_env::{InjectedFault, injected};
use plinth_journal::{Append, Refused, Stream, record_bytes};
use plinth_wire::storage::{IoClass, StorageAction, StorageReply};
use plinth_wire::{Failure, FailureKind, FragmentId};
use std::time::Instant;

/// What a caller is told to wait, in milliseconds, while compaction makes room.
const ROOM_RETRY_MS: u64 = 500;

impl<T: Responder> Engine<T> {
    pub(super) fn begin_put(&mut self, now: Instant, bytes: u64, mut admitted: Admitted<T>) {
        if let Some(reason) = &self.fenced {
            let failure = fenced_failure(reason);
            return self.refuse(admitted.request, failure);
        }
        let StorageAction::Put(header) = &admitted.request.action else { unreachable!("only puts come here") };
        let fragment = header.fragment;
        if admitted.checked.is_none() {
            match check_put(header, &admitted.request.payload) {
                Ok(checked) => admitted.checked = Some(checked),
                Err(failure) => {
                    if failure.kind == FailureKind::Corrupt {
                        add(&self.stats.errors_checksum, 1);
                    }
                    return self.refuse(admitted.request, failure);
                }
            }
        }
        if let Some(admitted) = self.meet_existing(bytes, fragment, admitted) {
            self.append_put(now, bytes, fragment, admitted);
        }
    }

    /// Deals with a put of a fragment that is here already, on its way, or deleted. Gives it back
    /// where it is new, or replaces a quarantined one.
    fn meet_existing(&mut self, bytes: u64, fragment: FragmentId, admitted: Admitted<T>) -> Option<Admitted<T>> {
        let pending = self.pending.get(&fragment);
        // Only a repair may bring a fragment back: its placement group's slot has moved away and returned. A write that
        // comes so late has been given up by its client.
        let is_deleted = self.dead.is_tombstoned(fragment) && admitted.request.class != IoClass::Repair;
        if pending.is_some_and(|pending| pending.deletes > 0) || is_deleted {
            let text = format!("fragment {fragment} has been deleted; only a repair brings it back");
            self.refuse(admitted.request, Failure::new(FailureKind::Conflict, text));
            return None;
        }
        if let Some(sequence) = pending.and_then(|pending| pending.put) {
            let at = self.appended.binary_search_by(|appended| appended.sequence.cmp(&sequence));
            let at = at.expect("a pending put waits among the appends");
            let Effect::Put { payload, waiters, .. } = &mut self.appended[at].effect else {
                unreachable!("a pending put's sequence is a put's")
            };
            if *payload != admitted.request.payload {
                self.refuse(admitted.request, other_bytes(fragment));
                return None;
            }
            let request = admitted.request;
            waiters.push(Waiter { class: request.class, arrived: request.arrived, responder: request.responder });
            return None;
        }
        match self.index.get(fragment) {
            Some(entry) if !entry.quarantined => {
                self.begin_compare(bytes, entry, admitted);
                None
            }
            _ => Some(admitted),
        }
    }

    fn append_put(&mut self, now: Instant, bytes: u64, fragment: FragmentId, admitted: Admitted<T>) {
        let CheckedPut { body, payload_crc } = admitted.checked.as_ref().expect("checked above");
        let payload = admitted.request.payload.clone();
        let total = record_bytes(body.len(), payload.len()) as u64;
        if total > u64::from(self.journal.record_bytes_max()) {
            let text = format!("a record of {total} bytes is more than a segment of this disk takes");
            return self.refuse(admitted.request, Failure::new(FailureKind::Invalid, text));
        }
        let repair = admitted.request.class == IoClass::Repair;
        if self.space.live_bytes() + total > stop_bytes(self.journal.size_bytes(), self.segment_bytes, repair) {
            return self.refuse_full(admitted);
        }
        let append =
            Append { stream: Stream::Main, kind: KIND_FRAGMENT, body, payload: payload.clone(), reserve: false };
        // The open segment may be one of the reserve. If puts filled it, the next tombstone would take another, until none is left.
        let placed = match self.journal.is_reserve_in_use() {
            true => Err(Refused::Full),
            false => self.journal.append_summed(append, *payload_crc),
        };
        match placed {
            Ok(placed) => {
                self.exhausted_at_bytes = None;
                let place = Place::of_record(placed.position, body.len(), payload.len());
                self.space.add(place.segment, place.record_bytes());
                self.pending.entry(fragment).or_default().put = Some(placed.sequence);
                let request = admitted.request;
                let waiter = Waiter { class: request.class, arrived: request.arrived, responder: request.responder };
                let mut waiters = vec![waiter];
                if injected(InjectedFault::AckFragmentBeforeDurable) {
                    waiters.drain(..).for_each(|waiter| self.finish(now, waiter, stored()));
                }
                self.note_append(now, placed, Effect::Put { fragment, place, payload, waiters });
            }
            Err(Refused::Busy) => {
                self.writes_blocked = true;
                self.put_back(bytes, admitted);
            }
            Err(Refused::Full) if self.may_gain_room() => {
                (self.writes_blocked, self.waits_for_room) = (true, true);
                self.put_back(bytes, admitted);
            }
            Err(Refused::Full) => {
                self.exhausted_at_bytes = Some(self.space.live_bytes());
                self.refuse_full(admitted);
            }
            Err(Refused::Fenced(reason)) => self.refuse(admitted.request, fenced_failure(&reason)),
            Err(Refused::Invalid(text)) => self.refuse(admitted.request, Failure::new(FailureKind::Invalid, text)),
        }
    }

    fn refuse_full(&self, admitted: Admitted<T>) {
        add(&self.stats.refused_full, 1);
        let full = Failure::new(FailureKind::Full, "the disk is full for this class");
        self.refuse(admitted.request, Failure { retry_after_ms: Some(ROOM_RETRY_MS), ..full });
    }

    /// A put is durable: the index points at it.
    pub(super) fn apply_put(&mut self, fragment: FragmentId, place: Place) {
        self.space.end(place.segment);
        if let Some(pending) = self.pending.get_mut(&fragment) {
            pending.put = None;
            if pending.deletes == 0 {
                self.pending.remove(&fragment);
            }
        }
        if let Some(old) = self.index.insert(IndexEntry { fragment, place, quarantined: false }) {
            if old.quarantined {
                add(&self.stats.fragments_repaired, 1);
            }
            self.bury_record(&old);
        }
        self.dead.revive(fragment);
    }

    /// Accounts for a record that the index no longer points at.
    pub(super) fn bury_record(&mut self, old: &IndexEntry) {
        self.space.remove(old.place.segment, old.place.record_bytes());
        self.dead.supersede(old.fragment, old.place.segment);
        if old.quarantined {
            self.space.unpin(old.place.segment);
        }
        (self.reclaim_due, self.compaction_stuck) = (true, false);
    }
}

pub(super) fn other_bytes(fragment: FragmentId) -> Failure {
    Failure::new(FailureKind::Invalid, format!("fragment {fragment} exists with other bytes"))
}

pub(super) fn stored() -> Answer {
    Ok((StorageReply::Stored, Bytes::new()))
}
