//! The integration tests of the wire and row formats, in one program.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod format;
mod fuzz;
#[path = "../../../tests/format/golden.rs"]
mod golden;
#[path = "../../../tests/format/mutate.rs"]
mod mutate;
mod samples;
