//! The linearizability search: looks for an order of one key's requests that explains every response.
//!
//! Time runs forward over the beginnings and ends of the steps. Between them lie the *cases*: what the key may hold now,
//! and which open steps took effect already. When a step ends it must have taken effect, so each case lets open steps
//! take effect until this one did; a case that cannot is given up. The history is linearizable if and only if a case is
//! left at the end.
//!
//! This is the algorithm of Wing and Gong (1993) with Lowe's improvement (2017) that steps take effect as late as
//! possible, run breadth first. Four observations keep the cases few:
//!
//! - A read takes effect as soon as it can, because it changes nothing.
//! - Objects that no later answer names are all alike.
//! - Of two open steps with the same meaning, the one that ends first takes effect first.
//! - An optional step that is still unused can only help. Of two cases that differ in nothing else, the one that used
//!   fewer of them is enough.

use crate::model::{Held, Meaning, State, Step};
use std::collections::HashMap;

/// What a state is called that no answer names from now on. No header holds this byte, so no ETag is called so.
const UNNAMED: &str = "\0";

/// Comparisons of a case with a step or with another case that take about as long as all else that a case costs.
const COMPARISONS_IN_A_CASE: u64 = 64;

/// How much a search may still do. Comparisons count too: cases that many steps are open in, or that many others are
/// compared with, cost more. So neither the time nor the cases that are kept can grow without bound.
pub struct Effort {
    comparisons_left: u64,
}

impl Effort {
    /// Returns what it takes to look at so many cases.
    pub fn of_cases(cases: u64) -> Self {
        Effort { comparisons_left: cases.saturating_mul(COMPARISONS_IN_A_CASE) }
    }

    /// Takes off what so many comparisons cost; false where too little is left.
    fn spend(&mut self, comparisons: u64) -> bool {
        let is_enough = comparisons <= self.comparisons_left;
        self.comparisons_left = self.comparisons_left.saturating_sub(comparisons);
        is_enough
    }
}

/// What the search found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// An order that explains everything.
    Order,
    /// There is none: no case was left when this step ended.
    Contradiction(usize),
    /// Neither, within the allowed effort.
    Unknown,
}

/// One way in which the store may have got here.
#[derive(Clone)]
struct Case<'h> {
    state: State<'h>,
    /// The open steps that took effect, in ascending order.
    taken: Vec<usize>,
}

impl Case<'_> {
    fn has(&self, step: usize) -> bool {
        self.taken.binary_search(&step).is_ok()
    }

    fn take(&mut self, step: usize) {
        if let Err(place) = self.taken.binary_search(&step) {
            self.taken.insert(place, step);
        }
    }
}

/// Looks for an order of `steps`, with no more than this effort.
pub fn search(steps: &[Step], effort: &mut Effort) -> Found {
    let begins = steps.iter().enumerate().map(|(index, step)| (step.began_ns, false, index));
    let ends = steps.iter().enumerate().filter_map(|(index, step)| Some((step.ended_ns?, true, index)));
    let mut events: Vec<(u64, bool, usize)> = begins.chain(ends).collect();
    // Steps that touch at one instant are concurrent: beginnings come first.
    events.sort_unstable();
    let mut now = Now { steps, time_ns: 0, named_until: named_until(steps), open: Vec::new() };
    let mut cases = vec![Case { state: None, taken: Vec::new() }];
    for (time_ns, ends, step) in events {
        now.time_ns = time_ns;
        if !effort.spend((now.open.len() * cases.len()) as u64) {
            return Found::Unknown;
        }
        if !ends {
            now.begin(step);
            cases.iter_mut().for_each(|case| now.settle(case));
            continue;
        }
        let mut left = Vec::new();
        for case in cases {
            if !now.end(step, case, &mut left, effort) {
                return Found::Unknown;
            }
        }
        if left.is_empty() {
            return Found::Contradiction(step);
        }
        cases = left;
        now.open.retain(|open| *open != step);
        now.forget_used(&mut cases);
    }
    Found::Order
}

/// When the last answer that names each object ends.
fn named_until<'h>(steps: &[Step<'h>]) -> HashMap<&'h str, u64> {
    let mut named_until = HashMap::new();
    for step in steps {
        if let Held::Exactly(Some(etag)) | Held::AnotherThan(etag) = step.meaning.held {
            let until = named_until.entry(etag).or_default();
            *until = step.ended_ns.unwrap_or(u64::MAX).max(*until);
        }
    }
    named_until
}

/// The steps that have begun and not ended.
struct Now<'s, 'h> {
    steps: &'s [Step<'h>],
    time_ns: u64,
    named_until: HashMap<&'h str, u64>,
    /// In the order of their ends.
    open: Vec<usize>,
}

impl<'h> Now<'_, 'h> {
    /// A state, with one name for all objects that no answer names from now on.
    fn name(&self, state: State<'h>) -> State<'h> {
        state.map(
            |etag| if self.named_until.get(etag).is_some_and(|until| *until >= self.time_ns) { etag } else { UNNAMED },
        )
    }

    fn begin(&mut self, step: usize) {
        let end = |step: usize| self.steps[step].ended_ns.unwrap_or(u64::MAX);
        let place = self.open.partition_point(|&open| end(open) <= end(step));
        self.open.insert(place, step);
    }

    /// Lets every open read take effect that fits to the state.
    fn settle(&self, case: &mut Case<'h>) {
        for &step in &self.open {
            if self.is_read(step) && self.steps[step].meaning.held.admits(case.state) {
                case.take(step);
            }
        }
    }

    /// Closes steps without an end that took effect in every case: nothing depends on them any more.
    fn forget_used(&mut self, cases: &mut [Case]) {
        let Some(first) = cases.first() else { return };
        let endless = first.taken.iter().copied().filter(|&step| self.steps[step].ended_ns.is_none());
        let used: Vec<usize> = endless.filter(|&step| cases.iter().all(|case| case.has(step))).collect();
        if !used.is_empty() {
            self.open.retain(|step| !used.contains(step));
            cases.iter_mut().for_each(|case| case.taken.retain(|step| !used.contains(step)));
        }
    }

    /// Adds to `left` how a case may go on after a step has ended; false when that takes too much effort.
    fn end(&self, step: usize, mut case: Case<'h>, left: &mut Vec<Case<'h>>, effort: &mut Effort) -> bool {
        if !self.steps[step].required && !case.has(step) {
            self.add(left, case.clone());
        }
        case.state = self.name(case.state);
        let mut waiting = vec![case];
        let mut seen: Vec<Case<'h>> = Vec::new();
        while let Some(mut case) = waiting.pop() {
            if !effort.spend(COMPARISONS_IN_A_CASE + left.len() as u64) {
                return false;
            }
            if case.has(step) {
                case.taken.retain(|taken| *taken != step);
                self.add(left, case);
                continue;
            }
            let mut tried: Vec<(Held, State, bool)> = Vec::new();
            for &next in self.open.iter().filter(|open| !case.has(**open)) {
                let Step { meaning: Meaning { held, left }, required, .. } = self.steps[next];
                let Some(state) = left.filter(|_| held.admits(case.state)).map(|state| self.name(state)) else {
                    continue;
                };
                let kind = (held, state, required);
                if !effort.spend(tried.len() as u64) {
                    return false;
                }
                if tried.contains(&kind) {
                    continue;
                }
                if !effort.spend((self.open.len() + seen.len()) as u64) {
                    return false;
                }
                tried.push(kind);
                let mut after = Case { state, taken: case.taken.clone() };
                after.take(next);
                self.settle(&mut after);
                if self.add(&mut seen, after.clone()) {
                    waiting.push(after);
                }
            }
        }
        true
    }

    /// Adds a case unless one is there that is at least as good; removes those that it makes superfluous.
    fn add(&self, cases: &mut Vec<Case<'h>>, case: Case<'h>) -> bool {
        if cases.iter().any(|other| self.covers(other, &case)) {
            return false;
        }
        cases.retain(|other| !self.covers(&case, other));
        cases.push(case);
        true
    }

    /// Whether all that may follow on `case` may follow on `better` as well.
    fn covers(&self, better: &Case, case: &Case) -> bool {
        better.state == case.state
            && better.taken.iter().all(|&step| case.has(step) || self.is_read(step))
            && case.taken.iter().all(|&step| better.has(step) || !self.steps[step].required)
    }

    fn is_read(&self, step: usize) -> bool {
        self.steps[step].meaning.left.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_optional_write_does_not_take_the_place_of_a_required_one() {
        let step = |began_ns, ended_ns, required, held, left| {
            let meaning = Meaning { held, left };
            Step { began_ns, ended_ns: Some(ended_ns), required, meaning, operations: Vec::new() }
        };
        let steps = [
            step(0, 1, true, Held::Anything, Some(Some("x"))),
            // The second deletion took effect before the read, the first never: only so is `y` left at the end.
            step(2, 8, false, Held::Anything, Some(None)),
            step(2, 9, true, Held::Anything, Some(None)),
            step(3, 4, true, Held::Exactly(None), None),
            step(5, 6, true, Held::Anything, Some(Some("y"))),
            step(10, 11, true, Held::Exactly(Some("y")), None),
        ];
        assert_eq!(search(&steps, &mut Effort::of_cases(1_000)), Found::Order);
        assert_eq!(search(&steps, &mut Effort::of_cases(3)), Found::Unknown);
        let without_deletions = [steps[0].clone(), steps[3].clone(), steps[4].clone()];
        assert_eq!(search(&without_deletions, &mut Effort::of_cases(1_000)), Found::Contradiction(1));
    }
}
