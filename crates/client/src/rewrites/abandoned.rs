//! Removes the stripes that failed rewrites have written. As orphans they would keep their room for weeks, and a job that
//! retries would fill the disks with them.

use super::attempts::lock;
use crate::client::Client;
use plinth_protocol::meta::{JobCommand, Outcome, Repack};
use plinth_protocol::object::Body;
use plinth_protocol::{Failure, FailureKind};
use std::time::Duration;
use tokio::time::Instant;

/// How long a shard may take to answer.
const META_TIMEOUT: Duration = Duration::from_secs(10);

impl Client {
    /// Has the shards queue the abandoned stripes for deletion. After a failure the rest waits for the next call.
    pub async fn discard_abandoned(&self) -> Result<(), Failure> {
        loop {
            let Some((owner, stripe)) = lock(&self.inner.abandoned).pop() else { return Ok(()) };
            // A repack that names no old stripes always loses, and the shard deletes the stripes of a repack that has lost.
            let body = Body::Stripes(vec![stripe.clone()]);
            let size_bytes = stripe.object_bytes();
            let repack = Repack { owner: owner.clone(), old: Vec::new(), size_bytes, body, transition: None };
            let group = self.group_of(owner.bucket, &owner.key);
            match self.mutate(group, JobCommand::Repack(repack).into(), None, Instant::now() + META_TIMEOUT).await {
                Ok(Outcome::Refused(refusal)) => {
                    tracing::info!(stripe = %stripe.stripe, why = refusal.text, "an abandoned stripe is left to the census");
                }
                Err(failure) if failure.kind == FailureKind::Fenced => {
                    tracing::info!(stripe = %stripe.stripe, %failure, "an abandoned stripe is left to the census");
                }
                Ok(_) => {}
                Err(failure) => {
                    lock(&self.inner.abandoned).push((owner, stripe));
                    return Err(failure);
                }
            }
        }
    }
}
