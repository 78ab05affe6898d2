//! The records that a cluster and its backup agents exchange.

pub mod archive;
pub mod backlog;
mod handover;
pub mod joint;
pub mod restored_ids;
pub mod span;
