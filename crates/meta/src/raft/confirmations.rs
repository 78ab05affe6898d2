//! Confirms the leadership of many groups with one message to each peer, so that the reads of all shards share their rounds.
//!
//! A peer confirms a vote if that is still its own. It changes its vote before it grants a later one, so a majority of
//! confirmations shows that no later leader had been elected when they were asked for. No clock takes part.

use super::message::{Leaderships, RaftCall};
use super::network::Wires;
use crate::log::record::VoteWords;
use crate::mutex::lock;
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId, NodeId};
use plinth_transport::Peer;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// A leadership that waits for one peer's confirmation. A group has one at a time that anybody still waits for.
struct Question {
    group: GroupId,
    vote: VoteWords,
    confirmed: UnboundedSender<()>,
}

/// The questions for the next message to each peer. A peer has an entry while a task sends to it.
#[derive(Default)]
pub(crate) struct Confirmations(Mutex<BTreeMap<NodeId, Vec<Question>>>);

impl Wires {
    /// Returns whether so many of the peers, asked after this call began, still have this vote in a group.
    pub(super) async fn confirm(
        self: &Arc<Self>,
        group: GroupId,
        vote: &VoteWords,
        peers: &[NodeId],
        needed: usize,
    ) -> bool {
        // Each peer sends at most once.
        let (confirmed, mut confirmations) = unbounded_channel();
        for &peer in peers {
            let mut all = lock(&self.confirmations.0);
            let waiting = all.entry(peer).or_insert_with(|| {
                tokio::spawn(self.clone().ask_while_needed(peer));
                Vec::new()
            });
            // Behind a silent peer, the group's earlier questions have been answered by the others.
            waiting.retain(|earlier| earlier.group != group);
            waiting.push(Question { group, vote: vote.clone(), confirmed: confirmed.clone() });
        }
        drop(confirmed);
        for _ in 0..needed {
            if confirmations.recv().await.is_none() {
                return false;
            }
        }
        true
    }

    /// Sends a peer one message at a time, each with all questions that wait.
    async fn ask_while_needed(self: Arc<Self>, peer: NodeId) {
        loop {
            // The first question starts this task ahead of those that have arrived with it.
            tokio::task::yield_now().await;
            let questions = {
                let mut all = lock(&self.confirmations.0);
                let mut questions = all.get_mut(&peer).map(std::mem::take).unwrap_or_default();
                questions.retain(|question| !question.confirmed.is_closed());
                if questions.is_empty() {
                    all.remove(&peer);
                    return;
                }
                questions
            };
            let votes = questions.iter().map(|question| (question.group, question.vote.clone())).collect();
            // After a failure the questions are dropped, and openraft's own round says what is wrong.
            let Ok(Leaderships { votes }) = self.ask_votes(peer, Leaderships { votes }).await else { continue };
            for question in questions.iter().filter(|question| votes.get(&question.group) == Some(&question.vote)) {
                // The others may have made a majority already.
                let _ = question.confirmed.send(());
            }
        }
    }

    async fn ask_votes(&self, node: NodeId, asked: Leaderships) -> Result<Leaderships, Failure> {
        let unknown = || Failure::new(FailureKind::Unavailable, "the map has no address of the voter");
        let peer = Peer { node, incarnation: None, address: self.voter_registry.address(node).ok_or_else(unknown)? };
        let deadline = Duration::from_millis(self.limits.heartbeat_ms);
        let reply = self.call(&peer, GROUP_SYSTEM, RaftCall::Confirm, asked.to_bytes(), Vec::new(), deadline).await?;
        Ok(Leaderships::decode(&reply)?)
    }
}
