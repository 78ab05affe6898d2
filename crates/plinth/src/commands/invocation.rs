//! `Invocation`: the global options of a command line, with which a command reaches its cluster.

use crate::operate::{self, Session};
use crate::output::OutputFormat;
use crate::process::{processors, runtime};
use crate::profile::Choice;
use plinth_admin::operations::{AnyOperation, Operation};
use plinth_admin::report::Report;
use plinth_diagnostics::error::Error;

/// The global options of a command line.
#[derive(Clone)]
pub struct Invocation {
    /// The cluster that is meant.
    pub choice: Choice,
    /// How answers are printed.
    pub output: OutputFormat,
    /// The command's words for the cluster's history, if it changes something.
    pub change: Option<String>,
}

impl Invocation {
    /// Does some work with the cluster.
    pub fn on_cluster(&self, work: impl AsyncFnOnce(&Session) -> Result<Report, Error>) -> Result<Report, Error> {
        let Invocation { choice, output, change } = self;
        runtime(processors())?.block_on(operate::run(&choice.file()?, choice.demo, *output, change.clone(), work))
    }

    /// Not generic, so that it is compiled once for all operations.
    fn ask(&self, request: &dyn AnyOperation) -> Result<Report, Error> {
        self.on_cluster(async |session| request.run_untyped(&session.operator).await)
    }
}

/// A command, or a group of commands of which one is chosen.
pub trait Run {
    /// Carries it out.
    fn run(&self, invocation: &Invocation) -> Result<Report, Error>;
}

impl<T: Operation> Run for T {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.ask(self)
    }
}

/// Declares groups of commands. Each variant holds something that can [`Run`].
macro_rules! commands {
    ($($(#[$doc:meta])* pub enum $group:ident { $($(#[$help:meta])* $word:ident($command:ty),)* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, clap::Subcommand)]
        pub enum $group { $($(#[$help])* $word($command),)* }

        impl $crate::commands::invocation::Run for $group {
            fn run(
                &self,
                invocation: &$crate::commands::invocation::Invocation,
            ) -> Result<plinth_admin::report::Report, plinth_diagnostics::error::Error> {
                match self { $($group::$word(it) => $crate::commands::invocation::Run::run(it, invocation),)* }
            }
        }
    )*};
}
pub(super) use commands;
