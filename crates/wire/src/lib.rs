//! The wire encoding, and the records of the data path: ids, calls between nodes, stripes, frames and disk requests.
//!
//! The journal, the transport and the storage engine need only this crate, so a new metadata command rebuilds none of
//! them. All other records are in `plinth_protocol`, which re-exports these modules. The crate does no I/O. Changing a
//! record here changes a format.
//!
//! Start at [`wire`] for the encoding of records, then [`ids`], [`stripe`] and [`frame`].

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod envelope;
pub mod frame;
pub mod ids;
mod rights;
pub mod rpc;
pub mod storage;
pub mod stripe;
pub mod wire;

pub use ids::*;
pub use rpc::{Failure, FailureCause, FailureKind, Method, Role};
