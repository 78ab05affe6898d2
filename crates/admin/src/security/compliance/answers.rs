//! The answers of the operators' commands for compliance. Their comments become descriptions in the JSON Schema.

#![allow(missing_docs)]

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What is known of a control.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ControlResult {
    /// All its checks have passed, and Plinth does all of it.
    Pass,
    /// Its checks have passed, but a part of it is not built.
    Partial,
    /// A person has signed for it.
    Attested,
    /// It is the operator's, and nobody has signed for it.
    External,
    /// It is not built.
    Missing,
    /// It has no check, or one could not be run.
    NotChecked,
    Fail,
}

/// One control in a report.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ControlItem {
    pub id: String,
    /// The clause of TCVN 14423:2026, taken second-hand; empty where none is known.
    pub clause: String,
    pub title: String,
    pub title_vi: String,
    pub result: ControlResult,
    /// What was observed.
    pub evidence: Vec<String>,
    /// What Plinth lacks of it.
    pub lacks: String,
    pub lacks_vi: String,
}

/// The answer of `plinth compliance report` and `verify`, and the document in report.json.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ComplianceReport {
    pub cluster: String,
    pub cluster_id: String,
    pub time: String,
    pub version: String,
    /// The operator who has signed it.
    pub by: String,
    pub items: Vec<ControlItem>,
}

/// The answer of `plinth compliance attest`, and the document in its file.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Attestation {
    pub control: String,
    pub cluster_id: String,
    /// The name and the SHA-256 of the document.
    pub file: String,
    pub sha256: String,
    pub until: String,
    /// For the control of the audit trail: the acknowledged flaws that it is about, each as `STREAM FIRST-LAST`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub flaws: Vec<String>,
}

plinth_diagnostics::kinds!(ComplianceReport, Attestation);
