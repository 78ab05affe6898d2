//! A test of the history checker against a brute-force one, which shares only the records with it. The latter executes
//! the requests of a small history on a store of one key, in every order that real time allows, and compares the
//! answers.

use crate::store::{self, Shape};
use crate::unbounded;
use plinth_history::{History, Input, Operation, Outcome, Verb, check};
use plinth_tests::seed;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

const SHAPE: Shape = Shape { clients: 3, keys: 1, requests: 6, unanswered_percent: 20, lists: true };
const HISTORIES: u64 = 1_000;

/// The status of an answer and the ETag in it.
type Answer = (u16, Option<String>);

/// A store with one key, and the answers that it gave to client tokens.
#[derive(Clone, Default)]
struct OneKey {
    object: Option<String>,
    decided: BTreeMap<String, Answer>,
}

impl OneKey {
    fn execute(&mut self, operation: &Operation) -> Answer {
        if let Some(answer) = operation.input.token.as_ref().and_then(|token| self.decided.get(token)) {
            return answer.clone();
        }
        let answer = self.decide(operation);
        if let Some(token) = &operation.input.token {
            self.decided.insert(token.clone(), answer.clone());
        }
        answer
    }

    fn decide(&mut self, Operation { verb, input, .. }: &Operation) -> Answer {
        match (verb, &self.object) {
            (Verb::List, object) => return (200, object.clone()),
            (Verb::Get | Verb::Head, Some(object)) => return (200, Some(object.clone())),
            (Verb::Get | Verb::Head, None) => return (404, None),
            (_, Some(_)) if input.if_none_match.is_some() => return (412, None),
            (_, None) if input.if_match.is_some() => return (404, None),
            (_, Some(object)) if input.if_match.as_ref().is_some_and(|wanted| wanted != "*" && wanted != object) => {
                return (412, None);
            }
            _ => {}
        }
        self.object.clone_from(&input.etag);
        (if *verb == Verb::Del { 204 } else { 200 }, input.etag.clone())
    }
}

fn recorded(operation: &Operation) -> Answer {
    let output = &operation.output;
    let listed = output.keys.iter().flatten().next().map(|(_, etag)| etag.clone());
    (output.status.expect("an answer has a status"), output.etag.clone().or(listed))
}

/// Whether the requests that are left can be executed in some order, each giving the answer that was recorded.
fn explains(store: &OneKey, left: &[&Operation]) -> bool {
    let Some(first_end) = left.iter().filter_map(|operation| operation.ended_ns).min() else { return true };
    left.iter().enumerate().filter(|(_, operation)| operation.began_ns <= first_end).any(|(index, operation)| {
        let mut store = store.clone();
        let answer = store.execute(operation);
        let rest: Vec<&Operation> = [&left[..index], &left[index + 1..]].concat();
        (operation.outcome == Outcome::Info || answer == recorded(operation)) && explains(&store, &rest)
    })
}

/// Changes an answer or a time, perhaps for the worse.
fn change(operations: &mut [Operation], rng: &mut StdRng) {
    let written: Vec<Input> = operations.iter().map(|operation| operation.input.clone()).collect();
    let index = rng.random_range(0..operations.len());
    let operation = &mut operations[index];
    let other = &written[rng.random_range(0..written.len())];
    match operation.verb {
        Verb::Get if operation.outcome == Outcome::Ok => {
            let output = &mut operation.output;
            (output.etag, output.size, output.sha) = (other.etag.clone(), other.size, other.sha.clone());
            output.status = Some(if other.etag.is_some() { 200 } else { 404 });
        }
        Verb::List => {
            let entry = other.etag.clone().map(|etag| (store::key_name(0), etag));
            operation.output.keys = Some(entry.into_iter().collect());
        }
        _ => {
            // It began earlier or later, and took as long.
            let shift = rng.random_range(0..2_000);
            let began = (operation.began_ns + shift).saturating_sub(1_000);
            operation.ended_ns = operation.ended_ns.map(|ended| began + (ended - operation.began_ns));
            operation.began_ns = began;
        }
    }
}

#[test]
fn a_search_over_all_orders_comes_to_the_same_verdict() {
    let (mut good, mut bad) = (0, 0);
    seed::each(HISTORIES, |seed| {
        let mut operations = store::run(seed, SHAPE);
        // A copy is two moments, of which this store knows one.
        operations.retain(|operation| operation.verb != Verb::Copy);
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..rng.random_range(0..6) {
            change(&mut operations, &mut rng);
        }
        let history = History::new(operations.clone()).unwrap_or_else(|flaw| panic!("{flaw}"));
        let report = check(&history, &unbounded());
        let asked: Vec<&Operation> = operations.iter().filter(|operation| operation.outcome != Outcome::Fail).collect();
        let explained = explains(&OneKey::default(), &asked);
        assert_eq!(report.violations.is_empty(), explained, "{}{report}", history.to_lines());
        *if explained { &mut good } else { &mut bad } += 1;
    });
    println!("{good} good and {bad} bad histories judged alike");
    if good + bad >= HISTORIES {
        assert!(good.min(bad) > HISTORIES / 5, "a mixture: {good} good, {bad} bad");
    }
}
