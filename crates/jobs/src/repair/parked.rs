//! The set of disks for which repair is postponed: those that are not serving according to the cluster map, and those
//! that have just failed to store a fragment.

use plinth_protocol::cluster::map::{ClusterMap, State};
use plinth_protocol::stripe::WIDTH_MAX;
use plinth_protocol::{DiskId, PgId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Longest wait in rounds. By default it outlasts a token, so a gateway that can't reach a disk leaves it to the
/// others.
const WAIT_ROUNDS_MAX: u32 = 6;
/// Most placement groups that a query names, so that it fits into a message. Work in others is passed over by the gateway.
const PARKED_GROUPS_MAX: usize = 50_000;

/// Disks that have failed, each with the length of its last wait in rounds, and the end of that wait.
#[derive(Default)]
pub(super) struct Parked(BTreeMap<DiskId, (u32, Instant)>);

impl Parked {
    /// Has work for a disk wait, twice as long as the last time.
    pub(super) fn park(&mut self, disk: DiskId, now: Instant, round: Duration) {
        let (rounds, until) = self.0.entry(disk).or_insert((0, now));
        if *until <= now {
            *rounds = (*rounds * 2).clamp(1, WAIT_ROUNDS_MAX);
            *until = now + round * *rounds;
        }
    }

    /// Takes note that a disk has taken a fragment.
    pub(super) fn release(&mut self, disk: DiskId) {
        self.0.remove(&disk);
    }

    /// Returns the slots, as bits, for which work waits now.
    pub(super) fn slots(&mut self, map: &ClusterMap, now: Instant) -> BTreeMap<PgId, u32> {
        let nodes: BTreeSet<_> =
            map.nodes.iter().filter(|node| node.state == State::Up).map(|node| node.node).collect();
        let silent = map.disks.iter().filter(|disk| disk.state != State::Up || !nodes.contains(&disk.node));
        let mut disks: BTreeSet<DiskId> = silent.map(|disk| disk.disk).collect();
        // The map will say when these are back.
        self.0.retain(|disk, _| !disks.contains(disk));
        disks.extend(self.0.iter().filter(|(_, (_, until))| *until > now).map(|(disk, _)| *disk));
        let bits = |slots: &[DiskId]| {
            let parked = slots.iter().take(WIDTH_MAX).enumerate().filter(|(_, disk)| disks.contains(disk));
            parked.fold(0, |bits, (slot, _)| bits | 1 << slot)
        };
        let groups = map.pgs.iter().map(|pg| (pg.pg, bits(&pg.disks)));
        groups.filter(|(_, bits)| *bits != 0).take(PARKED_GROUPS_MAX).collect()
    }
}
