//! The result types of the operators' commands for background jobs.
//!
//! Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use plinth_diagnostics::answer::{Change, Time};
use plinth_jobs::census::CensusReport;
use plinth_protocol::meta::JobKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

plinth_diagnostics::kinds!(JobList, Job, JobChange);

/// The answer of `plinth job list`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct JobList {
    pub items: Vec<JobItem>,
}

/// A background job.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct JobItem {
    pub id: String,
    #[schemars(extend("enum" = Vec::from_iter(JobKind::ALL.iter().map(|kind| kind.name()))))]
    pub job: String,
    /// Whether it never ends.
    pub standing: bool,
    #[schemars(extend("enum" = ["queued", "running", "paused", "done", "failed", "cancelled"]))]
    pub state: String,
    pub created: Option<Change>,
    pub changed: Option<Change>,
    /// Its limit, per second.
    pub rate_bytes: Option<u64>,
    /// What keeps it from going on.
    pub waits_for: Vec<String>,
    pub rate_set: Option<Change>,
    /// Where it runs.
    pub node: Option<String>,
    pub left: Option<Left>,
    pub progress: Option<Progress>,
    pub result: Option<JobResult>,
}

/// The work that is left of a standing job.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Left {
    pub count: u64,
    #[schemars(extend("enum" = ["stripes", "deletes", "buckets"]))]
    pub unit: String,
    /// Stripes that have no redundancy left.
    pub exposed: u64,
    pub lost: u64,
    /// If not, the count is a lower bound.
    pub exact: bool,
}

/// How far a one-off job is.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Progress {
    pub done: u64,
    pub total: Option<u64>,
    pub unit: String,
}

/// The result of a job: a sentence, or the report of a census.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum JobResult {
    Text(String),
    Census(Box<CensusReport>),
}

/// The answer of `plinth job show`; each line of job watch and of --wait. Only plinth gc status has the further fields.
#[derive(Serialize, JsonSchema)]
pub struct Job {
    #[serde(flatten)]
    pub job: JobItem,
    #[serde(flatten)]
    pub garbage: Option<GarbageState>,
}

/// The fields that `gc status` adds to its job.
#[derive(Serialize, JsonSchema)]
pub struct GarbageState {
    pub safe_point: Option<Time>,
    pub retention_seconds: Option<u64>,
    pub pending_bytes: Option<u64>,
    pub holds: Option<u64>,
    pub held_back: Vec<String>,
}

/// A job that was started (only its id), or paused, resumed, cancelled or throttled.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub enum JobChange {
    Started { id: String },
    Changed(Box<JobItem>),
}
