//! The state of garbage collection.

pub mod garbage;
