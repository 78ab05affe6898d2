//! The commands for garbage collection.

use super::invocation::commands;
use super::invocation::{Invocation, Run};
use plinth_admin::gc::requests::{ListCondemned, PauseGarbage, RestoreCondemned, ResumeGarbage, ShowGarbage};
use plinth_admin::report::Report;
use plinth_diagnostics::error::Error;

commands! {
    /// Garbage collection commands. Pause and resume are short for `job … garbage`.
    pub enum GcCommand {
        /// Shows how many deleted objects wait, the safe point, and what holds garbage collection back.
        Status(ShowGarbage),
        /// Pauses garbage collection on all nodes within seconds.
        Pause(PauseGarbage),
        /// Resumes garbage collection.
        Resume(ResumeGarbage),
        /// Lists the leftovers of failed uploads that a census has condemned. They are destroyed 14 days later.
        Condemned(Condemned),
        /// Keeps condemned stripes: short for `gc condemned restore`.
        Restore(RestoreCondemned),
    }

    /// Commands for condemned stripes.
    pub enum CondemnedCommand {
        /// Lists the leftovers of failed uploads that a census has marked for destruction.
        List(ListCondemned),
        /// Keeps leftovers of failed uploads from being destroyed. The next census looks at them again.
        Restore(RestoreCondemned),
    }
}

/// The options of `plinth gc condemned`.
#[derive(Debug, clap::Args)]
pub struct Condemned {
    /// What to do with them; `list` by default.
    #[command(subcommand)]
    command: Option<CondemnedCommand>,
}

impl Run for Condemned {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        self.command.as_ref().map_or_else(|| ListCondemned.run(invocation), |command| command.run(invocation))
    }
}
