//! The simulator: whole clusters in one process, with the nodes' real code and a network whose faults the test
//! controls.
//!
//! [`Cluster::start`] founds a cluster on the real system: folders behind io_uring, RocksDB, real time. It proves that
//! the parts fit together, and other test suites build on it.
//!
//! [`World::start`] founds one on simulated machines: disks and files that crash, rows in memory, virtual time, and
//! seeded randomness. [`Plan`] generates a whole run with faults from a seed, and checks its invariants. The program
//! `plinth-sim` runs many plans, replays one, and shrinks a failing one; see docs/testing.md.
//!
//! Development only: nothing that ships depends on it.

mod bandwidth;
mod census;
mod cluster;
mod computer;
mod coverage;
mod disk;
mod executor;
mod fault;
mod follow;
mod invariant;
mod kms;
mod mailbox;
mod node;
pub mod processes;
mod recorder;
mod replica;
pub mod rotating;
mod rows;
mod run_log;
mod run_plan;
mod start;
mod subject;
mod transitions;
mod workload;
mod world;

pub use bandwidth::Line;
pub use cluster::{CLIENT_NODE, Cluster, SecondPool, Shape, Sizes};
pub use computer::Image;
pub use coverage::Coverage;
pub use disk::{Ailment, FOLDER, SimDisks, Speed};
pub use executor::Inline;
pub use fault::{Event, Fault, FaultKind};
pub use invariant::{explains, listening, take_logged_errors};
pub use kms::MemoryKms;
pub use recorder::content;
pub use run_log::Trace;
pub use run_plan::{Plan, RUN, Run};
pub use workload::Workload;
pub use world::setup::{LocalWork, Setup};
pub use world::{Weather, World, split_shard};
