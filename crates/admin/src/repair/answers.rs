//! The result types of the operators' commands for the repair queue and the census.
//!
//! Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use plinth_diagnostics::repair::redundancy::Redundancy;
use plinth_jobs::census::CensusReport;
use schemars::JsonSchema;
use serde::Serialize;

plinth_diagnostics::kinds!(RepairQueue, Census);

/// The answer of `plinth repair queue`.
#[derive(Serialize, JsonSchema)]
pub struct RepairQueue {
    pub stripes: Redundancy,
    pub items: Vec<Endangered>,
    /// How many are left out.
    pub more: u64,
    /// How many of those are packs. Each counts once, although it holds many objects.
    pub more_packs: u64,
}

/// An object or a part that lacks fragments.
#[derive(Serialize, JsonSchema)]
pub struct Endangered {
    pub object: String,
    pub part: Option<u16>,
    /// Further losses that it tolerates; negative if it is lost.
    pub remaining: i16,
    pub lost: bool,
}

/// The answer of `plinth census show`, and census run --wait.
#[derive(Serialize, JsonSchema)]
pub struct Census {
    #[serde(flatten)]
    pub report: CensusReport,
}
