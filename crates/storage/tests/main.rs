//! The integration tests of the storage node, in one program.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod crash_states;
mod engine;
mod first_fill;
mod format;
#[path = "../../../tests/format/golden.rs"]
mod golden;
mod model;
mod open_files;
mod real_disk;
mod scrub;
mod sim;
