//! Runs a few simulated clusters under faults that are generated from seeds, and checks their invariants.
//!
//! The long run is `make sim`, which gives each seed its own process.

use plinth_sim::{Fault, Plan, Trace};
use plinth_tests::seed;
use std::process::Command;

/// Runs the plan of a seed; fails with what it broke.
fn run(seed: u64) -> Result<u64, String> {
    let run = Plan::draw(seed).run(Trace::default());
    match run.broken.first() {
        None => Ok(run.report.answered),
        Some(first) => Err(format!("seed {seed}: {first}")),
    }
}

#[test]
fn clusters_keep_their_promises_under_drawn_faults() {
    let mut answered = 0;
    seed::each(3, |seed| answered += run(seed).unwrap());
    assert!(answered > 200, "{answered} requests prove little");
}

#[test]
fn objects_move_to_a_cold_pool_under_drawn_faults() {
    seed::each(2, |seed| {
        let mut plan = Plan::draw(seed);
        plan.add_cold_pool();
        assert_eq!(plan.run(Trace::default()).broken, [""; 0], "seed {seed}");
    });
}

#[test]
fn writes_go_on_while_racks_flap_and_their_stripes_are_widened() {
    use plinth_env::RarePath;
    seed::each(1, |seed| {
        let mut plan = Plan::draw(seed);
        plan.add_racks();
        plan.add_splits();
        // Enough keys that some narrow stripes outlive the clients.
        plan.workload.clients = 4;
        plan.workload.keys = 120;
        plan.workload.pause_max = std::time::Duration::from_millis(500);
        assert_eq!(plan.run(Trace::default()).broken, [""; 0], "seed {seed}");
    });
    assert_ne!(RarePath::StripeNarrowed.visits(), 0);
    assert_ne!(RarePath::RowWidened.visits(), 0);
}

#[test]
fn shards_split_and_move_between_sets_under_drawn_faults() {
    seed::each(2, |seed| {
        let mut plan = Plan::draw(seed);
        plan.add_moves();
        plan.add_splits();
        assert_eq!(plan.run(Trace::default()).broken, [""; 0], "seed {seed}");
    });
}

#[test]
fn a_split_while_the_only_voters_clock_is_ahead_keeps_the_retention_of_deleted_data() {
    for seed in [591, 640] {
        let mut plan = Plan::draw(seed);
        plan.add_splits();
        let mut jumps = plan.events.iter().filter(|event| matches!(event.fault, Fault::ClockJump(_, 1..)));
        let meets =
            jumps.any(|jump| plan.splits.iter().any(|(at, _)| (jump.begins..jump.begins + jump.lasts).contains(at)));
        assert!(meets && plan.shape.metas == 1, "seed {seed} draws another plan now:\n{plan}");
        assert_eq!(plan.run(Trace::default()).broken, [""; 0], "seed {seed}");
    }
}

fn broken_under_moves_and_splits(seed: u64) -> Vec<String> {
    let mut plan = Plan::draw(seed);
    plan.add_moves();
    plan.add_splits();
    plan.run(Trace::default()).broken
}

/// In these runs a call is inside a replica at the moment that a move closes it.
#[test]
fn a_replica_that_is_dropped_during_a_call_logs_no_error() {
    for seed in [293, 406] {
        assert_eq!(broken_under_moves_and_splits(seed), [""; 0], "{seed}");
    }
}

/// In this run a voter's disk fails the write of a vote.
#[test]
fn a_replica_names_no_leader_for_which_its_vote_is_not_durable() {
    assert_eq!(broken_under_moves_and_splits(432), [""; 0]);
}

/// Runs the program; returns its exit code and all that it printed.
fn program(arguments: &str) -> (Option<i32>, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_plinth-sim")).args(arguments.split(' ')).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn arguments_that_would_prove_nothing_are_refused() {
    for (arguments, expected) in [
        ("swarm --seeds 0", "--seeds"),
        ("swarm --jobs 0", "--jobs"),
        ("swarm --hours 0", "--hours"),
        ("swarm --hours=-1", "--hours"),
        ("swarm --hours nan", "--hours"),
        ("swarm --hours 1e300", "--hours"),
        ("swarm --seeds 1 --results absent/results", "absent/results: "),
        ("run 1 --clients 0", "--clients"),
        ("run 1 --keys 0", "--keys"),
        ("run 1 --without 0,999", "--without 999: the plan of seed 1 has "),
    ] {
        let (code, text) = program(arguments);
        assert!(code == Some(2) && text.contains(expected), "{arguments}: {code:?} {text}");
        assert!(!text.contains("requests answered"), "{arguments} runs: {text}");
    }
}

#[test]
fn totals_are_kept_after_a_line_that_was_cut_short() {
    let folder = tempfile::tempdir().unwrap();
    let results = folder.path().join("results");
    std::fs::write(&results, b"\xff\n{\"storage_format\":").unwrap();
    let (code, text) = program(&format!("swarm --seeds 1 --results {}", results.display()));
    assert!(code == Some(0) && text.contains("all runs so far: 1 runs"), "{code:?}: {text}");
}
