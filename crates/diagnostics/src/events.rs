//! The state of bucket notifications.

pub mod backlog;
