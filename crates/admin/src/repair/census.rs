//! `plinth census`: starts a census, the job that compares the fragments on disks with the metadata, and shows its
//! report.

use super::answers;
use super::requests::RunCensus;
use crate::cluster::feature::require;
use crate::jobs::answers::JobChange;
use crate::jobs::control::begun;
use crate::jobs::control::{look, rows, watch};
use crate::jobs::requests::JobName;
use crate::operator::{Operator, deadline, unexpected};
use crate::report::Report;
use bytes::Bytes;
use plinth_diagnostics::answer::Either;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_jobs::census::{ACCEPT_LOSSES, ANY_ORPHANS, CensusReport};
use plinth_protocol::JobId;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{Command as Change, CreateJob, JobCommand, JobKind, JobRow, JobState, Outcome, Reply};
use plinth_protocol::repair::damage::CENSUS_REASON;
use std::time::Duration;

/// Pause between two looks at a census that a program waits for.
const WAIT_EVERY: Duration = Duration::from_secs(1);

/// Starts a census. For a caller who waits, the answer is its report.
pub(crate) async fn run(
    operator: &Operator,
    request: &RunCensus,
) -> Result<Report<Either<JobChange, answers::Census>>, Error> {
    let map = look(operator).await?.map;
    if request.accept_losses {
        require(&map, Feature::CheckedRecoveries)?;
    }
    let (by, reason) = (operator.name(), request.reason.clone());
    let cursor = request.any_orphans.then_some(ANY_ORPHANS).or(request.accept_losses.then_some(ACCEPT_LOSSES));
    let cursor = cursor.map(Bytes::from_static);
    let create = CreateJob { kind: JobKind::Census, by, reason, idle_ms: None, cursor };
    let row = begin(operator, create, request.wait).await?;
    if !request.wait {
        return Ok(begun(&row, "").first());
    }
    // A program that waits wants one answer, not the way to it.
    let exit = match operator.observer.is_person() {
        true => watch(operator, JobName::Id(row.id)).await?.exit,
        false => wait_for(operator, row.id).await?,
    };
    if exit == Exit::Done { last_report(operator).await.map(Report::second) } else { Err(ended(row.id)) }
}

/// Shows the report of the last census that has ended.
pub(crate) async fn show(operator: &Operator) -> Result<Report<answers::Census>, Error> {
    look(operator).await?;
    last_report(operator).await
}

/// Requests a census. One that the cluster has requested because of damage or a recovery is no conflict: it is the answer for a
/// caller who does not wait, and is waited for otherwise.
async fn begin(operator: &Operator, create: CreateJob, waits: bool) -> Result<JobRow, Error> {
    let is_own = |row: &JobRow| {
        row.kind == JobKind::Census
            && [CENSUS_REASON, plinth_jobs::census::RECOVERY_REASON].contains(&&*row.created.reason)
    };
    let mut waited_for = None;
    loop {
        let refusal = match operator.change(Change::Job(JobCommand::CreateJob(create.clone()))).await {
            Ok(Outcome::Job(row)) => return Ok(*row),
            Ok(other) => return Err(unexpected(&Reply::Outcome(other))),
            Err(error) if error.exit() == Exit::Conflict => error,
            Err(error) => return Err(error),
        };
        let last = rows(operator, true, deadline()).await?.into_iter().rfind(|row| row.kind == JobKind::Census);
        match last.filter(|row| is_own(row) && row.state != JobState::Paused && waited_for != Some(row.id)) {
            Some(row) if waits => _ = wait_for(operator, *waited_for.insert(row.id)).await?,
            Some(row) if create.cursor.is_none() => return Ok(row),
            _ => return Err(refusal),
        }
    }
}

fn ended(job: JobId) -> Error {
    Error::new(ErrorCode::Refused, format!("census {job} has not finished: plinth job show {job}"))
}

async fn wait_for(operator: &Operator, job: JobId) -> Result<Exit, Error> {
    loop {
        match rows(operator, true, deadline()).await?.into_iter().find(|row| row.id == job) {
            Some(row) if !row.state.is_finished() => tokio::time::sleep(WAIT_EVERY).await,
            Some(row) if row.state == JobState::Done => return Ok(Exit::Done),
            _ => return Ok(Exit::Failed),
        }
    }
}

async fn last_report(operator: &Operator) -> Result<Report<answers::Census>, Error> {
    let is_report = |row: &JobRow| row.kind == JobKind::Census && row.state == JobState::Done;
    let last = rows(operator, true, deadline()).await?.into_iter().rev().find(is_report);
    let result = last.and_then(|row| row.result);
    let result = result.ok_or_else(|| Error::new(ErrorCode::NotFound, "no census has ended yet: plinth census run"))?;
    let report: CensusReport = serde_json::from_str(&result)
        .map_err(|error| Error::new(ErrorCode::UnexpectedAnswer, format!("the report can't be read: {error}")))?;
    let text = report.to_string();
    let exit = if report.is_sound() { Exit::Done } else { Exit::Problem };
    Ok(Report { exit, ..Report::done(answers::Census { report }, text) })
}
