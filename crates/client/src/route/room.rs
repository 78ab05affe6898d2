//! Rechecks the groups that were full at their last answer. A client may have no other reason to ask them again, and its
//! node would stay not ready.

use crate::client::{Client, Inner};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two rounds.
const RECHECK_EVERY: Duration = Duration::from_secs(1);
/// How long a group may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

impl Client {
    /// Starts the rechecks, which end with the last clone of the client.
    pub(crate) fn start_rechecks(&self) {
        tokio::spawn(recheck_full_groups(Arc::downgrade(&self.inner)));
    }
}

/// A round ends at the first group that is still full, so a lasting shortage costs one query a round.
async fn recheck_full_groups(inner: Weak<Inner>) {
    loop {
        tokio::time::sleep(RECHECK_EVERY).await;
        let Some(client) = inner.upgrade().map(Client::own) else { return };
        let mut asked = None;
        while let Some(group) = client.inner.times.last_full().filter(|group| asked != Some(*group)) {
            asked = Some(group);
            if let Err(failure) = client.ping(group, Instant::now() + ANSWER_TIME_MAX).await {
                tracing::debug!(%group, %failure, "a full group is asked again later");
            }
        }
    }
}
