//! The output types of the `plinth backup` commands. Their comments become descriptions in the JSON Schema.

use plinth_backup::repository::Summary;
use plinth_diagnostics::answer::{ERROR_CODE, SHA256, Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The answer of `plinth backup abandon`.
#[derive(Serialize, JsonSchema)]
pub struct RestoreAbandoned {
    pub id: String,
    pub subject: String,
    /// The buckets that it has written to, and that have no lifecycle rules now.
    pub without_lifecycle: Vec<String>,
}

/// The answer of `plinth backup settle`.
#[derive(Serialize, JsonSchema)]
pub struct RestoreSettled {
    pub id: String,
    /// The controls that the cluster does without.
    pub controls: Vec<String>,
}

/// The answer of `plinth backup ranges`.
#[derive(Serialize, JsonSchema)]
pub struct BackupRanges {
    /// In the order of the shards' keys.
    pub items: Vec<ProposedRange>,
    /// The present agents that the proposal leaves as they are, and does not need.
    pub unassigned: Vec<String>,
}

/// The range of shards that is proposed for one backup agent.
#[derive(Serialize, JsonSchema)]
pub struct ProposedRange {
    pub name: String,
    /// Whether the agent has no grant yet.
    pub new: bool,
    /// As --shards takes it.
    pub shards: String,
    pub shard_count: usize,
    pub objects: u64,
    pub bytes: u64,
    /// What the cluster's operator runs.
    pub cluster_commands: Vec<String>,
    /// What is then run on the agent's machine.
    pub agent_commands: Vec<String>,
}

/// The answer of `plinth backup init`.
#[derive(Serialize, JsonSchema)]
pub struct BackupInit {
    pub repository: String,
    pub location: String,
    /// False if the repository was there.
    pub created: bool,
    pub settings: PathBuf,
    pub key_file: PathBuf,
    pub public_key: String,
    pub recipient: String,
    /// The repository that gets the copies, if the command has added that too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<String>,
}

/// The answer of `plinth backup create`, and a line of backup schedule.
#[derive(Serialize, JsonSchema)]
pub struct BackupCreated {
    pub id: String,
    #[schemars(extend("pattern" = SHA256))]
    pub root: String,
    pub full: bool,
    pub why_full: Option<String>,
    /// Since 1970.
    pub earliest_ms: u64,
    pub latest_ms: u64,
    pub rows: u64,
    pub row_bytes: u64,
    pub stripes: u64,
    pub stripe_bytes: u64,
    /// What the repository had already.
    pub kept_bytes: u64,
    pub lost_stripes: usize,
    pub kept_row_bytes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub bytes: u64,
    pub unchecked_stripes: u64,
    pub altered_stripes: u64,
    /// A disk that gave altered fragments.
    pub altered_on: Option<String>,
    /// The range of shards that the backup has. Null for all shards.
    pub shards: Option<String>,
    /// How near the repository is to a limit.
    pub repository_used_percent: Option<u8>,
    pub seconds: f64,
}

/// A backup in a repository.
#[derive(Serialize, JsonSchema)]
pub struct BackupItem {
    pub id: String,
    #[schemars(extend("pattern" = SHA256))]
    pub root: String,
    pub created: Time,
    /// The first time that it restores.
    pub earliest: Time,
    pub latest: Time,
    pub blobs: u64,
    pub bytes: u64,
    pub locked_until: Option<Time>,
    /// The range of shards that it has, such as g3..g7. Absent if it has all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards: Option<String>,
}

/// The answer of `plinth backup coverage`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct BackupCoverage {
    /// The latest time at which the repositories together have all shards.
    #[schemars(with = "Option<Time>")]
    pub latest: Option<String>,
    /// The ranges of shards that the newest backups of these repositories lack.
    pub missing: Vec<String>,
    pub repositories: Vec<CoveredRepository>,
}

/// What one repository can restore.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct CoveredRepository {
    pub repository: String,
    pub cluster: String,
    pub cluster_name: String,
    /// The cluster's agents and their ranges, as the newest backup has recorded them. Empty if no agent had a range.
    pub agents: Vec<String>,
    pub windows: Vec<CoveredWindow>,
}

/// The times at which a repository can restore a range of shards.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct CoveredWindow {
    pub shards: String,
    #[schemars(with = "Time")]
    pub from: String,
    #[schemars(with = "Time")]
    pub to: String,
    /// The range in the form that this command compares. It contains the object keys at which shards begin.
    pub bounds: String,
}

/// The answer of `plinth backup list`.
#[derive(Serialize, JsonSchema)]
pub struct BackupList {
    pub repository: String,
    pub cluster: Option<String>,
    pub public_key: String,
    /// What the cluster was restored as.
    pub successor: Option<Successor>,
    pub quarantined_packs: usize,
    pub items: Vec<BackupItem>,
}

/// The cluster as which this one has been restored.
#[derive(Serialize, JsonSchema)]
pub struct Successor {
    pub cluster: String,
    pub name: String,
    pub backup: String,
    pub at: Time,
}

/// The answer of `plinth backup show`.
#[derive(Serialize, JsonSchema)]
pub struct Backup {
    #[serde(flatten)]
    pub backup: BackupItem,
    pub repository: String,
    pub cluster: String,
    pub cluster_name: String,
    pub parent: Option<String>,
    pub packs: usize,
    pub groups: usize,
    pub keks: usize,
    pub forgotten_keks: usize,
    pub public_key: String,
    pub unreadable_stripes: Vec<String>,
}

/// The answer of `plinth backup verify`.
#[derive(Serialize, JsonSchema)]
pub struct BackupVerification {
    #[schemars(extend("enum" = ["signatures", "everything"]))]
    pub checked: &'static str,
    pub ok: bool,
    pub read_bytes: u64,
    pub items: Vec<VerifiedBackup>,
    pub problems: Vec<DamagedFile>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub opened_stripes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unopened_stripes: Option<u64>,
}

/// A file of a repository that fails its check.
#[derive(Serialize, JsonSchema)]
pub struct DamagedFile {
    pub file: String,
    pub reason: String,
}

/// The answer of `plinth backup copy`.
#[derive(Serialize, JsonSchema)]
pub struct BackupCopy {
    pub from: String,
    pub to: String,
    pub items: Vec<CopiedBackup>,
    /// Further backups of the receiving repository that were damaged, and that the copied data has made whole.
    pub repaired: Vec<String>,
}

/// A backup that was copied.
#[derive(Serialize, JsonSchema)]
pub struct CopiedBackup {
    pub id: String,
    #[schemars(extend("pattern" = SHA256))]
    pub root: String,
    pub moved_bytes: u64,
}

/// The answer of `plinth backup copies`.
#[derive(Serialize, JsonSchema)]
pub struct BackupCatalogue {
    /// Whether a recent backup meets the 3-2-1 rule.
    pub met: bool,
    pub met_by: Option<String>,
    pub repositories: Vec<RepositoryItem>,
    pub items: Vec<CountedBackup>,
}

/// A repository of the settings.
#[derive(Serialize, JsonSchema)]
pub struct RepositoryItem {
    pub name: String,
    pub location: String,
    pub medium: String,
    pub place: Option<String>,
    pub offsite: bool,
    pub lock_days: Option<u64>,
    pub backups: Option<usize>,
    pub error: Option<String>,
}

/// The answer of `plinth backup prune`.
#[derive(Serialize, JsonSchema)]
pub struct BackupPrune {
    pub repository: String,
    pub dry_run: bool,
    pub items: Vec<PrunedBackup>,
    pub repacked_packs: usize,
    /// After a purge, the volumes that may still have data of dropped backups. Null without a purge.
    pub unpurged_packs: Option<usize>,
    /// After a purge, the remaining files of KEK versions that no kept backup needs. Null without a purge.
    pub unpurged_keys: Option<usize>,
    /// The files that were found damaged.
    pub damaged_files: Vec<String>,
    pub freed_bytes: u64,
    pub locked_bytes: u64,
}

/// The answer of `plinth backup forget`.
#[derive(Serialize, JsonSchema)]
pub struct BackupForget {
    pub buckets: Vec<ForgottenBucket>,
    pub dry_run: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repositories: Option<Vec<ForgottenKeys>>,
}

/// A bucket whose keys are destroyed.
#[derive(Serialize, JsonSchema)]
pub struct ForgottenBucket {
    pub id: String,
    pub bucket: String,
    pub account: String,
}

/// The destruction of keys in one repository.
#[derive(Serialize, JsonSchema)]
pub struct ForgottenKeys {
    pub name: String,
    pub destroyed: Option<u64>,
    pub locked: Option<u64>,
    pub locked_until: Option<Time>,
    pub error: Option<String>,
}

/// The answer of `plinth backup restore`. A dry run has only the required fields.
#[derive(Default, Serialize, JsonSchema)]
pub struct Restore {
    pub source: String,
    pub target: String,
    pub backup: String,
    #[schemars(with = "Time")]
    pub at: String,
    pub accounts: u64,
    pub buckets: u64,
    pub versions: u64,
    pub bytes: u64,
    pub left_out: u64,
    #[schemars(with = "Option<Time>")]
    pub left_out_at: Option<String>,
    /// The restore has chosen its time itself, and another agent may have deletions or writes that would change that time.
    pub time_in_doubt: bool,
    pub lost: u64,
    pub lost_names: Vec<String>,
    /// Versions and delete markers that are left out because they were erased.
    pub erased: u64,
    /// Old versions and delete markers that are left out because an existing bucket has no versioning.
    pub dropped: u64,
    /// The kinds of state that no such restore brings back.
    pub not_restored: Vec<&'static str>,
    pub notes: Vec<String>,
    /// The Iceberg tables that it touches, each as BUCKET/FOLDER/.
    pub tables: Vec<String>,
    /// The tables that it may leave unreadable. The exit code is then not 0.
    pub tables_in_doubt: Vec<String>,
    /// What it writes over.
    pub over: Option<String>,
    pub resumed: bool,
    pub dry_run: bool,
    pub rpo_seconds: f64,
    pub rto_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repaired: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unrepaired: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unrepaired_names: Option<Vec<String>>,
    /// The range of shards that the backup has, and that the counts are for. Absent if it has all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards: Option<String>,
    /// Present if several agents restore together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joint: Option<JointRestore>,
    /// The keys that --accept-missing does without.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_keys: Vec<MissingKeys>,
    /// With several --settings: what comes from each repository.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<RestorePart>,
    /// Why the real run would be refused, after a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}

/// The keys of a bucket that lie in a range of shards which is not restored.
#[derive(Serialize, JsonSchema)]
pub struct MissingKeys {
    pub bucket: String,
    /// The first of them. Absent if they begin with the bucket.
    pub from: Option<String>,
    /// The first key after them. Absent if they end with the bucket.
    pub before: Option<String>,
}

/// What a restore takes from one agent's repository.
#[derive(Serialize, JsonSchema)]
pub struct RestorePart {
    /// The agent's settings.
    pub settings: PathBuf,
    pub shards: String,
    pub backup: String,
    /// The parts have different times only with --mix-times.
    #[schemars(with = "Time")]
    pub at: String,
    pub versions: u64,
}

/// The state of a restore by several agents.
#[derive(Serialize, JsonSchema)]
pub struct JointRestore {
    /// Every range is restored, and so are the rules and controls.
    pub complete: bool,
    /// It takes no more ranges. After --accept-missing it has ended, but is not complete.
    pub ended: bool,
    /// The ranges of shards that are not restored.
    pub missing: Vec<String>,
    /// The agents that have those ranges.
    pub awaited: Vec<String>,
    /// Clones that lack objects, because they were still being filled at the restored time.
    pub incomplete_clones: Vec<String>,
    /// Some agent was run with --accept-data-loss.
    pub has_losses: bool,
    /// Some agent may have restored versions of an erasure that only other agents know.
    pub may_have_erased: bool,
}

/// A backup, and whether it has passed the check.
#[derive(Serialize, JsonSchema)]
pub struct VerifiedBackup {
    #[serde(flatten)]
    pub backup: BackupItem,
    pub sound: bool,
}

/// A backup, the repositories that hold it, and the copies that it lacks.
#[derive(Serialize, JsonSchema)]
pub struct CountedBackup {
    #[serde(flatten)]
    pub backup: BackupItem,
    pub repositories: Vec<String>,
    pub lacks: Vec<String>,
}

/// A backup, and why it is kept, if it is.
#[derive(Serialize, JsonSchema)]
pub struct PrunedBackup {
    #[serde(flatten)]
    pub backup: BackupItem,
    pub kept: Option<String>,
}

impl From<&Summary> for BackupItem {
    fn from(backup: &Summary) -> Self {
        BackupItem {
            id: backup.id.to_string(),
            root: plinth_sigv4::hex(&backup.root),
            created: Time(backup.created_ms),
            earliest: backup.earliest.into(),
            latest: backup.latest.into(),
            blobs: backup.blobs,
            bytes: backup.bytes,
            locked_until: backup.lock_ms.map(Time),
            shards: backup.shards.map(|shards| shards.to_string()),
        }
    }
}

/// The answer of `plinth backup drill`, and a line of backup schedule.
#[derive(Serialize, JsonSchema)]
pub struct Drill {
    #[serde(flatten)]
    pub outcome: DrillOutcome,
    /// Whether the source cluster was told of it.
    pub reported: bool,
}

/// The figures of a drill that has passed, or why it has failed.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub enum DrillOutcome {
    Passed {
        #[schemars(extend("const" = true))]
        passed: bool,
        backup: String,
        #[schemars(with = "Time")]
        at: String,
        accounts: u64,
        buckets: u64,
        versions: u64,
        bytes: u64,
        sample_objects: u64,
        sample_bytes: u64,
        unopened: u64,
        rpo_seconds: f64,
        rto_seconds: f64,
        estimated_rto_seconds: f64,
        /// The range of shards that was drilled. Absent if the backup has all.
        #[serde(skip_serializing_if = "Option::is_none")]
        shards: Option<String>,
    },
    Failed {
        #[schemars(extend("const" = false))]
        passed: bool,
        #[schemars(extend("pattern" = ERROR_CODE))]
        code: &'static str,
        failure: String,
    },
}

/// The answer of `plinth backup grant` and revoke.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub enum BackupGrant {
    Granted {
        name: String,
        #[schemars(extend("enum" = ["backup", "restore"]))]
        role: String,
        hold_seconds: u64,
        hold_bytes: u64,
        archive_bytes: u64,
        recipient: Option<String>,
        /// The range of shards that the agent backs up. Null for all shards.
        shards: Option<String>,
        /// Ranges outside its own that it still backs up, until other agents have taken them over.
        handing_over: Vec<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        profile: Option<PathBuf>,
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(with = "Option<Time>")]
        ends: Option<String>,
    },
    Revoked {
        name: String,
        #[schemars(extend("const" = true))]
        revoked: bool,
    },
}

plinth_diagnostics::kinds!(
    RestoreAbandoned,
    RestoreSettled,
    BackupRanges,
    BackupInit,
    BackupCreated,
    BackupList,
    Backup,
    BackupVerification,
    BackupCopy,
    BackupCatalogue,
    BackupPrune,
    BackupForget,
    BackupCoverage,
    Restore,
    Drill,
    BackupGrant
);

/// Adds the schemas of these answers.
#[cfg(test)]
pub fn describe(schemas: &mut plinth_diagnostics::schema::Schemas) {
    use plinth_diagnostics::answer::Answer;
    RestoreAbandoned::describe(schemas);
    RestoreSettled::describe(schemas);
    BackupRanges::describe(schemas);
    BackupInit::describe(schemas);
    BackupCreated::describe(schemas);
    BackupList::describe(schemas);
    Backup::describe(schemas);
    BackupVerification::describe(schemas);
    BackupCopy::describe(schemas);
    BackupCatalogue::describe(schemas);
    BackupPrune::describe(schemas);
    BackupForget::describe(schemas);
    BackupCoverage::describe(schemas);
    Restore::describe(schemas);
    Drill::describe(schemas);
    BackupGrant::describe(schemas);
}
