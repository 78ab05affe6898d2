//! Backups: another trust domain pulls rows, their changes and stripes into a repository, and restores them to any second.
//!
//! [`contents`] says what a backup consists of, [`pull`] makes one, and [`repository`] keeps backups.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod contents;
pub mod drill;
mod named;
pub mod pull;
pub mod replay;
pub mod repository;
pub mod restore;
mod restore_error;
pub mod seals;
