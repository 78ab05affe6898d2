//! `plinth backup schedule`: makes backups periodically, with drills and the routine beside them.

use super::agent::Agent;
use super::create::{alone, back_up, check_place, connect, open};
use super::routine::AgentRoutine;
use crate::output::OutputFormat;
use clap::Args;
use plinth_admin::health::requests::bytes_a_second;
use plinth_admin::report::Report;
use plinth_backup::pull::report_routine;
use plinth_backup::repository::Repository;
use plinth_backup::routine::Routine;
use plinth_backup::schedule::{Schedule, Turn};
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_local::quantities::duration;
use std::time::Duration;
use tokio::sync::watch;

/// What `plinth backup schedule` is told.
#[derive(Debug, Args)]
pub struct ScheduleArgs {
    /// How often a backup begins.
    #[arg(long, value_name = "TIME", value_parser = period, default_value = "5m")]
    every: Duration,
    /// How often it is a full one.
    #[arg(long, value_name = "TIME", value_parser = period, default_value = "7d")]
    full_every: Duration,
    /// How often a drill is made, beside the backups.
    #[arg(long, value_name = "TIME", value_parser = period, default_value = "7d")]
    drill_every: Duration,
    /// Makes no drills.
    #[arg(long, conflicts_with = "drill_every")]
    no_drills: bool,
    /// Most bytes a second to read from the cluster, such as 100MiB.
    #[arg(long, value_name = "SIZE", value_parser = bytes_a_second)]
    rate: Option<u64>,
}

fn period(text: &str) -> Result<Duration, String> {
    let year = Duration::from_secs(366 * 24 * 3600);
    Some(duration(text)?)
        .filter(|span| !span.is_zero() && *span <= year)
        .ok_or_else(|| "expected a time from 1s to 366d".into())
}

/// Prints what one turn of a schedule has come to.
fn print(outcome: &Result<Report, Error>, output: OutputFormat) {
    // A reader that has gone is no reason to stop backing up.
    match outcome {
        Ok(report) => drop(crate::output::print_one_of_many(report, output)),
        Err(error) => crate::output::print_error(error, output),
    }
}

/// Backs up until SIGTERM or Ctrl-C, or until a failure that no later try can mend.
pub async fn run(agent: &Agent, args: &ScheduleArgs, output: OutputFormat) -> Result<Report, Error> {
    let routine = AgentRoutine::of(agent);
    let backed_up = watch::Sender::new(None);
    tokio::select! {
        error = keep_backing_up(agent, args, &routine.routine, &backed_up, output) => Err(error),
        () = keep_renewing_locks(backed_up.subscribe()) => Ok(Report::printed(Exit::Done)),
        () = routine.run(|outcome| print(outcome, output)) => Ok(Report::printed(Exit::Done)),
        () = super::drill::keep_drilling(agent, args.drill_every, args.every, &routine.pruning, |outcome| print(outcome, output)), if !args.no_drills => {
            Ok(Report::printed(Exit::Done))
        }
        signal = crate::process::wait_for_signal() => signal.map(|()| Report::printed(Exit::Done)),
    }
}

/// Extends the locks that tomorrow's backups need, after each backup. It never returns.
async fn keep_renewing_locks(mut backed_up: watch::Receiver<Option<Repository>>) {
    while backed_up.changed().await.is_ok() {
        let Some(repository) = backed_up.borrow_and_update().clone() else { continue };
        // A backup that finds locks too short extends them itself, and the cluster hears if that fails too.
        if let Err(error) = repository.renew_locks().await {
            eprintln!("backup: the locks are not extended ahead of time: {error}");
        }
    }
}

async fn keep_backing_up(
    agent: &Agent,
    args: &ScheduleArgs,
    routine: &Routine,
    backed_up: &watch::Sender<Option<Repository>>,
    output: OutputFormat,
) -> Error {
    let schedule = Schedule {
        every: args.every,
        full_every: args.full_every,
        prune_every: routine.prune_every(),
        bytes_per_s: args.rate,
    };
    let mut repository = None;
    let turn = async || match take_turn(agent, &schedule, routine, &mut repository).await {
        Err(error) if is_final(&error) => Turn::Final(error),
        outcome => {
            print(&outcome, output);
            backed_up.send_replace(repository.clone());
            if outcome.is_ok() { Turn::Done } else { Turn::Failed }
        }
    };
    schedule.run(turn).await
}

fn is_final(error: &Error) -> bool {
    error.exit() == Exit::Usage || matches!(error.code, ErrorCode::SourceWentBack | ErrorCode::ClusterSucceeded)
}

/// It connects anew each time, and so uses a certificate that was renewed. The repository stays open: it remembers its packs.
async fn take_turn(
    agent: &Agent,
    schedule: &Schedule,
    routine: &Routine,
    repository: &mut Option<Repository>,
) -> Result<Report, Error> {
    let _alone = alone(agent).await?;
    let client = connect(agent).await?;
    check_place(agent, &client).await?;
    let repository = match repository {
        Some(open) => open,
        None => repository.insert(open(agent, &client).await?),
    };
    let made = back_up(agent, &client, repository, schedule.next_backup(repository).await).await;
    match &made {
        Ok(report) => routine.handle_backup(report.answer.latest_ms),
        Err(error) if error.code == ErrorCode::RepositoryFull => {
            routine.handle_full_repository(plinth_node::clock::wall_clock_ms())
        }
        Err(_) => {}
    }
    if let Err(error) = report_routine(&client, &routine.failures()).await {
        eprintln!("backup: the cluster was not told how the routine has ended: {error}");
    }
    Ok(made?.untyped())
}
