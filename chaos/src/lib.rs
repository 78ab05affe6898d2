//! Runs faults against real Plinth clusters under load, and judges what clients saw.

// This crate is the outside world of a cluster: clocks, threads, files and sockets are its subject, and nothing
// simulates it.
#![allow(clippy::disallowed_methods)]

pub mod child;
pub mod disk;
pub mod footprint;
mod kernel;
pub mod net;
