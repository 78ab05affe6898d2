//! Invariant V7: Plinth's own actions never lower redundancy. A disk is told to delete a fragment that a row needs only
//! if another disk holds it durably. Later bit rot in that copy does not count as a violation.

use crate::World;
use crate::replica::Replica;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{Role, StripeId};
use std::collections::BTreeSet;

/// Judges the deletes that were sent since the last look.
pub(super) fn look(world: &World) -> Result<(), String> {
    let mut deletes = world.take_deletes();
    if deletes.is_empty() {
        return Ok(());
    }
    let needed: BTreeSet<StripeId> =
        world.foremost().values().flat_map(Replica::live_stripes).map(|stripe| stripe.stripe).collect();
    deletes.retain(|(_, fragment)| needed.contains(&fragment.stripe));
    let sent = deletes.clone();
    for other in world.nodes_with(Role::Storage) {
        if deletes.is_empty() {
            break;
        }
        for disk in world.disks_after_power_cut(other).into_iter().flatten() {
            deletes.retain(|(_, fragment)| {
                sent.contains(&(disk.engine.stat().disk, *fragment)) || disk.engine.entry(*fragment).is_none()
            });
        }
    }
    if world.has_recovered && !deletes.is_empty() {
        // A recovery brings back rows whose stripes were destroyed. An old copy of one fragment does not save those.
        let stored = BTreeSet::from_iter(world.stored_fragments().into_iter().map(|(_, fragment)| fragment));
        let is_lost = |stripe: &&StripeRef| {
            let is_there = |fragment| stored.contains(&fragment) || sent.iter().any(|(_, it)| *it == fragment);
            stripe.indexes().filter(|index| !is_there(stripe.fragment(*index))).count() > usize::from(stripe.code.m)
        };
        let lost = BTreeSet::from_iter(world.live_stripes().iter().filter(is_lost).map(|stripe| stripe.stripe));
        deletes.retain(|(_, fragment)| !lost.contains(&fragment.stripe));
    }
    match deletes.first() {
        None => Ok(()),
        Some((disk, fragment)) => {
            Err(format!("disk {disk} is told to delete the only copy of {fragment}, which a row needs"))
        }
    }
}
