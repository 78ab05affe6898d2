//! Queries and commits, with retries, to the cluster that a restore writes to.

use crate::restore_error::{RestoreError, Result, failed};
use plinth_client::Client;
use plinth_env::Backoff;
use plinth_protocol::meta::{Command, Outcome, Query, RefusalKind, Reply, RestoreRow};
use plinth_protocol::{FailureKind, GROUP_SYSTEM, GroupId};
use std::time::Duration;
use tokio::time::Instant;

/// How long one request to the target may take: longer than an election.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
/// How often a piece of work is tried, and the pauses between the tries.
pub(super) const TRIES_MAX: u32 = 6;
const BACKOFF: Backoff = Backoff::unbounded(500);

pub(super) fn unexpected() -> RestoreError {
    failed(FailureKind::Internal, "the cluster gave an answer that this program does not know")
}

pub(crate) async fn ask(target: &Client, group: GroupId, query: Query) -> Result<Reply> {
    Ok(target.query(group, query, Instant::now() + REQUEST_TIME_MAX).await?)
}

/// Returns the restores that the target remembers.
pub(super) async fn restores(target: &Client) -> Result<Vec<RestoreRow>> {
    match ask(target, GROUP_SYSTEM, Query::Restores).await? {
        Reply::Restores(rows) => Ok(rows),
        _ => Err(unexpected()),
    }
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

/// Returns whether the same work may succeed if it is done again.
pub(super) fn is_passing(error: &RestoreError) -> bool {
    use FailureKind::{Busy, Fenced, NotLeader, Unavailable, Unknown};
    match error {
        RestoreError::Failed(failure) => matches!(failure.kind, Busy | Fenced | NotLeader | Unavailable | Unknown),
        RestoreError::Repository(error) => matches!(error, crate::repository::RepositoryError::Unavailable(_)),
        RestoreError::Damaged(_) => false,
    }
}

/// As [`accepted`], but a refusal that may pass is worth another try.
pub(super) fn decided(outcome: Outcome) -> Result<Outcome> {
    use RefusalKind::{AlreadyExists, BucketFrozen, StaleEpoch};
    match outcome {
        Outcome::Refused(refusal) if matches!(refusal.kind, AlreadyExists | BucketFrozen | StaleEpoch) => {
            Err(failed(FailureKind::Busy, refusal.text))
        }
        other => accepted(other),
    }
}

/// Does some work until it succeeds, or fails for good. It is told how often it has been tried.
pub(super) async fn with_tries<T, F: Future<Output = Result<T>>>(
    target: &Client,
    work: impl Fn(u32) -> F,
) -> Result<T> {
    let mut tries = 0;
    loop {
        match work(tries).await {
            Err(error) if is_passing(&error) && tries + 1 < TRIES_MAX => {}
            done => return done,
        }
        tokio::time::sleep(target.jitter(BACKOFF.pause(tries))).await;
        tries += 1;
    }
}
