//! Disk reads that readers of objects share, so that each range is fetched once.
//!
//! Whoever needs a range that is being read waits for that read. A reader of a degraded stripe also keeps its reads
//! until it has passed the stripe: it needs the surviving ranges twice, for themselves and to rebuild the lost ones.

use crate::client::Client;
use crate::cluster::view::{ClusterView, Location};
use crate::geometry::Piece;
use crate::read::fetch::{Proof, Rows};
use crate::share::Share;
use bytes::Bytes;
use plinth_protocol::frame::FRAME_BYTES;
use plinth_protocol::storage::IoClass;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{DiskId, Failure, FragmentId};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use tokio::sync::OnceCell;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct ReadKey {
    disk: DiskId,
    fragment: FragmentId,
    first: usize,
    count: usize,
    proof: Proof,
}

/// The reads of a client that somebody waits for or keeps.
#[derive(Default)]
pub(crate) struct SharedReads(Mutex<HashMap<ReadKey, Weak<SharedRead>>>);

/// One read. If the task that makes it is cancelled, the next one that waits takes over.
struct SharedRead {
    all: Arc<SharedReads>,
    key: ReadKey,
    outcome: OnceCell<Result<Bytes, Failure>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedReads {
    /// Returns the read of these rows, which is new unless somebody has it.
    fn join(self: &Arc<Self>, location: &Location, rows: Rows<'_>) -> Arc<SharedRead> {
        let (fragment, count) = (rows.stripe.fragment(rows.index), rows.frames_in(rows.index));
        let key = ReadKey { disk: location.disk, fragment, first: rows.first, count, proof: rows.proof };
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
    /// The reader's pieces of the stripe, if it expects to rebuild one of them.
    pieces: OnceLock<Vec<Piece>>,
    /// Each with its share of the read budget.
    reads: Mutex<Vec<(Arc<SharedRead>, Share)>>,
}

impl KeptReads {
    /// Has reads kept from now on, if the pieces span fragments of which one will probably be rebuilt.
    pub(crate) fn plan(&self, view: &ClusterView, stripe: &StripeRef, pieces: &[Piece]) {
        let is_readable = |piece: &Piece| {
            let location = view.fragment_location(stripe, piece.index).filter(|_| !stripe.is_missing(piece.index));
            location.is_some_and(|it| it.readable && !it.ejected && it.health.has_answered())
        };
        if pieces.iter().any(|piece| piece.index != pieces[0].index) && !pieces.iter().all(is_readable) {
            self.pieces.get_or_init(|| pieces.to_vec());
        }
    }

    /// Returns whether reads are to be kept.
    pub(crate) fn is_keeping(&self) -> bool {
        self.pieces.get().is_some()
    }

    /// Returns whether anything is kept.
    pub(crate) fn holds_memory(&self) -> bool {
        self.is_keeping() && !lock(&self.reads).is_empty()
    }

    /// Frees what is kept.
    pub(crate) fn give_back(&self) {
        lock(&self.reads).clear();
    }

    /// Returns a kept read that has the rows, unless memory is scarce. It is that of a whole piece if one has them all.
    fn keep<'a>(&self, client: &Client, location: &Location, rows: Rows<'a>) -> Option<(Arc<SharedRead>, Rows<'a>)> {
        let end = rows.first + rows.frames_in(rows.index);
        let covers =
            |piece: &&Piece| piece.index == rows.index && piece.first <= rows.first && end <= piece.first + piece.count;
        let piece = self.pieces.get()?.iter().find(covers);
        let whole = piece.map_or(rows, |piece| Rows { first: piece.first, count: piece.count, ..rows });
        let (read, budget) = (client.inner.shared_reads.join(location, whole), &client.inner.read_budget);
        let mut reads = lock(&self.reads);
        if !reads.iter().any(|(kept, _)| Arc::ptr_eq(kept, &read)) {
            // The other half is for reading ahead.
            let (free, own) = budget.free_and_own(&client.tenant);
            let bytes = Some(whole.bytes_in(rows.index)).filter(|bytes| own + 2 * bytes <= free)?;
            reads.push((read.clone(), budget.try_acquire(&client.tenant, bytes)?));
        }
        Some((read, whole))
    }
}

impl Client {
    /// As [`Client::read_rows`], but the rows of an object's reader may come from a read that is in flight or kept.
    pub(super) async fn read_shared(
        &self,
        location: &Location,
        class: IoClass,
        rows: Rows<'_>,
    ) -> Result<Bytes, Failure> {
        let Some(kept) = rows.kept else { return self.read_rows(location, class, rows).await };
        let (read, whole) =
            kept.keep(self, location, rows).unwrap_or_else(|| (self.inner.shared_reads.join(location, rows), rows));
        match read.outcome.get_or_init(|| self.read_rows(location, class, whole)).await {
            Ok(frames) => {
                let start = (rows.first - whole.first) * FRAME_BYTES;
                Ok(frames.slice(start..start + rows.bytes_in(rows.index)))
            }
            Err(failure) => {
                // A retry must ask the disk again.
                read.close();
                lock(&kept.reads).retain(|(other, _)| !Arc::ptr_eq(other, &read));
                Err(failure.clone())
            }
        }
    }
}
