//! The records that a cluster and its backup agents exchange.

pub mod archive;
pub mod restored_ids;
