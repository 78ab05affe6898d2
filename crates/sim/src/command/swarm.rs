//! A swarm: simulated runs with many seeds. Each has its own process, so that no run inherits state from an earlier
//! one.

use super::summary::Summary;
use super::variant::Variant;
use clap::Args;
use plinth_env::InjectedFault;
use plinth_sim::Coverage;
use plinth_sim::processes::{self, EXIT_BROKEN, EXIT_NOT_PROVED, processors, run_seeds};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Runs from which on every pair of request and fault, and every rare path, must have been reached.
const COMPLETE_FROM: u64 = 300;
/// Of these runs, one in so many is done twice, and the two are compared.
const TWICE_EVERY: u64 = 15;

#[derive(Args, Clone, Debug)]
pub(crate) struct SwarmArguments {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// How many seeds are run.
    #[arg(long, default_value_t = COMPLETE_FROM, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// How many runs go on at a time; one for each processor unless told.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: Option<u16>,
    /// Goes on with further seeds for so many hours.
    #[arg(long, value_parser = hours)]
    hours: Option<Duration>,
    /// Runs each seed twice, and fails where the two differ.
    #[arg(long)]
    twice: bool,
    /// Each cluster has a cold pool, and every object moves there. No disk is lost, emptied or repacked then.
    #[arg(long, conflicts_with = "results")]
    transitions: bool,
    /// Each cluster has its clients' bucket split.
    #[arg(long)]
    splits: bool,
    /// Each cluster has a second set of metadata nodes, and shards move there and back. No disk is emptied or repacked then.
    #[arg(long, conflicts_with_all = ["results", "transitions"])]
    moves: bool,
    /// Each cluster has three racks and the code 5+4. One rack after another loses power while a disk is emptied.
    #[arg(long, conflicts_with_all = ["results", "transitions", "moves"])]
    racks: bool,
    /// Switches on a bug of ours in all runs; a wrong name lists them all.
    #[arg(long, value_name = "FAULT")]
    inject: Option<InjectedFault>,
    /// Adds the totals to this file, one line of JSON, and prints the sums of all its lines.
    #[arg(long)]
    results: Option<PathBuf>,
}

/// Reads how long a swarm goes on; a year is longer than anybody waits.
fn hours(text: &str) -> Result<Duration, String> {
    let hours = text.parse::<f64>().ok().filter(|hours| (f64::MIN_POSITIVE..=8766.0).contains(hours));
    let hours = hours.ok_or("hours are a number above 0, a year's at most")?;
    Ok(Duration::from_secs_f64(hours * 3600.0))
}

/// Runs a plan in a process of its own; how that process ended is part of the result.
pub(super) fn run_alone(seed: u64, variant: &Variant) -> Summary {
    processes::run_alone(seed, &variant.options()).unwrap_or_else(|why| Summary::of_failure(format!("V15: {why}")))
}

/// Runs a seed, twice where asked, and compares.
fn run_seed(seed: u64, variant: &Variant, twice: bool) -> Summary {
    let mut summary = run_alone(seed, variant);
    if twice && run_alone(seed, variant).trace != summary.trace {
        summary.broken.push("two runs of the same seed differ".to_string());
    }
    summary
}

pub(super) fn swarm(arguments: &SwarmArguments) -> ExitCode {
    // Hours of runs are not to end with a file that cannot be written.
    if let Some(path) = &arguments.results
        && let Err(error) = open(path)
    {
        println!("{}: {error}", path.display());
        return ExitCode::from(EXIT_NOT_PROVED);
    }
    let end = arguments.hours.map(|hours| Instant::now() + hours);
    let seed = |number| arguments.first.wrapping_add(number);
    let is_repeated = |number: u64| number < COMPLETE_FROM && number.is_multiple_of(TWICE_EVERY);
    let variant = Variant {
        inject: arguments.inject,
        transitions: arguments.transitions,
        splits: arguments.splits,
        moves: arguments.moves,
        racks: arguments.racks,
        ..Variant::default()
    };
    let mut total = Summary { is_meaningful: true, ..Summary::default() };
    let mut failed = 0;
    run_seeds(
        arguments.jobs.map_or_else(processors, usize::from),
        |number| end.map_or(number < arguments.seeds, |end| Instant::now() < end),
        |number| run_seed(seed(number), &variant, arguments.twice || is_repeated(number)),
        |number, summary| {
            total.add(&summary);
            if let Some(failure) = summary.failure() {
                failed += 1;
                let seed = seed(number);
                println!("seed {seed}: {failure}");
                println!("  {}", variant.command(seed));
            }
            false
        },
    );
    println!("{total}");
    let is_complete = arguments.transitions || print_coverage(&total);
    if let Some(path) = &arguments.results
        && let Err(error) = keep(path, arguments, &total, failed)
    {
        println!("{}: {error}", path.display());
        return ExitCode::from(EXIT_NOT_PROVED);
    }
    match (failed, is_complete || total.runs < COMPLETE_FROM) {
        (0, true) => ExitCode::SUCCESS,
        (0, false) => ExitCode::from(EXIT_NOT_PROVED),
        (failed, _) => {
            println!("{failed} seeds broke a promise");
            ExitCode::from(EXIT_BROKEN)
        }
    }
}

/// Prints what was reached; returns whether that is everything.
fn print_coverage(total: &Summary) -> bool {
    let coverage: Coverage = total.coverage.clone().into_iter().collect();
    let (missing, pairs) = coverage.missing();
    println!("{} of {pairs} pairs of request and fault reached", pairs - missing.len());
    if total.runs >= COMPLETE_FROM {
        missing.iter().for_each(|pair| println!("  never: {pair}"));
    }
    let rare: Vec<String> = total.rare_paths.iter().map(|(path, visits)| format!("{path} {visits}")).collect();
    println!("rare paths: {}", rare.join(", "));
    missing.is_empty() && total.rare_paths.values().all(|visits| *visits > 0)
}

/// Opens a file of totals to add a line. A line that was cut short, by a full disk perhaps, is ended first: what follows
/// would be lost with it.
fn open(path: &Path) -> std::io::Result<File> {
    let mut file = File::options().create(true).read(true).append(true).open(path)?;
    let mut last = *b"\n";
    if file.metadata()?.len() > 0 {
        file.seek(SeekFrom::End(-1))?;
        file.read_exact(&mut last)?;
    }
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    Ok(file)
}

/// Adds the totals to a file of such lines, and prints their sums by the version of the disks' format.
fn keep(path: &Path, arguments: &SwarmArguments, total: &Summary, failed: u64) -> std::io::Result<()> {
    let version = plinth_journal::superblock::VERSION;
    let line = serde_json::json!({
        "storage_format": version, "first": arguments.first, "runs": total.runs, "failed": failed,
        "simulated_ms": total.simulated_ms, "answered": total.answered,
    });
    open(path)?.write_all(format!("{line}\n").as_bytes())?;
    let lines = std::fs::read(path)?;
    let lines = String::from_utf8_lossy(&lines);
    let of_version: Vec<serde_json::Value> = lines
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok())
        .filter(|line| line["storage_format"] == version)
        .collect();
    let sum = |name: &str| of_version.iter().filter_map(|line| line[name].as_u64()).sum::<u64>();
    println!(
        "storage format {version}, all runs so far: {} runs, {} simulated hours, {} requests answered, {} failed",
        sum("runs"),
        sum("simulated_ms") / 3_600_000,
        sum("answered"),
        sum("failed"),
    );
    Ok(())
}
