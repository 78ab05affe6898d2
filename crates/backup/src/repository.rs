//! The backup repository: encrypted and signed backups on an untrusted target, which is a folder or an S3 bucket.
//!
//! | files | content | module |
//! | --- | --- | --- |
//! | `chain/NUMBER` | signed links, which say what backups there are | `chain` |
//! | `manifests/NUMBER-RANDOM` | one for each backup: its Merkle root, its contents, and which blobs are its own | `manifest` |
//! | `packs/RANDOM` | sealed blobs with their index | `pack` |
//! | `keks/SCOPE-VERSION-RANDOM` | one sealed KEK version each | `keks` |
//! | `reserve/BYTES` | zeros, which a prune removes when the file system is full; only in a folder | `prune` |
//!
//! No file is ever changed. Every change of the repository is the creation of the chain's next link, which only one process
//! can win. [`Repository::writer`] makes a backup, [`Repository::reader`] reads one. DESIGN.md has the arguments.

mod blob_table;
mod bucket;
mod chain;
mod copy;
mod error;
mod folder;
mod handle;
mod keks;
mod kept_listing;
mod key_set;
mod keys;
mod limits;
mod locks;
mod manifest;
mod memory;
mod pack;
mod prune;
mod prune_link;
mod reader;
mod retention;
mod signed;
mod spill;
mod target;
mod verify;
mod writer;

pub use bucket::Bucket;
pub use chain::{BackupId, State, Successor, Summary, calendar_of};
pub use copy::Copied;
pub use error::{Damage, Problem, RepositoryError};
pub use folder::Folder;
pub use handle::{Options, Repository};
pub use keks::{Forgotten, KekOwner};
pub(crate) use key_set::KeySet;
pub use keys::{PublicKey, from_hex, recipient_of};
pub use limits::{
    Fullness, Limit, Limits, MANIFEST_BYTES_MAX, PACK_BYTES_DEFAULT, PACK_BYTES_MAX, PACKS_MAX, Room, Space,
};
pub use manifest::Manifest;
pub use memory::Memory;
pub use prune::Pruned;
pub use reader::Reader;
pub use retention::Keep;
pub use target::{Removal, Stored, Target};
pub use verify::{Verified, verify_signatures};
pub use writer::{Writer, Written};

#[cfg(test)]
mod tests;
