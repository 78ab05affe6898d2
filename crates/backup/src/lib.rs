//! Backup and restore. A backup agent, a separate machine with its own credential and key, pulls a cluster's metadata
//! rows, their changes and its stripes into a repository. A restore brings back the state of any second that the
//! backups cover.
//!
//! [`contents`] defines the records of a backup, [`pull`] makes a backup, and [`repository`] stores backups.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod contents;
pub mod coverage;
pub mod drill;
pub mod pull;
mod referenced;
pub mod replay;
pub mod repository;
pub mod restore;
mod restore_error;
pub mod routine;
pub mod schedule;
pub mod seals;
