//! The records and messages that Plinth processes must agree on, byte for byte.
//!
//! The crate defines the data that crosses a process boundary or outlives a process: the cluster map, rows, commands,
//! requests and replies. It does no I/O. Changing a record here changes a format. The encoding, the ids and the records
//! of the data path come from [`plinth_wire`], and are re-exported here.
//!
//! Start at [`wire`] for the encoding of records, then [`object`] and [`meta`] for the namespace, and [`cluster::map`]
//! for the cluster. Each other module has the records of one feature.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod access;
pub mod audit;
pub mod backup;
pub mod bucket;
pub mod cluster;
mod command;
pub mod events;
#[doc(hidden)]
pub mod fuzz;
mod gc;
mod hidden;
pub mod iam;
mod jobs;
pub mod keys;
pub mod meta;
pub mod object;
pub mod packs;
pub mod repair;
pub mod replication;
pub mod sharing;
pub mod site;
pub mod text;
pub mod timers;
pub mod usage;

pub use hidden::Hidden;
pub use plinth_wire::ids::*;
pub use plinth_wire::rpc::{Failure, FailureCause, FailureKind, Method, Role};
pub use plinth_wire::{choice, frame, ids, numbered, record, rpc, storage, stripe, wire};
