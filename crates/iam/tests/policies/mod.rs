//! The policy language and `authorise`, from outside the crate.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod differential;
mod escalation;
mod language;
#[path = "../../../../tests/format/mutate.rs"]
mod mutate;
mod reference;
mod scale;
mod world;
