//! The output types of the commands that work on this machine's files, such as `plinth init`. Their comments become
//! descriptions in the JSON Schema.

use plinth_console::accounts::AccountItem;
use plinth_diagnostics::answer::{CODE, SERIAL, Time};
use plinth_jobs::census::offline::OfflineReport;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use std::path::PathBuf;

/// The answer of `plinth connect`.
#[derive(Serialize, JsonSchema)]
pub struct ClientSettings {
    pub endpoint: String,
    pub region: String,
    /// The file of the endpoint's CA.
    pub ca: Option<String>,
    /// The block to paste.
    pub text: String,
}

/// The answer of `plinth move-in`. Its counts are of versions and delete markers.
#[derive(Default, Serialize, JsonSchema)]
pub struct MoveIn {
    pub bucket: String,
    /// Whether the run has only compared.
    pub check: bool,
    pub source_versions: u64,
    pub moved: u64,
    /// Those that were there already.
    pub present: u64,
    /// Those that have got new tags or locks.
    pub updated: u64,
    /// Those that the source has deleted or replaced during the run.
    pub changed_meanwhile: u64,
    /// Those that the source lacks, and that stay.
    pub only_in_plinth: u64,
    /// Those that a run with `--remove` and `--confirm` would delete.
    pub to_remove: u64,
    pub removed: u64,
    pub problem_count: u64,
    /// The first 1,000 of them.
    pub problems: Vec<MoveInProblem>,
    /// Bytes of objects that were read from the source.
    pub read_bytes: u64,
    pub seconds: f64,
}

/// A version that is not moved, or whose copy differs.
#[derive(Serialize, JsonSchema)]
pub struct MoveInProblem {
    pub key: String,
    /// Its id at the source; in Plinth if only Plinth has it.
    pub version: String,
    pub reason: String,
}

/// The answer of `plinth table enable`.
#[derive(Serialize, JsonSchema)]
pub struct Warehouse {
    pub bucket: String,
    /// The URL of the Iceberg REST catalog.
    pub catalog: String,
    /// False if the bucket was a warehouse already.
    pub created: bool,
    /// Whether the bucket's policy keeps all but the account's root from writing the index.
    pub protected: bool,
    /// The lifecycle rules that would expire the files of tables, or why the rules could not be read.
    pub warnings: Vec<String>,
}

/// An Iceberg table or view. The totals are those that its last writer has stated, and absent if it has stated none.
#[derive(Serialize, JsonSchema)]
pub struct Table {
    /// With its namespace.
    pub name: String,
    pub view: bool,
    pub uuid: String,
    pub location: String,
    /// The URL of the current metadata file.
    pub metadata: Option<String>,
    pub format: Option<i64>,
    /// The rows in data files, with those that delete files hide.
    pub rows: Option<u64>,
    /// The bytes of the current snapshot's files.
    pub bytes: Option<u64>,
    /// Its data files.
    pub files: Option<u64>,
    pub snapshots: Option<usize>,
    /// Why its metadata can't be read.
    pub problem: Option<String>,
    /// Present if it lies outside the folder of its namespace.
    pub warning: Option<String>,
}

/// The answer of `plinth table list`.
#[derive(Serialize, JsonSchema)]
pub struct TableList {
    pub items: Vec<Table>,
}

/// The answer of `plinth table check`.
#[derive(Serialize, JsonSchema)]
pub struct TableCheckList {
    pub items: Vec<TableCheck>,
    /// The lifecycle rules that would expire the files of tables, or why the rules could not be read.
    pub warnings: Vec<String>,
}

/// What the check of a table or a view has found. The counts are absent if a manifest or the metadata can't be read.
#[derive(Serialize, JsonSchema, Default)]
pub struct TableCheck {
    pub name: String,
    pub state: TableState,
    /// Why it is not WHOLE, and what to do.
    pub problem: Option<String>,
    pub snapshots: Option<u64>,
    /// The files in its location that its snapshots need.
    pub files: Option<u64>,
    pub missing_files: Option<u64>,
    /// The keys of the first 100 of those.
    pub missing: Vec<String>,
    /// The current objects in its location that nothing uses, of any age.
    pub unused_files: Option<u64>,
    pub unused_bytes: Option<u64>,
    /// Warnings about settings of the table. They don't change its state.
    pub notes: Vec<String>,
}

/// WHOLE: every retained snapshot has its files. PARTLY_CHECKED: it also has files outside its location. BROKEN: a file is
/// missing, or its time is in the future. UNKNOWN: a manifest or the metadata can't be read.
#[derive(Serialize, JsonSchema, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum TableState {
    Whole,
    PartlyChecked,
    Broken,
    #[default]
    Unknown,
}

/// The answer of `plinth table clean`.
#[derive(Serialize, JsonSchema)]
pub struct TableCleanList {
    /// False for a plan.
    pub confirmed: bool,
    pub items: Vec<TableCleaning>,
}

/// What was removed from a table or a view, or what would be.
#[derive(Serialize, JsonSchema, Default)]
pub struct TableCleaning {
    pub name: String,
    pub state: CleaningState,
    /// As planned just before the commit. The catalog decides again, with the commits that came in between.
    pub expired_snapshots: u64,
    /// The names of branches and tags.
    pub expired_references: Vec<String>,
    /// The unused files that were deleted or listed.
    pub files: u64,
    pub bytes: u64,
    pub notes: Vec<String>,
}

/// LISTED: its unused files are in the list for an erasure. SKIPPED: the table allows no clean-up. FAILED: the notes say why.
#[derive(Serialize, JsonSchema, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum CleaningState {
    #[default]
    Planned,
    Cleaned,
    Listed,
    Skipped,
    Failed,
}

/// The answer of `plinth table repair`.
#[derive(Serialize, JsonSchema)]
pub struct TableRepair {
    pub name: String,
    /// False if it had no time in the future.
    pub repaired: bool,
}

/// The answer of `plinth demo`, once its self-test has passed.
#[derive(Serialize, JsonSchema)]
pub struct Demo {
    pub s3: String,
    pub bucket: String,
    pub region: String,
    pub access_key: String,
    pub secret_key: String,
    pub metrics: String,
    /// The link that signs in to the console, once.
    pub console: String,
    pub selftest: Vec<SelftestStep>,
}

/// A step of the self-test, and how long it took.
#[derive(Serialize, JsonSchema)]
pub struct SelftestStep {
    pub text: String,
    pub ms: u128,
}

/// The answer of `plinth access request`.
#[derive(Serialize, JsonSchema)]
pub struct AccessRequest {
    pub request: PathBuf,
    /// SHA-256 of the public key.
    pub key: String,
}

/// The answer of `plinth ca request` and `sign`.
#[derive(Serialize, JsonSchema)]
pub struct SignerFile {
    pub file: PathBuf,
    /// The metadata nodes that it has a request or a certificate for.
    pub nodes: Vec<String>,
}

/// The answer of `plinth access add` and `plinth login`.
#[derive(Serialize, JsonSchema)]
pub struct OperatorAccess {
    pub operator: String,
    pub profile: PathBuf,
    pub ends: String,
}

/// The answer of `plinth init`.
#[derive(Serialize, JsonSchema)]
pub struct ClusterInit {
    /// Set if the loss of one machine or failure domain would lose data.
    pub warning: Option<String>,
    /// What would keep the cluster of a file from enforcing its security profile.
    pub lacking: Vec<String>,
    pub s3_ca: Option<PathBuf>,
    pub cluster: String,
    #[schemars(extend("pattern" = CODE))]
    pub code: String,
    pub shards: u64,
    pub nodes: Vec<LaidNode>,
    /// Empty without a gateway.
    pub s3: String,
    pub access_key: String,
    pub secret_key: String,
    pub profile: PathBuf,
    /// The racks; empty for a cluster on one computer without `--domains`.
    pub domains: Vec<LaidDomain>,
    /// Racks that are unnamed, or have a majority of the voters.
    pub domain_warnings: Vec<String>,
    /// A code with more usable capacity that also survives a rack and one more disk.
    pub cheaper_code: Option<String>,
}

/// A failure domain of the new cluster.
#[derive(Default, Serialize, JsonSchema)]
pub struct LaidDomain {
    pub name: String,
    /// Their addresses; the nodes' names in a cluster on one computer.
    pub machines: Vec<String>,
    /// The names of its metadata nodes.
    pub voters: Vec<String>,
}

/// A node of the new cluster.
#[derive(Serialize, JsonSchema)]
pub struct LaidNode {
    pub name: String,
    pub config: PathBuf,
    pub address: String,
    pub health: String,
    pub s3: Option<String>,
}

/// The answer of `plinth join`.
#[derive(Serialize, JsonSchema)]
pub struct Joined {
    pub cluster: String,
    pub node: String,
    pub id: u64,
    pub config: PathBuf,
    /// Files that its KMS needs first.
    pub lacking: Vec<PathBuf>,
    pub s3: Option<String>,
    /// Its failure domain.
    pub domain: String,
    /// Set if other machines share racks, and this one's rack is unnamed.
    pub warning: Option<String>,
}

/// The answer of `plinth config check`.
#[derive(Serialize, JsonSchema)]
pub struct ConfigCheck {
    pub file: PathBuf,
    pub node: String,
    #[schemars(extend("const" = true))]
    pub ok: bool,
    pub registry: RegistryCheck,
}

/// Whether the configuration was compared with the cluster's registry, or why not.
#[derive(Serialize, JsonSchema)]
pub struct RegistryCheck {
    /// Whether the cluster has answered.
    pub asked: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notes: Option<Vec<String>>,
    /// Why it has not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The answer of `plinth config show --effective`.
#[derive(Serialize, JsonSchema)]
pub struct ConfigSources {
    pub items: Vec<SettingSource>,
    pub chosen: Chosen,
}

/// The memory budgets and threads that nodes choose on a server with this memory and these processors.
#[derive(Serialize, JsonSchema)]
pub struct Chosen {
    pub memory_bytes: u64,
    pub processors: u64,
    /// Bytes or threads, by the names that `docs/operations/hardware.md` explains.
    pub values: std::collections::BTreeMap<String, u64>,
}

/// A setting, and where its value comes from.
#[derive(Serialize, JsonSchema)]
pub struct SettingSource {
    pub key: String,
    pub value: Value,
    pub source: String,
}

/// The answer of `plinth config diff`.
#[derive(Serialize, JsonSchema)]
pub struct ConfigDiff {
    pub items: Vec<SettingDifference>,
}

/// A setting that differs; null on the side that lacks it.
#[derive(Serialize, JsonSchema)]
pub struct SettingDifference {
    pub key: String,
    pub one: Value,
    pub other: Value,
}

/// The answer of `plinth raft recover`.
#[derive(Serialize, JsonSchema)]
pub struct RaftRecovery {
    pub cluster: String,
    pub node: String,
    pub changed: bool,
    pub interrupted: bool,
    pub only_voter: bool,
    pub groups: Vec<HeldGroup>,
    /// The shards that were moving between sets, and go on from this node only with `--take`.
    pub moving: Vec<u64>,
    pub others: Vec<OtherVoter>,
}

/// The state of a Raft group on the node that is left.
#[derive(Serialize, JsonSchema)]
pub struct HeldGroup {
    pub group: u64,
    pub term: u64,
    pub last: u64,
    pub time: Time,
    pub voters: Vec<String>,
}

/// A voter that the recovery leaves behind.
#[derive(Serialize, JsonSchema)]
pub struct OtherVoter {
    pub node: String,
    pub id: u64,
    pub address: String,
    pub has_other_roles: bool,
}

/// The answer of `plinth cert reissue`.
#[derive(Serialize, JsonSchema)]
pub struct CertificatesReissued {
    pub items: Vec<ReissuedCertificate>,
}

/// A new certificate.
#[derive(Serialize, JsonSchema)]
pub struct ReissuedCertificate {
    pub certificate: PathBuf,
    pub node: u64,
    #[schemars(with = "Time")]
    pub ends: String,
    #[schemars(extend("pattern" = SERIAL))]
    pub serial: String,
}

/// The answer of `plinth cert operator`.
#[derive(Serialize, JsonSchema)]
pub struct OperatorProfile {
    pub operator: String,
    pub profile: PathBuf,
    #[schemars(with = "Time")]
    pub ends: String,
    #[schemars(extend("pattern" = SERIAL))]
    pub serial: String,
}

/// The answer of `plinth cert s3`.
#[derive(Serialize, JsonSchema)]
pub struct ServerCertificate {
    pub certificate: PathBuf,
    pub private_key: PathBuf,
    pub s3_ca: PathBuf,
}

/// The answer of `plinth recover scan`.
#[derive(Clone, Default, Serialize, JsonSchema)]
pub struct RecoveryScan {
    pub objects: u64,
    /// Writes that may be incomplete or mixed.
    pub doubtful: u64,
    pub older: u64,
    /// Their key can't be the name of a file.
    pub renamed: u64,
    pub unreadable: u64,
    pub without_key: u64,
    pub disk_problems: u64,
    pub bytes: u64,
}

/// The answer of `plinth profile`.
#[derive(Serialize, JsonSchema)]
pub struct ProfileList {
    pub items: Vec<ProfileItem>,
}

/// A profile with a name.
#[derive(Serialize, JsonSchema)]
pub struct ProfileItem {
    pub name: String,
    pub current: bool,
    pub cluster: Option<String>,
    pub file: PathBuf,
}

/// The answer of `plinth size`.
#[derive(Serialize, JsonSchema)]
pub struct Size {
    #[schemars(extend("pattern" = CODE))]
    pub code: String,
    pub raw_bytes: u64,
    pub usable_bytes: u64,
    pub objects: u64,
    pub disk_rebuild_seconds: u64,
    pub node_rebuild_seconds: Option<u64>,
    pub nines: f64,
    pub losses_per_year: f64,
    pub metadata_bytes: u64,
    pub storage_memory_bytes: u64,
    pub meta_memory_bytes: u64,
    pub gateway_memory_bytes: u64,
    /// The code of the pool for small objects; null without NVMe drives.
    pub nvme_code: Option<String>,
    /// What that pool holds of objects of 64 KiB.
    pub nvme_objects: Option<u64>,
    /// The time to rebuild a full disk as the drives and the objects' size suggest it. No other figure depends on it.
    pub by_drives: plinth_admin::health::rebuild_speed::RebuildEstimate,
    /// With `--domains`: the chosen code, and the usual codes that survive the loss of a rack.
    pub codes: Vec<SizedCode>,
    pub backup: SizedBackup,
    pub chosen: Chosen,
    /// The same cluster with its objects in packs. Null if objects of this size are not packed.
    pub packed: Option<SizedPacks>,
}

/// A planned cluster that is full of packed objects.
#[derive(Serialize, JsonSchema)]
pub struct SizedPacks {
    pub usable_bytes: u64,
    pub objects: u64,
    /// Bytes on disks for each byte of an object, with parity, padding and headers.
    pub bytes_per_byte: f64,
    /// The same for an object that is not packed.
    pub unpacked_bytes_per_byte: f64,
    pub metadata_bytes: u64,
    pub storage_memory_bytes: u64,
}

/// The backup agents of a planned cluster when it is full. All figures are computed, for equal ranges of shards.
#[derive(Serialize, JsonSchema)]
pub struct SizedBackup {
    pub agents: u64,
    /// The most agents that a cluster can have.
    pub agents_max: u64,
    /// The smallest `pack_bytes` with which a backup uses at most half of each limit of its repository.
    pub pack_bytes: u64,
    pub first_backup_seconds: u64,
    /// The time of an incremental backup without any changes.
    pub incremental_seconds: u64,
    /// The volumes in one agent's repository.
    pub packs: u64,
    /// The requests that one agent sends a day for all volumes together: to list them, and under object lock to renew their locks.
    pub daily_listing_requests: u64,
    pub daily_lock_requests: u64,
    /// The time in which all agents together restore the cluster.
    pub restore_seconds: u64,
    /// The rate of each agent that the times assume.
    pub assumed_bytes_per_second: u64,
}

/// What a code gives on the racks of a planned cluster.
#[derive(Serialize, JsonSchema)]
pub struct SizedCode {
    #[schemars(extend("pattern" = CODE))]
    pub code: String,
    pub usable_bytes: u64,
    /// The most fragments of a stripe in one rack.
    pub fragments_per_domain: usize,
    /// How many more disks may be lost after any one rack; null if the loss of a rack loses data.
    pub spare_disks: Option<usize>,
    /// Whether writes go on without any one rack, if the voters that are left are a majority.
    pub writes_without_domain: bool,
}

/// The answer of `plinth bench drive`.
#[derive(Serialize, JsonSchema)]
pub struct DriveBench {
    pub write_bytes_per_second: u64,
    pub read_bytes_per_second: u64,
    pub random_reads_per_second: u64,
    /// With 16 reads at once.
    pub queued_random_reads_per_second: u64,
    pub syncs_per_second: u64,
}

/// The answer of `plinth bench net`.
#[derive(Serialize, JsonSchema)]
pub struct NetBench {
    /// The median, in microseconds.
    pub round_trip_us: u64,
    pub round_trip_p99_us: u64,
    pub sent_bytes_per_second: u64,
    pub received_bytes_per_second: u64,
}

/// The answer of `plinth diag`: the archive's manifest.
#[derive(Serialize, JsonSchema)]
pub struct DiagBundle {
    pub file: PathBuf,
    pub created: Time,
    pub by_version: String,
    pub redacted: bool,
    pub items: Vec<BundleEntry>,
    pub missing: Vec<MissingEntry>,
}

/// A file in the archive.
#[derive(Serialize, JsonSchema)]
pub struct BundleEntry {
    pub path: String,
    pub bytes: usize,
    pub sha256: String,
}

/// A file that could not be collected.
#[derive(Clone, Serialize, JsonSchema)]
pub struct MissingEntry {
    pub path: String,
    pub error: String,
}

/// The answer of `plinth disk prepare`.
#[derive(Serialize, JsonSchema)]
pub struct DiskPrepared {
    pub folder: String,
    pub drive: Option<PathBuf>,
    pub serial: Option<String>,
    pub uuid: Option<String>,
    pub prepared: bool,
}

/// The answer of `plinth disk erase`.
#[derive(Serialize, JsonSchema)]
pub struct DriveErased {
    pub disk: String,
    pub drive: String,
    pub serial: String,
    pub erased: bool,
}

/// The answer of `plinth console init`.
#[derive(Serialize, JsonSchema)]
pub struct ConsoleInit {
    pub config: PathBuf,
    pub url: String,
    pub s3_ca: PathBuf,
}

/// The answer of `plinth console user add` and reset.
#[derive(Serialize, JsonSchema)]
pub struct ConsoleUser {
    pub name: String,
    pub password: Option<String>,
    pub factor: String,
    pub uri: String,
}

/// The answer of `plinth console user list` and remove.
#[derive(Serialize, JsonSchema)]
pub struct ConsoleUserList {
    pub items: Vec<AccountItem>,
}

/// The answer of `plinth census compare`.
#[derive(Serialize, JsonSchema)]
pub struct OfflineCensus {
    #[serde(flatten)]
    pub report: OfflineReport,
    /// Whether every stripe has all its fragments.
    pub whole: bool,
}

/// The answer of `plinth config default` is the text of a file; `plinth config show` gives its sections, whose settings are not
/// described here.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub enum Config {
    Defaults {
        toml: String,
    },
    #[schemars(schema_with = "sections")]
    Settings(Box<plinth_node::config::Config>),
}

/// Describes a configuration by its sections. `docs/reference/settings.md` has their keys.
fn sections(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    let names =
        "node transport security cluster location meta kms storage tracing gateway s3 scrub observability log test";
    let sections = names.split(' ').map(|name| (name, serde_json::json!({"type": "object"})));
    schemars::json_schema!({"properties": Value::from_iter(sections), "required": ["node"]})
}

plinth_diagnostics::kinds!(
    AccessRequest,
    SignerFile,
    OperatorAccess,
    ClientSettings,
    Warehouse,
    Table,
    TableList,
    TableCheckList,
    TableCleanList,
    TableRepair,
    Demo,
    ClusterInit,
    Joined,
    ConfigCheck,
    ConfigSources,
    ConfigDiff,
    RaftRecovery,
    CertificatesReissued,
    ServerCertificate,
    RecoveryScan,
    ProfileList,
    Size,
    DriveBench,
    NetBench,
    DiagBundle,
    DiskPrepared,
    DriveErased,
    ConsoleInit,
    ConsoleUser,
    ConsoleUserList,
    OfflineCensus,
    MoveIn,
    Config
);
plinth_diagnostics::kinds!(OperatorProfile as Operator);

/// Adds the schemas of these answers.
#[cfg(test)]
pub fn describe(schemas: &mut plinth_diagnostics::schema::Schemas) {
    use plinth_diagnostics::answer::Answer;
    AccessRequest::describe(schemas);
    SignerFile::describe(schemas);
    OperatorAccess::describe(schemas);
    ClientSettings::describe(schemas);
    Warehouse::describe(schemas);
    Table::describe(schemas);
    TableList::describe(schemas);
    TableCheckList::describe(schemas);
    TableCleanList::describe(schemas);
    TableRepair::describe(schemas);
    Demo::describe(schemas);
    ClusterInit::describe(schemas);
    Joined::describe(schemas);
    ConfigCheck::describe(schemas);
    ConfigSources::describe(schemas);
    ConfigDiff::describe(schemas);
    RaftRecovery::describe(schemas);
    CertificatesReissued::describe(schemas);
    ServerCertificate::describe(schemas);
    RecoveryScan::describe(schemas);
    ProfileList::describe(schemas);
    Size::describe(schemas);
    DriveBench::describe(schemas);
    NetBench::describe(schemas);
    DiagBundle::describe(schemas);
    DiskPrepared::describe(schemas);
    DriveErased::describe(schemas);
    ConsoleInit::describe(schemas);
    ConsoleUser::describe(schemas);
    ConsoleUserList::describe(schemas);
    OfflineCensus::describe(schemas);
    MoveIn::describe(schemas);
    Config::describe(schemas);
    OperatorProfile::describe(schemas);
    plinth_diagnostics::inspection::facts::Version::describe(schemas);
}
