//! The operators' view of bucket replication, and the operations on it.

pub mod answers;
pub(crate) mod control;
pub mod requests;
pub(crate) mod senders;
mod tables;
