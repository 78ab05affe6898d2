//! A metadata node's view of the whole cluster, for metrics: the lag of its Raft peers and, if it leads the system
//! group, the states of all nodes, the pools and the buckets.

use crate::metrics::export::gauge;
use crate::metrics::healing::{self, Pace};
use plinth_client::Client;
use plinth_diagnostics::health::pools::PoolView;
use plinth_diagnostics::health::verdict::{self, Answers, Collected, Verdict};
use plinth_diagnostics::health::view;
use plinth_diagnostics::packs::PackingView;
use plinth_diagnostics::repair::redundancy::{Question, Redundancy};
use plinth_diagnostics::wording;
use plinth_meta::{GroupStats, MetaStats, ReplicaState};
use plinth_protocol::cluster::map::{ClusterMap, Feature, State};
use plinth_protocol::cluster::shard_usage::{NarrowCount, usage_of};
use plinth_protocol::meta::{BucketsQuery, JobRow, JobsQuery, LIST_ENTRIES_MAX, NodeReport, Query, Reply, ShardStat};
use plinth_protocol::{BucketId, GROUP_SYSTEM, GroupId, NodeId};
use prometheus::proto::MetricFamily;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// Looks back at a group's log, one a second: longer lags are shown as this many seconds and more.
const LOOKS_MAX: usize = 120;
/// Buckets with metrics of their own; the rest is one line, `__other__`.
const BUCKETS_MAX: usize = 100;
/// How long the shards may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);
/// How long rows are read for one count of stripes.
const COUNT_TIME_MAX: Duration = Duration::from_millis(500);

/// How far the peers of the groups that a node leads lag behind it, in time.
#[derive(Default)]
pub struct Lags {
    /// When the log's end was where, for each group that this node leads.
    looks: BTreeMap<GroupId, VecDeque<(Instant, u64)>>,
    /// Each peer's lag in each group at the last look.
    lags: BTreeMap<(GroupId, NodeId), Duration>,
}

impl Lags {
    /// Looks at the groups; meant for once a second.
    pub fn look(&mut self, now: Instant, groups: &[GroupStats]) {
        let led = |group: &&GroupStats| group.state == ReplicaState::Leader;
        self.looks.retain(|id, _| groups.iter().filter(led).any(|group| group.group == *id));
        self.lags.clear();
        for group in groups.iter().filter(led) {
            let looks = self.looks.entry(group.group).or_default();
            looks.push_back((now, group.last_log));
            if looks.len() > LOOKS_MAX {
                looks.pop_front();
            }
            for (peer, entries) in &group.peer_lag {
                let has = group.last_log.saturating_sub(*entries);
                // It lags since the first look at which the log held more than it has.
                let since = looks.iter().find(|(_, last_log)| *last_log > has).map_or(now, |(at, _)| *at);
                self.lags.insert((group.group, *peer), now - since);
            }
        }
    }

    /// Adds to a voter's report for how long each peer has lacked an entry, by what the report says that the peer has now.
    pub fn add_to(&self, now: Instant, report: &mut NodeReport) {
        let led = report.raft.iter().flat_map(|raft| &raft.groups).filter(|group| group.leader == Some(report.node));
        for group in led {
            let Some(looks) = self.looks.get(&group.group) else { continue };
            for sight in &mut report.voters {
                let Some((_, has)) = group.matched.iter().find(|(peer, _)| *peer == sight.node) else { continue };
                let since = looks.iter().find(|(_, last_log)| last_log > has).map(|(at, _)| *at);
                sight.lag_ms = sight.lag_ms.max(since.map(|since| (now - since).as_millis() as u64));
            }
        }
    }

    /// Returns each peer's lag in the group where it is worst.
    fn worst(&self) -> BTreeMap<NodeId, Duration> {
        let mut worst = BTreeMap::new();
        for ((_, peer), lag) in &self.lags {
            let entry = worst.entry(*peer).or_insert(*lag);
            *entry = (*entry).max(*lag);
        }
        worst
    }

    /// Exports the lags.
    pub fn family(&self, own: NodeId) -> MetricFamily {
        let peers = self.worst().into_iter().filter(|(peer, _)| *peer != own);
        let values = peers.map(|(peer, lag)| (vec![("peer", peer.to_string())], lag.as_secs_f64()));
        gauge(
            "plinth_raft_peer_lag_seconds",
            "How far a voter lags behind, in the group where it is worst.",
            values.collect(),
        )
    }
}

/// The cluster as the leader of the system group sees it.
#[derive(Default, Clone)]
pub struct Overview {
    shards: Vec<ShardStat>,
    names: BTreeMap<BucketId, String>,
    garbage: plinth_diagnostics::gc::garbage::Garbage,
    quotas: plinth_diagnostics::bucket::quota_usage::Counted,
    backlogs: Vec<plinth_diagnostics::events::backlog::Backlog>,
    backups: Vec<plinth_diagnostics::backup::agents::Agent>,
    restores: Vec<plinth_protocol::meta::RestoreRow>,
    replication: Vec<plinth_diagnostics::replication::backlog::Backlog>,
    site: Option<plinth_diagnostics::site::SitePair>,
    jobs: Vec<JobRow>,
    stripes: Option<Redundancy>,
    /// The pace of repair, which each overview hands to the next.
    pub pace: Pace,
}

impl Overview {
    /// Asks the shards for their counts.
    pub async fn ask(client: &Client, pace: Pace) -> Overview {
        let client = &client.in_dates();
        let mut overview = Overview { pace, ..Overview::default() };
        overview.ask_shards(client).await;
        let deadline = Instant::now() + ANSWER_TIME_MAX;
        let query = BucketsQuery { prefix: String::new(), after: None, limit: LIST_ENTRIES_MAX, account: None };
        if let Ok(Reply::Buckets(page)) = client.query(GROUP_SYSTEM, Query::Buckets(query), deadline).await {
            overview.names = page.buckets.into_iter().map(|bucket| (bucket.bucket, bucket.name)).collect();
        }
        let jobs = Query::Jobs(JobsQuery::new(true));
        if client.map().has(Feature::Jobs)
            && let Ok(Reply::Jobs(list)) = client.query(GROUP_SYSTEM, jobs, deadline).await
        {
            overview.jobs = list.jobs;
        }
        overview.quotas = plinth_diagnostics::bucket::quota_usage::ask(client, deadline).await.unwrap_or_default();
        overview.backlogs = plinth_diagnostics::events::backlog::ask(client, deadline).await.unwrap_or_default();
        overview.backups = plinth_diagnostics::backup::agents::ask(client, deadline).await.unwrap_or_default();
        overview.restores = plinth_diagnostics::backup::restores::open(client, deadline).await.unwrap_or_default();
        overview.replication =
            plinth_diagnostics::replication::backlog::ask(client, deadline).await.unwrap_or_default();
        overview.site = plinth_diagnostics::site::ask(client, false).await.unwrap_or_default();
        overview.garbage = plinth_diagnostics::gc::garbage::Garbage::ask(client).await;
        overview
    }

    async fn ask_shards(&mut self, client: &Client) {
        let (map, deadline) = (client.map(), Instant::now() + ANSWER_TIME_MAX);
        let asked = map.shards.iter().map(|shard| client.query(shard.group, Query::ShardStat, deadline));
        for answer in futures_util::future::join_all(asked).await {
            if let Ok(Reply::ShardStat(stat)) = answer {
                self.shards.push(stat);
            }
        }
        if self.shards.len() == map.shards.len() {
            self.pace.note(Instant::now(), self.shards.iter().map(|shard| shard.fill_ins).fold(0, u64::saturating_add));
        }
        if !self.shards.is_empty() {
            let gone = self.collected(&map, &Answers::new()).gone_disks();
            self.stripes = Some(Question::new(&map, gone).count(client, &self.shards, COUNT_TIME_MAX).await);
        }
    }

    fn collected<'a>(&'a self, map: &'a ClusterMap, answers: &'a Answers) -> Collected<'a> {
        // Before the first count the shards have not been asked.
        let shards = (!self.shards.is_empty()).then_some(&self.shards[..]);
        Collected {
            map,
            confirmed: true,
            answers,
            shards,
            stripes: self.stripes.as_ref(),
            jobs: &self.jobs,
            backlogs: &self.backlogs,
            backups: &self.backups,
            restores: &self.restores,
            replication: &self.replication,
            site: self.site.as_ref(),
            demo: false,
        }
    }

    /// Judges the cluster by the map, the shards' counts and what this node knows itself.
    pub fn verdict(&self, map: &ClusterMap, answers: Answers) -> Verdict {
        verdict::judge(&self.collected(map, &answers))
    }

    /// Exports redundancy, repair, jobs and the states of disks.
    pub fn healing_families(&self, map: &ClusterMap, mut answers: Answers) -> Vec<MetricFamily> {
        answers.values_mut().flatten().for_each(|own| own.pace = self.pace.get());
        let collected = self.collected(map, &answers);
        healing::families(&collected, &view::status(&collected), &self.pace)
    }

    /// Exports the whole cluster's values.
    pub fn families(&self, map: &ClusterMap, answers: Answers) -> Vec<MetricFamily> {
        let collected = self.collected(map, &answers);
        let status = view::status(&collected);
        let pools = |of: fn(&PoolView) -> u64| {
            status.pools.iter().map(|pool| (vec![("pool", pool.name.clone())], of(pool) as f64)).collect()
        };
        let one = |value: u64| vec![(vec![], value as f64)];
        let (objects, bytes) = self.buckets();
        let deferred = self.shards.iter().map(|shard| shard.deferred_deletes).fold(0, u64::saturating_add);
        vec![
            gauge(
                "plinth_cluster_health",
                "The verdict on the cluster: 1 for the current verdict.",
                healths(status.health),
            ),
            gauge("plinth_node_state", "State of each node: 1 for the current state.", node_states(map)),
            gauge("plinth_domain_down", "Whether all nodes of a failure domain are down.", domain_states(map, &status)),
            gauge(
                "plinth_pool_usable_bytes",
                "Object bytes that fit until the write stop.",
                pools(|pool| pool.usable_bytes),
            ),
            gauge("plinth_pool_used_bytes", "Bytes on disks, parity included.", pools(|pool| pool.used_bytes)),
            gauge("plinth_pool_writable", "Whether a pool takes new stripes.", pools(|pool| pool.writes.into())),
            gauge(
                "plinth_fill_in_fragments",
                "Stripes that are missing a fragment.",
                status.owed_stripes.map_or_else(Vec::new, one),
            ),
            gauge(
                "plinth_exposed_stripes",
                "Stripes that would not survive another loss.",
                status.exposed_stripes.map_or_else(Vec::new, one),
            ),
            gauge(
                "plinth_lost_stripes",
                "Stripes that have lost more fragments than their code tolerates.",
                status.lost_stripes.map_or_else(Vec::new, one),
            ),
            gauge("plinth_gc_pending_stripes", "Deleted stripes that wait for the safe point.", one(deferred)),
            gauge(
                "plinth_expiry_held_seconds",
                "How long expiry waits since a jump of time that nobody has confirmed.",
                one(status.expiry_held_ms / 1000),
            ),
            gauge("plinth_shards", "Object shards, by whether they are being split or moved.", self.shard_states(map)),
            gauge(
                "plinth_shard_objects_max",
                "Objects of the largest shard.",
                one(self.shards.iter().map(|it| it.objects).max().unwrap_or(0)),
            ),
            gauge("plinth_bucket_objects", "Live objects.", objects),
            gauge("plinth_bucket_bytes", "Bytes of live objects.", bytes),
            plinth_diagnostics::bucket::quota_usage::family(&self.quotas, &self.names),
        ]
        .into_iter()
        .chain(self.narrow_families())
        .chain(plinth_diagnostics::packs::families(PackingView::of(map, &self.shards).as_ref()))
        .chain(plinth_diagnostics::events::backlog::families(&self.backlogs))
        .chain(plinth_diagnostics::backup::agents::families(&self.backups))
        .chain([plinth_diagnostics::backup::coverage::family(&self.backups)])
        .chain(plinth_diagnostics::replication::backlog::families(&self.replication))
        .chain(plinth_diagnostics::site::families(self.site.as_ref()))
        .chain(self.garbage.families(&self.shards, &self.jobs))
        .collect()
    }

    /// Exports what waits to be widened.
    fn narrow_families(&self) -> [MetricFamily; 2] {
        let sum = |of: fn(NarrowCount) -> u64| {
            let total = self.shards.iter().filter_map(|shard| shard.narrow).map(of).fold(0, u64::saturating_add);
            vec![(vec![], total as f64)]
        };
        [
            gauge("plinth_narrow_objects", "Objects and parts that wait to be widened.", sum(|count| count.rows)),
            gauge(
                "plinth_narrow_bytes",
                "Bytes of the objects and parts that wait to be widened, without parity.",
                sum(|count| count.bytes),
            ),
        ]
    }

    fn shard_states(&self, map: &ClusterMap) -> Vec<(Vec<(&'static str, String)>, f64)> {
        let splitting = map.shards.iter().filter(|shard| shard.split.is_some()).count();
        let trimming = self.shards.iter().filter(|shard| shard.trimmed.is_some()).count();
        let moving = map.shards.iter().filter(|shard| shard.moving.is_some()).count();
        let counts = [
            ("settled", map.shards.len().saturating_sub(splitting + trimming + moving)),
            ("moving", moving),
            ("splitting", splitting),
            ("trimming", trimming),
        ];
        counts.into_iter().map(|(state, count)| (vec![("state", state.into())], count as f64)).collect()
    }

    #[allow(clippy::type_complexity)]
    fn buckets(&self) -> (Vec<(Vec<(&'static str, String)>, f64)>, Vec<(Vec<(&'static str, String)>, f64)>) {
        let mut named: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        let mut sorted: Vec<_> =
            usage_of(&self.shards).into_iter().map(|(id, it)| (id, (it.objects, it.bytes))).collect();
        sorted.sort_by_key(|(_, (_, bytes))| std::cmp::Reverse(*bytes));
        for (at, (bucket, (objects, bytes))) in sorted.into_iter().enumerate() {
            let name = self.names.get(&bucket).filter(|_| at < BUCKETS_MAX).map_or("__other__", String::as_str);
            let whole = named.entry(name.to_string()).or_default();
            *whole = (whole.0.saturating_add(objects), whole.1.saturating_add(bytes));
        }
        let label = |name: &String| vec![("bucket", name.clone())];
        let objects = named.iter().map(|(name, (objects, _))| (label(name), *objects as f64)).collect();
        let bytes = named.iter().map(|(name, (_, bytes))| (label(name), *bytes as f64)).collect();
        (objects, bytes)
    }
}

fn healths(health: &str) -> Vec<(Vec<(&'static str, String)>, f64)> {
    let one = |state: &str| (vec![("state", state.to_lowercase())], f64::from(u8::from(state == health)));
    ["OK", "WARN", "CRITICAL"].map(one).to_vec()
}

fn domain_states(map: &ClusterMap, status: &view::StatusView) -> Vec<(Vec<(&'static str, String)>, f64)> {
    let names = BTreeSet::from_iter(map.nodes.iter().filter(|node| node.state != State::Retired).map(|it| &it.domain));
    let is_down = |name: &String| status.down_domains.iter().any(|down| down.name == *name);
    names.into_iter().map(|name| (vec![("domain", name.clone())], f64::from(u8::from(is_down(name))))).collect()
}

fn node_states(map: &ClusterMap) -> Vec<(Vec<(&'static str, String)>, f64)> {
    const STATES: [State; 6] = [State::Up, State::Suspect, State::Down, State::Failed, State::Draining, State::Retired];
    let mut values = Vec::new();
    for node in &map.nodes {
        for state in STATES {
            let labels = vec![("node", node.name.clone()), ("state", wording::state_text(state).to_lowercase())];
            values.push((labels, f64::from(u8::from(node.state == state))));
        }
    }
    values
}

/// Returns whether a node leads the system group.
pub fn leads(stats: &MetaStats) -> bool {
    stats.groups.iter().any(|group| group.group == GROUP_SYSTEM && group.state == ReplicaState::Leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn led(last_log: u64, peer_lag: Vec<(NodeId, u64)>) -> GroupStats {
        GroupStats {
            group: GROUP_SYSTEM,
            state: ReplicaState::Leader,
            leader: Some(NodeId(1)),
            leader_changes: 1,
            term: 1,
            last_log,
            applied: last_log,
            commit_buckets: [0; 13],
            commit_us_total: 0,
            mutations: 0,
            entries: 0,
            failed_proposals: 0,
            reads: 0,
            read_rounds: 0,
            peer_lag,
            database_bytes: 0,
            log_entries: 0,
            log_bytes: 0,
            clock_stray_ms: 0,
        }
    }

    #[tokio::test]
    async fn lag_is_the_time_since_the_log_held_more_than_the_peer_has() {
        let mut lags = Lags::default();
        let start = Instant::now();
        // Peer 2 keeps up, peer 3 stopped at entry 10, under a load of 10 entries a second.
        for second in 0..8 {
            let last_log = 10 + second * 10;
            let groups = [led(last_log, vec![(NodeId(1), 0), (NodeId(2), 3), (NodeId(3), last_log - 10)])];
            lags.look(start + Duration::from_secs(second), &groups);
        }
        let worst = lags.worst();
        assert_eq!(worst[&NodeId(2)], Duration::ZERO);
        assert_eq!(worst[&NodeId(3)], Duration::from_secs(6));
        // Without load a peer that has everything does not lag.
        lags.look(start + Duration::from_secs(60), &[led(80, vec![(NodeId(2), 0), (NodeId(3), 0)])]);
        assert_eq!(lags.worst()[&NodeId(3)], Duration::ZERO);
    }
}
