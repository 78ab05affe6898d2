//! Explains why a key's history is not linearizable: finds the few requests that contradict each other, and the promise
//! that they break.

use crate::history_line::{Operation, Outcome, Verb};
use crate::model::{Held, Meaning, Step};
use crate::order::{Effort, Found, search};
use crate::report::Breach;
use std::collections::BTreeSet;

/// Steps that cannot all be true, in the order of their beginnings, and the promise that the last answer breaks.
pub struct Contradiction {
    /// The broken promise.
    pub breach: Breach,
    /// The records of the steps, by their place in the history.
    pub operations: Vec<usize>,
}

/// Reduces a key's steps, whose answers stopped making sense when step `at` ended.
///
/// A step is left out by no longer requiring it: a read that is not required says nothing, a write that is not required
/// may or may not have taken effect in its time. So what remains is a contradiction whatever the others did. Once
/// the effort for `cases` cases is spent, what remains may be more than necessary.
pub fn explain(operations: &[Operation], steps: &[Step], at: usize, cases: u64) -> Contradiction {
    let mut effort = Effort::of_cases(cases);
    let steps = until(steps, at);
    let last = &steps[at];
    // The steps that contradict the last one, which made sense until then.
    let mut needed: Vec<usize> = (0..steps.len()).filter(|&step| steps[step].required && step != at).collect();
    // Reads are left out first: writes explain more.
    needed.sort_by_key(|&step| steps[step].meaning.left.is_some());
    let mut size = needed.len();
    while size > 0 {
        let mut start = 0;
        while start < needed.len() {
            let end = needed.len().min(start + size);
            let fewer = [&needed[..start], &needed[end..]].concat();
            if contradict(&steps, &fewer, at, &mut effort) {
                needed = fewer;
            } else {
                start = end;
            }
        }
        size /= 2;
    }
    let mut shown: Vec<&Step> = needed.iter().map(|&step| &steps[step]).collect();
    let breach = breach(operations, &steps, &shown, last);
    shown.push(last);
    // A reader wants to see where a value came from, also where that is no part of the contradiction.
    let origin = steps.iter().find(|step| writes_what(step, last));
    shown.extend(origin.filter(|origin| !shown.iter().any(|step| step.operations == origin.operations)));
    let mut shown: Vec<usize> = shown.iter().flat_map(|step| step.operations.clone()).collect();
    shown.sort_by_key(|&operation| operations[operation].began_ns);
    Contradiction { breach, operations: shown }
}

/// The steps as they were when step `at` ended: what was still open then, or began later, may or may not take effect.
fn until<'h>(steps: &[Step<'h>], at: usize) -> Vec<Step<'h>> {
    let end = (steps[at].ended_ns, at);
    let as_then = steps.iter().enumerate().map(|(index, step)| {
        let is_over = step.ended_ns.is_some() && (step.ended_ns, index) <= end;
        if is_over { step.clone() } else { Step { required: false, ended_ns: None, ..step.clone() } }
    });
    as_then.collect()
}

/// Whether step `at` cannot be true if these are required as well, and no others.
fn contradict(steps: &[Step], needed: &[usize], at: usize, effort: &mut Effort) -> bool {
    let needed: BTreeSet<usize> = needed.iter().copied().chain([at]).collect();
    let fewer = steps.iter().enumerate().filter_map(|(index, step)| {
        let required = needed.contains(&index);
        let matters = required || step.meaning.left.is_some();
        matters.then(|| Step { required, ..step.clone() })
    });
    matches!(search(&fewer.collect::<Vec<_>>(), effort), Found::Contradiction(_))
}

/// Whether a step writes the object that another one saw.
fn writes_what(step: &Step, seen: &Step) -> bool {
    matches!(seen.meaning.held, Held::Exactly(Some(etag)) if step.meaning.left == Some(Some(etag)))
}

/// Names what the answer of `last` breaks, given the other steps that contradict it.
fn breach(operations: &[Operation], all: &[Step], needed: &[&Step], last: &Step) -> Breach {
    let answer = &operations[last.operations[0]];
    if last.meaning.left.is_some() {
        return Breach::ConditionIgnored;
    }
    if answer.verb.writes() && answer.output.status != Some(200) {
        return Breach::WrongRefusal;
    }
    let is_list = answer.verb == Verb::List;
    let Held::Exactly(Some(etag)) = last.meaning.held else {
        return if is_list { Breach::ListMissesObject } else { Breach::LostWrite };
    };
    let mut writers = all.iter().filter(|step| writes_what(step, last)).peekable();
    if writers.peek().is_none() {
        let refused = |operation: &Operation| {
            let is_refused = operation.outcome != Outcome::Info && operation.output.status != Some(200);
            is_refused && operation.input.etag.as_deref() == Some(etag)
        };
        return if operations.iter().any(refused) { Breach::RefusedTookEffect } else { Breach::NeverWritten };
    }
    if writers.clone().all(|writer| Some(writer.began_ns) > last.ended_ns) {
        return Breach::ReadBeforeWrite;
    }
    if writers.any(|writer| writer.operations.len() > 1) {
        return Breach::RepeatedEffect;
    }
    if is_list {
        return Breach::ListOutdated;
    }
    // A read that found nothing proves a deletion too.
    let is_absence =
        |step: &&Step| step.meaning.left == Some(None) || step.meaning == Meaning::saw(Held::Exactly(None));
    if needed.iter().any(is_absence) { Breach::DeletedReturned } else { Breach::StaleRead }
}
