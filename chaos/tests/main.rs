//! The integration tests of the chaos tool, in one program.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod disk;
mod net;
mod tool;
