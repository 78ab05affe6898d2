//! The simulator's own test: it must notice bugs of ours that are injected.

use super::summary::{EXIT_NOT_PROVED, Summary};
use super::swarm::{processors, run_alone, run_seeds};
use super::variant::Variant;
use plinth_env::InjectedFault;
use plinth_sim::{FaultKind, Plan};
use plinth_tests::note_caught;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

/// Bugs of ours that the simulator must notice, each with the invariants that can; the suites of single crates notice the
/// others.
const FAULTS: [(InjectedFault, &[&str]); 14] = [
    (InjectedFault::ReadWithoutConfirmation, &["V1", "V2", "V3", "V4"]),
    (InjectedFault::CountFragmentsUnderWay, &["V6"]),
    (InjectedFault::SkipSync, &["V6"]),
    (InjectedFault::DeleteMovedStripe, &["V7"]),
    (InjectedFault::ForgetOrphans, &["V8"]),
    (InjectedFault::ForgetDamage, &["V18"]),
    (InjectedFault::TrustWallClock, &["V11"]),
    (InjectedFault::DeleteWithoutRetention, &["V11"]),
    (InjectedFault::LeakBytesInFlight, &["V14"]),
    (InjectedFault::ForgetRequests, &["V17"]),
    (InjectedFault::IgnoreFence, &["V17"]),
    (InjectedFault::FollowOvertakenChange, &["V17"]),
    (InjectedFault::SplitBeforeSync, &["V1", "V2", "V3", "V4", "V9", "V10", "V13", "V17", "V19"]),
    (InjectedFault::CacheKeysForEver, &["stale cache"]),
];
/// Runs within which one of them must show.
const SEEDS_WITH_FAULT: u64 = 120;

/// Injects each of [`FAULTS`], and fails where none of [`SEEDS_WITH_FAULT`] seeds shows it.
pub(super) fn faults(last_seeds: Option<&Path>) -> ExitCode {
    // The file only orders the search, so one that is missing or damaged changes no verdict.
    let kept = last_seeds.and_then(|file| serde_json::from_slice(&std::fs::read(file).ok()?).ok());
    let mut seeds: BTreeMap<String, u64> = kept.unwrap_or_default();
    let mut missed = 0;
    for (fault, invariants) in FAULTS {
        let (name, began) = (format!("{fault:?}"), Instant::now());
        match search(fault, invariants, seeds.get(&name).copied()) {
            Some((seed, failure)) => {
                let seconds = began.elapsed().as_secs_f64();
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

/// Returns a seed under which one of the invariants notices the bug, and its failure. Tries `last` first.
fn search(fault: InjectedFault, invariants: &[&str], last: Option<u64>) -> Option<(u64, String)> {
    let variant = Variant { inject: Some(fault), ..Variant::default() };
    let noticed = |seed: u64, summary: Summary| {
        invariants.iter().find_map(|invariant| Some((seed, summary.failure_of(Some(invariant))?.to_string())))
    };
    let seeds = (1..=u64::MAX).filter(|seed| can_show(fault, &Plan::draw(*seed)));
    let seeds: Vec<u64> = seeds.take(SEEDS_WITH_FAULT as usize).collect();
    let mut caught = last.filter(|seed| seeds.contains(seed)).and_then(|seed| noticed(seed, run_alone(seed, &variant)));
    if caught.is_none() {
        run_seeds(
            processors(),
            |number| number < SEEDS_WITH_FAULT,
            |number| run_alone(seeds[number as usize], &variant),
            |number, summary| {
                caught = caught.take().or_else(|| noticed(seeds[number as usize], summary));
                caught.is_some()
            },
        );
    }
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
