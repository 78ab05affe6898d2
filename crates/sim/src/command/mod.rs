//! The commands of `plinth-sim`.

mod entropy;
mod faults;
mod shrink;
mod summary;
mod swarm;
mod variant;

use clap::{Args, Parser, Subcommand};
use plinth_env::InjectedFault;
use plinth_sim::processes::{EXIT_NOT_PROVED, limit_time};
use plinth_sim::{Plan, Trace};
use std::path::PathBuf;
use std::process::ExitCode;
use summary::Summary;
use variant::Variant;

#[derive(Parser)]
#[command(name = "plinth-sim", version, about = "Runs simulated clusters under faults that a seed draws")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs the plan of one seed: prints the plan, and what was broken.
    Run(RunArguments),
    /// Looks for the smallest part of a failing plan that still fails, and prints the command that runs it.
    Shrink {
        /// The seed of the failing plan.
        seed: u64,
        /// The bug of ours that makes it fail, if any.
        #[arg(long, value_name = "FAULT")]
        inject: Option<InjectedFault>,
    },
    /// Injects bugs of ours, one in each run, and fails where no run notices.
    Faults {
        /// A file that keeps the seed which caught each bug last. That seed is tried first.
        #[arg(long, value_name = "FILE")]
        last_seeds: Option<PathBuf>,
    },
    /// Runs many seeds, each in a process of its own; prints volumes, and fails at the first broken promise.
    Swarm(swarm::SwarmArguments),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RunArguments {
    /// Decides everything.
    pub(crate) seed: u64,
    /// What is left out of the plan.
    #[command(flatten)]
    pub(crate) variant: Variant,
    /// Prints every event: messages, operations of disks, requests, faults.
    #[arg(long)]
    trace: bool,
    /// Prints the history of all requests, for `plinth-history check`.
    #[arg(long, conflicts_with = "trace")]
    history: bool,
    /// Prints the result as one line of JSON.
    #[arg(long, hide = true, conflicts_with = "trace")]
    json: bool,
}

impl Arguments {
    pub(crate) fn run(self) -> ExitCode {
        match self.command {
            Command::Run(arguments) => run(&arguments),
            Command::Shrink { seed, inject } => shrink::shrink(seed, inject),
            Command::Faults { last_seeds } => faults::faults(last_seeds.as_deref()),
            Command::Swarm(arguments) => swarm::swarm(&arguments),
        }
    }
}

fn run(arguments: &RunArguments) -> ExitCode {
    // A panic in a task would else be an answer that does not come.
    plinth_node::logging::abort_on_panic();
    let _running = arguments.json.then(|| limit_time(|why| Summary::of_failure(format!("V15: {why}")).to_json()));
    let mut plan = Plan::draw(arguments.seed);
    if let Some(number) = arguments.variant.unknown_fault(&plan) {
        let (seed, count) = (arguments.seed, plan.events.len());
        eprintln!("--without {number}: the plan of seed {seed} has {count} faults, numbered from 0");
        return ExitCode::from(EXIT_NOT_PROVED);
    }
    arguments.variant.apply(&mut plan);
    if !arguments.json && !arguments.history {
        println!("{plan}");
    }
    let run = || plan.run(Trace::new(arguments.trace));
    let run = match arguments.variant.inject {
        Some(fault) => fault.inject(run),
        None => run(),
    };
    let summary = Summary::of(&run);
    if arguments.history {
        print!("{}", run.history.to_lines());
    } else if arguments.json {
        println!("{}", summary.to_json());
    } else {
        println!("{}", run.report);
        run.broken.iter().for_each(|line| println!("{line}"));
        println!("{summary}");
    }
    ExitCode::from(summary.exit_code())
}
