//! The argument types of the operators' commands for nodes, disks, layout plans, voters, certificates and upgrades.
//!
//! The comment of a field is the help of its option.

#![allow(missing_docs, reason = "a comment on a flattened field would change the help")]

use crate::reason;
use clap::Args;
use clap::ValueEnum;
use plinth_local::quantities::Unit;
use plinth_local::quantities::{duration, size};
use plinth_protocol::cluster::pools::{POOL_NAME_BYTES_MAX, SMALL_OBJECT_BYTES, SPLIT_BYTES, is_pool_name};
use plinth_protocol::cluster::sets::{FIRST_SET, SETS_MAX};
use plinth_protocol::frame::FRAME_BYTES;
use plinth_protocol::meta::PlanName;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::repair::scrub::ScrubPart;
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::stripe::{Code, FRAGMENT_BYTES_MAX};
use std::time::Duration;

/// A role that a joining node may ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RoleChoice {
    /// Speaks S3.
    Gateway,
    /// Stores the metadata, and votes in its Raft groups.
    Meta,
    /// Keeps fragments.
    Storage,
}

impl From<RoleChoice> for plinth_protocol::Role {
    fn from(choice: RoleChoice) -> Self {
        match choice {
            RoleChoice::Gateway => plinth_protocol::Role::Gateway,
            RoleChoice::Meta => plinth_protocol::Role::Meta,
            RoleChoice::Storage => plinth_protocol::Role::Storage,
        }
    }
}

/// The request of `plinth node list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListNodes;

/// The request of `plinth node show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowNode {
    /// The node's name.
    pub name: String,
}

/// The request of `plinth node cordon`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CordonNode {
    /// The node's name.
    pub name: String,
    /// The reason, which `node show` shows.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
    /// The cordon expires after this time, such as 90s or 2h; at most 30d.
    #[arg(long = "for", value_name = "TIME", value_parser = restriction_time)]
    pub lasts: Option<Duration>,
}

/// The request of `plinth node uncordon`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct UncordonNode {
    /// The node's name.
    pub name: String,
}

/// The request of `plinth node set-domain`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SetDomain {
    /// The name of any node of the machine.
    pub name: String,
    /// The rack: a failure domain that `node list` shows, or a new name.
    pub domain: String,
    /// Changes only this node, and not the others at its address.
    #[arg(long)]
    pub node_only: bool,
    /// Shows what the change would do to redundancy, and changes nothing.
    #[arg(long)]
    pub dry_run: bool,
}

/// The request of `plinth node stop`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct StopNode {
    /// The node's name.
    pub name: String,
}

/// The request of `plinth node start`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct StartNode {
    /// The node's name.
    pub name: String,
}

/// The request of `plinth node stop-check`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CheckStop {
    /// The nodes' names.
    #[arg(required = true)]
    pub names: Vec<String>,
}

/// The request of `plinth node remove`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RemoveNode {
    /// The node's name.
    pub name: String,
    /// More nodes to remove.
    pub more: Vec<String>,
    /// Under an enforced security profile, also removes a node that has audit records which are not archived.
    #[arg(long)]
    pub lose_records: bool,
}

/// The request of `plinth node deny`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DenyNode {
    /// The node's name.
    pub name: String,
    /// The cluster admits the node again automatically after this time, such as 90s or 2h: for drills.
    #[arg(long = "for", value_name = "TIME", value_parser = restriction_time)]
    pub lasts: Option<Duration>,
}

/// The request of `plinth node undeny`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct UndenyNode {
    /// The node's name.
    pub name: String,
}

/// The request of `plinth cert list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListCertificates;

/// The request of `plinth cert revoke`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RevokeCertificate {
    /// The serial number, as `cert list` shows it.
    pub serial: String,
}

/// The request of `plinth disk list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListDisks;

/// The request of `plinth disk show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowDisk {
    /// The disk's name or id, as `disk list` shows them.
    pub name: String,
}

/// The request of `plinth disk corrupt`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CorruptDisk {
    /// A disk, or a metadata node.
    pub name: String,
    /// Of a disk: fragment, index or superblock. Of a metadata node: database, log or superblock.
    #[arg(long, default_value = "fragment", value_parser = scrub_part)]
    pub part: ScrubPart,
    /// How many fragments, from the newest one on.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=100))]
    pub count: u16,
}

/// The request of `plinth disk add`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AddDisk {
    /// The node's name.
    pub node: String,
    /// The folder on that node, where the disk is mounted; empty, or a disk of this cluster.
    pub path: String,
    /// Creates the folder if it does not exist, on whatever file system is at that path.
    #[arg(long)]
    pub create: bool,
}

/// The request of `plinth disk replace`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ReplaceDisk {
    /// The disk's name, as `disk list` shows it. A node's name stands for all its disks that are down.
    #[arg(required_unless_present = "domain")]
    pub name: Option<String>,
    /// All disks of this failure domain that are down.
    #[arg(long, value_name = "RACK", conflicts_with = "name")]
    pub domain: Option<String>,
    /// Goes on although objects can't be read without the disk, for example because a lock forbids their deletion. They stay
    /// listed as lost, and the other data is rebuilt.
    #[arg(long)]
    pub accept_losses: bool,
}

/// The request of `plinth disk retire`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RetireDisk {
    /// The disk's name, as `disk list` shows it.
    pub name: String,
    /// The disk's name again, to confirm. A retired disk can't return to service.
    #[arg(long, value_name = "NAME")]
    pub confirm: Option<String>,
    /// Retires a disk that other disks have replaced, although it may hold the last fragments of lost objects.
    #[arg(long)]
    pub accept_losses: bool,
}

/// The request of `plinth disk locate`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct LocateDisk {
    /// The disk's name or id, as `disk list` shows them.
    pub name: String,
}

/// The request of `plinth disk wipe`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct WipeDisk {
    /// The disk's name, as `disk list` shows it.
    pub name: String,
    /// The disk's name again, to confirm that its data is destroyed.
    #[arg(long, value_name = "NAME")]
    pub confirm: Option<String>,
}

/// The request of `plinth disk return`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ReturnDisk {
    /// The disk's name, as `disk list` shows it. A node's name stands for all its disks that were declared lost.
    #[arg(required_unless_present = "domain")]
    pub name: Option<String>,
    /// All disks of this failure domain that were declared lost.
    #[arg(long, value_name = "RACK", conflicts_with = "name")]
    pub domain: Option<String>,
}

/// Reads how long a cordon or a denial lasts.
pub fn restriction_time(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_millis(plinth_protocol::meta::RESTRICTION_MS_MAX);
    Some(duration(text)?).filter(|time| allowed.contains(time)).ok_or_else(|| "expected a time from 1s to 30d".into())
}

fn scrub_part(text: &str) -> Result<ScrubPart, &'static str> {
    let part = ScrubPart::ALL.iter().find(|part| part.name() == text);
    part.copied().ok_or("expected fragment, index, superblock, database or log")
}

/// What is to be emptied.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Drain {
    /// Names of disks, or of nodes for all disks that they have.
    #[arg(required = true)]
    pub names: Vec<String>,
    /// Says what would be done and changes nothing.
    #[arg(long)]
    pub dry_run: bool,
}

/// The request of `plinth cluster token create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CreateToken {
    /// Roles that the node may take.
    #[arg(long, value_enum, required = true, value_delimiter = ',')]
    pub roles: Vec<RoleChoice>,
    /// Minutes until the token expires: 1 to 1440.
    #[arg(long, default_value_t = 60, value_parser = Unit::Minutes.within::<u64>(1..=1440))]
    pub minutes: u64,
    /// Has the token admit each node of these names once, so that one approval covers several machines.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub names: Vec<String>,
}

/// The request of `plinth cluster token list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListTokens;

/// The request of `plinth cluster token revoke`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RevokeToken {
    /// The token's id, as `token list` shows it.
    pub id: String,
}

/// The request of `plinth raft status`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowRaft;

/// The request of `plinth raft add`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AddVoter {
    /// The node's name.
    pub name: String,
    /// The set of metadata nodes that it joins. The first set has the system group. A new number creates another set,
    /// which takes over some of the shards.
    #[arg(long, default_value_t = FIRST_SET, value_parser = set_number)]
    pub set: u32,
}

/// The request of `plinth raft remove`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RemoveVoter {
    /// The node's name.
    pub name: String,
}

/// The request of `plinth clock confirm`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ConfirmClock {
    /// Confirms it although it is ahead of this machine's clock. Objects then expire early by as much.
    #[arg(long)]
    pub accept_ahead: bool,
}

/// The request of `plinth clock correct`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CorrectClock {
    /// Shows how far the time would go back, and changes nothing.
    #[arg(long)]
    pub dry_run: bool,
}

/// The request of `plinth layout show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowLayout {
    /// A plan, as `layout plan` and `layout history` print it.
    pub plan: Option<PlanName>,
}

/// The request of `plinth layout apply`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ApplyLayout {
    /// The plan's number and hash, as `layout plan` prints them. Without it, the same as `layout plan --apply`.
    pub plan: Option<PlanName>,
    /// The reason, which is stored with the plan.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

/// The request of `plinth layout history`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListPlans;

/// The request of `plinth layout plan`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args)]
pub struct PlanLayout {
    /// The pool to lay out; without it, the default pool.
    #[arg(long, value_parser = pool_name)]
    pub pool: Option<String>,
    /// Code of new stripes as K+M; without it the cluster's own, which grows with the failure domains.
    #[arg(long)]
    pub code: Option<Code>,
    /// Leaves out disks that are down or on nodes that are down.
    #[arg(long)]
    pub skip_down: bool,
    /// Allows a code that tolerates fewer losses than the current one.
    #[arg(long)]
    pub less_redundancy: bool,
    /// Drains a disk, or all disks of a node.
    #[arg(long, value_name = "NAME")]
    pub drain: Vec<String>,
    /// Declares a disk that is down lost, or all disks of a node. Their data is rebuilt on other disks.
    #[arg(long, value_name = "NAME")]
    pub replace: Vec<String>,
    /// Moves stored data until each disk has its share.
    #[arg(long)]
    pub rebalance: bool,
    /// Rewrites stored data with the code of new objects.
    #[arg(long)]
    pub repack: bool,
    /// Applies the plan at once, without a review. This is meant for scripts.
    #[arg(long)]
    pub apply: bool,
    /// The reason, which is stored with the plan.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

/// Reads the name of a pool.
pub fn pool_name(text: &str) -> Result<String, String> {
    let wanted =
        || format!("expected up to {POOL_NAME_BYTES_MAX} lower-case letters, digits and dashes, a letter first");
    is_pool_name(text).then(|| text.into()).ok_or_else(wanted)
}

fn fragment_size(text: &str) -> Result<u32, String> {
    let bytes = Some(size(text)?).filter(|bytes| (2 * FRAME_BYTES as u64..=FRAGMENT_BYTES_MAX as u64).contains(bytes));
    bytes.map(|bytes| bytes as u32).ok_or_else(|| "expected a size from 128KiB to 4MiB".into())
}

fn split_size(text: &str) -> Result<u32, String> {
    u32::try_from(size(text)?).map_err(|_| "expected a size up to that of a fragment".into())
}

/// The request of `plinth shard list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListShards;

/// The request of `plinth shard split`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SplitShard {
    /// The shard that is to be halved, as plinth shard list names it.
    #[arg(value_parser = shard_number, required_unless_present = "bucket", conflicts_with = "bucket")]
    pub shard: Option<u64>,
    /// Split where this bucket begins instead, or at its --key. It may be empty.
    #[arg(long)]
    pub bucket: Option<String>,
    /// The first key of the new shard. No object needs to have it.
    #[arg(long, requires = "bucket", conflicts_with = "shard")]
    pub key: Option<String>,
    /// Also wait until each half has removed the rows of the other.
    #[arg(long)]
    pub wait: bool,
}

/// The request of `plinth shard reindex`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ReindexShard {
    /// The shard, as plinth shard list names it.
    #[arg(value_parser = shard_number)]
    pub shard: u64,
}

/// The request of `plinth shard move`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct MoveShard {
    /// The shard, as plinth shard list names it.
    #[arg(value_parser = shard_number)]
    pub shard: u64,
    /// The set of metadata nodes. Name the shard's current set to cancel a move in progress.
    #[arg(long, value_name = "SET", value_parser = set_number)]
    pub to: u32,
    /// Wait until the shard is there.
    #[arg(long)]
    pub wait: bool,
}

fn set_number(text: &str) -> Result<u32, String> {
    let number = text.parse().ok().filter(|number| (FIRST_SET..=SETS_MAX).contains(number));
    number.ok_or_else(|| format!("expected the number of a set, from {FIRST_SET} to {SETS_MAX}"))
}

/// Reads a shard's name, or its number alone.
/// Parses the name of a shard.
pub fn shard_number(text: &str) -> Result<u64, String> {
    let number = text.strip_prefix('g').unwrap_or(text).parse();
    number.map_err(|_| "expected a shard as plinth shard list names it, such as g1".into())
}

/// The request of `plinth pack status`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowPacks;

/// The request of `plinth pack daily`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SetDailyPacking {
    /// Whether the daily job packs small objects.
    pub setting: OnOrOff,
}

/// The value of a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum OnOrOff {
    /// It does.
    On,
    /// It does not.
    Off,
}

/// The request of `plinth pool list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListPools;

/// The request of `plinth pool create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CreatePool {
    /// The pool's name.
    #[arg(value_parser = pool_name)]
    pub name: String,
    /// Code of its stripes as K+M.
    #[arg(long)]
    pub code: Code,
    /// New disks of this class join the pool automatically: hdd or nvme.
    #[arg(long, value_name = "CLASS")]
    pub device: Option<DeviceClass>,
    /// Its largest fragment, 128KiB to 4MiB; without it, that of the default pool.
    #[arg(long, value_name = "SIZE", value_parser = fragment_size)]
    pub fragment_size: Option<u32>,
    /// Objects up to this size are kept whole, with a copy for each parity fragment: one seek reads them.
    #[arg(long, value_name = "SIZE", default_value_t = SPLIT_BYTES, value_parser = split_size)]
    pub split_size: u32,
}

/// The request of `plinth pool add`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AddToPool {
    /// The pool's name.
    pub pool: String,
    /// Names of disks, or of nodes for all their disks of the pool's class.
    #[arg(required = true)]
    pub names: Vec<String>,
}

/// The request of `plinth pool remove`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RemovePool {
    /// The pool's name.
    pub name: String,
}

/// The request of `plinth pool map`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct MapClass {
    /// STANDARD, REDUCED_REDUNDANCY, STANDARD_IA, INTELLIGENT_TIERING, ONEZONE_IA or GLACIER_IR.
    pub class: StorageClass,
    /// The pool of its objects.
    pub pool: String,
    /// The pool of its small objects, while that has room.
    #[arg(long, value_name = "POOL")]
    pub small: Option<String>,
    /// The largest object that counts as small.
    #[arg(long, value_name = "SIZE", default_value_t = SMALL_OBJECT_BYTES, value_parser = size, requires = "small")]
    pub small_size: u64,
}

/// The request of `plinth pool unmap`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct UnmapClass {
    /// STANDARD, REDUCED_REDUNDANCY, STANDARD_IA, INTELLIGENT_TIERING, ONEZONE_IA or GLACIER_IR.
    pub class: StorageClass,
}

/// The request of `plinth placement show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowPlacement {
    /// BUCKET/KEY, for all its versions and uploads; or the number of a placement group.
    pub target: String,
    /// Most stripes.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
}

/// The request of `plinth upgrade check`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CheckUpgrade {
    #[command(flatten)]
    pub conditions: Conditions,
}

/// The request of `plinth upgrade status`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowUpgrade;

/// The request of `plinth upgrade pause`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct PauseUpgrade {
    /// The reason, which `upgrade status` shows.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

/// The request of `plinth upgrade finalize`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct FinalizeUpgrade {
    /// The cluster's name.
    #[arg(long, value_name = "CLUSTER_NAME")]
    pub confirm: Option<String>,
}

/// What an upgrade demands of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Conditions {
    /// The version that must be installed.
    pub version: Option<String>,
    /// A code of `plinth status` that does not block the upgrade.
    #[arg(long, value_name = "CODE")]
    pub accept: Vec<String>,
    /// Also restarts a node without which reads, writes or service stop, such as the only gateway.
    #[arg(long)]
    pub allow_outage: bool,
    /// Also restarts the nodes whose plinth.toml or conf.d has changed. No new program is needed then.
    #[arg(long)]
    pub settings: bool,
}

/// The request of `plinth upgrade start`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct StartUpgrade {
    #[command(flatten)]
    pub conditions: Conditions,
    /// The pause after each step, which gives load balancers time to find a restarted gateway.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub settle: Duration,
    /// How long it waits for a node to be back, or for the cluster to be healthy, before it gives up.
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration)]
    pub patience: Duration,
    /// The reason, which is stored with the job.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}
