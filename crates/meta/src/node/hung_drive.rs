//! What a voter does when the drive of its log hangs: it hands its groups over, and sends clients to the other voters.

use super::voter::{Inner, OpenGroup};
use crate::log::handle::LogDrive;
use plinth_journal::{STALL_CHECK_EVERY, StallDetector};
use plinth_protocol::NodeId;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::Instant;

/// A voter that has been silent for longer takes over nothing.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// Pause between two tries to hand over: longer than an election.
const HAND_OVER_EVERY: Duration = Duration::from_secs(2);

/// Watches the drive for as long as the voter lives.
pub(super) async fn watch(node: Weak<Inner>, drive: LogDrive) {
    let mut detector = StallDetector::default();
    let mut handed_over: Option<Instant> = None;
    loop {
        tokio::time::sleep(STALL_CHECK_EVERY).await;
        let Some(inner) = node.upgrade() else { return };
        drive.check(&mut detector);
        inner.wires.stalls.note_own(Instant::now(), &detector);
        if handed_over.is_some_and(|at| at.elapsed() < HAND_OVER_EVERY) {
            continue;
        }
        for open in inner.open_groups().into_iter().filter(|open| open.raft.is_leader() && inner.steps_back_from(open))
        {
            handed_over = Some(Instant::now());
            tracing::warn!(event = "leader_handover", group = %open.raft.group, "a group leaves a voter whose drive is stalled");
            // The replica may be waiting for the drive.
            let _ =
                tokio::time::timeout(STALL_CHECK_EVERY, open.raft.give_away_to(|voter| inner.may_succeed(voter))).await;
        }
    }
}

impl Inner {
    /// Returns whether this voter's drive is stalled, and another voter of the group can lead in its place.
    pub(super) fn steps_back_from(&self, open: &OpenGroup) -> bool {
        self.wires.stalls.own().is_some() && open.raft.status().voters.into_iter().any(|voter| self.may_succeed(voter))
    }

    fn may_succeed(&self, voter: NodeId) -> bool {
        self.wires.stalls.prefers(voter)
            && self.voter_registry.silence(voter).is_some_and(|silence| silence <= SILENCE_MAX)
    }
}
