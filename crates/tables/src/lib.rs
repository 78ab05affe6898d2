//! The documents of an Iceberg catalog, and every change of them, without I/O.
//!
//! An [`Index`] has the names of a warehouse. Each leads to a [`Location`], whose pointer names the current
//! [`Metadata`] of a table or a view. A [`Commit`] makes the next metadata from it. Tenants can write all these
//! documents, so none is trusted. `DESIGN.md` gives the reasons.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod commit;
mod creation;
mod error;
mod index;
pub mod json;
mod location;
mod metadata;
mod names;
mod requirements;
mod schema;
mod snapshots;
#[cfg(test)]
mod tests;
mod updates;

pub use commit::Commit;
pub use creation::create;
pub use error::{Error, Result};
pub use index::{Entry, INDEX_BYTES_MAX, INDEX_KEY, Index, NAMES_MAX, Properties};
pub use location::{Location, POINTER_BYTES_MAX, Pointer, uuid_of};
pub use metadata::{METADATA_BYTES_MAX, Metadata};
pub use names::{Kind, Name, Namespace};
