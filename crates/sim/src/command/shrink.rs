//! Shrinks the plan of a failing run: removes its parts one by one, as long as the rest still fails.

use super::swarm::run_alone;
use super::variant::Variant;
use plinth_env::InjectedFault;
use plinth_sim::Plan;
use plinth_sim::processes::EXIT_BROKEN;
use std::process::ExitCode;

/// Makes a plan smaller in one way.
type Change<'a> = &'a dyn Fn(&mut Variant);

pub(super) fn shrink(seed: u64, inject: Option<InjectedFault>) -> ExitCode {
    let mut variant = Variant { inject, ..Variant::default() };
    let whole = run_alone(seed, &variant);
    let Some(failure) = whole.failure() else {
        println!("The plan of seed {seed} passes: there is nothing to make smaller.");
        return ExitCode::SUCCESS;
    };
    println!("{}: {failure}", variant.command(seed));
    // A smaller plan that breaks something else is about another bug.
    let fails = |variant: &Variant| {
        let summary = run_alone(seed, variant);
        let same = summary.failure_of(whole.first_promise());
        let told = match (&same, summary.failure()) {
            (Some(failure), _) => failure.clone(),
            (None, Some(other)) => format!("fails otherwise: {other}"),
            (None, None) => "passes".to_string(),
        };
        println!("{}: {told}", variant.command(seed));
        same.is_some()
    };
    let plan = Plan::draw(seed);
    // From the last one: what follows the failure matters to nobody.
    for number in (0..plan.events.len()).rev() {
        let smaller = Variant { without: [variant.without.clone(), vec![number]].concat(), ..variant.clone() };
        if fails(&smaller) {
            variant = smaller;
        }
    }
    let (clients, keys) = (plan.workload.clients.div_ceil(2), plan.workload.keys.div_ceil(2));
    let tries: [&[Change]; 3] = [
        &[&|variant| variant.calm = true],
        &[&|variant| variant.clients = Some(1), &|variant| variant.clients = Some(clients)],
        &[&|variant| variant.keys = Some(1), &|variant| variant.keys = Some(keys)],
    ];
    for changes in tries {
        for change in changes {
            let mut smaller = variant.clone();
            change(&mut smaller);
            if fails(&smaller) {
                variant = smaller;
                break;
            }
        }
    }
    let mut smallest = plan;
    variant.apply(&mut smallest);
    println!("\n{smallest}\nThe smallest plan that fails so:\n  {}", variant.command(seed));
    ExitCode::from(EXIT_BROKEN)
}
