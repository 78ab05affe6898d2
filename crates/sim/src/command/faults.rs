//! The simulator's own test: it must notice bugs of ours that are injected.

use super::summary::Summary;
use super::swarm::run_alone;
use super::variant::Variant;
use plinth_env::InjectedFault;
use plinth_sim::processes::{EXIT_NOT_PROVED, processors, run_seeds};
use plinth_sim::{FaultKind, Plan};
use plinth_tests::note_caught;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

/// Bugs of ours that the simulator must notice, each with a seed to try first and the invariants that can notice it. If a
/// change makes that seed miss, other seeds are searched. The suites of single crates notice the other bugs.
const FAULTS: [(InjectedFault, u64, &[&str]); 14] = [
    (InjectedFault::ReadWithoutConfirmation, 28, &["V1", "V2", "V3", "V4"]),
    (InjectedFault::CountFragmentsUnderWay, 8, &["V6"]),
    (InjectedFault::SkipSync, 3, &["V6"]),
    (InjectedFault::DeleteMovedStripe, 6, &["V7"]),
    (InjectedFault::ForgetOrphans, 1, &["V8"]),
    (InjectedFault::ForgetDamage, 1, &["V18"]),
    (InjectedFault::TrustWallClock, 32, &["V11"]),
    (InjectedFault::DeleteWithoutRetention, 1, &["V11"]),
    (InjectedFault::LeakBytesInFlight, 2, &["V14"]),
    (InjectedFault::ForgetRequests, 2, &["V17"]),
    (InjectedFault::IgnoreFence, 2, &["V17"]),
    (InjectedFault::FollowOvertakenChange, 2, &["V17"]),
    (InjectedFault::SplitBeforeSync, 2, &["V1", "V2", "V3", "V4", "V9", "V10", "V13", "V17", "V19"]),
    (InjectedFault::CacheKeysForEver, 1, &["stale cache"]),
];
/// Runs within which one of them must show.
const SEEDS_WITH_FAULT: u64 = 120;

/// Injects each of [`FAULTS`], and fails where none of [`SEEDS_WITH_FAULT`] seeds shows it.
pub(super) fn faults(last_seeds: Option<&Path>) -> ExitCode {
    // The file only orders the search, so one that is missing or damaged changes no verdict.
    let kept = last_seeds.and_then(|file| serde_json::from_slice(&std::fs::read(file).ok()?).ok());
    let mut seeds: BTreeMap<String, u64> = kept.unwrap_or_default();
    let first_seeds = FAULTS.map(|(fault, usual, _)| seeds.get(&format!("{fault:?}")).copied().unwrap_or(usual));
    let mut missed = 0;
    for (number, first) in run_each_once(&first_seeds) {
        let (fault, _, invariants) = FAULTS[number];
        let name = format!("{fault:?}");
        let began = Instant::now();
        let seed = first_seeds[number];
        let caught = noticed(invariants, &first).filter(|_| searched_seeds(fault).contains(&seed));
        match caught.map(|failure| (seed, failure)).or_else(|| search(fault, invariants)) {
            Some((seed, failure)) => {
                let seconds = first.cpu_ms as f64 / 1000.0 + began.elapsed().as_secs_f64();
                println!("{name}: caught after {seconds:.0} s, seed {seed}: {failure}");
                note_caught(fault, "make sim-faults", seconds);
                seeds.insert(name, seed);
            }
            None => {
                println!("{name}: NOT noticed in {SEEDS_WITH_FAULT} runs. {}", fault.sentence());
                missed += 1;
            }
        }
    }
    if let Some(file) = last_seeds
        && let Err(error) = std::fs::write(file, serde_json::json!(seeds).to_string())
    {
        println!("{}: the seeds are not kept: {error}", file.display());
    }
    if missed == 0 { ExitCode::SUCCESS } else { ExitCode::from(EXIT_NOT_PROVED) }
}

/// Runs each of [`FAULTS`] under its seed, on all processors. Returns the results by the position of the fault.
fn run_each_once(seeds: &[u64]) -> BTreeMap<usize, Summary> {
    let mut summaries = BTreeMap::new();
    run_seeds(
        processors(),
        |number| number < FAULTS.len() as u64,
        |number| run_with(FAULTS[number as usize].0, seeds[number as usize]),
        |number, summary| {
            summaries.insert(number as usize, summary);
            false
        },
    );
    summaries
}

fn run_with(fault: InjectedFault, seed: u64) -> Summary {
    run_alone(seed, &Variant { inject: Some(fault), ..Variant::default() })
}

/// Returns the failure that one of the invariants has reported in a run.
fn noticed(invariants: &[&str], summary: &Summary) -> Option<String> {
    invariants.iter().find_map(|invariant| Some(summary.failure_of(Some(invariant))?.to_string()))
}

/// Returns the seeds within which a bug must show.
fn searched_seeds(fault: InjectedFault) -> Vec<u64> {
    (1..=u64::MAX).filter(|seed| can_show(fault, &Plan::draw(*seed))).take(SEEDS_WITH_FAULT as usize).collect()
}

/// Returns a seed under which one of the invariants notices the bug, and its failure.
fn search(fault: InjectedFault, invariants: &[&str]) -> Option<(u64, String)> {
    let seeds = searched_seeds(fault);
    let mut caught = None;
    run_seeds(
        processors(),
        |number| number < SEEDS_WITH_FAULT,
        |number| run_with(fault, seeds[number as usize]),
        |number, summary| {
            caught = caught.take().or_else(|| Some((seeds[number as usize], noticed(invariants, &summary)?)));
            caught.is_some()
        },
    );
    caught
}

/// Returns whether a plan has what it takes for a bug to show.
fn can_show(fault: InjectedFault, plan: &Plan) -> bool {
    let has = |kind| plan.events.iter().any(|event| event.fault.kind() == kind);
    match fault {
        InjectedFault::DeleteMovedStripe => has(FaultKind::Drain),
        InjectedFault::TrustWallClock => has(FaultKind::ClockJump),
        InjectedFault::ReadWithoutConfirmation => plan.shape.metas > 1,
        _ => true,
    }
}
