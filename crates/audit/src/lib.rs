//! The audit trail: who has done what, as chained lines of JSON.
//!
//! An [`Entry`] says what has happened. A [`chain`] gives it a number in a stream, and a SHA-256 hash over the line and
//! the hash before it. Raft groups chain their records while they apply a command. Nodes write theirs to a [`Spool`] on
//! their own disk. Signed checkpoints state the head of a stream, and [`segment`]s are compressed runs of lines.
//!
//! [`verify`] names each record that was edited, dropped, reordered or cut off, and [`search`] filters lines. Neither
//! needs a cluster. A [`Tally`] keeps unknown senders from filling the trail.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod chain;
mod entry;
pub mod search;
pub mod segment;
mod spool;
mod tally;
pub mod verify;

pub use entry::{Entry, Outcome, RECORD_BYTES_MAX, TEXT_BYTES_MAX, shortened};
pub use spool::{Spool, SpoolState};
pub use tally::Tally;
