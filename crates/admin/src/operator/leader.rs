//! Sends an operator's request to the leader of the system group, and follows changes of leadership.

use crate::operator::{Operator, deadline};
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::meta::{AdminReply, AdminRequest};
use std::time::Duration;
use tokio::time::Instant;

/// How long a change of voters may take: a learner must catch up first.
pub const VOTER_CHANGE_TIME_MAX: Duration = Duration::from_secs(600);
/// Pause before a change is offered to the next leader.
const LEADER_PAUSE: Duration = Duration::from_millis(200);

impl Operator {
    /// Sends a change to the leader of the system group, and to its successor where leadership moves: a leader that is
    /// itself to be removed gives leadership away first.
    pub(crate) async fn ask_leader(&self, request: AdminRequest) -> Result<AdminReply, Error> {
        let deadline = deadline();
        loop {
            match self.ask_present_leader(request.clone()).await {
                Err(error) if error.exit() == Exit::Unreachable && Instant::now() + LEADER_PAUSE < deadline => {
                    tokio::time::sleep(LEADER_PAUSE).await;
                }
                answer => return answer,
            }
        }
    }

    async fn ask_present_leader(&self, request: AdminRequest) -> Result<AdminReply, Error> {
        let look = self.look_confirmed().await?;
        let map = &look.map;
        let heard = look.voters_reports().filter(|(_, report)| report.refused_by.is_empty());
        let leader = heard
            .filter_map(|(_, report)| report.raft.as_ref())
            .flat_map(|status| &status.groups)
            .filter(|group| group.group == GROUP_SYSTEM && group.leader.is_some())
            .max_by_key(|group| group.term)
            .and_then(|group| group.leader)
            .and_then(|leader| map.node(leader))
            .ok_or_else(|| {
                Error::new(ErrorCode::Unreachable, "the system group has no leader; see plinth raft status")
            })?;
        self.ask(leader, &request, VOTER_CHANGE_TIME_MAX).await
    }
}

/// Returns the error of an answer of the wrong kind.
pub(crate) fn unexpected_answer() -> Error {
    Error::new(ErrorCode::UnexpectedAnswer, "the node gave an answer that this command does not know")
}
