//! The replicated state machine: every voter of a group computes the same rows from the group's log.
//!
//! [`Machine::apply`] is a pure function of the log: no clock, no randomness, no map-iteration order. It turns one log
//! entry into one atomic batch of rows, which includes the applied position, so a crash never leaves half an entry.
//! [`Reader::query`] answers from a consistent view of the rows while later entries are being applied.
//!
//! Start at [`store`] for the key-value interface and the encodings of keys and rows, then [`machine`], which checks and
//! applies commands and answers queries. Each other module has the rules of one feature; [`cluster`] also has the
//! planners of placement groups.
//!
//! Rows are kept in memory ([`MemoryStore`]) or, with the feature `rocksdb`, in RocksDB. Without that feature the rules
//! are compiled and tested without RocksDB.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod access;
pub mod audit;
mod backup;
pub mod bucket;
pub mod cluster;
#[cfg(test)]
mod fuzz;
mod gc;
#[cfg(test)]
mod golden;
mod keys;
pub mod machine;
mod object;
mod packs;
mod ranges;
pub mod repair;
mod replication;
pub mod store;
mod usage;

mod census;
mod events;
mod iam;
mod jobs;
mod sharing;
mod site;

#[cfg(test)]
mod tests;

pub use gc::condemned::CONDEMNED_MS;
pub use gc::safe_point::KEPT_ROWS_MAX;
pub use keys::keks::why_not_to_grow;
pub use machine::commands::grows;
pub use machine::validation::{ENTRY_ROWS_MAX, check, row_operations};
pub use machine::{Applied, Background, Machine, Reader, ShardPart};
pub use ranges::own_rows::{OwnRows, confine};
#[cfg(feature = "rocksdb")]
pub use store::database::{AppliedBatch, Database, Databases, MemoryDatabases, RocksDatabases, patiently};
pub use store::error::StateError;
pub use store::kinds::{check_row, is_backed_up};
pub use store::memory::MemoryStore;
#[cfg(feature = "rocksdb")]
pub use store::rocks::{Fault, RocksMemory, RocksStore};
pub use store::rows::LogPosition;
pub use store::{Batch, Cursor, Family, KeyRange, Store, View};
