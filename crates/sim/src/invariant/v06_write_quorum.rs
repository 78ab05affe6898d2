//! Invariant V6: data is durable at the moment when its write is acknowledged, and after repair every fragment is.

use super::evidence::Evidence;
use crate::computer::Machine;
use crate::disk::FOLDER;
use crate::node::disk_folder;
use crate::replica::Replica;
use plinth_protocol::cluster::map::{ClusterMap, PlacementGroup};
use plinth_protocol::object::Body;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{GROUP_SYSTEM, NodeId};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

/// One write in so many is looked at: each look starts the engine of every disk of the stripe.
const LOOK_EVERY: u64 = 32;

/// Fragments that a write may leave out.
const MISSING_MAX: u32 = 1;

/// Looks at the disks when a write has been told that its bytes are durable. Clones share what they found.
#[derive(Clone)]
pub(crate) struct Durability {
    machines: Rc<BTreeMap<NodeId, Machine>>,
    map: Arc<ClusterMap>,
    state: Rc<RefCell<State>>,
}

#[derive(Default)]
struct State {
    asked: u64,
    broken: Vec<String>,
}

impl Durability {
    pub(crate) fn new(machines: Rc<BTreeMap<NodeId, Machine>>, map: Arc<ClusterMap>) -> Durability {
        Durability { machines, map, state: Rc::default() }
    }

    /// Takes note of the bytes that a write has just been told to be durable.
    pub(crate) fn check(&self, body: &Body) {
        let Body::Stripes(stripes) = body else { return };
        let mut state = self.state.borrow_mut();
        let few = stripes.iter().filter(|stripe| stripe.missing.unwrap_or(0).count_ones() > MISSING_MAX);
        state.broken.extend(few.map(|stripe| format!("{} was told to be durable without its quorum", stripe.stripe)));
        state.asked += 1;
        if state.asked.is_multiple_of(LOOK_EVERY) {
            state.broken.extend(stripes.iter().filter_map(|stripe| self.judge(stripe).err()));
        }
    }

    /// Fails with what a power cut at this moment would take although it was told to be durable.
    fn judge(&self, stripe: &StripeRef) -> Result<(), String> {
        // Since a disk was lost, the founding map does not say where its fragments are.
        if self.map.pg(stripe.pg).is_none_or(|group| group.generation != stripe.generation) {
            return Ok(());
        }
        for index in stripe.indexes().filter(|index| !stripe.is_missing(*index)) {
            let node = node_of(&self.map.pgs, &self.map, stripe, index).ok_or("a fragment has no place")?;
            let folder = disk_folder(Path::new(FOLDER), node);
            let opened =
                self.machines[&node].disks.engine_after_power_cut(&folder).map_err(|error| error.to_string())?;
            if opened.engine.entry(stripe.fragment(index)).is_none_or(|entry| entry.quarantined) {
                return Err(format!(
                    "{} on {node} counted as durable, and a power cut loses it",
                    stripe.fragment(index)
                ));
            }
        }
        Ok(())
    }

    /// Returns all that was found.
    pub(crate) fn broken(&self) -> Vec<String> {
        self.state.borrow().broken.clone()
    }
}

/// Returns the node that a fragment belongs on.
fn node_of(groups: &[PlacementGroup], map: &ClusterMap, stripe: &StripeRef, index: u8) -> Option<NodeId> {
    let group = groups.iter().find(|group| group.pg == stripe.pg)?;
    let disk = group.disks.get(stripe.slot(index))?;
    map.disks.iter().find(|record| record.disk == *disk).map(|record| record.node)
}

/// Returns what censuses have found missing. They rebuild it, so the disks would not show it at the end.
fn found_by_censuses(evidence: &Evidence) -> Vec<String> {
    let rotten = evidence.world.rotten_fragments;
    let found = evidence.censuses.reports().into_iter().filter_map(|report| match report {
        Err(failure) => Some(format!("a census fails: {failure}")),
        Ok(report) if report.stripes.lost > 0 => Some(format!("a census finds objects lost: {:?}", report.lost)),
        Ok(report) if report.fragments.missing > rotten => {
            Some(format!("a census misses {} fragments, and {rotten} were damaged", report.fragments.missing))
        }
        Ok(_) => None,
    });
    found.collect()
}

/// Counts the fragments on the disks against the rows.
pub(super) fn judge(evidence: &Evidence) -> Vec<String> {
    let world = evidence.world;
    let engines: BTreeMap<_, _> = evidence.disks_in_service().map(|(node, disk)| (node, &disk.engine)).collect();
    let mut broken = found_by_censuses(evidence);
    let foremost = world.foremost();
    let groups = foremost.get(&GROUP_SYSTEM).map_or_else(Vec::new, Replica::placement_groups);
    for replica in foremost.values() {
        if !replica.degraded().is_empty() {
            broken.push(format!("{} still owes fragments of {} stripes", replica.group, replica.degraded().len()));
        }
        for stripe in replica.live_stripes() {
            for index in stripe.indexes().filter(|index| !stripe.is_missing(*index)) {
                let engine = node_of(&groups, &world.map, &stripe, index).and_then(|node| engines.get(&node));
                if engine
                    .is_none_or(|engine| engine.entry(stripe.fragment(index)).is_none_or(|entry| entry.quarantined))
                {
                    broken.push(format!("{} is in a row and on no disk", stripe.fragment(index)));
                }
            }
        }
    }
    broken
}
