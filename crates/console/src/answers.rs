//! The answers of the operations that the console carries out itself. Comments become descriptions in the JSON Schema.

use crate::settings::Role;
use plinth_diagnostics::answer::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A session of the admin API. Its token is shown when it is new.
#[derive(Serialize, JsonSchema)]
pub struct Session {
    pub name: String,
    #[schemars(extend("enum" = ["technical", "operator", "administrator", "agency"]))]
    pub role: Role,
    #[schemars(extend("enum" = ["code", "password", "key", null]))]
    pub needs: Option<&'static str>,
    pub token: Option<String>,
    pub idle_seconds: u64,
    pub ends: Time,
}

/// The admin API: the users of the account of the caller's own access key.
#[derive(Serialize, JsonSchema)]
pub struct OwnUserList {
    pub items: Vec<OwnUserItem>,
}

/// A user of that account. Its status is Active or Inactive.
#[derive(Serialize, JsonSchema)]
pub struct OwnUserItem {
    pub name: String,
    pub status: String,
    pub created: Option<Time>,
}

/// The admin API: a user's keys and managed policies, and the policies that it does not have.
#[derive(Serialize, JsonSchema)]
pub struct OwnUser {
    pub name: String,
    pub keys: Vec<OwnKey>,
    pub policies: Vec<OwnPolicy>,
    pub attachable: Vec<OwnPolicy>,
}

/// An access key of that user. Its status is Active, Inactive or Expired.
#[derive(Serialize, JsonSchema)]
pub struct OwnKey {
    pub access_key: String,
    pub status: String,
    pub expires: Option<Time>,
}

/// A managed policy.
#[derive(Serialize, JsonSchema)]
pub struct OwnPolicy {
    pub name: String,
    pub arn: String,
}

/// The admin API: a user that the gateway has changed, and its new access key if one was made.
#[derive(Serialize, JsonSchema)]
pub struct OwnUserChange {
    pub name: String,
    pub access_key: Option<String>,
    pub secret_key: Option<String>,
}

/// The admin API: requests of agencies, the open ones first.
#[derive(Serialize, JsonSchema)]
pub struct AgencyRequestList {
    pub items: Vec<AgencyRequest>,
}

/// The admin API: an agency's request that an officer calls an operation.
// The file `requests.json` has these fields too.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AgencyRequest {
    pub id: u64,
    pub account: String,
    pub bucket: String,
    pub bucket_created: String,
    pub operation: String,
    pub parameters: BTreeMap<String, String>,
    pub by: String,
    pub asked: String,
    pub state: RequestState,
    pub decided_by: Option<String>,
    /// The reason for declining it, or the id of the share or the erasure.
    pub note: String,
}

/// The state of a request. A granted erasure has begun, and may not be complete.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum RequestState {
    Open,
    Granted,
    Declined,
    Withdrawn,
}

/// The admin API: Alertmanager's alerts.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AlertList {
    pub configured: bool,
    pub items: Vec<Alert>,
}

/// An alert that Alertmanager has.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    pub name: String,
    pub severity: String,
    pub code: String,
    pub summary: String,
    pub state: String,
    pub since: String,
}

/// The admin API: capacity without parity.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Capacity {
    pub used_bytes: u64,
    pub usable_bytes: u64,
    pub daily_growth_bytes: Option<i64>,
    pub full_in_days: Option<u64>,
    pub samples: Vec<CapacitySample>,
    /// As in the status.
    pub packing: Option<plinth_diagnostics::packs::PackingView>,
}

/// The used capacity at a time.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct CapacitySample {
    pub at: Time,
    pub used_bytes: u64,
}

/// The admin API: the S3 traffic of a period. A time at which the cluster did not answer has no sample.
#[derive(Serialize, JsonSchema)]
pub struct TrafficHistory {
    pub until: Time,
    pub every_seconds: u64,
    pub samples: Vec<TrafficSample>,
    /// What the disks of the named node have served.
    pub disk_samples: Vec<TrafficSample>,
}

/// The traffic of the gateways that answered. Its figures are those of one second.
#[derive(Clone, Serialize, JsonSchema)]
pub struct TrafficSample {
    pub at: Time,
    pub requests: f64,
    pub errors: f64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub mean_seconds: Option<f64>,
    /// Estimated from a histogram. A sample of more than 15 seconds has the highest of its time.
    pub p99_seconds: Option<f64>,
}

/// The admin API: one page of a folder.
#[derive(Serialize, JsonSchema)]
pub struct ObjectList {
    pub folders: Vec<String>,
    pub objects: Vec<ObjectItem>,
    pub next: Option<String>,
}

/// An object in the folder.
#[derive(Serialize, JsonSchema)]
pub struct ObjectItem {
    pub key: String,
    pub bytes: Option<u64>,
    pub modified: Option<String>,
}

/// The admin API: one object. The lock is null also if the access key may not read it, and so are the tags.
#[derive(Serialize, JsonSchema)]
pub struct ObjectDetails {
    pub key: String,
    pub version: Option<String>,
    pub bytes: Option<u64>,
    pub modified: Option<Time>,
    pub content_type: Option<String>,
    pub etag: Option<String>,
    pub storage_class: String,
    pub encryption: Option<String>,
    pub lock_mode: Option<String>,
    pub locked_until: Option<Time>,
    pub legal_hold: Option<String>,
    pub metadata: BTreeMap<String, String>,
    pub tags: Option<BTreeMap<String, String>>,
}

/// The admin API: the beginning of an object that is UTF-8, or the media type of one that is a raster image.
#[derive(Serialize, JsonSchema)]
pub struct ObjectPreview {
    pub text: Option<String>,
    pub truncated: bool,
    pub image: Option<&'static str>,
}

/// The admin API: the Iceberg tables and views of a bucket, if it is a warehouse.
#[derive(Serialize, JsonSchema)]
pub struct WarehouseList {
    pub warehouse: bool,
    pub items: Vec<WarehouseEntry>,
}

/// A table or a view, and what the keys of its files begin with.
#[derive(Serialize, JsonSchema)]
pub struct WarehouseEntry {
    pub name: String,
    pub view: bool,
    pub prefix: String,
}

/// The admin API: a table or a view, with its first columns and its newest snapshots. Writers may leave the totals out.
#[derive(Serialize, JsonSchema)]
pub struct WarehouseTable {
    pub name: String,
    pub view: bool,
    pub prefix: String,
    /// Whether it lies outside the folder of its namespace, so that policies for that folder do not cover it.
    pub outside_namespace: bool,
    pub format: i64,
    pub rows: Option<u64>,
    pub bytes: Option<u64>,
    pub files: Option<u64>,
    pub column_count: usize,
    pub columns: Vec<WarehouseColumn>,
    pub snapshot_count: usize,
    pub snapshots: Vec<WarehouseSnapshot>,
}

/// A column of the current schema.
#[derive(Serialize, JsonSchema)]
pub struct WarehouseColumn {
    pub name: String,
    pub data_type: String,
    pub required: bool,
    pub comment: Option<String>,
}

/// A snapshot of a table.
#[derive(Serialize, JsonSchema)]
pub struct WarehouseSnapshot {
    pub id: String,
    pub current: bool,
    pub committed: Option<Time>,
    pub operation: Option<String>,
    pub rows: Option<u64>,
}

/// The admin API: a signed link, or a form with its fields.
#[derive(Serialize, JsonSchema)]
pub struct Presigned {
    pub url: String,
    #[schemars(extend("enum" = ["GET", "PUT", "POST"]))]
    pub method: String,
    pub fields: BTreeMap<String, String>,
    pub expires: Time,
}

/// The admin API: the buckets of the account of the access key in use.
#[derive(Serialize, JsonSchema)]
pub struct OwnBucketList {
    pub account: String,
    pub items: Vec<OwnBucket>,
}

/// A bucket of that account.
#[derive(Serialize, JsonSchema)]
pub struct OwnBucket {
    pub name: String,
    pub created: Option<String>,
}

/// The admin API: a bucket that the gateway has changed, or in which it has deleted an object.
#[derive(Serialize, JsonSchema)]
pub struct BucketChange {
    pub bucket: String,
}

/// The admin API: the settings of a bucket. `denied` names those that the access key may not read.
#[derive(Serialize, JsonSchema)]
pub struct BucketSettings {
    pub bucket: String,
    pub versioning: Option<String>,
    pub policy: Option<String>,
    pub lifecycle: Vec<LifecycleRule>,
    pub denied: Vec<String>,
}

/// A rule of a bucket's lifecycle.
#[derive(Serialize, JsonSchema)]
pub struct LifecycleRule {
    pub rule: String,
    pub enabled: bool,
    pub summary: String,
}

/// The admin API: one page of versions. Those of a key are sorted from the newest.
#[derive(Serialize, JsonSchema)]
pub struct VersionList {
    pub items: Vec<VersionItem>,
    pub next_key: Option<String>,
    pub next_version: Option<String>,
}

/// A version of an object, or a delete marker.
#[derive(Serialize, JsonSchema)]
pub struct VersionItem {
    pub key: String,
    pub version: String,
    pub latest: bool,
    pub delete_marker: bool,
    pub bytes: Option<u64>,
    pub modified: Option<String>,
}

plinth_diagnostics::kinds!(OwnUserList, OwnUser, OwnUserChange, AgencyRequestList, AgencyRequest);
plinth_diagnostics::kinds!(Session, AlertList, Capacity, TrafficHistory, ObjectList, Presigned);
plinth_diagnostics::kinds!(ObjectDetails, ObjectPreview, WarehouseList, WarehouseTable);
plinth_diagnostics::kinds!(OwnBucketList, BucketChange, BucketSettings, VersionList);

/// Adds the schemas of these answers.
pub fn describe(schemas: &mut plinth_diagnostics::schema::Schemas) {
    use plinth_diagnostics::answer::Answer;
    Session::describe(schemas);
    OwnUserList::describe(schemas);
    OwnUser::describe(schemas);
    OwnUserChange::describe(schemas);
    AgencyRequestList::describe(schemas);
    AgencyRequest::describe(schemas);
    AlertList::describe(schemas);
    Capacity::describe(schemas);
    TrafficHistory::describe(schemas);
    ObjectList::describe(schemas);
    ObjectDetails::describe(schemas);
    ObjectPreview::describe(schemas);
    WarehouseList::describe(schemas);
    WarehouseTable::describe(schemas);
    Presigned::describe(schemas);
    OwnBucketList::describe(schemas);
    BucketChange::describe(schemas);
    BucketSettings::describe(schemas);
    VersionList::describe(schemas);
}
