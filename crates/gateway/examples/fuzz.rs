//! Runs the target that `PLINTH_FUZZ` names under libFuzzer, with a corpus in the present folder (`tests/fuzz/run`).

#![no_main]
#![allow(clippy::disallowed_methods)]

use plinth_gateway::fuzz::{TARGETS, Target};
use std::sync::LazyLock;

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let wanted = std::env::var("PLINTH_FUZZ").unwrap_or_default();
    TARGETS.iter().find(|(name, ..)| *name == wanted).expect("PLINTH_FUZZ names a target")
});

libfuzzer_sys::fuzz_target!(
    init: for (number, sample) in TARGET.2.iter().enumerate() {
        std::fs::write(format!("sample-{number}"), sample).expect("the corpus can be written");
    },
    |data: &[u8]| {
        TARGET.1(data);
    }
);
