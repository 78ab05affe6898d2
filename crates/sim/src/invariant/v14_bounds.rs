//! Invariant V14: a storage node's bytes in flight stay within their bound, and fall to zero at least every 30 seconds.

use crate::World;
use plinth_protocol::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// Longest time for which a storage node has bytes in flight without a break: clients pause, and no fault lasts that long.
const BUSY_MAX: Duration = Duration::from_secs(30);

/// Since when storage nodes have had bytes in flight.
#[derive(Default)]
pub(super) struct Bounds(BTreeMap<NodeId, Duration>);

impl Bounds {
    pub(super) fn look(&mut self, world: &World) -> Result<(), String> {
        let (before, now) = (std::mem::take(&mut self.0), world.elapsed());
        // What a hung drive has taken can't be given back, nor can the other nodes' replies to a reader that waits for it.
        let is_hung = world.machines.values().any(|machine| machine.disks.are_hung());
        for (node, service) in world.services.borrow().iter() {
            let Some(storage) = service.parts.storage.get().filter(|storage| storage.bytes_in_flight() > 0) else {
                continue;
            };
            let bytes = storage.bytes_in_flight();
            let since = before.get(node).copied().filter(|_| !is_hung).unwrap_or(now);
            if bytes > storage.bytes_in_flight_max() || now - since > BUSY_MAX {
                return Err(format!("{bytes} bytes are in flight on {node}, which was last idle at {since:.1?}"));
            }
            self.0.insert(*node, since);
        }
        Ok(())
    }
}
