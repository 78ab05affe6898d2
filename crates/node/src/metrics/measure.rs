//! A node's metrics and readiness, computed from snapshots of each component's counters when a scrape arrives.

use crate::config::Config;
use crate::disks::Memory;
use crate::metrics::ending_keys::EndingKeys;
use crate::metrics::export::{
    WireSide, certificate_families, client_families, disk_families, gauge, meta_families, wire_families,
};
use crate::metrics::observe::{Observed, Readiness, ReadyReason};
use crate::metrics::overview::{self, Lags, Overview};
use crate::metrics::process;
use crate::service::{NodeService, SelfReport};
use crate::stopping::unless_stopped;
use plinth_client::Client;
use plinth_diagnostics::health::verdict::{self, Answers, Collected, Stops, Verdict};
use plinth_diagnostics::inspection::facts::HEALTH_PURPOSE;
use plinth_diagnostics::wording;
use plinth_meta::{MetaNode, MetaStats, VoterReport};
use plinth_protocol::cluster::map::ShardRecord;
use plinth_protocol::cluster::map::{ClusterMap, FEATURE_LEVEL, Feature, State};
use plinth_protocol::meta::{CLOCK_BOUND_MS, DueQuery, NodeReason, NodeReport, Query, Repaired, shortage_text};
use plinth_protocol::{DiskId, Epoch, Failure, FailureCause, HybridTime, NodeId, Role};
use plinth_transport::BoxFuture;
use prometheus::Registry;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::Instant;

/// How often a node asks the metadata whether it still answers.
const PROBE_EVERY: Duration = Duration::from_millis(500);
/// How often the leader of the system group counts the whole cluster, in probes.
const OVERVIEW_EVERY_PROBES: u64 = 20;
/// Shards that one probe asks while all answer. Each question costs its shard a round of heartbeats.
const PROBED_SHARDS_MAX: usize = 8;
/// Everything that can keep a node from being ready, with how bad it is. Those below S200 are the cluster's.
pub const CHECKS: [(&str, &str); 24] = [
    ("M101", "critical"),
    ("M103", "critical"),
    ("L401", "critical"),
    ("S201", "critical"),
    ("S202", "critical"),
    ("S203", "critical"),
    ("S204", "critical"),
    ("S205", "critical"),
    ("S206", "critical"),
    ("S207", "warning"),
    ("S208", "warning"),
    ("S209", "critical"),
    ("S210", "critical"),
    ("S211", "critical"),
    ("S212", "warning"),
    ("S213", "critical"),
    ("S214", "critical"),
    ("S215", "warning"),
    ("S216", "critical"),
    ("S217", "warning"),
    ("M105", "critical"),
    ("D201", "warning"),
    ("D202", "critical"),
    ("M107", "warning"),
];
/// How far a gateway's clock may be from the cluster's time before it takes no traffic, in milliseconds: it would refuse
/// requests as too old or too new (15 min) whose senders' clocks are right.
const CLOCK_OFFSET_MS_MAX: u64 = 5 * 60 * 1000;
/// From where on a node's clock is told to be wrong, in milliseconds: twice the bound of the cluster's time, which may
/// itself be off by one.
const CLOCK_OFFSET_MS_WARN: u64 = 2 * CLOCK_BOUND_MS;
/// How long that answer may take before the node calls itself not ready.
const PROBE_TIME_MAX: Duration = Duration::from_secs(2);

/// The node's registry, and what the parts' snapshots are turned into.
pub struct Measures {
    registry: Arc<Registry>,
    parts: Arc<PartMeasures>,
}

/// The collector over a node's parts.
struct PartMeasures {
    service: NodeService,
    roles: String,
    is_gateway: bool,
    node: NodeId,
    name: String,
    /// The folders of the node's disks.
    disks: OnceLock<Arc<Memory>>,
    /// Purpose, first and last moment of each certificate.
    certificates: Mutex<Vec<(&'static str, SystemTime, SystemTime)>>,
    /// Why the files of the S3 certificate can't be used, while that is so.
    unusable_certificate: Mutex<Option<String>>,
    wires: Mutex<Vec<WireSide>>,
    lags: Mutex<Lags>,
    overview: Mutex<Overview>,
    client: Mutex<Option<Client>>,
    meta: Mutex<MetaStats>,
    /// Why the metadata does not answer, where it does not.
    outage: Mutex<Option<Failure>>,
    /// Object shards that do not answer although others do; a gateway alone asks them.
    silent_shards: AtomicUsize,
    /// Whether the log has been told that the wall clock is off.
    clock_told: AtomicBool,
    /// The codes of the cluster's verdict that the log has been told, while this node leads.
    reasons_told: Mutex<BTreeSet<String>>,
    busy: Mutex<process::Busy>,
    /// The last verdict of a node that is no voter, and the map that it follows from.
    judged: Mutex<Option<(Arc<ClusterMap>, Arc<Verdict>)>>,
}

impl Measures {
    /// Makes the registry of a node.
    pub fn new(config: &Config, node: NodeId, service: NodeService) -> Result<Measures, prometheus::Error> {
        let roles = Vec::from_iter(config.node.roles.iter().map(|&role| Role::from(role)));
        Measures::of_roles(&roles, &config.node.name, node, service)
    }

    /// The same for a node without a configuration, as in the simulator.
    pub fn of_roles(
        roles: &[Role],
        name: &str,
        node: NodeId,
        service: NodeService,
    ) -> Result<Measures, prometheus::Error> {
        let is_gateway = roles.contains(&Role::Gateway);
        let mut roles: Vec<String> = roles.iter().map(Role::to_string).collect();
        roles.sort();
        let parts = Arc::new(PartMeasures {
            service,
            roles: roles.join("+"),
            is_gateway,
            node,
            name: name.into(),
            disks: OnceLock::new(),
            certificates: Mutex::default(),
            unusable_certificate: Mutex::default(),
            wires: Mutex::default(),
            lags: Mutex::default(),
            overview: Mutex::default(),
            client: Mutex::default(),
            meta: Mutex::default(),
            outage: Mutex::default(),
            silent_shards: AtomicUsize::new(0),
            clock_told: AtomicBool::new(false),
            reasons_told: Mutex::default(),
            busy: Mutex::default(),
            judged: Mutex::default(),
        });
        let own: Weak<dyn SelfReport> = Arc::downgrade(&(parts.clone() as Arc<dyn SelfReport>));
        let _ = parts.service.parts.own.set(own);
        let registry = Arc::new(Registry::new());
        let _ = parts.service.parts.registry.set(Arc::downgrade(&registry));
        registry.register(Box::new(Shared(parts.clone())))?;
        Ok(Measures { registry, parts })
    }

    /// Adds what the node knows of its disks.
    pub fn set_disks(&self, disks: Arc<Memory>) {
        let _ = self.parts.disks.set(disks);
    }

    /// Returns the node's client, where it is connected.
    pub fn client(&self) -> Option<Client> {
        self.parts.client()
    }

    /// Adds the node's client once it is connected, unless the gateway's is there already.
    pub fn set_client(&self, client: Client) {
        lock(&self.parts.client).get_or_insert(client);
    }

    /// Takes the gateway's client in the place of the node's: its counters are those of the data.
    pub fn set_gateway_client(&self, client: Client) {
        *lock(&self.parts.client) = Some(client);
    }

    /// Takes why the cluster has not answered yet; nothing once it has.
    pub fn set_outage(&self, outage: Option<Failure>) {
        *lock(&self.parts.outage) = outage;
    }

    /// Sets the certificate of a purpose: its first and its last moment.
    pub fn set_certificate(&self, purpose: &'static str, from: SystemTime, until: SystemTime) {
        let mut certificates = lock(&self.parts.certificates);
        certificates.retain(|(known, _, _)| *known != purpose);
        certificates.push((purpose, from, until));
    }

    /// Says why the files of the S3 certificate can't be used, or that they can.
    pub fn set_unusable_certificate(&self, why: Option<String>) {
        *lock(&self.parts.unusable_certificate) = why;
    }

    /// Adds a side of the node transport.
    pub fn add_wire(&self, side: WireSide) {
        lock(&self.parts.wires).push(side);
    }

    /// Asks the metadata again and again whether it still answers, and logs when the node gets ready or is so no more,
    /// until the node stops.
    pub async fn probe(self: Arc<Self>, mut stop: watch::Receiver<bool>) {
        let mut told: Option<Vec<String>> = None;
        let probing = async {
            for count in 0..=u64::MAX {
                self.look_at_groups(count % OVERVIEW_EVERY_PROBES == 0).await;
                if let Some(client) = self.parts.client() {
                    let (outage, silent_shards) = self.ask_metadata(&client, count as usize).await;
                    *lock(&self.parts.outage) = outage;
                    self.parts.silent_shards.store(silent_shards, Ordering::Relaxed);
                    self.parts.look_at_clock(&client);
                }
                self.tell(&mut told);
                if count % OVERVIEW_EVERY_PROBES == 0 {
                    lock(&self.parts.busy).look();
                    // A gateway without requests follows the directory too, to warn of keys that end.
                    if let Some(client) = self.parts.client().filter(|_| self.parts.is_gateway) {
                        tokio::spawn(async move { client.directory().await.map(drop) });
                    }
                }
                tokio::time::sleep(PROBE_EVERY).await;
            }
        };
        unless_stopped(&mut stop, probing).await;
    }

    /// Asks the system group, and on a gateway the object shards. Returns why nothing can be served, where that is so;
    /// else how many shards do not answer: a gateway goes on serving the buckets of the others.
    async fn ask_metadata(&self, client: &Client, turn: usize) -> (Option<Failure>, usize) {
        let map = client.map();
        let all = if self.parts.is_gateway { &map.shards[..] } else { &[] };
        let was_well = lock(&self.parts.outage).is_none() && self.parts.silent_shards.load(Ordering::Relaxed) == 0;
        if was_well && all.len() > PROBED_SHARDS_MAX {
            let some = all.chunks(PROBED_SHARDS_MAX).nth(turn % all.len().div_ceil(PROBED_SHARDS_MAX));
            if Self::ask(client, some.unwrap_or_default()).await == (None, 0) {
                return (None, 0);
            }
        }
        Self::ask(client, all).await
    }

    async fn ask(client: &Client, shards: &[ShardRecord]) -> (Option<Failure>, usize) {
        let deadline = Instant::now() + PROBE_TIME_MAX;
        // The cheapest question to a shard: the first of no rows.
        let none = DueQuery { before: HybridTime(0), after: None, limit: 1, age_ms: None, lane: None };
        let asked = shards.iter().map(|shard| client.query(shard.group, Query::FillIns(none.clone()), deadline));
        let system = client.current_map(deadline);
        let (system, shards) = tokio::join!(system, futures_util::future::join_all(asked));
        let asked = shards.len();
        let mut silent = shards.into_iter().filter_map(Result::err).peekable();
        let why = silent.peek().cloned();
        let silent = silent.count();
        match system {
            Err(failure) => (Some(failure), 0),
            Ok(_) if silent > 0 && silent == asked => (why, 0),
            Ok(_) => (None, silent),
        }
    }

    /// Logs why the node is not ready, when that changes.
    fn tell(&self, told: &mut Option<Vec<String>>) {
        let readiness = self.parts.readiness();
        let codes: Vec<String> = readiness.all().map(|reason| reason.code.clone()).collect();
        if told.as_ref() == Some(&codes) || (told.is_none() && codes.is_empty()) {
            return;
        }
        let why = lock(&self.parts.outage).as_ref().map(ToString::to_string).unwrap_or_default();
        for reason in readiness.all() {
            let (code, text, next) = (&reason.code, &reason.text, &reason.next);
            match code.as_str() {
                // Where the metadata nodes are stands in the log alone.
                "S202" => tracing::warn!(event = "not_ready", code, text, next, why, "not ready"),
                _ => tracing::warn!(event = "not_ready", code, text, next, "not ready"),
            }
        }
        if codes.is_empty() {
            tracing::info!(event = "ready", "ready");
        }
        *told = Some(codes);
    }

    /// Takes the voter's counters, and now and then counts the cluster where this node leads.
    pub async fn look_at_groups(&self, whole: bool) {
        let Some(node) = self.parts.service.parts.meta.get() else { return };
        let stats = node.stats().await;
        lock(&self.parts.lags).look(Instant::now(), &stats.groups);
        let client = self.parts.client().filter(|_| whole && overview::leads(&stats));
        *lock(&self.parts.meta) = stats;
        if let Some(client) = client {
            let pace = lock(&self.parts.overview).pace.clone();
            let overview = Overview::ask(&client, pace).await;
            *lock(&self.parts.overview) = overview;
            self.parts.tell_verdict(&client.map());
        }
    }

    /// Returns the node's registry.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }
}

impl Observed for Measures {
    fn readiness(&self) -> Readiness {
        self.parts.readiness()
    }

    fn refresh(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let Some(node) = self.parts.service.parts.meta.get() {
                *lock(&self.parts.meta) = node.stats().await;
            }
        })
    }

    fn registry(&self) -> &Registry {
        &self.registry
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn severity_of(code: &str) -> &'static str {
    CHECKS.iter().find(|(known, _)| *known == code).map_or("critical", |(_, severity)| severity)
}

/// Lets the registry own a collector that the node shares.
struct Shared(Arc<PartMeasures>);

impl Collector for Shared {
    fn desc(&self) -> Vec<&Desc> {
        Vec::new()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.0.collect()
    }
}

impl SelfReport for PartMeasures {
    fn report(&self, known: Epoch) -> NodeReport {
        let meta = self.service.parts.meta.get();
        let seen = || self.client().map(|client| client.map()).filter(|map| map.epoch > known);
        let map = match meta {
            Some(meta) => meta.own_map(known),
            None => seen().map(|map| map.as_ref().clone()),
        };
        let (node, mut reasons) = (self.node, self.own_reasons_and_clock());
        // No reason not to be ready: the node's groups work.
        reasons.extend(self.service.parts.kms_health.failures().into_iter().map(|failure| NodeReason {
            code: "K701".into(),
            text: format!("requests fail once gateways' keys have expired: {failure}"),
            next: "bring the KMS back, or correct [kms] of this node".into(),
        }));
        reasons.extend(self.service.parts.kms_probe.reason());
        reasons.extend(meta.into_iter().flat_map(MetaNode::warnings));
        reasons.extend(self.service.parts.audit.get().into_iter().flat_map(|audit| audit.reasons()));
        reasons.extend(self.client().and_then(|client| self.ending_keys()?.reason(&client.map(), node)));
        reasons.extend(self.reasons_of_access().into_iter().chain(self.drive_reasons()));
        reasons.extend(self.service.parts.twins.warning());
        reasons.extend(lock(&self.unusable_certificate).iter().map(|why| NodeReason {
            code: "S215".into(),
            text: format!("the files of its S3 certificate can't be used, so it would not start again: {why}"),
            next: "replace the files of gateway.tls_certificate and gateway.tls_private_key".into(),
        }));
        let kms = self.service.parts.keys.get().map(|keys| keys.provider.clone());
        let (voters, refused_by) = (vec![], vec![]);
        let none = NodeReport {
            node,
            map: None,
            raft: None,
            voters,
            refused_by,
            reasons: vec![],
            repaired: None,
            pace: None,
            kms: None,
            stalled_disks: vec![],
        };
        let report = meta.map_or(none, |meta| self.voter_report(meta));
        let leads = overview::leads(&lock(&self.meta));
        let pace = lock(&self.overview).pace.get().filter(|_| leads);
        let stalled_disks = self.stalled_disks().into_iter().map(|(disk, _)| disk).collect();
        NodeReport {
            map: map.map(ClusterMap::abridged),
            reasons,
            pace,
            kms,
            repaired: self.repaired(),
            stalled_disks,
            ..report
        }
    }
}

impl PartMeasures {
    fn client(&self) -> Option<Client> {
        lock(&self.client).clone()
    }

    fn reasons_of_access(&self) -> Vec<NodeReason> {
        let Some((map, now_ms)) = self.client().map(|client| (client.map(), client.now().millis())) else {
            return Vec::new();
        };
        let mut all = crate::certificates::approvers::reasons(&map, self.node, now_ms);
        all.extend(crate::certificates::signers::reason(&map, self.node, now_ms));
        all
    }

    fn disk_name(&self, id: DiskId) -> String {
        self.client().and_then(|client| Some(client.map().disk(id)?.name.clone())).unwrap_or_else(|| id.to_string())
    }

    fn drive_reasons(&self) -> Vec<NodeReason> {
        // A drive whose disk has been emptied only waits to be pulled.
        let needed = |id| Some(self.client()?.map().disk(id).filter(|disk| disk.state != State::Retired)?.name.clone());
        let stalled = self.stalled_disks().into_iter().map(|(disk, time)| NodeReason {
            code: "D212".into(),
            text: format!(
                "the drive of disk {} has finished no write in time for {} s, so the disk does not count",
                self.disk_name(disk),
                time.as_secs()
            ),
            next: "plinth explain D212".into(),
        });
        let barred = self.service.parts.storage.get().map(|storage| storage.barred()).unwrap_or_default();
        let barred = barred.into_iter().filter_map(needed).map(|name| NodeReason {
            code: "D213".into(),
            text: format!("disk {name} takes no data, because its drive is not encrypted"),
            next: "plinth explain D213".into(),
        });
        stalled
            .chain(barred)
            .chain(self.disks.get().map(|disks| disks.drives.reasons(needed)).unwrap_or_default())
            .collect()
    }

    /// Returns the disks whose drives finish no writes, unless they were declared lost.
    fn stalled_disks(&self) -> Vec<(DiskId, Duration)> {
        let is_up = |id| {
            self.client().is_some_and(|client| {
                client.map().disk(id).is_some_and(|disk| matches!(disk.state, State::Up | State::Down))
            })
        };
        let stalled = self.service.parts.storage.get().into_iter().flat_map(|storage| storage.stalled_disks());
        stalled.filter(|(disk, _)| is_up(*disk)).collect()
    }

    /// Returns the access keys that end soon, on a gateway.
    fn ending_keys(&self) -> Option<EndingKeys> {
        self.client().filter(|_| self.is_gateway).map(|client| EndingKeys::of(&client))
    }

    /// Returns what the node has repaired since its start, where it has.
    fn repaired(&self) -> Option<Repaired> {
        let counters = self.client()?.counters();
        let (bytes, busy_ms) = (counters.fill_in_bytes, counters.fill_in_us / 1_000);
        (bytes > 0).then_some(Repaired { bytes, busy_ms })
    }

    /// Tells the log which reasons of the cluster's verdict are new, and which have gone.
    fn tell_verdict(&self, map: &ClusterMap) {
        let reasons = lock(&self.overview).verdict(map, self.own_answers()).reasons;
        let mut told = lock(&self.reasons_told);
        for code in told.extract_if(.., |code| reasons.iter().all(|reason| reason.code != *code)) {
            tracing::info!(event = "reason_ended", code, "a reason of the verdict has gone");
        }
        for reason in reasons.iter().filter(|reason| told.insert(reason.code.clone())) {
            tracing::info!(
                event = "reason_began",
                code = reason.code,
                text = reason.text,
                "the verdict has a new reason"
            );
        }
    }

    /// Tells the log when the wall clock goes wrong, and when it is right again.
    fn look_at_clock(&self, client: &Client) {
        let Some(offset_ms) = client.clock_offset_ms() else { return };
        let off = offset_ms.unsigned_abs() >= CLOCK_OFFSET_MS_WARN;
        match (self.clock_told.swap(off, Ordering::Relaxed), off) {
            (false, true) => tracing::error!(
                event = "clock_off",
                offset_ms,
                "this node's wall clock is not the cluster's time: set it right (chrony, NTP)"
            ),
            (true, false) => tracing::info!(event = "clock_right", offset_ms, "this node's wall clock is right again"),
            _ => {}
        }
    }

    fn readiness(&self) -> Readiness {
        let own = self.own_reasons_and_clock();
        let mut readiness = Readiness::default();
        for reason in own {
            let stops = self.stops(&reason.code);
            readiness.add(ReadyReason { code: reason.code, text: reason.text, next: reason.next, stops });
        }
        let Some(client) = self.client() else {
            if let Some(reason) = self.denial(None) {
                readiness.add(reason);
                return readiness;
            }
            let text = "the cluster's map is not known yet".into();
            let next = "plinth status".into();
            readiness.add(ReadyReason { code: "S201".into(), text, next, stops: Stops::Everything });
            return readiness;
        };
        if let Some(reason) = self.denial(Some(&client.map())) {
            readiness.add(reason);
        } else if lock(&self.outage).is_some() {
            // The socket asks for no login: where the metadata nodes are stands in the log alone.
            let text = "metadata does not answer: no leader or no majority".into();
            let next = "plinth status".into();
            readiness.add(ReadyReason { code: "S202".into(), text, next, stops: Stops::Everything });
        }
        let silent_shards = self.silent_shards.load(Ordering::Relaxed);
        if silent_shards > 0 {
            let (text, stops) = verdict::silent_text(silent_shards, client.map().shards.len());
            readiness.add(ReadyReason { code: "M103".into(), text, next: "plinth raft status".into(), stops });
        }
        if client.is_growth_refused() && !readiness.all().any(|reason| reason.code == "S205") {
            let text = "the metadata nodes have no room for growth: uploads are refused (507), deletes pass".into();
            let (code, next) = ("M105".into(), "plinth status".into());
            readiness.add(ReadyReason { code, text, next, stops: Stops::Writes });
        }
        let told: Vec<String> = readiness.all().map(|reason| reason.code.clone()).collect();
        for reason in self.verdict(&client.map()).reasons.iter().filter(|reason| !told.contains(&reason.code)) {
            // Of what is wrong elsewhere only that concerns the node's readiness which stops reads or writes.
            if reason.stops != Stops::Nothing || reason.code == "D202" {
                let (code, text, next) = (reason.code.clone(), reason.text.clone(), reason.next.clone());
                readiness.add(ReadyReason { code, text, next, stops: reason.stops });
            }
        }
        readiness
    }

    /// Says that an operator has denied this node, where the others refuse it for that.
    fn denial(&self, map: Option<&ClusterMap>) -> Option<ReadyReason> {
        let outage = lock(&self.outage);
        let is_denied = outage.as_ref()?.cause() == Some(FailureCause::NodeDenied)
            || map.is_some_and(|map| map.denied_nodes.contains(&self.node));
        is_denied.then(|| ReadyReason {
            code: "S214".into(),
            text: "an operator has denied this node: the others refuse it".into(),
            next: format!("plinth node undeny {}", self.name),
            stops: Stops::Everything,
        })
    }

    /// Returns the verdict on the cluster. It takes a pass over all placement groups, so a node that knows nothing but the
    /// map judges each map once.
    fn verdict(&self, map: &Arc<ClusterMap>) -> Arc<Verdict> {
        if self.service.parts.meta.get().is_some() {
            return Arc::new(self.judge(map));
        }
        let mut judged = lock(&self.judged);
        judged.take_if(|(of, _)| !Arc::ptr_eq(of, map));
        judged.get_or_insert_with(|| (map.clone(), Arc::new(self.judge(map)))).1.clone()
    }

    /// Judges the cluster by the map and what this node knows itself.
    fn judge(&self, map: &ClusterMap) -> Verdict {
        let answers = self.own_answers();
        verdict::judge(&Collected {
            map,
            confirmed: true,
            answers: &answers,
            shards: None,
            jobs: &[],
            backlogs: &[],
            backups: &[],
            restores: &[],
            demo: false,
            stripes: None,
            replication: &[],
            site: None,
        })
    }

    /// What this node can answer itself.
    fn own_answers(&self) -> Answers {
        let report = self.service.parts.meta.get().map(|meta| (self.node, Ok(self.voter_report(meta))));
        report.into_iter().collect()
    }

    fn voter_report(&self, meta: &MetaNode) -> NodeReport {
        let VoterReport { raft, voters, refused_by } = meta.report();
        let mut report = NodeReport {
            node: self.node,
            map: None,
            raft: Some(raft),
            voters,
            refused_by,
            reasons: vec![],
            repaired: None,
            pace: None,
            kms: None,
            stalled_disks: vec![],
        };
        lock(&self.lags).add_to(Instant::now(), &mut report);
        report
    }

    /// What goes on no more at this node because of something that is wrong with itself.
    fn stops(&self, code: &str) -> Stops {
        match code {
            // A gateway that the leader can't reach serves its clients all the same.
            "S208" if self.is_gateway => Stops::Nothing,
            "D201" => Stops::Nothing,
            "S205" => Stops::Writes,
            _ => Stops::Everything,
        }
    }

    /// Returns what is wrong with this node itself, a gateway's clock and audit spool included.
    fn own_reasons_and_clock(&self) -> Vec<NodeReason> {
        let mut reasons = self.own_reasons();
        let keeps_trail = self.is_gateway && self.client().is_some_and(|client| client.map().has(Feature::Audit));
        if keeps_trail && self.service.parts.audit.get().is_some_and(|audit| !audit.spool.has_room()) {
            let text = "it refuses all S3 requests, because its audit spool takes no records".into();
            reasons.push(NodeReason { code: "S216".into(), text, next: "plinth audit status".into() });
        }
        let offset_ms = self.client().and_then(|client| client.clock_offset_ms()).unwrap_or(0);
        if self.is_gateway && offset_ms.unsigned_abs() >= CLOCK_OFFSET_MS_MAX {
            let text =
                format!("the clock is {} s off: signed requests are refused as too old or too new", offset_ms / 1000);
            reasons.push(NodeReason {
                code: "S211".into(),
                text,
                next: "check the clocks of this node and of the metadata nodes, and set the wrong ones (chrony, NTP)"
                    .into(),
            });
        }
        reasons
    }

    /// Returns what is wrong with this node itself.
    fn own_reasons(&self) -> Vec<NodeReason> {
        let mut reasons = Vec::from_iter(self.service.parts.twins.refusal());
        let mut add = |code: &str, text: String, next: &str| {
            reasons.push(NodeReason { code: code.into(), text, next: next.into() });
        };
        let name = &self.name;
        let now = crate::clock::wall_clock();
        for (purpose, _, until) in lock(&self.certificates).iter().filter(|(_, _, until)| now > *until) {
            // Before all else: it is the reason for what follows.
            let ended = crate::certificates::identity::moment_text(*until);
            let remedy = match *purpose {
                "node" => "plinth cert reissue --config A_METADATA_NODES_PLINTH_TOML --node THIS_NODES_FOLDER",
                HEALTH_PURPOSE => {
                    "replace the files of observability.tls_certificate and observability.tls_private_key"
                }
                _ => "replace the files of gateway.tls_certificate and gateway.tls_private_key",
            };
            add("S210", format!("the {purpose} certificate expired on {ended}"), remedy);
        }
        if self.service.parts.leaving.load(Ordering::Acquire) {
            add("S207", "the node is stopping".into(), "wait for its end");
        } else if let Some(elsewhere) = &*lock(&self.service.parts.elsewhere) {
            let text = format!(
                "another process runs as this node at {elsewhere} and is taken for it: is one folder started twice, or \
                 a copy of it?"
            );
            let next = format!("stop the process at {elsewhere}; this one takes its place within a minute");
            add("S213", text, &next);
        } else if let Some(map) = self.client().map(|client| client.map())
            && let Some(own) = map.node(self.node)
            && matches!(own.state, State::Suspect | State::Down)
        {
            let state = wording::state_text(own.state);
            let text = format!("the cluster has this node as {state}: its leader does not reach it at {}", own.address);
            add("S208", text, "plinth node list");
        }
        if let Some(meta) = self.service.parts.meta.get() {
            let report = meta.report();
            let stopped = report.raft.groups.iter().filter(|group| group.stopped.is_some()).count();
            if stopped > 0 {
                add("S204", format!("{stopped} replicas here have stopped; the log says why"), "start the node again");
            } else if lock(&self.meta).recovering > 0 {
                let recovering = lock(&self.meta).recovering;
                add("S204", format!("{recovering} replicas here are being recovered; the log says why"), "wait");
            }
            if let Some(why) = &lock(&self.meta).no_room {
                add("S205", shortage_text(why), "free room on its file system");
            }
            if let Some((_, reason)) = report.refused_by.first() {
                let text =
                    format!("the other voters refuse this one, which must not vote again under its id: {reason}");
                let votes = self.client().is_none_or(|client| client.map().set_of(self.node).is_some());
                let remedy = match votes {
                    true => format!("plinth raft remove {name} && plinth cluster token create --roles meta"),
                    // That has been done already. The next step depends on the node's other roles.
                    false => "plinth explain S209".to_owned(),
                };
                add("S209", text, &remedy);
            }
        }
        if let (Some(storage), Some(disks)) = (self.service.parts.storage.get(), self.disks.get()) {
            if storage.disks().iter().all(|disk| disk.fenced.is_some()) {
                add("S206", "no disk is in service".into(), "plinth disk list");
            }
            reasons.extend(disks.reasons(storage, name));
        }
        reasons
    }

    /// Returns every check with whether it found a problem: those of the node everywhere, those of the cluster where this
    /// node leads the system group.
    fn checks(&self, ready: &Readiness) -> Vec<(Vec<(&'static str, String)>, f64)> {
        let mut found: BTreeSet<(String, String)> =
            ready.all().map(|reason| (reason.code.clone(), severity_of(&reason.code).to_string())).collect();
        let offset_ms = self.client().and_then(|client| client.clock_offset_ms()).unwrap_or(0);
        if offset_ms.unsigned_abs() >= CLOCK_OFFSET_MS_WARN {
            found.insert(("S212".into(), "warning".into()));
        }
        if self.ending_keys().is_some_and(|keys| keys.count > 0) {
            found.insert((crate::metrics::ending_keys::CODE.into(), "warning".into()));
        }
        let of_trail = self.service.parts.audit.get().into_iter().flat_map(|audit| audit.reasons());
        found.extend(
            of_trail
                .chain(self.reasons_of_access())
                .chain(self.drive_reasons())
                .chain(self.service.parts.twins.warning())
                .chain(self.service.parts.meta.get().into_iter().flat_map(MetaNode::warnings))
                .map(|reason| (reason.code, "warning".into())),
        );
        found.extend(lock(&self.unusable_certificate).iter().map(|_| ("S215".into(), "warning".into())));
        let mut known: BTreeSet<(String, String)> =
            CHECKS.iter().map(|(code, severity)| (code.to_string(), severity.to_string())).collect();
        if let Some(map) = self.client().map(|client| client.map()).filter(|_| overview::leads(&lock(&self.meta))) {
            let verdict = lock(&self.overview).verdict(&map, self.own_answers());
            let name = |severity: &str| if severity == "WARN" { "warning" } else { "critical" }.to_string();
            found.extend(verdict.reasons.iter().map(|reason| (reason.code.clone(), name(reason.severity))));
            let of_verdicts =
                verdict::CODES.iter().flat_map(|(code, severities)| severities.iter().map(move |one| (*code, *one)));
            known.extend(of_verdicts.map(|(code, severity)| (code.to_string(), name(severity))));
        }
        known.extend(found.iter().cloned());
        let line = |(code, severity): (String, String)| {
            let holds = found.contains(&(code.clone(), severity.clone()));
            (vec![("code", code), ("severity", severity)], f64::from(u8::from(holds)))
        };
        known.into_iter().map(line).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let mut families = vec![gauge(
            "plinth_build_info",
            "What runs here; always 1.",
            vec![(
                vec![
                    ("version", env!("CARGO_PKG_VERSION").into()),
                    ("commit", plinth_diagnostics::inspection::facts::COMMIT.into()),
                    ("role", self.roles.clone()),
                    ("feature_level", FEATURE_LEVEL.to_string()),
                ],
                1.0,
            )],
        )];
        let ready = self.readiness();
        let modes = [("write", ready.writes()), ("read", ready.reads())];
        let values = modes.map(|(mode, ready)| (vec![("mode", mode.to_string())], f64::from(u8::from(ready))));
        families.push(gauge("plinth_node_ready", "Whether traffic may be sent here.", values.to_vec()));
        families.push(gauge("plinth_health_check", "Checks that found a problem: 1.", self.checks(&ready)));
        families.extend(self.ending_keys().map(|keys| keys.family()));
        families.extend(self.service.parts.audit.get().into_iter().flat_map(|audit| super::audit::families(audit)));
        families.extend(process::families());
        families.extend([lock(&self.busy).family(), crate::metrics::export::span_family()]);
        families.push(crate::metrics::export::log_family());
        let map = self.client().map(|client| client.map());
        families.extend(plinth_diagnostics::repair::scrub::families(&self.service.parts.scrubs(), map.as_deref()));
        families.extend(certificate_families(&lock(&self.certificates), crate::clock::wall_clock()));
        families.extend(wire_families(&lock(&self.wires)));
        if let Some(storage) = self.service.parts.storage.get() {
            families.extend(disk_families(storage, |id| self.disk_name(id)));
            families
                .extend(self.disks.get().into_iter().flat_map(|disks| disks.drives.families(|id| self.disk_name(id))));
        }
        if self.service.parts.meta.get().is_some() {
            let stats = lock(&self.meta);
            let map = self.client().map(|client| client.map());
            let at_risk = map.as_ref().map_or(0, |map| self.verdict(map).metadata.at_risk);
            families.extend(meta_families(&stats, at_risk, lock(&self.outage).is_some()));
            families.push(lock(&self.lags).family(self.node));
            let is_up = self.service.parts.kms_probe.is_up().map(|is_up| (vec![], f64::from(u8::from(is_up))));
            families.push(gauge(
                "plinth_kms_up",
                "Whether the KMS has answered its last probe, and opens the stored KEKs.",
                Vec::from_iter(is_up),
            ));
            if let Some(map) = map.filter(|_| overview::leads(&stats)) {
                families.extend(lock(&self.overview).families(&map, self.own_answers()));
                families.extend(lock(&self.overview).healing_families(&map, self.own_answers()));
            }
        }
        // A family without a line is left out: some scrapers refuse it.
        families.retain(|family| !family.get_metric().is_empty());
        if let Some(client) = self.client() {
            families.extend(client_families(&client));
        }
        families
    }
}
