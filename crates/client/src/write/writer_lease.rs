//! The state of a client's writer id: the id in use, the sequence number of its next stripe, and when to rotate it.

use plinth_protocol::{Failure, WriterId};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Pause before a rotation that failed is tried again.
pub(crate) const ROTATION_RETRY: Duration = Duration::from_secs(30);

/// A writer id in use, and the sequence of its stripes.
pub(crate) struct WriterLease {
    pub(crate) writer: WriterId,
    pub(crate) taken: Instant,
    sequence: AtomicU64,
}

impl WriterLease {
    /// Makes the lease of an id that group 0 has just handed out.
    pub(crate) fn new(writer: WriterId) -> Self {
        WriterLease { writer, taken: Instant::now(), sequence: AtomicU64::new(0) }
    }

    /// Returns the sequence of the next stripe.
    pub(crate) fn next_sequence(&self) -> u64 {
        self.sequence.fetch_add(1, Relaxed)
    }
}

/// The writer id of a client.
#[derive(Default)]
pub(crate) struct WriterSlot {
    current: Mutex<Option<Arc<WriterLease>>>,
    /// Held by whoever asks group 0; when the last request failed, and how.
    pub(crate) asking: tokio::sync::Mutex<Option<(Instant, Failure)>>,
    /// When a rotation may be tried: absent before the first.
    rotate_after: Mutex<Option<Instant>>,
}

impl WriterSlot {
    /// Returns the id in use.
    pub(crate) fn current(&self) -> Option<Arc<WriterLease>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Takes an id into use, unless a later one is.
    pub(crate) fn set(&self, lease: Arc<WriterLease>) {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.as_ref().is_none_or(|known| known.writer < lease.writer) {
            *current = Some(lease);
        }
    }

    /// Returns whether the caller shall rotate now; the others go on meanwhile.
    pub(crate) fn begins_rotation(&self, now: Instant) -> bool {
        let mut after = self.rotate_after.lock().unwrap_or_else(PoisonError::into_inner);
        let begins = after.is_none_or(|after| now >= after);
        if begins {
            *after = Some(now + ROTATION_RETRY);
        }
        begins
    }

    /// Stops using an id and those before it; returns whether one of them was in use.
    pub(crate) fn retire(&self, writer: WriterId) -> bool {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        current.take_if(|lease| lease.writer <= writer).is_some()
    }
}
