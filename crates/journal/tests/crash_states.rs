//! Tests of the journal's recovery from every crash state of a run: each moment between two I/Os, with every subset of
//! the unflushed writes, and the newest surviving write torn.

use crate::harness;
use plinth_env::InjectedFault::{ReportBeforeDurable, SkipSync, TrustUnsyncedSuperblock, TrustUnsyncedTail};
use plinth_tests::{catches, seed};

/// States of an ordinary run.
const STATES: u64 = 8000;
/// States within which an injected fault must show; most do in the first run.
const STATES_WITH_FAULT: u64 = 100_000;

#[test]
fn every_crash_state_of_appends_recovers() {
    let total = seed::sequences(STATES);
    let runs = harness::enumerate_states(total, seed::seed()).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{total} crash states of {runs} runs");
}

#[test]
fn crash_states_catch_injected_faults() {
    for fault in [SkipSync, ReportBeforeDurable, TrustUnsyncedTail, TrustUnsyncedSuperblock] {
        catches(fault, "crash states of the journal", || harness::enumerate_states(STATES_WITH_FAULT, 1));
    }
}
