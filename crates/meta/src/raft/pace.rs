//! The size and the deadline of appends to one follower, adapted to how long earlier appends took.
//!
//! Openraft gives each append less than a heartbeat interval, whatever its size. That is too short for a slow link, a long round
//! trip or a slow sync, and the same batch would fail for ever.

use std::time::Duration;

/// Bytes of the first batch.
const BATCH_BYTES_FIRST: usize = 256 << 10;
/// Bytes below which batches don't shrink. The time of a smaller append counts as the round trip.
const BATCH_BYTES_MIN: usize = 16 << 10;
/// How long a full batch should take beyond the round trip. Heartbeats wait behind it, so it is well within the leader's lease.
const BATCH_TIME: Duration = Duration::from_millis(300);
/// The speed that a deadline allows for at first, in bytes a second.
const ASSUMED_RATE: u64 = 1 << 20;
/// A deadline is at least so many times what recent appends took.
const MARGIN: u32 = 3;
/// How often time-outs in a row double the deadline.
const DOUBLINGS_MAX: u32 = 6;
/// The longest deadline.
const DEADLINE_MAX: Duration = Duration::from_secs(30);

/// What is known of the way to one follower.
#[derive(Debug)]
pub(super) struct Pace {
    batch_bytes: usize,
    /// The smoothed time of small appends.
    round_trip: Duration,
    /// The longest time of recent appends, which fades with each faster one.
    slowest: Duration,
    /// Appends with entries that have timed out since the last answer to one.
    timeouts: u32,
    /// Whether the follower's log matched at its last answer.
    is_matched: bool,
}

impl Pace {
    pub(super) fn new() -> Self {
        let (round_trip, slowest) = (Duration::ZERO, Duration::ZERO);
        Pace { batch_bytes: BATCH_BYTES_FIRST, round_trip, slowest, timeouts: 0, is_matched: false }
    }

    /// Returns how many of the entries with these sizes the next append takes, at least one, and their bytes.
    pub(super) fn batch(&self, sizes: impl Iterator<Item = usize>) -> (usize, usize) {
        let (mut count, mut bytes) = (0, 0);
        for size in sizes {
            if count > 0 && bytes + size > self.batch_bytes {
                break;
            }
            (count, bytes) = (count + 1, bytes + size);
        }
        (count, bytes)
    }

    /// Whether an append without entries should go before one of so many bytes. It finds a follower that is away, or has
    /// another log, sooner and without filling the link.
    pub(super) fn needs_probe(&self, bytes: usize) -> bool {
        bytes > 0 && (self.timeouts > 0 || (!self.is_matched && bytes > BATCH_BYTES_MIN))
    }

    /// Returns the deadline of an append of so many bytes; at least `least`.
    pub(super) fn deadline(&self, bytes: usize, least: Duration) -> Duration {
        if bytes == 0 {
            return least.max(self.round_trip * MARGIN).min(DEADLINE_MAX);
        }
        let transfer = Duration::from_micros(bytes as u64 * 1_000_000 / ASSUMED_RATE);
        ((least.max(self.slowest * MARGIN) + transfer) * (1 << self.timeouts)).min(DEADLINE_MAX)
    }

    /// Takes note of an answer to an append of so many bytes.
    pub(super) fn handle_answer(&mut self, bytes: usize, took: Duration, is_matched: bool) {
        self.is_matched = is_matched;
        if bytes <= BATCH_BYTES_MIN {
            self.round_trip = (self.round_trip + took) / 2;
        }
        if bytes == 0 {
            return;
        }
        (self.timeouts, self.slowest) = (0, took.max(self.slowest * 3 / 4));
        let wanted = BATCH_TIME + self.round_trip;
        let fitting = (bytes as u128 * wanted.as_micros() / took.as_micros().max(1)).min(2 * bytes as u128) as usize;
        // An append that was quick because it was small is no reason to shrink.
        let least = if took <= wanted { self.batch_bytes } else { BATCH_BYTES_MIN };
        self.batch_bytes = fitting.max(least);
    }

    /// Takes note that an append of so many bytes had no answer by its deadline.
    pub(super) fn handle_timeout(&mut self, bytes: usize) {
        if bytes > 0 {
            self.timeouts = (self.timeouts + 1).min(DOUBLINGS_MAX);
            self.batch_bytes = (self.batch_bytes / 2).max(BATCH_BYTES_MIN);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: Duration = Duration::from_millis(180);

    /// Sends 8 MiB in entries of a size over a link; returns the time in multiples of what the bytes take.
    fn slowdown(entry_bytes: usize, rate: f64, latency: Duration) -> f64 {
        let (mut pace, mut left, mut spent) = (Pace::new(), (8 << 20) / entry_bytes, Duration::ZERO);
        while left > 0 {
            let (count, bytes) = pace.batch(std::iter::repeat_n(entry_bytes, left));
            let took = latency + Duration::from_secs_f64(bytes as f64 / rate);
            spent += took;
            assert!(spent < Duration::from_secs(3_600), "no progress: {pace:?}");
            if took > pace.deadline(bytes, LEAST) {
                pace.handle_timeout(bytes);
            } else {
                pace.handle_answer(bytes, took, true);
                left -= count;
            }
        }
        spent.as_secs_f64() / (f64::from(8 << 20) / rate)
    }

    #[test]
    fn slow_links_carry_small_and_large_entries() {
        for (entry_bytes, rate) in [(4 << 10, 2.5e6), (1 << 20, 2.5e6), (4 << 10, 125e3), (1 << 20, 125e3)] {
            let slowdown = slowdown(entry_bytes, rate, Duration::from_millis(80));
            assert!(slowdown < 2.0, "{entry_bytes} bytes at {rate}: {slowdown}");
        }
    }

    #[test]
    fn a_slow_sync_does_not_keep_batches_small() {
        assert!(slowdown(4 << 10, 1e6, Duration::from_millis(900)) < 10.0);
    }

    #[test]
    fn a_time_out_shrinks_the_batch_and_calls_for_a_probe() {
        let mut pace = Pace::new();
        let (_, bytes) = pace.batch(std::iter::repeat(1 << 10));
        pace.handle_timeout(bytes);
        assert_eq!(pace.batch(std::iter::repeat(1 << 10)).1, bytes / 2);
        assert!(pace.needs_probe(1) && pace.deadline(0, LEAST) == LEAST);
    }
}
