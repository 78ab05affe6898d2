//! `World`: a cluster of simulated machines on virtual time, with a network whose faults come from a seed.
//!
//! Each node of the cluster is a host of turmoil: a tokio runtime of one thread whose clock stands still unless its
//! tasks have nothing else to do. All hosts advance together, 8 ms at a time. A crash ends the runtime with
//! everything in it; the machine's disks and files keep what was durable, and any part of the rest.

use crate::cluster::{CLIENT_NODE, SecondPool, Shape, found};
use crate::computer::{FOLDER, Machine};
use crate::disk::{Recovered, Speed};
use crate::mailbox::Mailbox;
use crate::node::{Node, Place, client_config, disk_folder, identity};
use crate::run_log::Trace;
use crate::subject::subject;
use plinth_client::{Client, ClientConfig};
use plinth_jobs::{Maintenance, RepackWorker, Runner};
use plinth_journal::JournalError;
use plinth_journal::sim::SeededRng;
use plinth_meta::MetaLimits;
use plinth_node::service::NodeService;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::{AdminReply, AdminRequest, PlanApproval, RaftGroupStatus};
use plinth_protocol::storage::{StorageAction, StorageRequest};
use plinth_protocol::wire::Wire;
use plinth_protocol::{FragmentId, GroupId, Incarnation, Method, NodeId, Role};
use plinth_transport::{Call, Fault, Identity, Link, LocalNetwork, Passage, Peer};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// By how much all hosts advance at a time: a message takes up to this long. Smaller steps cost more processor time.
const STEP: Duration = Duration::from_millis(8);
/// After what time a node whose start has failed is started again, as a supervisor does.
const START_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The wall clock at the start of each run, in milliseconds since 1970.
const START_MS: u64 = 1_800_000_000_000;
/// Longest time that one run may take; none comes near it.
const RUN_MAX: Duration = Duration::from_secs(24 * 3600);
/// The operator who sends requests.
const OPERATOR_NODE: NodeId = NodeId(101);
/// How long a leader may take to carry out a request.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(20);
/// Pause before the next metadata node is asked.
const REQUEST_PAUSE: Duration = Duration::from_millis(200);
/// The host that does the background work, as gateways do.
const JOBS_HOST: &str = "jobs";
/// How often most clients ask for the cluster map: so seldom that they work with old ones.
const STALE_MAP: Duration = Duration::from_secs(6);
/// For how long a KEK is lent: short, so that faults meet its renewal.
const KEK_KEEP: Duration = Duration::from_secs(20);
/// One client in so many asks as often as a real gateway.
const FRESH_MAP_ONE_IN: u64 = 4;
/// How long deleted data is kept in a run: longer than any read takes.
pub(crate) const RETENTION: Duration = Duration::from_secs(25);
/// Most bytes in flight of a storage node: so few that requests to a slow disk reach it.
pub(crate) const BYTES_IN_FLIGHT_MAX: u64 = 1 << 20;

/// Returns the bounds of metadata nodes: so low that a run sees many flushes, a log that begins anew, snapshots,
/// fenced writers and handovers of shards.
fn limits() -> MetaLimits {
    MetaLimits {
        log_segment_bytes: 4 << 20,
        log_keep_bytes: 512,
        log_lag_bytes: 1 << 10,
        flush_entries: 100,
        flush_ms: 2_000,
        snapshot_lag_entries: 20,
        snapshot_chunk_bytes: 4 << 10,
        suspect_ms: 1_500,
        down_ms: 4_000,
        lost_after_ms: 60_000,
        writer_age_ms: 25_000,
        balance_after_ms: 3_000,
        balance_bytes: 1,
        closed_ms: 8_000,
        retention_ms: RETENTION.as_millis() as u64,
        ..MetaLimits::default()
    }
}

/// Connects a client, however long the cluster takes to answer.
async fn connect(config: ClientConfig, link: Arc<dyn Link>) -> Client {
    loop {
        if let Ok(client) = Client::connect(config.clone(), link.clone()).await {
            return client;
        }
    }
}

/// Sends a request to one node, and applies the plan that comes of it.
async fn carry_out(link: &dyn Link, peer: &Peer, request: &AdminRequest) -> Result<(), plinth_protocol::Failure> {
    let ask = |request: &AdminRequest| {
        let header = request.to_bytes();
        link.call(peer, Call { method: Method::Admin, header, payload: Vec::new(), deadline: REQUEST_TIME_MAX })
    };
    if let AdminReply::Plan(answer) = AdminReply::decode(&ask(request).await?.header)?
        && answer.changed
    {
        let approval = PlanApproval { name: answer.plan.name, by: "operator".into(), reason: String::new() };
        ask(&AdminRequest::ApplyPlan(approval)).await?;
    }
    Ok(())
}

/// Has an operator split a shard at a key, in a cluster with one voter, and returns once the new shard is in the operator's map.
pub async fn split_shard(
    operator: &plinth_client::Client,
    link: &dyn Link,
    bucket: plinth_protocol::BucketId,
    key: &str,
) -> Result<(), plinth_protocol::Failure> {
    use plinth_protocol::cluster::{map::ShardStart, ranges::SplitRequest};
    let (map, deadline) = (operator.map(), tokio::time::Instant::now() + 10 * REQUEST_TIME_MAX);
    let voter = map.voters.first().and_then(|voter| map.node(*voter)).expect("a cluster has a voter");
    let peer = Peer { node: voter.node, incarnation: None, address: voter.address.clone() };
    let before = operator.current_map(deadline).await?.shards.len();
    carry_out(link, &peer, &AdminRequest::SplitShard(SplitRequest::At(ShardStart { bucket, key: key.into() }))).await?;
    while operator.current_map(deadline).await?.shards.len() == before {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// How messages fare.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Weather {
    /// Longest delay of a message.
    pub delay_max: Duration,
    /// Messages that vanish, per million.
    pub lost: u64,
}

/// What decides about each message that no single cut stops.
struct Sky {
    weather: Weather,
    rng: SeededRng,
    /// Nodes whose messages wait, each until when.
    held: BTreeMap<NodeId, u64>,
    lines: crate::bandwidth::Lines,
    /// What nodes were told to delete since somebody last asked.
    deletes: Vec<(NodeId, FragmentId)>,
}

/// A cluster of simulated machines.
pub struct World {
    sim: turmoil::Sim<'static>,
    /// The cluster as it was founded.
    pub map: Arc<ClusterMap>,
    /// Messages between single nodes are cut here.
    pub network: LocalNetwork,
    /// Everything that happens.
    pub trace: Trace,
    pub(crate) machines: Rc<BTreeMap<NodeId, Machine>>,
    /// What the running nodes serve.
    pub(crate) services: Rc<RefCell<BTreeMap<NodeId, NodeService>>>,
    sky: Arc<Mutex<Sky>>,
    wall_ms: Arc<AtomicU64>,
    /// What the last reading of [`World::clock`] was.
    last_ns: Rc<Cell<u64>>,
    /// How many fragments have had a bit flipped.
    pub(crate) rotten_fragments: u64,
    rng: SeededRng,
    /// What clients will do from the next step on.
    clients: Vec<LocalFuture>,
    /// The KMS of all metadata nodes.
    pub(crate) kms: Arc<crate::MemoryKms>,
    /// Nodes whose start has failed, and when they are started again.
    failed: Rc<RefCell<BTreeMap<NodeId, Duration>>>,
}

type LocalFuture = Pin<Box<dyn Future<Output = turmoil::Result>>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl World {
    /// Founds a cluster on machines with disks of this speed, and starts all its nodes and the background work.
    pub fn start(seed: u64, shape: Shape, speed: Speed, trace: Trace) -> World {
        World::start_with(seed, shape, speed, trace, |_| {})
    }

    /// As [`World::start`], with other limits of the metadata nodes.
    pub fn start_with(seed: u64, shape: Shape, speed: Speed, trace: Trace, change: fn(&mut MetaLimits)) -> World {
        World::begin_with(None, None, seed, shape, speed, trace, change)
    }

    /// As [`World::start`], with a node whose disk is in no placement group yet.
    pub fn start_grown(new: Option<NodeId>, seed: u64, shape: Shape, speed: Speed, trace: Trace) -> World {
        World::begin_with(new, None, seed, shape, speed, trace, |_| {})
    }

    /// As [`World::start`], with a second pool. If that is cold, the lifecycle job runs without pause.
    pub fn start_pooled(second: SecondPool, seed: u64, shape: Shape, speed: Speed, trace: Trace) -> World {
        World::begin_with(None, Some(second), seed, shape, speed, trace, |_| {})
    }

    fn begin_with(
        new: Option<NodeId>,
        second: Option<SecondPool>,
        seed: u64,
        shape: Shape,
        speed: Speed,
        trace: Trace,
        change: fn(&mut MetaLimits),
    ) -> World {
        let mut rng = SeededRng::new(seed);
        let nodes = (1..=shape.metas + shape.storages).map(NodeId).chain([CLIENT_NODE]);
        let speed_of = |node| second.filter(|pool| pool.has(&shape, node)).map_or(speed, |pool| pool.speed);
        let machines: BTreeMap<NodeId, Machine> =
            nodes.map(|node| (node, Machine::new(rng.draw(), speed_of(node), trace.about(node)))).collect();
        let mut map = found(&shape, new, Path::new(FOLDER), |node| machines[&node].host());
        map.disks.iter_mut().for_each(|disk| disk.class = Some(speed_of(disk.node).class));
        second.inspect(|pool| pool.add_to(&mut map, &shape));
        let mut builder = turmoil::Builder::new();
        builder.tick_duration(STEP).simulation_duration(RUN_MAX).rng_seed(rng.draw());
        let sky = Sky {
            weather: Weather::default(),
            rng: SeededRng::new(rng.draw()),
            held: BTreeMap::new(),
            lines: Default::default(),
            deletes: Vec::new(),
        };
        let mut world = World {
            sim: builder.build(),
            map: Arc::new(map),
            network: LocalNetwork::new(),
            trace,
            machines: Rc::new(machines),
            services: Rc::default(),
            sky: Arc::new(Mutex::new(sky)),
            wall_ms: Arc::new(AtomicU64::new(START_MS)),
            last_ns: Rc::default(),
            rotten_fragments: 0,
            rng,
            clients: Vec::new(),
            failed: Rc::default(),
            kms: Arc::default(),
        };
        world.judge_messages();
        for node in world.nodes() {
            world.add(node, change);
        }
        world.add_jobs();
        world
    }

    /// Returns the ids of all metadata and storage nodes.
    pub fn nodes(&self) -> Vec<NodeId> {
        [Role::Storage, Role::Meta].into_iter().flat_map(|role| self.nodes_with(role)).collect()
    }

    /// Returns the nodes that do not run.
    pub(crate) fn missing_nodes(&self) -> Vec<NodeId> {
        let running = self.services.borrow();
        self.nodes().into_iter().filter(|node| !running.contains_key(node)).collect()
    }

    /// Returns the ids of the nodes with a role.
    pub fn nodes_with(&self, role: Role) -> Vec<NodeId> {
        self.map.nodes.iter().filter(|node| node.roles.contains(&role)).map(|node| node.node).collect()
    }

    /// Returns the name of a node's host.
    pub(crate) fn name(&self, node: NodeId) -> String {
        match node {
            CLIENT_NODE => JOBS_HOST.into(),
            node => self.map.node(node).expect("the node is in the founding map").name.clone(),
        }
    }

    /// Returns a storage node's disk as a power cut at this moment would leave it at worst.
    pub(crate) fn disk_after_power_cut(&self, node: NodeId) -> Result<Recovered, JournalError> {
        self.machines[&node].disks.engine_after_power_cut(&disk_folder(Path::new(FOLDER), node))
    }

    /// Returns the seeks of all drives that spin: for reads, and for writes.
    pub fn seeks(&self) -> (u64, u64) {
        let counts = self.machines.values().map(|machine| *lock(&machine.disks.counts));
        counts.fold((0, 0), |sum, counts| (sum.0 + counts.read_seeks, sum.1 + counts.write_seeks))
    }

    /// Returns the fragments that nodes were told to delete since the last call.
    pub(crate) fn take_deletes(&self) -> Vec<(NodeId, FragmentId)> {
        std::mem::take(&mut lock(&self.sky).deletes)
    }

    /// Has the sky decide about each message, and the trace know of it.
    fn judge_messages(&self) {
        let (sky, wall_ms, trace) = (self.sky.clone(), self.wall_ms.clone(), self.trace.clone());
        let judge = move |passage: Passage| {
            let fate = lock(&sky).judge(&passage, wall_ms.load(Ordering::Relaxed));
            let Passage { from, to, method, reply, header, .. } = passage;
            let kind = if reply { " reply" } else { "" };
            trace.note_about(format_args!("{from} → {to} {method:?}{kind} {fate:?}"), || subject(method, &header));
            fate
        };
        self.network.set_judge(Some(Arc::new(judge)));
    }

    /// Makes a node's machine a host; turmoil runs this again at each restart.
    fn add(&mut self, node: NodeId, change: fn(&mut MetaLimits)) {
        let (machines, services, map) = (self.machines.clone(), self.services.clone(), self.map.clone());
        let (wall_ms, network, seed) = (self.wall_ms.clone(), self.network.clone(), self.rng.draw());
        let (failed, kms) = (self.failed.clone(), self.kms.clone());
        self.sim.host(self.name(node), move || {
            let (machines, services, map) = (machines.clone(), services.clone(), map.clone());
            let (wall_ms, network, failed, kms) = (wall_ms.clone(), network.clone(), failed.clone(), kms.clone());
            async move {
                let record = map.node(node).expect("the node is in the founding map");
                let (identity, machine) = (identity(&map, record), &machines[&node]);
                let mut place = Place {
                    map: (*map).clone(),
                    env: machine.env(&wall_ms),
                    folder: FOLDER.into(),
                    link: Arc::new(network.link(identity.clone())),
                    seed: SeededRng::new(seed ^ machine.count_start()).draw(),
                    limits: limits(),
                    map_refresh_every: Some(STALE_MAP),
                    // What spins is measured, so it gets a real node's budget.
                    bytes_in_flight_max: if machine.disks.speed.spins {
                        plinth_storage::BYTES_IN_FLIGHT_MAX
                    } else {
                        BYTES_IN_FLIGHT_MAX
                    },
                    kms: (kms, KEK_KEEP),
                };
                change(&mut place.limits);
                let started = Node::start(record, place).await;
                match &started {
                    Ok(running) => {
                        network.attach(identity, Arc::new(Mailbox::open(Arc::new(running.service.clone()))));
                        services.borrow_mut().insert(node, running.service.clone());
                    }
                    Err(error) => {
                        machine.trace.note(format_args!("does not start: {error}"));
                        let elapsed = Duration::from_millis(wall_ms.load(Ordering::Relaxed) - START_MS);
                        failed.borrow_mut().insert(node, elapsed + START_AGAIN_AFTER);
                    }
                }
                std::future::pending().await
            }
        });
    }

    /// Returns how a client reaches the cluster from a machine.
    fn client_config(&mut self, machine: &Machine) -> ClientConfig {
        let mut config = client_config(&self.map, CLIENT_NODE, &machine.env(&self.wall_ms), self.rng.draw());
        if self.rng.below(FRESH_MAP_ONE_IN) > 0 {
            config.map_refresh_every = STALE_MAP;
        }
        // Half of the clients have a cache, so small that it evicts. The last reads of a run are a new client's.
        config.cache_bytes = usize::from(config.seed[1] % 2) << 20;
        config.fill_in_after = Duration::from_secs(1);
        config.maintenance_every = Duration::from_secs(2);
        // Shorter than the shards allow: it must not count.
        config.deferred_delete_after = RETENTION / 2;
        config
    }

    /// Adds the host that does the background work.
    fn add_jobs(&mut self) {
        let machines = self.machines.clone();
        let config = self.client_config(&machines[&CLIENT_NODE]);
        let (map, network) = (self.map.clone(), self.network.clone());
        self.sim.host(JOBS_HOST, move || {
            let (machines, map, network, mut config) = (machines.clone(), map.clone(), network.clone(), config.clone());
            async move {
                let record = map.node(CLIENT_NODE).expect("the founding map has the client's node");
                config.seed[0] ^= machines[&CLIENT_NODE].count_start() as u8;
                let link = Arc::new(network.link(identity(&map, record)));
                let client = connect(config, link).await;
                let _jobs = Maintenance::start(&client);
                let _runner = Runner::start(&client, vec![Box::new(RepackWorker)]);
                if crate::transitions::are_wanted(&map) {
                    crate::transitions::run(&client).await;
                }
                std::future::pending().await
            }
        });
    }

    /// Cuts the power of a node: it stops in the middle of everything.
    pub fn crash(&mut self, node: NodeId) {
        self.stop(node);
        self.machines[&node].lose_power(&mut self.rng);
    }

    /// Ends the process of a node; the machine keeps what it has taken.
    pub fn kill(&mut self, node: NodeId) {
        self.stop(node);
        self.machines[&node].kill();
    }

    fn stop(&mut self, node: NodeId) {
        self.trace.note(format_args!("{} stops", self.name(node)));
        self.network.detach(node);
        self.services.borrow_mut().remove(&node);
        self.failed.borrow_mut().remove(&node);
        self.sim.crash(self.name(node));
    }

    /// Starts a node that has stopped.
    pub fn restart(&mut self, node: NodeId) {
        self.trace.note(format_args!("{} starts", self.name(node)));
        self.sim.bounce(self.name(node));
    }

    /// Returns the true time in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::Relaxed)
    }

    /// Returns the time since the start of the run.
    pub fn elapsed(&self) -> Duration {
        Duration::from_millis(self.now_ms() - START_MS)
    }

    /// Has the messages from and to a node arrive only after so long.
    pub fn hold(&self, node: NodeId, for_so_long: Duration) {
        lock(&self.sky).held.insert(node, self.now_ms() + for_so_long.as_millis() as u64);
    }

    /// Puts a node behind a link of limited bandwidth; none takes the limit away.
    pub fn set_line(&self, node: NodeId, line: Option<crate::Line>) {
        lock(&self.sky).lines.set(node, line);
    }

    /// Returns a group as a running metadata node sees it.
    pub fn raft_status(&self, node: NodeId, group: GroupId) -> Option<RaftGroupStatus> {
        let report = self.services.borrow().get(&node)?.parts.meta.get()?.report();
        report.raft.groups.into_iter().find(|status| status.group == group)
    }

    /// Sets a node's wall clock ahead by so many milliseconds, or behind.
    pub fn set_skew(&self, node: NodeId, ms: i64) {
        self.machines[&node].clock.jump(ms);
    }

    /// Sets how all messages fare that no single cut stops.
    pub fn set_weather(&mut self, weather: Weather) {
        lock(&self.sky).weather = weather;
    }

    /// Draws a number from the world's seed.
    pub fn draw(&mut self) -> u64 {
        self.rng.draw()
    }

    /// Returns a clock, in nanoseconds since the start, that all hosts can share: no two readings are the same, and of
    /// two the later one is larger, whichever host read it.
    pub fn clock(&self) -> Rc<dyn Fn() -> u64> {
        let (wall_ms, last_ns) = (self.wall_ms.clone(), self.last_ns.clone());
        Rc::new(move || {
            let step_ns = (wall_ms.load(Ordering::Relaxed) - START_MS) * 1_000_000;
            last_ns.set(step_ns.max(last_ns.get() + 1));
            last_ns.get()
        })
    }

    /// Has a client of its own do some work on a machine that never fails. [`World::run`] tells when it is done.
    pub fn client<W>(&mut self, work: impl FnOnce(Client) -> W + 'static)
    where
        W: Future<Output = ()> + 'static,
    {
        let record = self.map.node(CLIENT_NODE).expect("the founding map has the client's node");
        self.client_as(identity(&self.map, record), work);
    }

    /// As [`World::client`], with the rights of an operator.
    pub fn operator_client<W>(&mut self, work: impl FnOnce(Client) -> W + 'static)
    where
        W: Future<Output = ()> + 'static,
    {
        self.client_as(self.operator(), work);
    }

    /// Returns the link of a gateway.
    pub fn gateway_link(&self) -> Arc<dyn Link> {
        let record = self.map.node(CLIENT_NODE).expect("the founding map has the client's node");
        Arc::new(self.network.link(identity(&self.map, record)))
    }

    /// Returns who the operator is.
    pub(crate) fn operator(&self) -> Identity {
        Identity {
            cluster: self.map.cluster,
            node: OPERATOR_NODE,
            roles: vec![Role::Admin],
            incarnation: Incarnation(1),
        }
    }

    /// As [`World::client`], with the rights of somebody who need not be a gateway.
    pub(crate) fn client_as<W>(&mut self, caller: Identity, work: impl FnOnce(Client) -> W + 'static)
    where
        W: Future<Output = ()> + 'static,
    {
        let config = self.client_config(&Machine::new(0, Speed::FLASH, self.trace.clone()));
        let link = Arc::new(self.network.link(caller));
        self.clients.push(Box::pin(async move {
            work(connect(config, link).await).await;
            Ok(())
        }));
    }

    /// Has an operator request something of the cluster, again and again until a leader has done it. A plan that is
    /// requested is applied, too.
    pub fn request(&mut self, request: AdminRequest) {
        self.request_after(Duration::ZERO, request);
    }

    /// The same after a pause.
    pub(crate) fn request_after(&mut self, pause: Duration, request: AdminRequest) {
        let (map, network, trace) = (self.map.clone(), self.network.clone(), self.trace.clone());
        let operator = self.operator();
        self.clients.push(Box::pin(async move {
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            let link = network.link(operator);
            for record in map.nodes.iter().filter(|node| node.roles.contains(&Role::Meta)).cycle() {
                let peer = Peer { node: record.node, incarnation: None, address: record.address.clone() };
                match carry_out(&link, &peer, &request).await {
                    Ok(_) => break,
                    // An earlier try has split the shard.
                    Err(failure) if failure.text.ends_with("begins there") => break,
                    Err(failure) => trace.note(format_args!("order not carried out: {failure}")),
                }
                tokio::time::sleep(REQUEST_PAUSE).await;
            }
            Ok(())
        }));
    }

    /// Has one host run the clients that are new: each host costs time in each step.
    fn start_clients(&mut self) {
        let clients = std::mem::take(&mut self.clients);
        if clients.is_empty() {
            return;
        }
        self.sim.client(format!("clients{}", self.elapsed().as_millis()), async move {
            let running: Vec<_> = clients.into_iter().map(tokio::task::spawn_local).collect();
            for client in running {
                client.await??;
            }
            Ok(())
        });
    }

    /// Starts nodes again whose start has failed a while ago.
    fn supervise(&mut self) {
        let now = self.elapsed();
        let due = self.failed.borrow().iter().find(|(_, at)| **at <= now).map(|(node, _)| *node);
        if let Some(node) = due {
            self.kill(node);
            self.restart(node);
        }
    }

    /// Lets time pass, at most so much. Returns whether all clients are done.
    pub fn run(&mut self, at_most: Duration) -> bool {
        self.start_clients();
        (0..at_most.as_millis().div_ceil(STEP.as_millis())).any(|_| self.step())
    }

    /// Lets so much time pass, whether clients work or not.
    pub fn wait(&mut self, time: Duration) {
        let end = self.elapsed() + time;
        while self.elapsed() < end {
            self.run(STEP);
        }
    }

    /// Advances all hosts. Returns whether all clients are done.
    fn step(&mut self) -> bool {
        self.supervise();
        self.wall_ms.fetch_add(STEP.as_millis() as u64, Ordering::Relaxed);
        self.trace.set_time(self.now_ms() - START_MS);
        self.sim.step().expect("no host fails by itself")
    }
}

impl Sky {
    fn judge(&mut self, passage: &Passage, now_ms: u64) -> Fault {
        if (passage.method, passage.reply) == (Method::Storage, false)
            && let Ok(StorageRequest { action: StorageAction::Delete(delete), .. }) = Wire::decode(&passage.header)
        {
            self.deletes.extend(delete.fragments.into_iter().map(|fragment| (passage.to, fragment)));
        }
        let until = [passage.from, passage.to].iter().filter_map(|node| self.held.get(node)).max();
        let held = Duration::from_millis(until.map_or(0, |until| until.saturating_sub(now_ms)));
        let held = held + self.lines.pass(passage, Duration::from_millis(now_ms) + held);
        let delay_us = self.rng.below(self.weather.delay_max.as_micros() as u64 + 1);
        match self.rng.below(1_000_000) < self.weather.lost {
            true => Fault::Lose,
            false => Fault::Delay(held + Duration::from_micros(delay_us)),
        }
    }
}
