//! Invariant V13: once all faults are healed, each request succeeds within 10 s. Without one rack, requests succeed
//! again after as long.

use super::evidence::Evidence;
use crate::fault::Fault;
use plinth_history::Outcome;

/// Longest time that a request may take then, in nanoseconds.
const ANSWER_NS_MAX: u64 = 10_000_000_000;

pub(super) fn judge(evidence: &Evidence) -> Vec<String> {
    let after = evidence.history.operations().iter().filter(|operation| operation.began_ns >= evidence.healed_ns);
    let late = after.filter_map(|operation| {
        let took_ns = operation.ended_ns.map(|ended_ns| ended_ns - operation.began_ns);
        let is_answered = operation.outcome == Outcome::Ok && took_ns.is_some_and(|took_ns| took_ns <= ANSWER_NS_MAX);
        let error = operation.output.error.as_deref().unwrap_or("too late");
        (!is_answered)
            .then(|| format!("{:?} {} fails after everything is healed: {error}", operation.verb, operation.key))
    });
    late.chain(failed_without_a_rack(evidence)).collect()
}

fn failed_without_a_rack(evidence: &Evidence) -> Vec<String> {
    let mut broken = Vec::new();
    for event in evidence.events.iter().filter(|event| matches!(event.fault, Fault::PowerCutOfRack(_))) {
        let noticed = event.begins.as_nanos() as u64 + ANSWER_NS_MAX..(event.begins + event.lasts).as_nanos() as u64;
        let meanwhile = evidence.history.operations().iter().filter(|it| noticed.contains(&it.began_ns));
        for operation in meanwhile.filter(|it| it.outcome != Outcome::Ok) {
            let is_before_next_fault = operation.ended_ns.is_some_and(|ended_ns| ended_ns < noticed.end);
            // Every run fences its writers long before they rotate their ids, which fails one write of each.
            let error = operation.output.error.as_deref().filter(|error| !error.starts_with("Fenced"));
            if let Some(error) = error.filter(|_| is_before_next_fault) {
                broken.push(format!("{:?} {} fails while {}: {error}", operation.verb, operation.key, event.fault));
            }
        }
    }
    broken
}
