//! The result types of the operators' commands for nodes, disks, layout plans, voters, certificates and upgrades.
//!
//! Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use super::disk_view::DiskShow;
use crate::inspection::findings::Finding;
use plinth_diagnostics::answer::{CODE, Change, SERIAL, Time, role_name};
use plinth_diagnostics::health::view::{DiskView, LayoutView, NodeView};
use plinth_diagnostics::inspection::facts::Version;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

plinth_diagnostics::kinds!(
    NodeList,
    Node,
    NodeChange,
    DomainChange,
    StopCheck,
    DiskList,
    DiskPlace,
    LayoutChange,
    LayoutHistory,
    RaftStatus,
    VoterChange,
    ClockChange,
    ClockCorrection,
    JoinToken,
    JoinTokenList,
    JoinTokenChange,
    CertificateList,
    CertificateChange,
    Placement,
    UpgradeCheck,
    UpgradeStatus,
    UpgradeChange,
    Disk,
    Layout,
    DiskChange,
    LayoutPlan,
    PoolList,
    PoolChange,
    PackStatus,
    ShardList,
    ShardSplit,
    ShardReindex,
    ShardMove
);

/// The answer of `plinth shard list`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ShardList {
    pub items: Vec<Shard>,
    pub sets: Vec<MetaSet>,
    /// Whether a majority of the metadata nodes confirmed this.
    pub authoritative: bool,
}

/// An object shard. Its leader and its figures are null if it has not answered.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Shard {
    pub group: u64,
    /// The lowest bucket id of its range.
    pub first_bucket: String,
    /// That bucket's name, if the range begins at one that exists, and its first key there.
    pub first_bucket_name: Option<String>,
    pub first_key: String,
    /// The shard that it was split from.
    pub split_from: Option<u64>,
    /// The new shard of a split that is planned.
    pub splits_into: Option<u64>,
    /// While it removes the rows of the other half of a split: how many have gone. Until then its figures may count those too.
    pub trimmed_rows: Option<u64>,
    /// Its set of metadata nodes, and the one that it moves to. They are equal while it moves to a new member of its own.
    pub set: u32,
    pub moves_to: Option<u32>,
    /// The copy of its rows that a move is making.
    pub copy: Option<ShardCopy>,
    pub leader: Option<String>,
    pub voters: Vec<String>,
    /// Buckets that have objects in it.
    pub buckets: Option<u64>,
    pub objects: Option<u64>,
    pub bytes: Option<u64>,
    /// Whether its index of stripes is complete.
    pub indexed: Option<bool>,
    /// While the index is being filled: the objects and parts that have been gone through.
    pub indexed_rows: Option<u64>,
}

/// Metadata nodes that hold the same shards.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MetaSet {
    pub set: u32,
    pub nodes: Vec<String>,
    pub shards: usize,
    /// In the shards that have answered.
    pub objects: u64,
}

/// How far a node has copied a shard.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ShardCopy {
    pub node: String,
    pub bytes: u64,
    pub total_bytes: u64,
}

/// The answer of `plinth shard reindex`.
#[derive(Serialize, JsonSchema)]
pub struct ShardReindex {
    pub group: u64,
}

/// The answer of `plinth shard move`.
#[derive(Serialize, JsonSchema)]
pub struct ShardMove {
    pub group: u64,
    pub set: u32,
    /// Whether it is there.
    pub moved: bool,
}

/// The answer of `plinth shard split`.
#[derive(Serialize, JsonSchema)]
pub struct ShardSplit {
    pub group: u64,
    /// The new shard, and the bucket and key with which it begins.
    pub new_group: u64,
    pub bucket: String,
    pub key: String,
    /// Whether each half has removed the rows of the other.
    pub trimmed: bool,
}

/// The answer of `plinth pool list`.
#[derive(Serialize, JsonSchema)]
pub struct PoolList {
    pub items: Vec<plinth_diagnostics::health::pools::PoolView>,
    /// Whether a majority of the metadata nodes confirmed this.
    pub authoritative: bool,
}

/// The answer of `plinth pack status`.
#[derive(Serialize, JsonSchema)]
pub struct PackStatus {
    pub packing: plinth_diagnostics::packs::PackingView,
}

/// The answer of a command that changes pools, storage classes or the daily packing.
#[derive(Serialize, JsonSchema)]
pub struct PoolChange {
    pub message: String,
}

/// The answer of `plinth node list`.
#[derive(Serialize, JsonSchema)]
pub struct NodeList {
    pub items: Vec<NodeView>,
    pub authoritative: bool,
}

/// The answer of `plinth node show`.
#[derive(Serialize, JsonSchema)]
pub struct Node {
    pub node: NodeView,
    pub changed: Option<Cause>,
    pub cordon: Option<Cause>,
    pub disks: Vec<DiskView>,
    pub problems: Vec<String>,
    pub cordon_ends: Option<Time>,
    pub denial_ends: Option<Time>,
    pub authoritative: bool,
}

/// Since when a state holds, and why.
#[derive(Serialize, JsonSchema)]
pub struct Cause {
    pub at: Time,
    pub reason: String,
}

/// The answer of `plinth node cordon`, uncordon, deny, undeny, remove, start and stop.
#[derive(Serialize, JsonSchema)]
pub struct NodeChange {
    pub node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cordoned: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub denied: Option<bool>,
    pub message: String,
}

/// The answer of `plinth node set-domain`.
#[derive(Serialize, JsonSchema)]
pub struct DomainChange {
    /// The nodes of the machine.
    pub nodes: Vec<String>,
    pub domain: String,
    /// The earlier domain of the node that was named.
    pub domain_before: String,
    /// False for a dry run, and if all nodes were in that domain already.
    pub changed: bool,
    /// What the layout seemed to survive with the earlier domain.
    pub redundancy_before: String,
    /// What it survives with the new domain, until data has moved.
    pub redundancy: String,
    /// What it will survive after a rebalance. Null if none is needed, or none can be planned now.
    pub redundancy_planned: Option<String>,
    /// What a rebalance will not mend.
    pub warnings: Vec<String>,
    /// The command that plans the moves; null if no data needs to move.
    pub next: Option<String>,
}

/// The answer of `plinth node stop-check`.
#[derive(Serialize, JsonSchema)]
pub struct StopCheck {
    pub nodes: Vec<String>,
    pub safe_to_stop: bool,
    pub stops: BTreeSet<&'static str>,
    pub reason: String,
}

/// The answer of `plinth disk list`.
#[derive(Serialize, JsonSchema)]
pub struct DiskList {
    pub items: Vec<DiskView>,
    pub authoritative: bool,
}

/// The answer of `plinth disk locate`.
#[derive(Serialize, JsonSchema)]
pub struct DiskPlace {
    pub disk: String,
    pub node: String,
    pub domain: String,
    pub address: String,
    pub path: String,
    pub mount: Option<String>,
    pub device: Option<String>,
    pub model: Option<String>,
    pub serial: Option<String>,
}

/// The answer of `plinth layout apply`, and layout plan --apply.
#[derive(Serialize, JsonSchema)]
pub struct LayoutChange {
    /// Set if the loss of one machine or failure domain would lose data, or if a machine's rack is unnamed. One warning a line.
    pub warning: Option<String>,
    /// Null if layout apply without a plan finds nothing to do.
    pub plan: Option<String>,
    /// Only of layout apply without a plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    pub changed: bool,
    pub version: u64,
}

/// The answer of `plinth layout history`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct LayoutHistory {
    pub version: u64,
    pub items: Vec<Plan>,
}

/// A layout plan, and what became of it.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    pub plan: String,
    #[schemars(extend("enum" = ["planned", "applied", "stale", "expired"]))]
    pub state: String,
    pub base_version: u64,
    /// The options that it was made with.
    pub order: String,
    pub expires: Time,
    pub created: Change,
    pub applied: Option<Change>,
}

/// The change of the placement groups for new objects.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct GroupsChange {
    pub added: u64,
    pub closed: u64,
    #[schemars(extend("pattern" = CODE))]
    pub code: String,
    #[schemars(extend("pattern" = CODE))]
    pub code_before: String,
    pub disks: Vec<String>,
    pub down_and_kept: Vec<String>,
    pub left_out: Vec<String>,
}

/// The answer of `plinth raft status`: each group as each metadata node sees it.
#[derive(Serialize, JsonSchema)]
pub struct RaftStatus {
    pub items: Vec<RaftGroup>,
    pub authoritative: bool,
}

/// A Raft group, as one metadata node sees it.
#[derive(Serialize, JsonSchema)]
pub struct RaftGroup {
    pub node: String,
    pub group: u64,
    /// A dash if it knows none.
    pub leader: String,
    pub term: u64,
    pub last_log: u64,
    pub applied: u64,
    pub voters: Vec<String>,
    pub learners: Vec<String>,
}

/// The answer of `plinth raft add` and remove.
#[derive(Serialize, JsonSchema)]
pub struct VoterChange {
    pub node: String,
    pub id: u64,
    pub votes: bool,
    pub voters: Vec<String>,
    pub groups: usize,
    pub message: String,
}

/// The answer of `plinth clock confirm`.
#[derive(Serialize, JsonSchema)]
pub struct ClockChange {
    pub time: Time,
    pub groups: usize,
}

/// The answer of `plinth clock correct`.
#[derive(Serialize, JsonSchema)]
pub struct ClockCorrection {
    /// The cluster's time after the correction.
    pub time: Time,
    /// By how much it goes back.
    pub corrected_ms: u64,
    /// The true time of the jump. Earlier dates stay as they are.
    pub since: Option<Time>,
    /// How far it is still ahead, because no recorded jump explains that.
    pub ahead_ms: u64,
    pub dry_run: bool,
}

/// The answer of `plinth cluster token create`.
#[derive(Serialize, JsonSchema)]
pub struct JoinToken {
    pub token: String,
    pub id: String,
    pub expires: Time,
    /// The address to join at.
    pub meta: String,
    /// The command to run on the new node.
    pub join: String,
}

/// The answer of `plinth cluster token list`.
#[derive(Serialize, JsonSchema)]
pub struct JoinTokenList {
    pub items: Vec<JoinTokenItem>,
}

/// A join token, without its secret.
#[derive(Serialize, JsonSchema)]
pub struct JoinTokenItem {
    pub id: String,
    #[schemars(extend("items" = role_name()))]
    pub roles: Vec<String>,
    pub expires: Time,
    /// The node that has used it. Several have commas between them.
    pub admitted: Option<String>,
    /// The nodes that it admits; empty for one node of any name.
    pub names: Vec<String>,
}

/// The answer of `plinth cluster token revoke`.
#[derive(Serialize, JsonSchema)]
pub struct JoinTokenChange {
    pub id: String,
    #[schemars(extend("const" = true))]
    pub revoked: bool,
}

/// The answer of `plinth cert list`.
#[derive(Serialize, JsonSchema)]
pub struct CertificateList {
    pub items: Vec<CertificateItem>,
}

/// A certificate that has not ended.
#[derive(Serialize, JsonSchema)]
pub struct CertificateItem {
    pub owner: String,
    pub node: u64,
    #[schemars(extend("items" = role_name()))]
    pub roles: Vec<String>,
    #[schemars(extend("enum" = ["VALID", "DENIED", "REVOKED"]))]
    pub state: &'static str,
    pub ends: Time,
    #[schemars(extend("pattern" = SERIAL))]
    pub serial: String,
    pub operator: Option<String>,
    /// Whether this command has used it.
    pub own: bool,
}

/// The answer of `plinth cert revoke`.
#[derive(Serialize, JsonSchema)]
pub struct CertificateChange {
    #[schemars(extend("pattern" = SERIAL))]
    pub serial: String,
    #[schemars(extend("const" = true))]
    pub revoked: bool,
}

/// The answer of `plinth placement show`.
#[derive(Serialize, JsonSchema)]
pub struct Placement {
    pub more: bool,
    pub items: Vec<PlacedStripe>,
}

/// A stripe or a placement group, with the disks of its fragments.
#[derive(Default, Serialize, JsonSchema)]
pub struct PlacedStripe {
    pub pg: u32,
    pub stripe: Option<String>,
    pub version: Option<String>,
    pub part: Option<u16>,
    pub bytes: Option<u64>,
    #[schemars(extend("pattern" = CODE))]
    pub code: String,
    pub may_lose_disks: i64,
    pub may_lose_domains: usize,
    pub fragments: Vec<PlacedFragment>,
}

/// A fragment; one that is missing has no disk.
#[derive(Serialize, JsonSchema)]
pub struct PlacedFragment {
    pub disk: Option<String>,
    pub domain: Option<String>,
    pub state: &'static str,
    pub verified_within_seconds: Option<u64>,
}

/// The answer of `plinth upgrade check`; also upgrade start if the check fails.
#[derive(Serialize, JsonSchema)]
pub struct UpgradeCheck {
    pub ok: bool,
    pub items: Vec<Finding>,
}

/// The answer of `plinth upgrade status` and start.
#[derive(Serialize, JsonSchema)]
pub struct UpgradeStatus {
    pub feature_level: u32,
    pub can_finalize: bool,
    pub job: Option<UpgradeJob>,
    pub items: Vec<NodePrograms>,
}

/// The latest upgrade.
#[derive(Serialize, JsonSchema)]
pub struct UpgradeJob {
    pub id: String,
    pub state: String,
    pub by: String,
    pub reason: String,
    pub step: Option<String>,
    pub driven: bool,
}

/// The program that a node runs, and the one that it would run after a restart.
#[derive(Serialize, JsonSchema)]
pub struct NodePrograms {
    pub name: String,
    pub domain: String,
    pub running: Option<Version>,
    pub staged: Option<Version>,
    pub note: Option<String>,
}

/// The answer of `plinth upgrade finalize`.
#[derive(Serialize, JsonSchema)]
pub struct UpgradeChange {
    pub feature_level: u32,
    pub changed: bool,
    pub message: String,
}

/// The answer of `plinth disk show`. What only its node knows is null if that does not answer.
#[derive(Serialize, JsonSchema)]
pub struct Disk {
    #[serde(flatten)]
    pub disk: DiskShow,
    pub authoritative: bool,
}

/// The answer of `plinth layout show`.
#[derive(Serialize, JsonSchema)]
pub struct Layout {
    #[serde(flatten)]
    pub layout: LayoutView,
    pub authoritative: bool,
}

/// The answer of `plinth disk replace`, return, retire, wipe and corrupt; disk drain and node drain; disk add.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub enum DiskChange {
    Changed {
        disk: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        wiped: Option<bool>,
        message: String,
    },
    Drained {
        names: Vec<String>,
        dry_run: bool,
        message: String,
    },
    Added {
        node: String,
        path: String,
        message: String,
    },
    /// The disks of a node or a failure domain.
    Several {
        disks: Vec<String>,
        message: String,
    },
}

/// The answer of `plinth layout plan`, and layout show PLAN. If there is nothing to do, the plan is null.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct LayoutPlan {
    #[serde(flatten)]
    pub made: Planned,
    pub groups: Option<GroupsChange>,
    pub warning: Option<String>,
}

/// A plan with its forecast, or none if there is nothing to do.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Planned {
    Nothing {
        plan: (),
    },
    Plan {
        #[serde(flatten)]
        plan: Box<Plan>,
        forecast: Forecast,
    },
}

/// The consequences of a plan.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Forecast {
    pub nodes: Vec<NodeForecast>,
    pub moved_slots: u64,
    pub moved_bytes: u64,
    pub rounds: u64,
    pub repacked_bytes: u64,
    pub seconds: u64,
    pub peak_extra_bytes: u64,
    pub peak_percent: u64,
    /// The reasons for which the moves will take longer than `seconds`.
    pub waits_for: Vec<String>,
    /// Further disks that may be lost meanwhile.
    pub losses_borne: u64,
}

/// The bytes of a node before and after a plan, and those that come and go.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct NodeForecast {
    pub node: String,
    pub before_bytes: u64,
    pub after_bytes: u64,
    pub in_bytes: u64,
    pub out_bytes: u64,
}
