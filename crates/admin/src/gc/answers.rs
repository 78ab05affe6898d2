//! The result types of the operators' commands for garbage collection.
//!
//! Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use plinth_diagnostics::answer::Time;
use schemars::JsonSchema;
use serde::Serialize;

plinth_diagnostics::kinds!(CondemnedList, CondemnedChange);

/// The answer of `plinth gc condemned`.
#[derive(Serialize, JsonSchema)]
pub struct CondemnedList {
    pub items: Vec<CondemnedStripe>,
}

/// A stripe that a failed upload has left.
#[derive(Serialize, JsonSchema)]
pub struct CondemnedStripe {
    pub stripe: String,
    pub bucket: String,
    pub key: String,
    pub bytes: u64,
    pub destroyed_after: Time,
}

/// The answer of `plinth gc restore`.
#[derive(Serialize, JsonSchema)]
pub struct CondemnedChange {
    pub restored: u64,
    /// Stripes that were due already.
    pub late: usize,
}
