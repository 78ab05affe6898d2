//! Runs the target that `PLINTH_FUZZ` names under libFuzzer, with a corpus in the present folder (`tests/fuzz/run`).

#![no_main]
#![allow(clippy::disallowed_methods)]

use plinth_gateway::fuzz::TARGETS;
use std::sync::LazyLock;

/// A target's function, and its samples. `tests/fuzz/run` adds those that are golden files.
type Chosen = (fn(&[u8]) -> bool, Vec<Vec<u8>>);

static TARGET: LazyLock<Chosen> = LazyLock::new(|| match &*std::env::var("PLINTH_FUZZ").unwrap_or_default() {
    "table" => (plinth_tables::fuzz::metadata, plinth_tables::fuzz::metadata_samples()),
    "avro" => (plinth_tables::fuzz::avro, plinth_tables::fuzz::avro_samples()),
    "journal" => (plinth_journal::disk::fuzz::block, Vec::new()),
    "fragment" => (plinth_protocol::fuzz::fragment, Vec::new()),
    wanted => {
        let (_, target, samples) =
            TARGETS.iter().find(|(name, ..)| *name == wanted).expect("PLINTH_FUZZ names a target");
        (*target, samples.iter().map(|text| text.as_bytes().to_vec()).collect())
    }
});

libfuzzer_sys::fuzz_target!(
    init: for (number, sample) in TARGET.1.iter().enumerate() {
        std::fs::write(format!("sample-{number}"), sample).expect("the corpus can be written");
    },
    |data: &[u8]| {
        TARGET.0(data);
    }
);
