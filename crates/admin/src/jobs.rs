//! The operators' view of background jobs, and the operations on them.

pub mod answers;
pub(crate) mod control;
pub mod requests;
pub(crate) mod waiting;
