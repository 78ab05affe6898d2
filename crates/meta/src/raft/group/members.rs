//! The changes of membership that move a group to other nodes.

use super::RaftGroup;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::BasicNode;
use plinth_protocol::{Failure, FailureKind, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// Entries that a learner may lack when it becomes a voter. Commits wait until it has them.
const LAG_ENTRIES_MAX: u64 = 256;
/// A learner that has been silent for longer does not become a voter.
const SILENCE_MAX: Duration = Duration::from_secs(1);

impl RaftGroup {
    /// Returns the voters and learners, and the last entry applied; nothing while a change of them is not committed.
    pub(crate) fn committed_members(&self) -> Option<(Vec<NodeId>, u64)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (members, applied) = (&metrics.membership_config, metrics.last_applied.as_ref()?.index);
        let nodes = members.membership().nodes().map(|(node, _)| NodeId(*node)).collect();
        (members.log_id().as_ref()?.index <= applied).then_some((nodes, applied))
    }

    /// Takes one step to a group of exactly these voters, as its leader. Returns whether it is there.
    pub(crate) async fn step_towards(&self, nodes: &[NodeId]) -> Result<bool, Failure> {
        if self.committed_members().is_none() {
            return Ok(false);
        }
        let (status, registry) = (self.status(), &self.wires.voter_registry);
        let is_joint = self.raft.metrics().borrow_watched().membership_config.membership().get_joint_config().len() > 1;
        let is_ready = |node: &NodeId| {
            let is_close =
                |(peer, at): &(NodeId, u64)| peer == node && *at > 0 && at + LAG_ENTRIES_MAX >= status.last_log;
            let is_heard = registry.silence(*node).is_some_and(|silence| silence <= SILENCE_MAX);
            status.voters.contains(node) || *node == self.node || (is_heard && status.matched.iter().any(is_close))
        };
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<BTreeSet<u64>>();
        // One learner at a time: a replica offers one copy of its rows.
        let change = match nodes.iter().find(|node| !is_ready(node)) {
            Some(node) if status.learners.contains(node) => return Ok(false),
            Some(node) => {
                let address = registry.address(*node).unwrap_or_default();
                ChangeMembers::AddNodes([(node.0, BasicNode::new(address))].into())
            }
            // The old voters stay as learners, so that the leader can hand over and they can name the next one.
            None if is_joint || ids(&status.voters) != ids(nodes) => ChangeMembers::ReplaceAllVoters(ids(nodes)),
            None if !nodes.contains(&self.node) => {
                self.give_away().await;
                return Ok(false);
            }
            None if status.learners.is_empty() => return Ok(true),
            None => ChangeMembers::RemoveNodes(ids(&status.learners)),
        };
        let changed = self.ending.guard(std::pin::pin!(self.raft.change_membership(change, true))).await?;
        changed.map(|_| false).map_err(|error| Failure::new(FailureKind::Unavailable, error.to_string()))
    }
}
