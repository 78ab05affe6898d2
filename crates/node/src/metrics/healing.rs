//! The metrics of redundancy, repair, jobs and disks that the leader of the system group exports, and its estimate of
//! the speed of repair.

use crate::metrics::export::{counter_of, gauge};
use plinth_diagnostics::health::verdict::Collected;
use plinth_diagnostics::health::view::{self, StatusView};
use plinth_protocol::meta::{JobKind, JobRow, JobState, RepairPace};
use prometheus::proto::MetricFamily;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// How far the pace of repair looks back.
const PACE_WINDOW: Duration = Duration::from_secs(300);
/// What `disk list` may show.
const DISK_STATES: [&str; 9] =
    ["UP", "SLOW", "SUSPECT", "CORDONED", "DRAINING", "DOWN", "NODE DOWN", "FAILED", "RETIRED"];

/// Follows the shards' count of stripes that lack fragments, whoever repairs them.
#[derive(Default, Clone)]
pub struct Pace {
    degraded: u64,
    /// By how much the count has fallen, all together.
    fallen: u64,
    /// That sum at each look of the present repair.
    looks: VecDeque<(Instant, u64)>,
}

impl Pace {
    /// Takes the count of all shards.
    pub fn note(&mut self, now: Instant, degraded: u64) {
        self.looks.retain(|(at, _)| now.duration_since(*at) <= PACE_WINDOW);
        if !self.looks.is_empty() {
            self.fallen = self.fallen.saturating_add(self.degraded.saturating_sub(degraded));
        }
        self.degraded = degraded;
        match degraded {
            0 => self.looks.clear(),
            _ => self.looks.push_back((now, self.fallen)),
        }
    }

    /// Returns the pace, if there is progress.
    pub fn get(&self) -> Option<RepairPace> {
        let ((from, before), (to, now)) = (self.looks.front()?, self.looks.back()?);
        (now > before).then(|| RepairPace { stripes: now - before, within_ms: (*to - *from).as_millis() as u64 })
    }
}

/// Exports them all. What is not known has no line.
pub fn families(collected: &Collected<'_>, status: &StatusView, pace: &Pace) -> Vec<MetricFamily> {
    let line = |label, value: &str, count: u64| (vec![(label, value.to_string())], count as f64);
    let one = |value: Option<u64>| value.map(|value| (vec![], value as f64)).into_iter().collect();
    let mut stripes = Vec::new();
    if let Some(counts) = collected.stripes {
        let parity = collected.map.pgs.iter().map(|pg| pg.code.m).max().unwrap_or(0);
        let of = |remaining| counts.remaining.get(&remaining).copied().unwrap_or(0);
        // A part of the rows may show fewer than the counters do.
        let at_least = |remaining| if remaining == 0 { status.exposed_stripes.unwrap_or(0) } else { of(remaining) };
        stripes.extend((0..parity).map(|remaining| line("remaining", &remaining.to_string(), at_least(remaining))));
        stripes.push(line("remaining", "lost", status.lost_stripes.unwrap_or(0)));
    }
    let exposed = collected.shards.into_iter().flatten().filter_map(|shard| shard.exposed).fold(0, u64::saturating_add);
    let queues = [
        ("exposed", status.owed_stripes.map(|_| exposed)),
        ("degraded", status.owed_stripes.map(|degraded| degraded.saturating_sub(exposed))),
        ("moving", status.away_stripes),
    ];
    let queues = queues.into_iter().filter_map(|(priority, count)| Some(line("priority", priority, count?)));
    let disks = view::disks(collected);
    let disks = DISK_STATES.map(|state| {
        let count = disks.iter().filter(|disk| disk.state == state).count();
        line("state", &state.to_lowercase().replace(' ', "_"), count as u64)
    });
    let unfinished = || collected.jobs.iter().filter(|job| !job.state.is_finished());
    let paused = unfinished().map(|job| line("kind", job.kind.name(), (job.state == JobState::Paused).into()));
    let progress = unfinished().filter_map(|job| Some((vec![("kind", job.kind.to_string())], share_done(job)?)));
    let censuses = collected.jobs.iter().filter(|job| (job.kind, job.state) == (JobKind::Census, JobState::Done));
    let census = censuses.map(|job| job.changed.at.millis() / 1000).max();
    vec![
        gauge("plinth_stripes", "Stripes that lack fragments, by the further losses that they tolerate.", stripes),
        gauge("plinth_repair_queue_stripes", "Stripes with fragments that are to be written.", queues.collect()),
        counter_of("plinth_repair_stripes_total", "Stripes by which the repair queue has shrunk.", pace.fallen as f64),
        gauge(
            "plinth_repair_remaining_seconds",
            "Estimated time until the repair is done, at its current speed.",
            one(status.repair_seconds),
        ),
        gauge("plinth_disks", "Disks by their state in the cluster.", disks.to_vec()),
        gauge("plinth_job_paused", "Whether a job is paused.", paused.collect()),
        gauge("plinth_job_progress_ratio", "Fraction of a one-off job that is done.", progress.collect()),
        gauge("plinth_census_last_success_timestamp_seconds", "When a census last ran to its end.", one(census)),
    ]
}

fn share_done(job: &JobRow) -> Option<f64> {
    let progress = job.progress.as_ref()?;
    Some((progress.done as f64 / progress.total?.max(1) as f64).min(1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_is_that_of_the_last_minutes_of_this_repair() {
        let (mut pace, start) = (Pace::default(), Instant::now());
        let mut note = |seconds, degraded| {
            pace.note(start + Duration::from_secs(seconds), degraded);
            pace.get().map(|pace| (pace.stripes, pace.within_ms / 1000))
        };
        assert_eq!((note(0, 0), note(100, 900)), (None, None));
        assert_eq!(note(110, 800), Some((100, 10)), "the quiet time before does not count");
        assert_eq!(note(120, 2_000), Some((100, 20)), "another loss undoes no progress");
        assert_eq!(note(415, 2_000), None, "stalled");
        assert_eq!(note(420, 0), None);
    }
}
