//! Measures the room that a pool has for rewrites. All figures are bytes on disks, with parity.

use crate::geometry::{StripeShape, stripe_disk_bytes};
use plinth_protocol::DiskId;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, PlacementGroup, State};
use plinth_protocol::cluster::pools::{PoolId, Striping};
use std::collections::BTreeMap;

/// The share of each disk that rewrites leave to clients, as one part in so many. It is several times the steps in which disks
/// report their used bytes.
const HEADROOM_PARTS: u64 = 25;
/// How far widening may fill a disk beyond its write stop, as one part in so many. The rest of the reserve is left to repair.
const RESERVE_PARTS: u64 = 100;

/// What a pool has room for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PoolRoom {
    /// Some open placement group has all its disks up. A rewrite must write every fragment.
    pub has_whole_group: bool,
    /// What can be written below the headroom of clients.
    pub free_bytes: u64,
    /// What widening can write, which may pass the write stop.
    pub widening_bytes: u64,
}

impl PoolRoom {
    /// Measures a pool by the used bytes in a map.
    ///
    /// Each disk's room is divided among its placement groups, and a group takes as much as its smallest share allows. So one
    /// large empty disk adds nothing if every stripe also needs a full one.
    pub fn of(map: &ClusterMap, pool: PoolId) -> PoolRoom {
        let is_up = |disk: &&DiskRecord| {
            disk.state == State::Up && map.node(disk.node).is_some_and(|node| node.state == State::Up)
        };
        let up = BTreeMap::from_iter(map.disks.iter().filter(is_up).map(|disk| (disk.disk, disk)));
        let is_whole =
            |pg: &&PlacementGroup| pg.pool == pool && map.is_open(pg) && pg.disks.iter().all(|it| up.contains_key(it));
        let groups = Vec::from_iter(map.pgs.iter().filter(is_whole));
        let room_below = |used_max: fn(&DiskRecord) -> u64| {
            let free = |disk: &DiskId| used_max(up[disk]).saturating_sub(up[disk].used_bytes.unwrap_or(0));
            let usable = || groups.iter().filter(|pg| pg.disks.iter().all(|disk| free(disk) > 0));
            let mut sharers = BTreeMap::<DiskId, u64>::new();
            for disk in usable().flat_map(|pg| &pg.disks) {
                *sharers.entry(*disk).or_default() += 1;
            }
            let room = |pg: &&PlacementGroup| {
                let smallest = pg.disks.iter().map(|disk| free(disk) / sharers[disk]).min();
                smallest.unwrap_or(0).saturating_mul(pg.disks.len() as u64)
            };
            usable().map(room).fold(0, u64::saturating_add)
        };
        PoolRoom {
            has_whole_group: !groups.is_empty(),
            free_bytes: room_below(|disk| disk.write_stop().saturating_sub(disk.size_bytes / HEADROOM_PARTS)),
            widening_bytes: room_below(|disk| disk.write_stop().saturating_add(disk.write_stop() / RESERVE_PARTS)),
        }
    }
}

/// Returns what an object of so many bytes takes on the disks of a pool. A small one takes much more than its code needs.
pub(super) fn disk_bytes(striping: Striping, bytes: u64) -> u64 {
    let stripe_bytes = StripeShape::choose(striping, None).payload_max as u64;
    let rest = Some(bytes % stripe_bytes).filter(|rest| *rest > 0).map_or(0, |rest| stripe_disk_bytes(striping, rest));
    (bytes / stripe_bytes).saturating_mul(stripe_disk_bytes(striping, stripe_bytes)).saturating_add(rest)
}
