//! The operators' view of buckets, their snapshots and their quotas, and the operations on them.

pub mod answers;
pub(crate) mod forgotten;
pub(crate) mod list;
pub(crate) mod quotas;
pub mod requests;
pub(crate) mod single;
pub(crate) mod snapshots;

pub use snapshots::moment_of;
