//! The result types of the operators' commands for a pair of sites.
//!
//! Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use plinth_diagnostics::site::{SiteChange, SitePair};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

plinth_diagnostics::kinds!(SiteStatus, SiteUnpair, SiteAcceptance, SiteFailover, SiteDrill);

/// The answer of `plinth site status`, `pair` and `failback`.
#[derive(Serialize, JsonSchema)]
pub struct SiteStatus {
    /// Null if the cluster is not paired.
    pub pair: Option<SitePair>,
}

/// The answer of `plinth site unpair`.
#[derive(Serialize, JsonSchema)]
pub struct SiteUnpair {
    /// The buckets that have left the pair.
    pub buckets: u64,
}

/// The answer of `plinth site accept`.
#[derive(Serialize, JsonSchema)]
pub struct SiteAcceptance {
    pub change: SiteChange,
}

/// The answer of `plinth site failover`.
#[derive(Serialize, JsonSchema)]
pub struct SiteFailover {
    pub generation: u64,
    /// The buckets that take writes here.
    pub buckets: u64,
    /// The state of the pair before the failover, which shows what is lost.
    pub before: SitePair,
}

/// The answer of `plinth site drill` and `verify`, and the signed document.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SiteDrill {
    pub statement: String,
    pub cluster: String,
    pub cluster_id: String,
    pub peer: String,
    pub accounts: Vec<String>,
    pub started: String,
    pub ended: String,
    /// Whether the drill has passed. If not, `reasons` says why.
    pub passed: bool,
    pub buckets: u64,
    /// Versions and delete markers that were compared.
    pub versions: u64,
    /// Versions that were not compared, because they were still being replicated.
    pub waiting: u64,
    /// Versions that were not compared, because an operator had given up on replicating them.
    pub given_up: u64,
    pub missing: u64,
    pub different: u64,
    /// Identities, buckets and their settings that differ.
    pub different_settings: u64,
    /// The first buckets with missing or different versions.
    pub faulty_buckets: Vec<String>,
    /// The gaps: everything that is not replicated to the standby.
    pub gaps: Vec<String>,
    /// Keys for which the sites serve different versions. This and the next six are null if a site is below feature level 20.
    #[serde(default)]
    pub different_current: Option<u64>,
    /// Versions of which both sites were asked to read some or all bytes.
    #[serde(default)]
    pub read_versions: Option<u64>,
    /// The bytes that both sites have read and found equal.
    #[serde(default)]
    pub read_bytes: Option<u64>,
    /// Versions that one of the sites could not read.
    #[serde(default)]
    pub unreadable: Option<u64>,
    /// Versions whose bytes differ.
    #[serde(default)]
    pub different_bytes: Option<u64>,
    /// Stripes that the standby knows to be lost.
    #[serde(default)]
    pub lost_stripes: Option<u64>,
    /// Noncurrent versions and delete markers that only the active site still has. That is expected after a failover,
    /// and in buckets with lifecycle rules. They don't fail the drill.
    #[serde(default)]
    pub surplus_here: Option<u64>,
    /// Iceberg tables whose files were looked for at both sites. This and the next two are null if this site is below feature
    /// level 22, or the other one below 20.
    #[serde(default)]
    pub checked_tables: Option<u64>,
    /// Those whose current metadata names a file that a site lacks.
    #[serde(default)]
    pub broken_tables: Option<u64>,
    /// Tables of other formats, and those that could not be read. They don't fail the drill.
    #[serde(default)]
    pub unchecked_tables: Option<u64>,
    /// For the first buckets with broken tables: how many there are, and at which site.
    #[serde(default)]
    pub broken_tables_in: Vec<String>,
    /// For the first buckets with tables that were not checked: how many there are, and why.
    #[serde(default)]
    pub unchecked_tables_in: Vec<String>,
    /// Why the drill has failed.
    #[serde(default)]
    pub reasons: Vec<String>,
}
