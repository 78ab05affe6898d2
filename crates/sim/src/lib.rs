//! Whole clusters in one process: the nodes' own code, and a network whose faults are set by the test.
//!
//! [`Cluster::start`] founds a cluster on the system: folders behind io_uring, RocksDB, real time. It proves that the
//! parts fit together, and other suites stand on it.
//!
//! [`World::start`] founds one on simulated machines: disks and files that crash, rows in memory, virtual time, and
//! chance that a seed decides. [`Plan`] draws whole runs from a seed, with faults, and judges them. The program
//! `plinth-sim` runs many of them, replays one, and makes a failing one smaller: docs/testing.md.
//!
//! Development only: nothing that ships depends on it.

mod census;
mod cluster;
mod coverage;
mod disk;
mod executor;
mod fault;
mod follow;
mod invariant;
mod kms;
mod line;
mod machine;
mod mailbox;
mod node;
mod plan;
mod recorder;
mod replica;
mod rows;
mod subject;
mod trace;
mod workload;
mod world;

pub use cluster::{Cluster, Shape};
pub use coverage::Coverage;
pub use disk::{Ailment, SimDisks, Speed};
pub use executor::Inline;
pub use fault::{Event, Fault, FaultKind};
pub use kms::MemoryKms;
pub use line::Line;
pub use plan::{Plan, RUN, Run};
pub use trace::Trace;
pub use workload::Workload;
pub use world::{Weather, World};
