//! Runs a test in a separate process, for tests that change or measure process-wide state.

// For tests: it starts the test program again.
#![allow(clippy::disallowed_methods)]

use std::process::Command;

const IS_OWN: &str = "PLINTH_OWN_PROCESS";

/// Runs `body` in a new process, in which the calling test is the only one.
///
/// # Panics
/// If the test fails there.
pub fn in_own_process(body: impl FnOnce()) {
    if std::env::var_os(IS_OWN).is_some() {
        return body();
    }
    // The test harness names each thread after its test.
    let test = std::thread::current().name().expect("a test's thread has a name").to_owned();
    let program = std::env::current_exe().expect("the test program has a path");
    let ended = Command::new(program).args(["--exact", &test]).env(IS_OWN, "1").output().expect("the program starts");
    let printed = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
    assert!(ended.status.success() && printed.contains(" 1 passed"), "{}\n{printed}", ended.status);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_in_the_other_process_fails_the_test() {
        let failure = std::panic::catch_unwind(|| in_own_process(|| std::process::exit(7))).unwrap_err();
        assert!(failure.downcast_ref::<String>().unwrap().contains("exit status: 7"));
    }
}
