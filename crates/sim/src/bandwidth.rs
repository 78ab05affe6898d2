//! Simulated network links of limited bandwidth. Messages queue for a link, even those that their senders have
//! abandoned.

use plinth_protocol::NodeId;
use plinth_transport::Passage;
use std::collections::BTreeMap;
use std::time::Duration;

/// The link between one node and the rest of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Line {
    /// Its speed in each direction.
    pub bits_per_second: u64,
    /// What it adds to the time of a call.
    pub round_trip: Duration,
}

impl Line {
    /// Returns how long so many bytes occupy the link.
    pub fn time_of(self, bytes: usize) -> Duration {
        Duration::from_micros(bytes as u64 * 8_000_000 / self.bits_per_second.max(1))
    }
}

/// The nodes that have such a link.
#[derive(Default)]
pub(crate) struct Lines {
    /// Each link, and until when it is busy outwards and inwards.
    of_node: BTreeMap<NodeId, (Line, [Duration; 2])>,
}

impl Lines {
    pub(crate) fn set(&mut self, node: NodeId, line: Option<Line>) {
        self.of_node.remove(&node);
        self.of_node.extend(line.map(|line| (node, (line, [Duration::ZERO; 2]))));
    }

    /// Queues a message for the links of its sender and its receiver; returns how long they delay it.
    pub(crate) fn pass(&mut self, passage: &Passage, now: Duration) -> Duration {
        let mut at = now;
        for (direction, node) in [passage.from, passage.to].iter().enumerate().filter(|_| passage.from != passage.to) {
            if let Some((line, busy_until)) = self.of_node.get_mut(node) {
                busy_until[direction] = busy_until[direction].max(at) + line.time_of(passage.bytes);
                at = busy_until[direction] + line.round_trip / 2;
            }
        }
        at - now
    }
}
