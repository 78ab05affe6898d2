//! What a replica does together with the other replicas of its node: heartbeats on one timer, and confirmations of reads.

use super::RaftGroup;
use crate::log::record::VoteWords;
use crate::mutex::lock;
use crate::raft::words::{from_raft, from_raft_vote};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use plinth_protocol::NodeId;
use plinth_protocol::cluster::map::Feature;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior};

impl RaftGroup {
    /// Sends a leader's heartbeats, for as long as the replica lives. All groups of a node beat at the same instants, so
    /// that they share their wake-ups and their writes to the sockets.
    ///
    /// Openraft's own timer wakes a replica five times for each heartbeat. It runs only while no leader is heard, and starts
    /// long before an election is due.
    pub(crate) async fn beat(self) {
        let period = Duration::from_millis(self.wires.limits.heartbeat_ms);
        let mut beats = tokio::time::interval_at(self.wires.started, period);
        beats.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            beats.tick().await;
            let leads = self.is_leader();
            let follows = lock(&self.leader_heard).is_some_and(|at| at.elapsed() < period * 3 / 2);
            self.raft.runtime_config().tick(!leads && !follows);
            if leads {
                // An error means that the replica has stopped, which its metrics tell.
                let _ = self.ending.guard(pin!(self.raft.trigger().heartbeat())).await;
            }
        }
    }

    /// Notes that the replica has accepted a leader's message.
    pub(super) fn note_leader(&self) {
        *lock(&self.leader_heard) = Some(Instant::now());
    }

    /// Returns whether the replica has this vote, and so has granted no later one.
    pub(crate) fn has_vote(&self, vote: &VoteWords) -> bool {
        self.log.with_view(|view| view.vote.as_ref() == Some(vote))
    }

    /// Confirms in the node's shared round that this replica leads and has applied all that is committed. With `false`
    /// nothing is known, and openraft's round must decide.
    pub(super) async fn confirm_with_others(&self) -> bool {
        let Some((vote, peers)) = self.settled_leadership() else { return false };
        self.wires.confirm(self.group, &vote, &peers, peers.len().div_ceil(2)).await
    }

    /// Returns the vote and the other voters of a leader that has applied its whole log, which ends with its own entry.
    ///
    /// The metrics lag behind the log. But no follower has an entry that the log lacks, so if the metrics show its last entry
    /// as applied, they have the current voters, and the rows have all that is committed.
    fn settled_leadership(&self) -> Option<(VoteWords, Vec<NodeId>)> {
        let (applied, vote, mut voters) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let [voters] = &metrics.membership_config.membership().get_joint_config()[..] else { return None };
            let leads = metrics.state == ServerState::Leader && metrics.running_state.is_ok();
            let applied = from_raft(metrics.last_applied.as_ref().filter(|_| leads)?);
            (applied, from_raft_vote(&metrics.vote), Vec::from_iter(voters.iter().copied().map(NodeId)))
        };
        voters.swap_remove(voters.iter().position(|voter| *voter == self.node)?);
        let can_answer = |peer: &NodeId| self.wires.voter_registry.knows_level(*peer, Feature::SharedRounds.level());
        let is_own = (applied.term, applied.leader, vote.node) == (vote.term, self.node, self.node);
        let is_settled = self.log.with_view(|view| view.last() == Some(applied) && view.vote.as_ref() == Some(&vote));
        (is_own && is_settled && voters.iter().all(can_answer)).then_some((vote, voters))
    }
}
