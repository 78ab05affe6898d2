//! The answers of the operators' commands for the audit trail. Their comments become descriptions in the JSON Schema.

#![allow(missing_docs)]

use plinth_diagnostics::answer::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// One record. Fields that it does not have are empty, or 0.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AuditRecord {
    pub stream: String,
    pub number: u64,
    pub time: String,
    pub actor: String,
    pub account: String,
    pub access_key: String,
    pub address: String,
    /// The console through which an operator has acted.
    pub via: String,
    /// The person for whom the holder of the access key says that it has acted.
    pub on_behalf_of: String,
    pub action: String,
    pub resource: String,
    /// Of a read in a snapshot or a clone: the buckets that it descends from.
    pub source: String,
    pub version: String,
    /// The account that owns the resource.
    pub owner: String,
    /// The share that has admitted the actor.
    pub share: String,
    pub outcome: String,
    pub error: String,
    pub request_id: String,
    pub detail: String,
    pub reason: String,
    pub approved_by: String,
    /// The HTTP status.
    pub status: u64,
    /// The number of refusals that the record stands for.
    pub count: u64,
    /// From 1 on, if the detail takes several records.
    pub part: u64,
    /// It lies in a known flaw of the trail.
    pub is_doubtful: bool,
    pub hash: String,
}

/// The answer of `plinth audit search` and `plinth audit tail`: the latest matches, the oldest first.
#[derive(Serialize, JsonSchema)]
pub struct AuditRecords {
    pub items: Vec<AuditRecord>,
    /// There may be earlier matches.
    pub is_cut: bool,
    /// What could not be read, and why.
    pub silent: Vec<String>,
}

/// A stream of records.
#[derive(Serialize, JsonSchema)]
pub struct AuditStream {
    pub stream: String,
    /// The name of the node, or `group`.
    pub writer: String,
    /// The last record that its writer has; absent if the writer does not answer or is gone.
    pub last: Option<u64>,
    /// The records up to these numbers are signed, are archived, and have expired.
    pub signed: u64,
    pub archived: u64,
    pub expired: u64,
    pub signed_at: Option<Time>,
    /// Bytes that its writer holds.
    pub held_bytes: Option<u64>,
}

/// The answer of `plinth audit status`, `archive` and `exempt`.
#[derive(Serialize, JsonSchema)]
pub struct AuditStatus {
    pub items: Vec<AuditStream>,
    pub retention_days: u32,
    /// Buckets whose successful reads are not recorded.
    pub exempt_buckets: Vec<String>,
    pub silent: Vec<String>,
    /// Absent while nothing is archived, or a shard does not answer.
    pub forecast: Option<AuditForecast>,
}

/// The size of the archive, without parity.
#[derive(Serialize, JsonSchema)]
pub struct AuditForecast {
    pub archived_bytes: u64,
    /// The mean over the records that it keeps, and over at least a day.
    pub bytes_per_day: u64,
    /// Its size at that rate, once the oldest records expire.
    pub retained_bytes: u64,
}

/// Records that are not as they were written.
#[derive(Serialize, JsonSchema)]
pub struct AuditFinding {
    pub stream: String,
    pub first: u64,
    pub last: u64,
    #[schemars(extend("enum" = ["edited", "missing", "reordered", "cut", "rewritten", "repeated", "forged", "unreadable"]))]
    pub flaw: String,
}

/// The answer of `plinth audit verify`.
#[derive(Serialize, JsonSchema)]
pub struct AuditVerification {
    /// Nothing was found, and nothing was left unchecked.
    pub is_whole: bool,
    pub streams: u64,
    pub records: u64,
    /// Records after the last checkpoint of their stream.
    pub unsigned_records: u64,
    pub findings: Vec<AuditFinding>,
    pub unchecked: Vec<String>,
}

/// The answer of `plinth audit export`.
#[derive(Serialize, JsonSchema)]
pub struct AuditExport {
    pub file: PathBuf,
    pub manifest: Option<PathBuf>,
    pub bytes: u64,
    pub silent: Vec<String>,
}

plinth_diagnostics::kinds!(AuditRecord, AuditRecords, AuditStatus, AuditVerification, AuditExport);
