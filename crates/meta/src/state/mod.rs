//! The replicated state machine: every voter of a group computes the same rows from the group's log.
//!
//! [`Machine::apply`] is a pure function of the log: no clock, no randomness, no map-iteration order. It turns one log
//! entry into one atomic batch of rows, which includes the applied position, so a crash never leaves half an entry.
//! [`Reader::query`] answers from a consistent view of the rows while later entries are being applied.
//!
//! Start at [`store`] for the key-value interface with its two implementations ([`MemoryStore`], [`RocksStore`];
//! [`Database`] is either), [`keys`] and [`rows`] for the encodings, then [`machine`]. Every mutation passes `decide`.
//! The command handlers of object shards are in `objects`, `versions`, `uploads`, `garbage`, `condemned`, `moves` and
//! `buckets`; those of the system group in `registry`, `directory`, `configuration`, `disk_history`, `leaving` and
//! `jobs`. `listing` and `query` read. [`placement`] plans placement groups, [`layout`] decides whether a new plan is
//! needed, [`replacement`] chooses successors for lost or leaving disks, and [`rebalance`] moves slots off disks that
//! have too many.

pub mod commands;
pub mod database;
pub mod exposure;
pub mod keys;
pub mod layout;
pub mod machine;
pub mod memory;
pub mod placement;
pub mod plans;
pub mod rebalance;
pub mod replacement;
pub mod rocks;
pub mod rows;
pub mod store;

mod admission;
mod append;
mod apply;
mod archive;
mod buckets;
mod certificates;
mod condemned;
mod configuration;
mod copies;
mod damage;
mod decide;
mod deduplication;
mod deletes;
mod destruction;
mod directory;
mod discards;
mod disk_history;
mod envelopes;
mod error;
mod expiry;
mod garbage;
mod grants;
mod history;
mod holder;
mod holders;
mod iam;
mod import;
mod jobs;
mod keks;
mod key_activity;
mod leaving;
mod listing;
mod locks;
mod map_changes;
mod moves;
mod multipart;
mod objects;
mod outbox;
mod paging;
mod past;
mod query;
pub(crate) mod quota_plan;
mod quotas;
pub(crate) mod rebuilt;
mod recovery;
mod registry;
mod repack;
mod repairs;
mod replicas;
mod reseal;
mod rewind;
mod row_check;
mod safe_point;
mod secrets;
mod shreds;
mod snapshots;
mod states;
mod transaction;
mod uploads;
mod version_listing;
mod versions;

#[cfg(test)]
mod tests;

pub use admission::{ENTRY_ROWS_MAX, check, row_operations};
pub use archive::is_backed_up;
pub(crate) use commands::grows;
pub use condemned::CONDEMNED_MS;
pub use database::{AppliedBatch, Database, Databases, MemoryDatabases, RocksDatabases, patiently};
pub use error::StateError;
pub use keks::why_not_to_grow;
pub use machine::{Applied, Background, Machine, Reader};
pub use memory::MemoryStore;
pub use rocks::{Fault, RocksMemory, RocksStore};
pub(crate) use row_check::check_row;
pub use rows::LogPosition;
pub(crate) use safe_point::KEPT_ROWS_MAX;
pub use store::{Batch, Cursor, Family, KeyRange, Store, View};
