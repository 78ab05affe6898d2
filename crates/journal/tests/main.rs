//! The integration tests of the journal, in one program.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod crash_states;
mod faults;
mod format;
#[path = "../../../tests/format/golden.rs"]
mod golden;
mod harness;
mod model;
mod rot;
mod stop_table;
mod uring;
