//! Judges whether a drive still finishes writes.
//!
//! A hung drive reports no error, and its process goes on answering. So another task looks at the journal's count of
//! [finished writes](crate::Journal::finished_writes). If the count stands still, it asks for a [probe](crate::Journal::probe),
//! and a probe that does not finish is a stall. A busy drive is never probed.
//!
//! Time is counted in looks, so a process that was paused does not take its own pause for a stall.

use std::time::Duration;

/// Pause between two looks.
pub const STALL_CHECK_EVERY: Duration = Duration::from_millis(500);
/// Looks without a finished write after which the drive is probed.
const QUIET_LOOKS: u32 = 3;
/// A drive is stalled once a probe has waited for so long.
const STALL: Duration = Duration::from_secs(3);

/// Detects the stalls of one drive.
#[derive(Debug, Default)]
pub struct StallDetector {
    finished_writes: u64,
    /// Looks since the count has changed.
    quiet_looks: u32,
    /// Looks since a probe was asked for, while it is unfinished.
    waiting_looks: Option<u32>,
    /// Looks since the first of an unbroken series of probes that took too long.
    stalled_looks: Option<u32>,
}

impl StallDetector {
    /// Takes the journal's count, every [`STALL_CHECK_EVERY`]. Returns whether the journal must be probed now.
    pub fn handle_look(&mut self, finished_writes: u64) -> bool {
        self.quiet_looks = self.quiet_looks.saturating_add(1);
        self.waiting_looks = self.waiting_looks.map(|looks| looks.saturating_add(1));
        self.stalled_looks = self.stalled_looks.map(|looks| looks.saturating_add(1));
        if finished_writes != self.finished_writes {
            // A drive that takes many seconds for each write stays stalled.
            if self.waiting() < STALL {
                self.stalled_looks = None;
            }
            self.finished_writes = finished_writes;
            self.quiet_looks = 0;
            self.waiting_looks = None;
        }
        if self.waiting() >= STALL {
            self.stalled_looks = self.stalled_looks.or(self.waiting_looks);
        }
        let is_due = self.waiting_looks.is_none() && (self.quiet_looks >= QUIET_LOOKS || self.stalled_looks.is_some());
        if is_due {
            self.waiting_looks = Some(0);
        }
        is_due
    }

    /// Returns for how long the present probe has waited.
    pub fn waiting(&self) -> Duration {
        STALL_CHECK_EVERY * self.waiting_looks.unwrap_or(0)
    }

    /// Returns for how long the drive has finished no write in time, if it is stalled.
    pub fn stall(&self) -> Option<Duration> {
        self.stalled_looks.map(|looks| STALL_CHECK_EVERY * looks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the probes, and whether the drive was stalled at each of 100 looks. A write takes the given number of looks.
    fn watch(looks_of_write: impl Fn(u32) -> u32) -> (u32, Vec<bool>) {
        let mut detector = StallDetector::default();
        let mut finished = 0;
        let mut ends = None;
        let mut probes = 0;
        let mut stalls = Vec::new();
        for look in 0..100 {
            finished += u64::from(ends.take_if(|at| *at <= look).is_some());
            if detector.handle_look(finished) {
                probes += 1;
                ends = Some(look + looks_of_write(look));
            }
            stalls.push(detector.stall().is_some());
        }
        (probes, stalls)
    }

    #[test]
    fn a_busy_drive_is_never_probed() {
        let mut detector = StallDetector::default();
        assert!((1..100).all(|finished| !detector.handle_look(finished) && detector.stall().is_none()));
    }

    #[test]
    fn an_idle_drive_is_probed_every_two_seconds_and_a_slow_one_is_not_stalled() {
        assert_eq!(watch(|_| 1), (25, vec![false; 100]));
        assert_eq!(watch(|_| 5).1, vec![false; 100]);
    }

    #[test]
    fn a_very_slow_drive_stays_stalled_until_a_write_is_quick() {
        let (_, stalls) = watch(|look| if look < 50 { 20 } else { 1 });
        assert_eq!(stalls, Vec::from_iter((0..100).map(|look| (8..63).contains(&look))));
    }
}
