//! The operators' API: everything that an operator can ask of a cluster, as typed operations.
//!
//! An operation is a request type and an answer type. The table in [`operations`] pairs them, and names the function that
//! does the work. That function reaches the cluster through an [`operator::Operator`], and returns a [`report::Report`]: the
//! answer, the same as text for people, and an exit code. The command line parses requests and prints reports. The console
//! builds the same requests from HTTP. The JSON Schema of all answers is generated from their types.
//!
//! Each feature has a folder with its `requests`, its `answers` and its functions. Nodes do not import this crate.
//! The verdict, the errors and all else that they share with it are in [`plinth_diagnostics`].

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod backup;
pub mod bucket;
pub mod cluster;
pub mod columns;
pub mod events;
pub mod explain;
pub mod gc;
pub mod health;
pub mod iam;
pub mod inspection;
pub mod jobs;
pub mod keys;
pub mod operations;
pub mod operator;
pub mod reason;
pub mod repair;
pub mod replication;
pub mod report;
pub mod security;
pub mod sharing;
pub mod site;
#[cfg(test)]
mod tests;
