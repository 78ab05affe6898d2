//! Requests to the cluster that is written to.

use crate::restore_error::{RestoreError, Result, failed};
use plinth_client::Client;
use plinth_protocol::meta::{Command, Outcome, Query, Reply};
use plinth_protocol::{FailureKind, GroupId};
use std::time::Duration;
use tokio::time::Instant;

/// How long one request to the target may take: longer than an election.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) fn unexpected() -> RestoreError {
    failed(FailureKind::Internal, "the cluster gave an answer that this program does not know")
}

pub(crate) async fn ask(target: &Client, group: GroupId, query: Query) -> Result<Reply> {
    Ok(target.query(group, query, Instant::now() + REQUEST_TIME_MAX).await?)
}

pub(super) async fn commit(target: &Client, group: GroupId, command: impl Into<Command>) -> Result<Outcome> {
    Ok(target.mutate(group, command.into(), None, Instant::now() + REQUEST_TIME_MAX).await?)
}

pub(super) fn accepted(outcome: Outcome) -> Result<Outcome> {
    match outcome {
        Outcome::Refused(refusal) => Err(refusal.into()),
        other => Ok(other),
    }
}
