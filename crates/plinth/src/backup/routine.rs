//! Carries out the [routine](plinth_backup::routine) of `plinth backup schedule` as the agent's settings describe it.
//!
//! A file in the state folder has each step's last result, across restarts.

use super::agent::{Agent, repository_error};
use super::create::connect;
use super::settings::{RepositorySection, RoutineSection};
use super::{copies, inspection, removal};
use plinth_admin::report::Report;
use plinth_backup::repository::Keep;
use plinth_backup::routine::{Ending, Others, Record, Records, Routine, Step, Work};
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_local::files;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

const DAY_SECONDS: u64 = 24 * 3600;
const VERIFY_EVERY_SECONDS: u64 = 7 * DAY_SECONDS;

/// A [`Record`] in the file of results.
#[derive(Serialize, Deserialize)]
struct SavedRecord {
    done_ms: Option<u64>,
    failure: Option<String>,
}

/// An agent's routine.
pub(super) struct AgentRoutine<'a> {
    agent: &'a Agent,
    pub(super) routine: Routine,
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

fn file_of(agent: &Agent) -> PathBuf {
    agent.settings.state.join("routine.json")
}

fn load(agent: &Agent) -> Records {
    // Without the file every step is due, which does no harm.
    let text = files::read_text(&file_of(agent)).unwrap_or_default();
    let saved: BTreeMap<String, SavedRecord> = serde_json::from_str(&text).unwrap_or_default();
    saved.into_iter().map(|(name, SavedRecord { done_ms, failure })| (name, Record { done_ms, failure })).collect()
}

fn save(agent: &Agent, records: &Records) -> Result<(), Error> {
    let saved = |record: &Record| SavedRecord { done_ms: record.done_ms, failure: record.failure.clone() };
    let saved = BTreeMap::from_iter(records.iter().map(|(name, record)| (name, saved(record))));
    let text = serde_json::to_vec_pretty(&saved).expect("records are JSON");
    let file = file_of(agent);
    files::write_secret(&file, &text).map_err(|error| file_error(&file, error))
}

impl<'a> AgentRoutine<'a> {
    /// Reads the routine of an agent. It has no steps unless the settings have one.
    pub(super) fn of(agent: &'a Agent) -> AgentRoutine<'a> {
        let routine = agent.settings.routine.as_ref().map(|section| {
            let first = &agent.section.name;
            let names = agent.settings.repositories.iter().map(|repository| &repository.name);
            let copies = Vec::from_iter(
                names.filter(|name| section.copy_to.contains(name) && *name != first).map(String::as_str),
            );
            let verify_every = Duration::from_secs(section.verify_every.unwrap_or(VERIFY_EVERY_SECONDS));
            Routine::new(keep_of(section), verify_every, first, &copies, load(agent))
        });
        AgentRoutine { agent, routine: routine.unwrap_or_default(), pruning: Default::default() }
    }

    /// Runs the steps as they become due, and prints their results. It never returns.
    pub(super) async fn run(&self, print: impl Fn(&Result<Report, Error>)) {
        let carry_out = async |step: &Step| {
            let outcome = Box::pin(self.carry_out(step)).await;
            let ending = match &outcome {
                Ok(report) if report.exit == Exit::Done => Ending::Done,
                Ok(_) => Ending::Damaged(ErrorCode::BackupRefused.text().into()),
                Err(error) => Ending::Failed(error.code.text().into()),
            };
            print(&outcome.map_err(|error| Error::new(error.code, format!("{}: {}", step.name(), error.text))));
            ending
        };
        let save = |records: &Records| save(self.agent, records).unwrap_or_else(|error| print(&Err(error)));
        self.routine.run(carry_out, save).await;
    }

    async fn carry_out(&self, step: &Step) -> Result<Report, Error> {
        let agent = self.agent;
        let section = agent.settings.repository(Some(&step.repository))?;
        match step.work {
            Work::Copy => copies::copy_lacked(agent, section, &self.routine).await,
            Work::Prune => {
                let _pruning = self.pruning.lock().await;
                self.check_is_own(section).await?;
                let others = Others::ask(&connect(agent).await?).await?;
                let keep = self.routine.keep_for(step, &others).map_err(repository_error)?;
                removal::prune_by(agent, section, &keep, false).await
            }
            Work::Verify => inspection::verify_all(agent, section, None).await,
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
}
