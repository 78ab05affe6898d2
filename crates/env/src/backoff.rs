//! Exponential backoff: the pause before a retry, which doubles with each failure up to a bound.
//!
//! This module reads no clock and draws no random number. The caller waits, and adds jitter from its own generator.

use std::time::Duration;

/// The pauses of one kind of retry.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The first pause, in milliseconds.
    pub first_ms: u64,
    /// The longest pause, in milliseconds.
    pub max_ms: u64,
}

impl Backoff {
    /// Returns a backoff without a longest pause, for a caller that bounds its tries or its time.
    pub const fn unbounded(first_ms: u64) -> Self {
        Backoff { first_ms, max_ms: u64::MAX }
    }

    /// Returns the pause that follows `earlier` pauses.
    pub fn pause(self, earlier: u32) -> Duration {
        Duration::from_millis(self.pause_ms(earlier))
    }

    /// As [`Backoff::pause`], in milliseconds.
    pub fn pause_ms(self, earlier: u32) -> u64 {
        self.first_ms.saturating_mul(2u64.saturating_pow(earlier)).min(self.max_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_and_stay_at_their_bound() {
        let backoff = Backoff { first_ms: 20, max_ms: 100 };
        assert_eq!([0, 1, 2, 3, 64, u32::MAX].map(|earlier| backoff.pause_ms(earlier)), [20, 40, 80, 100, 100, 100]);
    }
}
