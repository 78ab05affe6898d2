//! Disk reads that readers of objects share, so that each range is fetched once.
//!
//! Whoever needs a range that is being read waits for that read. A reader of a degraded stripe also keeps its reads
//! until it has passed the stripe: it needs the surviving ranges twice, for themselves and to rebuild the lost ones.

use crate::cluster::view::ClusterView;
use crate::geometry::Piece;
use crate::share::Share;
use bytes::Bytes;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{DiskId, Failure, FragmentId};
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use tokio::sync::OnceCell;

/// What a read asks for.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ReadKey {
    pub(super) disk: DiskId,
    pub(super) fragment: FragmentId,
    pub(super) first: usize,
    pub(super) count: usize,
    pub(super) is_checked: bool,
}

/// The reads of a client that somebody waits for or keeps.
#[derive(Default)]
pub(crate) struct SharedReads(Mutex<HashMap<ReadKey, Weak<SharedRead>>>);

/// One read. If the task that makes it is cancelled, the next one that waits takes over.
pub(super) struct SharedRead {
    all: Arc<SharedReads>,
    key: ReadKey,
    pub(super) outcome: OnceCell<Result<Bytes, Failure>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedReads {
    /// Returns a read, which is new unless somebody has it.
    pub(super) fn join(self: &Arc<Self>, key: ReadKey) -> Arc<SharedRead> {
        let mut reads = lock(&self.0);
        let known = reads.entry(key).or_default();
        known.upgrade().unwrap_or_else(|| {
            let read = Arc::new(SharedRead { all: self.clone(), key, outcome: OnceCell::new() });
            *known = Arc::downgrade(&read);
            read
        })
    }
}

impl SharedRead {
    /// Lets nobody else join this read.
    fn close(&self) {
        let mut reads = lock(&self.all.0);
        if reads.get(&self.key).is_some_and(|known| std::ptr::eq(known.as_ptr(), self)) {
            reads.remove(&self.key);
        }
    }
}

impl Drop for SharedRead {
    fn drop(&mut self) {
        self.close();
    }
}

/// What one reader keeps of one stripe.
#[derive(Default)]
pub(crate) struct KeptReads {
    /// The reader's pieces of the stripe, each with whether it expects to rebuild it. Unset if it expects that of none.
    pieces: OnceLock<Vec<(Piece, bool)>>,
    /// Each with its share of the read budget.
    reads: Mutex<Vec<(Arc<SharedRead>, Share)>>,
}

impl KeptReads {
    /// Has reads kept from now on, if the pieces span fragments of which one will probably be rebuilt.
    pub(super) fn plan(&self, view: &ClusterView, stripe: &StripeRef, pieces: &[Piece]) {
        let is_lost = |piece: &Piece| {
            let location = view.fragment_location(stripe, piece.index).filter(|_| !stripe.is_missing(piece.index));
            !location.is_some_and(|it| it.readable && !it.ejected && it.health.has_answered())
        };
        if pieces.iter().any(|piece| piece.index != pieces[0].index) && pieces.iter().any(is_lost) {
            self.pieces.get_or_init(|| pieces.iter().map(|piece| (piece.clone(), is_lost(piece))).collect());
        }
    }

    /// Returns whether reads are to be kept.
    pub(super) fn is_keeping(&self) -> bool {
        self.pieces.get().is_some()
    }

    /// Returns the frames to read and keep for some frames of a fragment, so that all who need them ask alike: those of
    /// the piece that has them, or for parity those of the first lost piece that needs them.
    pub(super) fn widened(&self, stripe: &StripeRef, index: u8, frames: Range<usize>) -> Option<Range<usize>> {
        let is_parity = index >= stripe.code.k;
        let fitting =
            self.pieces.get()?.iter().filter(|(piece, is_lost)| piece.index == index || is_parity && *is_lost);
        let mut ranges = fitting.map(|(piece, _)| piece.first..piece.first + piece.count);
        ranges.find(|range| range.start <= frames.start && frames.end <= range.end)
    }

    /// Keeps a read, if it is kept already or `share` finds memory for it. Returns whether it is kept.
    pub(super) fn keep(&self, read: &Arc<SharedRead>, share: impl FnOnce() -> Option<Share>) -> bool {
        let mut reads = lock(&self.reads);
        reads.iter().any(|(kept, _)| Arc::ptr_eq(kept, read))
            || share().map(|it| reads.push((read.clone(), it))).is_some()
    }

    /// Ends a read that has failed, for all readers: a retry must ask the disk again.
    pub(super) fn discard(&self, read: &Arc<SharedRead>) {
        read.close();
        lock(&self.reads).retain(|(kept, _)| !Arc::ptr_eq(kept, read));
    }

    /// Returns whether anything is kept.
    pub(super) fn holds_memory(&self) -> bool {
        self.is_keeping() && !lock(&self.reads).is_empty()
    }

    /// Frees what is kept.
    pub(super) fn give_back(&self) {
        lock(&self.reads).clear();
    }
}
