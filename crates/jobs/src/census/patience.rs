//! How long a census waits for the metadata.

use plinth_protocol::{Failure, FailureKind};
use std::time::Duration;
use tokio::time::Instant;

/// How long a shard may be away before the census fails.
const SHARD_PATIENCE: Duration = Duration::from_secs(300);
/// Pause before somebody who did not answer is asked again.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(2);
/// How long one request to a group may take.
pub(super) const META_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks the metadata until it answers: an election, or a voter that is rebuilt, does not end a census.
pub(super) async fn patiently<T, F: Future<Output = Result<T, Failure>>>(
    mut ask: impl FnMut() -> F,
) -> Result<T, Failure> {
    let until = Instant::now() + SHARD_PATIENCE;
    loop {
        match ask().await {
            Err(failure)
                if Instant::now() < until && !matches!(failure.kind, FailureKind::Invalid | FailureKind::Denied) =>
            {
                tracing::debug!(%failure, "a shard is asked again");
                tokio::time::sleep(RETRY_AFTER).await;
            }
            answer => return answer,
        }
    }
}
