//! The integration tests of the client, in one program.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod fakes;
mod faults;
mod namespace;
mod objects;
mod reading_once;
mod sealing;
mod slow_disks;
