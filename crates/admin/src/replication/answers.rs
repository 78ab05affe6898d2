//! The result types of the operators' commands for bucket replication.
//!
//! Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use plinth_diagnostics::replication::backlog::Backlog;
use schemars::JsonSchema;
use serde::Serialize;

plinth_diagnostics::kinds!(
    ReplicationList,
    Replication,
    ReplicationRetry,
    ReplicationResync,
    ReplicationAccept,
    ReplicationFailover,
    ReplicationFailback
);

/// The answer of `plinth replication list`.
#[derive(Serialize, JsonSchema)]
pub struct ReplicationList {
    pub items: Vec<Backlog>,
}

/// The answer of `plinth replication show`.
#[derive(Serialize, JsonSchema)]
pub struct Replication {
    pub bucket: String,
    pub standby: bool,
    pub generation: u64,
    /// Whether more versions are to be queued.
    pub resync: bool,
    /// Who may send replicas; null if all whom policies allow.
    pub senders: Option<Vec<String>>,
    pub destinations: Vec<Backlog>,
    pub deferred: Vec<UnsentVersion>,
    pub failed: Vec<UnsentVersion>,
    /// The tables whose commits wait for one of these versions.
    pub held_tables: Vec<HeldTable>,
}

/// A table of which a version is deferred or has failed.
#[derive(Serialize, JsonSchema)]
pub struct HeldTable {
    pub destination: String,
    /// The table's folder; empty at the top of the bucket.
    pub table: String,
    /// The key of one such version.
    pub key: String,
}

/// A version that is deferred or has failed.
#[derive(Serialize, JsonSchema)]
pub struct UnsentVersion {
    pub destination: String,
    pub key: String,
    pub version: String,
    pub reason: String,
}

/// The answer of `plinth replication retry`.
#[derive(Serialize, JsonSchema)]
pub struct ReplicationRetry {
    pub versions: u64,
    pub give_up: bool,
    /// Commits from before a failover, which are not sent again.
    pub left_over_commits: u64,
    /// The tables that lack a version at their destination because it was given up.
    pub broken_tables: Vec<HeldTable>,
}

/// The answer of `plinth replication resync`.
#[derive(Serialize, JsonSchema)]
pub struct ReplicationResync {
    pub bucket: String,
}

/// The answer of `plinth replication accept`.
#[derive(Serialize, JsonSchema)]
pub struct ReplicationAccept {
    pub bucket: String,
    pub senders: Vec<String>,
}

/// The answer of `plinth replication failover`.
#[derive(Serialize, JsonSchema)]
pub struct ReplicationFailover {
    pub bucket: String,
    pub generation: u64,
}

/// The answer of `plinth replication failback`.
#[derive(Serialize, JsonSchema)]
pub struct ReplicationFailback {
    pub bucket: String,
    pub to: String,
    pub generation: u64,
}
