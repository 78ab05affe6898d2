//! An erasure as operators see it, and its certificate. Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use crate::certificate::{ShredStep, Signer};
use crate::queries;
use plinth_client::Client;
use plinth_local::quantities::time_text;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::keys::erasure::{EntryCounts, ErasureRow, Matches, Remnant, Selector};
use plinth_protocol::keys::rotation::KeyTarget;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM};
use schemars::JsonSchema;
use serde::Serialize;

/// What a certificate says of itself.
const STATEMENT: &str = "Every version and open upload of these keys that the cluster found in these buckets is deleted, but for \
    the versions that are listed as copies. The KMS has destroyed the KEK versions that could open their fragments, unless these \
    are listed as copies. Each listed copy remains, unless a person has confirmed its end; the cluster has not checked that \
    confirmation. Not covered: objects that were written later or copied to other keys; what readers have downloaded; the \
    names, sizes, tags, user metadata and checksums of the objects, which can remain in the audit trail, in logs, in inventories \
    and in old files of the metadata; the least and greatest values that a table's manifests or log keep of a file, unless \
    that table is listed as a copy; unencrypted or replicated versions that were deleted before this erasure; copies \
    that restores have made in other clusters, or before the last 256 restores into this one; copies of the destroyed KEK \
    versions in backup repositories, until those are purged of all backups from before the destruction. If a deleted version was stored in a \
    pack, its name, its size and its encrypted bytes stay in that pack until the pack is rewritten. The daily pack job does \
    that 90 days after the pack's first deletion at the latest, unless its result says that it has left a pack, and `plinth job \
    start pack --rewrite` begins it at once. The cluster has not checked that. The destroyed KEK versions are needed to open those bytes, too. Nothing is certified for an entry \
    whose result is NOTHING FOUND.";

/// The signed file that plinth erasure certificate writes.
#[derive(Serialize, JsonSchema)]
pub struct ErasureCertificate {
    pub cluster: Signer,
    pub statement: &'static str,
    pub issued: String,
    pub erasure: Erasure,
}

/// An erasure.
#[derive(Serialize, JsonSchema)]
pub struct Erasure {
    pub id: u64,
    /// INCOMPLETE: the cluster has done its part, and some copy remains.
    #[schemars(extend("enum" = ["DELETING", "DESTROYING KEYS", "INCOMPLETE", "COMPLETE"]))]
    pub state: &'static str,
    pub account: String,
    pub buckets: Vec<String>,
    pub keys: Vec<String>,
    pub prefixes: Vec<String>,
    pub ordered: ShredStep,
    /// Deleted versions. The counts can be too low after the crash of a gateway.
    pub versions: u64,
    pub bytes: u64,
    pub uploads: u64,
    /// When the deletion had ended.
    pub deleted: Option<String>,
    /// When the old KEK versions were destroyed, and their last lease had ended.
    pub keys_destroyed: Option<String>,
    pub copies: Vec<RemainingCopy>,
    /// Further copies, of the kinds of which 50 are named.
    pub unnamed_copies: u64,
    /// The cluster in which it was ordered, if this one knows it from a backup.
    pub restored_from: Option<String>,
    /// The second person.
    pub approved_by: Option<String>,
    /// Empty if it was ordered below feature level 19.
    pub entries: Vec<ErasedEntry>,
}

/// One key or prefix of an erasure.
#[derive(Serialize, JsonSchema)]
pub struct ErasedEntry {
    pub key: String,
    pub is_prefix: bool,
    /// KEPT: some version had to stay.
    #[schemars(extend("enum" = ["DELETING", "DELETED", "KEPT", "NOTHING FOUND"]))]
    pub result: &'static str,
    /// Deleted versions.
    pub versions: u64,
    pub uploads: u64,
}

fn entries(row: &ErasureRow) -> Vec<ErasedEntry> {
    let entry = |(of, counts): (&Selector, &EntryCounts)| {
        let result = match counts {
            _ if row.deleted.is_none() => "DELETING",
            EntryCounts { has_kept: true, .. } => "KEPT",
            EntryCounts { found, deleted, .. } if deleted.is_empty() && found.versions == 0 && found.uploads == 0 => {
                "NOTHING FOUND"
            }
            _ => "DELETED",
        };
        let Matches { versions, uploads, .. } = counts.deleted;
        ErasedEntry { key: of.key.clone(), is_prefix: of.is_prefix, result, versions, uploads }
    };
    row.selectors.iter().zip(&row.counts).map(entry).collect()
}

/// Something that holds erased data, or has until a person confirmed its end.
#[derive(Serialize, JsonSchema)]
pub struct RemainingCopy {
    /// Its kind, a colon and its name. The kinds are version, snapshot, source, replica, backup, disks, restored, spelling, table and kek.
    pub name: String,
    pub why: String,
    pub confirmed: Option<ShredStep>,
}

/// Says for each bucket what the destruction of its old KEK versions waits for.
async fn waiting_keks(client: &Client, row: &ErasureRow) -> Result<Vec<RemainingCopy>, Failure> {
    let (state, mut all) = (queries::destructions(client).await?, Vec::new());
    let date = |due_ms| state.clock.date_of(due_ms).map_or_else(|| "their waiting time".into(), time_text);
    for of in &row.buckets {
        let ring = queries::rings(client, &KeyTarget::Bucket(of.bucket)).await?.pop();
        let ring = ring.filter(|ring| ring.versions.iter().any(|it| it.number < of.keks_below));
        let awaits_backup = ring.as_ref().is_some_and(|ring| ring.awaits_backup(of.keks_below, &state));
        let retired = ring.map(|ring| ring.retired.into_iter().find(|it| it.below >= of.keks_below));
        let why = match (retired, state.obstacle(KekScope::Bucket(of.bucket), &row.account)) {
            (None, _) => "are destroyed, but gateways may keep them for an hour".into(),
            (_, Some(obstacle)) => format!("are held by {obstacle}"),
            (Some(Some(_)), None) if awaits_backup => {
                "wait for a backup, which needs them for other objects: plinth backup create, on each agent".into()
            }
            (Some(Some(retired)), None) => format!("are destroyed after {}", date(retired.due_ms)),
            (Some(None), None) => "wait for a rotation: plinth job list".into(),
        };
        let why = format!("the old KEK versions open what is left on disks; they {why}");
        all.push(RemainingCopy { name: format!("kek:{}", of.name), why, confirmed: None });
    }
    Ok(all)
}

/// Returns an erasure with all that still holds a copy.
pub async fn describe(client: &Client, row: &ErasureRow) -> Result<Erasure, Failure> {
    let copy = |it: &Remnant| RemainingCopy {
        name: it.id(),
        why: it.why.clone(),
        confirmed: it.confirmed.as_ref().map(Into::into),
    };
    let (found, mut copies) = (&row.findings, Vec::from_iter(row.findings.remnants.iter().map(copy)));
    let state = match (row.deleted, row.done) {
        (None, _) => "DELETING",
        (_, None) => {
            copies.extend(waiting_keks(client, row).await?);
            "DESTROYING KEYS"
        }
        _ if found.unnamed > 0 || copies.iter().any(|it| it.confirmed.is_none()) => "INCOMPLETE",
        _ => "COMPLETE",
    };
    let selected =
        |is_prefix| row.selectors.iter().filter(|it| it.is_prefix == is_prefix).map(|it| it.key.clone()).collect();
    Ok(Erasure {
        id: row.id,
        state,
        account: row.account.clone(),
        buckets: row.buckets.iter().map(|of| of.name.clone()).collect(),
        keys: selected(false),
        prefixes: selected(true),
        ordered: (&row.ordered).into(),
        versions: found.versions,
        bytes: found.bytes,
        uploads: found.uploads,
        deleted: row.deleted.map(|at| time_text(at.millis())),
        keys_destroyed: row.done.map(|at| time_text(at.millis())),
        copies,
        unnamed_copies: found.unnamed,
        restored_from: row.restored_from.clone(),
        approved_by: row.approved_by.clone(),
        entries: entries(row),
    })
}

/// Returns the certificate of an erasure as it stands. Fails with `Conflict` while versions are being deleted.
pub(crate) async fn certificate(client: &Client, cluster: Signer, id: u64) -> Result<ErasureCertificate, Failure> {
    let erasure = describe(client, &client.erasure(id).await?).await?;
    if erasure.deleted.is_none() {
        return Err(Failure::new(
            FailureKind::Conflict,
            format!("erasure {id} has no certificate yet: it is still deleting"),
        ));
    }
    let issued = time_text(client.group_time(GROUP_SYSTEM).unwrap_or_else(|| client.now()).millis());
    Ok(ErasureCertificate { cluster, statement: STATEMENT, issued, erasure })
}
