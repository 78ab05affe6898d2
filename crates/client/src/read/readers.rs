//! The registry of open object readers, which reclaims read-ahead memory from stalled ones.
//!
//! All readers share one memory budget for reading ahead. A reader whose S3 client hardly reads could hold that memory
//! indefinitely. So each reader holds at most a share of the free memory, and when memory is scarce, other readers
//! discard a stalled reader's read-ahead. The stalled reader fetches it again on demand. Bytes that a caller has
//! already received are not affected.

use plinth_protocol::{BucketId, Failure, HybridTime};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A reader that nobody has asked for so long, although it has bytes, is stalled.
const STALLED_AFTER: Duration = Duration::from_millis(250);
/// How often stalled readers are looked for at most: a look costs a walk over all readers.
const RECLAIM_EVERY: Duration = Duration::from_millis(50);

/// A read that has gone on for a while.
pub(crate) struct LongRead {
    pub(crate) bucket: BucketId,
    pub(crate) key: String,
    pub(crate) version: HybridTime,
    pub(crate) opened: Instant,
    /// Ready when the reader is dropped.
    pub(crate) ended: oneshot::Receiver<()>,
}

/// What a reader has fetched ahead, as far as others may take it back.
pub(crate) trait Reclaimable: Send {
    /// Returns whether bytes are here, or on their way, that the caller has not asked for since a while.
    fn is_stalled(&self, now: Instant, after: Duration) -> bool;

    /// Gives back what has been fetched and not handed out; it is fetched again when the caller asks.
    fn give_back(&mut self);

    /// Returns what is being read. It is asked once, when the read has gone on for a while.
    fn as_long_read(&mut self) -> LongRead;

    /// Ends the read with a failure.
    fn break_off(&mut self, failure: Failure);
}

/// The readers of one client that have anything to fetch.
#[derive(Default)]
pub(crate) struct Readers {
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    windows: BTreeMap<u64, Weak<Mutex<dyn Reclaimable>>>,
    next: u64,
    reclaimed: Option<Instant>,
}

impl Readers {
    fn lock(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes note of a reader; returns the number under which it leaves.
    pub(crate) fn enter(&self, window: Arc<Mutex<dyn Reclaimable>>) -> u64 {
        let mut open = self.lock();
        open.next += 1;
        let number = open.next;
        open.windows.insert(number, Arc::downgrade(&window));
        number
    }

    /// Returns the open readers among those with these numbers, and the number that the next new one gets.
    pub(crate) fn among(&self, numbers: Range<u64>) -> (Vec<Weak<Mutex<dyn Reclaimable>>>, u64) {
        let open = self.lock();
        (open.windows.range(numbers).map(|(_, window)| window.clone()).collect(), open.next + 1)
    }

    /// Forgets a reader.
    pub(crate) fn leave(&self, number: u64) {
        self.lock().windows.remove(&number);
    }

    /// Has stalled readers give back what they have fetched ahead. The caller may hold its own window.
    pub(crate) fn reclaim(&self, now: Instant) {
        let windows: Vec<Weak<Mutex<dyn Reclaimable>>> = {
            let mut open = self.lock();
            if open.reclaimed.is_some_and(|last| now < last + RECLAIM_EVERY) {
                return;
            }
            open.reclaimed = Some(now);
            open.windows.values().cloned().collect()
        };
        for window in windows.iter().filter_map(Weak::upgrade) {
            // A window that is in use is not stalled.
            let Ok(mut window) = window.try_lock() else { continue };
            if window.is_stalled(now, STALLED_AFTER) {
                window.give_back();
            }
        }
    }
}
