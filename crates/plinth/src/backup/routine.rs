//! The routine that `plinth backup schedule` runs beside its backups: copies, prunes and verifications.
//!
//! A step is due once the newest backup has passed the next multiple of its period. So all agents of a cluster copy the same
//! time, and nothing is pruned while backups fail, unless they lack room.
//! A file in the state folder has each step's last result, across restarts.

use super::agent::{Agent, repository_error};
use super::settings::{RepositorySection, RoutineSection};
use super::{copies, inspection, removal};
use plinth_admin::report::Report;
use plinth_backup::repository::Keep;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_local::files;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

const DAY_SECONDS: u64 = 24 * 3600;
const VERIFY_EVERY_SECONDS: u64 = 7 * DAY_SECONDS;
/// Longest pause before a step that has failed is tried again.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Work {
    Copy,
    Prune,
    Verify,
}

/// One kind of work on one repository.
struct Step<'a> {
    work: Work,
    section: &'a RepositorySection,
    every: Duration,
}

impl Step<'_> {
    /// Returns its name in the file of results, and in the cluster's status.
    fn name(&self) -> String {
        let name = &self.section.name;
        match self.work {
            Work::Copy => format!("the copy to {name}"),
            Work::Prune => format!("the prune of {name}"),
            Work::Verify => format!("the verification of {name}"),
        }
    }
}

/// How the runs of a step have ended.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Record {
    /// The end of the newest backup when the step last succeeded, in milliseconds since 1970.
    done_ms: Option<u64>,
    /// The code of its error, if the last run has failed.
    failure: Option<String>,
}

/// The steps of an agent's routine, and their results.
pub(super) struct Routine<'a> {
    agent: &'a Agent,
    keep: Keep,
    steps: Vec<Step<'a>>,
    records: Mutex<BTreeMap<String, Record>>,
    /// The end of the newest backup that this process has made.
    newest_ms: watch::Sender<u64>,
    /// Held by a prune and by a drill, which would fail if its backup were dropped.
    pub(super) pruning: tokio::sync::Mutex<()>,
}

fn keep_of(routine: &RoutineSection) -> Keep {
    Keep {
        within: Duration::from_secs(routine.keep_within.unwrap_or(0)),
        daily: routine.keep_daily.unwrap_or(0),
        weekly: routine.keep_weekly.unwrap_or(0),
        monthly: routine.keep_monthly.unwrap_or(0),
        step: Duration::from_secs(routine.every.unwrap_or(DAY_SECONDS)),
        ..Keep::default()
    }
}

/// Returns the steps in their order. Copies come first, because a prune may drop what they lack.
fn steps_of<'a>(agent: &'a Agent, routine: &RoutineSection, keep: &Keep) -> Vec<Step<'a>> {
    let is_copy = |section: &&RepositorySection| routine.copy_to.contains(&section.name) && **section != agent.section;
    let copies = Vec::from_iter(agent.settings.repositories.iter().filter(is_copy));
    let all = || [&agent.section].into_iter().chain(copies.iter().copied());
    let has_retention = !keep.within.is_zero() || [keep.daily, keep.weekly, keep.monthly] != [0; 3];
    let verify_every = Duration::from_secs(routine.verify_every.unwrap_or(VERIFY_EVERY_SECONDS));
    let mut steps = Vec::from_iter(copies.iter().map(|section| Step { work: Work::Copy, section, every: keep.step }));
    steps.extend(all().filter(|_| has_retention).map(|section| Step { work: Work::Prune, section, every: keep.step }));
    steps.extend(all().map(|section| Step { work: Work::Verify, section, every: verify_every }));
    steps
}

impl<'a> Routine<'a> {
    /// Reads the routine of an agent. It has no steps unless the settings have one.
    pub(super) fn of(agent: &'a Agent) -> Routine<'a> {
        let keep = agent.settings.routine.as_ref().map(keep_of).unwrap_or_default();
        let steps = Vec::from_iter(agent.settings.routine.iter().flat_map(|routine| steps_of(agent, routine, &keep)));
        // Without the file every step is due, which does no harm.
        let text = files::read_text(&file_of(agent)).unwrap_or_default();
        let mut records: BTreeMap<String, Record> = serde_json::from_str(&text).unwrap_or_default();
        records.retain(|name, _| steps.iter().any(|step| step.name() == *name));
        Routine {
            agent,
            keep,
            steps,
            records: Mutex::new(records),
            newest_ms: watch::Sender::new(0),
            pruning: Default::default(),
        }
    }

    fn records(&self) -> MutexGuard<'_, BTreeMap<String, Record>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Names the steps whose last runs have failed. The cluster is not to learn more, such as where a repository is.
    pub(super) fn failures(&self) -> String {
        let describe = |(name, record): (&String, &Record)| Some(format!("{name} ({})", record.failure.as_ref()?));
        Vec::from_iter(self.records().iter().filter_map(describe)).join(", ")
    }

    /// Has the routine look for due steps, now that a backup restores up to a date.
    pub(super) fn handle_backup(&self, latest_ms: u64) {
        self.newest_ms.send_replace(latest_ms);
    }

    /// Has the routine go on by the clock, because only a prune lets backups succeed again.
    pub(super) fn handle_full_repository(&self) {
        self.newest_ms.send_replace(plinth_node::clock::wall_clock_ms());
    }

    /// Runs the steps as they become due, one at a time. It never returns.
    pub(super) async fn run(&self, print: impl Fn(&Result<Report, Error>)) {
        let mut backups = self.newest_ms.subscribe();
        let mut retries: BTreeMap<String, Instant> = BTreeMap::new();
        while backups.changed().await.is_ok() {
            let newest_ms = *backups.borrow_and_update();
            for step in &self.steps {
                let name = step.name();
                let period = |ms: u64| u128::from(ms) / step.every.as_millis();
                let done_ms = self.records().get(&name).and_then(|record| record.done_ms);
                let is_paused = retries.get(&name).is_some_and(|retry| Instant::now() < *retry);
                if is_paused || done_ms.map(period) == Some(period(newest_ms)) {
                    continue;
                }
                let outcome = Box::pin(self.carry_out(step)).await;
                let failure = failure_of(&outcome);
                if failure.is_some() {
                    // Damage stays until somebody repairs it, and finding it again would read the whole repository.
                    let pause = if outcome.is_ok() { step.every } else { step.every.min(RETRY_PAUSE_MAX) };
                    retries.insert(name.clone(), Instant::now() + pause);
                }
                print(&outcome.map_err(|error| Error::new(error.code, format!("{name}: {}", error.text))));
                let done_ms = failure.is_none().then_some(newest_ms);
                if let Err(error) = self.record(name, Record { done_ms, failure }) {
                    print(&Err(error));
                }
            }
        }
    }

    async fn carry_out(&self, step: &Step<'_>) -> Result<Report, Error> {
        let agent = self.agent;
        match step.work {
            // Each backup of the last minutes would cost a listing of both repositories, and the newest one has their times.
            Work::Copy => copies::copy_wanted(agent, step.section, &Keep { within: Duration::ZERO, ..self.keep }).await,
            Work::Prune => {
                let _pruning = self.pruning.lock().await;
                self.check_is_own(step.section).await?;
                removal::prune_by(agent, step.section, &self.keep, false).await
            }
            Work::Verify => inspection::verify_all(agent, step.section, None).await,
        }
    }

    /// Refuses a repository that holds another cluster: a slip in the settings must not prune that one's backups.
    async fn check_is_own(&self, section: &RepositorySection) -> Result<(), Error> {
        let own = self.agent.repository().await?.state().await.map_err(repository_error)?.cluster;
        let held = self.agent.open(section).await?.state().await.map_err(repository_error)?.cluster;
        if held.is_some() && held != own {
            return Err(Error::new(
                ErrorCode::RepositoryConflict,
                "the repository holds the backups of another cluster",
            ));
        }
        Ok(())
    }

    fn record(&self, name: String, record: Record) -> Result<(), Error> {
        let mut records = self.records();
        records.insert(name, record);
        let text = serde_json::to_vec_pretty(&*records).expect("records are JSON");
        let file = file_of(self.agent);
        files::write_secret(&file, &text).map_err(|error| file_error(&file, error))
    }
}

fn file_of(agent: &Agent) -> PathBuf {
    agent.settings.state.join("routine.json")
}

/// Returns the code of a step's error. A verification that finds damage ends with a report instead.
fn failure_of(outcome: &Result<Report, Error>) -> Option<String> {
    match outcome {
        Ok(report) if report.exit == Exit::Done => None,
        Ok(_) => Some(ErrorCode::BackupRefused.text().into()),
        Err(error) => Some(error.code.text().into()),
    }
}
