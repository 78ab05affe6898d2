//! The operators' view of garbage collection, and the operations on it.

pub mod answers;
pub(crate) mod condemned;
pub mod garbage;
pub mod requests;
pub(crate) mod status;
