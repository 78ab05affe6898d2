//! The result types of the operators' commands for bucket notifications.
//!
//! Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use plinth_diagnostics::events::backlog::Backlog;
use schemars::JsonSchema;
use serde::Serialize;

plinth_diagnostics::kinds!(EventList, EventTest, EventReplay, EventDrop);

/// The answer of `plinth event list`.
#[derive(Serialize, JsonSchema)]
pub struct EventList {
    pub items: Vec<Backlog>,
}

/// The answer of `plinth event test`.
#[derive(Serialize, JsonSchema)]
pub struct EventTest {
    pub target: String,
    pub delivered: bool,
    pub error: Option<String>,
}

/// The answer of `plinth event replay`.
#[derive(Serialize, JsonSchema)]
pub struct EventReplay {
    pub events: u64,
}

/// The answer of `plinth event drop`.
#[derive(Serialize, JsonSchema)]
pub struct EventDrop {
    pub events: u64,
    pub dry_run: bool,
}
