//! The in-memory view of one group's Raft log: entries by index, the vote, and the committed and purged positions.
//!
//! The view changes the moment an operation is called; durability follows. Payloads of recent
//! entries stay in RAM, within a byte budget; of older ones only the place in the journal is kept.

use super::LogId;
use super::record::{EntryKind, LogEntry, VoteWords};
use crate::mutex::lock;
use bytes::Bytes;
use plinth_journal::{Generation, Position, Sequence};
use plinth_protocol::{GroupId, HybridTime};
use plinth_state::machine::log_entry::batch_time;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex};

/// What an entry weighs beside its payload, where entries are kept by bytes.
const ENTRY_WEIGHT_BYTES: u64 = 256;

/// Where the journal has an entry's payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    /// The record's place on the disk.
    pub(crate) position: Position,
    /// The life of the segment.
    pub(crate) generation: Generation,
    /// The record's place in the order.
    pub(crate) sequence: Sequence,
    /// Bytes of the whole record, whole blocks.
    pub(crate) record_bytes: u32,
    /// Where the payload starts in the record's body.
    pub(crate) offset: u32,
}

/// One entry as the view keeps it.
#[derive(Debug, Clone)]
pub(crate) struct Slot {
    pub(crate) id: LogId,
    pub(crate) kind: EntryKind,
    pub(crate) length: u32,
    /// Where the journal has the payload; unknown until the record has been appended there.
    pub(crate) place: Option<Place>,
    /// The payload, while it is cached.
    pub(crate) payload: Option<Bytes>,
}

impl Slot {
    /// Returns the entry, where its payload is in RAM.
    pub(crate) fn cached(&self) -> Option<LogEntry> {
        let payload = if self.length == 0 { Bytes::new() } else { self.payload.clone()? };
        Some(LogEntry { id: self.id, kind: self.kind, payload })
    }
}

/// Why an append can't be: it would leave a hole.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("entry {found} can't follow: the next one is {expected}")]
pub(crate) struct Hole {
    pub(crate) expected: u64,
    pub(crate) found: LogId,
}

/// The log of one group.
#[derive(Debug, Default)]
pub(crate) struct GroupView {
    pub(crate) vote: Option<VoteWords>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    /// The latest time stamp of any entry that was ever appended here.
    pub(crate) time: HybridTime0,
    slots: VecDeque<Slot>,
    /// Payload bytes in RAM.
    cached_bytes: usize,
    /// Number of slots at the front whose payload is no longer in RAM.
    evicted: usize,
    /// Entries below this number are durable.
    durable_end: u64,
}

/// [`HybridTime`] that starts at zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HybridTime0(pub(crate) HybridTime);

impl Default for HybridTime0 {
    fn default() -> Self {
        HybridTime0(HybridTime(0))
    }
}

impl GroupView {
    /// Returns whether some entries of a current leader's log prove that it lacks a committed entry. Raft rules that out, so
    /// openraft takes the entries up to the committed one for equal without a look.
    ///
    /// One term can have several leaders, which are ordered by their ids.
    pub(crate) fn is_contradicted_by(&self, leader: &VoteWords, mut ids: impl Iterator<Item = LogId>) -> bool {
        let is_current = self.vote.as_ref().is_none_or(|own| (own.term, own.node) <= (leader.term, leader.node));
        let Some(committed) = self.committed.filter(|_| is_current) else { return false };
        ids.any(|id| match id.index.cmp(&committed.index) {
            std::cmp::Ordering::Less => id > committed,
            std::cmp::Ordering::Equal => id != committed,
            std::cmp::Ordering::Greater => id < committed,
        })
    }

    /// Returns the last entry, or the last purged one where none is left.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.slots.back().map(|slot| slot.id).or(self.purged)
    }

    /// Returns the last entry that is no later than an id. A stored committed position can be ahead of the durable entries, and a
    /// recovery then appends entries of a later term below it.
    pub(crate) fn last_up_to(&self, id: LogId) -> Option<LogId> {
        self.slots.iter().rev().map(|slot| slot.id).find(|own| *own <= id).or(self.purged.min(Some(id)))
    }

    /// Returns the number of the first entry that is still there, or of the next to come.
    pub(crate) fn first_index(&self) -> u64 {
        self.slots.front().map_or(self.next_index(), |slot| slot.id.index)
    }

    /// Returns the number that the next entry must have.
    pub(crate) fn next_index(&self) -> u64 {
        self.last().map_or(0, |id| id.index + 1)
    }

    /// Returns how many entries are there, and the bytes of their payloads.
    pub(crate) fn size(&self) -> (usize, u64) {
        (self.slots.len(), self.slots.iter().map(|slot| u64::from(slot.length)).sum())
    }

    /// Returns the slots of a range of numbers, as far as they exist.
    pub(crate) fn slots(&self, range: Range<u64>) -> impl Iterator<Item = &Slot> {
        let first = self.first_index();
        let start = range.start.max(first).min(first + self.slots.len() as u64) - first;
        let end = (range.end.max(first) - first).clamp(start, self.slots.len() as u64);
        self.slots.range(start as usize..end as usize)
    }

    /// Returns the id of the entry with this number.
    pub(crate) fn id_at(&self, index: u64) -> Option<LogId> {
        self.slots(index..index.checked_add(1)?).next().map(|slot| slot.id)
    }

    /// Returns the slot with this number.
    pub(crate) fn slot_mut(&mut self, index: u64) -> Option<&mut Slot> {
        let first = self.first_index();
        self.slots.get_mut(index.checked_sub(first)? as usize)
    }

    /// Appends an entry after the last one. A log that never held anything may start anywhere.
    pub(crate) fn append(&mut self, entry: &LogEntry, place: Option<Place>) -> Result<(), Hole> {
        let starts = self.slots.is_empty() && self.purged.is_none();
        if entry.id.index != self.next_index() && !starts {
            return Err(Hole { expected: self.next_index(), found: entry.id });
        }
        if entry.kind == EntryKind::Batch
            && let Ok(time) = batch_time(&entry.payload)
        {
            self.time = self.time.max(HybridTime0(time));
        }
        self.cached_bytes += entry.payload.len();
        self.slots.push_back(Slot {
            id: entry.id,
            kind: entry.kind,
            length: entry.payload.len() as u32,
            place,
            payload: Some(entry.payload.clone()),
        });
        self.assert_consistent();
        Ok(())
    }

    /// Takes over the entries that recovery has found: durable, in order, not in RAM.
    pub(crate) fn restore(&mut self, slots: impl Iterator<Item = Slot>) {
        self.slots = slots.collect();
        self.evicted = self.slots.len();
        self.durable_end = self.next_index();
    }

    /// Drops the entries after `last`; all of them where it is `None`.
    pub(crate) fn truncate_after(&mut self, last: Option<LogId>) {
        let keep_end = last.map_or(0, |id| id.index + 1);
        while self.slots.back().is_some_and(|slot| slot.id.index >= keep_end) {
            let slot = self.slots.pop_back().expect("the loop's condition saw it");
            self.cached_bytes -= slot.payload.map_or(0, |payload| payload.len());
        }
        self.evicted = self.evicted.min(self.slots.len());
        self.durable_end = self.durable_end.min(keep_end);
        self.assert_consistent();
    }

    /// Drops the entries up to and with `upto`.
    pub(crate) fn purge(&mut self, upto: LogId) {
        if self.purged.is_some_and(|purged| purged >= upto) {
            return;
        }
        while self.slots.front().is_some_and(|slot| slot.id.index <= upto.index) {
            let slot = self.slots.pop_front().expect("the loop's condition saw it");
            self.cached_bytes -= slot.payload.map_or(0, |payload| payload.len());
            self.evicted = self.evicted.saturating_sub(1);
        }
        self.purged = Some(upto);
        self.assert_consistent();
    }

    /// Checks the view's own bookkeeping, in constant time. Entries are found by their distance from the first one, so a
    /// hole would return the wrong entry.
    fn assert_consistent(&self) {
        assert!(self.evicted <= self.slots.len(), "only entries that exist are evicted");
        match self.slots.front().zip(self.slots.back()) {
            Some((first, last)) => {
                assert_eq!(last.id.index - first.id.index + 1, self.slots.len() as u64, "the log has no hole");
            }
            None => assert_eq!(self.cached_bytes, 0, "an empty log caches no payload"),
        }
    }

    /// Notes that entries below `end` are durable.
    pub(crate) fn set_durable(&mut self, end: u64) {
        self.durable_end = self.durable_end.max(end);
    }

    /// Drops payloads from RAM, oldest first, until at most `budget` bytes are left; entries that the
    /// journal can't be asked for yet stay.
    pub(crate) fn evict(&mut self, budget: usize) {
        while self.cached_bytes > budget {
            let Some(slot) = self.slots.get_mut(self.evicted) else { return };
            if slot.place.is_none() || slot.id.index >= self.durable_end {
                return;
            }
            self.cached_bytes -= slot.payload.take().map_or(0, |payload| payload.len());
            self.evicted += 1;
        }
    }

    /// Returns what the entries from a number on weigh.
    pub(crate) fn bytes_from(&self, first: u64) -> u64 {
        self.slots(first..u64::MAX).map(|slot| u64::from(slot.length) + ENTRY_WEIGHT_BYTES).sum()
    }

    /// Returns the last entry that may go: at most `flushed`, and so that `keep_bytes` of payload stay behind it.
    pub(crate) fn purge_candidate(&self, flushed: u64, keep_bytes: u64) -> Option<u64> {
        let mut kept = 0u64;
        for slot in self.slots.iter().rev() {
            // An entry without payload counts too: a quiet group must not keep entries for ever.
            kept += u64::from(slot.length) + ENTRY_WEIGHT_BYTES;
            if kept > keep_bytes && slot.id.index <= flushed {
                return Some(slot.id.index);
            }
        }
        None
    }

    /// Returns the last entry of each leader among the entries from `first` to `last`, and `last`.
    pub(crate) fn leader_ends(&self, range: Range<u64>) -> Vec<LogId> {
        let mut ends: Vec<LogId> = Vec::new();
        for slot in self.slots(range) {
            match ends.last_mut() {
                Some(end) if (end.term, end.leader) == (slot.id.term, slot.id.leader) => *end = slot.id,
                _ => ends.push(slot.id),
            }
        }
        ends
    }
}

/// The views of all groups, shared between the engine and the callers.
#[derive(Default)]
pub(crate) struct Groups {
    map: Mutex<BTreeMap<GroupId, Arc<Mutex<GroupView>>>>,
}

impl Groups {
    /// Returns the view of a group; an empty one where the log has none.
    pub(crate) fn get(&self, group: GroupId) -> Arc<Mutex<GroupView>> {
        lock(&self.map).entry(group).or_default().clone()
    }

    /// Returns how many groups there are.
    pub(crate) fn count(&self) -> usize {
        lock(&self.map).len()
    }

    /// Returns all views, in order of groups.
    pub(crate) fn all(&self) -> Vec<(GroupId, Arc<Mutex<GroupView>>)> {
        lock(&self.map).iter().map(|(group, view)| (*group, view.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_committed_position_beyond_the_entries_of_its_term_counts_up_to_the_last_of_them() {
        let id = |term, index| LogId { term, leader: plinth_protocol::NodeId(1), index };
        let mut view = GroupView::default();
        for id in [id(3, 0), id(3, 1), id(4, 2)] {
            view.append(&LogEntry { id, kind: EntryKind::Blank, payload: Bytes::new() }, None).unwrap();
        }
        let found = [id(2, 0), id(3, 0), id(3, 5), id(4, 9)].map(|hint| view.last_up_to(hint));
        assert_eq!(found, [None, Some(id(3, 0)), Some(id(3, 1)), Some(id(4, 2))]);
    }

    #[test]
    fn only_a_current_leader_without_a_committed_entry_shows_a_fork() {
        let id = |term, leader, index| LogId { term, leader: plinth_protocol::NodeId(leader), index };
        let vote = |term, node| VoteWords { term, node: plinth_protocol::NodeId(node), committed: true };
        let view = GroupView { vote: Some(vote(1, 4)), committed: Some(id(1, 4, 5)), ..GroupView::default() };
        let is_fork = |leader, id| view.is_contradicted_by(&leader, std::iter::once(id));
        assert!(!is_fork(vote(1, 3), id(1, 3, 5)), "a deposed leader of the same term");
        assert!([id(1, 3, 1), id(1, 4, 5), id(2, 3, 6)].into_iter().all(|id| !is_fork(vote(2, 3), id)));
        assert!([id(2, 3, 4), id(2, 3, 5), id(1, 3, 6)].into_iter().all(|id| is_fork(vote(2, 3), id)));
    }
}
