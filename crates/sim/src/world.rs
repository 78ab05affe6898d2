//! `World`: a cluster of simulated machines on virtual time, with a network whose faults come from a seed.
//!
//! Each node of the cluster is a host of turmoil: a tokio runtime of one thread whose clock stands still unless its
//! tasks have nothing else to do. All hosts advance together, 8 ms at a time. A crash ends the runtime with
//! everything in it; the machine's disks and files keep what was durable, and any part of the rest.

mod disasters;
pub(crate) mod setup;

use crate::cluster::{CLIENT_NODE, found};
use crate::computer::Machine;
use crate::disk::{FOLDER, Recovered, Speed};
use crate::mailbox::Mailbox;
use crate::node::drives::Bays;
use crate::node::work::Work;
use crate::node::{Node, Place, class_of, client_config, connect, disk_folder, identity};
use crate::run_log::Trace;
use crate::subject::subject;
use plinth_client::{Client, ClientConfig};
use plinth_journal::JournalError;
use plinth_journal::sim::SeededRng;
use plinth_node::service::NodeService;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::{AdminReply, AdminRequest, MetaRequest, PlanApproval, RaftGroupStatus};
use plinth_protocol::storage::{StorageAction, StorageRequest};
use plinth_protocol::wire::Wire;
use plinth_protocol::{DiskId, FragmentId, GroupId, Incarnation, Method, NodeId, Role};
use plinth_transport::{Call, Fault, Identity, Link, LocalNetwork, Passage, Peer};
use setup::{STALE_MAP, Setup};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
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
/// Longest time that one run may take; none comes near it.
const RUN_MAX: Duration = Duration::from_secs(24 * 3600);
/// The operator who sends requests.
const OPERATOR_NODE: NodeId = NodeId(101);
/// How long a leader may take to carry out a request.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(20);
/// Pause before the next metadata node is asked.
const REQUEST_PAUSE: Duration = Duration::from_millis(200);
/// How often the invariants look at the running cluster.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// One client in so many asks as often as a real gateway.
const FRESH_MAP_ONE_IN: u64 = 4;
/// Most bytes in flight of a storage node: so few that requests to a slow disk reach it.
const BYTES_IN_FLIGHT_MAX: u64 = 1 << 20;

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
    /// What disks were told to delete since somebody last asked.
    deletes: Vec<(DiskId, FragmentId)>,
    /// What disks were ever told to delete.
    ordered_deletes: BTreeSet<(DiskId, FragmentId)>,
    /// Says for how long a request to a metadata node is held back.
    holder: Option<Box<Holder>>,
}

type Holder = dyn FnMut(NodeId, &MetaRequest) -> Duration + Send;

/// Judges a cluster while it runs.
pub(crate) trait Judge {
    /// Looks at the cluster as it is now.
    fn look(&mut self, world: &World);

    /// Returns what it has found so far, and what is wrong with the cluster as it is.
    fn verdict(self: Box<Self>, world: &World) -> Vec<String>;
}

/// A cluster of simulated machines.
pub struct World {
    /// How it was set up.
    pub setup: Rc<Setup>,
    /// The invariants, until their verdict is taken, and when they look next.
    judge: Option<Box<dyn Judge>>,
    next_look: Duration,
    /// The machines that never start again.
    lost_machines: Vec<NodeId>,
    /// Whether the metadata was recovered from one voter.
    pub(crate) has_recovered: bool,
    /// How often each node has been started from an earlier image.
    pub(crate) set_backs: BTreeMap<NodeId, u32>,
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
    pub rotten_fragments: u64,
    rng: SeededRng,
    /// What clients will do from the next step on.
    clients: Vec<LocalFuture>,
    /// How many hosts have run clients. Several may start at the same time, so this number names them.
    client_hosts: u64,
    /// The KMS of all metadata nodes.
    pub kms: Arc<crate::MemoryKms>,
    /// Nodes whose start has failed, and when they are started again.
    failed: Rc<RefCell<BTreeMap<NodeId, Duration>>>,
}

type LocalFuture = Pin<Box<dyn Future<Output = turmoil::Result>>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl World {
    /// Founds a cluster, and starts all its nodes.
    pub(crate) fn found(seed: u64, setup: Setup, trace: Trace, judge: Box<dyn Judge>) -> World {
        let Setup { shape, speed, second_pool: second, .. } = setup;
        let mut rng = SeededRng::new(seed);
        let nodes = (1..=shape.metas + shape.storages).map(NodeId).chain([CLIENT_NODE]);
        let speed_of = |node| second.filter(|pool| pool.has(&shape, node)).map_or(speed, |pool| pool.speed);
        let machines: BTreeMap<NodeId, Machine> =
            nodes.map(|node| (node, Machine::new(rng.draw(), speed_of(node), trace.about(node)))).collect();
        let mut map = found(setup.cluster, &shape, &setup.sizes, setup.unplaced, Path::new(FOLDER), |node| {
            machines[&node].host()
        });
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
            ordered_deletes: BTreeSet::new(),
            holder: None,
        };
        let mut world = World {
            sim: builder.build(),
            judge: Some(judge),
            next_look: LOOK_EVERY,
            lost_machines: Vec::new(),
            has_recovered: false,
            set_backs: BTreeMap::new(),
            map: Arc::new(map),
            network: LocalNetwork::new(),
            trace,
            machines: Rc::new(machines),
            services: Rc::default(),
            sky: Arc::new(Mutex::new(sky)),
            wall_ms: Arc::new(AtomicU64::new(setup.start_ms)),
            last_ns: Rc::default(),
            rotten_fragments: 0,
            rng,
            clients: Vec::new(),
            client_hosts: 0,
            failed: Rc::default(),
            kms: Arc::default(),
            setup: Rc::new(setup),
        };
        world.judge_messages();
        for node in world.nodes().into_iter().chain([CLIENT_NODE]) {
            world.add(node);
        }
        world
    }

    /// Ends the watch of the invariants, and returns what they have found: a line for each, with the invariant's name.
    pub fn take_broken(&mut self) -> Vec<String> {
        self.judge.take().map(|judge| judge.verdict(self)).unwrap_or_default()
    }

    /// Returns the ids of all metadata and storage nodes.
    pub fn nodes(&self) -> Vec<NodeId> {
        [Role::Storage, Role::Meta].into_iter().flat_map(|role| self.nodes_with(role)).collect()
    }

    /// Returns the nodes that do not run.
    pub fn missing_nodes(&self) -> Vec<NodeId> {
        let running = self.services.borrow();
        self.nodes().into_iter().filter(|node| !running.contains_key(node)).collect()
    }

    /// Returns the ids of the nodes with a role.
    pub fn nodes_with(&self, role: Role) -> Vec<NodeId> {
        self.map.nodes.iter().filter(|node| node.roles.contains(&role)).map(|node| node.node).collect()
    }

    /// Returns the name of a node, and of its host.
    pub fn name(&self, node: NodeId) -> String {
        self.map.node(node).expect("the node is in the founding map").name.clone()
    }

    /// Returns all disks of a storage node as a power cut at this moment would leave them at worst.
    pub(crate) fn disks_after_power_cut(&self, node: NodeId) -> Vec<Result<Recovered, JournalError>> {
        let disks = &self.machines[&node].disks;
        disks.folders().iter().map(|folder| disks.engine_after_power_cut(folder)).collect()
    }

    /// Returns a storage node's first disk as a power cut at this moment would leave it at worst.
    pub(crate) fn disk_after_power_cut(&self, node: NodeId) -> Result<Recovered, JournalError> {
        self.machines[&node].disks.engine_after_power_cut(&disk_folder(Path::new(FOLDER), node))
    }

    /// Returns the seeks of all drives that spin: for reads, and for writes.
    pub fn seeks(&self) -> (u64, u64) {
        let counts = self.machines.values().map(|machine| *lock(&machine.disks.counts));
        counts.fold((0, 0), |sum, counts| (sum.0 + counts.read_seeks, sum.1 + counts.write_seeks))
    }

    /// Returns the fragments that disks were told to delete since the last call.
    pub(crate) fn take_deletes(&self) -> Vec<(DiskId, FragmentId)> {
        std::mem::take(&mut lock(&self.sky).deletes)
    }

    /// Returns the fragments that disks have been told to delete so far, whether or not they have done it.
    pub fn ordered_deletes(&self) -> BTreeSet<(DiskId, FragmentId)> {
        lock(&self.sky).ordered_deletes.clone()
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
    fn add(&mut self, node: NodeId) {
        let machines = self.machines.clone();
        let mut config = self.client_config(&machines[&node]);
        match node {
            CLIENT_NODE => (self.setup.configure_gateway)(&mut config),
            _ => {
                config =
                    ClientConfig { node, map_refresh_every: self.setup.map_refresh_every, cache_bytes: 0, ..config }
            }
        }
        let process = Process {
            node,
            config,
            seed: self.rng.draw(),
            setup: self.setup.clone(),
            map: self.map.clone(),
            machines,
            services: self.services.clone(),
            network: self.network.clone(),
            wall_ms: self.wall_ms.clone(),
            kms: self.kms.clone(),
            failed: self.failed.clone(),
        };
        self.sim.host(self.name(node), move || process.clone().run());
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
        config.deferred_delete_after = self.setup.retention() / 2;
        config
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
        if self.lost_machines.contains(&node) {
            return;
        }
        self.trace.note(format_args!("{} starts", self.name(node)));
        self.sim.bounce(self.name(node));
    }

    /// Returns the true time in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::Relaxed)
    }

    /// Returns the time since the start of the run.
    pub fn elapsed(&self) -> Duration {
        Duration::from_millis(self.now_ms() - self.setup.start_ms)
    }

    /// Has the messages from and to a node arrive only after so long.
    pub fn hold(&self, node: NodeId, for_so_long: Duration) {
        lock(&self.sky).held.insert(node, self.now_ms() + for_so_long.as_millis() as u64);
    }

    /// Has a function say for how long each request to a metadata node is held back. It gets the sender too.
    pub fn hold_requests(&self, holder: Option<Box<Holder>>) {
        lock(&self.sky).holder = holder;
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

    /// Returns the newest map that a running metadata node has.
    pub fn current_map(&self) -> Option<ClusterMap> {
        let services = self.services.borrow();
        let maps = services.values().filter_map(|service| service.parts.meta.get()?.own_map(plinth_protocol::Epoch(0)));
        maps.max_by_key(|map| map.epoch)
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
        let start_ms = self.setup.start_ms;
        Rc::new(move || {
            let step_ns = (wall_ms.load(Ordering::Relaxed) - start_ms) * 1_000_000;
            last_ns.set(step_ns.max(last_ns.get() + 1));
            last_ns.get()
        })
    }

    /// Returns the true wall clock, for machines outside the cluster.
    pub fn wall_clock(&self) -> plinth_env::WallClock {
        let wall_ms = self.wall_ms.clone();
        Arc::new(move || wall_ms.load(Ordering::Relaxed))
    }

    /// Has some work done on a machine that never fails. [`World::run`] tells when it is done.
    pub fn spawn(&mut self, work: impl Future<Output = ()> + 'static) {
        self.clients.push(Box::pin(async move {
            work.await;
            Ok(())
        }));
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
        self.spawn(async move { work(connect(config, link).await).await });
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
        self.client_hosts += 1;
        self.sim.client(format!("clients{}", self.client_hosts), async move {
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
        self.trace.set_time(self.now_ms() - self.setup.start_ms);
        let is_done = self.sim.step().expect("no host fails by itself");
        if self.elapsed() >= self.next_look
            && let Some(mut judge) = self.judge.take()
        {
            self.next_look += LOOK_EVERY;
            judge.look(self);
            self.judge = Some(judge);
        }
        is_done
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let broken = self.take_broken();
            assert!(broken.is_empty(), "the cluster has broken invariants:\n{}", broken.join("\n"));
        }
    }
}

/// The process of a node, which starts anew with each start of its machine.
#[derive(Clone)]
struct Process {
    node: NodeId,
    /// The configuration of its client.
    config: ClientConfig,
    seed: u64,
    setup: Rc<Setup>,
    map: Arc<ClusterMap>,
    machines: Rc<BTreeMap<NodeId, Machine>>,
    services: Rc<RefCell<BTreeMap<NodeId, NodeService>>>,
    network: LocalNetwork,
    wall_ms: Arc<AtomicU64>,
    kms: Arc<crate::MemoryKms>,
    failed: Rc<RefCell<BTreeMap<NodeId, Duration>>>,
}

impl Process {
    async fn run(mut self) -> turmoil::Result {
        let (node, setup) = (self.node, &*self.setup);
        let record = self.map.node(node).expect("the node is in the founding map");
        let (identity, machine) = (identity(&self.map, record), &self.machines[&node]);
        let link: Arc<dyn Link> = Arc::new(self.network.link(identity.clone()));
        let mut rng = SeededRng::new(self.seed ^ machine.count_start());
        let place = Place {
            map: (*self.map).clone(),
            env: machine.env(&self.wall_ms),
            folder: FOLDER.into(),
            link: link.clone(),
            seed: rng.draw(),
            limits: setup.limits.clone(),
            disks: machine.disks.folders(),
            // What spins is measured, so it gets a real node's budget.
            bytes_in_flight_max: match machine.disks.speed.spins || setup.has_real_budget {
                true => plinth_storage::BYTES_IN_FLIGHT_MAX,
                false => BYTES_IN_FLIGHT_MAX,
            },
            kms: (self.kms.clone(), setup.kek_keep),
        };
        let service = match Node::start(record, place).await {
            Ok(running) => running.service,
            Err(error) => {
                machine.trace.note(format_args!("does not start: {error}"));
                let elapsed = Duration::from_millis(self.wall_ms.load(Ordering::Relaxed) - setup.start_ms);
                self.failed.borrow_mut().insert(node, elapsed + START_AGAIN_AFTER);
                return std::future::pending().await;
            }
        };
        let (reports, requests) = plinth_node::disks::report_requests();
        if let Some(storage) = service.parts.storage.get().cloned() {
            let (cluster, class, sizes) = (setup.cluster, class_of(&self.map, node), setup.sizes.clone());
            let _ = service.parts.control.set(Arc::new(Bays { cluster, node, storage, class, sizes, reports }));
        }
        self.network.attach(identity, Arc::new(Mailbox::open(Arc::new(service.clone()))));
        self.services.borrow_mut().insert(node, service.clone());
        self.config.seed = std::array::from_fn(|_| rng.draw() as u8);
        let work = Work { setup, record, service: &service, clock: self.config.clock.clone(), requests };
        work.run(connect(self.config.clone(), link)).await;
        Ok(())
    }
}

impl Sky {
    fn hold_request(&mut self, passage: &Passage) -> Option<Duration> {
        let holder = self.holder.as_mut().filter(|_| (passage.method, passage.reply) == (Method::Meta, false))?;
        Some(holder(passage.from, &Wire::decode(&passage.header).ok()?))
    }

    fn judge(&mut self, passage: &Passage, now_ms: u64) -> Fault {
        if (passage.method, passage.reply) == (Method::Storage, false)
            && let Ok(StorageRequest { disk, action: StorageAction::Delete(delete), .. }) =
                Wire::decode(&passage.header)
        {
            let ordered = delete.fragments.iter().map(|fragment| (disk, *fragment));
            self.deletes.extend(ordered.clone());
            self.ordered_deletes.extend(ordered);
        }
        let until = [passage.from, passage.to].iter().filter_map(|node| self.held.get(node)).max();
        let held = Duration::from_millis(until.map_or(0, |until| until.saturating_sub(now_ms)));
        let held = held + self.hold_request(passage).unwrap_or_default();
        let held = held + self.lines.pass(passage, Duration::from_millis(now_ms) + held);
        let delay_us = self.rng.below(self.weather.delay_max.as_micros() as u64 + 1);
        match self.rng.below(1_000_000) < self.weather.lost {
            true => Fault::Lose,
            false => Fault::Delay(held + Duration::from_micros(delay_us)),
        }
    }
}
