//! Statistics of a chaos run's requests: throughput, errors and latency. Nothing here decides a verdict: times depend
//! on the machine.

use crate::workload::Sample;
use plinth_history::Verb;
use serde::{Deserialize, Serialize};

/// Points of a timeline. Longer runs get wider ones.
const POINTS_MAX: f64 = 600.0;

/// The requests that ended in one stretch of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Point {
    pub(crate) at: f64,
    pub(crate) seconds: f64,
    pub(crate) ok: u32,
    pub(crate) failed: u32,
    pub(crate) p50_ms: Option<f64>,
    pub(crate) p99_ms: Option<f64>,
}

/// Some requests of a run.
#[derive(Debug, Clone)]
pub(crate) struct Requests(pub(crate) Vec<Sample>);

/// Returns the smallest value that is not below a share of the values.
pub(crate) fn percentile(values: &[f64], share: f64) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(((sorted.len() as f64 * share).ceil() as usize).saturating_sub(1)).copied()
}

impl Requests {
    pub(crate) fn that(&self, holds: impl Fn(&Sample) -> bool) -> Requests {
        Requests(self.0.iter().copied().filter(holds).collect())
    }

    pub(crate) fn begun(&self, from: f64, to: f64) -> Requests {
        self.that(|sample| (from..to).contains(&sample.began))
    }

    /// The PUTs that need storage nodes.
    pub(crate) fn stored_puts(&self) -> Requests {
        self.that(|sample| sample.verb == Verb::Put && sample.is_stored)
    }

    pub(crate) fn stored_gets(&self) -> Requests {
        self.that(|sample| sample.verb == Verb::Get && sample.is_stored)
    }

    pub(crate) fn succeeded(&self) -> usize {
        self.0.iter().filter(|sample| sample.ok).count()
    }

    pub(crate) fn success_percent(&self) -> Option<f64> {
        (!self.0.is_empty()).then(|| 100.0 * self.succeeded() as f64 / self.0.len() as f64)
    }

    pub(crate) fn success_text(&self) -> String {
        let count = format!("{} of {}", self.succeeded(), self.0.len());
        self.success_percent().map_or("no requests".into(), |percent| format!("{percent:.2} % ({count})"))
    }

    /// A percentile of the times of those that succeeded.
    pub(crate) fn latency_ms(&self, share: f64) -> Option<f64> {
        let times = self.0.iter().filter(|sample| sample.ok).map(|sample| 1e3 * (sample.ended - sample.began));
        percentile(&times.collect::<Vec<_>>(), share)
    }

    /// Seconds until a request has succeeded that began after `since`.
    pub(crate) fn resumed(&self, since: f64) -> Option<f64> {
        let later = self.0.iter().filter(|sample| sample.ok && sample.began >= since);
        later.map(|sample| sample.ended - since).min_by(f64::total_cmp)
    }

    /// The longest stretch between two times in which none succeeded.
    pub(crate) fn gap(&self, from: f64, to: f64) -> f64 {
        let within = self.0.iter().filter(|sample| sample.ok && (from..to).contains(&sample.ended));
        let mut edges: Vec<f64> = within.map(|sample| sample.ended).chain([from, to]).collect();
        edges.sort_by(f64::total_cmp);
        edges.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max)
    }

    pub(crate) fn timeline(&self) -> Vec<Point> {
        let end = self.0.iter().map(|sample| sample.ended).fold(0.0, f64::max);
        let seconds = (end / POINTS_MAX).ceil().max(1.0);
        // The last stretch is not whole, and would look like a drop.
        let mut stretches = vec![Requests(Vec::new()); (end / seconds) as usize];
        for sample in &self.0 {
            if let Some(stretch) = stretches.get_mut((sample.ended / seconds) as usize) {
                stretch.0.push(*sample);
            }
        }
        let point = |(index, stretch): (usize, &Requests)| Point {
            at: index as f64 * seconds,
            seconds,
            ok: stretch.succeeded() as u32,
            failed: (stretch.0.len() - stretch.succeeded()) as u32,
            p50_ms: stretch.latency_ms(0.5),
            p99_ms: stretch.latency_ms(0.99),
        };
        stretches.iter().enumerate().map(point).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests() -> Requests {
        let sample = |(began, ended, ok)| Sample { began, ended, verb: Verb::Put, is_stored: true, retries: false, ok };
        Requests([(0.0, 0.5, true), (0.75, 1.25, true), (1.5, 2.0, false), (3.0, 4.0, true)].map(sample).to_vec())
    }

    #[test]
    fn a_request_that_began_before_the_fault_is_no_recovery() {
        assert_eq!(requests().resumed(1.0), Some(3.0));
        assert_eq!(requests().resumed(3.5), None);
    }

    #[test]
    fn a_failure_does_not_end_a_gap() {
        assert_eq!(requests().gap(0.0, 5.0), 2.75);
        assert_eq!(requests().gap(5.0, 7.0), 2.0);
    }

    #[test]
    fn a_timeline_has_a_point_for_each_whole_second_also_without_requests() {
        let counts: Vec<_> = requests().timeline().iter().map(|point| (point.ok, point.failed)).collect();
        assert_eq!(counts, [(1, 0), (1, 0), (0, 1), (0, 0)]);
    }

    #[test]
    fn percentiles_are_values_that_occurred() {
        let values: Vec<f64> = (1..=200).rev().map(f64::from).collect();
        assert_eq!([0.5, 0.99, 1.0].map(|share| percentile(&values, share)), [100.0, 198.0, 200.0].map(Some));
        assert_eq!(percentile(&[], 0.5), None);
    }
}
