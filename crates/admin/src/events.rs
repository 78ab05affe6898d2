//! The operators' view of bucket notifications, and the operations on them.

pub mod answers;
pub(crate) mod queues;
pub mod requests;
