//! A test of the durability formula: simulates years of disk failures and rebuilds, and compares the rate of data loss.
//! The real placement planner places the groups and chooses the replacement disks.
//!
//! Disks fail ten times as often as real ones and take months to rebuild, so that enough losses occur. The formula
//! depends only on the product of failure rate and rebuild time.
//!
//! Losses come in bursts, so even thousands of them give the rate only within several percent. Two techniques make a
//! thousand years enough. First, while a group tolerates no further loss, each of its other disks causes a loss at the
//! known rate λ; so the time for which groups are thus *exposed* estimates the loss rate far better than counting
//! losses. Second, the formula is given the failures and rebuild times that were drawn, not their expected values.

use super::*;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, MovedSlot, NodeRecord, PlacementGroup, State};
use plinth_protocol::{ClusterId, DiskId, Epoch, Incarnation, NodeId, Role};
use plinth_state::cluster::{placement, replacement};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const NODES: u64 = 20;
const DISKS: u64 = 40;
const CODE: Code = Code::new(3, 2);
/// The code of a group whose data is lost. Nothing must be read any more, so one disk is enough for the planner to go
/// on.
const LOST_CODE: Code = Code::new(1, 4);
const CLUSTER_YEARS: f64 = 1_000.0;
const FAILURES_PER_YEAR: f64 = 0.16;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// How far the simulated rate may be from the computed one.
const ERROR_MAX: f64 = 0.05;
/// How far the number of losses may be from what the exposed time makes likely: three times its standard deviation.
const COUNT_ERROR_MAX: f64 = 0.1;

/// Draws exponentially distributed times.
struct SeededRng(StdRng);

impl SeededRng {
    fn time(&mut self, mean_seconds: f64) -> u64 {
        let uniform: f64 = self.0.random();
        (-(1.0 - uniform).ln() * mean_seconds) as u64
    }
}

enum Event {
    Fails(DiskId),
    IsDeclaredLost(DiskId),
    AreRebuilt(Vec<RebuiltSlot>),
}

/// A slot that another disk has taken over, under this generation of its group.
struct RebuiltSlot {
    group: usize,
    slot: usize,
    generation: u32,
}

/// What a placement group holds, as opposed to what the planner makes of it.
struct Content {
    /// Slots whose fragments are on no disk, as bits.
    missing: u32,
    /// Since when it has had data to lose. None from a loss until all slots are whole again: then it begins anew.
    since: Option<u64>,
}

#[derive(Debug, Default)]
struct Seen {
    /// Placement groups that have lost more than their code bears.
    losses: u64,
    /// Failures of a disk that lost any.
    loss_events: u64,
    /// Seconds for which placement groups had data to lose, all together.
    group_seconds: u64,
    /// Seconds of these in which a group bore no further loss.
    exposed_seconds: u64,
    /// Seconds for which disks served, all together, and how often one failed.
    disk_seconds: u64,
    failures: u64,
    /// Seconds that all rebuilds took, and how many there were.
    rebuild_seconds: u64,
    rebuilds: u64,
}

impl Seen {
    fn failures_per_year(&self) -> f64 {
        self.failures as f64 / (self.disk_seconds as f64 / YEAR_SECONDS)
    }

    /// Returns the rate at which one placement group is lost, by the time for which groups were exposed.
    fn group_losses_per_year(&self) -> f64 {
        let others = (CODE.width() - usize::from(CODE.m)) as f64;
        self.exposed_seconds as f64 / self.group_seconds as f64 * others * self.failures_per_year()
    }
}

struct Simulation {
    map: ClusterMap,
    contents: Vec<Content>,
    /// By time in seconds, and in the order in which they were planned.
    events: BTreeMap<(u64, u64), Event>,
    planned: u64,
    now: u64,
    disks_made: u64,
    rng: SeededRng,
    assumptions: Assumptions,
    seen: Seen,
}

impl Simulation {
    fn new(assumptions: Assumptions, seed: u64) -> Simulation {
        let mut simulation = Simulation {
            map: empty_cluster(),
            contents: Vec::new(),
            events: BTreeMap::new(),
            planned: 0,
            now: 0,
            disks_made: 0,
            rng: SeededRng(StdRng::seed_from_u64(seed)),
            assumptions,
            seen: Seen::default(),
        };
        for disk in 0..DISKS {
            simulation.add_disk(disk % NODES);
        }
        simulation.map.pgs = placement::plan(&simulation.map, CODE).unwrap().add;
        assert_eq!(simulation.map.pgs.len(), assumptions.groups as usize);
        let whole = |_: &PlacementGroup| Content { missing: 0, since: Some(0) };
        simulation.contents = simulation.map.pgs.iter().map(whole).collect();
        simulation
    }

    fn run(mut self, years: f64) -> Seen {
        let end = (years * YEAR_SECONDS) as u64;
        while let Some(((now, _), event)) = self.events.pop_first().filter(|((now, _), _)| *now < end) {
            self.pass_time(now);
            match event {
                Event::Fails(disk) => self.handle_failure(disk),
                Event::IsDeclaredLost(disk) => self.declare_lost(disk),
                Event::AreRebuilt(slots) => slots.iter().for_each(|slot| self.handle_rebuilt(slot)),
            }
        }
        self.pass_time(end);
        self.seen.group_seconds +=
            self.contents.iter().filter_map(|content| content.since).map(|at| end - at).sum::<u64>();
        self.seen
    }

    /// Adds up what lasts until the next event.
    fn pass_time(&mut self, now: u64) {
        let seconds = now - self.now;
        let is_exposed =
            |content: &&Content| content.since.is_some() && content.missing.count_ones() == u32::from(CODE.m);
        self.seen.exposed_seconds += seconds * self.contents.iter().filter(is_exposed).count() as u64;
        let serving = self.map.disks.iter().filter(|disk| disk.state == State::Up).count();
        self.seen.disk_seconds += seconds * serving as u64;
        self.now = now;
    }

    fn after(&mut self, seconds: u64, event: Event) {
        self.planned += 1;
        self.events.insert((self.now + seconds, self.planned), event);
    }

    /// Puts a new disk into a node. Its number tells the node.
    fn add_disk(&mut self, node: u64) {
        let disk = DiskId((self.disks_made * NODES + node).into());
        self.disks_made += 1;
        self.map.disks.push(DiskRecord {
            disk,
            node: NodeId(node),
            incarnation: Incarnation(1),
            state: State::Up,
            name: disk.to_string(),
            size_bytes: 1 << 40,
            used_bytes: None,
            quarantined: None,
            write_stop_bytes: None,
            leaving: false,
            marks: vec![],
            class: None,
            pool: Default::default(),
        });
        let life = self.rng.time(YEAR_SECONDS / self.assumptions.failures_per_year);
        self.after(life, Event::Fails(disk));
    }

    fn set_state(&mut self, disk: DiskId, state: State) {
        self.map.disks.iter_mut().find(|one| one.disk == disk).expect("it is removed last").state = state;
    }

    fn handle_failure(&mut self, disk: DiskId) {
        self.set_state(disk, State::Down);
        self.seen.failures += 1;
        let before = self.seen.losses;
        for (pg, content) in self.map.pgs.iter_mut().zip(&mut self.contents) {
            let Some(slot) = pg.disks.iter().position(|one| *one == disk) else { continue };
            content.missing |= 1 << slot;
            if content.missing.count_ones() > u32::from(CODE.m)
                && let Some(since) = content.since.take()
            {
                self.seen.losses += 1;
                self.seen.group_seconds += self.now - since;
                pg.code = LOST_CODE;
            }
        }
        self.seen.loss_events += u64::from(self.seen.losses > before);
        self.after(self.assumptions.notice.as_secs(), Event::IsDeclaredLost(disk));
    }

    /// Has other disks take over, as the leader of the system group does, and puts a new one into the node.
    fn declare_lost(&mut self, disk: DiskId) {
        self.set_state(disk, State::Failed);
        let mut slots = Vec::new();
        while let Some(change) = replacement::plan(&self.map) {
            for pg in change.add {
                let group = pg.pg.0 as usize;
                let moved = (0..pg.disks.len()).filter(|slot| pg.disks[*slot] != self.map.pgs[group].disks[*slot]);
                slots.extend(moved.map(|slot| RebuiltSlot { group, slot, generation: pg.generation }));
                let nodes: BTreeSet<u128> = pg.disks.iter().map(|disk| disk.0 % u128::from(NODES)).collect();
                assert_eq!(nodes.len(), CODE.width(), "one disk a node: {pg:?}");
                self.map.pgs[group] = pg;
            }
        }
        // A group that has lost all its disks keeps them until another one is rebuilt.
        let pgs = &self.map.pgs;
        let is_used = |disk| pgs.iter().any(|pg| pg.disks.contains(&disk));
        self.map.disks.retain(|one| one.state != State::Failed || is_used(one.disk));
        self.add_disk((disk.0 % u128::from(NODES)) as u64);
        let time = self.rng.time(self.assumptions.rebuild.as_secs_f64());
        self.seen.rebuild_seconds += time;
        self.seen.rebuilds += 1;
        self.after(time, Event::AreRebuilt(slots));
    }

    fn handle_rebuilt(&mut self, rebuilt: &RebuiltSlot) {
        let (pg, content) = (&mut self.map.pgs[rebuilt.group], &mut self.contents[rebuilt.group]);
        let target = pg.disks[rebuilt.slot];
        let is_up = self.map.disks.iter().any(|disk| disk.disk == target && disk.state == State::Up);
        let of_slot = |moved: &&mut MovedSlot| moved.slot as usize == rebuilt.slot;
        let moved = pg.moved.iter_mut().filter(of_slot).max_by_key(|moved| moved.since);
        // If the disk that took over has failed, too, the rebuild was in vain.
        let Some(moved) = moved.filter(|moved| is_up && moved.since == rebuilt.generation) else { return };
        moved.settled = true;
        content.missing &= !(1 << rebuilt.slot);
        if content.missing == 0 && content.since.is_none() {
            content.since = Some(self.now);
            pg.code = CODE;
        }
    }
}

fn empty_cluster() -> ClusterMap {
    let node = |id| NodeRecord {
        node: NodeId(id),
        name: format!("s{id}"),
        roles: vec![Role::Storage],
        address: String::new(),
        incarnation: Incarnation(1),
        state: State::Up,
        domain: format!("s{id}"),
        version: None,
        public_key: None,
    };
    ClusterMap {
        cluster: ClusterId(1),
        epoch: Epoch(1),
        nodes: (0..NODES).map(node).collect(),
        code: CODE,
        fragment_bytes_max: 1 << 20,
        name: "test".into(),
        feature_level: 3,
        ..ClusterMap::empty()
    }
}

fn assert_near(seen: f64, wanted: f64, error_max: f64, what: &str) {
    let error = seen / wanted - 1.0;
    println!("{what}: {seen:.4e} instead of {wanted:.4e}, {:+.1} %", error * 100.0);
    assert!(error.abs() < error_max, "{what}: {seen} instead of {wanted}");
}

#[test]
fn simulated_clusters_lose_as_much_as_computed() {
    let drawn = Assumptions {
        code: CODE,
        groups: 800,
        disks: DISKS as u32,
        domains: NODES as u32,
        failures_per_year: FAILURES_PER_YEAR,
        notice: 9 * DAY,
        rebuild: 94 * DAY,
    };
    let seen = Simulation::new(drawn, plinth_tests::seed::seed()).run(CLUSTER_YEARS);
    println!("{seen:?}");
    let rebuild = Duration::from_secs(seen.rebuild_seconds / seen.rebuilds);
    let computed = estimate(&Assumptions { failures_per_year: seen.failures_per_year(), rebuild, ..drawn }).unwrap();
    let rate = seen.group_losses_per_year();
    assert_near(rate, computed.group_losses_per_year, ERROR_MAX, "losses of a placement group in a year");
    let likely = rate * seen.group_seconds as f64 / YEAR_SECONDS;
    assert_near(seen.losses as f64, likely, COUNT_ERROR_MAX, "losses");
    assert!(seen.loss_events as f64 / CLUSTER_YEARS <= computed.losses_per_year, "{seen:?}, {computed:?}");
}

/// One placement group, each of whose lost disks is back after exactly the same time.
#[test]
fn rebuilds_that_take_equally_long_lose_as_much_as_computed() {
    const LOSSES: u64 = 10_000;
    let (width, mean, window) = (CODE.width(), 1e9, 10_000_000);
    let mut rng = SeededRng(StdRng::seed_from_u64(plinth_tests::seed::seed()));
    let (mut losses, mut time, mut since) = (0, 0, 0);
    while losses < LOSSES {
        // When each disk fails next; it was missing until a window after the time before.
        let mut fails: Vec<u64> = (0..width).map(|_| since + rng.time(mean)).collect();
        let mut missing_until = vec![0; width];
        loop {
            let disk = (0..width).min_by_key(|disk| fails[*disk]).expect("there are several");
            let now = fails[disk];
            missing_until[disk] = now + window;
            fails[disk] = now + window + rng.time(mean);
            if missing_until.iter().filter(|until| **until > now).count() > usize::from(CODE.m) {
                (losses, time, since) = (losses + 1, time + now - since, now);
                break;
            }
        }
    }
    let seen = losses as f64 / (time as f64 / YEAR_SECONDS);
    let computed = 1.0 / years_to_loss(width, CODE.m.into(), YEAR_SECONDS / mean, window as f64 / YEAR_SECONDS);
    assert_near(seen, computed, ERROR_MAX, "losses of a placement group in a year, with equal rebuilds");
}
