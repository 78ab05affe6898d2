//! Locks a mutex and ignores poisoning. A panic on any thread ends the process, so no thread sees half-changed data.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex, whatever happened to its last holder.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
