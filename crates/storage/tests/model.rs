//! Tests of the storage engine against a reference model, with random sequences of operations and crashes.

use crate::sim::model::{SEQUENCES, run_sequences};
use plinth_env::InjectedFault::{
    AckFragmentBeforeDurable, AckTombstoneBeforeDurable, CheckpointMarkLate, DropTombstoneEarly, IgnoreFrameChecksum,
};
use plinth_tests::{catches, seed};

/// Sequences within which an injected fault must show.
const SEQUENCES_WITH_FAULT: u32 = 2_000;

#[test]
fn random_sequences_agree_with_the_model() {
    let sequences = seed::sequences(SEQUENCES.into()) as u32;
    let coverage = run_sequences(sequences, seed::seed()).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{sequences} sequences: {coverage:?}");
    if sequences >= SEQUENCES {
        let taken = [
            coverage.checkpoints_loaded,
            coverage.tails_cut,
            coverage.fenced,
            coverage.segments_released,
            coverage.moved_bytes,
            coverage.moved_tombstones,
            coverage.corrupt,
            coverage.scrubbed,
            coverage.records_replayed,
        ];
        assert!(taken.iter().all(|&count| count > 50), "a path is hardly ever taken: {coverage:?}");
    }
}

#[test]
fn random_sequences_catch_injected_faults() {
    for fault in [
        IgnoreFrameChecksum,
        AckFragmentBeforeDurable,
        AckTombstoneBeforeDurable,
        DropTombstoneEarly,
        CheckpointMarkLate,
    ] {
        catches(fault, "random sequences of the storage engine", || run_sequences(SEQUENCES_WITH_FAULT, 1));
    }
}
