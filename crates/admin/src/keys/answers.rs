//! The result types of the operators' commands for the KMS, key rotation and shreds.
//!
//! Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use plinth_diagnostics::answer::Time;
use plinth_keys::certificate::ShredView;
pub use plinth_keys::erasure::{Erasure, ErasureCertificate};
use schemars::JsonSchema;
use serde::Serialize;

plinth_diagnostics::kinds!(
    Kms,
    VetoChange,
    SecretsRekey,
    Rekey,
    ShredCheck,
    ShredList,
    ShredCertificateFiles,
    Shred,
    ErasureCheck,
    ErasureList,
    ErasureCertificateFiles
);

/// The answer of `plinth erasure start` without a confirmation: what it would erase. Also that of `plinth erasure verify`.
#[derive(Serialize, JsonSchema)]
pub struct ErasureCheck {
    pub account: String,
    pub buckets: Vec<String>,
    pub keys: Vec<String>,
    pub prefixes: Vec<String>,
    /// Empty below feature level 19.
    pub entries: Vec<MatchedEntry>,
    /// The Iceberg and Delta tables that have some of the keys among their files, each as BUCKET/FOLDER/.
    pub tables: Vec<String>,
}

/// What one key or prefix matches now.
#[derive(Serialize, JsonSchema)]
pub struct MatchedEntry {
    pub key: String,
    pub is_prefix: bool,
    pub versions: u64,
    pub uploads: u64,
    /// There may be more: each shard looks at 1,000 versions and delete markers.
    pub is_partial: bool,
    /// Names that look the same, have objects, and are not erased with it.
    pub other_spellings: Vec<String>,
}

/// The answer of `plinth erasure list`.
#[derive(Serialize, JsonSchema)]
pub struct ErasureList {
    pub items: Vec<Erasure>,
}

/// The answer of `plinth erasure certificate`.
#[derive(Serialize, JsonSchema)]
pub struct ErasureCertificateFiles {
    #[serde(flatten)]
    pub files: ShredCertificateFiles,
}

/// The answer of `plinth kms show`.
#[derive(Serialize, JsonSchema)]
pub struct Kms {
    pub nodes: Vec<KmsNode>,
    pub keks: Vec<Kek>,
    pub vetoes: Vec<Veto>,
}

/// A metadata node's call to its KMS; null if the node does not answer.
#[derive(Serialize, JsonSchema)]
pub struct KmsNode {
    pub node: String,
    pub provider: Option<String>,
    pub own_keys: Option<bool>,
    /// Null if the node does not answer.
    pub up: Option<bool>,
    pub error: Option<String>,
}

/// The KEK of a bucket, or that of the secrets of access keys.
#[derive(Serialize, JsonSchema)]
pub struct Kek {
    pub bucket: String,
    /// Null for the KEK of the secrets of access keys.
    pub id: Option<String>,
    pub account: String,
    pub floor: Option<u32>,
    pub deleted: bool,
    pub destroyed: bool,
    pub shared_key: bool,
    pub shred: Option<String>,
    pub held_by: Option<String>,
    pub versions: Vec<KekVersion>,
}

/// A version of a KEK.
#[derive(Serialize, JsonSchema)]
pub struct KekVersion {
    pub number: u32,
    pub created: Time,
    pub provider: String,
    pub key: String,
    pub own_key: bool,
    #[schemars(with = "Option<Due>")]
    pub destruction: Option<String>,
}

/// A veto against the destruction of keys.
#[derive(Serialize, JsonSchema)]
pub struct Veto {
    pub name: String,
    pub of: String,
    pub by: String,
    pub at: Time,
    #[schemars(with = "Option<Due>")]
    pub until: Option<String>,
    pub reason: String,
}

/// The answer of `plinth kms veto` and lift.
#[derive(Serialize, JsonSchema)]
pub struct VetoChange {
    pub name: String,
    pub stands: bool,
}

/// The answer of `plinth kms rekey-secrets`.
#[derive(Serialize, JsonSchema)]
pub struct SecretsRekey {
    pub version: u32,
    pub keys: u64,
}

/// The answer of `plinth rekey --dry-run`.
#[derive(Serialize, JsonSchema)]
pub struct Rekey {
    pub buckets: Vec<String>,
    #[schemars(extend("const" = true))]
    pub dry_run: bool,
}

/// The answer of `plinth shred bucket` and shred account, without --confirm.
#[derive(Serialize, JsonSchema)]
pub struct ShredCheck {
    pub account: String,
    pub buckets: Vec<ShredSurvey>,
}

/// A bucket that would become unreadable.
#[derive(Serialize, JsonSchema)]
pub struct ShredSurvey {
    pub name: String,
    pub objects: u64,
    pub bytes: u64,
    pub keys: usize,
}

/// A shred, and what it waits for.
#[derive(Serialize, JsonSchema)]
pub struct Shred {
    #[serde(flatten)]
    pub shred: ShredView,
    pub due: Option<Time>,
    pub held_by: Option<String>,
}

/// The answer of `plinth shred list`.
#[derive(Serialize, JsonSchema)]
pub struct ShredList {
    pub items: Vec<Shred>,
}

/// The answer of `plinth shred certificate`.
#[derive(Serialize, JsonSchema)]
pub struct ShredCertificateFiles {
    pub certificate: String,
    pub signature: String,
    /// The file with the chain of the node that has signed, once the founding CA is replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signer: Option<String>,
}

/// The time at which something is due; a phrase while the key clock can't tell it.
#[derive(JsonSchema)]
#[serde(untagged)]
#[allow(dead_code, reason = "it only describes a text")]
enum Due {
    At(Time),
    Unknown(#[schemars(extend("const" = "its waiting time"))] String),
}
