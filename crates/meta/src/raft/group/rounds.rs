//! What a replica does together with the other replicas of its node: heartbeats on one timer, and confirmations of reads.
//!
//! A peer confirms a vote if that is still its own. It changes its vote before it grants a later one, so a majority of
//! confirmations shows that no later leader had been elected when they were asked for. No clock takes part.

use super::RaftGroup;
use crate::log::record::VoteWords;
use crate::raft::confirmations::Question;
use crate::raft::message::{Leaderships, RaftCall};
use crate::raft::network::Wires;
use crate::raft::words::{from_raft, from_raft_vote};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::wire::Wire;
use plinth_protocol::{GROUP_SYSTEM, NodeId};
use plinth_transport::Peer;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::MissedTickBehavior;

impl RaftGroup {
    /// Sends a leader's heartbeats, for as long as the replica lives. All groups of a node beat at the same instants, so
    /// that they share their wake-ups and their writes to the sockets.
    pub(crate) async fn beat(self) {
        let period = Duration::from_millis(self.wires.limits.heartbeat_ms);
        let mut beats = tokio::time::interval_at(self.wires.started, period);
        beats.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            beats.tick().await;
            if self.is_leader() {
                // An error means that the replica has stopped, which its metrics tell.
                let _ = self.ending.guard(pin!(self.raft.trigger().heartbeat())).await;
            }
        }
    }

    /// Returns whether the replica has this vote, and so has granted no later one.
    pub(crate) fn has_vote(&self, vote: &VoteWords) -> bool {
        self.log.with_view(|view| view.vote.as_ref() == Some(vote))
    }

    /// Confirms in the node's shared round that this replica leads and has applied all that is committed. With `false`
    /// nothing is known, and openraft's round must decide.
    pub(super) async fn confirm_with_others(&self) -> bool {
        let Some((vote, peers)) = self.settled_leadership() else { return false };
        // Each peer sends at most once.
        let (confirmed, mut confirmations) = unbounded_channel();
        for &peer in &peers {
            let question = Question { group: self.group, vote: vote.clone(), confirmed: confirmed.clone() };
            if self.wires.confirmations.push(peer, question) {
                tokio::spawn(ask_while_needed(self.wires.clone(), peer));
            }
        }
        drop(confirmed);
        // With this replica, half of the others make a majority.
        for _ in 0..peers.len().div_ceil(2) {
            if confirmations.recv().await.is_none() {
                return false;
            }
        }
        true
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

/// Sends a peer one message at a time, each with all questions that wait.
async fn ask_while_needed(wires: Arc<Wires>, peer: NodeId) {
    loop {
        // The first question starts this task ahead of those that have arrived with it.
        tokio::task::yield_now().await;
        let Some(questions) = wires.confirmations.take(peer) else { return };
        let votes = questions.iter().map(|question| (question.group, question.vote.clone())).collect();
        // After a failure the questions are dropped, and openraft's own round says what is wrong.
        let Some(Leaderships { votes }) = ask(&wires, peer, Leaderships { votes }).await else { continue };
        for question in questions.iter().filter(|question| votes.get(&question.group) == Some(&question.vote)) {
            // The others may have made a majority already.
            let _ = question.confirmed.send(());
        }
    }
}

async fn ask(wires: &Wires, node: NodeId, asked: Leaderships) -> Option<Leaderships> {
    let peer = Peer { node, incarnation: None, address: wires.voter_registry.address(node)? };
    let deadline = Duration::from_millis(wires.limits.heartbeat_ms);
    let reply = wires.call(&peer, GROUP_SYSTEM, RaftCall::Confirm, asked.to_bytes(), Vec::new(), deadline).await;
    Leaderships::decode(&reply.ok()?).ok()
}
