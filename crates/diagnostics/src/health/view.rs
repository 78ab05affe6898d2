//! The views of the cluster that operators see (status, nodes, disks, layout), as pure functions of the cluster map and
//! the counters.

use crate::health::pools::{self, PoolView};
pub use crate::health::verdict::Reason;
use crate::health::verdict::{self, Collected, DOMAIN_DOWN, DownDomain, NeededDomain, StopAnswer};
use crate::repair::redundancy::Redundancy;
use crate::wording::{bytes_text, disk_state_text, state_text};
use plinth_keys::kms::settings::Provider;
use plinth_protocol::Role;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, NodeRecord, State};
use plinth_protocol::cluster::shard_usage::total_of;
use plinth_protocol::meta::ShardStat;
use plinth_protocol::text::one_line;
use plinth_state::cluster::racks;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The cluster on one screen.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct StatusView {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id.
    pub id: String,
    /// `OK`, `WARN` or `CRITICAL`.
    #[schemars(extend("enum" = ["OK", "WARN", "CRITICAL"]))]
    pub health: &'static str,
    /// Why it is not OK, the worst first, each with what to do.
    pub reasons: Vec<Reason>,
    /// Whether a majority of the metadata nodes confirmed this; else it is what those that answer had seen.
    pub authoritative: bool,
    /// The map's epoch.
    pub epoch: u64,
    /// Whether reads work: a gateway serves, and the metadata answers. Some objects may lack their shard (`silent_shards`) or
    /// disks (D202) all the same.
    pub reads: bool,
    /// Whether reads work, but some objects can't be read: their shard is silent, or their stripes have too few fragments.
    pub reads_partly: bool,
    /// Whether objects of any size can be written.
    pub writes: bool,
    /// The accounts whose writes the cluster refuses all the same, because it is not the active site of their pair.
    pub read_only_accounts: Vec<String>,
    /// Why writes, or reads too, would not survive the loss of one failure domain; null if the layout tolerates that.
    pub needed_domain: Option<String>,
    /// What removes that dependence.
    pub needed_domain_remedy: Option<String>,
    /// The failure domain that has all the gateways, so that S3 stops without it; null if they are in several.
    pub gateway_domain: Option<String>,
    /// The failure domains of several nodes, none of which serves.
    pub down_domains: Vec<DownDomain>,
    /// What gave no answer in time, so that warnings about it may be missing.
    pub unchecked: Vec<&'static str>,
    /// Gateways that serve.
    pub gateways_up: usize,
    /// Gateways in all.
    pub gateways: usize,
    /// Voters that answer and take part in all their groups.
    pub voters_up: usize,
    /// Voters in all.
    pub voters: usize,
    /// Raft groups.
    pub groups: usize,
    /// Groups without a leader.
    pub leaderless: usize,
    /// Object shards that did not answer; their objects are not counted.
    pub silent_shards: usize,
    /// Voters that may be lost more.
    pub can_lose: usize,
    /// Storage nodes that are up, and in all.
    pub storage_up: usize,
    /// Storage nodes in all.
    pub storage: usize,
    /// Disks that are up.
    pub disks_up: usize,
    /// Disks in all.
    pub disks: usize,
    /// The code of new stripes in the default pool.
    #[schemars(extend("pattern" = crate::answer::CODE))]
    pub code: String,
    /// Stripes that lack fragments; nothing where the shards were not asked, and so for the other counts.
    pub owed_stripes: Option<u64>,
    /// How long their repair still takes at the pace of the last minutes, if it has made progress.
    pub repair_seconds: Option<u64>,
    /// Stripes by the fragments that they lack: missing ones, and those on disks that don't serve.
    pub stripes: Option<Redundancy>,
    /// Stripes that lack fragments and would not survive another loss.
    pub exposed_stripes: Option<u64>,
    /// Stripes that have lost more fragments than their code bears.
    pub lost_stripes: Option<u64>,
    /// Stripes with fragments on disks that are being emptied.
    pub away_stripes: Option<u64>,
    /// Objects and parts with narrow stripes, which wait to be widened, in the shards that answered.
    pub narrow_objects: u64,
    /// Their bytes, without parity.
    pub narrow_bytes: u64,
    /// What their widening waits for, where that was asked.
    pub widening_waits_for: Vec<String>,
    /// Object bytes that fit until the write stop.
    pub usable_bytes: u64,
    /// Bytes on disks, parity included.
    pub used_bytes: u64,
    /// The pools, the default one first.
    pub pools: Vec<PoolView>,
    /// What packs save, and what waits to be packed. Null below feature level 21, and if the shards were not asked.
    pub packing: Option<crate::packs::PackingView>,
    /// Live objects.
    pub objects: Option<u64>,
    /// Their bytes.
    pub object_bytes: Option<u64>,
    /// Deleted stripes that wait for the safe point.
    pub deferred_deletes: Option<u64>,
    /// Milliseconds by which expiry waits since a jump of time that nobody has confirmed.
    pub expiry_held_ms: u64,
    /// What is worth knowing about the layout, and is no reason of the verdict.
    pub layout_notes: Vec<String>,
    /// A sentence for each thing that a job waits for, where that was asked.
    pub waiting: Vec<String>,
    /// What scrubs have found, where nodes were asked for it.
    pub scrub: Option<crate::repair::scrub::ScrubView>,
    /// The grants for backups and restores.
    #[serde(serialize_with = "crate::backup::agents::serialize")]
    #[schemars(with = "Vec<crate::backup::agents::GrantView>")]
    pub backups: Vec<crate::backup::agents::Agent>,
    /// What the backup agents have together. Null without a backup agent, or if the grants are not known.
    pub backup_coverage: Option<crate::backup::coverage::BackupCoverage>,
    /// The KMS providers with which the metadata nodes that answer wrap new KEKs.
    pub kms: BTreeSet<String>,
    /// Whether one of them keeps its keys in files.
    pub kms_for_trials: bool,
    /// The program's version.
    pub version: &'static str,
}

/// The codes of disks that are up and take no writes: full ones and failing ones.
const UNFIT_DISK_CODES: [&str; 2] = ["D204", "D209"];

/// Returns the failure domain that has all the gateways, if one has.
pub fn gateway_domain(map: &ClusterMap) -> Option<String> {
    let gateways = map.nodes.iter().filter(|node| node.roles.contains(&Role::Gateway));
    let domains = BTreeSet::from_iter(gateways.filter(|node| node.state != State::Retired).map(|node| &node.domain));
    domains.first().filter(|_| domains.len() == 1).map(ToString::to_string)
}

/// Returns the failure domains that the service or the stored data can't do without.
fn needed_domains(collected: &Collected<'_>) -> Vec<NeededDomain> {
    let mut needed = verdict::needed_domains(collected);
    // New stripes can avoid a crowded rack that stored ones depend on.
    let exposure = collected.shards.filter(|_| needed.is_empty()).and_then(|_| collected.exposure());
    needed.extend(exposure.map(|exposure| NeededDomain {
        text: "the loss of one failure domain can make stored objects unreadable".into(),
        remedy: exposure.remedy(),
    }));
    needed
}

/// Shows a cluster and judges it.
pub fn status(collected: &Collected<'_>) -> StatusView {
    let verdict = verdict::judge(collected);
    let map = collected.map;
    let shards = collected.shards.unwrap_or_default();
    let is_storage = |node: &&NodeRecord| node.roles.contains(&Role::Storage) && node.state != State::Retired;
    let storage: Vec<&NodeRecord> = map.nodes.iter().filter(is_storage).collect();
    let disks: Vec<&DiskRecord> = map.disks.iter().filter(|disk| disk.state != State::Retired).collect();
    let serving: Vec<&DiskRecord> = map.disks.iter().filter(|disk| collected.disk_serves(disk)).collect();
    let sum = |values: &mut dyn Iterator<Item = u64>| values.fold(0, u64::saturating_add);
    // What nobody could be asked is not known, which is not 0.
    let total = |of: fn(&ShardStat) -> u64| Some(collected.shards?.iter().map(of).fold(0, u64::saturating_add));
    let kms: BTreeSet<String> = collected.answers.values().flatten().filter_map(|report| report.kms.clone()).collect();
    let pools = pools::view(collected);
    let silent_shards = collected.shards.map_or(0, |shards| map.shards.len().saturating_sub(shards.len()));
    let needed = needed_domains(collected);
    StatusView {
        cluster: map.name.clone(),
        id: map.cluster.to_string(),
        health: verdict.health(),
        authoritative: collected.confirmed,
        epoch: map.epoch.0,
        reads: verdict.reads(),
        reads_partly: verdict.reads() && (silent_shards > 0 || verdict.has_unreadable_objects),
        writes: verdict.writes(),
        read_only_accounts: collected.site.map(|pair| pair.read_only_accounts().to_vec()).unwrap_or_default(),
        needed_domain: joined(needed.iter().map(|it| &*it.text).collect()),
        needed_domain_remedy: joined(needed.iter().map(|it| &*it.remedy).collect()),
        gateway_domain: gateway_domain(map),
        unchecked: Vec::new(),
        gateways_up: verdict.gateways.0,
        gateways: verdict.gateways.1,
        voters_up: verdict.metadata.voters_up,
        voters: verdict.metadata.voters,
        groups: 1 + map.shards.len(),
        leaderless: verdict.metadata.leaderless,
        silent_shards,
        can_lose: verdict.metadata.can_lose,
        storage_up: storage.iter().filter(|node| collected.serves(node)).count(),
        storage: storage.len(),
        disks_up: serving.len(),
        disks: disks.len(),
        code: map.code.to_string(),
        owed_stripes: total(|shard| shard.fill_ins),
        repair_seconds: total(|shard| shard.fill_ins).and_then(|degraded| repair_seconds(collected, degraded)),
        stripes: collected.stripes.cloned(),
        exposed_stripes: collected.shards.map(|_| collected.endangered().0),
        lost_stripes: collected.shards.map(|_| collected.endangered().1),
        away_stripes: total(|shard| shard.away.unwrap_or(0)),
        narrow_objects: total(|shard| shard.narrow.map_or(0, |it| it.rows)).unwrap_or(0),
        narrow_bytes: total(|shard| shard.narrow.map_or(0, |it| it.bytes)).unwrap_or(0),
        widening_waits_for: Vec::new(),
        usable_bytes: sum(&mut pools.iter().map(|pool| pool.usable_bytes)),
        used_bytes: sum(&mut disks.iter().map(|disk| disk.used_bytes.unwrap_or(0))),
        pools,
        packing: collected.shards.and_then(|shards| crate::packs::PackingView::of(map, shards)),
        objects: collected.shards.map(|shards| total_of(shards).objects),
        object_bytes: collected.shards.map(|shards| total_of(shards).bytes),
        deferred_deletes: total(|shard| shard.deferred_deletes),
        expiry_held_ms: shards.iter().filter_map(|shard| shard.expiry_held_ms).max().unwrap_or(0),
        layout_notes: collected.layout_notes(),
        waiting: Vec::new(),
        scrub: None,
        backups: collected.backups.to_vec(),
        backup_coverage: crate::backup::coverage::BackupCoverage::of(collected.backups),
        kms_for_trials: kms.iter().any(|name| Provider::is_for_trials(name)),
        kms,
        version: env!("CARGO_PKG_VERSION"),
        down_domains: verdict.down_domains,
        reasons: verdict.reasons,
    }
}

fn joined(parts: Vec<&str>) -> Option<String> {
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// Returns a count, or that it is not known.
fn known(count: Option<u64>) -> String {
    count.map_or_else(|| "?".into(), |count| count.to_string())
}

fn repair_seconds(collected: &Collected<'_>, degraded: u64) -> Option<u64> {
    let pace = collected.map.voters.iter().find_map(|voter| collected.answers.get(voter)?.as_ref().ok()?.pace)?;
    Some(degraded.saturating_mul(pace.within_ms).checked_div(pace.stripes)?.div_ceil(1000))
}

impl StatusView {
    fn redundancy_text(&self) -> String {
        let stripes = self.stripes.as_ref().map_or_else(|| "? stripes".into(), Redundancy::text);
        let Some(degraded @ 1..) = self.owed_stripes else { return format!("REDUNDANCY {stripes}\n") };
        let eta = match self.repair_seconds {
            None => "not known".into(),
            Some(seconds @ ..120) => format!("{seconds} s"),
            Some(seconds @ ..7_200) => format!("{} min", seconds.div_ceil(60)),
            Some(seconds) => format!("{:.1} h", seconds as f64 / 3_600.0),
        };
        format!("REDUNDANCY {stripes}\nREPAIR     {degraded} stripes are missing fragments   ETA {eta}\n")
    }

    /// Returns the first line and the reasons. A failure domain that is down comes first, and stands for its nodes and disks.
    fn reasons_text(&self) -> String {
        let outages = self.reasons.iter().filter(|reason| reason.code == DOMAIN_DOWN);
        let shown = Vec::from_iter(outages.chain(self.reasons.iter().filter(|reason| reason.down_domain.is_none())));
        let count = match shown.len() {
            0 => String::new(),
            1 => "  1 reason".to_string(),
            many => format!("  {many} reasons"),
        };
        let mut text = format!("CLUSTER  {} ({}…)      HEALTH  {}{count}\n", self.cluster, &self.id[..4], self.health);
        for reason in shown {
            text.push_str(&format!("  {} {}  {}\n", reason.severity, reason.code, one_line(&reason.text)));
            let domain = self.down_domains.iter().find(|domain| reason.down_domain.as_ref() == Some(&domain.name));
            text.extend(domain.map(|domain| format!("             nodes: {}\n", one_line(&self.folded_text(domain)))));
            text.push_str(&format!("             next: {}\n", one_line(&reason.next)));
        }
        text
    }

    /// Names the nodes of a failure domain that is down, and the codes of the reasons that are not shown.
    fn folded_text(&self, domain: &DownDomain) -> String {
        let parts = self.reasons.iter().filter(|reason| reason.down_domain.as_ref() == Some(&domain.name));
        let codes = BTreeSet::from_iter(parts.map(|reason| &*reason.code).filter(|code| *code != DOMAIN_DOWN));
        let codes = if codes.is_empty() { String::new() } else { format!(" ({})", Vec::from_iter(codes).join(", ")) };
        format!("{}{codes}", domain.nodes.join(", "))
    }

    /// Returns the line DOMAINS. It is about the layout, which says little about the next loss while something is down.
    fn domains_text(&self) -> String {
        let has_unfit_disks = self.reasons.iter().any(|reason| UNFIT_DISK_CODES.contains(&reason.code.as_str()));
        let is_whole = self.writes && self.disks_up == self.disks && self.voters_up == self.voters && !has_unfit_disks;
        let down = String::from_iter(self.down_domains.iter().map(|it| format!("{} is down; ", one_line(&it.name))));
        let layout = match (&self.needed_domain, &self.needed_domain_remedy) {
            (Some(text), Some(remedy)) => format!("{}\n             next: {}", one_line(text), one_line(remedy)),
            _ if is_whole => "writes go on without any one failure domain".into(),
            _ => {
                "once all disks take writes and repair is done, the layout tolerates the loss of any one failure domain"
                    .into()
            }
        };
        let gateways = self.gateway_domain.as_ref().filter(|_| self.needed_domain.is_none());
        let gateways = gateways.map(|domain| format!(", but no gateway is outside {}", one_line(domain)));
        format!("DOMAINS    {down}{layout}{}\n", gateways.unwrap_or_default())
    }

    fn widening_text(&self) -> String {
        if self.narrow_objects == 0 {
            return String::new();
        }
        let progress = match self.widening_waits_for.is_empty() {
            true => "gateways rewrite them in the background".to_owned(),
            false => format!("they wait for {}", one_line(&self.widening_waits_for.join("; and for "))),
        };
        let size = bytes_text(self.narrow_bytes);
        format!("WIDENING   {} objects and parts of {size} have narrow stripes; {progress}\n", self.narrow_objects)
    }

    /// Returns the screen.
    pub fn text(&self) -> String {
        let mut text = self.reasons_text();
        let percent = |part: u64, whole: u64| if whole == 0 { 0.0 } else { part as f64 * 100.0 / whole as f64 };
        if !self.authoritative {
            text.push_str(&format!("NOT CONFIRMED by a majority: the map as of epoch {}\n", self.epoch));
        }
        text.extend((!self.unchecked.is_empty()).then(|| format!("NOT CHECKED: {}\n", self.unchecked.join(", "))));
        let goes = |goes: bool, is_partial: bool| match (goes, is_partial) {
            (false, _) => "NO",
            (true, true) => "PARTLY",
            (true, false) => "yes",
        };
        let writes = match &self.read_only_accounts[..] {
            [_, ..] if self.writes => {
                format!("NOT for {} (see plinth site status)", self.read_only_accounts.join(", "))
            }
            _ => goes(self.writes, self.silent_shards > 0).into(),
        };
        text.push_str(&format!(
            "SERVICE    reads {}, writes {writes}, {}/{} gateways\n",
            goes(self.reads, self.reads_partly),
            self.gateways_up,
            self.gateways
        ));
        text.push_str(&format!(
            "METADATA   {}/{} voters, {} groups, can lose {}\n",
            self.voters_up, self.voters, self.groups, self.can_lose
        ));
        text.push_str(&format!(
            "STORAGE    {}/{} nodes, {}/{} disks, code {}\n",
            self.storage_up, self.storage, self.disks_up, self.disks, self.code
        ));
        text.extend([self.domains_text(), self.redundancy_text(), self.widening_text()]);
        text.push_str(&format!(
            "CAPACITY   usable {} (to the write stop)   on disks {} with parity   {}\n",
            bytes_text(self.usable_bytes),
            bytes_text(self.used_bytes),
            match (self.objects, self.object_bytes) {
                (Some(objects), Some(bytes)) => {
                    format!("objects {objects} in {} ({:.1} %)", bytes_text(bytes), percent(bytes, self.usable_bytes))
                }
                _ => "objects not known".into(),
            }
        ));
        text.extend(self.pools.iter().filter(|_| self.pools.len() > 1).map(PoolView::line));
        text.extend(self.packing.iter().map(crate::packs::PackingView::lines));
        text.push_str(&format!("DELETED    {} deletes wait for the safe point\n", known(self.deferred_deletes)));
        text.extend(self.layout_notes.iter().map(|note| format!("LAYOUT     {note}\n")));
        text.extend(self.waiting.iter().map(|wait| format!("WAITING    {wait}\n")));
        text.extend(self.scrub.iter().map(crate::repair::scrub::ScrubView::line));
        text.extend(self.backups.iter().map(crate::backup::agents::Agent::line));
        text.extend(self.backup_coverage.iter().map(crate::backup::coverage::BackupCoverage::line));
        if !self.kms.is_empty() {
            let note =
                if self.kms_for_trials { "   for trials: its keys are on the metadata nodes' disks" } else { "" };
            text.push_str(&format!("KMS        {}{note}\n", Vec::from_iter(self.kms.iter().cloned()).join(", ")));
        }
        text.push_str(&format!("VERSION    {}\n", self.version));
        text
    }
}

/// A node as `node list` shows it.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct NodeView {
    /// The node's name.
    pub name: String,
    /// The node's id.
    pub id: u64,
    /// Its roles.
    #[schemars(extend("items" = crate::answer::role_name()))]
    pub roles: Vec<String>,
    /// Its failure domain.
    pub domain: String,
    /// The host of its machine, if other nodes run there too.
    pub machine: Option<String>,
    /// Its state.
    pub state: &'static str,
    /// Its disks that are up.
    pub disks_up: usize,
    /// Its disks.
    pub disks: usize,
    /// The node-to-node address.
    pub address: String,
    /// Whether it may be stopped now: reads, writes and service go on.
    pub safe_to_stop: bool,
    /// What would stop with it: `reads`, `writes`, `service`.
    pub stops: Vec<&'static str>,
    /// Why.
    pub reason: String,
}

/// Lists nodes.
pub fn nodes(collected: &Collected<'_>) -> Vec<NodeView> {
    let verdict = verdict::judge(collected);
    let map = collected.map;
    let shared = racks::machines(map).into_iter().filter(|nodes| nodes.len() > 1).flatten();
    let hosts: BTreeMap<_, _> = shared.filter_map(|node| Some((node.node, node.address.rsplit_once(':')?.0))).collect();
    map.nodes
        .iter()
        .map(|node| {
            let own: Vec<&DiskRecord> = map.disks.iter().filter(|disk| disk.node == node.node).collect();
            let answer = verdict.stop.get(&node.node).cloned().unwrap_or_default();
            NodeView {
                name: node.name.clone(),
                id: node.node.0,
                roles: node.roles.iter().map(Role::to_string).collect(),
                domain: node.domain.clone(),
                machine: hosts.get(&node.node).map(|host| (*host).to_owned()),
                state: verdict.states.get(&node.node).copied().unwrap_or(state_text(node.state)),
                disks_up: own.iter().filter(|disk| collected.disk_serves(disk)).count(),
                disks: own.len(),
                address: node.address.clone(),
                safe_to_stop: answer.stops.is_empty(),
                stops: answer.stops.iter().map(|(what, _)| *what).collect(),
                reason: reason_text(&answer),
            }
        })
        .collect()
}

/// Says what stops with a node and why; the same cause is told once.
pub fn reason_text(answer: &StopAnswer) -> String {
    let mut causes: Vec<(&str, Vec<&str>)> = Vec::new();
    for (what, why) in &answer.stops {
        match causes.iter_mut().find(|(known, _)| known == why) {
            Some((_, stopping)) => stopping.push(what),
            None => causes.push((why, vec![what])),
        }
    }
    if causes.is_empty() {
        return "yes".into();
    }
    let texts = causes.into_iter().map(|(why, what)| {
        let verb = if what == ["service"] { "stops" } else { "stop" };
        format!("{} {verb}: {why}", what.join(" and "))
    });
    texts.collect::<Vec<_>>().join("; ")
}

impl NodeView {
    /// Returns the cells of a table row.
    pub fn cells(&self) -> Vec<String> {
        let disks = if self.disks == 0 { "-".into() } else { format!("{}/{}", self.disks_up, self.disks) };
        let safe = if self.safe_to_stop { self.reason.clone() } else { format!("no: {}", self.reason) };
        let state = self.state.to_string();
        // Nodes of a demo have no socket.
        let address = if self.address.ends_with(":0") { "-".into() } else { self.address.clone() };
        vec![self.name.clone(), self.roles.join(","), self.domain.clone(), state, disks, address, safe]
    }
}

/// Returns the disks in the order of their names.
fn by_name(map: &ClusterMap) -> impl Iterator<Item = &DiskRecord> {
    let mut disks: Vec<&DiskRecord> = map.disks.iter().collect();
    disks.sort_by_key(|disk| &disk.name);
    disks.into_iter()
}

/// A disk as `disk list` shows it.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct DiskView {
    /// The disk's name.
    pub name: String,
    /// The disk's id.
    pub id: String,
    /// The node that holds it.
    pub node: String,
    /// Its state, `NODE DOWN` where its node does not serve.
    pub state: &'static str,
    /// Its incarnation.
    pub incarnation: u64,
    /// Its size in bytes.
    pub size_bytes: u64,
    /// Its used bytes, as last reported.
    pub used_bytes: Option<u64>,
    /// Damaged fragments and other damage kept aside, as last reported.
    pub quarantined: Option<u64>,
    /// Used bytes from which on it takes no new objects.
    pub write_stop_bytes: u64,
    /// Open placement groups that it is a member of.
    pub groups: usize,
    /// `hdd` or `nvme`; null until its node has reported it.
    pub class: Option<&'static str>,
    /// Its pool.
    pub pool: String,
    /// Why its node does not have it in service, where the node says so.
    pub reason: Option<String>,
}

/// Returns what a disk's node says of its not being in service.
fn told_by_node(collected: &Collected<'_>, disk: &DiskRecord) -> Option<String> {
    let report = collected.answers.get(&disk.node)?.as_ref().ok()?;
    let id = disk.disk.to_string();
    report
        .reasons
        .iter()
        .find(|reason| reason.code == "D201" && reason.text.contains(&id))
        .map(|found| found.text.clone())
}

/// Lists disks.
pub fn disks(collected: &Collected<'_>) -> Vec<DiskView> {
    let map = collected.map;
    by_name(map)
        .map(|disk| {
            let node = map.node(disk.node);
            let serving = collected.disk_serves(disk) || disk.state != State::Up;
            DiskView {
                name: disk.name.clone(),
                id: disk.disk.to_string(),
                node: node.map_or_else(|| disk.node.to_string(), |node| node.name.clone()),
                state: match serving {
                    true => disk_state_text(disk),
                    false if node.is_some_and(|node| collected.serves(node)) => "SLOW",
                    false => "NODE DOWN",
                },
                incarnation: disk.incarnation.0,
                size_bytes: disk.size_bytes,
                used_bytes: disk.used_bytes,
                quarantined: disk.quarantined,
                write_stop_bytes: disk.write_stop(),
                groups: map.pgs.iter().filter(|pg| !pg.closed && pg.disks.contains(&disk.disk)).count(),
                class: disk.class.map(|class| class.name()),
                pool: map.pools().name(disk.pool).into(),
                reason: told_by_node(collected, disk),
            }
        })
        .collect()
}

impl DiskView {
    /// Returns the cells of a table row.
    pub fn cells(&self) -> Vec<String> {
        let fill = match self.used_bytes {
            Some(used) if self.size_bytes > 0 => format!("{:.1} %", used as f64 * 100.0 / self.size_bytes as f64),
            _ => "-".into(),
        };
        let used = self.used_bytes.map_or("-".into(), bytes_text);
        let state = self.state.to_string();
        let groups = self.groups.to_string();
        vec![
            self.name.clone(),
            self.node.clone(),
            state,
            bytes_text(self.size_bytes),
            used,
            fill,
            self.quarantined.map_or("-".into(), |count| count.to_string()),
            groups,
            self.id.clone(),
            self.class.unwrap_or("-").into(),
            self.pool.clone(),
        ]
    }
}

/// The placement table, by disk.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct LayoutView {
    /// The code of new stripes in the default pool.
    #[schemars(extend("pattern" = crate::answer::CODE))]
    pub code: String,
    /// Groups that take new stripes.
    pub open: usize,
    /// Groups that only keep old ones.
    pub closed: usize,
    /// The map's epoch.
    pub epoch: u64,
    /// Each disk's share.
    pub disks: Vec<ShareView>,
}

/// A disk's share of the placement groups.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct ShareView {
    /// The disk's name.
    pub disk: String,
    /// Open groups that it is a member of.
    pub open_groups: usize,
    /// Closed groups that it is a member of.
    pub closed_groups: usize,
}

/// Shows the placement table.
pub fn layout(map: &ClusterMap) -> LayoutView {
    let count = |disk: &DiskRecord, closed: bool| {
        map.pgs.iter().filter(|pg| pg.closed == closed && pg.disks.contains(&disk.disk)).count()
    };
    LayoutView {
        code: map.code.to_string(),
        open: map.pgs.iter().filter(|pg| !pg.closed).count(),
        closed: map.pgs.iter().filter(|pg| pg.closed).count(),
        epoch: map.epoch.0,
        disks: by_name(map)
            .map(|disk| ShareView {
                disk: disk.name.clone(),
                open_groups: count(disk, false),
                closed_groups: count(disk, true),
            })
            .collect(),
    }
}
