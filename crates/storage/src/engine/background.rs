//! The turns of background work on a rotating disk, and its runs of neighbouring records.
//!
//! The drive serves what it has been given in its own order, so the shares of the I/O classes end at its queue. Scrub,
//! compaction and repair therefore have one read in the drive at a time, and rest after it while clients use the disk.

use crate::index::{IndexEntry, Place};
use plinth_journal::ReadToken;
use std::time::{Duration, Instant};

/// Most bytes of one run: the seek before it then costs a fifth of its time.
const RUN_BYTES_MAX: u64 = 8 << 20;
/// Most dead bytes between two records of a run. Passing over more takes longer than a rotation.
const GAP_BYTES_MAX: u64 = 1 << 20;
/// What an operation is taken to cost the drive: a seek, and its bytes.
const SEEK: Duration = Duration::from_millis(10);
const BYTES_PER_MICROSECOND: u64 = 200;
/// Beside clients, background work gets one part in so many of the disk's time.
const TIME_PARTS: u32 = 5;
/// For how long a client's request counts as use of the disk.
const IN_USE_FOR: Duration = Duration::from_secs(1);

/// Returns whether a record can be read together with those before it.
pub(super) fn continues(run: &[IndexEntry], next: Place) -> bool {
    let (Some(first), Some(last)) = (run.first(), run.last()) else { return true };
    let (start, end) = (u64::from(next.offset()), u64::from(last.place.offset()) + last.place.record_bytes());
    next.segment == first.place.segment
        && (end..=end + GAP_BYTES_MAX).contains(&start)
        && start + next.record_bytes() - u64::from(first.place.offset()) <= RUN_BYTES_MAX
}

/// Returns the bytes from the start of a run to the end of a record in it.
pub(super) fn bytes_through(first: Place, last: Place) -> u64 {
    u64::from(last.offset() - first.offset()) + last.record_bytes()
}

/// Whose turn it is.
#[derive(Default)]
pub(super) struct Background {
    /// The read that has the turn, while it is in flight.
    pub(super) read: Option<ReadToken>,
    /// When the next turn may begin; absent once that has passed.
    pub(super) rests_until: Option<Instant>,
    /// Turns so far. Scrub, compaction and requests come first by turns, so that none starves.
    pub(super) turns: u64,
    client_at: Option<Instant>,
}

impl Background {
    pub(super) fn is_free(&self) -> bool {
        self.read.is_none() && self.rests_until.is_none()
    }

    pub(super) fn note_client(&mut self, now: Instant) {
        self.client_at = Some(now);
    }

    /// Begins a turn of so many operations with so many bytes each.
    pub(super) fn take(&mut self, now: Instant, operations: u32, bytes: u64) {
        let cost = (SEEK + Duration::from_micros(bytes / BYTES_PER_MICROSECOND)) * operations;
        let is_in_use = self.client_at.is_some_and(|at| now < at + IN_USE_FOR);
        self.rests_until = is_in_use.then(|| now + cost * TIME_PARTS);
        self.turns += 1;
    }
}
