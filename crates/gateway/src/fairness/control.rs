//! The controller that sets the rate of work for busy accounts (those with many requests in progress), by the latency
//! that light accounts see.
//!
//! The cluster's capacity is unknown, so the rate is found as TCP finds its window: a slow request of a light account
//! lowers the rate by a factor, and every other request raises it a little. It settles where about one request in a
//! hundred is slow.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// Units of work a second that a busy account always keeps.
pub(super) const RATE_MIN: f64 = 100.0;
/// A class without a quiet p99 is learned at the lowest rate if its requests follow each other this closely, so that it
/// takes little time. Otherwise only those that take longer than this are slow.
const UNKNOWN_CLASS_TIME: Duration = Duration::from_millis(100);
/// A rate that limits nothing.
const RATE_MAX: f64 = 1e9;
/// A request is slow if it takes so many times the quiet p99 of its class.
const SLOW_FACTOR: f64 = 1.25;
/// What a very slow request, and what one that is just slow, leaves of the rate.
const DECREASE: (f64, f64) = (0.5, 0.8);
/// What a request that is not slow adds to the rate.
const GROWTH_PER_REQUEST: f64 = 0.003;
/// What a second adds. So the less the light accounts ask, the less they take away.
const GROWTH_PER_SECOND: f64 = 0.1;
/// The first decrease starts from so many times the work that is done, so that one outlier costs nothing.
const HEADROOM: f64 = 2.0;
/// The limit ends when no light account has been served beside a busy one for so long.
const LIFTED_AFTER: Duration = Duration::from_secs(1);
/// The next request may take as long as the last one. So twice that time is added, up to this.
const GRACE_MAX: Duration = Duration::from_secs(5);
/// Quiet latencies that are kept for a class.
const SAMPLES_MAX: usize = 1024;
/// With fewer, the class has no quiet p99 yet.
const SAMPLES_MIN: usize = 16;
/// Of the latencies at the lowest rate, one in so many counts as quiet: what remains there is not the busy accounts' doing.
const RELEARN_EVERY: u64 = 16;

/// What a request asks of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// GET or HEAD of an object.
    Read,
    /// PUT or DELETE of an object, or a part.
    Write,
    /// A page of keys.
    List,
}

/// How long the cluster has taken for a request. Time spent waiting for the client is not part of it.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// What was asked.
    pub kind: Kind,
    /// Bytes of both bodies.
    pub bytes: u64,
    /// The time.
    pub latency: Duration,
}

/// The latest quiet latencies of requests of one kind and similar size.
#[derive(Default)]
struct Class {
    quiet: VecDeque<Duration>,
    /// Computed when it is needed.
    p99: Option<Duration>,
    seen_at_minimum: u64,
    contended: Option<Instant>,
}

impl Class {
    fn learn(&mut self, latency: Duration) {
        if self.quiet.len() == SAMPLES_MAX {
            self.quiet.pop_front();
        }
        self.quiet.push_back(latency);
        self.p99 = None;
    }

    fn p99(&mut self) -> Option<Duration> {
        if self.p99.is_none() && self.quiet.len() >= SAMPLES_MIN {
            let mut all: Vec<Duration> = self.quiet.iter().copied().collect();
            self.p99 = Some(*all.select_nth_unstable(self.quiet.len() * 99 / 100).1);
        }
        self.p99
    }
}

struct Limit {
    rate: f64,
    work_max: f64,
    lowered: Instant,
    sampled: Instant,
}

/// The controller of one gateway.
#[derive(Default)]
pub(super) struct Control {
    /// The part that a busy account keeps of the most work that was done when the limit began, or since. This bounds the
    /// harm of a light account that is slow for its own reasons.
    kept_part: f64,
    classes: BTreeMap<(Kind, usize), Class>,
    limit: Option<Limit>,
    grace: Duration,
}

impl Control {
    pub(super) fn new(busy_keeps_percent: u8) -> Self {
        Control { kept_part: f64::from(busy_keeps_percent) / 100.0, ..Control::default() }
    }

    /// Returns the units of work a second for each busy account, if they are limited.
    pub(super) fn rate(&self, now: Instant) -> Option<f64> {
        self.limit.as_ref().filter(|limit| now - limit.sampled < LIFTED_AFTER + self.grace).map(|limit| limit.rate)
    }

    fn class(&mut self, sample: Sample) -> &mut Class {
        let size = [4 << 10, 128 << 10, 2 << 20].partition_point(|bound| *bound < sample.bytes);
        self.classes.entry((sample.kind, size)).or_default()
    }

    /// Takes a request that was served while no account was busy.
    pub(super) fn handle_quiet(&mut self, sample: Sample) {
        self.class(sample).learn(sample.latency);
    }

    /// Takes a light account's request that was served while the busiest account did `work` units a second.
    pub(super) fn handle_contended(&mut self, now: Instant, sample: Sample, work: f64) {
        let rate = self.rate(now);
        // Right after a limit, the average of the work has not recovered yet.
        let recent = self.limit.as_mut().filter(|limit| now - limit.sampled < 2 * LIFTED_AFTER + self.grace);
        let work_max = recent.map_or(work, |limit| {
            limit.work_max = limit.work_max.max(work);
            limit.work_max
        });
        self.grace = (2 * sample.latency).max(self.grace / 2).min(GRACE_MAX);
        let rate_min = RATE_MIN.max(work_max * self.kept_part);
        let is_lowest = rate.is_some_and(|rate| rate < rate_min / DECREASE.1);
        let lowest_since = self.limit.as_ref().filter(|_| is_lowest).map(|limit| limit.lowered);
        let class = self.class(sample);
        let is_frequent =
            class.contended.replace(now).is_some_and(|last| now - last < sample.latency + UNKNOWN_CLASS_TIME);
        let unknown = if is_frequent { Duration::ZERO } else { UNKNOWN_CLASS_TIME };
        let slow_from = class.p99().map_or(unknown, |p99| p99.mul_f64(SLOW_FACTOR));
        // Not before the cluster has worked off what was queued.
        if lowest_since.is_some_and(|since| now - since > 3 * sample.latency) {
            class.seen_at_minimum += 1;
            if class.quiet.len() < SAMPLES_MIN || class.seen_at_minimum.is_multiple_of(RELEARN_EVERY) {
                class.learn(sample.latency);
                if class.quiet.len() == SAMPLES_MIN {
                    // The rate was low only to learn this.
                    self.limit = Some(Limit { rate: work_max.max(RATE_MIN), work_max, lowered: now, sampled: now });
                    return;
                }
            }
        }
        match self.limit.as_mut().filter(|_| rate.is_some()) {
            Some(limit) if sample.latency <= slow_from => {
                let growth = GROWTH_PER_REQUEST + GROWTH_PER_SECOND * (now - limit.sampled).as_secs_f64();
                (limit.rate, limit.sampled) = ((limit.rate * (1.0 + growth)).min(RATE_MAX), now);
            }
            // It began before the last decrease, and says nothing about the new rate.
            Some(limit) if now - limit.lowered < sample.latency => limit.sampled = now,
            None if sample.latency <= slow_from => {}
            _ => {
                let factor = slow_from.div_duration_f64(sample.latency).clamp(DECREASE.0, DECREASE.1);
                let rate = (rate.unwrap_or(RATE_MAX).min(work * HEADROOM) * factor).max(rate_min);
                self.limit = Some(Limit { rate, work_max, lowered: lowest_since.unwrap_or(now), sampled: now });
            }
        }
    }
}
