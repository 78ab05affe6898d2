//! The documents of an Iceberg catalog, and every change of them, without I/O.
//!
//! An [`Index`] has the names of a warehouse. Each leads to a [`Location`], whose pointer names the current
//! [`Metadata`] of a table or a view. A [`Commit`] makes the next metadata from it. Tenants can write all these
//! documents, so none is trusted. [`References`] finds the files that a table uses. `DESIGN.md` gives the reasons.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod avro;
mod commit;
mod creation;
mod error;
mod expiry;
mod folder;
pub mod fuzz;
mod index;
pub mod json;
mod location;
mod metadata;
mod names;
mod references;
mod requirements;
mod schema;
mod snapshots;
#[cfg(test)]
mod tests;
mod times;
mod updates;

pub use avro::{AVRO_BYTES_MAX, NamedFile, named_files};
pub use commit::{Commit, Committed};
pub use creation::create;
pub use error::{Error, Result};
pub use expiry::{EXPIRE_ACTION, Expiry};
pub use folder::{FolderAges, TABLE_FOLDERS};
pub use index::{Entry, INDEX_BYTES_MAX, INDEX_KEY, Index, LOCATION_PROPERTY, NAMES_MAX, Properties};
pub use location::{Location, POINTER_BYTES_MAX, POINTER_PATH, Pointer, folders_above, uuid_of};
pub use metadata::{METADATA_BYTES_MAX, Metadata, unpacked};
pub use names::{Kind, Name, Namespace};
pub use references::{FILES_MAX, References, Wanted};
pub use times::REPAIR_TIMES_ACTION;
