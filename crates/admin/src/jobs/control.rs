//! `plinth job`: shows the cluster's background jobs and their progress, and lets operators control them.

use super::answers;
use super::requests::StartJob;
use super::waiting;
use crate::cluster::feature::require;
use crate::columns::table;
use crate::jobs::requests::JobName;
use crate::jobs::requests::StartedJob;
use crate::operator::look::Look;
use crate::operator::{Operator, deadline, unexpected};
use crate::report::Report;
use plinth_diagnostics::answer::Change as Changed;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::jobs::waits::unreplaced_disks;
use plinth_diagnostics::repair::redundancy::Redundancy;
use plinth_diagnostics::wording::{bytes_text, time_text};
use plinth_jobs::census::CensusReport;
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::bucket::inventory::InventoryCursor;
use plinth_protocol::bucket::lifecycle::{BucketScanCursor, LifecycleCursor};
use plinth_protocol::cluster::map::{ClusterMap, Feature};
use plinth_protocol::keys::reseal::EncryptCursor;
use plinth_protocol::meta::{
    ControlJob, CreateJob, JobChange, JobCommand as JobChanges, JobKind, JobRequest, JobRow, JobState, JobsQuery,
    Outcome, Query, Reply, ShardStat, WAITS_FOR,
};
use plinth_protocol::object::{BucketState, KEY_BYTES_MAX};
use plinth_protocol::packs::PackCursor;
use plinth_protocol::wire::Wire;
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two looks at a job that is watched.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// How long the system group may take to tell `status` of jobs.
const STATUS_TIME_MAX: Duration = Duration::from_millis(1_700);
/// Characters of a progress bar.
const BAR_WIDTH: usize = 30;

/// Requests a job that goes through buckets.
pub(crate) async fn start(operator: &Operator, request: &StartJob) -> Result<Report<answers::JobChange>, Error> {
    let StartJob { job, bucket: only, prefix, new_keys, rewrite, reason } = request.clone();
    let options = EncryptCursor { prefix: prefix.unwrap_or_default(), is_for_all: new_keys, ..Default::default() };
    if job != StartedJob::Encrypt && options != EncryptCursor::default() {
        return Err(Error::new(ErrorCode::Invalid, "--prefix and --new-keys are for: plinth job start encrypt"));
    }
    if options.prefix.len() > KEY_BYTES_MAX {
        return Err(Error::new(ErrorCode::Invalid, "--prefix is longer than any key"));
    }
    if rewrite && job != StartedJob::Pack {
        return Err(Error::new(ErrorCode::Invalid, "--rewrite is for: plinth job start pack"));
    }
    let map = look(operator).await?.map;
    let only_id = match &only {
        Some(name) => Some(crate::bucket::list::find(operator, name).await?.bucket),
        None => None,
    };
    let bucket_scan = BucketScanCursor { only, ..BucketScanCursor::default() };
    let (kind, cursor) = match job {
        StartedJob::Lifecycle => (JobKind::Lifecycle, LifecycleCursor { bucket_scan, ..Default::default() }.to_bytes()),
        StartedJob::Encrypt => (JobKind::Encrypt, EncryptCursor { bucket_scan, ..options }.to_bytes()),
        StartedJob::Inventory => (JobKind::Inventory, InventoryCursor { bucket_scan, ..Default::default() }.to_bytes()),
        StartedJob::Pack => {
            require(&map, Feature::Packs)?;
            let cursor = PackCursor { is_requested: true, only: only_id, bucket_scan, ..Default::default() };
            (JobKind::Pack, PackCursor { rewrites_all: rewrite, has_searched: rewrite, ..cursor }.to_bytes())
        }
    };
    let create = CreateJob { kind, by: operator.name(), reason, idle_ms: None, cursor: Some(cursor) };
    begin(operator, create, false, "").await
}

/// Makes a job. Unless it `waits` for the job's end, it tells how to follow it, and adds `note`.
pub(crate) async fn begin(
    operator: &Operator,
    create: CreateJob,
    waits: bool,
    note: &str,
) -> Result<Report<answers::JobChange>, Error> {
    let row = job_of(operator.change(JobChanges::CreateJob(create).into()).await?)?;
    match waits {
        true => {
            Ok(watch(operator, JobName::Id(row.id)).await?.map(|job| answers::JobChange::Changed(Box::new(job.job))))
        }
        false => Ok(begun(&row, note)),
    }
}

/// Reports a job that has just been made.
pub(crate) fn begun(JobRow { id, kind, .. }: &JobRow, note: &str) -> Report<answers::JobChange> {
    let text = format!("{kind} {id} begins within seconds; to follow it: plinth job watch {kind}{note}");
    Report::done(answers::JobChange::Started { id: id.to_string() }, text)
}

/// Returns the job that a command has made or changed.
pub(crate) fn job_of(outcome: Outcome) -> Result<JobRow, Error> {
    match outcome {
        Outcome::Job(row) => Ok(*row),
        other => Err(unexpected(&Reply::Outcome(other))),
    }
}

/// What standing work has left to do, as the object shards count it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Left {
    count: u64,
    unit: &'static str,
    /// Of stripes that lack fragments: those that bear no further loss, and those that have lost too many.
    exposed: u64,
    lost: u64,
    /// Whether all shards have told, and have counted what was lost with the last disk.
    is_exact: bool,
}

impl Left {
    /// Returns what is left of a kind of work; nothing for work that no counter tells of.
    fn of(kind: JobKind, map: &ClusterMap, shards: &[ShardStat]) -> Option<Left> {
        let total = |of: fn(&ShardStat) -> u64| shards.iter().map(of).fold(0, u64::saturating_add);
        let all_tell = shards.len() >= map.shards.len();
        match kind {
            JobKind::Repair => {
                let moves = map.slot_moves();
                let is_exact = all_tell && shards.iter().all(|shard| shard.moves.unwrap_or(0) >= moves);
                let exposed = total(|shard| shard.exposed.unwrap_or(0));
                let lost = total(|shard| shard.lost.unwrap_or(0));
                Some(Left { count: total(|shard| shard.fill_ins), unit: "stripes", exposed, lost, is_exact })
            }
            JobKind::Garbage => {
                // Condemned stripes wait for two weeks: nothing is to be done about them until then.
                let count = total(|shard| shard.deferred_deletes.saturating_sub(shard.condemned.unwrap_or(0)));
                Some(Left { count, unit: "deletes", exposed: 0, lost: 0, is_exact: all_tell })
            }
            JobKind::Buckets => None,
            JobKind::Relocation => {
                let is_exact = all_tell && shards.iter().all(|shard| shard.moves.unwrap_or(0) >= map.slot_moves());
                let count = total(|shard| shard.away.unwrap_or(0));
                Some(Left { count, unit: "stripes", exposed: 0, lost: 0, is_exact })
            }
            JobKind::Census
            | JobKind::Lifecycle
            | JobKind::Inventory
            | JobKind::Encrypt
            | JobKind::Resync
            | JobKind::Clone
            | JobKind::Recover
            | JobKind::Rekey
            | JobKind::Shred
            | JobKind::Upgrade
            | JobKind::Pack
            | JobKind::Repack
            | JobKind::Rebalance => None,
        }
    }

    fn text(&self) -> String {
        let mut text = match (self.count, self.is_exact) {
            (0, true) => "nothing to do".to_string(),
            (count, true) => format!("{count} {} left", self.unit),
            (count, false) => format!("at least {count} {} left", self.unit),
        };
        if self.exposed > 0 {
            text.push_str(&format!(", {} have no redundancy left", self.exposed));
        }
        if self.lost > 0 {
            text.push_str(&format!(", {} lost", self.lost));
        }
        text
    }
}

/// A job as it is shown.
pub(crate) struct Shown {
    pub(crate) row: JobRow,
    left: Option<Left>,
    /// The node that has it.
    node: Option<String>,
    /// What it waits for.
    waits: Vec<String>,
}

impl Shown {
    pub(crate) fn new(row: JobRow, map: &ClusterMap, shards: &[ShardStat]) -> Shown {
        let left = Left::of(row.kind, map, shards);
        let lease = row.lease.as_ref().filter(|_| row.state == JobState::Running);
        let name = |node| map.node(node).map_or_else(|| node.to_string(), |node| node.name.clone());
        let node = lease.filter(|_| row.kind != JobKind::Upgrade).map(|lease| name(lease.node));
        Shown { row, left, node, waits: Vec::new() }
    }

    /// Adds the stripes of lost disks that no other disks have replaced, if this job is repair. The shards don't count them yet.
    fn count_unreplaced(&mut self, look: &Look) {
        let is_waiting = self.row.kind == JobKind::Repair && !unreplaced_disks(&look.map).is_empty();
        let Some(left) = self.left.as_mut().filter(|_| is_waiting) else { return };
        left.count = left.count.max(look.stripes.as_ref().map_or(0, Redundancy::hurt));
        left.is_exact &= look.stripes.as_ref().is_some_and(|stripes| stripes.complete);
    }

    /// Counts the buckets that are being created or deleted, if that is this job's work.
    async fn count_buckets(&mut self, operator: &Operator) -> Result<(), Error> {
        if self.row.kind != JobKind::Buckets {
            return Ok(());
        }
        let mut buckets = operator.client.all_buckets(None);
        let left = self.left.insert(Left { count: 0, unit: "buckets", exposed: 0, lost: 0, is_exact: true });
        while let Some(row) = buckets.next().await? {
            left.count += u64::from(row.state != BucketState::Active);
        }
        Ok(())
    }

    fn progress_text(&self) -> String {
        if let Some(left) = &self.left {
            return left.text();
        }
        match &self.row.progress {
            Some(progress) => match progress.total {
                Some(total) => format!("{} of {total} {}", progress.done, progress.unit),
                None => format!("{} {}", progress.done, progress.unit),
            },
            None => "-".into(),
        }
    }

    fn rate_text(&self) -> String {
        self.row.rate.as_ref().map_or_else(|| "-".into(), |rate| format!("{}/s", bytes_text(rate.bytes)))
    }

    fn cells(&self) -> Vec<String> {
        let JobChange { by, at, reason } = &self.row.changed;
        let or_none = |text: &str| if text.is_empty() { "-".to_string() } else { text.to_string() };
        vec![
            self.row.id.to_string(),
            self.row.kind.to_string(),
            self.row.state.to_string(),
            self.progress_text(),
            self.rate_text(),
            when(at.millis()).unwrap_or_else(|| "-".into()),
            or_none(by),
            or_none(reason),
        ]
    }

    pub(crate) fn item(&self) -> answers::JobItem {
        // Standing work that nobody has changed has no times.
        let change = |change: &JobChange| (change.at.millis() > 0).then(|| Changed::from(change));
        let Shown { row, left, node, waits } = self;
        answers::JobItem {
            id: row.id.to_string(),
            job: row.kind.name().into(),
            standing: row.kind.is_standing(),
            state: row.state.to_string(),
            created: change(&row.created),
            changed: change(&row.changed),
            rate_bytes: row.rate.as_ref().map(|rate| rate.bytes),
            rate_set: row.rate.as_ref().and_then(|rate| change(&rate.set)),
            node: node.clone(),
            left: left.as_ref().map(|&Left { count, unit, exposed, lost, is_exact }| answers::Left {
                count,
                unit: unit.into(),
                exposed,
                lost,
                exact: is_exact,
            }),
            progress: row.progress.as_ref().map(|it| answers::Progress {
                done: it.done,
                total: it.total,
                unit: it.unit.clone(),
            }),
            waits_for: waits.clone(),
            result: result_of(row).map(|(_, result)| result),
        }
    }

    fn report(&self, text: String) -> Report<answers::Job> {
        Report::done(answers::Job { job: self.item(), garbage: None }, text)
    }

    pub(crate) fn text(&self) -> String {
        let told = |change: &JobChange| {
            let reason = if change.reason.is_empty() { String::new() } else { format!(": {}", change.reason) };
            when(change.at.millis()).map(|at| format!("{at} by {}{reason}", change.by))
        };
        let lines = [
            ("JOB", Some(format!("{} {}", self.row.id, self.row.kind))),
            ("STATE", Some(self.row.state.to_string())),
            ("PROGRESS", Some(self.progress_text())),
            ("WAITS FOR", (!self.waits.is_empty()).then(|| self.waits.join("; and for "))),
            ("RATE", self.row.rate.as_ref().map(|_| self.rate_text())),
            ("CREATED", told(&self.row.created)),
            ("CHANGED", told(&self.row.changed)),
            ("NODE", self.node.clone()),
            ("URGENT", self.row.urged.and_then(|at| when(at.millis())).map(|at| format!("since {at}"))),
            ("RESULT", result_of(&self.row).filter(|_| self.row.wait().is_none()).map(|(text, _)| text)),
        ];
        lines.iter().filter_map(|(name, text)| Some(format!("{name:<9} {}\n", text.as_ref()?))).collect()
    }

    /// Returns how much is done, where that is known: of standing work since `most` was left.
    fn share(&self, most: u64) -> Option<f64> {
        let (done, total) = match (&self.left, &self.row.progress) {
            (Some(left), _) => (most.saturating_sub(left.count), most),
            (None, Some(progress)) => (progress.done, progress.total?),
            (None, None) => return None,
        };
        Some(if total == 0 { 1.0 } else { (done as f64 / total as f64).min(1.0) })
    }

    /// Whether there is nothing more to watch.
    fn has_ended(&self) -> bool {
        self.row.state.is_finished() || self.left.as_ref().is_some_and(|left| left.count == 0 && left.is_exact)
    }
}

/// Returns what came of a job, for people in one line and for programs. A census keeps its whole report as JSON.
fn result_of(row: &JobRow) -> Option<(String, answers::JobResult)> {
    // A wait is no result, and is shown as what the job waits for.
    let text = row.result.as_ref().filter(|text| !text.starts_with(WAITS_FOR))?;
    let report = (row.kind == JobKind::Census).then(|| serde_json::from_str::<CensusReport>(text).ok()).flatten();
    Some(match report {
        Some(report) => (report.summary(), answers::JobResult::Census(Box::new(report))),
        None => (text.clone(), answers::JobResult::Text(text.clone())),
    })
}

/// Returns a time for people; nothing for standing work that nobody has changed.
fn when(milliseconds: u64) -> Option<String> {
    (milliseconds > 0).then(|| time_text(milliseconds))
}

/// Looks at the cluster; fails where it has no jobs yet.
pub(crate) async fn look(operator: &Operator) -> Result<Look, Error> {
    let look = operator.look_confirmed().await?;
    require(&look.map, Feature::Jobs)?;
    Ok(look)
}

pub(crate) async fn rows(operator: &Operator, finished: bool, until: Instant) -> Result<Vec<JobRow>, Error> {
    match operator.client.query(GROUP_SYSTEM, Query::Jobs(JobsQuery::new(finished)), until).await? {
        Reply::Jobs(list) => Ok(list.jobs),
        other => Err(unexpected(&other)),
    }
}

/// Returns all jobs for `status`, which goes on without them where nobody tells.
pub(crate) async fn known(operator: &Operator, look: &Look) -> Vec<JobRow> {
    if !look.confirmed || !look.map.has(Feature::Jobs) {
        return Vec::new();
    }
    rows(operator, true, Instant::now() + STATUS_TIME_MAX).await.unwrap_or_default()
}

/// Returns the job of a name: of a kind the newest.
pub(crate) fn find(rows: Vec<JobRow>, name: JobName) -> Result<JobRow, Error> {
    let is_meant = |row: &JobRow| match name {
        JobName::Kind(kind) => row.kind == kind,
        JobName::Id(id) => row.id == id,
    };
    rows.into_iter().rev().find(is_meant).ok_or_else(|| {
        let text = match name {
            JobName::Kind(kind) => format!("there is no {kind}; see plinth job list"),
            JobName::Id(id) => format!("there is no job {id}; see plinth job list"),
        };
        Error::new(ErrorCode::NotFound, text)
    })
}

/// Lists all jobs.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::JobList>, Error> {
    let mut look = look(operator).await?;
    let shards = complete(operator, &mut look).await;
    count_waiting_stripes(operator, &mut look, &shards).await;
    let mut waits = waiting::of_jobs(operator, &look, &shards).await;
    let rows = rows(operator, true, deadline()).await?;
    let mut jobs: Vec<Shown> = rows.into_iter().map(|row| Shown::new(row, &look.map, &shards)).collect();
    for job in &mut jobs {
        job.count_buckets(operator).await?;
        job.count_unreplaced(&look);
        job.waits = waits.remove(&job.row.id).unwrap_or_default();
    }
    let cells: Vec<Vec<String>> = jobs.iter().map(Shown::cells).collect();
    let items = jobs.iter().map(Shown::item).collect();
    let mut text = table(&["ID", "JOB", "STATE", "PROGRESS", "RATE", "CHANGED", "BY", "REASON"], &cells);
    for Shown { row, waits, .. } in &jobs {
        text.extend(waits.iter().map(|reason| format!("{} {} waits for {reason}\n", row.kind, row.id)));
    }
    Ok(Report::done(answers::JobList { items }, text))
}

/// Adds the jobs, backup agents and queues of events to a look; returns the shards' counts.
async fn complete(operator: &Operator, look: &mut Look) -> Vec<ShardStat> {
    let (shards, jobs, backups, backlogs) = tokio::join!(
        operator.shard_stats(look),
        known(operator, look),
        operator.backups(look),
        operator.backlogs(look)
    );
    (look.jobs, look.backups, look.backlogs) = (jobs, backups, backlogs);
    shards
}

/// Adds the stripes that lack fragments to a look, if repair waits for disks in the place of lost ones.
async fn count_waiting_stripes(operator: &Operator, look: &mut Look, shards: &[ShardStat]) {
    if !unreplaced_disks(&look.map).is_empty() {
        look.stripes = crate::repair::stripes::count(operator, look, shards).await;
    }
}

async fn shown(operator: &Operator, name: JobName) -> Result<Shown, Error> {
    let mut look = look(operator).await?;
    let row = find(rows(operator, true, deadline()).await?, name)?;
    let shards = complete(operator, &mut look).await;
    if row.kind == JobKind::Repair {
        count_waiting_stripes(operator, &mut look, &shards).await;
    }
    let mut job = Shown::new(row, &look.map, &shards);
    job.count_buckets(operator).await?;
    job.count_unreplaced(&look);
    job.waits = waiting::of_jobs(operator, &look, &shards).await.remove(&job.row.id).unwrap_or_default();
    Ok(job)
}

/// Shows one job.
pub(crate) async fn show(operator: &Operator, name: JobName) -> Result<Report<answers::Job>, Error> {
    let job = shown(operator, name).await?;
    Ok(job.report(job.text()))
}

/// Shows the progress of a job to the observer, until the job ends or nobody reads any more.
pub(crate) async fn watch(operator: &Operator, name: JobName) -> Result<Report<answers::Job>, Error> {
    let mut job = shown(operator, name).await?;
    // A new job of the kind may be made meanwhile: this one is watched.
    let (id, mut most) = (JobName::Id(job.row.id), 0);
    loop {
        most = most.max(job.left.as_ref().map_or(0, |left| left.count));
        let line = format!("{} {}", bar(job.share(most)), summary(&job));
        let is_read = operator.observer.progress(&job.report(line).untyped(), job.has_ended());
        if !is_read || job.has_ended() {
            let has_failed = is_read && matches!(job.row.state, JobState::Failed | JobState::Cancelled);
            let exit = match () {
                () if has_failed => Exit::Failed,
                () if matches!(job.row.kind, JobKind::Recover | JobKind::Pack) && job.row.has_left_work() => {
                    Exit::Partial
                }
                () => Exit::Done,
            };
            return Ok(Report { exit, is_shown: true, ..job.report(job.text()) });
        }
        tokio::time::sleep(WATCH_EVERY).await;
        job = shown(operator, id).await?;
    }
}

fn summary(job: &Shown) -> String {
    let result = result_of(&job.row).map_or_else(String::new, |(text, _)| format!(": {text}"));
    let waits = job.waits.first().map_or_else(String::new, |reason| format!(", waits for {reason}"));
    format!("{} {}, {}{waits}{result}", job.row.kind, job.row.state, job.progress_text())
}

/// Draws how much is done.
fn bar(share: Option<f64>) -> String {
    let Some(share) = share else { return format!("[{}]   - %", "?".repeat(BAR_WIDTH)) };
    let full = (share * BAR_WIDTH as f64) as usize;
    format!("[{}{}] {:3.0} %", "#".repeat(full), "-".repeat(BAR_WIDTH - full), (share * 100.0).floor())
}

/// Pauses, resumes, cancels or throttles a job.
pub(crate) async fn steer(
    operator: &Operator,
    name: JobName,
    request: JobRequest,
    reason: &str,
) -> Result<Report<answers::JobChange>, Error> {
    let map = look(operator).await?.map;
    if request == JobRequest::Urge {
        require(&map, Feature::UrgentJobs)?;
    }
    let job = find(rows(operator, true, deadline()).await?, name)?.id;
    let by = operator.name();
    let control = ControlJob { job, request: request.clone(), by, reason: reason.to_string() };
    let row = job_of(operator.change(JobChanges::ControlJob(control).into()).await?)?;
    let kind = row.kind;
    let text = match request {
        JobRequest::Pause if kind == JobKind::Upgrade => {
            "the upgrade is paused after its present step; to go on: plinth upgrade start".into()
        }
        JobRequest::Resume if kind == JobKind::Upgrade => "the pause is lifted; to go on: plinth upgrade start".into(),
        JobRequest::Pause => format!("{kind} is paused within seconds; to go on: plinth job resume {kind}"),
        JobRequest::Resume => format!("{kind} goes on"),
        JobRequest::Urge => {
            let time = if kind.is_standing() { " for a day" } else { "" };
            format!(
                "{kind} does not wait for backups or garbage collection{time}; to take that back: plinth job resume {kind}"
            )
        }
        JobRequest::Cancel => format!("{kind} {} is cancelled", row.id),
        JobRequest::Throttle(None) => format!("{kind} has no limit"),
        JobRequest::Throttle(Some(rate)) if kind.is_standing() => {
            format!("{kind} moves at most {} a second at each gateway", bytes_text(rate))
        }
        JobRequest::Throttle(Some(rate)) => format!("{kind} moves at most {} a second", bytes_text(rate)),
    };
    let job = Shown { row, left: None, node: None, waits: Vec::new() };
    Ok(Report::done(answers::JobChange::Changed(Box::new(job.item())), text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::meta::JobProgress;
    use plinth_protocol::{HybridTime, JobId};

    fn change(at_ms: u64, reason: &str) -> JobChange {
        JobChange { by: "mai".into(), at: HybridTime::from_millis(at_ms), reason: reason.into() }
    }

    fn left(count: u64, is_exact: bool) -> Left {
        Left { count, unit: "stripes", exposed: 0, lost: 0, is_exact }
    }

    fn census(state: JobState, progress: Option<(u64, Option<u64>)>) -> Shown {
        let progress = progress.map(|(done, total)| JobProgress { done, total, unit: "stripes".into() });
        let row = JobRow { state, progress, ..JobRow::new(JobId(101), JobKind::Census, change(1_000, "a test")) };
        Shown { row, left: None, node: None, waits: Vec::new() }
    }

    #[test]
    fn what_is_left_is_never_told_as_less_than_it_may_be() {
        assert_eq!(left(0, true).text(), "nothing to do");
        assert_eq!(left(41, true).text(), "41 stripes left");
        assert_eq!(left(0, false).text(), "at least 0 stripes left", "a shard is silent");
        let worse = Left { exposed: 2, lost: 1, ..left(41, true) };
        assert_eq!(worse.text(), "41 stripes left, 2 have no redundancy left, 1 lost");
    }

    #[test]
    fn watching_ends_with_the_job_and_not_before() {
        for (state, ended) in [
            (JobState::Queued, false),
            (JobState::Running, false),
            (JobState::Paused, false),
            (JobState::Done, true),
            (JobState::Failed, true),
            (JobState::Cancelled, true),
        ] {
            assert_eq!(census(state, Some((600, Some(600)))).has_ended(), ended, "{state}");
        }
        let repair =
            |left| Shown { row: JobRow::standing(JobId(1)).unwrap(), left: Some(left), node: None, waits: Vec::new() };
        assert!(repair(left(0, true)).has_ended());
        assert!(!repair(left(0, false)).has_ended() && !repair(left(1, true)).has_ended());
    }

    #[test]
    fn a_bar_shows_what_is_done() {
        let job = census(JobState::Running, Some((300, Some(600))));
        assert_eq!(bar(job.share(0)), format!("[{}{}]  50 %", "#".repeat(15), "-".repeat(15)));
        assert_eq!(summary(&job), "census running, 300 of 600 stripes");
        assert!(bar(census(JobState::Running, Some((3, None))).share(0)).contains("- %"));
        let beyond = census(JobState::Running, Some((900, Some(600)))).share(0);
        assert!(bar(beyond).ends_with("100 %"));
        let repair = Shown {
            row: JobRow::standing(JobId(1)).unwrap(),
            left: Some(left(10, true)),
            node: None,
            waits: Vec::new(),
        };
        assert_eq!(repair.share(40), Some(0.75));
    }

    #[test]
    fn standing_work_that_nobody_has_changed_tells_no_times() {
        let repair = Shown {
            row: JobRow::standing(JobId(1)).unwrap(),
            left: Some(left(0, true)),
            node: None,
            waits: Vec::new(),
        };
        assert_eq!(repair.text(), "JOB       j1 repair\nSTATE     running\nPROGRESS  nothing to do\n");
        assert!(repair.item().changed.is_none());
        let census = census(JobState::Queued, None);
        assert!(census.text().contains("CREATED   1970-01-01T00:00:01Z by mai: a test\n"), "{}", census.text());
    }
}
