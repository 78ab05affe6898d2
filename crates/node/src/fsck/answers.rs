//! The output types of `plinth fsck`. Their comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use schemars::JsonSchema;
use serde::Serialize;

/// The answer of `plinth fsck` of a disk. One that can't be read as a whole has only the required fields.
#[derive(Serialize, JsonSchema)]
pub struct DiskCheck {
    pub path: String,
    pub sound: bool,
    pub problem_count: u64,
    pub problems: Vec<Problem<DiskPlace>>,
    #[serde(flatten)]
    pub counts: Option<DiskCounts>,
}

/// The answer of `plinth fsck` of a metadata node. One that can't be read as a whole has only the required fields.
#[derive(Serialize, JsonSchema)]
pub struct NodeCheck {
    pub path: String,
    pub sound: bool,
    pub problem_count: u64,
    pub problems: Vec<Problem<NodePlace>>,
    #[serde(flatten)]
    pub counts: Option<NodeCounts>,
}

/// Something that is wrong. It has no place if the folder can't be read as a whole.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ProblemAt{Place}")]
pub struct Problem<Place> {
    pub part: &'static str,
    pub text: String,
    #[serde(flatten)]
    pub place: Option<Place>,
}

/// Where on a disk a problem is.
#[derive(Serialize, JsonSchema)]
pub struct DiskPlace {
    pub fragment: Option<String>,
    pub segment: Option<u64>,
    pub offset: Option<u64>,
}

/// Where in the metadata a problem is.
#[derive(Serialize, JsonSchema)]
pub struct NodePlace {
    pub group: Option<u64>,
}

/// The identity and the content of a disk that can be read.
#[derive(Serialize, JsonSchema)]
pub struct DiskCounts {
    pub cluster: String,
    pub disk: String,
    pub incarnation: u64,
    pub mounts: u32,
    pub fragments: u64,
    pub fragment_bytes: u64,
    pub damaged_fragments: u64,
    pub unowned_fragments: u64,
    pub tombstones: u64,
    pub unfinished_records: u32,
}

/// The identity and the content of a metadata node that can be read.
#[derive(Serialize, JsonSchema)]
pub struct NodeCounts {
    pub cluster: Option<String>,
    pub node: Option<u64>,
    pub log_records: u64,
    pub unfinished_records: u32,
    pub groups: Vec<GroupCounts>,
}

/// The rows and the log positions of a Raft group.
#[derive(Serialize, JsonSchema)]
pub struct GroupCounts {
    pub group: u64,
    pub rows: u64,
    pub applied: Option<u64>,
    pub last: Option<u64>,
}

plinth_diagnostics::kinds!(DiskCheck, NodeCheck);

/// Adds the schemas of these answers.
pub fn describe(schemas: &mut plinth_diagnostics::schema::Schemas) {
    use plinth_diagnostics::answer::Answer;
    DiskCheck::describe(schemas);
    NodeCheck::describe(schemas);
}
