//! The audit trail for operators: its state, searches, verification and export.
//!
//! The command does the work itself, on segments and pages that the nodes hand out as they are stored. So a node can't
//! make a verification pass, and a search costs the cluster only the reading.

pub mod answers;
pub mod control;
pub mod export;
pub(crate) mod forecast;
mod reader;
pub mod requests;
pub mod search;
pub mod verify;
