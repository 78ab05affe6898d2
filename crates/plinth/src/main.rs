//! `plinth`: the one binary for all node roles, the operators' commands and the demo. This file parses the command line
//! and dispatches it.

mod answers;
mod backup;
mod census_files;
mod certificates;
mod commands;
mod console;
mod demo;
mod diag;
mod doctor;
mod env;

mod fsck;
mod grants;
mod hardware;
mod init;
mod join;
mod move_in;
mod operate;
mod output;
mod prepare;
mod process;
mod profile;
mod recover;
mod scan;
mod settings;
mod shell;

use crate::commands::invocation::{Invocation, Run};
use crate::commands::{connect, help};
use crate::output::OutputFormat;
use crate::process::{processors, runtime, workers_of};
use crate::profile::{Choice, Profiles};
use crate::settings::{ConfigCommand, environment, load};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use plinth_admin::explain;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_diagnostics::inspection::facts::Version;
use plinth_node::program::Launch;
use plinth_node::server::Ending;
use plinth_node::{logging, swap};

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The allocator of all memory, RocksDB's too. Small reads take about a sixth less time with it than with glibc's.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Plinth: an S3-compatible object store with Raft-replicated metadata and erasure-coded data.
#[derive(Debug, Parser)]
#[command(name = "plinth", version, arg_required_else_help = true, after_help = FIRST_MINUTE)]
struct Cli {
    /// The output format. With json, jsonl and yaml, it also applies to errors.
    #[arg(long, global = true, help_heading = help::GLOBAL, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
    /// The operator's profile file that `plinth init` wrote.
    #[arg(long, global = true, help_heading = help::GLOBAL, env = "PLINTH_PROFILE")]
    profile: Option<PathBuf>,
    /// Uses the cluster that `plinth profile add` has given this name.
    #[arg(long, global = true, help_heading = help::GLOBAL, value_name = "NAME", conflicts_with = "demo")]
    cluster: Option<String>,
    /// Uses the demo that runs on this machine.
    #[arg(long, global = true, help_heading = help::GLOBAL, conflicts_with = "profile")]
    demo: bool,
    /// Why you do it: for the audit trail, and for the person who must approve it. --reason does the same.
    #[arg(long, global = true, help_heading = help::GLOBAL, value_name = "TEXT", value_parser = plinth_admin::reason::required)]
    because: Option<String>,
    #[command(subcommand)]
    action: Action,
}

/// What stands below every help: how to begin.
const FIRST_MINUTE: &str = "First minute:  plinth demo\nTo stay:       plinth init single --data DIR   or, for several machines:   plinth init";

#[derive(Debug, Subcommand)]
enum Action {
    /// Starts a whole cluster in this process, proves that it works, and prints lines to paste.
    ///
    /// Example: plinth demo --keep trial
    Demo(demo::DemoArgs),
    /// Prints the settings with which an S3 client reaches this cluster. They hold no secret.
    ///
    /// Example: plinth connect duckdb
    Connect(connect::ConnectArgs),
    /// Creates a new cluster: certificates, configuration, founding record, first access key.
    ///
    /// Without options it asks for the machines.
    Init(Box<init::InitArgs>),
    /// Admits this machine to a running cluster by token and writes its configuration.
    Join(join::JoinArgs),
    /// Runs a node until SIGTERM or Ctrl-C.
    ///
    /// Example: plinth server --config /var/lib/plinth/s1/plinth.toml
    Server(ServerArgs),
    /// Checks and shows configuration.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Checks offline what the folder of a disk or of a metadata node holds. Writes nothing there.
    ///
    /// Exit 0: nothing is wrong. Exit 1: something is damaged, and named. Exit 2: the folder is in use, or is neither.
    ///
    /// Example: plinth fsck /disks/d0
    Fsck(fsck::FsckArgs),
    /// The last resort after all metadata nodes are lost. If one is left, see `plinth raft recover`.
    #[command(subcommand)]
    Recover(scan::RecoverCommand),
    /// Backups: make, check, copy and restore them.
    Backup(backup::BackupArgs),
    /// Copies a bucket from MinIO or another S3 store, with its versions, times, tags and locks. It can be repeated.
    ///
    /// Exit 8: --check has found a difference. Exit 9: some versions are named as not moved, or are still to be removed.
    ///
    /// Example: plinth move-in photos --from old.toml --to new.toml
    MoveIn(move_in::MoveInArgs),
    /// The web console and the admin API: run them, and manage their accounts.
    #[command(subcommand)]
    Console(console::ConsoleCommand),
    /// Names for the profiles of several clusters.
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Tells what a planned cluster would hold, how fast it would heal, how durable it is, and what memory it needs.
    ///
    /// Example: plinth size --nodes 12 --disks 12 --disk-size 16TB
    Size(hardware::size::SizeArgs),
    /// Measures what a new server's drives and network can do. It needs no cluster.
    #[command(subcommand)]
    Bench(hardware::BenchCommand),
    /// Explains the code of an error or a warning. Without one, lists them all.
    ///
    /// Example: plinth explain D201
    Explain {
        /// The code.
        code: Option<String>,
    },
    /// Prints the script for shell completion of commands, and the names of nodes, disks and buckets.
    ///
    /// Example: source <(plinth completion bash)
    Completion {
        /// The shell.
        #[arg(value_parser = ["bash", "zsh", "fish"])]
        shell: String,
    },
    /// Writes the manual pages into a folder.
    #[command(hide = true)]
    Manual { folder: PathBuf },
    /// Shows the version of this binary.
    Version,
    #[command(flatten)]
    Operate(commands::Command),
}

#[derive(Debug, Args)]
struct ServerArgs {
    /// The node's configuration file.
    #[arg(long)]
    config: PathBuf,
}

fn main() -> ExitCode {
    let completer = clap_complete::CompleteEnv::with_factory(|| shell::with_names(command())).var(shell::VARIABLE);
    if completer.try_complete(std::env::args_os(), std::env::current_dir().ok().as_deref()).unwrap_or(true) {
        return ExitCode::SUCCESS;
    }
    let words = || std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let (cli, matches) = match parse() {
        Ok(parsed) => parsed,
        Err(error) => {
            if let Some(output) = asked_output(words()).filter(|it| error.use_stderr() && !it.is_for_people()) {
                let text = error.render().to_string();
                return print_error(&Error::new(ErrorCode::CommandLine, text.trim_end()), output);
            }
            let code = if error.use_stderr() { Exit::Usage } else { Exit::Done };
            let _ = error.print();
            return ExitCode::from(code as u8);
        }
    };
    logging::abort_on_panic();
    if let Err(error) = process::forbid_core_dumps() {
        let text = format!("core dumps of this process can't be forbidden: {error}");
        return print_error(&Error::new(ErrorCode::CoreDumps, text), cli.output);
    }
    let output = cli.output;
    let outcome = dispatch(cli, words_of_a_change(&matches, words()));
    logging::flush();
    match outcome {
        Ok(report) => print_report(&report, output),
        Err(error) => print_error(&error, output),
    }
}

fn command() -> clap::Command {
    help::with_one_output_flag(Cli::command())
}

fn parse() -> Result<(Cli, ArgMatches), clap::Error> {
    let words = help::with_one_reason(command, std::env::args_os().collect());
    let matches =
        match words.ends_with(&["help".into(), "--all".into()]) && command().try_get_matches_from(&words).is_err() {
            true => command().try_get_matches_from(["plinth", "--help"])?,
            false => help::by_task(command())
                .try_get_matches_from(&words)
                .map_err(|error| help::suggest(&command(), &words, error))?,
        };
    // --cluster wins over the variable, which a shell may have had for long.
    if ["cluster", "profile"].iter().all(|option| matches.value_source(option) == Some(ValueSource::CommandLine)) {
        return Err(Cli::command().error(clap::error::ErrorKind::ArgumentConflict, "give --cluster or --profile"));
    }
    Ok((Cli::from_arg_matches(&matches)?, matches))
}

/// Returns the format that a command line asks for although it can't be read: its errors have that format, too.
fn asked_output(words: impl Iterator<Item = String>) -> Option<OutputFormat> {
    let words: Vec<String> = words.collect();
    let after = words.windows(2).find(|pair| pair[0] == "--output").map(|pair| &*pair[1]);
    OutputFormat::from_str(after.or_else(|| words.iter().find_map(|word| word.strip_prefix("--output=")))?, false).ok()
}

/// Returns a command as the cluster's history has it, unless it changes nothing. Secrets are never among a command's words.
fn words_of_a_change(mut matches: &ArgMatches, mut words: impl Iterator<Item = String>) -> Option<String> {
    const LOOKING: &str = "bundle certificate check condemned doctor durability events failed history list locate queue show \
                           simulate status stop-check top watch attest export proposals report search tail verify usage connect";
    // The keys of an erasure can name a person, and every role reads the history. The audit trail has the act.
    if matches.subcommand_name() == Some("erasure") {
        return None;
    }
    let mut verb = "";
    while let Some((name, below)) = matches.subcommand() {
        (verb, matches) = (name, below);
    }
    let is_given =
        |option| matches.ids().any(|id| id == option) && matches.value_source(option) == Some(ValueSource::CommandLine);
    let changes = match verb {
        "enforce" if !is_given("name") => is_given("confirm"),
        "plan" => is_given("apply"),
        "wipe" | "retire" | "finalize" | "review" | "clean" => is_given("confirm"),
        _ => !is_given("dry_run") && LOOKING.split_whitespace().all(|known| known != verb),
    };
    let mut own = Vec::new();
    words.next();
    while let Some(word) = words.next() {
        match word.split('=').next() {
            Some("--profile" | "--output" | "--cluster") if !word.contains('=') => drop(words.next()),
            Some("--profile" | "--output" | "--cluster" | "--demo") => {}
            _ => own.push(word),
        }
    }
    changes.then(|| own.join(" "))
}

fn print_report(report: &Report, output: OutputFormat) -> ExitCode {
    let text = output::render(report, output);
    // A reader that has gone (`| head`) is no failure of the command.
    let _ = std::io::stdout().write_all(text.as_bytes());
    ExitCode::from(report.exit as u8)
}

fn print_error(error: &Error, output: OutputFormat) -> ExitCode {
    output::print_error(error, output);
    ExitCode::from(error.exit() as u8)
}

/// Carries out a command line. `change` is its words, if it changes something.
fn dispatch(cli: Cli, change: Option<String>) -> Result<Report, Error> {
    let Cli { output, profile, cluster, demo, because, action } = cli;
    operate::BECAUSE.get_or_init(|| because);
    let (choice, nothing) = (Choice { demo, cluster, profile }, |()| Report::printed(Exit::Done));
    process::allow_open_files();
    match action {
        Action::Demo(args) => {
            process::keep_files_private();
            runtime(processors())?.block_on(demo::run(args, output)).map(nothing)
        }
        Action::Connect(args) => args.run(&Invocation { choice, output, change: None }),
        Action::Init(args) => init::run(*args),
        Action::Join(args) => runtime(processors())?.block_on(join::run(args)),
        Action::Server(args) => serve(&args.config).map(nothing),
        Action::Config(command) => runtime(1)?.block_on(configure(command, &choice, output)),
        Action::Fsck(args) => fsck::run(&args),
        Action::Recover(scan::RecoverCommand::Scan { to, kms, disks }) => {
            let unlocker = kms.map(|file| scan::Unlocker::open(&load(&file)?, runtime(1)?)).transpose()?;
            scan::run(&disks, &to, unlocker)
        }
        Action::Backup(args) => {
            process::keep_files_private();
            let global = backup::Global { choice, output };
            runtime(processors())?.block_on(backup::run(args, global, &environment()))
        }
        Action::MoveIn(args) => move_in::start(&args, output),
        Action::Console(command) => runtime(processors())?.block_on(console::run(command, &choice)),
        Action::Profile(command) => Profiles::run(command),
        Action::Size(args) => hardware::size::run(&args),
        Action::Bench(command) => command.run(),
        Action::Explain { code } => explain::run(code.as_deref()).map(Report::untyped),
        Action::Completion { shell } => shell::script(&shell),
        Action::Manual { folder } => shell::manual(command(), &folder),
        Action::Version => Ok(version()),
        Action::Operate(command) => command.run(&Invocation { choice, output, change }),
    }
}

/// Runs a node. After a request to restart, the process becomes the program that is installed, and keeps its id.
fn serve(file: &Path) -> Result<(), Error> {
    let (config, launch) = (load(file)?, Launch::own(file).map_err(|error| file_error(file, error))?);
    config.test.apply_processors();
    process::keep_files_private();
    logging::start_node(&config).map_err(settings::unusable)?;
    swap::keep_out(&config, process::lock_memory).map_err(|text| Error::new(ErrorCode::Start, text))?;
    let (env, program) = (env::system(&config), launch.program.clone());
    let runtime = runtime(workers_of(&config))?;
    let ending = runtime.block_on(plinth_node::server::run(config, env, launch));
    // A thread that waits for a stalled drive must not keep the process.
    runtime.shutdown_timeout(std::time::Duration::from_secs(5));
    match ending? {
        Ending::Signal => Ok(()),
        Ending::Restart => {
            logging::flush();
            Err(file_error(&program, std::process::Command::new(&program).args(std::env::args_os().skip(1)).exec()))
        }
    }
}

async fn configure(command: ConfigCommand, choice: &Choice, output: OutputFormat) -> Result<Report, Error> {
    match command {
        ConfigCommand::Check { config, offline } => settings::check(&config, offline).await,
        ConfigCommand::Default => Ok(settings::default()),
        ConfigCommand::Show { config, effective } => settings::show(&config, effective),
        ConfigCommand::Diff { one, other } => {
            let needs_cluster = !settings::is_file(&one) || !settings::is_file(&other);
            let session =
                needs_cluster.then(|| operate::Session::open(&choice.file()?, choice.demo, output)).transpose()?;
            settings::diff(session.as_ref().map(|session| &session.operator), [&one, &other]).await
        }
    }
}

fn version() -> Report {
    let version = Version::own();
    let commit = if version.commit == "unknown" { String::new() } else { format!(", commit {}", version.commit) };
    let text = format!("plinth {}, feature level {}{commit}", version.version, version.feature_level);
    Report::of(version, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        shell::with_names(command()).debug_assert();
    }

    #[test]
    fn every_code_is_explained_and_no_other() {
        let errors = ErrorCode::ALL.iter().map(|code| code.text());
        let reasons = plinth_diagnostics::health::verdict::CODES.iter().map(|(code, _)| *code);
        let all: std::collections::BTreeSet<&str> =
            errors.chain(reasons).chain(plinth_node::metrics::measure::CHECKS.map(|(code, _)| code)).collect();
        assert_eq!(Vec::from_iter(all), explain::codes());
    }

    /// The console's OpenAPI description is made from that file, so bless twice.
    #[test]
    #[allow(clippy::disallowed_methods)]
    fn the_schema_in_the_manual_is_that_of_the_answers() {
        let mut schemas = plinth_diagnostics::schema::Schemas::default();
        for describe in [
            plinth_admin::operations::describe,
            plinth_console::describe_answers,
            plinth_node::fsck::answers::describe,
            answers::describe,
            backup::answers::describe,
        ] {
            describe(&mut schemas);
        }
        let made = format!("{:#}\n", schemas.finish(plinth_diagnostics::answer::API_VERSION));
        let member = std::env::var("CARGO_MANIFEST_DIR").expect("cargo tells its tests");
        let file = Path::new(&member).join("../../docs/output.schema.json");
        if std::env::var_os("PLINTH_BLESS").is_some() {
            std::fs::write(&file, &made).unwrap();
        }
        assert!(std::fs::read_to_string(file).unwrap() == made, "run with PLINTH_BLESS=1");
    }

    #[test]
    fn only_commands_that_change_something_are_noted() {
        let noted = |line: &str| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            words_of_a_change(&Cli::command().get_matches_from(&words), words.into_iter())
        };
        assert_eq!(noted("plinth --profile p node cordon s1 --output=json").as_deref(), Some("node cordon s1"));
        assert!(
            noted("plinth disk wipe s1/d0 --confirm s1/d0").is_some() && noted("plinth layout plan --apply").is_some()
        );
        for line in ["status", "node list", "disk wipe s1/d0", "disk drain s1/d0 --dry-run", "layout plan", "top"] {
            assert_eq!(noted(&format!("plinth {line}")), None, "{line}");
        }
    }
}
