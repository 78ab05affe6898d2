//! Runs faults against real Plinth clusters under load, and judges what clients saw.
//!
//! - `command` is the command line, which makes a `series` of runs. `conduct` takes one from the safety rules (`safety`) to
//!   its `report`. `bugs` tests the scenarios themselves.
//! - A `scenario` is a function of a `run`. It requests each `fault` from a `driver`.
//! - The driver `local` makes its clusters of [`net`] and [`disk`], which go away again by [`footprint`].
//! - The `workload` records a history, which `plinth-history` judges. `census` counts what the disks hold.
//!
//! `docs/chaos.md` is the user's page, and `DESIGN.md` next to this crate has the reasons.

// This crate is the outside world of a cluster: clocks, threads, files and sockets are its subject, and nothing
// simulates it.
#![allow(clippy::disallowed_methods)]

mod body;
mod bugs;
pub mod child;
mod clock;
mod cluster;
mod command;
pub mod disk;
mod driver;
mod error;
mod fault;
mod figures;
pub mod footprint;
mod http;
mod kernel;
pub mod net;
mod report;
mod run;
mod s3;
mod scenario;
mod workload;

pub use command::main;
