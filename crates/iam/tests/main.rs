//! The integration tests of IAM, in one program.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod api;
mod policies;
