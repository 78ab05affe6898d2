//! The result types of the operators' commands for the cluster's health and durability.
//!
//! Comments become descriptions in the JSON Schema.

use super::disk_loss::DurabilityView;
use crate::inspection::answers::Before;
use plinth_diagnostics::health::view::StatusView;
use schemars::JsonSchema;
use serde::Serialize;

plinth_diagnostics::kinds!(Status, Durability);

/// The answer of `plinth status`. Counts that are null were not asked of the shards.
#[derive(Serialize, JsonSchema)]
pub struct Status {
    /// The verdict and the figures.
    #[serde(flatten)]
    pub status: StatusView,
    /// The changes before the newest reason began; null while the cluster is OK.
    pub before: Option<Before>,
}

/// The answer of `plinth durability`.
#[derive(Serialize, JsonSchema)]
pub struct Durability {
    /// The assumptions and the figures.
    #[serde(flatten)]
    pub estimate: DurabilityView,
    /// A loss of one machine or failure domain that would lose data, which the figures leave out.
    pub warning: Option<String>,
}
