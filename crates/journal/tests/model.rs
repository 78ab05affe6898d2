//! Tests random sequences of appends, crashes and recoveries against a model of the acknowledged writes.

use crate::harness;
use plinth_env::InjectedFault::{
    AcceptStaleRecord, IgnoreRecordChecksum, ReportBeforeDurable, SkipSync, TrustUnsyncedHeads, TrustUnsyncedTail,
};
use plinth_tests::{catches, seed};

/// Sequences of about 55 steps in an ordinary run.
const SEQUENCES: u64 = 2500;
/// Sequences within which an injected fault must show.
const SEQUENCES_WITH_FAULT: u32 = 600;

#[test]
fn random_sequences_keep_every_promise() {
    let cases = seed::sequences(SEQUENCES);
    let counts = harness::run_sequences(cases as u32, seed::seed()).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{cases} sequences: {counts:?}");
    // Paths that must have been walked, or the run proves little.
    for path in ["append", "busy", "full", "read", "released", "fenced", "crash in mount", "kill", "cut", "recovery"] {
        assert!(counts.contains_key(path), "never reached: {path}");
    }
}

#[test]
fn random_sequences_catch_injected_faults() {
    // The same seed at each run: whether so few sequences show a fault is a matter of chance.
    let run = || harness::run_sequences(SEQUENCES_WITH_FAULT, 1);
    for fault in
        [SkipSync, IgnoreRecordChecksum, ReportBeforeDurable, AcceptStaleRecord, TrustUnsyncedTail, TrustUnsyncedHeads]
    {
        catches(fault, "random sequences of the journal", run);
    }
}
