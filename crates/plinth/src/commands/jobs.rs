//! The commands for background jobs.

use super::invocation::commands;
use super::invocation::{Invocation, Run};
use crate::output::OutputFormat;
use plinth_admin::jobs::requests::{
    CancelJob, ListJobs, PauseJob, ResumeJob, ShowJob, StartJob, ThrottleJob, WatchJob,
};
use plinth_admin::report::Report;
use plinth_diagnostics::error::Error;
use std::io::IsTerminal;

commands! {
    /// Job commands. A job is named by its kind (repair, census, repack …) or by its id, as `job list` shows them.
    pub enum JobCommand {
        /// Lists continuous work and one-off jobs with state, progress and who changed them last.
        ///
        /// Example: plinth job list
        List(ListJobs),
        /// Applies lifecycle rules or writes inventory reports now, as gateways do after each midnight UTC; or encrypts or packs objects.
        ///
        /// Example: plinth job start inventory --bucket sales
        Start(StartJob),
        /// Shows a job: who started it and why, which node runs it, its progress, and its result.
        Show(ShowJob),
        /// Follows a job until it ends, or continuous work until nothing is left to do.
        ///
        /// With --output json it prints a line of JSON for each change. Exits 1 if the job has failed or is cancelled, and 9 if
        /// a recovery or a pack job has left something undone.
        Watch(Watch),
        /// Pauses a job within seconds. It stays paused when nodes restart.
        ///
        /// Example: plinth job pause repair --reason "network maintenance until 14:00"
        Pause(PauseJob),
        /// Resumes a paused job.
        Resume(ResumeJob),
        /// Cancels a one-off job permanently. Continuous work can only be paused.
        Cancel(CancelJob),
        /// Limits how many bytes a second repair or a one-off job moves.
        ///
        /// The rate of repair applies to each gateway: three gateways repair three times as much.
        ///
        /// Example: plinth job throttle repair 50MiB
        Throttle(ThrottleJob),
    }
}

/// The options of `plinth job watch`, which prints JSON unless its output is a terminal.
#[derive(Debug, clap::Args)]
pub struct Watch {
    #[command(flatten)]
    request: WatchJob,
}

impl Run for Watch {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        let output = if std::io::stdout().is_terminal() { invocation.output } else { OutputFormat::Json };
        self.request.run(&Invocation { output, ..invocation.clone() })
    }
}
