//! Executes a series of chaos runs, one after the other or in parallel.

use crate::clock::{Clock, lock};
use crate::error::{Error, Result};
use crate::report::{Report, Verdict};
use crate::run::Say;
use crate::run::abort;
use crate::run::conduct::{Call, conduct};
use crate::run::options::Options;
use crate::scenario::Scenario;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

/// What belongs to a series and not to its runs.
#[derive(clap::Args)]
pub(crate) struct Output {
    /// The folder for reports. Each run makes a folder in it
    #[arg(long, value_name = "FOLDER", default_value = "chaos-reports")]
    report: PathBuf,
    /// Acts on a cluster that is not local. Without it, only the plan is printed
    #[arg(long)]
    yes: bool,
    /// Leaves the run's objects, and a cluster that it has made
    #[arg(long)]
    keep: bool,
    /// How many runs go on at a time, each on a cluster of its own. They disturb each other's times
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=16))]
    jobs: u8,
}

/// How a run has ended.
pub(crate) struct Ended {
    pub(crate) seconds: f64,
    /// `None` after a dry run.
    pub(crate) report: Result<Option<Report>>,
}

impl Ended {
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        self.report.as_ref().map_or_else(|error| Some(Verdict::of(error)), |report| Some(report.as_ref()?.verdict))
    }
}

/// Runs scenarios, and returns the exit code of the worst.
pub(crate) fn run(scenarios: &[&Scenario], options: &Options, output: &Output) -> Result<u8> {
    let runs: Vec<_> = scenarios.iter().map(|scenario| (*scenario, options.clone())).collect();
    let all = perform(&runs, output)?;
    for (scenario, ended) in scenarios.iter().zip(&all).filter(|_| scenarios.len() > 1) {
        let word = ended.verdict().map_or("dry run", Verdict::word);
        println!("{:<22} {:5.0} s  {word}", scenario.name, ended.seconds);
    }
    Ok(all.iter().filter_map(Ended::verdict).max().unwrap_or(Verdict::Pass).exit_code())
}

/// Makes runs, prints each, and returns their ends in the order of `runs`.
pub(crate) fn perform(runs: &[(&Scenario, Options)], output: &Output) -> Result<Vec<Ended>> {
    if output.jobs > 1 && runs.iter().any(|(_, options)| options.against.is_some()) {
        return Err(Error::Tool("a cluster bears one run at a time: omit --jobs or --against".into()));
    }
    runs.iter().try_for_each(|(_, options)| crate::footprint::check_names(options.inject.as_deref()))?;
    abort::catch_signals()?;
    let (waiting, done) = (Mutex::new(runs.iter().enumerate()), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..output.jobs {
            scope.spawn(|| {
                let next = || lock(&waiting).next();
                while let Some((index, (scenario, options))) = next() {
                    let ended = one(scenario, options, output);
                    lock(&done).push((index, ended));
                }
            });
        }
    });
    let mut done = std::mem::take(&mut *lock(&done));
    done.sort_by_key(|(index, _)| *index);
    Ok(done.into_iter().map(|(_, ended)| ended).collect())
}

fn one(scenario: &Scenario, options: &Options, output: &Output) -> Ended {
    if let Err(error) = abort::check(None) {
        return Ended { seconds: 0.0, report: Err(error) };
    }
    let name = options.inject.iter().fold(scenario.name.to_string(), |name, bug| format!("{name}-{bug}"));
    let (began, say) = (Clock::start(), Say((output.jobs > 1).then(Arc::default)));
    let folder = output.report.join(format!("{name}-{}", began.began_unix_ms));
    say.line(&format!("== {name}, seed {}", options.seed));
    let call = Call { folder: &folder, yes: output.yes, keep: output.keep, say: say.clone() };
    // On a thread of its own, which may move into the cluster's network.
    let done = std::thread::scope(|scope| scope.spawn(|| conduct(scenario, options.clone(), &call)).join());
    let report = done.unwrap_or_else(|_| Err(Error::Tool("the run has panicked".into())));
    if let Ok(Some(report)) = &report {
        say.line(&format!("{}\n", report.summary(&folder)));
    }
    if let Some(kept) = &say.0 {
        Say(None).line(&lock(kept));
    }
    if let Err(error) = &report {
        eprintln!("plinth-chaos: {name}: {error}");
    }
    Ended { seconds: began.seconds(), report }
}
