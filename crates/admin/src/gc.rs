//! The operators' view of garbage collection, and the operations on it.

pub mod answers;
pub(crate) mod condemned;
pub mod requests;
pub(crate) mod status;
