//! The storage node: stores erasure-coded fragments on local disks.
//!
//! A fragment arrives whole, as frames that each carry a checksum and an identity. The [`Engine`] of its disk verifies
//! the frames, appends them to the disk's journal as one record, and answers when the record is durable. A compact
//! index in RAM locates each fragment; deletes are tombstone records; mostly dead segments are compacted. A fragment
//! that fails a check is quarantined: it is kept, but never returned. The node never decides by itself to delete a
//! fragment.
//!
//! [`StorageNode`] is the entry point: it runs one thread and one io_uring per disk and routes requests to them. The
//! engine itself does no I/O and takes time as an argument, so that tests and the simulator drive the same code on a
//! simulated disk. DESIGN.md has invariants, formats and the crash argument.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

// The unit tests take in the harness of the integration tests, which knows the crate by its name.
#[cfg(test)]
extern crate self as plinth_storage;

mod admission;
pub mod checkpoint;
mod dead;
mod engine;
mod error;
mod index;
mod node;
mod queue;
mod space;
mod stats;
pub mod tombstone;

pub use admission::FRAGMENT_BYTES_MAX;
pub use dead::DeadRecord;
pub use engine::{
    Answer, Command, DiskCheck, DiskPart, DiskProblem, Engine, EngineOptions, Opened, PROBLEMS_TOLD_MAX,
    RecoveryReport, Request, Responder, ScannedDisk, check_disk, scan_disk,
};
pub use error::StorageError;
pub use index::{IndexEntry, Place, SEGMENT_BYTES_MAX};
pub use node::{
    BYTES_IN_FLIGHT_MAX, BYTES_IN_FLIGHT_ROTATING, DiskConfig, DiskMetrics, FormatConfig, OpenedDisk, StorageConfig,
    StorageNode, bytes_in_flight_for, format_disk,
};
pub use stats::{DiskStats, DiskStatsSnapshot, HistogramSnapshot};
