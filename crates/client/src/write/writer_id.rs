//! Obtains and rotates the writer id, the part of every stripe id that identifies one run of a gateway. The system
//! group never hands out an id twice.
//!
//! Rotation happens in the background, while stripes are still written under the old id. A stripe waits for the system
//! group only if it is the client's first, or the first after a fence or after a day without stripes. Waiting stripes
//! share one request, and its failure.

use crate::client::{Client, unexpected};
use crate::config::{WRITER_AGE_MAX, WRITER_ROTATION};
use crate::write::writer_lease::{ROTATION_RETRY, WriterLease};
use plinth_protocol::meta::{ClusterCommand, Command, Outcome};
use plinth_protocol::{Failure, GROUP_SYSTEM, StripeId, WriterId};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long the request for a writer id may take.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Largest writer id: 48 bits of a stripe id.
const WRITER_MAX: u64 = (1 << 48) - 1;

impl Client {
    /// Makes a stripe id that never existed before.
    pub(crate) async fn new_stripe_id(&self) -> Result<StripeId, Failure> {
        let lease = match self.inner.writer.current() {
            Some(lease) if lease.taken.elapsed() < WRITER_AGE_MAX => lease,
            Some(old) => self.renewed_lease(old).await,
            None => self.first_lease().await?,
        };
        if lease.taken.elapsed() >= WRITER_ROTATION && self.inner.writer.begins_rotation(Instant::now()) {
            let client = self.clone();
            tokio::spawn(async move {
                match client.take_lease().await {
                    Ok(lease) => client.inner.writer.set(lease),
                    Err(failure) => tracing::info!(%failure, "no new writer id yet: the old one stays in use"),
                }
            });
        }
        let sequence = lease.next_sequence();
        Ok(StripeId::new(lease.writer, sequence, self.inner.rng.below(1 << 24) as u32))
    }

    /// Takes a writer id where there is none. Whoever comes while another one asks waits for that answer, and takes
    /// its failure as its own.
    async fn first_lease(&self) -> Result<Arc<WriterLease>, Failure> {
        let came = Instant::now();
        let mut failed = self.inner.writer.asking.lock().await;
        if let Some(lease) = self.inner.writer.current() {
            return Ok(lease);
        }
        if let Some((_, failure)) = failed.as_ref().filter(|(at, _)| *at > came) {
            return Err(failure.clone());
        }
        match self.take_lease().await {
            Ok(lease) => {
                *failed = None;
                self.inner.writer.set(lease.clone());
                Ok(lease)
            }
            Err(failure) => {
                *failed = Some((Instant::now(), failure.clone()));
                Err(failure)
            }
        }
    }

    /// Takes a writer id in place of one that shards may have fenced by now. Where group 0 does not answer, the old one
    /// stays in use, and nobody waits for the next one for a while.
    async fn renewed_lease(&self, old: Arc<WriterLease>) -> Arc<WriterLease> {
        let mut failed = self.inner.writer.asking.lock().await;
        if let Some(lease) = self.inner.writer.current().filter(|lease| lease.writer > old.writer) {
            return lease;
        }
        if failed.as_ref().is_some_and(|(at, _)| at.elapsed() < ROTATION_RETRY) {
            return old;
        }
        match self.take_lease().await {
            Ok(lease) => {
                *failed = None;
                self.inner.writer.set(lease.clone());
                lease
            }
            Err(failure) => {
                tracing::info!(%failure, "no new writer id yet: the old one stays in use");
                *failed = Some((Instant::now(), failure));
                old
            }
        }
    }

    /// Asks group 0 for a writer id.
    async fn take_lease(&self) -> Result<Arc<WriterLease>, Failure> {
        let deadline = Instant::now() + REGISTER_TIMEOUT;
        let command = Command::Cluster(ClusterCommand::RegisterWriter(self.inner.config.node));
        let writer = match self.mutate(GROUP_SYSTEM, command, None, deadline).await? {
            Outcome::Writer(writer) if writer.0 <= WRITER_MAX => writer,
            _ => return Err(unexpected("RegisterWriter")),
        };
        tracing::info!(%writer, "writer id taken");
        Ok(Arc::new(WriterLease::new(writer)))
    }

    /// Stops using a writer id that a shard has fenced; the next stripe gets a new one.
    pub(crate) fn retire_writer(&self, writer: Option<WriterId>) {
        let Some(writer) = writer else { return };
        if self.inner.writer.retire(writer) {
            tracing::warn!(%writer, "writer id fenced");
        }
    }
}
