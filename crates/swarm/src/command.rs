//! The commands of `plinth-swarm`.

mod report;
mod series;
mod shrink;
mod variant;

use clap::{Args, Parser, Subcommand};
use plinth_sim::Trace;
use plinth_sim::processes::{EXIT_BROKEN, cpu_ms, limit_time};
use report::Report;
use std::process::ExitCode;
use variant::Variant;

#[derive(Parser)]
#[command(name = "plinth-swarm", version, about = "Runs simulated clusters whose features work together, among faults")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs the plan of one seed: prints the plan, and what the oracles have found.
    Run(RunArguments),
    /// Looks for the smallest part of a failing plan that still fails, and prints the command that runs it.
    Shrink {
        /// The seed of the failing plan.
        seed: u64,
    },
    /// Runs many seeds, each in a process of its own, and prints what they have found and reached.
    Seeds(series::SeriesArguments),
}

#[derive(Args)]
struct RunArguments {
    /// Decides everything.
    seed: u64,
    #[command(flatten)]
    variant: Variant,
    /// Prints every event: commands with their answers, requests, messages, and operations of disks.
    #[arg(long)]
    trace: bool,
    /// Prints the result as one line of JSON.
    #[arg(long, hide = true, conflicts_with = "trace")]
    json: bool,
}

impl Arguments {
    pub(crate) fn run(self) -> ExitCode {
        match self.command {
            Command::Run(arguments) => run(&arguments),
            Command::Shrink { seed } => shrink::shrink(seed),
            Command::Seeds(arguments) => series::run(&arguments),
        }
    }
}

fn run(arguments: &RunArguments) -> ExitCode {
    // A panic in a task would else be an answer that does not come.
    plinth_node::logging::abort_on_panic();
    let _running = arguments.json.then(|| limit_time(|why| Report::of_crash(why).to_json()));
    let plan = arguments.variant.any_plan(arguments.seed);
    if !arguments.json {
        println!("{plan}");
    }
    let report = Report { outcome: plan.run(Trace::new(arguments.trace)), cpu_ms: cpu_ms() };
    println!("{}", if arguments.json { report.to_json() } else { report.to_string() });
    ExitCode::from(if report.broken().is_some() { EXIT_BROKEN } else { 0 })
}
