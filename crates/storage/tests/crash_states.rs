//! Tests of the storage engine's recovery from crashes during puts, deletes, checkpoints and compaction.

use crate::sim::crash_states::enumerate;
use plinth_env::InjectedFault::{AckFragmentBeforeDurable, AckTombstoneBeforeDurable, CheckpointMarkLate};
use plinth_tests::{catches, seed};
use plinth_wire::storage::DeviceClass::{Hdd, Nvme};

/// Crash states of one scenario in an ordinary run.
const STATES: u64 = 1_500;
/// Scenarios, each with a disk and a seed of its own.
const SCENARIOS: u64 = 3;

#[test]
fn every_crash_state_recovers() {
    let (first, states) = (seed::seed(), seed::sequences(STATES) as usize);
    let mut checked = 0;
    for scenario in 0..SCENARIOS {
        checked += enumerate(first.wrapping_add(scenario), Nvme, states).unwrap_or_else(|failure| panic!("{failure}"));
    }
    println!("{checked} crash states");
    assert!(checked >= states.min(1_000) * SCENARIOS as usize, "only {checked} crash states were reached");
}

/// Runs make fewer and larger writes, and so fewer states.
#[test]
fn every_crash_state_of_a_rotating_disk_recovers() {
    let states = seed::sequences(STATES) as usize;
    let checked = enumerate(seed::seed(), Hdd, states).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(checked >= states.min(400), "only {checked} crash states were reached");
}

#[test]
fn crash_states_catch_injected_faults() {
    for fault in [AckFragmentBeforeDurable, AckTombstoneBeforeDurable, CheckpointMarkLate] {
        catches(fault, "crash states of the storage engine", || enumerate(1, Nvme, STATES as usize));
    }
}
