//! The integration tests of the journal, in one program.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod crash_states;
mod faults;
mod format;
mod fuzz;
#[path = "../../../tests/format/golden.rs"]
mod golden;
mod harness;
mod model;
#[path = "../../../tests/format/mutate.rs"]
mod mutate;
mod rot;
mod stop_table;
mod uring;
