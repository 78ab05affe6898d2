//! Tests of the policy language and of `authorise`, from outside the crate.

mod differential;
mod escalation;
mod language;
#[path = "../../../../tests/format/mutate.rs"]
mod mutate;
mod reference;
mod scale;
mod world;
