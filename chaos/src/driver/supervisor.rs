//! Runs the nodes of a local cluster as systemd would, except where a fault says otherwise.

use super::founding::{self, Shape};
use crate::cluster::Cluster;
use crate::disk::{Disks, Rule};
use crate::error::{Doing, Error, Result};
use crate::fault::{Fault, Healed};
use crate::net::{CLIENT, Link, Network};
use crate::{footprint, kernel};
use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// After a node has ended by itself.
const RESTART_AFTER: Duration = Duration::from_secs(2);
/// A gateway may need 25 s to finish its requests.
const STOP_WITHIN: Duration = Duration::from_secs(90);
/// In the folder of a node.
const CLOCK_FILE: &str = "clock";
/// Ends of nodes that are remembered.
const EXITS_MAX: usize = 1000;

struct Process {
    child: Option<Child>,
    not_before: Instant,
}

struct InForce {
    fault: Fault,
    began: Instant,
    ends: Instant,
    hits_before: Option<u64>,
}

pub(super) struct Supervisor {
    pub(super) cluster: Cluster,
    /// Nodes that have ended unasked, and how.
    pub(super) exits: Vec<(String, String)>,
    shape: Shape,
    processes: BTreeMap<String, Process>,
    faults: BTreeMap<u64, InForce>,
    injected: u64,
    disks: Option<Disks>,
    network: Network,
}

impl Supervisor {
    pub(super) fn found(folder: &Path, shape: Shape) -> Result<Supervisor> {
        let (cluster, network, disks) = founding::found(folder, &shape)?;
        let (exits, processes, faults) = Default::default();
        let mut supervisor = Supervisor { cluster, exits, shape, processes, faults, injected: 0, disks, network };
        supervisor.cluster.names().into_iter().for_each(|name| supervisor.adopt(name));
        Ok(supervisor)
    }

    pub(super) fn adopt(&mut self, node: String) {
        self.processes.entry(node).or_insert(Process { child: None, not_before: Instant::now() });
    }

    /// Kills a node for good.
    pub(super) fn abandon(&mut self, node: &str) -> Result<()> {
        self.end(&[node.to_string()], libc::SIGKILL)?;
        self.processes.remove(node);
        Ok(())
    }

    /// Heals what has expired, and starts the nodes that should run.
    pub(super) fn tick(&mut self) -> Result<()> {
        let now = Instant::now();
        while let Some(number) = self.faults.iter().find(|(_, held)| held.ends <= now).map(|(number, _)| *number) {
            self.heal(number)?;
        }
        for held in self.faults.values() {
            if let Fault::Clock(node, ms, drift) = &held.fault {
                self.set_clock(node, ms + (*drift as f64 * held.began.elapsed().as_secs_f64()) as i64)?;
            }
        }
        for (name, process) in &mut self.processes {
            if let Some(status) = process.child.as_mut().map(Child::try_wait).transpose()?.flatten() {
                *process = Process { child: None, not_before: now + RESTART_AFTER };
                self.exits.push((name.clone(), status.to_string()));
                self.exits.truncate(EXITS_MAX);
            }
        }
        let is_held = |name| self.faults.values().any(|held| held.fault.ends().contains(name));
        let due = self.processes.iter().filter(|(_, process)| process.child.is_none() && process.not_before <= now);
        let due: Vec<String> = due.map(|(name, _)| name).filter(|name| !is_held(name)).cloned().collect();
        due.into_iter().try_for_each(|name| self.start(name))
    }

    fn start(&mut self, node: String) -> Result<()> {
        let folder = self.cluster.node_folder(&node);
        let log = OpenOptions::new().create(true).append(true).open(self.cluster.log(&node))?;
        // The removal of the network does not kill what runs beside the clients.
        let mut command = self.network.command(if self.shape.loopback { CLIENT } else { &node }, "setpriv")?;
        command.args(["--pdeathsig", "KILL", "--"]).arg(folder.join("plinth"));
        command.args(["server", "--config"]).arg(folder.join("plinth.toml")).envs(self.shape.environment());
        command.envs(self.shape.loopback.then(|| ("PLINTH__TEST__CLOCK_FILE", folder.join(CLOCK_FILE))));
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn().doing("start a node")?;
        self.processes.insert(node, Process { child: Some(child), not_before: Instant::now() });
        Ok(())
    }

    fn set_clock(&self, node: &str, offset_ms: i64) -> Result<()> {
        let folder = self.cluster.node_folder(node);
        fs::write(folder.join("clock.new"), offset_ms.to_string())?;
        Ok(fs::rename(folder.join("clock.new"), folder.join(CLOCK_FILE))?)
    }

    /// A child that is not reaped keeps its id, so a signal can't reach another process.
    fn pid(&self, node: &str) -> Option<u32> {
        self.processes.get(node)?.child.as_ref().map(Child::id)
    }

    fn running(&self, node: &str) -> Result<u32> {
        self.pid(node).ok_or_else(|| Error::Unproved(format!("{node} does not run")))
    }

    fn end(&mut self, nodes: &[String], signal: i32) -> Result<()> {
        for pid in nodes.iter().filter_map(|node| self.pid(node)) {
            kernel::signal(pid, signal)?;
            kernel::signal(pid, libc::SIGCONT)?;
        }
        for node in nodes {
            let Some(mut child) = self.processes.get_mut(node).and_then(|process| process.child.take()) else {
                continue;
            };
            if footprint::wait_until("it ends", STOP_WITHIN, || Ok(child.try_wait()?.is_some())).is_err() {
                self.exits.push((node.clone(), format!("killed {STOP_WITHIN:?} after SIGTERM")));
                child.kill()?;
            }
            let status = child.wait()?;
            if status.signal().is_some_and(|fatal| ![signal, libc::SIGKILL].contains(&fatal)) {
                self.exits.push((node.clone(), status.to_string()));
            }
        }
        Ok(())
    }

    fn disks(&self) -> Result<&Disks> {
        self.disks.as_ref().ok_or_else(|| Error::Refused("the disks of this cluster are no images".into()))
    }

    fn with_disks(&self, nodes: &[String]) -> Result<Vec<String>> {
        Ok(self.disks()?.names().iter().filter(|name| nodes.contains(name)).cloned().collect())
    }

    pub(super) fn inject(&mut self, fault: Fault, lasts: Duration) -> Result<u64> {
        let hits_before = self.hits(&fault)?;
        // First, so that a fault that fails halfway is healed too.
        self.injected += 1;
        let began = Instant::now();
        self.faults.insert(self.injected, InForce { fault: fault.clone(), began, ends: began + lasts, hits_before });
        match &fault {
            Fault::Kill(nodes) => self.end(nodes, libc::SIGKILL)?,
            Fault::Stop(nodes) => self.end(nodes, libc::SIGTERM)?,
            Fault::Pause(node) => kernel::signal(self.running(node)?, libc::SIGSTOP)?,
            Fault::Clock(node, ms, _) => self.set_clock(node, *ms)?,
            Fault::Descriptors(node) => limit(self.running(node)?, "nofile", Some(3))?,
            Fault::Memory(node) => limit(self.running(node)?, "as", Some(1))?,
            Fault::Partition(..) | Fault::Packets(..) => self.disturb(&fault, lasts)?,
            Fault::Drive(nodes, fault, probability, seed) => {
                let rule = Rule { probability: *probability, seed: *seed, ..Rule::new(*fault, lasts) };
                for node in nodes {
                    self.disks()?.inject(node, rule.clone())?;
                }
            }
            Fault::Segments(node, fault, probability, seed) => {
                let mut regions = Vec::new();
                for segment in crate::cluster::corrupt::files(&self.cluster.store(node)?, ".seg") {
                    regions.extend(self.disks()?.regions_of(&segment)?);
                }
                let (regions, probability, seed) = (Some(regions), *probability, *seed);
                self.disks()?.inject(node, Rule { regions, probability, seed, ..Rule::new(*fault, lasts) })?;
            }
            Fault::ReadOnly(node) => {
                self.end(std::slice::from_ref(node), libc::SIGTERM)?;
                let store = self.cluster.store(node)?;
                footprint::run(Command::new("mount").args(["--bind", "-o", "ro"]).arg(&store).arg(&store), "")?;
            }
            Fault::Full(nodes, left) => {
                for node in nodes {
                    self.disks()?.fill(node, *left, lasts)?;
                }
            }
            Fault::PowerCut(nodes, grade, seed) => {
                let pids: Vec<u32> = nodes.iter().filter_map(|node| self.pid(node)).collect();
                self.disks()?.power_cut(&self.with_disks(nodes)?, &pids, *grade, *seed)?;
                self.end(nodes, libc::SIGKILL)?;
            }
        }
        Ok(self.injected)
    }

    fn disturb(&self, fault: &Fault, lasts: Duration) -> std::io::Result<()> {
        match fault {
            Fault::Partition(from, to, false) => self.network.partition(&Link::one_way(from, to), lasts),
            Fault::Partition(one, other, true) => self.network.partition(&Link::both_ways(one, other), lasts),
            Fault::Packets(one, other, how, seed) => {
                self.network.impair(&Link::both_ways(one, other), *how, *seed, lasts)
            }
            _ => Ok(()),
        }
    }

    /// Returns a count that grows when the fault hits.
    fn hits(&self, fault: &Fault) -> Result<Option<u64>> {
        Ok(match fault {
            Fault::Partition(..) => Some(self.network.counters()?.dropped),
            Fault::Packets(..) => {
                let router = self.network.counters()?.router;
                Some(router.lost + router.duplicated + router.reordered + router.corrupted)
            }
            Fault::Drive(nodes, ..) => self.drive_hits(nodes)?,
            Fault::Segments(node, ..) => self.drive_hits(std::slice::from_ref(node))?,
            Fault::Pause(node) => {
                let state = self.pid(node).and_then(|pid| fs::read_to_string(format!("/proc/{pid}/status")).ok());
                Some(u64::from(state.is_some_and(|state| state.contains("(stopped)"))))
            }
            _ => None,
        })
    }

    /// A drive that has lost power has forgotten.
    fn drive_hits(&self, nodes: &[String]) -> Result<Option<u64>> {
        let disks = self.disks()?;
        let counters = nodes.iter().map(|node| disks.counters(node).ok());
        Ok(counters.map(|counters| counters.map(|seen| seen.errors + seen.lies + seen.delayed)).sum())
    }

    pub(super) fn hits_so_far(&self, number: u64) -> Option<u64> {
        let held = self.faults.get(&number)?;
        Some(self.hits(&held.fault).ok()??.saturating_sub(held.hits_before?))
    }

    pub(super) fn heal(&mut self, number: u64) -> Result<Healed> {
        let mut healed = Healed { hits: self.hits_so_far(number), proofs: Vec::new() };
        let Some(InForce { fault, .. }) = self.faults.remove(&number) else { return Ok(healed) };
        match &fault {
            Fault::Kill(_) | Fault::Stop(_) => {}
            Fault::Pause(node) => self.pid(node).map_or(Ok(()), |pid| kernel::signal(pid, libc::SIGCONT))?,
            Fault::Clock(node, ..) => self.set_clock(node, 0)?,
            Fault::ReadOnly(node) => {
                self.end(std::slice::from_ref(node), libc::SIGTERM)?;
                kernel::unmount(&self.cluster.store(node)?, libc::MNT_DETACH)?;
            }
            Fault::Descriptors(node) => self.pid(node).map_or(Ok(()), |pid| limit(pid, "nofile", None))?,
            Fault::Memory(node) => self.pid(node).map_or(Ok(()), |pid| limit(pid, "as", None))?,
            Fault::Partition(..) | Fault::Packets(..) => self.disturb(&fault, Duration::ZERO)?,
            // This ends the faults of all disks. No scenario needs one to outlast another.
            Fault::Drive(..) | Fault::Segments(..) | Fault::Full(..) => self.disks()?.heal()?,
            Fault::PowerCut(nodes, ..) => {
                let (disks, mut off) = (self.disks()?, self.with_disks(nodes)?);
                off.retain(|disk| !disks.has_power(disk).unwrap_or(false));
                healed.proofs = disks.power_on(&off)?;
            }
        }
        Ok(healed)
    }

    /// The newest first, and all of them whichever fails.
    pub(super) fn heal_all(&mut self) -> Result<()> {
        let numbers: Vec<u64> = self.faults.keys().rev().copied().collect();
        let results: Vec<Result<Healed>> = numbers.into_iter().map(|number| self.heal(number)).collect();
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    pub(super) fn faults(&self) -> Vec<String> {
        let left = |held: &InForce| held.ends.saturating_duration_since(Instant::now()).as_secs();
        self.faults.values().map(|held| format!("{}, for at most {} s more", held.fault, left(held))).collect()
    }

    pub(super) fn remove(mut self) -> Result<()> {
        let nodes: Vec<String> = self.processes.keys().cloned().collect();
        // A process that waits for a slow drive can't die.
        let _ = self.disks.as_ref().map(Disks::heal);
        let ended = self.end(&nodes, libc::SIGKILL);
        self.disks.map_or(Ok(()), Disks::remove)?;
        self.network.remove()?;
        ended
    }
}

/// Sets a soft limit of a process; `None` is its hard limit.
fn limit(pid: u32, resource: &str, soft: Option<u64>) -> Result<()> {
    let prlimit = |option: String| {
        let options = [&format!("--pid={pid}"), &option, "--noheadings", "--raw", "--output=HARD"];
        footprint::run(Command::new("prlimit").args(options), "")
    };
    let hard = prlimit(format!("--{resource}"))?;
    prlimit(format!("--{resource}={}:", soft.map_or(hard.trim().to_string(), |soft| soft.to_string())))?;
    Ok(())
}
