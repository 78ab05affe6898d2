//! The state of the engine's unfinished operations: requests, appends, reads, deletes, a compaction and a checkpoint.
//! The neighbouring modules hold the logic.

use super::request::Request;
use crate::admission::CheckedPut;
use crate::checkpoint::{PartPlace, SegmentLife};
use crate::dead::DeadRecord;
use crate::index::{IndexEntry, Place};
use bytes::Bytes;
use plinth_journal::{Journal, Mark, SegmentInfo, Sequence};
use plinth_wire::FragmentId;
use plinth_wire::storage::{DamagedPage, IoClass};
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

/// Records replayed at a start from which a checkpoint is written at once: about a second of reading.
const REPLAYED_RECORDS_MAX: u64 = 65_536;

/// A request that was let in, with what has been found out about it.
pub(super) struct Admitted<T> {
    pub(super) request: Request<T>,
    /// Set once a put has passed its check.
    pub(super) checked: Option<CheckedPut>,
    /// Whether memory for a read's bytes has been reserved.
    pub(super) reserved: bool,
}

/// What a queued append does once it is durable.
pub(super) enum Effect<T> {
    Put { fragment: FragmentId, place: Place, payload: Bytes, waiters: Vec<Waiter<T>> },
    Tombstone { fragments: Vec<FragmentId>, segment: u32 },
    TombstoneMoved { fragments: Vec<FragmentId>, segment: u32 },
    Moved { fragment: FragmentId, from: Place, to: Place },
    CheckpointPart { place: Place },
    CheckpointRoot { place: Place },
}

/// An append that is not durable yet.
pub(super) struct Appended<T> {
    pub(super) sequence: Sequence,
    pub(super) queued: Instant,
    pub(super) effect: Effect<T>,
}

/// Someone who waits for an append.
pub(super) struct Waiter<T> {
    pub(super) class: IoClass,
    pub(super) arrived: Instant,
    pub(super) responder: T,
}

/// Appends of a fragment that are not durable yet.
#[derive(Default)]
pub(super) struct Pending {
    pub(super) put: Option<Sequence>,
    pub(super) deletes: u32,
}

/// A read that is with the journal, and what it is for.
pub(super) enum ReadWork<T> {
    /// Frames for a caller.
    Frames { waiter: Waiter<T>, fragment: FragmentId, place: Place, first: u16, range: (usize, usize), tries: u8 },
    /// The header for a caller.
    Header { waiter: Waiter<T>, fragment: FragmentId, place: Place, tries: u8 },
    /// The stored frames, to be compared with a put of the same fragment.
    Compare { bytes: u64, entry: IndexEntry, admitted: Box<Admitted<T>>, tries: u8 },
    /// A whole record that compaction moves.
    Move { entry: IndexEntry, tries: u8 },
    /// A whole record that the scrub verifies.
    Scrub { entry: IndexEntry, tries: u8 },
    /// Neighbouring records that compaction moves.
    MoveRun(Vec<IndexEntry>),
    /// Neighbouring records that the scrub verifies.
    ScrubRun(Vec<IndexEntry>),
    /// A record of the checkpoint that the scrub verifies.
    Checkpoint { place: Place, tries: u8 },
    /// The header of a quarantined fragment, for a list of them.
    Damaged { waiter: Waiter<T>, list: DamageList },
}

/// A page of quarantined fragments whose headers are being read, one after the other.
pub(super) struct DamageList {
    /// Those whose headers have not been read, the one that is being read first.
    pub(super) left: VecDeque<IndexEntry>,
    pub(super) page: DamagedPage,
}

/// A delete that waits, and how many of its fragments it found.
pub(super) struct Deleter<T> {
    pub(super) waiter: Waiter<T>,
    pub(super) found: u32,
}

/// Deletes on their way to durability.
pub(super) struct Deletes<T> {
    /// Fragments whose tombstones are not appended yet.
    pub(super) batch: Vec<FragmentId>,
    /// Who waits for the batch.
    pub(super) batch_waiters: Vec<Deleter<T>>,
    /// Who waits for an append, in its order.
    pub(super) waiting: VecDeque<(Sequence, Deleter<T>)>,
}

impl<T> Default for Deletes<T> {
    fn default() -> Self {
        Deletes { batch: Vec::new(), batch_waiters: Vec::new(), waiting: VecDeque::new() }
    }
}

impl<T> Deletes<T> {
    /// Returns how many deletes are not answered yet.
    pub(super) fn waiting(&self) -> usize {
        self.batch_waiters.len() + self.waiting.len()
    }
}

/// The compaction of some segments, one after the other. One walk over the index finds the records of all.
pub(super) struct Compaction {
    /// The segments that are not done, the present one last.
    pub(super) sources: Vec<SegmentInfo>,
    /// By segment number: whether it is a source.
    pub(super) is_source: Vec<bool>,
    /// The last entry of the index that has been looked at.
    pub(super) cursor: Option<FragmentId>,
    pub(super) scanned: bool,
    /// The entries of the sources that have not been begun.
    pub(super) waiting: BTreeMap<u32, Vec<IndexEntry>>,
    /// Those of the present source, the next one last.
    pub(super) found: Vec<IndexEntry>,
    /// So many of them are read one by one, because their run could not be read.
    pub(super) singles: usize,
    /// Bytes of records being read or appended.
    pub(super) moving_bytes: u64,
    /// Tombstones to be written anew; absent until the source's records have moved.
    pub(super) tombstones: Option<Vec<FragmentId>>,
    /// Tombstone records appended anew and not durable yet.
    pub(super) tombstone_records: u32,
}

impl Compaction {
    /// Begins with segments of which nothing has been looked at, if there are any.
    pub(super) fn new(mut sources: Vec<SegmentInfo>) -> Option<Self> {
        let mut is_source = vec![false; sources.iter().map(|info| info.segment.0).max()? as usize + 1];
        sources.iter().for_each(|info| is_source[info.segment.0 as usize] = true);
        sources.reverse();
        Some(Compaction {
            sources,
            is_source,
            cursor: None,
            scanned: false,
            waiting: BTreeMap::new(),
            found: Vec::new(),
            singles: 0,
            moving_bytes: 0,
            tombstones: None,
            tombstone_records: 0,
        })
    }
}

/// What a checkpoint under way writes next.
pub(super) enum Step {
    Segments {
        rest: Vec<SegmentLife>,
    },
    Index {
        cursor: Option<FragmentId>,
        ended: bool,
    },
    Dead {
        rest: Vec<DeadRecord>,
    },
    Root,
    /// The root is appended; when durable, it is set.
    RootDurable,
    /// The journal has been asked to start its next recovery here.
    Setting,
}

/// A checkpoint under way.
pub(super) struct Writing {
    pub(super) number: u64,
    pub(super) mark: Mark,
    pub(super) step: Step,
    pub(super) parts: Vec<PartPlace>,
    pub(super) parts_in_flight: usize,
    pub(super) fragments: u64,
    pub(super) root: Option<Place>,
}

/// Where checkpoints stand.
#[derive(Default)]
pub(super) struct Checkpointing {
    pub(super) writing: Option<Writing>,
    /// Number of the last checkpoint that was begun.
    pub(super) last: u64,
    /// Records of the checkpoint that is in force, root included.
    pub(super) places: Vec<Place>,
    /// Bytes that the journal had written when the last checkpoint was begun.
    pub(super) written_bytes: u64,
    /// Changes of the index since then.
    pub(super) changes: u64,
    /// Whether somebody has asked for one.
    pub(super) is_asked: bool,
    /// Whether the one in force is damaged.
    pub(super) is_damaged: bool,
    /// Its records that the scrub has yet to verify in this round, from the last to the first.
    pub(super) unverified: Vec<Place>,
}

impl Checkpointing {
    /// Takes over a checkpoint that recovery has loaded, and how many records were replayed on top:
    /// the next start shall not have to do so again.
    pub(super) fn loaded(number: u64, places: Vec<Place>, replayed: u64) -> Self {
        let is_asked = replayed >= REPLAYED_RECORDS_MAX;
        Checkpointing { last: number, places, changes: replayed, is_asked, ..Checkpointing::default() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.writing.is_none()
    }

    /// Notes a change of the index.
    pub(super) fn note_change(&mut self) {
        self.changes += 1;
    }

    /// Returns whether anything has changed since the last checkpoint was begun.
    pub(super) fn has_changes(&self) -> bool {
        self.changes > 0
    }

    /// Returns whether a checkpoint is asked for, or the journal has written `bytes` since the last.
    pub(super) fn is_due(&self, journal: &Journal, bytes: u64) -> bool {
        let grown = journal.stats().bytes >= self.written_bytes + bytes;
        self.writing.is_none() && (grown || self.is_asked)
    }
}
