//! Byte budgets: limits on the bytes in flight that many requests share.
//!
//! A caller that can refuse work reserves its bytes beforehand ([`Budget::take`]). A caller that learns of bytes only
//! on arrival counts them ([`Budget::count`]) and stops reading while the sum exceeds the limit ([`Budget::is_over`]).

use bytes::Bytes;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Waker;

/// Counts bytes in flight against a bound.
pub struct Budget {
    used: AtomicUsize,
    bytes_max: usize,
    waiting: Mutex<Vec<Waker>>,
}

impl Budget {
    /// Makes a budget of `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        Budget { used: AtomicUsize::new(0), bytes_max, waiting: Mutex::default() }
    }

    /// Takes `bytes` out of the budget, if so many are left.
    pub fn take(self: &Arc<Self>, bytes: usize) -> Option<Permit> {
        let fits = |used: usize| used.checked_add(bytes).filter(|&sum| sum <= self.bytes_max);
        self.used.try_update(SeqCst, SeqCst, fits).ok()?;
        Some(Permit { budget: self.clone(), bytes })
    }

    /// Counts bytes that have arrived already, also beyond the bound. A connection asks before it reads on, so that the
    /// bound is exceeded by at most one read of each connection.
    pub fn count(&self, bytes: usize) {
        self.used.fetch_add(bytes, SeqCst);
    }

    /// Counts bytes as gone, and wakes those who wait once the sum is within the bound.
    pub fn release(&self, bytes: usize) {
        let before = self.used.fetch_sub(bytes, SeqCst);
        if before > self.bytes_max && before - bytes <= self.bytes_max {
            let waiting = std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner));
            waiting.into_iter().for_each(Waker::wake);
        }
    }

    /// Returns whether the sum is above the bound; then the waker is called when it no longer is.
    pub fn is_over(&self, waker: &Waker) -> bool {
        if self.used.load(SeqCst) <= self.bytes_max {
            return false;
        }
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if !waiting.iter().any(|known| known.will_wake(waker)) {
            waiting.push(waker.clone());
        }
        // Looked at again under the lock: a release in between has woken nobody.
        self.used.load(SeqCst) > self.bytes_max
    }

    /// Returns the bytes in flight.
    pub fn used_bytes(&self) -> usize {
        self.used.load(SeqCst)
    }
}

/// Bytes taken out of a budget; they go back when it is dropped.
pub struct Permit {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Permit {
    /// Takes `bytes` more out of the budget, if so many are left.
    pub fn grow(&mut self, bytes: usize) -> bool {
        let more = self.budget.take(bytes);
        let grown = more.is_some();
        if let Some(mut more) = more {
            self.bytes += std::mem::take(&mut more.bytes);
        }
        grown
    }

    /// Ties the permit to bytes: it goes back when the last clone of them is dropped.
    pub fn guard(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Guarded { bytes, _permit: self })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}

struct Guarded {
    bytes: Bytes,
    _permit: Permit,
}

impl AsRef<[u8]> for Guarded {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_back_when_the_last_clone_is_dropped() {
        let budget = Arc::new(Budget::new(100));
        let mut permit = budget.take(50).unwrap();
        assert!(permit.grow(10) && !permit.grow(41));
        assert!(budget.take(41).is_none());
        let bytes = permit.guard(Bytes::from_static(b"frames"));
        let clone = bytes.slice(2..);
        drop(bytes);
        assert_eq!((budget.used_bytes(), &clone[..]), (60, &b"ames"[..]));
        drop(clone);
        assert_eq!(budget.used_bytes(), 0);
        assert!(budget.take(100).is_some());
    }

    #[test]
    fn who_waits_is_woken_once_the_sum_is_within_the_bound() {
        struct Woken(AtomicUsize);
        impl std::task::Wake for Woken {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, SeqCst);
            }
        }
        let woken = Arc::new(Woken(AtomicUsize::new(0)));
        let waker = Waker::from(woken.clone());
        let budget = Budget::new(100);
        budget.count(100);
        assert!(!budget.is_over(&waker), "the bound itself is within it");
        budget.count(60);
        assert!(budget.is_over(&waker) && budget.is_over(&waker));
        budget.release(50);
        assert_eq!(woken.0.load(SeqCst), 0, "still above the bound");
        budget.release(50);
        assert_eq!((woken.0.load(SeqCst), budget.used_bytes()), (1, 60));
    }
}
