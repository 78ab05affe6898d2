//! The verdict: the assessment of a cluster's health as OK, WARN or CRITICAL, with reasons. It is a pure function of
//! the collected facts.
//!
//! This one place computes how many voters take part, how many more may be lost, whether reads, writes and service
//! continue, and the effect of stopping each node. `status`, `node list`, `/health/ready` and the metrics all show its
//! results.

use crate::wording::bytes_text;
use crate::wording::{state_text, time_text};
use plinth_protocol::cluster::map::{
    ClusterMap, DiskRecord, FEATURE_LEVEL, Feature, NodeRecord, PlacementGroup, ShardRecord, State,
};
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::{JobRow, NodeReason, NodeReport, RaftGroupStatus, ShardStat, VoterSight};
use plinth_protocol::stripe::Code;
use plinth_protocol::{DiskId, GROUP_SYSTEM, GroupId, NodeId, Role};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, HashMap};

pub mod advice;
mod codes;
mod damage;
mod gateways;
mod jobs;
mod lag;
mod layout;
mod members;
mod outage;
mod states;
mod writes;

pub use codes::CODES;
pub use writes::{
    NeededDomain, narrow_capacities, needed_domains, planned_writes_warning, pools_in_one_domain, takes_writes,
};

/// Share of a disk's bytes before its write stop, in percent, in which `status` warns of it.
const WRITE_STOP_NEAR_PERCENT: u64 = 5;
/// A voter that its leader has not heard for longer, in milliseconds, does not take part. Heartbeats come several times
/// a second.
const HEARD_MS_MAX: u64 = 2_500;

/// What it means that some object shards are not served, and others are.
const PART_STOPS: &str = "objects in some buckets can't be read or written";

/// What each node answered when it was asked: its report, or why there is none.
pub type Answers = BTreeMap<NodeId, Result<NodeReport, String>>;

/// What is known of a cluster at one moment.
#[derive(Clone, Copy)]
pub struct Collected<'a> {
    /// The cluster map.
    pub map: &'a ClusterMap,
    /// Whether a majority of the metadata nodes confirmed the map; else it is what some node had seen.
    pub confirmed: bool,
    /// Answers of the nodes that were asked; one that is not in here was not, and its state in the map counts.
    pub answers: &'a Answers,
    /// Counts of the object shards that answered, where they were asked.
    pub shards: Option<&'a [ShardStat]>,
    /// Stripes by what they lack, where they were counted.
    pub stripes: Option<&'a crate::repair::redundancy::Redundancy>,
    /// Jobs, finished ones too, where they were asked for.
    pub jobs: &'a [JobRow],
    /// Events that wait for their targets, where they were asked for.
    pub backlogs: &'a [crate::events::backlog::Backlog],
    /// Grants for backups and restores, where they were asked for.
    pub backups: &'a [crate::backup::agents::Agent],
    /// Restores that have not ended or have left controls out, likewise.
    pub restores: &'a [plinth_protocol::meta::RestoreRow],
    /// Versions that wait to be replicated, likewise.
    pub replication: &'a [crate::replication::backlog::Backlog],
    /// The pair of sites, likewise.
    pub site: Option<&'a crate::site::SitePair>,
    /// Whether the commands to run are a demo's.
    pub demo: bool,
}

/// What goes on no more because of a reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Stops {
    /// Everything goes on.
    Nothing,
    /// Objects above the inline limit can't be written.
    Writes,
    /// Neither reads nor writes work.
    Everything,
}

/// One reason why a cluster is not OK.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Reason {
    /// `WARN` or `CRITICAL`.
    #[schemars(extend("enum" = ["WARN", "CRITICAL"]))]
    pub severity: &'static str,
    /// A code that stays the same for ever.
    pub code: String,
    /// What is wrong and what it means.
    pub text: String,
    /// What to do: a command where one helps.
    pub next: String,
    /// What does not work because of it.
    pub stops: Stops,
    /// The failure domain whose outage this reason is about, if that whole domain is down. N204 stands for all such reasons.
    pub down_domain: Option<String>,
}

/// The code of the reason that names a failure domain that is down.
pub const DOMAIN_DOWN: &str = "N204";

/// A failure domain of several nodes, none of which serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct DownDomain {
    /// The failure domain's name.
    pub name: String,
    /// The names of its nodes.
    pub nodes: Vec<String>,
}

/// The metadata's part of a verdict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metadata {
    /// Voters of the system group that take part in all their groups.
    pub voters_up: usize,
    /// Voters of the system group.
    pub voters: usize,
    /// Voters that may be lost more before a group stops.
    pub can_lose: usize,
    /// Groups without a leader that has a majority.
    pub leaderless: usize,
    /// Groups that work and could not lose one more voter, although they have several.
    pub at_risk: usize,
}

/// What would stop with a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StopAnswer {
    /// `reads`, `writes`, `service`: each with why.
    pub stops: Vec<(&'static str, String)>,
}

/// The verdict.
#[derive(Debug, Clone)]
pub struct Verdict {
    /// Why the cluster is not OK, the worst first.
    pub reasons: Vec<Reason>,
    /// Votes.
    pub metadata: Metadata,
    /// Nodes whose state is worse than the map has it, with the state to show.
    pub states: BTreeMap<NodeId, &'static str>,
    /// What would stop with each node.
    pub stop: BTreeMap<NodeId, StopAnswer>,
    /// Gateways that serve, and in all.
    pub gateways: (usize, usize),
    /// The failure domains that are down.
    pub down_domains: Vec<DownDomain>,
    /// Whether some objects can't be read for lack of their disks.
    pub has_unreadable_objects: bool,
}

impl Verdict {
    /// Returns `OK`, `WARN` or `CRITICAL`.
    pub fn health(&self) -> &'static str {
        // CRITICAL comes before WARN.
        self.reasons.iter().map(|reason| reason.severity).min().unwrap_or("OK")
    }

    /// Returns whether a gateway serves and the metadata answers; some object shards may not (M101, M103).
    pub fn reads(&self) -> bool {
        self.gateways.0 > 0 && self.reasons.iter().all(|reason| reason.stops != Stops::Everything)
    }

    /// Returns whether objects of any size can be written.
    pub fn writes(&self) -> bool {
        self.gateways.0 > 0 && self.reasons.iter().all(|reason| reason.stops == Stops::Nothing)
    }
}

/// Judges a cluster.
pub fn judge(collected: &Collected<'_>) -> Verdict {
    let votes = Votes::count(collected);
    let storage = Storage::count(collected);
    let gateways: Vec<&NodeRecord> = of_role(collected.map, Role::Gateway).collect();
    let serving = gateways.iter().filter(|node| collected.serves_s3(node)).count();
    let down_domains = collected.down_domains();
    let mut found =
        Found { reasons: Vec::new(), down_domains: down_domains.iter().map(|it| it.name.clone()).collect() };
    collected.outage_reasons(&down_domains, &mut found);
    votes.reasons(collected, &mut found);
    storage.reasons(collected, &mut found);
    collected.layout_reasons(&mut found);
    collected.disk_reasons(&mut found);
    if serving == 0 && !gateways.is_empty() {
        let names: Vec<&str> = gateways.iter().map(|node| node.name.as_str()).collect();
        let wanted = gateways.iter().find(|node| !collected.is_given_up(node));
        let next = match wanted {
            Some(gateway) => collected.remedy_of_gateway(gateway),
            None => collected.command("cluster token create --roles gateway"),
        };
        found.critical("G501", format!("no gateway serves S3; there are {}", names.join(", ")), next, Stops::Nothing);
    }
    collected.node_reasons(&mut found);
    collected.state_reasons(&mut found);
    collected.damage_reasons(&mut found);
    if let Some(text) = crate::events::backlog::describe_full(collected.backlogs) {
        found.critical("E701", text, collected.command("event list"), Stops::Nothing);
    }
    for (code, (text, next)) in jobs::warnings(collected.jobs)
        .chain(jobs::of_shards(collected.shards.unwrap_or_default()))
        .chain(crate::replication::backlog::warnings(collected.replication))
        .chain(collected.site.into_iter().flat_map(crate::site::SitePair::warnings))
    {
        found.warn(code, text, collected.command(&next));
    }
    let gap = crate::backup::coverage::BackupCoverage::of(collected.backups).and_then(|it| it.warning());
    let backups = collected.backups.iter().flat_map(crate::backup::agents::Agent::warnings).chain(gap);
    for (code, text, next) in backups.chain(collected.restores.iter().map(crate::backup::restores::warning)) {
        found.warn(code, text, next);
    }
    upgrade_reasons(collected, &mut found);
    let mut reasons = found.reasons;
    // Stable: within a severity the order of finding holds.
    reasons.sort_by_key(|reason| reason.severity);
    let stop = collected.map.nodes.iter().map(|node| {
        let mut answer = StopAnswer::default();
        votes.stop(collected, &BTreeSet::from([node.node]), &mut answer);
        storage.stop(collected, node, &mut answer);
        if node.roles.contains(&Role::Gateway) && collected.serves_s3(node) && serving == 1 {
            answer.stops.push(("service", format!("{} is the only gateway that serves", node.name)));
        }
        (node.node, answer)
    });
    let stop = stop.collect();
    Verdict {
        reasons,
        metadata: votes.metadata.clone(),
        states: votes.states,
        stop,
        gateways: (serving, gateways.len()),
        down_domains,
        has_unreadable_objects: collected.endangered().1 > 0
            || storage.unreadable > 0 && !collected.is_no_stripe_lost(),
    }
}

fn upgrade_reasons(collected: &Collected<'_>, found: &mut Found) {
    if (Feature::UpgradeByVoters.level()..FEATURE_LEVEL).contains(&collected.map.feature_level) {
        let level = collected.map.feature_level;
        let text = format!(
            "an upgrade is not finalized: the cluster stays at feature level {level}, without the features of level \
             {FEATURE_LEVEL}, and can go back to the older version"
        );
        found.warn("M113", text, "upgrade and start all nodes, then: plinth upgrade finalize".into());
    } else if collected.map.feature_level < FEATURE_LEVEL {
        let text = "some metadata nodes run an older version: no bucket is created or deleted through upgraded gateways, \
                    no node joins, no certificate is renewed";
        let next = "upgrade all metadata nodes, then: plinth upgrade finalize".into();
        found.warn("M113", text.into(), next);
    }
}

fn of_role(map: &ClusterMap, role: Role) -> impl Iterator<Item = &NodeRecord> {
    map.nodes.iter().filter(move |node| node.roles.contains(&role) && node.state != State::Retired)
}

impl Collected<'_> {
    fn report(&self, node: NodeId) -> Option<&NodeReport> {
        self.answers.get(&node)?.as_ref().ok()
    }

    fn name(&self, node: NodeId) -> String {
        self.map.node(node).map_or_else(|| node.to_string(), |node| node.name.clone())
    }

    /// Whether an operator has denied a node: the others refuse it, whatever it says itself.
    fn is_denied(&self, node: NodeId) -> bool {
        self.map.denied_nodes.contains(&node)
    }

    /// Whether a node serves: group 0 has it as up, nobody has denied it, and it answered where it was asked.
    pub fn serves(&self, node: &NodeRecord) -> bool {
        node.state == State::Up && !self.is_denied(node.node) && self.answers.get(&node.node).is_none_or(Result::is_ok)
    }

    /// Whether a disk serves. One whose drive finishes no writes does not.
    pub fn disk_serves(&self, disk: &DiskRecord) -> bool {
        disk.state == State::Up
            && !self.is_stalled(disk)
            && self.map.node(disk.node).is_some_and(|node| self.serves(node))
    }

    /// Whether a disk's node reports that its drive finishes no writes.
    pub fn is_stalled(&self, disk: &DiskRecord) -> bool {
        self.report(disk.node).is_some_and(|report| report.stalled_disks.contains(&disk.disk))
    }

    fn domain_of(&self, node: NodeId) -> Option<&str> {
        Some(&self.map.node(node)?.domain)
    }

    /// Returns what to do about a node that does not serve. A start helps neither a denied node nor one that was given up.
    fn remedy_of(&self, node: &NodeRecord) -> String {
        match () {
            () if self.is_denied(node.node) => self.command(&format!("node undeny {}", node.name)),
            () if self.is_given_up(node) => self.replacement_step(node),
            () => self.start(&node.name),
        }
    }

    /// Returns what to do about a voter that does not answer.
    fn remedy_of_voter(&self, voter: NodeId) -> String {
        match (self.map.node(voter).filter(|node| self.is_given_up(node)), self.map.set_of(voter)) {
            (Some(node), Some(set)) => self.voter_replacement_step(node, set),
            _ => self.start(&self.name(voter)),
        }
    }

    /// Returns how to start a node.
    fn start(&self, name: &str) -> String {
        match self.demo {
            true => format!("plinth --demo node start {name}"),
            false => {
                format!("start {name} (on its machine: systemctl start plinth@{name}, or plinth server --config FILE)")
            }
        }
    }

    pub(crate) fn command(&self, words: &str) -> String {
        format!("plinth {}{words}", if self.demo { "--demo " } else { "" })
    }
}

struct Found {
    reasons: Vec<Reason>,
    down_domains: BTreeSet<String>,
}

impl Found {
    fn warn(&mut self, code: &str, text: String, next: String) {
        self.add("WARN", code, text, next, Stops::Nothing);
    }

    /// Warns of something in a failure domain. If that whole domain is down, the warning is a part of its outage.
    fn warn_about(&mut self, domain: Option<&str>, code: &str, text: String, next: String) {
        let down_domain = domain.and_then(|domain| self.down_domains.get(domain)).cloned();
        self.reasons.push(Reason {
            severity: "WARN",
            code: code.into(),
            text,
            next,
            stops: Stops::Nothing,
            down_domain,
        });
    }

    fn critical(&mut self, code: &str, text: String, next: String, stops: Stops) {
        self.add("CRITICAL", code, text, next, stops);
    }

    fn add(&mut self, severity: &'static str, code: &str, text: String, next: String, stops: Stops) {
        self.reasons.push(Reason { severity, code: code.to_owned(), text, next, stops, down_domain: None });
    }
}

/// Why a voter does not take part.
enum Absence {
    Denied,
    Refused(String),
    Silent(String),
    Unheard(String),
    Stopped(String),
    /// Stopped, and comes back by itself.
    Recovering(String),
}

/// The voters, and who of them takes part.
struct Votes {
    metadata: Metadata,
    absent: BTreeMap<NodeId, Absence>,
    /// Groups in which a voter of the map does not vote.
    missing: BTreeMap<NodeId, Vec<GroupId>>,
    groups: Vec<Group>,
    states: BTreeMap<NodeId, &'static str>,
}

struct Group {
    voters: Vec<NodeId>,
    present: BTreeSet<NodeId>,
    /// Those of them that lag, each with the entries that it lacks.
    lagging: BTreeMap<NodeId, u64>,
    /// Those of them whose drives finish no writes.
    stalled: BTreeSet<NodeId>,
    /// Those of them that have no room for growth.
    short: BTreeSet<NodeId>,
    led: bool,
}

impl Group {
    fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}

impl Votes {
    fn count(collected: &Collected<'_>) -> Votes {
        let map = collected.map;
        let members = |id| Some(&group_of(collected.report(leader(collected, id)?.0)?, id)?.voters);
        // The map has the new voters of a shard only when its move has ended.
        let moved = |shard: &ShardRecord| shard.moving.as_ref().and_then(|_| members(shard.group));
        let shards = map.shards.iter().map(|shard| (shard.group, moved(shard).unwrap_or(&shard.voters)));
        let ids: Vec<(GroupId, &Vec<NodeId>)> = std::iter::once((GROUP_SYSTEM, &map.voters)).chain(shards).collect();
        let all: BTreeSet<NodeId> = ids.iter().flat_map(|(_, voters)| voters.iter().copied()).collect();
        let absent: BTreeMap<NodeId, Absence> =
            all.iter().filter_map(|voter| Some((*voter, absence(collected, *voter)?))).collect();
        let mut missing: BTreeMap<NodeId, Vec<GroupId>> = BTreeMap::new();
        let mut groups = Vec::new();
        for (id, voters) in ids {
            let leader = leader(collected, id);
            let members = members(id);
            let mut present = BTreeSet::new();
            for voter in voters.iter().filter(|voter| !absent.contains_key(voter)) {
                match members {
                    Some(members) if !members.contains(voter) => missing.entry(*voter).or_default().push(id),
                    _ => drop(present.insert(*voter)),
                }
            }
            let majority = present.len() > voters.len() / 2;
            let led = match leader {
                Some((leader, _)) => majority && (present.contains(&leader) || !voters.contains(&leader)),
                // Whoever was asked takes no part in the group: a majority that confirms the map leads it, too.
                None => collected.confirmed && reports(collected).all(|report| group_of(report, id).is_none()),
            };
            let behind = |voter: &NodeId| Some((*voter, collected.entries_behind(id, *voter)?));
            let stalled = BTreeSet::from_iter(present.iter().copied().filter(|voter| collected.is_log_stalled(*voter)));
            let lagging = present.difference(&stalled).filter_map(behind).collect();
            let short = present.iter().copied().filter(|voter| collected.lacks_room(id, *voter)).collect();
            groups.push(Group { voters: voters.clone(), present, lagging, stalled, short, led });
        }
        let spare = |group: &Group| group.with_room().count().saturating_sub(group.quorum());
        let whole = |voter: &&NodeId| !absent.contains_key(voter) && !missing.contains_key(voter);
        let counted: BTreeSet<&NodeId> = map.voters.iter().chain(all.iter().filter(|_| !map.sets.is_empty())).collect();
        let metadata = Metadata {
            voters_up: counted.iter().copied().filter(whole).count(),
            voters: counted.len(),
            can_lose: groups.iter().map(spare).min().unwrap_or(0),
            leaderless: groups.iter().filter(|group| !group.led).count(),
            at_risk: groups.iter().filter(|group| group.led && group.voters.len() > 1 && spare(group) == 0).count(),
        };
        let states = states(collected, &absent);
        Votes { metadata, absent, missing, groups, states }
    }

    fn reasons(&self, collected: &Collected<'_>, found: &mut Found) {
        let Metadata { voters_up, voters, can_lose, leaderless, .. } = self.metadata;
        let has_raft = |answer: &&NodeId| collected.report(**answer).is_some_and(|report| report.raft.is_some());
        if !collected.confirmed {
            let known: Vec<String> =
                collected.answers.keys().filter(has_raft).map(|node| collected.name(*node)).collect();
            let text = format!(
                "the metadata nodes have no majority: no reads, no writes. This shows what {} knew at epoch {} of the \
                 map; it may be out of date",
                if known.is_empty() { "a node".into() } else { known.join(", ") },
                collected.map.epoch.0
            );
            found.critical("M106", text, self.bring_back(collected), Stops::Everything);
        } else if leaderless > 0 {
            let (effect, stops) = match self.serves_in_part() {
                true => (PART_STOPS, Stops::Nothing),
                false => ("no reads, no writes", Stops::Everything),
            };
            let text = format!("{leaderless} of {} metadata groups have no leader: {effect}", self.groups.len());
            found.critical("M101", text, self.bring_back(collected), stops);
        }
        if !self.absent.is_empty() {
            let severity = if can_lose == 0 && voters > 1 { "CRITICAL" } else { "WARN" };
            let text = format!("{voters_up} of {voters} metadata nodes take part; {can_lose} more may be lost");
            found.add(severity, "M102", text, self.bring_back(collected), Stops::Nothing);
        }
        for (voter, absence) in &self.absent {
            let name = collected.name(*voter);
            let (code, text, next) = match absence {
                Absence::Refused(reason) => {
                    let next = format!(
                        "{} && {}",
                        collected.command(&format!("raft remove {name}")),
                        collected.command("cluster token create --roles meta")
                    );
                    (
                        "M110",
                        format!("voter {name} is refused by the others and does not count as a voter: {reason}"),
                        next,
                    )
                }
                Absence::Denied => {
                    let text = format!("voter {name} is denied by an operator and does not count as a voter");
                    ("N202", text, collected.command(&format!("node undeny {name}")))
                }
                Absence::Silent(why) => {
                    // Without a majority no voter can be removed.
                    let remove = collected.command(&format!("raft remove {name}"));
                    let last = match collected.confirmed {
                        true => format!(". Only if it is permanently lost: {remove}, then join a new node"),
                        false => String::new(),
                    };
                    ("M108", format!("voter {name} does not answer: {why}{last}"), collected.remedy_of_voter(*voter))
                }
                Absence::Unheard(why) => {
                    ("M109", format!("voter {name} is not heard: {why}"), restart(collected, &name))
                }
                Absence::Recovering(why) => ("M105", format!("node {name}: {why}"), collected.command("raft status")),
                Absence::Stopped(why) => ("M104", format!("node {name} {why}"), restart(collected, &name)),
            };
            found.warn_about(collected.domain_of(*voter), code, text, next);
        }
        self.lag_reasons(collected, found);
        self.stall_reason(collected, found);
        self.fork_reason(collected, found);
        self.group_reasons(collected, found);
    }

    /// Whether the system group and some object shard are led: their buckets are served, whatever the others do.
    fn serves_in_part(&self) -> bool {
        self.groups.split_first().is_some_and(|(system, shards)| system.led && shards.iter().any(|shard| shard.led))
    }

    /// What is wrong with groups whose voters take part.
    fn group_reasons(&self, collected: &Collected<'_>, found: &mut Found) {
        let voters = collected.map.voters.len();
        let silent_shards =
            collected.shards.map_or(0, |shards| collected.map.shards.len().saturating_sub(shards.len()));
        if silent_shards > 0 {
            let (text, stops) = silent_text(silent_shards, collected.map.shards.len());
            found.critical("M103", text, collected.command("raft status"), stops);
        }
        let held_ms =
            collected.shards.into_iter().flatten().filter_map(|shard| shard.expiry_held_ms).max().unwrap_or(0);
        // While the time is known to be wrong, a confirmation would only do harm.
        let reasons =
            collected.map.voters.iter().filter_map(|voter| collected.report(*voter)).flat_map(|it| &it.reasons);
        let remedy = reasons.filter(|reason| reason.code == "M120").find_map(|it| it.next.strip_prefix("plinth "));
        if held_ms > 0 {
            let text = format!(
                "time jumped by {} h, so deleted data is kept for as long and lifecycle rules wait; confirm it unless clocks are wrong",
                held_ms / 3_600_000
            );
            found.warn("M111", text, collected.command(remedy.unwrap_or("clock confirm")));
        }
        if let Some(recovery) = collected.shards.into_iter().flatten().find_map(|shard| shard.recovered.as_ref()) {
            let (name, at) = (collected.name(recovery.node), time_text(recovery.at_ms));
            let text = format!(
                "the cluster was recovered from {name} alone at {at}: changes that only the lost metadata nodes had \
                 are gone. Nothing that was deleted is destroyed until you confirm"
            );
            found.warn("M114", text, collected.command("clock confirm"));
        }
        if collected.has_unchecked_recovery() {
            let text = "no census has finished checking what a recovery has missed, so objects may be unreadable that are not \
                        counted as lost. Rewrites, drains and rebalances wait";
            found.warn("M118", text.into(), collected.command("census run --wait"));
        }
        let conditions: Vec<_> = conditions(collected).filter(|it| !self.absent.contains_key(&it.node)).collect();
        // Growth goes on as long as the leader and a majority have room.
        let refused = conditions.iter().any(|it| it.lacks_room && it.leads)
            || self.groups.iter().any(|group| group.lacks_room_without(&BTreeSet::new()));
        for Condition { node, why, lacks_room, .. } in conditions {
            let name = collected.name(node);
            let text = format!("node {name}: {why}");
            match lacks_room {
                true if refused => found.critical("M105", text, make_room(&name), Stops::Writes),
                true => found.warn("M105", text, make_room(&name)),
                false => found.warn("M105", text, collected.command("raft status")),
            }
        }
        if voters == 2 && self.absent.is_empty() {
            let text =
                "both voters must take part: two voters tolerate no failure, whereas three tolerate one".to_owned();
            // A node that has joined needs no token any more.
            let next = match collected.spare_metadata_node() {
                Some(node) => format!("raft add {}", node.name),
                None => "cluster token create --roles meta".into(),
            };
            found.warn("M112", text, collected.command(&next));
        }
        let has_shards = |set: u32| collected.map.shards.iter().any(|shard| shard.set() == set);
        for set in collected.map.sets.iter().filter(|set| set.nodes.len() < voters.min(3) && has_shards(set.number)) {
            let text =
                format!("set {} can't tolerate the loss of any of its metadata nodes: give it three", set.number);
            found.warn("M112", text, collected.command("cluster token create --roles meta"));
        }
        for (voter, groups) in &self.missing {
            let name = collected.name(*voter);
            let text = format!("{name} does not vote in {} of {} groups", groups.len(), self.groups.len());
            found.warn("M107", text, collected.command(&format!("raft add {name}")));
        }
    }

    /// What brings the voters back that don't take part.
    fn bring_back(&self, collected: &Collected<'_>) -> String {
        let silent = self.absent.iter().find(|(_, absence)| matches!(absence, Absence::Silent(_)));
        match silent.or(self.absent.iter().next()) {
            Some((voter, Absence::Silent(_))) => collected.remedy_of_voter(*voter),
            Some((voter, Absence::Denied)) => collected.command(&format!("node undeny {}", collected.name(*voter))),
            Some((voter, Absence::Refused(_))) => collected.command(&format!("raft remove {}", collected.name(*voter))),
            _ => collected.command("raft status"),
        }
    }

    fn stop(&self, collected: &Collected<'_>, nodes: &BTreeSet<NodeId>, answer: &mut StopAnswer) {
        // One group is reason enough.
        let _ = self.groups.iter().any(|group| group.stop(collected, nodes, answer));
    }
}

/// Says what it means that some object shards do not answer (M103), and what stops with it.
pub fn silent_text(silent: usize, shards: usize) -> (String, Stops) {
    let text = format!("{silent} of {shards} object shards do not answer");
    match silent < shards {
        true => (format!("{text}: {PART_STOPS}"), Stops::Nothing),
        false => (text, Stops::Everything),
    }
}

/// Says what helps a metadata node that takes no growth.
fn make_room(name: &str) -> String {
    format!("free space on the file system of {name}; it resumes automatically")
}

fn restart(collected: &Collected<'_>, name: &str) -> String {
    match collected.demo {
        true => format!("plinth --demo node stop {name} && plinth --demo node start {name}"),
        false => format!("see the log of {name}; start its process again"),
    }
}

/// Returns why a voter does not take part, where it does not.
fn absence(collected: &Collected<'_>, voter: NodeId) -> Option<Absence> {
    if collected.is_denied(voter) {
        return Some(Absence::Denied);
    }
    let refused_elsewhere = collected
        .answers
        .iter()
        .filter(|(node, _)| **node != voter)
        .find_map(|(_, answer)| sight(answer.as_ref().ok()?, voter)?.refused.clone());
    let own = collected.report(voter);
    let refused = refused_elsewhere.or_else(|| Some(own?.refused_by.first()?.1.clone()));
    if let Some(reason) = refused {
        return Some(Absence::Refused(reason));
    }
    match collected.answers.get(&voter) {
        Some(Err(why)) => return Some(Absence::Silent(why.clone())),
        Some(Ok(report)) => {
            let Some(raft) = &report.raft else {
                return Some(Absence::Stopped("runs, but its metadata part does not".into()));
            };
            let stopped = raft.groups.iter().find(|group| group.stopped.is_some());
            if let Some(why) = stopped.and_then(|group| group.condition.clone()) {
                return Some(Absence::Recovering(why));
            }
            if let Some((group, why)) = stopped.and_then(|group| Some((group.group, group.stopped.as_ref()?))) {
                let text = format!("no longer takes part in {group} until it is restarted: {why}");
                return Some(Absence::Stopped(text));
            }
        }
        None => {
            let state = collected.map.node(voter).map_or(State::Retired, |node| node.state);
            if !matches!(state, State::Up | State::Draining) {
                return Some(Absence::Silent(format!("it is {}", state_text(state))));
            }
        }
    }
    let groups = std::iter::once(GROUP_SYSTEM).chain(collected.map.shards.iter().map(|shard| shard.group));
    for group in groups {
        let Some((leader, _)) = leader(collected, group).filter(|(leader, _)| *leader != voter) else { continue };
        let Some(report) = collected.report(leader).filter(|report| !report.voters.is_empty()) else { continue };
        if !group_of(report, group).is_some_and(|group| group.voters.contains(&voter)) {
            continue;
        }
        let heard_ms = sight(report, voter).and_then(|sight| sight.heard_ms);
        if heard_ms.is_none_or(|ms| ms > HEARD_MS_MAX) {
            let ago = heard_ms.map_or("at all".into(), |ms| format!("for {} s", ms / 1000));
            return Some(Absence::Unheard(format!("{} leads and has not heard it {ago}", collected.name(leader))));
        }
    }
    None
}

/// A condition that a node reports for one or more of its replicas.
struct Condition<'a> {
    node: NodeId,
    why: &'a str,
    lacks_room: bool,
    /// Whether the node leads one of those groups.
    leads: bool,
}

/// Returns the conditions of all replicas, each once for its node.
fn conditions<'a>(collected: &Collected<'a>) -> impl Iterator<Item = Condition<'a>> {
    let mut told: BTreeMap<(NodeId, &str, bool), bool> = BTreeMap::new();
    for (node, report) in collected.answers.iter().filter_map(|(node, answer)| Some((*node, answer.as_ref().ok()?))) {
        for group in report.raft.iter().flat_map(|raft| &raft.groups) {
            if let Some(why) = &group.condition {
                *told.entry((node, why.as_str(), group.lacks_room())).or_default() |= group.leader == Some(node);
            }
        }
    }
    told.into_iter().map(|((node, why, lacks_room), leads)| Condition { node, why, lacks_room, leads })
}

fn sight(report: &NodeReport, voter: NodeId) -> Option<&VoterSight> {
    report.voters.iter().find(|sight| sight.node == voter)
}

fn group_of(report: &NodeReport, id: GroupId) -> Option<&RaftGroupStatus> {
    report.raft.as_ref()?.groups.iter().find(|group| group.group == id)
}

/// Returns the reports that count: a voter that is refused knows nothing.
fn reports<'a>(collected: &Collected<'a>) -> impl Iterator<Item = &'a NodeReport> {
    collected.answers.values().flatten().filter(|report| report.refused_by.is_empty())
}

/// Returns the leader of a group in the newest term that any node knows of.
fn leader(collected: &Collected<'_>, id: GroupId) -> Option<(NodeId, u64)> {
    let groups = reports(collected).filter_map(|report| group_of(report, id));
    groups.filter_map(|group| Some((group.leader?, group.term))).max_by_key(|(_, term)| *term)
}

/// Returns the states to show where they are worse than the map has them.
fn states(collected: &Collected<'_>, absent: &BTreeMap<NodeId, Absence>) -> BTreeMap<NodeId, &'static str> {
    let mut states = BTreeMap::new();
    for node in &collected.map.nodes {
        if collected.is_denied(node.node) {
            states.insert(node.node, "DENIED");
        }
        if node.state != State::Up || collected.is_denied(node.node) {
            continue;
        }
        let state = match (absent.get(&node.node), collected.answers.get(&node.node)) {
            (Some(Absence::Refused(_)), _) => "REFUSED",
            (Some(Absence::Stopped(_)), _) => "STOPPED",
            (Some(Absence::Unheard(_)), _) => "UNHEARD",
            (_, Some(Err(_))) => "SILENT",
            _ => continue,
        };
        states.insert(node.node, state);
    }
    states
}

/// Returns how many fragments of a stripe must be durable before a write is answered: all but one, and one more than
/// are needed to read.
pub fn write_quorum(code: Code) -> usize {
    if code.m == 0 { code.width() } else { (code.width() - 1).max(usize::from(code.k) + 1) }
}

/// The open placement groups of one pool.
#[derive(Default)]
struct OpenGroups {
    open: usize,
    /// Those that take new stripes.
    writable: usize,
    /// For each of the latter that takes only narrow stripes: the slots that these skip.
    skipping: Vec<usize>,
    /// Whether one of the others would take narrow stripes, if they were allowed.
    could_skip: bool,
    /// The most disks that take writes in any of them.
    best: usize,
    /// For each node: the writable groups that fall below their quorum without it.
    needing: BTreeMap<NodeId, usize>,
}

/// The open placement groups of all pools.
struct Writes(BTreeMap<PoolId, OpenGroups>);

/// The disks, counted by placement group.
struct Storage {
    /// Groups, open or closed, that have too few disks to read from.
    unreadable: usize,
    writes: Writes,
    degraded: u64,
    /// Stripes that may not survive another loss.
    exposed: u64,
    /// Object shards that still look for the fragments that their stripes lack since slots have moved.
    searching: usize,
    /// The fewest disks that any placement group has beyond what reads need and [`Storage::reserve`]; codes that bear
    /// no loss apart.
    spare: Option<i64>,
    /// Nodes with which some group falls below what reads need, and with how many disks left.
    ends_reads: BTreeMap<NodeId, usize>,
}

impl Storage {
    fn count(collected: &Collected<'_>) -> Storage {
        let map = collected.map;
        let disks: HashMap<_, _> = map.disks.iter().map(|disk| (disk.disk, disk)).collect();
        let shards = collected.shards.unwrap_or_default();
        let total = |of: fn(&ShardStat) -> u64| shards.iter().map(of).fold(0, u64::saturating_add);
        let degraded = total(|shard| shard.fill_ins);
        let moves = map.slot_moves();
        let mut storage = Storage {
            unreadable: 0,
            writes: Writes::count(collected),
            degraded,
            // The counters don't tell how much a damaged stripe has to spare.
            exposed: total(|shard| shard.exposed.max(shard.damaged).unwrap_or(0)),
            searching: shards.iter().filter(|shard| shard.moves.unwrap_or(0) < moves).count(),
            spare: None,
            ends_reads: BTreeMap::new(),
        };
        for pg in &map.pgs {
            let serving = |members: &[DiskId]| -> Vec<&DiskRecord> {
                let members = members.iter().filter_map(|disk| disks.get(disk).copied());
                members.filter(|disk| collected.disk_serves(disk)).collect()
            };
            // Older stripes have fragments on the disks that are being emptied, and not where they belong now.
            let earlier = earlier_disks(pg);
            storage.count_reads(pg, &serving(&pg.disks), earlier.map(|disks| serving(&disks)).as_deref());
        }
        storage
    }

    /// Returns how many of a placement group's disks may lack a stripe's fragment: as many as the code bears where some
    /// stripe has none to spare, or where that is still being counted.
    fn reserve(&self, code: Code) -> usize {
        let m = usize::from(code.m);
        match () {
            () if self.exposed > 0 || self.searching > 0 => m,
            () if self.degraded > 0 => m.saturating_sub(1).max(1).min(m),
            () => 0,
        }
    }

    /// Counts what a placement group's disks mean for reads: those of its new stripes, and those of earlier ones where
    /// they are others.
    fn count_reads(&mut self, pg: &PlacementGroup, now: &[&DiskRecord], earlier: Option<&[&DiskRecord]>) {
        let readable = usize::from(pg.code.k);
        let safe = readable + self.reserve(pg.code);
        let sets = || std::iter::once(now).chain(earlier);
        self.unreadable += usize::from(sets().any(|serving| serving.len() < readable));
        let spare = sets().map(|serving| serving.len() as i64 - safe as i64).filter(|_| pg.code.m > 0).min();
        self.spare = self.spare.into_iter().chain(spare).min();
        for serving in sets().filter(|serving| serving.len() >= readable) {
            for (node, count) in by_node(serving) {
                let left = serving.len() - count;
                if left < safe {
                    let least = self.ends_reads.entry(node).or_insert(left);
                    *least = (*least).min(left);
                }
            }
        }
    }

    fn reasons(&self, collected: &Collected<'_>, found: &mut Found) {
        let map = collected.map;
        let away: Vec<&NodeRecord> = of_role(map, Role::Storage).filter(|node| !collected.serves(node)).collect();
        let next = match away.iter().find(|node| !collected.is_given_up(node)).or(away.first()) {
            Some(node) => collected.remedy_of(node),
            None => collected.command("disk list"),
        };
        if self.unreadable > 0 {
            let effect = match collected.is_no_stripe_lost() {
                true => ", but no stored object depends on them",
                false => ": some objects can't be read",
            };
            let (unreadable, all) = (self.unreadable, map.pgs.len());
            let text = format!("{unreadable} of {all} placement groups have too few disks to read from{effect}");
            found.critical("D202", text, collected.replace_unneeded().unwrap_or(next.clone()), Stops::Nothing);
        }
        self.writes.reasons(collected, &next, found);
        collected.stripe_reasons(&next, found);
        if self.searching > 0 {
            let text = format!(
                "{} of {} object shards are still counting the fragments that were lost with a disk",
                self.searching,
                map.shards.len()
            );
            found.warn("R304", text, collected.command("status"));
        }
        if self.degraded > 0 {
            // Disks that were declared lost have no part in it any more.
            let members: BTreeSet<_> = map.pgs.iter().flat_map(|pg| pg.disks.iter().copied()).collect();
            let mut placed = map.disks.iter().filter(|disk| members.contains(&disk.disk));
            let whole = placed.all(|disk| collected.disk_serves(disk));
            let (how, next) = match whole {
                true if jobs::is_repair_paused(collected.jobs) => {
                    ("repair is paused", collected.command("job resume repair"))
                }
                true => ("they are being rebuilt", collected.command("disk list")),
                false => ("they are rebuilt once their disks serve again", next),
            };
            let damaged =
                map.disks.iter().filter(|disk| members.contains(&disk.disk)).filter_map(|disk| disk.quarantined);
            let more = match damaged.fold(0, u64::saturating_add) {
                0 => String::new(),
                count => format!(". {count} damaged fragments may not be counted yet: stop no storage node"),
            };
            found.warn("R301", format!("{} stripes are missing fragments; {how}{more}", self.degraded), next);
        }
    }

    fn stop(&self, collected: &Collected<'_>, node: &NodeRecord, answer: &mut StopAnswer) {
        if let Some(left) = self.ends_reads.get(&node.node) {
            let degraded = if self.degraded > 0 {
                format!(" and {} stripes are missing a fragment", self.degraded)
            } else {
                String::new()
            };
            let text = format!("{left} disks of a placement group would be left{degraded}");
            answer.stops.push(("reads", text));
        }
        answer.stops.extend(collected.uncounted_damage(&BTreeSet::from([node.node])));
        answer.stops.extend(self.writes.stop(collected, node).map(|why| ("writes", why)));
    }
}

/// Returns the disks of a placement group before the moves whose fragments are still being copied; none where there are
/// none.
fn earlier_disks(pg: &PlacementGroup) -> Option<Vec<DiskId>> {
    let mut disks = pg.disks.clone();
    for moved in &pg.moved {
        if let (Some(from), Some(disk)) = (moved.from, disks.get_mut(moved.slot as usize)) {
            *disk = from;
        }
    }
    (disks != pg.disks).then_some(disks)
}

fn by_node(disks: &[&DiskRecord]) -> BTreeMap<NodeId, usize> {
    let mut counts = BTreeMap::new();
    for disk in disks {
        *counts.entry(disk.node).or_insert(0) += 1;
    }
    counts
}

/// Returns how full a disk is, in percent.
pub fn full_percent(disk: &DiskRecord) -> u64 {
    (u128::from(disk.used_bytes.unwrap_or(0)) * 100 / u128::from(disk.size_bytes.max(1))) as u64
}

/// Whether a disk refuses the largest fragment: what is smaller may still fit, objects of any size do not.
fn is_full(map: &ClusterMap, disk: &DiskRecord) -> bool {
    !disk.takes(map.striping(disk.pool).fragment_bytes_max)
}

/// Tells a disk that takes no new objects, or soon will not. The stop is a disk's own: one of few segments keeps some
/// of them free, so that it can still be compacted, and stops long before it looks full.
fn full_reason(map: &ClusterMap, disk: &DiskRecord) -> Option<(bool, String)> {
    let (used, stop) = (disk.used_bytes.unwrap_or(0), disk.write_stop());
    let near = stop.saturating_sub(disk.size_bytes / 100 * WRITE_STOP_NEAR_PERCENT);
    // A disk without any write stop is barred by its node, which says why.
    if (used < near && !is_full(map, disk)) || disk.size_bytes == 0 || stop == 0 {
        return None;
    }
    let percent = full_percent(disk);
    let figures = format!(
        "its objects take {} of {} ({percent} %), writes stop at {}",
        bytes_text(used),
        bytes_text(disk.size_bytes),
        bytes_text(stop)
    );
    match is_full(map, disk) {
        true => Some((true, format!("disk {} takes no new objects: {figures}", disk.name))),
        false => Some((false, format!("disk {} is near its write stop: {figures}", disk.name))),
    }
}

mod stop_check;

pub use stop_check::stop_together;

#[cfg(test)]
mod tests;
