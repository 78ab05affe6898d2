//! A gateway's cached copy of the operators' controls for maintenance (`Controls`): which kinds of work are paused, and
//! the rate limit of repair.

use plinth_client::Client;
use plinth_client::rewrites::time_of;
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{JobKind, JobRow, JobState, JobsQuery, Query, Reply};
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How old the controls may be: a change takes effect within this time, also in the middle of a round.
const AGE_MAX: Duration = Duration::from_secs(3);
/// How long the system group may take to tell its orders: work that goes on by the last ones waits for as long.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);
/// The same before the first answer: there is nothing else to do.
const FIRST_ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
/// How old the controls may be at which something is destroyed: an operator who pauses garbage collection must be able
/// to count on it, also where a gateway does not reach the system group.
const GARBAGE_AGE_MAX: Duration = Duration::from_secs(30);
/// How far repair may be ahead of its rate before it rests.
const AHEAD_MAX: Duration = Duration::from_secs(1);

/// The controls, as last known.
#[derive(Default)]
pub(crate) struct Controls {
    /// When they were answered last: after a start nothing is done that may have been paused.
    answered_at: Option<Instant>,
    /// When they were asked for last, answered or not.
    asked_at: Option<Instant>,
    paused: BTreeSet<JobKind>,
    repair_rate: Option<u64>,
    /// When all that has been repaired would be done at that rate.
    repaired_at: Mutex<Option<Instant>>,
}

impl Controls {
    /// Returns whether a kind of standing work may go on. Asks for controls that are old; where the system group does
    /// not answer, the last ones hold, but for garbage collection not for long.
    pub(crate) async fn allow(&mut self, client: &Client, kind: JobKind) -> bool {
        if self.asked_at.is_none_or(|at| at.elapsed() >= AGE_MAX) {
            self.learn(client).await;
            self.asked_at = Some(Instant::now());
        }
        self.is_allowed(kind)
    }

    fn is_allowed(&self, kind: JobKind) -> bool {
        let is_valid = |answered_at: Instant| kind != JobKind::Garbage || answered_at.elapsed() < GARBAGE_AGE_MAX;
        self.answered_at.is_some_and(is_valid) && !self.paused.contains(&kind)
    }

    async fn learn(&mut self, client: &Client) {
        if !client.map().has(Feature::Jobs) {
            // Nobody can have requested anything yet.
            self.answered_at = Some(Instant::now());
            return;
        }
        let query = Query::Jobs(JobsQuery::new(false));
        let time = if self.answered_at.is_some() { ANSWER_TIME_MAX } else { FIRST_ANSWER_TIME_MAX };
        match client.query(GROUP_SYSTEM, query, Instant::now() + time).await {
            Ok(Reply::Jobs(list)) => self.follow(&list.jobs),
            Ok(_) => tracing::warn!("unexpected answer: Jobs"),
            Err(failure) => {
                tracing::info!(%failure, "the controls of background work can't be read; the last known ones apply")
            }
        }
    }

    fn follow(&mut self, jobs: &[JobRow]) {
        self.answered_at = Some(Instant::now());
        self.paused = jobs.iter().filter(|job| job.state == JobState::Paused).map(|job| job.kind).collect();
        let repair = jobs.iter().find(|job| job.kind == JobKind::Repair);
        let rate = repair.and_then(|job| job.rate.as_ref()).map(|rate| rate.bytes);
        if rate != self.repair_rate {
            (self.repair_rate, self.repaired_at) = (rate, Mutex::default());
        }
    }

    /// Returns the rate of repair in bytes a second, if an operator has set one.
    pub(crate) fn repair_rate(&self) -> Option<u64> {
        self.repair_rate
    }

    /// Takes note of bytes that have been repaired.
    pub(crate) fn count_repaired(&self, now: Instant, bytes: u64) {
        if let Some(rate) = self.repair_rate {
            let mut repaired_at = self.repaired_at.lock().unwrap_or_else(PoisonError::into_inner);
            *repaired_at = Some(repaired_at.unwrap_or(now).max(now) + time_of(bytes, rate));
        }
    }

    /// Returns how long repair must rest to keep to its rate; zero where it may go on.
    pub(crate) fn repair_rest(&self, now: Instant) -> Duration {
        let repaired_at = *self.repaired_at.lock().unwrap_or_else(PoisonError::into_inner);
        let ahead = repaired_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        // Half of what it may be ahead is free again after the rest, so that it is worth a round.
        if ahead > AHEAD_MAX { ahead - AHEAD_MAX / 2 } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::HybridTime;
    use plinth_protocol::meta::{JobChange, JobRate};

    fn standing() -> Vec<JobRow> {
        JobKind::ALL.iter().filter_map(|kind| JobRow::standing(kind.standing_id()?)).collect()
    }

    #[test]
    fn nothing_is_done_before_the_controls_are_known() {
        let mut controls = Controls::default();
        assert!(!controls.is_allowed(JobKind::Garbage));
        let mut jobs = standing();
        controls.follow(&jobs);
        assert!(controls.is_allowed(JobKind::Garbage) && controls.is_allowed(JobKind::Repair));
        jobs.iter_mut().filter(|job| job.kind == JobKind::Garbage).for_each(|job| job.state = JobState::Paused);
        controls.follow(&jobs);
        assert!(!controls.is_allowed(JobKind::Garbage) && controls.is_allowed(JobKind::Repair));
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_destroyed_by_old_controls() {
        let mut controls = Controls::default();
        controls.follow(&standing());
        tokio::time::advance(GARBAGE_AGE_MAX - Duration::from_secs(1)).await;
        assert!(controls.is_allowed(JobKind::Garbage));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(!controls.is_allowed(JobKind::Garbage) && controls.is_allowed(JobKind::Repair));
        controls.follow(&standing());
        assert!(controls.is_allowed(JobKind::Garbage));
    }

    #[tokio::test(start_paused = true)]
    async fn repair_keeps_to_its_rate() {
        let mut controls = Controls::default();
        let mut jobs = standing();
        let set = JobChange { by: String::new(), at: HybridTime(0), reason: String::new() };
        jobs[0].rate = Some(JobRate { bytes: 1 << 20, set });
        controls.follow(&jobs);
        let start = Instant::now();
        let mut bytes = 0;
        while start.elapsed() < Duration::from_secs(100) {
            match controls.repair_rest(Instant::now()) {
                Duration::ZERO => {
                    controls.count_repaired(Instant::now(), 300_000);
                    bytes += 300_000;
                }
                rest => tokio::time::sleep(rest).await,
            }
        }
        assert!((100 << 20..102 << 20).contains(&bytes), "{bytes}");
        jobs[0].rate = None;
        controls.follow(&jobs);
        controls.count_repaired(Instant::now(), u64::MAX);
        assert_eq!(controls.repair_rest(Instant::now()), Duration::ZERO, "without a rate");
    }

    #[test]
    fn no_size_and_no_rate_is_too_large() {
        assert_eq!(time_of(3 << 20, 1 << 20), Duration::from_secs(3));
        assert_eq!(time_of(u64::MAX, 1), Duration::from_secs(3600));
        assert_eq!(time_of(u64::MAX, 0), Duration::from_secs(3600));
        assert_eq!(time_of(0, u64::MAX), Duration::ZERO);
    }
}
