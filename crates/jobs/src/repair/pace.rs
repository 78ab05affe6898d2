//! Adapts the speed of repair to the disk latency that client requests see meanwhile.
//!
//! The effort is halved when recent requests were clearly slower than their process's baseline, and otherwise grows
//! step by step (additive increase and multiplicative decrease: Chiu and Jain, 1989). It never reaches zero. The
//! baseline is learned while repair does little: slowness that remains then has other causes, such as larger requests.

use plinth_protocol::repair::Foreground;
use std::time::Duration;
use tokio::time::Instant;

/// Shortest time over which requests are judged.
const WINDOW: Duration = Duration::from_millis(250);
/// After so long without repair, nothing is known of what the disks bear.
const FORGET_AFTER: Duration = Duration::from_secs(30);
/// With fewer requests in a window, the disks count as idle.
const REQUESTS_MIN: u64 = 4;
/// Mean duration of recent requests, in percent of the usual one, above which repair yields.
const SLOW_PERCENT: u128 = 120;
/// Windows over which the usual duration is averaged.
const LEARNING_WINDOWS: u64 = 8;
/// Longest rest after one fragment.
const REST_MAX: Duration = Duration::from_secs(1);

/// How many fragments a worker has under way on average, in sixteenths.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Effort(u32);

impl Effort {
    const ONE: u32 = 16;
    const LEAST: Effort = Effort(1);
    const FIRST: Effort = Effort(2);
    /// The least for stripes that would not survive another loss.
    pub(super) const URGENT: Effort = Effort(Effort::ONE);
    pub(super) const FULL: Effort = Effort(4 * Effort::ONE);

    /// Returns how many fragments may be in flight.
    pub(super) fn at_a_time(self) -> usize {
        (self.0 / Effort::ONE).max(1) as usize
    }

    /// Returns how long a worker rests after work that took so long.
    pub(super) fn rest_after(self, took: Duration) -> Duration {
        (took * Effort::ONE.saturating_sub(self.0) / self.0).min(REST_MAX)
    }
}

/// Follows the requests of one process.
pub(super) struct Pace {
    effort: Effort,
    last: Option<(Instant, Foreground)>,
    /// Mean duration of requests that repair does not disturb, in microseconds. At first that of all earlier ones.
    usual_us: Option<u64>,
}

impl Default for Pace {
    fn default() -> Self {
        Pace { effort: Effort::FIRST, last: None, usual_us: None }
    }
}

impl Pace {
    pub(super) fn effort(&self) -> Effort {
        self.effort
    }

    /// Takes the process's totals as they are now.
    pub(super) fn observe(&mut self, now: Instant, totals: Foreground) {
        match &self.last {
            Some((at, _)) if now < *at + WINDOW => return,
            Some((at, before)) if now < *at + FORGET_AFTER && totals.requests >= before.requests => {
                let requests = totals.requests - before.requests;
                let recent = totals.sum_us.saturating_sub(before.sum_us) / requests.max(1);
                let usual = self.usual_us.or(before.sum_us.checked_div(before.requests)).unwrap_or(recent);
                if self.effort <= Effort::FIRST && requests >= REQUESTS_MIN {
                    self.usual_us = Some((usual - usual / LEARNING_WINDOWS).saturating_add(recent / LEARNING_WINDOWS));
                }
                let next = match self.effort.0 {
                    effort if requests < REQUESTS_MIN => effort * 4,
                    effort if u128::from(recent) * 100 > u128::from(usual) * SLOW_PERCENT => effort / 2,
                    effort => effort + 1,
                };
                self.effort = Effort(next).clamp(Effort::LEAST, Effort::FULL);
            }
            _ => *self = Pace::default(),
        }
        self.last = Some((now, totals));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the effort after windows of so many requests, whose duration depends on it. A millisecond is usual.
    fn efforts(requests: u64, took_us: impl Fn(Effort) -> u64) -> Vec<Effort> {
        let (mut pace, start) = (Pace::default(), Instant::now());
        let mut totals = Foreground { requests: 1_000_000, sum_us: 1_000_000_000 };
        let window = |number| {
            totals.requests += requests;
            totals.sum_us += requests * took_us(pace.effort());
            pace.observe(start + WINDOW * number, totals.clone());
            pace.effort()
        };
        (0..100).map(window).collect()
    }

    #[test]
    fn repair_takes_what_clients_do_not_notice() {
        assert_eq!(efforts(0, |_| 0)[3], Effort::FULL, "idle disks");
        assert_eq!(efforts(100, |_| 1_000)[99], Effort::FULL);
        let slower = efforts(100, |_| 9_000);
        assert_eq!(slower[5], Effort::LEAST, "it yields, but never stops");
        assert_eq!(slower[99], Effort::FULL, "yielding has not helped");
        let bounded = efforts(100, |effort| if effort > Effort(20) { 2_000 } else { 1_000 });
        assert!(bounded[20..].iter().all(|effort| (Effort(10)..=Effort(21)).contains(effort)), "{bounded:?}");
    }

    #[test]
    fn no_totals_are_too_odd() {
        let (mut pace, start) = (Pace::default(), Instant::now());
        let odd = [(0, u64::MAX), (u64::MAX, 0), (1, u64::MAX), (u64::MAX, u64::MAX), (0, 0)];
        for (number, (requests, sum_us)) in (0..).zip(odd) {
            pace.observe(start + WINDOW * number, Foreground { requests, sum_us });
        }
        assert_eq!(pace.effort(), Effort::FIRST, "the process has started again");
    }

    #[test]
    fn a_worker_rests_for_the_part_that_is_not_its_effort() {
        let took = Duration::from_millis(10);
        assert_eq!((Effort(4).at_a_time(), Effort(4).rest_after(took)), (1, 3 * took));
        assert_eq!((Effort::FULL.at_a_time(), Effort::FULL.rest_after(took)), (4, Duration::ZERO));
    }
}
