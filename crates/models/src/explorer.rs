//! The model checker: a breadth-first search over every state that a protocol can reach.
//!
//! States are stored and compared whole, not by their hashes, so a search that ends without a finding has seen every
//! state. A finding comes with a shortest trace.

use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::fmt::{self, Debug, Display};
use std::hash::Hash;

/// Most states that one search visits: beyond them it needs more memory than a test may take.
pub const STATES_MAX: usize = 5_000_000;

/// A protocol: where it starts, what can happen, and what each event changes.
pub trait Protocol: Sized {
    /// Everything that the protocol's parts know, and what the properties need to know of the past.
    type State: Clone + Eq + Hash + Debug;
    /// One event: a message that arrives, a decision, a crash, a step of time.
    type Action: Copy + Debug;

    /// Returns the state in which everything begins.
    fn start(&self) -> Self::State;

    /// Returns what can happen next.
    fn actions(&self, state: &Self::State) -> Vec<Self::Action>;

    /// Lets it happen.
    fn step(&self, state: &mut Self::State, action: Self::Action);

    /// Returns what is promised.
    fn properties(&self) -> Vec<Property<Self::State>>;
}

/// In which states a property wants its condition to hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// In every state: safety.
    Always,
    /// In some state: the model does what it is there for.
    Sometimes,
    /// In some state after every state: nothing leads into a dead end.
    AlwaysPossible,
}

/// A named promise about a protocol's states.
pub struct Property<S> {
    /// The promise as a sentence.
    pub name: &'static str,
    /// Where the condition must hold.
    pub claim: Claim,
    /// The condition.
    pub holds: fn(&S) -> bool,
}

impl<S> Property<S> {
    /// Promises a condition in every state.
    pub fn always(name: &'static str, holds: fn(&S) -> bool) -> Self {
        Property { name, claim: Claim::Always, holds }
    }

    /// Promises that some state has a condition.
    pub fn sometimes(name: &'static str, holds: fn(&S) -> bool) -> Self {
        Property { name, claim: Claim::Sometimes, holds }
    }

    /// Promises that from every state a way leads to one with the condition.
    pub fn always_possible(name: &'static str, holds: fn(&S) -> bool) -> Self {
        Property { name, claim: Claim::AlwaysPossible, holds }
    }
}

/// What a search has seen.
#[derive(Debug)]
pub struct Explored {
    /// Different states.
    pub states: usize,
    /// Steps between them.
    pub steps: usize,
    /// The first broken property; the search for safety ends with it.
    pub broken: Option<Broken>,
}

/// A property that does not hold, and a shortest way to see it.
#[derive(Debug)]
pub struct Broken {
    /// Its name.
    pub property: &'static str,
    /// The events in their order; none where a state was never reached.
    pub trace: Vec<String>,
    /// The state after them.
    pub state: String,
}

impl Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "broken: {}", self.property)?;
        for (at, action) in self.trace.iter().enumerate() {
            writeln!(f, "{:>3}  {action}", at + 1)?;
        }
        write!(f, "     {}", self.state)
    }
}

/// The states seen so far, numbered in the order of their discovery.
struct Search<'a, P: Protocol> {
    protocol: &'a P,
    numbers: FxHashMap<P::State, u32>,
    /// How each state was reached first; the start has none.
    reached: Vec<Option<(u32, P::Action)>>,
    steps: Vec<(u32, u32)>,
}

/// Visits every state of a protocol and checks these properties.
///
/// # Panics
/// If there are more than [`STATES_MAX`] states.
pub fn explore<P: Protocol>(protocol: &P, properties: &[Property<P::State>]) -> Explored {
    let start = protocol.start();
    let mut search = Search {
        protocol,
        numbers: FxHashMap::from_iter([(start.clone(), 0)]),
        reached: vec![None],
        steps: Vec::new(),
    };
    // For each property the states that have its condition.
    let mut holding: Vec<Vec<bool>> = vec![Vec::new(); properties.len()];
    let mut waiting = VecDeque::from([start]);
    let mut number = 0;
    while let Some(state) = waiting.pop_front() {
        for (property, holding) in properties.iter().zip(&mut holding) {
            let holds = (property.holds)(&state);
            if property.claim == Claim::Always && !holds {
                return search.ends(Some((property.name, number)));
            }
            holding.push(holds);
        }
        for action in protocol.actions(&state) {
            let mut next = state.clone();
            protocol.step(&mut next, action);
            search.visit(number, action, next, &mut waiting);
        }
        number += 1;
    }
    for (property, holding) in properties.iter().zip(holding) {
        let dead_end = match property.claim {
            Claim::Always => None,
            Claim::Sometimes => (!holding.contains(&true)).then_some(0),
            Claim::AlwaysPossible => search.without_way_to(holding),
        };
        if let Some(state) = dead_end {
            return search.ends(Some((property.name, state)));
        }
    }
    search.ends(None)
}

impl<P: Protocol> Search<'_, P> {
    fn visit(&mut self, from: u32, action: P::Action, next: P::State, waiting: &mut VecDeque<P::State>) {
        let number = self.reached.len() as u32;
        let to = match self.numbers.entry(next) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(place) => {
                assert!(self.reached.len() < STATES_MAX, "more than {STATES_MAX} states");
                waiting.push_back(place.key().clone());
                self.reached.push(Some((from, action)));
                *place.insert(number)
            }
        };
        if to != from {
            self.steps.push((from, to));
        }
    }

    /// Returns the first state from which no way leads to one of these.
    fn without_way_to(&self, mut leading: Vec<bool>) -> Option<u32> {
        let mut grows = true;
        while grows {
            grows = false;
            for &(from, to) in self.steps.iter().rev() {
                if leading[to as usize] && !leading[from as usize] {
                    leading[from as usize] = true;
                    grows = true;
                }
            }
        }
        leading.iter().position(|leads| !leads).map(|at| at as u32)
    }

    fn ends(&self, broken: Option<(&'static str, u32)>) -> Explored {
        let broken = broken.map(|(property, state)| {
            let mut actions = Vec::new();
            let mut at = state;
            while let Some((from, action)) = self.reached[at as usize] {
                actions.push(action);
                at = from;
            }
            actions.reverse();
            let mut state = self.protocol.start();
            actions.iter().for_each(|action| self.protocol.step(&mut state, *action));
            let trace = actions.iter().map(|action| format!("{action:?}")).collect();
            Broken { property, trace, state: format!("{state:?}") }
        });
        Explored { states: self.reached.len(), steps: self.steps.len(), broken }
    }
}

/// Goes `steps` steps from the start, each of them drawn: `below` returns a number below its argument. Shows every
/// step: the state before it, the event, and the state after it.
pub fn walk<P: Protocol>(
    protocol: &P,
    steps: usize,
    mut below: impl FnMut(usize) -> usize,
    mut visit: impl FnMut(&P::State, P::Action, &P::State),
) {
    let mut state = protocol.start();
    for _ in 0..steps {
        let actions = protocol.actions(&state);
        if actions.is_empty() {
            return;
        }
        let action = actions[below(actions.len())];
        let before = state.clone();
        protocol.step(&mut state, action);
        visit(&before, action, &state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts up to ten in steps of two or three; at nine there is no way on.
    struct Stairs;

    impl Protocol for Stairs {
        type State = u8;
        type Action = u8;

        fn start(&self) -> u8 {
            0
        }

        fn actions(&self, state: &u8) -> Vec<u8> {
            [2, 3].into_iter().filter(|step| state + step <= 10 && *state != 9).collect()
        }

        fn step(&self, state: &mut u8, action: u8) {
            *state += action;
        }

        fn properties(&self) -> Vec<Property<u8>> {
            Vec::new()
        }
    }

    fn broken(property: Property<u8>) -> Option<(Vec<String>, String)> {
        explore(&Stairs, &[property]).broken.map(|broken| (broken.trace, broken.state))
    }

    #[test]
    fn a_broken_promise_comes_with_a_shortest_trace() {
        assert!(broken(Property::always("below eleven", |state| *state < 11)).is_none());
        let (trace, state) = broken(Property::always("never seven", |state| *state != 7)).unwrap();
        assert_eq!((trace.len(), state.as_str()), (3, "7"));
    }

    #[test]
    fn a_state_that_is_never_reached_is_noticed() {
        assert!(broken(Property::sometimes("ten", |state| *state == 10)).is_none());
        assert!(broken(Property::sometimes("one", |state| *state == 1)).is_some());
    }

    #[test]
    fn a_dead_end_is_found() {
        assert!(broken(Property::always_possible("nine or ten", |state| *state >= 9)).is_none());
        let (trace, state) = broken(Property::always_possible("ten", |state| *state == 10)).unwrap();
        assert_eq!((trace.len(), state.as_str()), (3, "9"));
    }

    #[test]
    fn every_state_is_counted_once() {
        let explored = explore(&Stairs, &[]);
        // All numbers up to ten but one.
        assert_eq!(explored.states, 10);
    }
}
