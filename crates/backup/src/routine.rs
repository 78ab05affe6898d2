//! The routine that a schedule runs beside its backups: copies, prunes and verifications.
//!
//! A step is due once the newest backup has passed the next multiple of its period. So all agents of a cluster copy the same
//! time, and nothing is pruned while backups fail, unless they lack room.

use crate::coverage::last_whole_ms;
use crate::pull::QUERY_TIME_MAX;
use crate::repository::{BackupId, Keep, Repository, RepositoryError};
use plinth_client::Client;
use plinth_protocol::{Failure, GROUP_SYSTEM};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Longest pause before a step that has failed is tried again, and between two prunes of a full repository.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// The start of the name of a copy step. Other agents look for it in the reported failures.
const COPY_TO: &str = "the copy to";

/// A kind of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// The repository gets the backups of the first one that it lacks.
    Copy,
    /// It is pruned by the retention.
    Prune,
    /// It is read in full.
    Verify,
}

/// One kind of work on one repository.
#[derive(Debug, Clone)]
pub struct Step {
    /// The work.
    pub work: Work,
    /// The repository's name.
    pub repository: String,
    every: Duration,
}

impl Step {
    /// Returns its name in the results, and in the cluster's status.
    pub fn name(&self) -> String {
        let name = &self.repository;
        match self.work {
            Work::Copy => format!("{COPY_TO} {name}"),
            Work::Prune => format!("the prune of {name}"),
            Work::Verify => format!("the verification of {name}"),
        }
    }
}

/// How one run of a step has ended. A failure has the code of its error.
#[derive(Debug)]
pub enum Ending {
    /// The work is done.
    Done,
    /// It could not be done, and is tried again soon.
    Failed(String),
    /// It has found damage. That stays until somebody repairs it, so the step waits for its next period.
    Damaged(String),
}

/// How the runs of a step have ended.
#[derive(Debug, Clone, Default)]
pub struct Record {
    /// The end of the newest backup when the step last succeeded, in milliseconds since 1970.
    pub done_ms: Option<u64>,
    /// The code of its error, if the last run has failed.
    pub failure: Option<String>,
}

/// The records of all steps, by their names.
pub type Records = BTreeMap<String, Record>;

/// How far the backups have come.
#[derive(Debug, Clone, Copy, Default)]
struct Newest {
    date_ms: u64,
    is_full: bool,
}

/// What the other agents have reported to the cluster, as far as a prune must respect it.
#[derive(Debug, Clone, Default)]
pub struct Others {
    /// The date at which the backups of the slowest one end.
    pub slowest_ms: Option<u64>,
    /// The name of one that has a range, and whose last copy has failed.
    pub without_copy: Option<String>,
}

impl Others {
    /// Asks the cluster.
    pub async fn ask(client: &Client) -> Result<Others, Failure> {
        let rows = client.in_dates().grants(GROUP_SYSTEM, Instant::now() + QUERY_TIME_MAX).await?.rows;
        let mut others = Others::default();
        for row in rows.into_iter().filter(|row| row.grant.domain != client.config().node) {
            let Some(report) = row.repository else { continue };
            let end_ms = report.periods.iter().map(|period| last_whole_ms(period.latest)).max();
            others.slowest_ms = others.slowest_ms.into_iter().chain(end_ms).min();
            if row.grant.shards.is_some() && report.routine_failure.is_some_and(|steps| steps.contains(COPY_TO)) {
                others.without_copy = Some(row.grant.name);
            }
        }
        Ok(others)
    }
}

/// The steps of an agent's routine, and their results. The default has no steps.
#[derive(Default)]
pub struct Routine {
    /// The retention, whose `step` is the period of copies and prunes.
    pub keep: Keep,
    steps: Vec<Step>,
    records: Mutex<Records>,
    newest: watch::Sender<Newest>,
}

impl Routine {
    /// Makes the routine of a first repository and its copies. It goes on from the records of an earlier process.
    pub fn new(keep: Keep, verify_every: Duration, first: &str, copies: &[&str], mut records: Records) -> Routine {
        let step = |work, every| move |name: &&str| Step { work, repository: (*name).into(), every };
        let all = || [&first].into_iter().chain(copies);
        let has_retention = !keep.within.is_zero() || [keep.daily, keep.weekly, keep.monthly] != [0; 3];
        // Copies come first, because a prune may drop what they lack.
        let mut steps = Vec::from_iter(copies.iter().map(step(Work::Copy, keep.step)));
        steps.extend(all().filter(|_| has_retention).map(step(Work::Prune, keep.step)));
        steps.extend(all().map(step(Work::Verify, verify_every)));
        records.retain(|name, _| steps.iter().any(|step| step.name() == *name));
        Routine { keep, steps, records: Mutex::new(records), newest: watch::Sender::default() }
    }

    fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the period of its prunes, if it has a retention.
    pub fn prune_every(&self) -> Option<Duration> {
        self.steps.iter().find(|step| step.work == Work::Prune).map(|step| step.every)
    }

    /// Returns what a prune keeps, so that the agents go on having a time in common.
    ///
    /// Nobody knows where the copies of an agent end while they fail, so the others' copies are not pruned meanwhile. A copy
    /// that fails too is pruned, because it may lack room.
    pub fn keep_for(&self, step: &Step, others: &Others) -> Result<Keep, RepositoryError> {
        let copy = Step { work: Work::Copy, ..step.clone() }.name();
        let is_working_copy = self.records().get(&copy).is_some_and(|record| record.failure.is_none());
        match others.without_copy.as_ref().filter(|_| is_working_copy) {
            Some(name) => Err(RepositoryError::Conflict(format!("it waits until the copy of {name:?} succeeds"))),
            None => Ok(Keep { slowest_ms: others.slowest_ms, ..self.keep }),
        }
    }

    /// Names the steps whose last runs have failed. The cluster is not to learn more, such as where a repository is.
    pub fn failures(&self) -> String {
        let describe = |(name, record): (&String, &Record)| Some(format!("{name} ({})", record.failure.as_ref()?));
        Vec::from_iter(self.records().iter().filter_map(describe)).join(", ")
    }

    /// Has the routine look for due steps, now that a backup restores up to a date.
    pub fn handle_backup(&self, date_ms: u64) {
        self.newest.send_replace(Newest { date_ms, is_full: false });
    }

    /// Has the routine go on by the clock and prune at once, because only a prune lets backups succeed again.
    pub fn handle_full_repository(&self, now_ms: u64) {
        self.newest.send_replace(Newest { date_ms: now_ms, is_full: true });
    }

    /// Runs the steps as they become due, one at a time, and hands the records to `save` after each. It never returns.
    pub async fn run(&self, carry_out: impl AsyncFn(&Step) -> Ending, save: impl Fn(&Records)) {
        let mut backups = self.newest.subscribe();
        let mut paused_until: BTreeMap<String, Instant> = BTreeMap::new();
        while backups.changed().await.is_ok() {
            let newest = *backups.borrow_and_update();
            for step in &self.steps {
                let name = step.name();
                let period = |ms: u64| u128::from(ms) / step.every.as_millis();
                let done_ms = self.records().get(&name).and_then(|record| record.done_ms);
                let is_new_period = done_ms.map(period) != Some(period(newest.date_ms));
                let is_urgent = newest.is_full && step.work == Work::Prune;
                if !(is_new_period || is_urgent) || paused_until.get(&name).is_some_and(|end| Instant::now() < *end) {
                    continue;
                }
                let short_pause = step.every.min(RETRY_PAUSE_MAX);
                let (failure, pause) = match carry_out(step).await {
                    Ending::Done => (None, if is_urgent { short_pause } else { Duration::ZERO }),
                    Ending::Failed(code) => (Some(code), short_pause),
                    Ending::Damaged(code) => (Some(code), step.every),
                };
                paused_until.insert(name.clone(), Instant::now() + pause);
                let mut records = self.records();
                records.insert(name, Record { done_ms: failure.is_none().then_some(newest.date_ms), failure });
                save(&records);
            }
        }
    }

    /// Returns the backups that the retention wants in a copy, and that the copy lacks or has only with damage, oldest first.
    pub async fn lacked(&self, from: &Repository, to: &Repository) -> Result<Vec<BackupId>, RepositoryError> {
        let undamaged = async |repository: &Repository| repository.undamaged(&repository.state().await?).await;
        let present = BTreeSet::from_iter(undamaged(to).await?.iter().map(|backup| backup.id));
        // Each backup of the last minutes would cost a listing of both repositories, and the newest one has their times.
        let keep = Keep { within: Duration::ZERO, ..self.keep };
        let mut wanted = keep.wanted(&undamaged(from).await?, from.now_ms());
        wanted.retain(|id| !present.contains(id));
        Ok(wanted)
    }
}
