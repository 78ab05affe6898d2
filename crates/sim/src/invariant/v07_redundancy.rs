//! Invariant V7: Plinth's own actions never lower redundancy. A disk is told to delete a fragment that a row needs only
//! if another disk holds it durably. Later bit rot in that copy does not count as a violation.

use crate::World;
use crate::replica::Replica;
use plinth_protocol::cluster::ranges::{ShardRange, range_of};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{GROUP_SYSTEM, Role, StripeId};
use std::collections::BTreeSet;

/// Returns the rows that clients can reach. A recovered shard that has missed a split holds old rows of the other half until it
/// splits again. They count unless that half runs as a shard of its own.
fn owners(world: &World) -> Vec<Replica> {
    let foremost = world.foremost();
    let shards = foremost.get(&GROUP_SYSTEM).map(Replica::shards).unwrap_or_default();
    if !world.has_recovered || shards.iter().any(|shard| !foremost.contains_key(&shard.group)) {
        return foremost.into_values().collect();
    }
    let own_part = |replica: Replica| {
        let own = replica.shard().and_then(|row| row.range);
        let is_too_wide = |mapped: &ShardRange| {
            mapped.end.as_ref().is_some_and(|end| own.as_ref().is_none_or(|own| own.contains(end.place())))
        };
        match range_of(&shards, replica.group).filter(is_too_wide) {
            Some(mapped) => replica.confined(mapped),
            None => replica,
        }
    };
    foremost.into_values().map(own_part).collect()
}

/// Judges the deletes that were sent since the last look.
pub(super) fn look(world: &World) -> Result<(), String> {
    let mut deletes = world.take_deletes();
    if deletes.is_empty() {
        return Ok(());
    }
    let needed: BTreeSet<StripeId> = owners(world).iter().flat_map(Replica::live_stripes).map(|it| it.stripe).collect();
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
