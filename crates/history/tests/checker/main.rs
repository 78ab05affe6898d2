//! Tests of the history checker: it accepts the histories of a correct store, finds and names every injected fault, and
//! agrees with a second implementation.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod brute_force;
mod format;
mod injected;
mod minimal;
mod program;
mod store;

use plinth_history::{Bounds, History, Verb, Verdict, check};
use plinth_tests::seed;
use store::Shape;

/// Histories of a correct store that must be accepted.
const GOOD: u64 = 10_000;

/// Bounds under which short histories are meaningful.
fn unbounded() -> Bounds {
    Bounds { answered_min: 0, ..Bounds::default() }
}

#[test]
fn histories_of_a_correct_store_pass() {
    let mut operations = 0;
    seed::each(GOOD, |seed| {
        // From no contention to all clients on one key, and from certainty to every second answer lost.
        let shape = Shape {
            clients: 1 + (seed % 7) as u32,
            keys: 1 + (seed / 7 % 6) as usize,
            requests: 60,
            unanswered_percent: [0, 2, 10, 50][(seed % 4) as usize],
            lists: true,
        };
        let history = History::new(store::run(seed, shape)).unwrap_or_else(|flaw| panic!("{flaw}"));
        let report = check(&history, &unbounded());
        assert_eq!(report.verdict, Verdict::Pass, "{}{report}", history.to_lines());
        operations += history.operations().len();
    });
    println!("{operations} operations in good histories");
}

#[test]
fn a_long_history_of_one_contended_key_is_decided() {
    let shape = Shape { clients: 10, keys: 1, requests: 5_000, unanswered_percent: 1, lists: false };
    let history = History::new(store::run(seed::seed(), shape)).unwrap();
    assert_eq!(check(&history, &Bounds::default()).verdict, Verdict::Pass);
}

#[test]
fn the_explanation_is_short_where_the_history_is_long() {
    let shape = Shape { clients: 5, keys: 1, requests: 2_000, unanswered_percent: 1, lists: false };
    let mut operations = store::run(seed::seed(), shape);
    let early = operations.iter().find(|operation| operation.verb == Verb::Get && operation.output.size.is_some());
    let early = early.unwrap().output.clone();
    operations.last_mut().unwrap().output = early;
    let report = check(&History::new(operations).unwrap(), &Bounds::default());
    assert_eq!(report.verdict, Verdict::Broken);
    assert!(report.violations[0].evidence.len() <= 4, "{report}");
}

/// The number of cases alone bounded neither time nor memory: a case costs more, the more steps are open in it.
#[test]
fn many_requests_at_one_time_do_not_make_the_search_endless() {
    let line = |began: u64, ended: &str, rest: String| {
        format!(r#"{{"t0":{began},"t1":{ended},"p":0,"b":"b","k":"k",{rest}}}"#)
    };
    let mut lines = vec![r#"{"format":"plinth-history","version":1}"#.to_string()];
    for number in 0..300 {
        let object = format!(r#""etag":"e{number}","size":1,"sha":"s""#);
        lines.push(line(number, "null", format!(r#""op":"put","in":{{{object}}},"res":"info""#)));
        lines.push(line(300, "900", format!(r#""op":"get","out":{{"status":200,{object}}},"res":"ok""#)));
    }
    let history = History::read(lines.join("\n").as_bytes()).unwrap();
    let report = check(&history, &Bounds { cases_max: 100_000, answered_min: 0, start_ns: None });
    assert_ne!(report.verdict, Verdict::Broken, "{report}");
}

#[test]
fn a_search_that_grows_too_large_is_given_up() {
    let shape = Shape { clients: 10, keys: 1, requests: 200, unanswered_percent: 10, lists: false };
    let history = History::new(store::run(seed::seed(), shape)).unwrap();
    let report = check(&history, &Bounds { cases_max: 100, answered_min: 0, start_ns: None });
    assert_eq!(report.verdict, Verdict::Unknown, "{report}");
    assert!(report.doubts[0].contains("no order found among 100 cases"), "{report}");
}
