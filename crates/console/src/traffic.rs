//! The history of the traffic of the cluster and of each node, for the console's graphs. It is kept in memory.

use crate::answers::{TrafficHistory, TrafficSample};
use plinth_admin::inspection::requests::{Grouping, ShowTop};
use plinth_diagnostics::answer::Time;
use serde_json::Value;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The time between two samples, which is also the time that each one covers.
pub const SAMPLE_EVERY: Duration = Duration::from_secs(15);
/// The request for a sample.
pub const QUESTION: ShowTop = ShowTop { by: Grouping::Node, once: true, every: SAMPLE_EVERY, limit: usize::MAX };
/// Nodes whose totals are read for one sample, on average. A page of metrics is large, so more nodes are read less often.
const TOTALS_PER_SAMPLE_MAX: usize = 32;
/// The periods whose samples are kept, each at its own resolution.
const KEPT: [Period; 3] = [Period::HOUR, Period::DAY, Period::WEEK];

/// A time that graphs cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Period {
    /// Its name in a request.
    pub name: &'static str,
    /// Its length.
    pub seconds: u64,
    /// The time that one of its samples covers.
    step_seconds: u64,
}

impl Period {
    /// Five minutes.
    pub const MINUTES: Period = Period { name: "5m", seconds: 300, ..Period::HOUR };
    /// An hour.
    pub const HOUR: Period = Period { name: "1h", seconds: 3_600, step_seconds: SAMPLE_EVERY.as_secs() };
    /// A day.
    pub const DAY: Period = Period { name: "24h", seconds: 86_400, step_seconds: 300 };
    /// A week.
    pub const WEEK: Period = Period { name: "7d", seconds: 7 * 86_400, step_seconds: 3_600 };

    /// Returns the period of a name.
    pub fn named(name: &str) -> Result<Period, &'static str> {
        KEPT.into_iter().chain([Period::MINUTES]).find(|it| it.name == name).ok_or("expected 5m, 1h, 24h or 7d")
    }

    fn begins_ms(self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.seconds * 1000)
    }
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn figure(value: &Value, name: &str) -> f64 {
    value[name].as_f64().unwrap_or(0.0)
}

/// How long the requests between two readings of the totals took.
#[derive(Default)]
struct Latencies {
    requests: f64,
    /// The requests within each bound, by the bits of its seconds. Those of positive floats sort as the floats do.
    within: BTreeMap<u64, f64>,
}

impl Latencies {
    fn add(&mut self, before: &Value, after: &Value) {
        self.requests += figure(after, "requests") - figure(before, "requests");
        for (totals, sign) in [(after, 1.0), (before, -1.0)] {
            for bound in items(&totals["histogram"]) {
                *self.within.entry(figure(bound, "seconds").to_bits()).or_default() += sign * figure(bound, "requests");
            }
        }
    }

    /// Estimates the 99th percentile as Prometheus does: linearly between two bounds, and never above the last one.
    fn p99(&self) -> Option<f64> {
        if self.requests <= 0.0 {
            return None;
        }
        let (rank, mut lower, mut below) = (self.requests * 0.99, 0.0, 0.0);
        for (&bound, &within) in &self.within {
            let bound = f64::from_bits(bound);
            if within >= rank {
                return Some(lower + (bound - lower) * (rank - below) / (within - below));
            }
            (lower, below) = (bound, within);
        }
        (lower > 0.0).then_some(lower)
    }
}

/// Returns the rates between two readings of a part of a node. There are none across a restart, which resets totals.
fn rates(before: &Value, after: &Value, seconds: f64) -> Option<TrafficSample> {
    let requests = after["requests"].as_f64()? - before["requests"].as_f64()?;
    let growth = |name: &str| (figure(after, name) - figure(before, name)).max(0.0);
    let mut latencies = Latencies::default();
    latencies.add(before, after);
    (requests >= 0.0 && seconds > 0.0).then(|| TrafficSample {
        at: Time(0),
        requests: requests / seconds,
        errors: growth("errors") / seconds,
        received_bytes: (growth("received_bytes") / seconds) as u64,
        sent_bytes: (growth("sent_bytes") / seconds) as u64,
        mean_seconds: (requests > 0.0).then(|| growth("seconds") / requests),
        p99_seconds: latencies.p99(),
    })
}

/// Returns the sum of rows of `plinth top`.
fn sum(now_ms: u64, gateways: &[Value], p99_seconds: Option<f64>) -> TrafficSample {
    let sum = |name: &str| gateways.iter().fold(0.0, |sum, it| sum + figure(it, name));
    let seconds: f64 = gateways.iter().map(|it| figure(it, "mean_seconds") * figure(it, "requests")).sum();
    let requests = sum("requests");
    TrafficSample {
        at: Time(now_ms),
        requests,
        errors: sum("errors"),
        received_bytes: sum("received_bytes") as u64,
        sent_bytes: sum("sent_bytes") as u64,
        mean_seconds: (requests > 0.0).then(|| seconds / requests),
        p99_seconds,
    }
}

/// Returns the mean of `count` samples and one more. Percentiles have no mean, so the highest stays.
fn merged(earlier: &TrafficSample, count: f64, next: &TrafficSample) -> TrafficSample {
    let mean = |earlier: f64, next: f64| (earlier * count + next) / (count + 1.0);
    let seconds = |it: &TrafficSample| it.mean_seconds.unwrap_or(0.0) * it.requests;
    let requests = mean(earlier.requests, next.requests);
    TrafficSample {
        at: Time(next.at.0),
        requests,
        errors: mean(earlier.errors, next.errors),
        received_bytes: mean(earlier.received_bytes as f64, next.received_bytes as f64).round() as u64,
        sent_bytes: mean(earlier.sent_bytes as f64, next.sent_bytes as f64).round() as u64,
        mean_seconds: (requests > 0.0).then(|| mean(seconds(earlier), seconds(next)) / requests),
        p99_seconds: earlier.p99_seconds.into_iter().chain(next.p99_seconds).reduce(f64::max),
    }
}

/// The samples of one source for each period of [`KEPT`], the oldest first, with how many each is the mean of.
#[derive(Default)]
struct Track([VecDeque<(TrafficSample, f64)>; 3]);

impl Track {
    fn add(&mut self, sample: &TrafficSample) {
        let now_ms = sample.at.0;
        for (samples, period) in self.0.iter_mut().zip(KEPT) {
            // A clock that is set back leaves no samples in the future.
            samples.retain(|(it, _)| (period.begins_ms(now_ms)..now_ms).contains(&it.at.0));
            let step_ms = period.step_seconds * 1000;
            match samples.back_mut() {
                Some((last, count)) if period != Period::HOUR && last.at.0 / step_ms == now_ms / step_ms => {
                    *last = merged(last, *count, sample);
                    *count += 1.0;
                }
                _ => samples.push_back((sample.clone(), 1.0)),
            }
        }
    }

    fn samples(&self, now_ms: u64, period: Period) -> Vec<TrafficSample> {
        let kept = KEPT.iter().position(|it| it.step_seconds == period.step_seconds).unwrap_or(0);
        let samples = self.0[kept].iter().map(|(sample, _)| sample);
        samples.filter(|it| (period.begins_ms(now_ms)..=now_ms).contains(&it.at.0)).cloned().collect()
    }

    fn is_current(&self, now_ms: u64) -> bool {
        self.0[2].back().is_some_and(|(last, _)| last.at.0 >= Period::WEEK.begins_ms(now_ms))
    }
}

/// A node at the last reading of the totals, and its rates since the reading before.
struct Reading {
    totals: Value,
    s3: Option<TrafficSample>,
    disks: Option<TrafficSample>,
}

/// The samples of the cluster, of each gateway, and of the disks of each node.
#[derive(Default)]
pub struct History {
    cluster: Track,
    gateways: BTreeMap<String, Track>,
    disks: BTreeMap<String, Track>,
    read_ms: u64,
    readings: BTreeMap<String, Reading>,
    p99_seconds: Option<f64>,
}

impl History {
    /// Returns whether the nodes' totals are to be read for the next sample.
    pub fn wants_totals(&self, now_ms: u64) -> bool {
        let skipped = self.readings.len().saturating_sub(1) / TOTALS_PER_SAMPLE_MAX;
        now_ms.abs_diff(self.read_ms) / 1000 >= skipped as u64 * SAMPLE_EVERY.as_secs()
    }

    /// Takes the nodes' totals. Their rates go into the samples until the next reading.
    pub fn note_totals(&mut self, now_ms: u64, totals: &Value) {
        let seconds = now_ms.saturating_sub(self.read_ms) as f64 / 1e3;
        let (earlier, mut all) = (std::mem::take(&mut self.readings), Latencies::default());
        for node in items(&totals["items"]) {
            let name = node["name"].as_str().unwrap_or_default();
            let before = earlier.get(name).map_or(&Value::Null, |it| &it.totals);
            let [s3, disks] = ["s3", "disks"].map(|part| rates(&before[part], &node[part], seconds));
            if s3.is_some() {
                all.add(&before["s3"], &node["s3"]);
            }
            self.readings.insert(name.into(), Reading { totals: node.clone(), s3, disks });
        }
        (self.read_ms, self.p99_seconds) = (now_ms, all.p99());
    }

    /// Adds the samples of an answer to [`QUESTION`].
    pub fn note(&mut self, now_ms: u64, top: &Value) {
        let rows = items(&top["items"]);
        self.cluster.add(&sum(now_ms, rows, self.p99_seconds));
        for (name, reading) in &self.readings {
            // An idle gateway has no row.
            if let Some(s3) = &reading.s3 {
                let own = rows.iter().find(|row| row["name"] == name.as_str()).map_or(&[][..], std::slice::from_ref);
                self.gateways.entry(name.clone()).or_default().add(&sum(now_ms, own, s3.p99_seconds));
            }
            if let Some(disks) = &reading.disks {
                self.disks.entry(name.clone()).or_default().add(&TrafficSample { at: Time(now_ms), ..disks.clone() });
            }
        }
        self.gateways.retain(|_, track| track.is_current(now_ms));
        self.disks.retain(|_, track| track.is_current(now_ms));
    }

    /// Returns the answer of the API for a node, or for the cluster if `node` is empty.
    pub fn answer(&self, now_ms: u64, period: Period, node: &str) -> TrafficHistory {
        let samples = |track: Option<&Track>| track.map(|it| it.samples(now_ms, period)).unwrap_or_default();
        TrafficHistory {
            until: Time(now_ms),
            every_seconds: period.step_seconds,
            samples: samples(if node.is_empty() { Some(&self.cluster) } else { self.gateways.get(node) }),
            disk_samples: samples(self.disks.get(node)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn gateways_are_weighed_by_their_requests_and_an_hour_is_kept() {
        let gateway = |requests: u32, mean: f64| json!({"requests": requests, "sent_bytes": 100, "mean_seconds": mean});
        let mut history = History::default();
        for step in 0..1_000 {
            history.note(step * 15_000, &json!({"items": [gateway(3, 1.0), gateway(1, 5.0)]}));
        }
        history.note(15_000_000, &json!({"items": []}));
        assert_eq!(history.cluster.0[0].len(), 241);
        let hour = history.answer(15_000_000, Period::HOUR, "");
        let [.., busy, idle] = &hour.samples[..] else { panic!("there are samples") };
        assert_eq!((busy.requests, busy.sent_bytes, busy.mean_seconds), (4.0, 200, Some(2.0)));
        assert_eq!((idle.requests, idle.mean_seconds), (0.0, None));
        assert!(history.answer(18_600_001, Period::HOUR, "").samples.is_empty(), "old figures don't pass for new ones");
    }

    #[test]
    fn longer_periods_have_the_means_of_their_steps() {
        let mut history = History::default();
        for step in 0..480 {
            history.note(step * 15_000, &json!({"items": [{"requests": step % 2 * 8, "mean_seconds": 0.5}]}));
        }
        let [day, week] = [Period::DAY, Period::WEEK].map(|period| history.answer(7_200_000, period, "").samples);
        assert_eq!((day.len(), week.len()), (24, 2));
        for sample in day.iter().chain(&week) {
            assert!((sample.requests - 4.0).abs() < 1e-9 && (sample.mean_seconds.unwrap() - 0.5).abs() < 1e-9);
        }
    }

    #[test]
    fn p99_is_of_the_requests_between_two_readings_and_a_restart_makes_no_sample() {
        let node = |name: &str, fast: u32, slow: u32| {
            let histogram = json!([{"seconds": 1.0, "requests": fast}, {"seconds": 3.0, "requests": fast + slow}]);
            let served = json!({"requests": fast + slow, "histogram": histogram});
            json!({"name": name, "s3": served, "disks": served})
        };
        let mut history = History::default();
        for (now_ms, nodes) in [
            (10_000, [node("a", 0, 900), node("b", 0, 0)]),
            (20_000, [node("a", 98, 902), node("b", 200, 0)]),
            (30_000, [node("a", 1, 0), node("b", 200, 0)]),
        ] {
            history.note_totals(now_ms, &json!({"items": nodes}));
            history.note(now_ms, &json!({"items": []}));
        }
        let [all, a] = ["", "a"].map(|node| history.answer(30_000, Period::MINUTES, node));
        let p99 = |samples: &[TrafficSample]| -> Vec<Option<u64>> {
            samples.iter().map(|it| it.p99_seconds.map(|seconds| (seconds * 1e3).round() as u64)).collect()
        };
        assert_eq!((p99(&all.samples), p99(&a.samples)), (vec![None, Some(997), None], vec![Some(2_000)]));
        assert_eq!(a.disk_samples.iter().map(|it| it.requests).collect::<Vec<_>>(), [10.0]);
    }
}
