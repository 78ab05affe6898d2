//! The certificate of a shred: the JSON document that the cluster's CA signs. Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use plinth_local::quantities::time_text;
use plinth_protocol::keys::destruction::{ShredBucket, ShredRow};
use plinth_protocol::keys::encryption::KmsKey;
use plinth_protocol::meta::JobChange;
use schemars::JsonSchema;
use serde::Serialize;

/// The signed file that plinth shred certificate writes.
#[derive(Serialize, JsonSchema)]
pub struct ShredCertificate {
    pub cluster: Signer,
    pub statement: &'static str,
    pub shred: ShredView,
    /// The other site of the account. Its replicas stay readable until its own operator has shredded them.
    pub other_site: Option<String>,
}

/// The cluster whose CA has signed.
#[derive(Serialize, JsonSchema)]
pub struct Signer {
    pub id: String,
    pub name: String,
    pub ca_sha256: String,
}

/// A shred.
#[derive(Serialize, JsonSchema)]
pub struct ShredView {
    pub id: String,
    #[schemars(extend("enum" = ["waiting", "checking", "destroying", "evicting", "done", "cancelled", "refused"]))]
    pub state: &'static str,
    pub account: String,
    #[schemars(extend("enum" = ["account", "bucket"]))]
    pub of: &'static str,
    pub erasure_request: bool,
    pub ordered: ShredStep,
    /// When the keys were destroyed, in RFC 3339.
    pub destroyed: Option<String>,
    pub ended: Option<ShredStep>,
    /// The backup agents that may hold copies of the keys, and as cluster-ID the clusters that the data was restored from.
    pub backup_domains: Vec<String>,
    pub buckets: Vec<ShreddedBucket>,
}

/// Who has begun or ended a shred or an erasure, when, and why.
#[derive(Serialize, JsonSchema)]
pub struct ShredStep {
    pub by: String,
    pub at: String,
    pub reason: String,
}

/// A bucket of a shred.
#[derive(Serialize, JsonSchema)]
pub struct ShreddedBucket {
    pub name: String,
    pub id: String,
    pub objects: u64,
    pub bytes: u64,
    pub keys: Vec<DestroyedKey>,
}

/// A key in the KMS.
#[derive(Serialize, JsonSchema)]
pub struct DestroyedKey {
    pub provider: String,
    pub name: String,
}

impl From<&JobChange> for ShredStep {
    fn from(change: &JobChange) -> Self {
        ShredStep { by: change.by.clone(), at: time_text(change.at.millis()), reason: change.reason.clone() }
    }
}

impl From<&ShredRow> for ShredView {
    fn from(shred: &ShredRow) -> Self {
        let key = |key: &KmsKey| DestroyedKey { provider: key.provider.clone(), name: key.name.clone() };
        let bucket = |of: &ShredBucket| ShreddedBucket {
            name: of.name.clone(),
            id: of.bucket.to_string(),
            objects: of.objects,
            bytes: of.bytes,
            keys: of.keys.iter().map(key).collect(),
        };
        ShredView {
            id: shred.job.to_string(),
            state: shred.state.name(),
            account: shred.account.clone(),
            of: if shred.is_account { "account" } else { "bucket" },
            erasure_request: shred.is_erasure,
            ordered: (&shred.ordered).into(),
            destroyed: shred.destroyed.map(|at| time_text(at.millis())),
            ended: shred.ended.as_ref().map(Into::into),
            backup_domains: shred.backups.clone(),
            buckets: shred.buckets.iter().map(bucket).collect(),
        }
    }
}
