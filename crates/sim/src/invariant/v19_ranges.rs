//! Invariant V19: once all splits and moves have ended, the map and the shards agree on the ranges, and no shard has rows of
//! another. Only its voters have a replica of a shard.

use crate::World;
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::cluster::ranges::range_of;

/// Returns a split or a move that has not ended.
pub(super) fn unfinished(world: &World) -> Option<String> {
    let foremost = world.foremost();
    let shards = foremost.get(&GROUP_SYSTEM)?.shards();
    if let Some(shard) = shards.iter().find(|shard| shard.split.is_some()) {
        return Some(format!("{} is not split yet", shard.group));
    }
    let replicas = world.replicas();
    for shard in &shards {
        let holders = replicas.iter().filter(|replica| replica.group == shard.group).map(|replica| replica.node);
        let holders: Vec<_> = holders.collect();
        if shard.moving.is_some() || holders != shard.voters {
            return Some(format!("{holders:?} have a replica of {shard:?}"));
        }
    }
    let mut trimming = foremost.iter().filter(|(_, replica)| replica.shard().is_some_and(|row| row.trim.is_some()));
    trimming.next().map(|(group, _)| format!("{group} is not trimmed yet"))
}

pub(super) fn judge(world: &World) -> Vec<String> {
    if unfinished(world).is_some() {
        return Vec::new();
    }
    let mut foremost = world.foremost();
    let shards = foremost.remove(&GROUP_SYSTEM).map(|system| system.shards()).unwrap_or_default();
    let mut broken = Vec::new();
    for (group, replica) in foremost {
        let (own, mapped) = (replica.shard().and_then(|row| row.range), range_of(&shards, group));
        if own.as_deref() != mapped.as_ref() {
            broken.push(format!("{group} has the range {own:?}, and by the map {mapped:?}"));
        }
        if let Some(row) = mapped.and_then(|range| replica.foreign_row(range)) {
            broken.push(format!("{group} has kept a row of another shard: {row:?}"));
        }
    }
    broken
}
