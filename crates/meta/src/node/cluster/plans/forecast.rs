//! Estimates the data movement and disk usage that a layout plan causes, from the cluster maps before and after it.
//!
//! Bytes are not counted per placement group, so each slot of a disk is assumed to hold an equal share of the disk's
//! bytes.

use crate::node::cluster::lost_disks::serves;
use plinth_protocol::DiskId;
use plinth_protocol::cluster::map::{ClusterMap, PlacementGroup, State};
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::{Forecast, NodeForecast};
use plinth_protocol::stripe::Code;
use plinth_state::cluster::rebalance::slot_bytes;
use std::collections::{BTreeMap, BTreeSet};

/// Bytes that come to a disk and leave it.
#[derive(Default, Clone, Copy)]
struct Flow {
    slots_in: u64,
    moved_in: u64,
    moved_out: u64,
    repacked_in: u64,
    repacked_out: u64,
}

fn add(sum: &mut u64, bytes: u64) {
    *sum = sum.saturating_add(bytes);
}

fn flows(before: &ClusterMap, after: &ClusterMap, repack: Option<(PoolId, Code)>) -> BTreeMap<DiskId, Flow> {
    let (of_slot, mut flows, mut payload) = (slot_bytes(before), BTreeMap::<DiskId, Flow>::new(), 0);
    for (old, new) in before.pgs.iter().zip(&after.pgs) {
        for (from, to) in old.disks.iter().zip(&new.disks) {
            let bytes = of_slot.get(from).copied().unwrap_or(0);
            if from != to {
                add(&mut flows.entry(*from).or_default().moved_out, bytes);
                add(&mut flows.entry(*to).or_default().moved_in, bytes);
                add(&mut flows.entry(*to).or_default().slots_in, 1);
            }
            if repack.is_some_and(|(pool, code)| pool == old.pool && code != old.code && code.m >= old.code.m) {
                add(&mut flows.entry(*to).or_default().repacked_out, bytes);
                add(&mut payload, bytes / old.code.width() as u64 * u64::from(old.code.k));
            }
        }
    }
    let pool = repack.map(|(pool, _)| pool).unwrap_or_default();
    let open = || after.pgs.iter().filter(|pg| !pg.closed && pg.pool == pool);
    let each = payload.checked_div(open().count() as u64 * u64::from(after.striping(pool).code.k)).unwrap_or(0);
    for disk in open().flat_map(|pg| &pg.disks) {
        add(&mut flows.entry(*disk).or_default().repacked_in, each);
    }
    flows
}

/// Returns how many more lost disks the weakest placement group bears. No step takes a fragment away before another one is
/// in its place, so this is lowest when the plan begins.
fn losses_borne(before: &ClusterMap, after: &ClusterMap) -> u64 {
    let serving: BTreeSet<DiskId> =
        before.disks.iter().filter(|disk| serves(before, disk)).map(|disk| disk.disk).collect();
    let spare = |pg: &PlacementGroup| {
        let readable = (0..pg.disks.len()).filter(|slot| pg.is_readable(*slot, |disk| serving.contains(&disk)));
        readable.count().saturating_sub(usize::from(pg.code.k)) as u64
    };
    before.pgs.iter().chain(&after.pgs).map(spare).min().unwrap_or(0)
}

/// Returns the consequences; `after` has the groups of `before` first, in the same order. Fails where a disk has no room.
pub(super) fn forecast(
    before: &ClusterMap,
    after: &ClusterMap,
    repack: Option<(PoolId, Code)>,
) -> Result<Forecast, String> {
    let flows = flows(before, after, repack);
    let (mut nodes, mut peak_percent) = (BTreeMap::<&str, NodeForecast>::new(), 0);
    for disk in before.disks.iter().filter(|disk| disk.state != State::Retired) {
        let Some(node) = before.node(disk.node) else { continue };
        if disk.state == State::Failed && !flows.contains_key(&disk.disk) {
            continue;
        }
        let (flow, used) = (flows.get(&disk.disk).copied().unwrap_or_default(), disk.used_bytes.unwrap_or(0));
        // Old copies of slots go last. A repack frees space as it goes, and waits where there is none.
        let peak =
            used.saturating_add(flow.moved_in).saturating_add(flow.repacked_in.saturating_sub(flow.repacked_out));
        if peak > used.max(disk.write_stop()) {
            let (name, peak, room) = (&disk.name, peak >> 20, disk.write_stop() >> 20);
            return Err(format!(
                "the plan does not fit: {name} would hold about {peak} MiB and takes {room} MiB: add disks first"
            ));
        }
        peak_percent = peak_percent.max(peak.saturating_mul(100).div_ceil(disk.size_bytes.max(1)));
        let sums = nodes.entry(&node.name).or_default();
        add(&mut sums.before, used);
        add(&mut sums.incoming, flow.moved_in.saturating_add(flow.repacked_in));
        add(&mut sums.outgoing, flow.moved_out.saturating_add(flow.repacked_out));
    }
    let total = |of: fn(&Flow) -> u64| flows.values().map(of).fold(0, u64::saturating_add);
    Ok(Forecast {
        groups: None,
        nodes: nodes.into_iter().map(|(name, sums)| NodeForecast { name: name.into(), ..sums }).collect(),
        moved_slots: total(|flow| flow.slots_in),
        moved_bytes: total(|flow| flow.moved_in),
        rounds: 0,
        repacked_bytes: total(|flow| flow.repacked_in),
        peak_percent,
        losses_borne: losses_borne(before, after),
    })
}
