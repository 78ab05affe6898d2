//! The integration tests of the jobs, in one program.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod census;
mod census_parts;
#[path = "../../client/tests/fakes/mod.rs"]
mod fakes;
mod maintenance;
mod repair;
mod runner;
mod spread;
