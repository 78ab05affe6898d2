//! `plinth-swarm`: runs simulated clusters with a few features each, replays one by its seed, and makes a failing run smaller.
//!
//! | exit code | meaning |
//! | --- | --- |
//! | 0 | every promise was kept, apart from known failures |
//! | 1 | a promise is broken |
//! | 2 | too little was reached to prove anything: counts as a failure |

// A program for development: it starts itself.
#![allow(clippy::disallowed_methods)]

mod command;
#[path = "../../sim/src/command/entropy.rs"]
mod entropy;

use clap::Parser;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    command::Arguments::parse().run()
}
