//! Shell completion, including names from a running cluster, and the generation of manual pages.

use crate::operate::{self, Session};
use crate::output::OutputFormat;
use crate::profile::{Choice, Profiles};
use clap::{Arg, Command};
use clap_complete::engine::{ArgValueCandidates, CompletionCandidate};
use clap_complete::env::Shells;
use plinth_admin::bucket::requests::ListBuckets;
use plinth_admin::cluster::requests::{ListDisks, ListNodes, ListPlans};
use plinth_admin::explain;
use plinth_admin::iam::requests::{ListAccounts, ListKeys};
use plinth_admin::jobs::requests::ListJobs;
use plinth_admin::operations::AnyOperation;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use std::path::Path;
use std::time::Duration;

/// The variable by which a shell asks for completions.
pub const VARIABLE: &str = "PLINTH_COMPLETE";
/// How long a key press waits for the cluster.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// Prints the script that has a shell ask this program.
pub fn script(shell: &str) -> Result<Report, Error> {
    let shells = Shells::builtins();
    let completer = shells.completer(shell).ok_or_else(|| Error::new(ErrorCode::CommandLine, "no such shell"))?;
    // A reader that has gone is no failure of the command.
    let _ = completer.write_registration(VARIABLE, "plinth", "plinth", "plinth", &mut std::io::stdout());
    Ok(Report::printed(Exit::Done))
}

/// Writes a manual page for each command.
pub fn manual(command: Command, folder: &Path) -> Result<Report, Error> {
    plinth_local::files::make_folder(folder)
        .and_then(|()| clap_mangen::generate_to(command, folder))
        .map_err(|error| file_error(folder, error))?;
    Ok(Report::printed(Exit::Done))
}

/// Adds to each argument that names something where its candidates come from.
pub fn with_names(command: Command) -> Command {
    let command = command
        .mut_arg("cluster", |arg| with_candidates(arg, || Profiles::load().map(Profiles::names).unwrap_or_default()));
    command.mut_subcommands(|noun| {
        let name = noun.get_name().to_owned();
        below(noun, &name)
    })
}

fn below(command: Command, noun: &str) -> Command {
    let makes_one = command.get_name() == "create" || noun == "join";
    let command = command.mut_args(|arg| {
        let list: &'static dyn AnyOperation = match (noun, arg.get_id().as_str()) {
            ("explain", "code") => return with_candidates(arg, explain::codes),
            (_, "name") if makes_one => return arg,
            ("node", "name" | "names") | ("disk", "node") => &ListNodes,
            ("disk", "name" | "names") => &ListDisks,
            ("account", "name") | (_, "account") => &ListAccounts,
            (_, "bucket") => &ListBuckets,
            ("key", "id") => &ListKeys { account: None },
            ("job", "job") if arg.get_possible_values().is_empty() => &ListJobs,
            ("layout", "plan") => &ListPlans,
            _ => return arg,
        };
        with_candidates(arg, move || live(list).unwrap_or_default())
    });
    command.mut_subcommands(|verb| below(verb, noun))
}

fn with_candidates(arg: Arg, names: impl Fn() -> Vec<String> + Send + Sync + 'static) -> Arg {
    arg.add(ArgValueCandidates::new(move || names().into_iter().map(CompletionCandidate::new).collect()))
}

/// Returns the names that a list command prints, for the cluster that the words typed so far mean.
fn live(list: &dyn AnyOperation) -> Option<Vec<String>> {
    let words: Vec<String> = std::env::args_os().filter_map(|word| word.into_string().ok()).collect();
    let after = |option: &str| words.windows(2).find(|pair| pair[0] == option).map(|pair| pair[1].clone());
    let profile = after("--profile").or_else(|| std::env::var("PLINTH_PROFILE").ok()).map(Into::into);
    let choice = Choice { demo: words.iter().any(|word| word == "--demo"), cluster: after("--cluster"), profile };
    let (file, work) = (choice.file().ok()?, async |session: &Session| list.run_untyped(&session.operator).await);
    let asked = async {
        tokio::time::timeout(ANSWER_TIME_MAX, operate::run(&file, choice.demo, OutputFormat::Name, None, work)).await
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    crate::output::names(&runtime.block_on(asked).ok()?.ok()?)
}
