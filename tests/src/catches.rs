//! Test support that checks that a test suite can fail: with an injected fault, it must.

// For tests: it takes the time, and writes what was caught where `make test` says.
#![allow(clippy::disallowed_methods)]

use plinth_env::InjectedFault;
use std::fmt::Display;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

/// Names the file to which each caught fault is added, for the table that `make test` prints.
const TABLE: &str = "PLINTH_CAUGHT";

/// Runs a suite with a fault of ours. The suite has a bound of its own on what it tries.
///
/// # Panics
/// If the suite passes.
pub fn catches<T, E: Display>(fault: InjectedFault, suite: &str, run: impl FnOnce() -> Result<T, E>) {
    let began = Instant::now();
    let caught = match fault.inject(|| catch_unwind(AssertUnwindSafe(run))) {
        Ok(Ok(_)) => panic!("{suite} did not notice {fault:?}: {}", fault.sentence()),
        Ok(Err(failure)) => failure.to_string(),
        Err(panic) => panic.downcast_ref::<String>().cloned().unwrap_or_else(|| "a panic".to_string()),
    };
    let seconds = began.elapsed().as_secs_f64();
    let why = caught.lines().next().unwrap_or_default();
    println!("{fault:?}: caught by {suite} after {seconds:.1} s: {why}");
    note_caught(fault, suite, seconds);
}

/// Adds a row to the table of caught faults, where there is to be one.
pub fn note_caught(fault: InjectedFault, suite: &str, seconds: f64) {
    if let Ok(path) = std::env::var(TABLE) {
        let mut table =
            std::fs::File::options().create(true).append(true).open(&path).expect("the table can be written");
        // In one piece: tests of other processes write too.
        let row = format!("{fault:?}\t{suite}\t{seconds:.1}\t{}\n", fault.sentence());
        table.write_all(row.as_bytes()).expect("the table takes a row");
    }
}
