//! A gateway's buffer of correct and wrong signatures for each access key, kept until they are reported to the system
//! group.
//!
//! The system group decides lockouts for all gateways ([`plinth_protocol::iam::key_activity`]). Between two reports a
//! gateway adds its own failures to the group's count, so that a burst of guesses gains nothing from the delay.

use crate::keys::{Attempt, Credential, Service};
use plinth_protocol::iam::key_activity::{KeyReport, KeyUse, LockoutRules, REPORT_USES_MAX, SOURCE_KNOWN_MS};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

/// How often the use of a key from one source is reported.
pub const USE_REPORT_EVERY_MS: u64 = 15 * 60_000;
/// Most pairs of source and key that wait for a report. Failures may take half.
pub const PENDING_PAIRS_MAX: usize = 4096;
/// Most pairs whose last success is remembered. Beyond it all are forgotten.
pub const KNOWN_PAIRS_MAX: usize = 100_000;

type Pair = (IpAddr, Arc<str>);

/// What a gateway has seen. Times are wall-clock times, except for `group_ms`, the time of the system group.
#[derive(Default)]
pub struct Activity {
    rules: LockoutRules,
    /// When a success was last queued.
    known: BTreeMap<Pair, u64>,
    pending: BTreeMap<Pair, Pending>,
    /// The pending pairs, oldest first. The first `sent` are in the report that is under way.
    queue: VecDeque<Pair>,
    sent: usize,
}

#[derive(Default)]
struct Pending {
    /// The unreported success, and the unreported failures after it.
    service: Option<Service>,
    failures: u32,
    /// Consecutive failures, with those that the group has counted.
    streak: u32,
    /// A success has made the group's count obsolete.
    reset: bool,
    known: bool,
}

impl Activity {
    /// Starts without any record.
    pub fn new(rules: LockoutRules) -> Self {
        Activity { rules, ..Activity::default() }
    }

    /// Returns whether a key is refused from a source, whatever the signature.
    pub fn is_locked(&self, key: &Credential, source: IpAddr, group_ms: impl FnOnce() -> u64) -> bool {
        if key.activity(source).is_some_and(|row| row.locked && row.is_locked(group_ms())) {
            return true;
        }
        let locks = |pending: &Pending| self.rules.locks(pending.streak, pending.known);
        !self.pending.is_empty() && self.pending.get(&(source, key.access_key.clone())).is_some_and(locks)
    }

    /// Notes a correct signature.
    pub fn handle_success(&mut self, key: &Credential, attempt: &Attempt<'_>) {
        let pair = (attempt.source, key.access_key.clone());
        let has_failures = match self.pending.get(&pair) {
            Some(pending) => pending.streak > 0,
            None => key.activity(attempt.source).is_some_and(|row| row.failures > 0),
        };
        if !has_failures && self.known.get(&pair).is_some_and(|at| at.abs_diff(attempt.now_ms) < USE_REPORT_EVERY_MS) {
            return;
        }
        let Some(pending) = self.enqueue(&pair, PENDING_PAIRS_MAX) else { return };
        (pending.service, pending.failures, pending.streak) = (Some(attempt.service), 0, 0);
        (pending.reset, pending.known) = (true, true);
        if self.known.len() >= KNOWN_PAIRS_MAX {
            self.known.clear();
        }
        self.known.insert(pair, attempt.now_ms);
    }

    /// Notes a wrong signature.
    pub fn handle_failure(&mut self, key: &Credential, attempt: &Attempt<'_>, group_ms: u64) {
        let (pair, row) = ((attempt.source, key.access_key.clone()), key.activity(attempt.source));
        let known = row.is_some_and(|row| row.is_known(group_ms))
            || self.known.get(&pair).is_some_and(|at| at.abs_diff(attempt.now_ms) < SOURCE_KNOWN_MS);
        let Some(pending) = self.enqueue(&pair, PENDING_PAIRS_MAX / 2) else { return };
        let counted = row.filter(|_| !pending.reset).map_or(0, |row| row.failures_at(group_ms));
        pending.streak = pending.streak.max(counted).saturating_add(1);
        pending.failures = pending.failures.saturating_add(1);
        pending.known |= known;
    }

    fn enqueue(&mut self, pair: &Pair, pairs_max: usize) -> Option<&mut Pending> {
        if !self.pending.contains_key(pair) && self.pending.len() < pairs_max {
            self.pending.insert(pair.clone(), Pending::default());
            self.queue.push_back(pair.clone());
        }
        self.pending.get_mut(pair)
    }

    /// Returns the next report, if there is anything to report. [`Activity::handle_reported`] must follow it.
    pub fn poll_report(&mut self) -> Option<KeyReport> {
        let uses = self.queue.iter().take(REPORT_USES_MAX).map(|pair| {
            let pending = self.pending.get_mut(pair).expect("the queue holds the pending pairs");
            KeyUse {
                key: pair.1.to_string(),
                source: pair.0.to_string(),
                service: pending.service.take().map(|service| service.name().to_owned()),
                failures: std::mem::take(&mut pending.failures),
                known: pending.known,
            }
        });
        let uses: Vec<KeyUse> = uses.collect();
        self.sent = uses.len();
        (self.sent > 0).then_some(KeyReport { rules: self.rules, uses })
    }

    /// Ends a report. If it may be lost, the next use is reported anew. Failures are never reported twice.
    pub fn handle_reported(&mut self, committed: bool) {
        for _ in 0..std::mem::take(&mut self.sent) {
            let pair = self.queue.pop_front().expect("sent pairs stay in the queue");
            if !committed && let Some(at) = self.known.get_mut(&pair) {
                *at = at.saturating_sub(USE_REPORT_EVERY_MS);
            }
            match self.pending.get_mut(&pair).filter(|pending| pending.service.is_some() || pending.failures > 0) {
                Some(pending) => {
                    pending.reset = pending.service.is_some();
                    self.queue.push_back(pair);
                }
                None => drop(self.pending.remove(&pair)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1 << 40;

    fn from(source: u32, now_ms: u64) -> Attempt<'static> {
        Attempt { access_key: "K", token: None, source: source.to_be_bytes().into(), service: Service::S3, now_ms }
    }

    #[test]
    fn a_burst_is_locked_before_its_report_is_committed() {
        let (mut activity, key, attempt) = (Activity::default(), Credential::new("K", "s", "a"), from(1, NOW_MS));
        for _ in 0..5 {
            assert!(!activity.is_locked(&key, attempt.source, || NOW_MS));
            activity.handle_failure(&key, &attempt, NOW_MS);
        }
        assert_eq!(activity.poll_report().unwrap().uses[0].failures, 5);
        assert!(activity.is_locked(&key, attempt.source, || NOW_MS));
        assert!(!activity.is_locked(&key, from(2, NOW_MS).source, || NOW_MS));
    }

    #[test]
    fn use_is_reported_once_in_a_period_and_again_after_a_loss() {
        let (mut activity, key) = (Activity::default(), Credential::new("K", "s", "a"));
        for (later_ms, reported, committed) in [
            (0, true, false),
            (0, true, true),
            (USE_REPORT_EVERY_MS - 1, false, true),
            (USE_REPORT_EVERY_MS, true, true),
        ] {
            activity.handle_success(&key, &from(1, NOW_MS + later_ms));
            assert_eq!(activity.poll_report().is_some(), reported, "{later_ms}");
            activity.handle_reported(committed);
        }
    }

    #[test]
    fn a_flood_is_bounded_and_leaves_room_for_the_owner() {
        let (mut activity, key) = (Activity::default(), Credential::new("K", "s", "a"));
        (1..20_000).for_each(|source| activity.handle_failure(&key, &from(source, NOW_MS), NOW_MS));
        activity.handle_success(&key, &from(0, NOW_MS));
        let mut uses = Vec::new();
        while let Some(report) = activity.poll_report() {
            assert!(report.check().is_ok());
            uses.extend(report.uses);
            activity.handle_reported(true);
        }
        assert_eq!(uses.len(), PENDING_PAIRS_MAX / 2 + 1);
        assert!(uses.last().unwrap().service.is_some() && activity.pending.is_empty());
    }
}
