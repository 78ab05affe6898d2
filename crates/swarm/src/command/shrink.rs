//! `plinth-swarm shrink`: leaves out one part of a failing plan after the other, as long as it fails in the same way.

use super::report::Report;
use super::variant::{AnyPlan, Variant};
use plinth_sim::processes::{EXIT_NOT_PROVED, processors, run_seeds};
use plinth_swarm::Finding;
use std::process::ExitCode;

/// How many neighbouring steps of two sites are left out together, before single ones are.
const STEPS_AT_A_TIME: usize = 6;

/// Returns the variants that lack one more part, those that lack the most first.
fn smaller(seed: u64, variant: &Variant) -> Vec<Variant> {
    let without = |numbers: &[usize]| Variant { without: [&variant.without, numbers].concat(), ..variant.clone() };
    let plan = match variant.any_plan(seed) {
        AnyPlan::One(plan) => plan,
        AnyPlan::Pair(plan) => {
            let numbers = plan.step_numbers();
            return numbers.rchunks(STEPS_AT_A_TIME).chain(numbers.rchunks(1)).map(without).collect();
        }
    };
    let incidents = Vec::from_iter(plan.incidents.iter().map(|incident| incident.number));
    let mut all = Vec::from_iter((incidents.len() > 1).then(|| without(&incidents)));
    all.extend(
        plan.features
            .iter()
            .map(|feature| Variant { off: [&variant.off[..], &[*feature]].concat(), ..variant.clone() }),
    );
    all.extend((!variant.no_weather).then(|| Variant { no_weather: true, ..variant.clone() }));
    all.extend(incidents.into_iter().chain(plan.steps.iter().map(|step| step.number)).map(|number| without(&[number])));
    all.extend((!variant.no_clients).then(|| Variant { no_clients: true, ..variant.clone() }));
    all
}

pub(super) fn shrink(seed: u64) -> ExitCode {
    let mut variant = Variant::default();
    let first = Report::of_seed(seed, &variant);
    let Some(mut finding) = first.broken().or(first.outcome.findings.first()).cloned() else {
        eprintln!("seed {seed} does not fail");
        return ExitCode::from(EXIT_NOT_PROVED);
    };
    let kind = (finding.oracle, finding.known);
    // The variants that were tried in vain are skipped, so one pass is enough.
    let mut skipped = 0;
    loop {
        let candidates = smaller(seed, &variant).split_off(skipped.min(smaller(seed, &variant).len()));
        let mut found: Option<(usize, Finding)> = None;
        let run = |number: u64| Report::of_seed(seed, &candidates[number as usize]).outcome.findings;
        run_seeds(
            processors(),
            |number| (number as usize) < candidates.len(),
            run,
            |number, findings| {
                let same =
                    findings.into_iter().find(|it| (it.oracle, it.known) == kind).map(|it| (number as usize, it));
                found = found.take().into_iter().chain(same).min_by_key(|(number, _)| *number);
                found.is_some()
            },
        );
        let Some((number, same)) = found else { break };
        (variant, finding) = (candidates[number].clone(), same);
        skipped = (skipped + number).saturating_sub(1);
        eprintln!("still fails with {}", variant.options().join(" "));
    }
    println!("{}{finding}\nplinth-swarm run {seed} {}", variant.any_plan(seed), variant.options().join(" "));
    ExitCode::SUCCESS
}
