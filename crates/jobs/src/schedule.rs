//! The scheduler of periodic jobs: a census each week and after disks have restarted, and the daily jobs for lifecycle
//! rules and inventories.
//!
//! Every gateway checks whether a job is due. The system group creates the job only if none has ended meanwhile, so
//! that several gateways together create only one.

use crate::configured;
use plinth_client::Client;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{
    Command, CreateJob, DAILY_IDLE_MS_MIN, JOB_IDLE_MS_MIN, JobCommand, JobKind, JobRow, JobState, JobsQuery, Outcome,
    Query, Reply,
};
use plinth_protocol::{Failure, GROUP_SYSTEM, HybridTime};
use std::time::Duration;
use tokio::time::Instant;

/// How long after the last census another one is due.
const CENSUS_EVERY: Duration = Duration::from_secs(7 * 24 * 3600);
/// How long a gateway must have run before it requests the first census of a cluster: new clusters have little to
/// count.
const FIRST_AFTER: Duration = Duration::from_secs(24 * 3600);
/// How long after the last census a disk's start makes another one due.
const AFTER_START_EVERY: Duration = Duration::from_millis(JOB_IDLE_MS_MIN);
/// Pause between two looks.
const LOOK_EVERY: Duration = Duration::from_secs(3600);
/// The reason of the daily jobs that gateways request.
const DAILY_REASON: &str = "the daily job";
/// Looks for a daily job in a day, but no more than one a second.
const DAILY_LOOKS: u64 = 144;
/// How long a request for jobs may take.
const META_TIMEOUT: Duration = Duration::from_secs(10);

/// Requests a census whenever one is due, for as long as the gateway runs.
pub(crate) async fn run(client: &Client) {
    let started = Instant::now();
    loop {
        tokio::time::sleep(client.jitter(LOOK_EVERY)).await;
        if let Err(failure) = look(client, started.elapsed()).await {
            tracing::info!(%failure, "whether a census is due is not known; it is asked again");
        }
    }
}

async fn look(client: &Client, running_for: Duration) -> Result<(), Failure> {
    if !client.map().has(Feature::Jobs) {
        return Ok(());
    }
    let query = Query::Jobs(JobsQuery::new(true));
    let Reply::Jobs(list) = client.query(GROUP_SYSTEM, query, Instant::now() + META_TIMEOUT).await? else {
        return Ok(());
    };
    let now = client.group_time(GROUP_SYSTEM).unwrap_or(HybridTime(0));
    let (reason, idle) = if is_due(&list.jobs, now, running_for) {
        ("the weekly census", CENSUS_EVERY)
    } else if last_restart(client).await?.is_some_and(|restarted| is_due_after(&list.jobs, now, restarted)) {
        ("a disk has started again, perhaps from an image", AFTER_START_EVERY)
    } else {
        return Ok(());
    };
    request(client, JobKind::Census, reason, idle.as_millis() as u64).await
}

/// Makes a job, unless one of its kind has ended within `idle_ms`.
pub(crate) async fn request(client: &Client, kind: JobKind, reason: &str, idle_ms: u64) -> Result<(), Failure> {
    let map = client.map();
    let own = client.config().node;
    let create = CreateJob {
        kind,
        by: map.node(own).map_or_else(|| own.to_string(), |node| node.name.clone()),
        reason: reason.into(),
        idle_ms: Some(idle_ms),
        cursor: None,
    };
    let command = Command::Job(JobCommand::CreateJob(create));
    if let Outcome::Job(row) = client.mutate(GROUP_SYSTEM, command, None, Instant::now() + META_TIMEOUT).await? {
        tracing::info!(job = %row.id, %kind, reason, "a job is ordered");
    }
    // Otherwise another gateway was faster, or an operator.
    Ok(())
}

/// Requests a job after each midnight while some bucket has a document that `needs` it.
pub(crate) async fn run_daily(client: &Client, kind: JobKind, needs: DocumentKind, day_ms: u64) {
    loop {
        tokio::time::sleep(client.jitter(daily_pause(day_ms))).await;
        let is_needed = async { Ok(configured::next(client, Some(needs), None, None).await?.is_some()) };
        if client.map().has(Feature::DailyJobs)
            && let Err(failure) = request_if_due_today(client, kind, day_ms, is_needed).await
        {
            tracing::info!(%kind, %failure, "whether a daily job is due is not known; it is asked again");
        }
    }
}

/// Returns the pause between two looks for a daily job.
pub(crate) fn daily_pause(day_ms: u64) -> Duration {
    Duration::from_millis((day_ms / DAILY_LOOKS).max(DAILY_IDLE_MS_MIN))
}

/// Requests today's job of a kind, unless it was requested already. Only then is `is_needed` awaited.
pub(crate) async fn request_if_due_today(
    client: &Client,
    kind: JobKind,
    day_ms: u64,
    is_needed: impl Future<Output = Result<bool, Failure>>,
) -> Result<(), Failure> {
    let query = Query::Jobs(JobsQuery::new(true));
    let dated = client.in_dates();
    let Reply::Jobs(list) = dated.query(GROUP_SYSTEM, query, Instant::now() + META_TIMEOUT).await? else {
        return Ok(());
    };
    let now = dated.group_time(GROUP_SYSTEM).unwrap_or(HybridTime(0));
    if is_due_today(&list.jobs, kind, now, day_ms) && is_needed.await? {
        return request(client, kind, DAILY_REASON, daily_pause(day_ms).as_millis() as u64).await;
    }
    Ok(())
}

/// Returns whether a daily job is due. Those of operators don't count: they may have been for one bucket.
fn is_due_today(jobs: &[JobRow], kind: JobKind, now: HybridTime, day_ms: u64) -> bool {
    let is_todays =
        |job: &JobRow| job.created.reason == DAILY_REASON && job.created.at.millis() / day_ms >= now.millis() / day_ms;
    jobs.iter().filter(|job| job.kind == kind).all(|job| job.state.is_finished() && !is_todays(job))
}

/// Returns whether a census is due at this time of the system group, at a gateway that has run for so long.
fn is_due(jobs: &[JobRow], now: HybridTime, running_for: Duration) -> bool {
    let mut censuses = jobs.iter().filter(|job| job.kind == JobKind::Census).peekable();
    if censuses.peek().is_none() {
        return running_for >= FIRST_AFTER;
    }
    let every = CENSUS_EVERY.as_millis() as u64;
    censuses.all(|job| job.state.is_finished() && job.changed.at.after(every) <= now)
}

/// Returns when some disk was last started again.
async fn last_restart(client: &Client) -> Result<Option<HybridTime>, Failure> {
    let (map, mut last) = (client.map(), None);
    if !map.has(Feature::DiskRestarts) {
        return Ok(None);
    }
    for disk in &map.disks {
        let reply = client.query(GROUP_SYSTEM, Query::Disk(disk.disk), Instant::now() + META_TIMEOUT).await?;
        if let Reply::Disk(history) = reply {
            last = last.max(history.restarted);
        }
    }
    Ok(last)
}

/// Returns whether a disk's start makes a census due. Only a census tells a recent image from a disk that has crashed.
fn is_due_after(jobs: &[JobRow], now: HybridTime, restarted: HybridTime) -> bool {
    jobs.iter().filter(|job| job.kind == JobKind::Census).all(|job| {
        let has_counted = job.state == JobState::Done && job.created.at > restarted;
        !has_counted && job.state.is_finished() && job.changed.at.after(AFTER_START_EVERY.as_millis() as u64) <= now
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::JobId;
    use plinth_protocol::meta::JobChange;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn census(state: JobState, day: u64) -> JobRow {
        let at = HybridTime::from_millis(day * DAY.as_millis() as u64);
        let change = JobChange { by: String::new(), at, reason: String::new() };
        JobRow { state, ..JobRow::new(JobId(100 + day), JobKind::Census, change) }
    }

    #[test]
    fn a_census_is_due_a_week_after_the_last_one_has_ended() {
        let now = HybridTime::from_millis(20 * DAY.as_millis() as u64);
        let due = |jobs: &[JobRow]| is_due(jobs, now, DAY * 30);
        assert!(due(&[census(JobState::Done, 13)]));
        assert!(!due(&[census(JobState::Done, 3), census(JobState::Done, 14)]));
        assert!(!due(&[census(JobState::Paused, 1)]), "an operator has a reason");
        assert!(due(&[census(JobState::Failed, 2), census(JobState::Cancelled, 3)]));
    }

    #[test]
    fn a_census_follows_the_start_of_a_disk_once() {
        let day = |day: u64| HybridTime::from_millis(day * DAY.as_millis() as u64);
        let due = |jobs: &[JobRow]| is_due_after(jobs, day(20), day(18));
        assert!(due(&[]) && due(&[census(JobState::Done, 17), census(JobState::Failed, 19)]));
        assert!(!due(&[census(JobState::Done, 17), census(JobState::Done, 19)]));
        assert!(!due(&[census(JobState::Failed, 20)]) && !due(&[census(JobState::Running, 17)]));
    }

    #[test]
    fn a_daily_job_is_due_once_after_each_midnight() {
        let day_ms = DAY.as_millis() as u64;
        let job = |state, day, reason: &str| {
            let mut job = JobRow { kind: JobKind::Lifecycle, ..census(state, day) };
            job.created.reason = reason.into();
            job
        };
        let due = |job| is_due_today(&[job], JobKind::Lifecycle, HybridTime::from_millis(21 * day_ms - 1), day_ms);
        assert!(due(job(JobState::Done, 19, DAILY_REASON)) && due(job(JobState::Done, 20, "one bucket")));
        assert!(!due(job(JobState::Done, 20, DAILY_REASON)) && !due(job(JobState::Paused, 1, DAILY_REASON)));
        assert!(due(census(JobState::Running, 20)));
    }

    #[test]
    fn a_new_cluster_has_its_first_census_after_a_day() {
        let standing = JobRow::standing(JobId(1)).unwrap();
        assert!(!is_due(std::slice::from_ref(&standing), HybridTime(0), DAY / 2));
        assert!(is_due(&[standing], HybridTime(0), DAY));
    }
}
