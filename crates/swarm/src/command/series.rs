//! `plinth-swarm seeds`: runs a series of seeds, and reports what they have found and reached together.

use super::report::Report;
use super::variant::Variant;
use clap::Args;
use plinth_sim::processes::{EXIT_BROKEN, EXIT_NOT_PROVED, processors, run_seeds};
use plinth_swarm::reached::{EXEMPT_PAIRS, Mark, command_kinds};
use plinth_swarm::{Exemption, Feature, Finding, KnownFailure, Oracle, PAIR_EVENTS, PAIR_SEEDS};
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

/// From so many seeds on, a series must reach every pair of features and every drawn kind of command.
const SEEDS_FOR_ALL: u64 = 300;
/// A series says how far it has come after so many seeds.
const PROGRESS_EVERY: u64 = 25;

#[derive(Args)]
pub(super) struct SeriesArguments {
    /// How many seeds to run.
    #[arg(default_value_t = SEEDS_FOR_ALL)]
    count: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// How many runs go on at a time [default: one for each processor].
    #[arg(long)]
    jobs: Option<usize>,
    /// Runs this many of the first seeds twice, and demands the same trace.
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    twice: u64,
    /// Goes on after a seed has broken a promise.
    #[arg(long)]
    keep_going: bool,
}

/// What the runs of a series add up to.
#[derive(Default)]
struct Totals {
    runs: u64,
    seconds: u64,
    cpu_ms: u64,
    restores: u64,
    broken: BTreeSet<u64>,
    known: BTreeMap<KnownFailure, BTreeSet<u64>>,
    exemptions: BTreeMap<Exemption, u64>,
    kinds: BTreeSet<String>,
    pairs: BTreeSet<(Feature, Feature)>,
    events: BTreeMap<String, u64>,
}

impl Totals {
    fn add(&mut self, seed: u64, report: Report) {
        if let Some(finding) = report.broken() {
            println!("seed {seed}: {finding}");
            self.broken.insert(seed);
        }
        let Report { outcome, cpu_ms } = report;
        self.runs += 1;
        self.seconds += outcome.seconds;
        self.cpu_ms += cpu_ms;
        self.restores += outcome.restores;
        outcome
            .findings
            .iter()
            .filter_map(|it| it.known)
            .for_each(|known| _ = self.known.entry(known).or_default().insert(seed));
        outcome
            .exemptions
            .into_iter()
            .for_each(|(exemption, count)| *self.exemptions.entry(exemption).or_default() += count);
        self.kinds.extend(outcome.kinds);
        self.pairs.extend(outcome.pairs);
        outcome.events.into_iter().for_each(|(event, count)| *self.events.entry(event).or_default() += count);
    }

    /// Prints the report. Returns whether everything was reached.
    fn print(&self, has_two_sites: bool) -> bool {
        let Totals { runs, seconds, restores, .. } = self;
        let each_s = self.cpu_ms as f64 / 1e3 / (*runs).max(1) as f64;
        println!(
            "{runs} runs, {seconds} simulated seconds, {restores} restores into new clusters, {each_s:.1} s of CPU time each"
        );
        for exemption in Exemption::ALL {
            println!("exemption {exemption:?}: used {} times", self.exemptions.get(exemption).unwrap_or(&0));
        }
        for (known, seeds) in &self.known {
            println!("known failure {known:?}, in the seeds {seeds:?}: {}", known.text());
        }
        if has_two_sites {
            let count = |event: &str| self.events.get(event).copied().unwrap_or(0);
            PAIR_EVENTS.iter().for_each(|event| println!("{event}: {}", count(event)));
            return *runs < SEEDS_FOR_ALL || PAIR_EVENTS.iter().all(|event| count(event) > 0);
        }
        let (kinds, pairs) = (command_kinds(), Feature::pairs());
        let is_missed = |(name, mark): &&(&str, Mark)| *mark == Mark::Drawn && !self.kinds.contains(*name);
        let missed_kinds = Vec::from_iter(kinds.iter().filter(is_missed).map(|(name, _)| *name));
        let is_exempt = |pair: &(Feature, Feature)| EXEMPT_PAIRS.iter().any(|(one, other, _)| (*one, *other) == *pair);
        let missed_pairs = pairs.iter().filter(|pair| !self.pairs.contains(pair) && !is_exempt(pair));
        let missed_pairs = Vec::from_iter(missed_pairs.map(|(one, other)| format!("{one} with {other}")));
        println!("{} of {} kinds of metadata command were applied", self.kinds.len(), kinds.len());
        println!("{} of {} pairs of features overlapped in time", self.pairs.len(), pairs.len());
        if *runs < SEEDS_FOR_ALL / 3 {
            return true;
        }
        missed_kinds.iter().for_each(|kind| println!("not applied: {kind}"));
        missed_pairs.iter().for_each(|pair| println!("no overlap: {pair}"));
        *runs < SEEDS_FOR_ALL || missed_kinds.is_empty() && missed_pairs.is_empty()
    }
}

pub(super) fn run(arguments: &SeriesArguments) -> ExitCode {
    let SeriesArguments { count, first, jobs, twice, keep_going } = *arguments;
    let run = |number: u64| {
        let mut report = Report::of_seed(first + number, &Variant::default());
        if number < twice && Report::of_seed(first + number, &Variant::default()).outcome.trace != report.outcome.trace
        {
            let text = "a second run of this seed has another trace".into();
            report.outcome.findings.push(Finding { oracle: Oracle::Invariants, at_s: 0, text, known: None });
        }
        report
    };
    let mut totals = Totals::default();
    run_seeds(
        jobs.unwrap_or_else(processors),
        |number| number < count,
        run,
        |number, report| {
            totals.add(first + number, report);
            if totals.runs.is_multiple_of(PROGRESS_EVERY) {
                eprintln!("{} of {count} seeds", totals.runs);
            }
            !keep_going && !totals.broken.is_empty()
        },
    );
    let has_reached_all = totals.print(PAIR_SEEDS.contains(&first));
    if let Some(seed) = totals.broken.first() {
        println!("FAILED: the seeds {:?}. Next: make swarm-shrink SEED={seed}", totals.broken);
        return ExitCode::from(EXIT_BROKEN);
    }
    ExitCode::from(if has_reached_all { 0 } else { EXIT_NOT_PROVED })
}
