//! The queues of leaderships that wait for a peer's confirmation. All groups of a node share one message to each peer.

use crate::log::record::VoteWords;
use crate::mutex::lock;
use plinth_protocol::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::Mutex;
use tokio::sync::mpsc::UnboundedSender;

/// A leadership that waits for one peer's confirmation.
pub(super) struct Question {
    pub(super) group: GroupId,
    pub(super) vote: VoteWords,
    /// Gets one message if the peer confirms. Otherwise it is dropped.
    pub(super) confirmed: UnboundedSender<()>,
}

/// The questions for the next message to each peer, at most one for each group. A peer has an entry while a task sends to it.
#[derive(Default)]
pub(crate) struct Confirmations(Mutex<BTreeMap<NodeId, Vec<Question>>>);

impl Confirmations {
    /// Queues a question. Returns whether the caller must start the task that sends to the peer.
    pub(super) fn push(&self, peer: NodeId, question: Question) -> bool {
        let mut all = lock(&self.0);
        let has_task = all.contains_key(&peer);
        let waiting = all.entry(peer).or_default();
        // A group has one round at a time. Behind a silent peer, its earlier ones have ended with the others' answers.
        waiting.retain(|earlier| earlier.group != question.group);
        waiting.push(question);
        !has_task
    }

    /// Takes the questions that somebody still waits for. Without any, the peer's task must end.
    pub(super) fn take(&self, peer: NodeId) -> Option<Vec<Question>> {
        let mut all = lock(&self.0);
        let mut questions = std::mem::take(all.get_mut(&peer)?);
        questions.retain(|question| !question.confirmed.is_closed());
        if questions.is_empty() {
            all.remove(&peer);
            return None;
        }
        Some(questions)
    }
}
