//! The clock that all parts of a chaos run share, and helpers for polling and locking.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// How often a condition is looked at. Most looks start a process.
const POLL_EVERY: Duration = Duration::from_millis(250);

/// Monotonic time since a run began. History, faults and timeline all count from it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    began: Instant,
    /// The wall time of the beginning, by which lines of logs are placed.
    pub(crate) began_unix_ms: u64,
}

impl Clock {
    pub(crate) fn start() -> Clock {
        Clock { began: Instant::now(), began_unix_ms: unix_ms() }
    }

    pub(crate) fn ns(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    pub(crate) fn seconds(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }
}

pub(crate) fn unix_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

/// Asks until there is an answer, or the time is over. It asks at least once.
pub(crate) fn poll<T>(within: Duration, mut ask: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + within;
    loop {
        let is_last = Instant::now() >= deadline;
        match ask() {
            None if !is_last => std::thread::sleep(POLL_EVERY),
            answer => return answer,
        }
    }
}

/// Locks, also after a panic elsewhere: faults must be healed whatever has happened.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
