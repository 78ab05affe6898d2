//! The command line of `plinth-chaos`: its arguments, and the dispatch of its commands.

use crate::bugs;
use crate::cluster::census;
use crate::cluster::corrupt::{Part, corrupt};
use crate::cluster::operator::{Operator, summary};
use crate::cluster::{Cluster, DriverName};
use crate::driver::founding::{Shape, locate};
use crate::driver::local::{Local, Made};
use crate::error::{Doing, Error, Result};
use crate::fault::Fault;
use crate::report::{Report, Verdict, explain};
use crate::run::options::Options;
use crate::run::safety::{self, Tenant};
use crate::run::series::{self, Output};
use crate::scenario::{self, Tag};
use crate::{clock, driver, footprint};
use clap::{Args, Parser, Subcommand, ValueEnum};
use plinth_history::{Bounds, History};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Where `up` makes its cluster, and where the other commands look for one.
const CLUSTER_FOLDER: &str = "chaos-cluster";
/// How long a command other than `run` may keep a node stopped or hold the lock, and waits for a new cluster.
const COMMAND_WITHIN: Duration = Duration::from_secs(600);
const NODES_BACK_WITHIN: Duration = Duration::from_secs(60);

/// Runs faults against real Plinth clusters under load, and judges what clients saw.
///
/// Exit codes: 0 pass; 1 a promise is broken; 2 the run proves nothing; 3 the run was refused; 4 an error of the tool.
#[derive(Parser)]
#[command(name = "plinth-chaos", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Args)]
struct Against {
    /// The file that describes the cluster, or the folder that `up` has made
    #[arg(long, value_name = "FILE", default_value = CLUSTER_FOLDER)]
    against: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum DiskKind {
    /// Images that can fail, lie and lose power
    Image,
    /// Plain folders, which are faster
    Dir,
}

#[derive(Subcommand)]
enum Command {
    /// Lists the scenarios, with what they prove and what they need
    List {
        /// Only those with this tag
        #[arg(long)]
        tag: Option<Tag>,
    },
    /// Runs scenarios
    Run {
        /// The scenarios, by name
        #[arg(long, value_name = "NAME", value_delimiter = ',', required_unless_present = "tag")]
        scenario: Vec<String>,
        /// All scenarios with this tag
        #[arg(long, conflicts_with = "scenario")]
        tag: Option<Tag>,
        #[command(flatten)]
        options: Box<Options>,
        #[command(flatten)]
        output: Output,
    },
    /// Switches on one bug after the other, and fails unless a scenario notices each. Needs a `plinth` with debug assertions
    Bugs {
        /// Only these bugs
        only: Vec<String>,
        #[command(flatten)]
        options: Box<Options>,
        #[command(flatten)]
        output: Output,
    },
    /// Prints a file for --against that describes a cluster made by `plinth init cluster`
    Describe {
        /// The folder that was given as --dir
        folder: PathBuf,
        /// The cluster's name. A run is refused if the cluster has another one
        #[arg(long)]
        name: String,
        /// The program for operator's commands
        #[arg(long, value_name = "PROGRAM", env = "PLINTH", default_value = "plinth")]
        binary: PathBuf,
    },
    /// Makes a cluster on this machine, in network namespaces of its own, that stays until `down`
    Up {
        /// An empty or new folder
        #[arg(default_value = CLUSTER_FOLDER)]
        folder: PathBuf,
        /// How many metadata nodes, storage nodes and gateways
        #[arg(long, default_value = "3m6s2g", value_parser = profile)]
        profile: (u32, u32, u32),
        /// What the disks are
        #[arg(long, default_value = "image")]
        disks: DiskKind,
        /// The program of the nodes
        #[arg(long, value_name = "PROGRAM", env = "PLINTH", default_value = "plinth")]
        binary: PathBuf,
    },
    /// Removes a cluster that `up` has made, and whatever killed runs have left on this machine
    Down {
        /// The cluster's folder
        #[arg(default_value = CLUSTER_FOLDER)]
        folder: PathBuf,
    },
    /// Ends every fault now; then removes the lock, the keys and the buckets of runs
    Heal(Against),
    /// Shows the cluster's health, which nodes are ready, and the faults in force
    Status(Against),
    /// Judges a history, as a run does with its own
    Check {
        /// A file history.jsonl
        history: PathBuf,
    },
    /// Counts what the disks really hold
    Census {
        #[command(flatten)]
        against: Against,
        /// Stops a local cluster for the count, and verifies every byte
        #[arg(long)]
        deep: bool,
    },
    /// Stops a node of a local cluster, flips bits in what it has stored, and starts it again
    Corrupt {
        #[command(flatten)]
        against: Against,
        /// The node
        #[arg(long)]
        node: String,
        /// What to damage
        #[arg(long)]
        what: Part,
        /// Draws the bits
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Runs the scenario of a report again, with its seed and options
    Replay {
        /// A file report.json, or its folder
        #[arg(value_name = "REPORT")]
        from: PathBuf,
        /// The program of the nodes, such as one with a fix. A report never chooses what is run
        #[arg(long, value_name = "PROGRAM", env = "PLINTH", default_value = "plinth")]
        binary: PathBuf,
        /// An earlier version of the program, for rolling-upgrade
        #[arg(long, value_name = "PROGRAM", env = "PLINTH_OLD")]
        binary_old: Option<PathBuf>,
        /// The file that describes a cluster that runs. Without it, the run makes a cluster of its own
        #[arg(long, value_name = "FILE")]
        against: Option<PathBuf>,
        #[command(flatten)]
        output: Output,
    },
    /// Shows a finding of a report beside the faults and the nodes' warnings of its time
    Explain {
        /// A file report.json, or its folder
        report: PathBuf,
        /// The number of the finding
        #[arg(default_value_t = 1)]
        finding: usize,
    },
    #[command(hide = true)]
    Keep {
        folder: PathBuf,
        shape: String,
        #[arg(long)]
        stays: bool,
    },
}

fn profile(text: &str) -> std::result::Result<(u32, u32, u32), String> {
    let read = || {
        let (meta, rest) = text.split_once('m')?;
        let (storage, rest) = rest.split_once('s')?;
        Some((meta.parse().ok()?, storage.parse().ok()?, rest.strip_suffix('g')?.parse().ok()?))
    };
    read().ok_or_else(|| "a profile is written as 3m6s2g".to_string())
}

/// Does what the arguments of the process say, and returns its exit code.
pub fn main() -> ExitCode {
    let result = match Arguments::try_parse() {
        Ok(arguments) => perform(arguments.command),
        // The parser's own code for a mistake is 2, which here is a verdict.
        Err(error) => error.print().map(|()| if error.use_stderr() { 4 } else { 0 }).map_err(Error::from),
    };
    ExitCode::from(result.unwrap_or_else(|error| {
        eprintln!("plinth-chaos: {error}");
        Verdict::of(&error).exit_code()
    }))
}

fn perform(command: Command) -> Result<u8> {
    match command {
        Command::List { tag } => print!("{}", scenario::list(tag)),
        Command::Run { scenario, tag, options, output } => {
            let mut chosen = scenario.iter().map(|name| scenario::named(name)).collect::<Result<Vec<_>>>()?;
            chosen.extend(tag.into_iter().flat_map(scenario::tagged));
            if chosen.is_empty() {
                return Err(Error::Unproved("no scenario has this tag: see plinth-chaos list".into()));
            }
            return series::run(&chosen, &options, &output);
        }
        Command::Bugs { only, options, output } => return bugs::run(&only, &options, &output),
        Command::Describe { folder, name, binary } => print!("{}", Cluster::describe(&folder, name, locate(&binary)?)?),
        Command::Replay { from, binary, binary_old, against, output } => {
            let (Report { scenario, options, .. }, _) = Report::read(&from)?;
            let options = Options { binary, binary_old, against, ..options };
            return series::run(&[scenario::named(&scenario)?], &options, &output);
        }
        Command::Up { folder, profile: (meta, storage, gateways), disks, binary } => {
            let shape =
                Shape { meta, storage, gateways, images: disks == DiskKind::Image, ..Shape::new(&locate(&binary)?) };
            let (nodes, folder) = (Made::up(&folder, &shape, true, COMMAND_WITHIN)?.cluster.names(), folder.display());
            println!("The cluster is healthy: {}\n  {folder}/plinth status", nodes.join(" "));
            println!("  plinth-chaos run --against {folder} --scenario kill-loop\n  plinth-chaos down {folder}");
        }
        Command::Down { folder } => down(&folder)?,
        Command::Heal(Against { against }) => heal(&Cluster::read(&against)?)?,
        Command::Status(Against { against }) => status(&Cluster::read(&against)?)?,
        Command::Check { history } => return check(&history),
        Command::Census { against, deep } => return count(&Cluster::read(&against.against)?, deep),
        Command::Corrupt { against, node, what, seed } => {
            let cluster = Cluster::read(&against.against)?;
            let (store, mut driver) = (cluster.store(&node)?, driver::open(&cluster)?);
            let stopped = driver.inject(&Fault::Stop(vec![node]), COMMAND_WITHIN)?;
            let done = corrupt(&store, what, seed);
            driver.heal(stopped)?;
            println!("{}", done?);
            await_nodes(&cluster);
        }
        Command::Explain { report, finding } => {
            let (report, folder) = Report::read(&report)?;
            println!("{}", explain(&report, &folder, finding)?);
        }
        Command::Keep { folder, shape, stays } => {
            driver::keeper::keep(&folder, serde_json::from_str(&shape).doing("read the shape")?, stays)?;
        }
    }
    Ok(0)
}

/// Gives nodes that were started the time to serve, so that the next command finds them. A damaged one may never.
fn await_nodes(cluster: &Cluster) {
    let is_steady = || Operator::of(cluster).status().is_ok_and(|status| safety::unsteady(&status, &[]).is_none());
    let is_back = || cluster.nodes.iter().all(|node| node.readiness() == Some(true)) && is_steady();
    if clock::poll(NODES_BACK_WITHIN, || is_back().then_some(())).is_none() {
        println!("The cluster is not healthy after {NODES_BACK_WITHIN:?}: see plinth-chaos status");
    }
}

fn down(folder: &Path) -> Result<()> {
    let was_there = folder.exists();
    Local(folder.to_path_buf()).down()?;
    for abandoned in footprint::remove_abandoned().doing("remove what killed runs have left")? {
        println!("{} is removed", abandoned.display());
    }
    if folder.exists() {
        return Err(Error::Refused(format!("{} is no cluster that this tool has made", folder.display())));
    }
    println!("{} {}", folder.display(), if was_there { "is removed" } else { "is not there" });
    Ok(())
}

fn heal(cluster: &Cluster) -> Result<()> {
    // Faults first: the rest needs a cluster that works.
    driver::open(cluster)?.heal_all()?;
    println!("The faults are ended. A cordon or a denial ends at its own time.");
    await_nodes(cluster);
    safety::check_allowed(cluster)?;
    let mut tenant = Tenant::enter(cluster, COMMAND_WITHIN)?;
    tenant.evict_others()?;
    tenant.leave(false)?;
    println!("The lock, the keys and the buckets of runs are removed.");
    Ok(())
}

fn status(cluster: &Cluster) -> Result<()> {
    let faults = driver::open(cluster)?.faults()?;
    let health = Operator::of(cluster).status().map_or_else(|error| error.to_string(), |status| summary(&status));
    let allowed = safety::check_allowed(cluster).map_or_else(|error| error.to_string(), |()| "allowed".into());
    println!("cluster  {}\nhealth   {health}\nchaos    {allowed}", cluster.name);
    for node in &cluster.nodes {
        let readiness =
            node.readiness().map_or("does not answer", |is_ready| if is_ready { "ready" } else { "not ready" });
        println!("{:<8} {readiness}", node.name);
    }
    println!("faults   {}", if faults.is_empty() { "none".into() } else { faults.join("\n         ") });
    Ok(())
}

fn check(file: &Path) -> Result<u8> {
    let what = format!("read {}", file.display());
    let history = History::read(std::io::BufReader::new(std::fs::File::open(file).doing(&what)?)).doing(&what)?;
    let report = plinth_history::check(&history, &Bounds::default());
    println!("{report}");
    Ok(match report.verdict {
        plinth_history::Verdict::Pass => 0,
        plinth_history::Verdict::Broken => 1,
        plinth_history::Verdict::Unknown | plinth_history::Verdict::NotMeaningful => 2,
    })
}

fn count(cluster: &Cluster, deep: bool) -> Result<u8> {
    if deep && cluster.driver != DriverName::Local {
        return Err(Error::Refused("--deep stops every node, which only a local cluster allows".into()));
    }
    let mut driver = driver::open(cluster)?;
    let count = if deep {
        let count = census::offline(cluster, driver.as_mut(), &[]);
        driver.heal_all()?;
        await_nodes(cluster);
        count?
    } else {
        census::online(&Operator::of(cluster))?
    };
    println!("{}", count.text);
    Ok(if count.is_whole { 0 } else { 2 - u8::from(count.is_damaged) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = include_str!("../../docs/chaos.md");

    #[test]
    fn every_command_of_the_users_page_is_understood() {
        let lines: Vec<&str> = PAGE.lines().filter_map(|line| line.strip_prefix("# plinth-chaos ")).collect();
        assert!(lines.len() >= 10, "{lines:?}");
        for line in lines {
            let parsed = Arguments::try_parse_from(
                ["plinth-chaos"].into_iter().chain(line.split(' ').take_while(|word| *word != ">")),
            );
            if let Command::Run { scenario, .. } = parsed.unwrap_or_else(|error| panic!("{line}: {error}")).command {
                assert!(scenario.iter().all(|name| scenario::named(name).is_ok()), "{line}");
            }
        }
    }
}
