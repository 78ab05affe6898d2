//! The result types of the operators' commands for a running cluster's traffic, log lines and machines.
//!
//! Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use super::findings::Finding;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

plinth_diagnostics::kinds!(Doctor, Top, SlowList, Request, LogLines, LogLine);
plinth_diagnostics::kinds!(NodeTotalsList, DriveList);

/// The answer of `plinth doctor`.
#[derive(Serialize, JsonSchema)]
pub struct Doctor {
    pub ok: bool,
    pub items: Vec<Finding>,
}

/// The answer of `plinth top`. Its figures are those of one second.
#[derive(Clone, Serialize, JsonSchema)]
pub struct Top {
    #[schemars(extend("enum" = ["api", "bucket", "account", "node", "disk"]))]
    pub by: String,
    pub items: Vec<TopRow>,
    pub silent: Vec<String>,
}

/// The rates of an operation, a bucket, a gateway or a disk.
#[derive(Clone, Serialize, JsonSchema)]
pub struct TopRow {
    pub name: String,
    pub requests: f64,
    pub errors: f64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub mean_seconds: f64,
}

/// For the console's graphs: what the nodes that answered have served since they started.
#[derive(Serialize, JsonSchema)]
pub struct NodeTotalsList {
    pub items: Vec<NodeTotals>,
}

/// What a node has served.
#[derive(Serialize, JsonSchema)]
pub struct NodeTotals {
    pub name: String,
    pub s3: Option<Served>,
    pub disks: Option<Served>,
}

/// The totals of a gateway, or of all disks of a node.
#[derive(Default, Serialize, JsonSchema)]
pub struct Served {
    pub requests: f64,
    pub errors: f64,
    pub received_bytes: f64,
    pub sent_bytes: f64,
    pub seconds: f64,
    pub histogram: Vec<ServedWithin>,
}

/// The requests that took at most so long.
#[derive(Serialize, JsonSchema)]
pub struct ServedWithin {
    pub seconds: f64,
    pub requests: f64,
}

/// The admin API: the drives of a node. A node that does not answer tells nothing of them.
#[derive(Serialize, JsonSchema)]
pub struct DriveList {
    pub answered: bool,
    pub items: Vec<DriveItem>,
}

/// A drive under a disk, with its last answer to `smartctl`. What it does not tell is absent.
#[derive(Default, Serialize, JsonSchema)]
pub struct DriveItem {
    pub disk: String,
    pub path: Option<String>,
    pub device: Option<String>,
    pub model: Option<String>,
    pub serial: Option<String>,
    pub passed: Option<bool>,
    pub unreadable_sectors: Option<u64>,
    pub defects: Option<u64>,
    pub wear_percent: Option<u64>,
    pub celsius: Option<u64>,
    pub asked: Option<plinth_diagnostics::answer::Time>,
}

/// The answer of `plinth slow list`.
#[derive(Serialize, JsonSchema)]
pub struct SlowList {
    pub items: Vec<Line>,
    pub silent: Vec<String>,
}

/// The answer of `plinth request show`.
#[derive(Serialize, JsonSchema)]
pub struct Request {
    pub items: Vec<Line>,
    pub silent: Vec<String>,
}

/// The answer of `plinth events`.
#[derive(Serialize, JsonSchema)]
pub struct LogLines {
    pub items: Vec<Line>,
    pub silent: Vec<String>,
}

/// The answer of `plinth events --follow`, once for each line.
#[derive(Serialize, JsonSchema)]
pub struct LogLine {
    pub line: Line,
}

/// A line of a node's log. Its other fields depend on its event.
#[derive(Serialize, JsonSchema)]
#[schemars(extend("type" = "object", "required" = ["ts", "level", "msg", "node"]))]
pub struct Line(pub Value);

/// The changes shortly before a reason of the verdict began.
#[derive(Serialize, JsonSchema)]
pub struct Before {
    /// When the newest reason began, if the leader has noticed it.
    pub began: Option<String>,
    pub changes: Vec<RecentChange>,
}

/// A command, a start of a node, or a change of a state.
#[derive(Serialize, JsonSchema)]
pub struct RecentChange {
    pub at: String,
    pub text: String,
}
