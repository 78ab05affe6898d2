//! Tracks a disk's streak: a run of stalls and failures with no prompt reply between them. A long streak is reported to
//! the system group.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Strikes within this time are one: all requests that are under way meet the same stall.
const SAME_STRIKE_MS: u64 = 400;
/// Strikes further apart have nothing to do with each other.
const GAP_MS_MAX: u64 = 40_000;
/// Strikes, and time from the first to the last, from which on a streak is worth a hint.
const HINT_STRIKES_MIN: u32 = 4;
const HINT_SPAN_MS_MIN: u64 = 7_000;

#[derive(Default)]
struct Strikes {
    count: u32,
    first_ms: u64,
    last_ms: u64,
    /// Writes are among them: only a write ends the streak.
    writes: bool,
    /// Errors are among them, not only stalls.
    fails: bool,
    is_told: bool,
}

/// The present streak of a disk, if it has one.
#[derive(Default)]
pub(crate) struct Streak {
    /// Spares answers of a sound disk the lock.
    is_on: AtomicBool,
    strikes: Mutex<Strikes>,
}

impl Streak {
    fn lock(&self) -> MutexGuard<'_, Strikes> {
        self.strikes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a strike; returns whether it is a new one.
    pub(crate) fn strike(&self, now_ms: u64) -> bool {
        let mut strikes = self.lock();
        let gap_ms = now_ms.saturating_sub(strikes.last_ms);
        if !self.is_on.swap(true, Relaxed) || gap_ms > GAP_MS_MAX {
            *strikes = Strikes { first_ms: now_ms, ..Strikes::default() };
        } else if gap_ms < SAME_STRIKE_MS {
            return false;
        }
        (strikes.count, strikes.last_ms, strikes.is_told) = (strikes.count.saturating_add(1), now_ms, false);
        true
    }

    /// Notes what the last strike was about.
    pub(crate) fn describe(&self, is_write: bool, is_error: bool) {
        let mut strikes = self.lock();
        strikes.writes |= is_write;
        strikes.fails |= is_error;
    }

    /// Notes an answer. A prompt one ends the streak.
    pub(crate) fn answered(&self, is_write: bool, is_prompt: bool) {
        if self.is_on.load(Relaxed) && is_prompt && (is_write || !self.lock().writes) {
            self.end();
        }
    }

    pub(crate) fn end(&self) {
        self.is_on.store(false, Relaxed);
    }

    /// Returns whether the disk has a streak of any length.
    pub(crate) fn is_on(&self, now_ms: u64) -> bool {
        self.is_on.load(Relaxed) && now_ms.saturating_sub(self.lock().last_ms) <= GAP_MS_MAX
    }

    /// Returns whether requests fail, once for each strike of a streak that is worth a hint.
    pub(crate) fn take_hint(&self) -> Option<bool> {
        let mut strikes = self.lock();
        let is_long =
            strikes.count >= HINT_STRIKES_MIN && strikes.last_ms.saturating_sub(strikes.first_ms) >= HINT_SPAN_MS_MIN;
        (is_long && !std::mem::replace(&mut strikes.is_told, true)).then_some(strikes.fails)
    }
}
