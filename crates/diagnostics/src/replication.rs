//! The state of bucket replication.

pub mod backlog;
