//! The records and messages that Plinth processes must agree on, byte for byte.
//!
//! The crate defines the data that crosses a process boundary or outlives a process: ids, the cluster map, stripe
//! references, the frame layout of a fragment, requests and replies. It does no I/O. Changing a record here changes a
//! format.
//!
//! Start at [`wire`] for the encoding of records, then [`ids`], [`stripe`] and [`frame`] for the data path, [`object`]
//! and [`meta`] for the namespace, [`map`] for the cluster.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod admission;
pub mod archive;
pub mod bucket;
pub mod checksum;
mod command;
pub mod damage;
pub mod destruction;
pub mod encryption;
pub mod events;
mod filter_form;
pub mod frame;
#[doc(hidden)]
pub mod fuzz;
mod garbage;
mod hidden;
pub mod iam;
pub mod ids;
pub mod inspection;
pub mod inventory;
mod job;
mod joining;
pub mod key_activity;
pub mod lifecycle;
pub mod lock;
pub mod logging;
pub mod map;
pub mod map_changes;
pub mod meta;
mod node_report;
pub mod object;
pub mod quota;
pub mod repair;
pub mod replication;
mod replication_choice;
pub mod reseal;
mod rights;
pub mod rotation;
pub mod rpc;
pub mod scrub;
pub mod secrets;
pub mod snapshot;
pub mod storage;
pub mod stripe;
pub mod text;
pub mod versions;
pub mod wire;

pub use hidden::Hidden;
pub use ids::*;
pub use rpc::{Failure, FailureKind, Method, Role};
