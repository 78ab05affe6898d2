//! The integration tests of the transport, in one program.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod bare;
mod calls;
mod certificates;
mod faults;
mod handshake;
mod local;
mod moves;
mod rig;
mod unauthenticated;
