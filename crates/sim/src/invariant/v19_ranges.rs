//! Invariant V19: once all splits have ended, the map and the shards agree on the ranges, and no shard has rows of another.

use super::evidence::Evidence;
use crate::World;
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::cluster::ranges::range_of;

/// Returns a split that has not ended.
pub(super) fn unfinished(world: &World) -> Option<String> {
    let foremost = world.foremost();
    let shards = foremost.get(&GROUP_SYSTEM)?.shards();
    if let Some(shard) = shards.iter().find(|shard| shard.split.is_some()) {
        return Some(format!("{} is not split yet", shard.group));
    }
    let voters = world.replicas().iter().filter(|replica| replica.group == GROUP_SYSTEM).count();
    let count = |group| world.replicas().iter().filter(|replica| replica.group == group).count();
    if let Some(shard) = shards.iter().find(|shard| shard.parent.is_some() && count(shard.group) < voters) {
        return Some(format!("a voter has no replica of {}", shard.group));
    }
    let mut trimming = foremost.iter().filter(|(_, replica)| replica.shard().is_some_and(|row| row.trim.is_some()));
    trimming.next().map(|(group, _)| format!("{group} is not trimmed yet"))
}

pub(super) fn judge(evidence: &Evidence) -> Vec<String> {
    let mut foremost = evidence.world.foremost();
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
