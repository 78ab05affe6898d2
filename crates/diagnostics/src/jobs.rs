//! The reasons why background jobs wait.

pub mod waits;
