//! The result types of the operators' commands for buckets, their snapshots and their quotas.
//!
//! Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use plinth_diagnostics::answer::Time;
use schemars::JsonSchema;
use serde::Serialize;

plinth_diagnostics::kinds!(Bucket, BucketList, SnapshotList, QuotaList, Quota, Snapshot, RediscoveredList);

/// The answer of `plinth bucket list`.
#[derive(Serialize, JsonSchema)]
pub struct BucketList {
    pub items: Vec<BucketItem>,
}

/// A bucket with its usage.
#[derive(Serialize, JsonSchema)]
pub struct BucketItem {
    pub name: String,
    pub id: String,
    pub owner: String,
    pub objects: u64,
    pub bytes: u64,
    /// The shard with its first keys, and all that have some.
    pub shard: Option<u64>,
    pub shards: Vec<u64>,
    pub created: Time,
    pub restore_unfinished: bool,
    /// False if one of its shards does not answer: the counts are then those of the others.
    pub counted: bool,
}

/// The answer of `plinth bucket snapshot list`.
#[derive(Serialize, JsonSchema)]
pub struct SnapshotList {
    pub items: Vec<SnapshotItem>,
}

/// A snapshot; one that is incomplete has no time.
#[derive(Serialize, JsonSchema)]
pub struct SnapshotItem {
    pub name: String,
    pub bucket: String,
    pub owner: String,
    /// Null if it is incomplete.
    pub taken: Option<Time>,
    pub clones: Vec<String>,
}

/// The answer of `plinth bucket rediscover`.
#[derive(Serialize, JsonSchema)]
pub struct RediscoveredList {
    pub items: Vec<RediscoveredItem>,
}

/// A bucket, a snapshot or a clone that was brought back.
#[derive(Serialize, JsonSchema)]
pub struct RediscoveredItem {
    pub name: String,
    /// The bucket or snapshot that it was made from; null for an ordinary bucket.
    pub source: Option<String>,
}

/// The limits and the usage of an account or a bucket.
#[derive(Serialize, JsonSchema)]
pub struct Quota {
    pub account: String,
    pub bucket: Option<String>,
    pub used_ratio: Option<f64>,
    /// By how much the quota can be exceeded, in words.
    pub overshoot: Option<String>,
    pub shards: usize,
    pub bytes: u64,
    pub bytes_max: Option<u64>,
    pub objects: u64,
    pub objects_max: Option<u64>,
    pub buckets: u64,
    pub buckets_max: Option<u64>,
    pub requests_per_second: Option<u64>,
    pub bytes_per_second: Option<u64>,
    /// Whether every shard has the latest change.
    pub in_force: bool,
}

/// The answer of `plinth quota list`.
#[derive(Serialize, JsonSchema)]
pub struct QuotaList {
    pub items: Vec<Quota>,
}

/// The answer of `plinth bucket snapshot create` and delete.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub enum Snapshot {
    Created {
        name: String,
        bucket: String,
        /// Empty if the snapshot is incomplete.
        #[schemars(extend("anyOf" = [{"const": ""}, {"minLength": 20}]))]
        taken: String,
    },
    Deleted {
        name: String,
        #[schemars(extend("const" = true))]
        deleted: bool,
    },
}

/// The answer of `plinth bucket create`, `show` and `delete`.
#[derive(Serialize, JsonSchema)]
pub struct Bucket {
    pub name: String,
    pub id: String,
    pub owner: String,
    pub created: Time,
    /// Null, like the bytes, if a shard of the bucket does not answer.
    pub objects: Option<u64>,
    pub bytes: Option<u64>,
    #[schemars(extend("enum" = ["off", "enabled", "suspended"]))]
    pub versioning: &'static str,
    pub object_lock: bool,
    pub is_snapshot: bool,
    pub is_replicated: bool,
    /// The object shards that hold its keys.
    pub shards: Vec<u64>,
}
