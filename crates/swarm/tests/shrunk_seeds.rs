//! The runs that have found faults. They must pass now.

use std::process::Command;

fn passes(run: &str) {
    let output = Command::new(env!("CARGO_BIN_EXE_plinth-swarm")).arg("run").args(run.split(' ')).output();
    let output = output.expect("the program starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn an_access_key_works_that_is_created_while_the_leader_starts() {
    passes("1 --off=narrow-stripes,key-rotation,erasures --without=1,2,3,4 --no-clients");
}

#[test]
fn stop_check_does_not_promise_writes_that_have_stopped_already() {
    passes("29");
}

#[test]
fn a_census_frees_the_stripes_of_a_pack_whose_write_has_failed() {
    passes("1053");
}

#[test]
fn a_key_rotation_gets_past_an_upload_that_is_completed_meanwhile() {
    passes("2017");
}
