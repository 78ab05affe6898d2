//! The faults of a simulated run, and how each is generated, begun and ended.

use crate::disk::Ailment;
use crate::replica::Replica;
use crate::{Shape, World};
use plinth_journal::sim::SeededRng;
use plinth_protocol::NodeId;
use plinth_protocol::meta::{AdminRequest, DrainRequest, PlanRequest, RebalanceRequest};
use plinth_protocol::stripe::Code;
use plinth_transport::Fault as Passing;
use std::fmt;
use std::time::Duration;

/// What can go wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A node loses power, and comes back.
    PowerCut(NodeId),
    /// The nodes of a rack lose power, and come back.
    PowerCutOfRack(u64),
    /// All nodes lose power at once, and come back.
    PowerCutEverywhere,
    /// The process of a node is killed, and started again.
    Kill(NodeId),
    /// What does the background work loses power, and comes back.
    PowerCutOfJobs,
    /// A node and all others can't reach each other; clients reach both sides.
    Isolation(NodeId),
    /// What a node sends to the others vanishes.
    Muteness(NodeId),
    /// What the others send to a node vanishes.
    Deafness(NodeId),
    /// Messages from and to a node arrive only when the fault ends.
    Pause(NodeId),
    /// A node's wall clock is ahead by so many milliseconds, or behind.
    ClockJump(NodeId, i64),
    /// A node's wall clock gains so many parts per million, or loses them.
    ClockDrift(NodeId, i64),
    /// A node's disk is sick. The node is started again at the end: a disk that has failed a write takes no more.
    SickDisk(NodeId, Ailment),
    /// A storage node is lost for good, with its disk.
    LostDisk(NodeId),
    /// An operator changes the code, also that of stored data. The job goes on whatever else happens.
    Repack(Code),
    /// An operator has a storage node's disk emptied. It goes on to the end of the run, whatever else happens.
    Drain(NodeId),
    /// An operator has data moved to a storage node's disk, which was in no placement group so far.
    Rebalance(NodeId),
    /// A bit flips in each fragment that a storage node holds of a whole stripe.
    BitRot(NodeId),
}

/// A fault that begins at one time of a run and ends at another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Event {
    /// Its place in the plan that the seed draws; it stays the same where others are left out.
    pub number: usize,
    /// When it begins, counted from the start of the run.
    pub begins: Duration,
    /// How long it lasts.
    pub lasts: Duration,
    /// What it is.
    pub fault: Fault,
}

/// The kinds of faults, for the table of what a run has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// No fault lasts.
    None,
    /// [`Fault::PowerCut`] and [`Fault::PowerCutOfRack`].
    PowerCut,
    /// [`Fault::PowerCutEverywhere`].
    PowerCutEverywhere,
    /// [`Fault::Kill`].
    Kill,
    /// [`Fault::PowerCutOfJobs`].
    PowerCutOfJobs,
    /// [`Fault::Isolation`].
    Isolation,
    /// [`Fault::Muteness`].
    Muteness,
    /// [`Fault::Deafness`].
    Deafness,
    /// [`Fault::Pause`].
    Pause,
    /// [`Fault::ClockJump`].
    ClockJump,
    /// [`Fault::ClockDrift`].
    ClockDrift,
    /// [`Fault::SickDisk`].
    SickDisk,
    /// [`Fault::LostDisk`].
    LostDisk,
    /// [`Fault::Repack`].
    Repack,
    /// [`Fault::Drain`].
    Drain,
    /// [`Fault::Rebalance`].
    Rebalance,
    /// [`Fault::BitRot`].
    BitRot,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [FaultKind; 17] = [
        FaultKind::None,
        FaultKind::PowerCut,
        FaultKind::PowerCutEverywhere,
        FaultKind::Kill,
        FaultKind::PowerCutOfJobs,
        FaultKind::Isolation,
        FaultKind::Muteness,
        FaultKind::Deafness,
        FaultKind::Pause,
        FaultKind::ClockJump,
        FaultKind::ClockDrift,
        FaultKind::SickDisk,
        FaultKind::LostDisk,
        FaultKind::Repack,
        FaultKind::Drain,
        FaultKind::Rebalance,
        FaultKind::BitRot,
    ];
}

/// Longest jump of a wall clock: 20 minutes.
const JUMP_MS_MAX: u64 = 20 * 60 * 1000;
/// How long a power cut waits for a write at most.
const AWAIT_WRITE_MAX: Duration = Duration::from_secs(2);
/// Fastest drift: 5 %.
const DRIFT_PPM_MAX: u64 = 50_000;

impl Fault {
    /// Draws a fault of a cluster of this shape.
    pub fn draw(rng: &mut SeededRng, shape: &Shape) -> Fault {
        let mut below = |bound| rng.below(bound);
        let node = NodeId(1 + below(shape.metas + shape.storages));
        match below(20) {
            0..3 => Fault::PowerCut(node),
            3..5 => Fault::PowerCutEverywhere,
            5..8 => Fault::Kill(node),
            8 => Fault::PowerCutOfJobs,
            9..11 => Fault::Isolation(node),
            11 => Fault::Muteness(node),
            12 => Fault::Deafness(node),
            13..15 => Fault::Pause(node),
            15 => Fault::ClockJump(node, below(2 * JUMP_MS_MAX) as i64 - JUMP_MS_MAX as i64),
            16 => Fault::ClockDrift(node, below(2 * DRIFT_PPM_MAX) as i64 - DRIFT_PPM_MAX as i64),
            _ => {
                let ailments = [Ailment::Slow, Ailment::Full, Ailment::ReadErrors, Ailment::WriteErrors];
                Fault::SickDisk(node, ailments[below(ailments.len() as u64) as usize])
            }
        }
    }

    /// Returns the fault's kind.
    pub fn kind(self) -> FaultKind {
        match self {
            Fault::PowerCut(_) | Fault::PowerCutOfRack(_) => FaultKind::PowerCut,
            Fault::PowerCutEverywhere => FaultKind::PowerCutEverywhere,
            Fault::Kill(_) => FaultKind::Kill,
            Fault::PowerCutOfJobs => FaultKind::PowerCutOfJobs,
            Fault::Isolation(_) => FaultKind::Isolation,
            Fault::Muteness(_) => FaultKind::Muteness,
            Fault::Deafness(_) => FaultKind::Deafness,
            Fault::Pause(_) => FaultKind::Pause,
            Fault::ClockJump(..) => FaultKind::ClockJump,
            Fault::ClockDrift(..) => FaultKind::ClockDrift,
            Fault::SickDisk(..) => FaultKind::SickDisk,
            Fault::LostDisk(_) => FaultKind::LostDisk,
            Fault::Repack(_) => FaultKind::Repack,
            Fault::Drain(_) => FaultKind::Drain,
            Fault::Rebalance(_) => FaultKind::Rebalance,
            Fault::BitRot(_) => FaultKind::BitRot,
        }
    }

    /// Returns the node whose disk the cluster must do without for good.
    pub(crate) fn removes(self) -> Option<NodeId> {
        match self {
            Fault::LostDisk(node) | Fault::Drain(node) => Some(node),
            _ => None,
        }
    }
}

impl World {
    /// Begins a fault that will last for so long.
    pub fn begin(&mut self, fault: Fault, lasts: Duration) {
        self.trace.note(format_args!("begins: {fault:?}"));
        match fault {
            Fault::PowerCut(node) => {
                self.await_write(node);
                self.crash(node);
            }
            Fault::PowerCutEverywhere => {
                let (nodes, drawn) = (self.nodes(), self.draw() as usize);
                self.await_write(nodes[drawn % nodes.len()]);
                nodes.into_iter().for_each(|node| self.crash(node));
            }
            Fault::PowerCutOfRack(rack) => self.nodes_of_rack(rack).into_iter().for_each(|node| self.crash(node)),
            Fault::Kill(node) => self.kill(node),
            Fault::PowerCutOfJobs => self.crash(crate::cluster::CLIENT_NODE),
            Fault::Isolation(node) => self.set_passing(node, Some(Passing::Refuse), Some(Passing::Refuse)),
            Fault::Muteness(node) => self.set_passing(node, Some(Passing::Lose), None),
            Fault::Deafness(node) => self.set_passing(node, None, Some(Passing::Lose)),
            Fault::Pause(node) => self.hold(node, lasts),
            Fault::ClockJump(node, ms) => self.machines[&node].clock.jump(ms),
            Fault::ClockDrift(node, ppm) => self.machines[&node].clock.drift(self.now_ms(), ppm),
            Fault::SickDisk(node, ailment) => self.machines[&node].disks.set_ailment(Some(ailment)),
            Fault::LostDisk(node) => self.crash(node),
            Fault::Repack(code) => {
                self.request(AdminRequest::MakePlan(PlanRequest {
                    code: Some(code),
                    repack: true,
                    ..PlanRequest::default()
                }));
            }
            Fault::BitRot(node) => self.rot(node),
            Fault::Rebalance(_) => self.request(AdminRequest::Rebalance(RebalanceRequest { dry_run: false })),
            Fault::Drain(node) => {
                let names = vec![self.name(node)];
                self.request(AdminRequest::Drain(DrainRequest { names, dry_run: false }));
            }
        }
    }

    /// Ends a fault.
    pub fn end(&mut self, fault: Fault) {
        self.trace.note(format_args!("ends: {fault:?}"));
        match fault {
            Fault::PowerCut(node) | Fault::Kill(node) => self.restart(node),
            Fault::PowerCutEverywhere => self.nodes().into_iter().for_each(|node| self.restart(node)),
            Fault::PowerCutOfRack(rack) => self.nodes_of_rack(rack).into_iter().for_each(|node| self.restart(node)),
            Fault::PowerCutOfJobs => self.restart(crate::cluster::CLIENT_NODE),
            Fault::Isolation(_) | Fault::Muteness(_) | Fault::Deafness(_) => self.network.heal_all(),
            Fault::Pause(_)
            | Fault::LostDisk(_)
            | Fault::Drain(_)
            | Fault::BitRot(_)
            | Fault::Repack(_)
            | Fault::Rebalance(_) => {}
            Fault::ClockJump(node, _) => self.machines[&node].clock.jump(0),
            Fault::ClockDrift(node, _) => self.machines[&node].clock.drift(self.now_ms(), 0),
            Fault::SickDisk(node, _) => {
                self.kill(node);
                self.machines[&node].disks.set_ailment(None);
                self.restart(node);
            }
        }
    }

    /// Returns the metadata and storage nodes of a rack.
    pub fn nodes_of_rack(&self, rack: u64) -> Vec<NodeId> {
        let name = crate::cluster::rack_name(rack);
        self.nodes().into_iter().filter(|node| self.map.node(*node).is_some_and(|it| it.domain == name)).collect()
    }

    /// Damages a node's fragments of the stripes that lack none: these bear one more fault beside it.
    fn rot(&mut self, node: NodeId) {
        let Ok(disk) = self.disk_after_power_cut(node) else { return };
        let foremost = self.foremost();
        for stripe in foremost.values().flat_map(Replica::live_stripes).filter(|stripe| !stripe.has_work()) {
            for entry in stripe.indexes().filter_map(|index| disk.engine.entry(stripe.fragment(index))) {
                self.trace.note(format_args!("{node} a bit flips in {}", entry.fragment));
                self.rotten_fragments += 1;
                let drawn = self.draw();
                self.machines[&node].disks.rot(entry.place, drawn);
            }
        }
    }

    /// Lets time pass until a node's disk is writing, at most [`AWAIT_WRITE_MAX`]: a power cut hurts most then.
    fn await_write(&mut self, node: NodeId) {
        let end = self.elapsed() + AWAIT_WRITE_MAX;
        while self.elapsed() < end && !self.machines[&node].disks.are_writing() {
            self.run(Duration::from_millis(1));
        }
    }

    /// Sets what happens to the messages from a node to all others, and from them to it.
    fn set_passing(&self, node: NodeId, out: Option<Passing>, back: Option<Passing>) {
        for other in self.nodes().into_iter().filter(|other| *other != node) {
            out.into_iter().for_each(|fault| self.network.set_fault(node, other, fault));
            back.into_iter().for_each(|fault| self.network.set_fault(other, node, fault));
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Fault::PowerCut(node) => write!(out, "{node} loses power"),
            Fault::PowerCutOfRack(rack) => write!(out, "rack{rack} loses power"),
            Fault::PowerCutEverywhere => write!(out, "all nodes lose power"),
            Fault::Kill(node) => write!(out, "the process of {node} is killed"),
            Fault::PowerCutOfJobs => write!(out, "the background work loses power"),
            Fault::Isolation(node) => write!(out, "{node} and the other nodes can't reach each other"),
            Fault::Muteness(node) => write!(out, "what {node} sends to other nodes is lost"),
            Fault::Deafness(node) => write!(out, "what other nodes send to {node} is lost"),
            Fault::Pause(node) => write!(out, "messages from and to {node} wait"),
            Fault::ClockJump(node, ms) => write!(out, "the wall clock of {node} is wrong by {ms} ms"),
            Fault::ClockDrift(node, ppm) => write!(out, "the wall clock of {node} gains {ppm} ppm"),
            Fault::SickDisk(node, ailment) => write!(out, "the disk of {node}: {ailment:?}"),
            Fault::LostDisk(node) => write!(out, "{node} is lost for good, with its disk"),
            Fault::Repack(code) => write!(out, "stored data gets code {code}, from now on"),
            Fault::BitRot(node) => write!(out, "bits flip on the disk of {node}"),
            Fault::Rebalance(node) => write!(out, "data moves to the new disk of {node}, from now on"),
            Fault::Drain(node) => write!(out, "the disk of {node} is emptied, from now on"),
        }
    }
}
