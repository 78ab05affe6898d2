//! The operators' view of a running cluster's traffic, log lines and machines.

pub mod answers;
pub mod doctor;
pub(crate) mod exports;
pub mod findings;
pub mod lines;
pub(crate) mod metrics;
pub mod questions;
pub mod requests;
pub(crate) mod top;
