//! Invariant V13: once all faults are healed, each request succeeds within 10 s.

use super::evidence::Evidence;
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
    late.collect()
}
