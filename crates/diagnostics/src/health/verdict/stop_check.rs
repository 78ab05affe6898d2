//! Checks whether several nodes may stop at the same time. That each may stop alone, as `node list` shows, does not
//! imply it.

use super::*;

/// Returns what would stop with these nodes.
pub fn stop_together(collected: &Collected<'_>, nodes: &BTreeSet<NodeId>) -> StopAnswer {
    let mut answer = StopAnswer::default();
    Votes::count(collected).stop(collected, nodes, &mut answer);
    let mut map = collected.map.clone();
    map.nodes.iter_mut().filter(|node| nodes.contains(&node.node)).for_each(|node| node.state = State::Down);
    let after = Collected { map: &map, ..*collected };
    let (before, storage) = (Storage::count(collected), Storage::count(&after));
    let stopping = map.disks.iter().filter(|disk| nodes.contains(&disk.node) && collected.disk_serves(disk));
    let pools: BTreeSet<_> = stopping.map(|disk| disk.pool).collect();
    if !pools.is_empty() && (storage.unreadable > before.unreadable || storage.spare.is_some_and(|spare| spare < 0)) {
        let degraded = if storage.degraded > 0 {
            format!(", and {} stripes are missing a fragment", storage.degraded)
        } else {
            String::new()
        };
        let text = format!("{} placement groups would have too few disks to read from{degraded}", storage.unreadable);
        answer.stops.push(("reads", text));
    }
    answer.stops.extend(collected.uncounted_damage(nodes));
    answer.stops.extend(storage.writes.stopped(&map, &pools).map(|why| ("writes", why)));
    let gateways = |collected: &Collected<'_>| {
        of_role(collected.map, Role::Gateway).filter(|node| collected.serves_s3(node)).count()
    };
    if gateways(collected) > 0 && gateways(&after) == 0 {
        answer.stops.push(("service", "no gateway would be left".into()));
    }
    answer
}
