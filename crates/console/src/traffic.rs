//! The history of the cluster's S3 traffic over the last hour, for the overview's graphs. It is kept in memory.

use crate::answers::{TrafficHistory, TrafficSample};
use plinth_admin::inspection::requests::{Grouping, ShowTop};
use plinth_diagnostics::answer::Time;
use serde_json::Value;
use std::collections::VecDeque;
use std::time::Duration;

/// The time between two samples, which is also the time that each one covers.
pub const SAMPLE_EVERY: Duration = Duration::from_secs(15);
/// The request for a sample.
pub const QUESTION: ShowTop = ShowTop { by: Grouping::Node, once: true, every: SAMPLE_EVERY, limit: usize::MAX };
/// The age of the oldest sample that is kept.
const KEPT_MS: u64 = 3_600_000;

/// Samples, the oldest first.
#[derive(Default)]
pub struct History(VecDeque<TrafficSample>);

impl History {
    /// Adds the sum over the gateways in an answer to [`QUESTION`].
    pub fn note(&mut self, now_ms: u64, top: &Value) {
        let gateways = top["items"].as_array().map_or(&[][..], Vec::as_slice);
        let figure = |gateway: &Value, name: &str| gateway[name].as_f64().unwrap_or(0.0);
        let sum = |name: &str| gateways.iter().fold(0.0, |sum, it| sum + figure(it, name));
        let seconds: f64 = gateways.iter().map(|it| figure(it, "mean_seconds") * figure(it, "requests")).sum();
        let requests = sum("requests");
        // A clock that is set back leaves no samples in the future.
        self.0.retain(|it| (now_ms.saturating_sub(KEPT_MS)..now_ms).contains(&it.at.0));
        self.0.push_back(TrafficSample {
            at: Time(now_ms),
            requests,
            errors: sum("errors"),
            received_bytes: sum("received_bytes") as u64,
            sent_bytes: sum("sent_bytes") as u64,
            mean_seconds: (requests > 0.0).then(|| seconds / requests),
        });
    }

    /// Returns the answer of the API.
    pub fn answer(&self, now_ms: u64) -> TrafficHistory {
        let recent = self.0.iter().filter(|it| (now_ms.saturating_sub(KEPT_MS)..=now_ms).contains(&it.at.0));
        TrafficHistory {
            until: Time(now_ms),
            every_seconds: SAMPLE_EVERY.as_secs(),
            samples: recent.cloned().collect(),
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
        assert_eq!(history.0.len(), 241);
        let [.., busy, idle] = &history.answer(15_000_000).samples[..] else { panic!("there are samples") };
        assert_eq!((busy.requests, busy.sent_bytes, busy.mean_seconds), (4.0, 200, Some(2.0)));
        assert_eq!((idle.requests, idle.mean_seconds), (0.0, None));
        assert!(history.answer(15_000_001 + KEPT_MS).samples.is_empty(), "old figures don't pass for new ones");
    }
}
