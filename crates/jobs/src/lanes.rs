//! Divides the shards' queues of deletes among the gateways, so that they don't all take the same rows.
//!
//! Each gateway works out its lanes from the cluster map and the time, which needs no commit. Gateways that disagree only
//! repeat or delay some deletes. The lanes move on by one gateway in each turn, so a gateway that is up and does not work
//! holds no row back for long.

use plinth_protocol::cluster::map::{ClusterMap, State};
use plinth_protocol::meta::DeleteLane;
use plinth_protocol::{NodeId, Role};

/// Most gateways that work on one shard at a time. The shard passes over the other lanes' rows for each of them.
const LANES_MAX: usize = 8;
/// How long a gateway keeps its lanes, in milliseconds.
const TURN_MS: u64 = 10_000;
/// The lane that has every row.
pub(crate) const WHOLE: DeleteLane = DeleteLane { index: 0, count: 1 };

/// Returns the gateways that are up, in the order of the map.
pub(crate) fn gateways(map: &ClusterMap) -> Vec<NodeId> {
    let is_at_work = |roles: &[Role], state| roles.contains(&Role::Gateway) && state == State::Up;
    map.nodes.iter().filter(|node| is_at_work(&node.roles, node.state)).map(|node| node.node).collect()
}

/// Returns a gateway's lane in the shard at a position of the map; nothing while others see to that shard. A gateway that
/// the others don't count on takes all.
pub(crate) fn lane(gateways: &[NodeId], own: NodeId, shard: usize, now_ms: u64) -> Option<DeleteLane> {
    let Some(rank) = gateways.iter().position(|node| *node == own) else { return Some(WHOLE) };
    let (all, count) = (gateways.len(), gateways.len().min(LANES_MAX));
    let first = (shard * count + (now_ms / TURN_MS % all as u64) as usize) % all;
    let index = (rank + all - first) % all;
    (index < count).then_some(DeleteLane { index: index as u8, count: count as u8 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_has_one_gateway_and_another_in_the_next_turn() {
        for count in [2, 3, 8, 9, 300] {
            let gateways: Vec<NodeId> = (1..=count).map(NodeId).collect();
            for (shard, row) in (0..40).zip(0u32..) {
                let workers = |now_ms| {
                    let has = |node: &&NodeId| {
                        lane(&gateways, **node, shard, now_ms).is_some_and(|it| it.has(&row.to_be_bytes()))
                    };
                    gateways.iter().filter(has).copied().collect::<Vec<_>>()
                };
                let (now, next) = (workers(7 * TURN_MS), workers(8 * TURN_MS));
                assert!(now.len() == 1 && next.len() == 1 && now != next, "{count} gateways: {now:?}, then {next:?}");
            }
        }
    }

    #[test]
    fn a_gateway_that_is_alone_or_not_counted_takes_all() {
        assert_eq!(lane(&[NodeId(1)], NodeId(1), 5, 12_345), Some(WHOLE));
        assert_eq!(lane(&[NodeId(1), NodeId(2)], NodeId(3), 5, 12_345), Some(WHOLE));
    }
}
