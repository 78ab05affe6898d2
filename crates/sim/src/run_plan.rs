//! The plan of a simulated run, generated from a seed: a cluster, a workload, and faults that Plinth promises to
//! survive.

use crate::census::Censuses;
use crate::coverage::Coverage;
use crate::fault::{Event, Fault};
use crate::invariant;
use crate::invariant::evidence::Evidence;
use crate::invariant::stale_caches::Caches;
use crate::invariant::v06_write_quorum::Durability;
use crate::recorder::Records;
use crate::replica::Replica;
use crate::run_log::Trace;
use crate::{SecondPool, Setup, Shape, Speed, Weather, Workload, World};
use plinth_history::{Bounds, History, Report, check};
use plinth_journal::sim::SeededRng;
use plinth_protocol::cluster::sets::PlanMove;
use plinth_protocol::stripe::Code;
use plinth_protocol::{NodeId, Role};
use std::fmt;
use std::time::Duration;

/// How long the clients of a run work.
pub const RUN: Duration = Duration::from_secs(60);
/// How long after the last fault the clients may take to finish: it covers their longest request and an election.
const HEALING_MAX: Duration = Duration::from_secs(60);
/// How long the background work may take to write what the faults left out, and to delete what is due.
const SETTLING_MAX: Duration = Duration::from_secs(60);
/// How long that may take where a disk has died: first it must be declared lost.
const HEALING_DISK_MAX: Duration = Duration::from_secs(240);
/// How long it may take where stripes are narrow: their pool must be whole for a while before they are widened.
const WIDENING_MAX: Duration = Duration::from_secs(120);
/// When a disk is lost, before the clients end.
const LOST_BEFORE_END: Duration = Duration::from_secs(12);
/// Of the clusters that can rebuild a disk, one in so many loses one.
const LOSES_DISK_ONE_IN: u64 = 3;
/// Keeps what a disk's loss is drawn from apart from all else.
const LOSS: u64 = 0x105e;
/// Of the clusters that can do without a disk and lose none, one in so many has one emptied.
const DRAINS_ONE_IN: u64 = 2;
/// Keeps what that is drawn from apart, too.
const DRAIN: u64 = 0xd2a1;
/// Of the others that can do without a disk and keep their code, one in so many begins without it and is rebalanced.
const REBALANCES_ONE_IN: u64 = 2;
/// Keeps what that is drawn from apart, too.
const REBALANCE: u64 = 0xba1a;
/// One cluster in so many has bits flip on a disk.
const ROTS_ONE_IN: u64 = 3;
/// Keeps what that is drawn from apart, too.
const ROT: u64 = 0xb17;
/// Of the clusters that have disks for another code, one in so many changes to it.
const REPACKS_ONE_IN: u64 = 3;
/// Keeps what that is drawn from apart, too.
const REPACK: u64 = 0x4e9a;
/// Keeps what the faults of a cluster with a cold pool are drawn from apart, too.
const COLD: u64 = 0xc01d;
/// What the moves of shards are drawn from, beside the seed.
const MOVE: u64 = 0x5e75;
/// What the power cuts of racks are drawn from, beside the seed.
const RACK: u64 = 0x4ac5;
/// How long racks are down, in turn: too briefly for the map to say so, long enough for that, and long enough for V13.
const RACK_DOWN_MS: [std::ops::Range<u64>; 3] = [200..1_500, 4_000..8_000, 14_000..18_000];
/// One cluster in so many has its shards split, at most so often.
const SPLITS_ONE_IN: u64 = 3;
const SPLITS_MAX: usize = 4;
/// Keeps what that is drawn from apart, too.
const SPLIT: u64 = 0x5b117;
/// How long before or after a fault begins a split is asked for: its steps take about as long.
const SPLIT_LEAD: Duration = Duration::from_millis(400);
/// How long before a fault a disk rots, or the request to empty one comes: faults are farther apart.
const BEFORE_FAULT: Duration = Duration::from_millis(250);
/// Longest pause before each of the censuses that run while faults come and go.
const CENSUS_PAUSES_MS_MAX: [u64; 2] = [35_000, 20_000];
/// How often a run looks whether the background work has ended.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Answered requests below which a run proves nothing.
const ANSWERED_MIN: u64 = 50;

/// Everything that a run consists of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// Decides about whatever is not in the plan: times of messages, what a crash leaves, what the clients do.
    pub seed: u64,
    /// The cluster.
    pub shape: Shape,
    /// Its disks.
    pub speed: Speed,
    /// A pool to which every object moves as soon as it is written.
    pub cold: Option<SecondPool>,
    /// Its clients.
    pub workload: Workload,
    /// Delays and losses of messages while faults last.
    pub weather: Weather,
    /// The faults, one after the other.
    pub events: Vec<Event>,
    /// When an operator asks for a split, and at which of the clients' keys.
    pub splits: Vec<(Duration, u64)>,
    /// When an operator asks for which move of a shard.
    pub moves: Vec<(Duration, PlanMove)>,
}

/// What came of a run.
#[derive(Debug, Clone)]
pub struct Run {
    /// All requests of the clients and their answers.
    pub history: History,
    /// The judgement of the history.
    pub report: Report,
    /// What was broken: a line for each, with the invariant's name.
    pub broken: Vec<String>,
    /// Which requests met which faults.
    pub coverage: Coverage,
    /// Hash of everything that happened, and how many events that were.
    pub trace: (u64, u64),
    /// Simulated time.
    pub lasted: Duration,
}

impl Plan {
    /// Draws a run. One fault lasts at a time, so that a minority of voters and one fragment of a stripe are gone at
    /// most; only a power cut everywhere takes more, and leaves what was durable.
    pub fn draw(seed: u64) -> Plan {
        let mut rng = SeededRng::new(seed);
        let mut one_of = |count: u64| rng.below(count);
        let (storages, code) = [(3, Code::new(1, 2)), (5, Code::new(3, 2)), (6, Code::new(3, 2))][one_of(3) as usize];
        let (metas, shards) = ([1, 3, 3, 3][one_of(4) as usize], [1, 4][one_of(2) as usize]);
        let shape = Shape { metas, storages, code, fragment_bytes_max: 256 << 10, shards, racks: 0 };
        let speed = [Speed::FLASH, Speed::FLASH, Speed::HARD_DISK][one_of(3) as usize];
        let workload = Workload {
            clients: 2 + one_of(4) as u32,
            keys: 1 + one_of(12),
            lasts: RUN,
            pause_max: Duration::from_millis(200 + one_of(1_800)),
        };
        let weather = Weather {
            delay_max: Duration::from_micros(one_of(20_000)),
            lost: [0, 0, 1_000, 10_000][one_of(4) as usize],
        };
        let mut begins = Duration::from_secs(2 + one_of(5));
        let mut events = Vec::new();
        let loss = Plan::draw_loss(seed, &shape);
        let end = loss.map_or(RUN, |loss| loss.begins - LOST_BEFORE_END);
        while begins < end && events.len() < 12 {
            let lasts = Duration::from_millis(1 + rng.below(8_000));
            events.push(Event { number: 0, begins, lasts, fault: Fault::draw(&mut rng, &shape) });
            begins += lasts + Duration::from_millis(500 + rng.below(8_000));
        }
        let drain = Plan::draw_before_fault(seed ^ DRAIN, DRAINS_ONE_IN, Fault::Drain, &shape, &events);
        let rebalance = Plan::draw_before_fault(seed ^ REBALANCE, REBALANCES_ONE_IN, Fault::Rebalance, &shape, &events);
        let removal = loss.or(drain).filter(|_| shape.storages > shape.code.width() as u64);
        let rot = Plan::draw_before_fault(seed ^ ROT, ROTS_ONE_IN, Fault::BitRot, &shape, &events);
        let other = if storages == 6 && removal.is_none() { Code::new(4, 2) } else { Code::new(2, 2) };
        let repack = Plan::draw_before_fault(seed ^ REPACK, REPACKS_ONE_IN, |_| Fault::Repack(other), &shape, &events);
        let repack = repack.filter(|_| storages >= other.width() as u64);
        events.extend(removal.or(rebalance.filter(|_| storages > code.width() as u64 && repack.is_none())));
        events.extend(rot);
        events.extend(repack);
        events.sort_by_key(|event| event.begins);
        events.iter_mut().enumerate().for_each(|(number, event)| event.number = number);
        let mut plan =
            Plan { seed, shape, speed, cold: None, workload, weather, events, splits: Vec::new(), moves: Vec::new() };
        if SeededRng::new(seed ^ SPLIT).below(SPLITS_ONE_IN) == 0 {
            plan.add_splits();
        }
        plan
    }

    /// Has the clients' bucket split at some of their keys, each time just before a fault or during one.
    pub fn add_splits(&mut self) {
        let mut rng = SeededRng::new(!(self.seed ^ SPLIT));
        let mut keys: Vec<u64> = (0..self.workload.keys).collect();
        self.splits.clear();
        for event in &self.events {
            if !keys.is_empty() && self.splits.len() < SPLITS_MAX && rng.below(3) > 0 {
                let begins =
                    event.begins - SPLIT_LEAD + Duration::from_millis(rng.below(2 * SPLIT_LEAD.as_millis() as u64));
                self.splits.push((begins, keys.swap_remove(rng.below(keys.len() as u64) as usize)));
            }
        }
    }

    /// Gives the cluster a cold pool of four nodes beside three others, and draws the faults anew for all of them.
    pub fn add_cold_pool(&mut self) {
        (self.shape.storages, self.shape.code) = (7, Code::new(1, 2));
        self.cold = Some(SecondPool { storages: 4, speed: Speed::HARD_DISK, code: Code::new(2, 2), is_cold: true });
        self.draw_faults_anew(SeededRng::new(self.seed ^ COLD));
    }

    /// Gives the cluster a second set of metadata nodes, and has shards move there and back around each fault.
    pub fn add_moves(&mut self) {
        self.shape.metas = 2 * crate::cluster::SET_NODES;
        // The storage nodes have other ids now.
        let added = NodeId(self.shape.metas + self.shape.storages);
        let removal = self.events.iter().find(|event| matches!(event.fault, Fault::LostDisk(_))).copied();
        self.draw_faults_anew(SeededRng::new(self.seed ^ MOVE));
        let number = self.events.len();
        self.events.extend(removal.map(|event| Event { number, fault: Fault::LostDisk(added), ..event }));
        let (mut rng, mut sets) = (SeededRng::new(!(self.seed ^ MOVE)), vec![1; self.shape.shards as usize]);
        for event in &self.events {
            let (shard, early) = (rng.below(self.shape.shards), rng.below(2 * SPLIT_LEAD.as_millis() as u64));
            let set = &mut sets[shard as usize];
            *set = 3 - *set;
            let plan = PlanMove { group: plinth_protocol::GroupId(1 + shard), set: *set, reason: String::new() };
            self.moves.push((event.begins.saturating_sub(Duration::from_millis(2 * early)), plan));
        }
    }

    /// Puts the cluster into three racks with the code 5+4, and has one rack after another lose power. Meanwhile the slots of one
    /// disk move.
    pub fn add_racks(&mut self) {
        self.shape = Shape { metas: 3, storages: 12, code: Code::new(5, 4), racks: 3, ..self.shape };
        // A lost message can fail a request at any time, and would hide whether writes go on.
        self.weather.lost = 0;
        let mut rng = SeededRng::new(self.seed ^ RACK);
        let mut begins = Duration::from_secs(2 + rng.below(5));
        self.events.clear();
        for down_ms in RACK_DOWN_MS.iter().cycle().skip(rng.below(RACK_DOWN_MS.len() as u64) as usize) {
            let lasts = Duration::from_millis(down_ms.start + rng.below(down_ms.end - down_ms.start));
            if begins + lasts > RUN {
                break;
            }
            self.events.push(Event { number: 0, begins, lasts, fault: Fault::PowerCutOfRack(rng.below(3)) });
            begins += lasts + Duration::from_millis(1_000 + rng.below(4_000));
        }
        self.events.extend(Plan::draw_before_fault(self.seed ^ DRAIN, 1, Fault::Drain, &self.shape, &self.events));
        self.events.sort_by_key(|event| event.begins);
        self.events.iter_mut().enumerate().for_each(|(number, event)| event.number = number);
    }

    fn draw_faults_anew(&mut self, mut rng: SeededRng) {
        self.events.retain(|event| event.lasts > Duration::ZERO && event.fault.removes().is_none());
        for (number, event) in self.events.iter_mut().enumerate() {
            (event.number, event.fault) = (number, Fault::draw(&mut rng, &self.shape));
        }
    }

    /// Draws whether a cluster that has a disk to spare loses one for good, after all other faults.
    fn draw_loss(seed: u64, shape: &Shape) -> Option<Event> {
        let mut rng = SeededRng::new(seed ^ LOSS);
        let node = NodeId(1 + shape.metas + rng.below(shape.storages));
        let can_spare = shape.storages > shape.code.width() as u64;
        let lasts = LOST_BEFORE_END;
        let event = Event { number: 0, begins: RUN - lasts, lasts, fault: Fault::LostDisk(node) };
        (can_spare && rng.below(LOSES_DISK_ONE_IN) == 0).then_some(event)
    }

    /// Draws whether something happens to a storage node just before one of the faults. Its effect lasts while they go
    /// on.
    fn draw_before_fault(
        seed: u64,
        one_in: u64,
        fault: impl Fn(NodeId) -> Fault,
        shape: &Shape,
        events: &[Event],
    ) -> Option<Event> {
        let mut rng = SeededRng::new(seed);
        let fault = fault(NodeId(1 + shape.metas + rng.below(shape.storages)));
        let before = events.get(rng.below(events.len().max(1) as u64) as usize)?;
        let event = Event { number: 0, begins: before.begins - BEFORE_FAULT, lasts: Duration::ZERO, fault };
        (rng.below(one_in) == 0).then_some(event)
    }

    /// Returns the node whose disk gets its first slots by a rebalance.
    fn new_disk(&self) -> Option<NodeId> {
        self.events.iter().find_map(|event| match event.fault {
            Fault::Rebalance(node) => Some(node),
            _ => None,
        })
    }

    fn has(&self, fault: Fault) -> bool {
        self.events.iter().any(|event| event.fault == fault)
    }

    /// Runs the plan and judges it. First, faults come and go while clients work. Then all is healed: the clients must
    /// finish, every key is read back, the background work comes to its end, and a census counts.
    pub fn run(&self, trace: Trace) -> Run {
        invariant::listening(&trace.clone(), || self.run_heard(trace))
    }

    fn run_heard(&self, trace: Trace) -> Run {
        let mut setup =
            Setup { second_pool: self.cold, unplaced: self.new_disk(), ..Setup::new(self.shape, self.speed) };
        setup.day_ms = self.cold.map_or(setup.day_ms, |_| crate::transitions::DAY_MS);
        let mut world = World::start_as(self.seed, setup, trace);
        let mut broken = Vec::new();
        let (records, caches) = (Records::default(), Caches::default());
        let durability = Durability::new(world.machines.clone(), world.map.clone());
        world.set_weather(self.weather);
        world.start_workload(self.workload, &records, &durability);
        world.start_cache_clients(self.workload.lasts, &caches);
        let censuses = Censuses::default();
        let pauses = CENSUS_PAUSES_MS_MAX.map(|ms_max| Duration::from_millis(world.draw() % ms_max));
        world.start_censuses(pauses.to_vec(), &censuses);
        if self.cold.is_some() {
            world.start_transitions();
        }
        world.start_splits(&self.splits);
        world.start_moves(&self.moves);
        for event in &self.events {
            world.until(event.begins);
            world.begin(event.fault, event.lasts);
            world.until(event.begins + event.lasts);
            world.end(event.fault);
        }
        world.set_weather(Weather::default());
        world.until(self.workload.lasts);
        broken.extend(world.until_done("clients").err());
        // The reads at the end also overwrite every key, which would leave nothing to widen.
        if self.shape.racks > 0 {
            broken.extend(self.settle(&mut world).err());
        }
        let healed_ns = world.clock()();
        world.read_back(self.workload, &records, &durability);
        broken.extend(world.until_done("reads").err());
        broken.extend(self.settle(&mut world).err());
        let before_census = world.claims();
        world.start_censuses(vec![Duration::ZERO], &censuses);
        broken.extend(world.until_done("censuses").err());
        // Replicas are compared where they are equally far.
        broken.extend(self.settle(&mut world).err());
        let history = records.history();
        // The clients' clock is the trace's, so that a request is found there by its time.
        let bounds = Bounds { answered_min: ANSWERED_MIN, start_ns: Some(0), ..Bounds::default() };
        let report = check(&history, &bounds);
        broken.extend(durability.broken().into_iter().map(|text| format!("V6: {text}")));
        broken.extend(caches.broken().into_iter().map(|text| format!("stale cache: {text}")));
        broken.extend(world.take_broken());
        let disks = world.nodes_with(Role::Storage).into_iter().map(|node| (node, world.disk_after_power_cut(node)));
        broken.extend(invariant::judge(&Evidence {
            events: &self.events,
            world: &world,
            history: &history,
            report: &report,
            healed_ns,
            censuses: &censuses,
            before_census: &before_census,
            disks: disks.collect(),
        }));
        if broken.is_empty() {
            broken.extend(invariant::v18_loss_is_told::judge(&mut world).err().map(|text| format!("V18: {text}")));
        }
        let coverage = Coverage::of(&history, &self.events);
        Run { history, report, broken, coverage, trace: world.trace.hash(), lasted: world.elapsed() }
    }

    /// Lets the background work come to its end. Fails with what is left.
    fn settle(&self, world: &mut World) -> Result<(), String> {
        let gone: Vec<NodeId> = self.events.iter().filter_map(|event| event.fault.removes()).collect();
        let is_lost = |node: &NodeId| self.has(Fault::LostDisk(*node));
        let has_narrow = world.foremost().values().flat_map(Replica::live_stripes).any(|stripe| stripe.is_narrow);
        let at_most = match gone.iter().any(is_lost) {
            true => HEALING_DISK_MAX,
            false if has_narrow => WIDENING_MAX,
            false => SETTLING_MAX,
        };
        let unfinished = world.until_settled(&gone, at_most);
        if let Some(node) = world.missing_nodes().into_iter().find(|node| !is_lost(node)) {
            return Err(format!("V13: {node} does not start again"));
        }
        if let Some(what) = unfinished {
            return Err(format!(
                "V13: nothing is broken any more, but background work does not come to its end: {what}"
            ));
        }
        match gone.iter().find(|node| !is_lost(node) && !world.is_retired(**node)) {
            Some(node) => Err(format!("V13: the disk of {node} is empty and not retired")),
            None => Ok(()),
        }
    }
}

impl World {
    /// Lets time pass, at most until `end`. Returns whether all clients are done.
    fn until(&mut self, end: Duration) -> bool {
        self.run(end.saturating_sub(self.elapsed()))
    }

    /// Lets the clients of a healed cluster finish. `who` names them if they don't.
    fn until_done(&mut self, who: &str) -> Result<(), String> {
        match self.run(HEALING_MAX) {
            true => Ok(()),
            false => Err(format!("V13: nothing is broken any more, but {who} still wait")),
        }
    }

    /// Lets the background work come to its end. Returns what it has left to do after `at_most`.
    fn until_settled(&mut self, lost: &[NodeId], at_most: Duration) -> Option<String> {
        let end = self.elapsed() + at_most;
        while self.elapsed() < end && invariant::unfinished(self, lost).is_some() {
            self.wait(LOOK_EVERY);
        }
        invariant::unfinished(self, lost)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let Plan { seed, shape, speed, cold, workload, weather, events, splits, moves } = self;
        writeln!(out, "seed {seed}: {shape:?}")?;
        writeln!(out, "  disks: {speed:?}")?;
        cold.map_or(Ok(()), |pool| writeln!(out, "  {pool:?}"))?;
        writeln!(out, "  {workload:?}")?;
        writeln!(out, "  {weather:?}")?;
        for Event { number, begins, lasts, fault } in events {
            let (begins, lasts) = (begins.as_secs_f64(), lasts.as_secs_f64());
            writeln!(out, "  fault {number}: from {begins:.3} s for {lasts:.3} s: {fault}")?;
        }
        for (begins, PlanMove { group, set, .. }) in moves {
            writeln!(out, "  move of {group} to set {set}: from {:.3} s", begins.as_secs_f64())?;
        }
        splits
            .iter()
            .try_for_each(|(begins, key)| writeln!(out, "  split at key {key}: from {:.3} s", begins.as_secs_f64()))
    }
}
