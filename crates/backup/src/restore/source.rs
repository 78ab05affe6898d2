//! The source of a restore: the rows, stripes and keys of a backup at one point in time, shared by the restore's tasks.

use super::erased::Erased;
use super::request::Progress;
use crate::contents::{BlobId, KekName};
use crate::replay::{Keys, Replayed, Version};
use crate::repository::{Reader, RepositoryError};
use crate::restore_error::{RestoreError, Result, damaged, failed};
use bytes::Bytes;
use plinth_client::{Client, Kek};
use plinth_protocol::keys::encryption::{Envelope, KekScope};
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::object::{Body, PartRow};
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::{BucketId, FailureKind};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Bytes of stripes that have been read and not been handed to a writer.
const BYTES_IN_FLIGHT_MAX: u32 = 128 << 20;
/// Most versions of one batch, and the bytes at which it is closed.
const BATCH_VERSIONS_MAX: usize = 128;
const BATCH_BYTES: u64 = 4 << 20;
/// Batches that are worked on at a time.
const BATCHES_MAX: usize = 12;

/// Chooses exactly `wanted` of so many objects, evenly spread.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) wanted: u64,
    pub(crate) of: u64,
    /// Where the objects of one bucket begin among them.
    pub(crate) first: u64,
}

impl Sample {
    fn has(&self, number: u64) -> bool {
        let chosen =
            |count: u64| (u128::from(self.first) + u128::from(count)) * u128::from(self.wanted) / u128::from(self.of);
        chosen(number) != chosen(number + 1)
    }
}

/// The versions of a bucket that are restored.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    pub(crate) bucket: BucketId,
    pub(crate) keys: Keys,
    pub(crate) sample: Option<Sample>,
    pub(crate) erased: Arc<Erased>,
}

/// Rows, stripes and keys.
pub(crate) struct Source {
    pub(crate) rows: Replayed,
    pub(super) reader: Reader,
    keks: Mutex<BTreeMap<KekName, Result<Arc<Kek>>>>,
    budget: Semaphore,
    /// Bytes a second, and when the next stripe may be read.
    pace: Option<(u64, Mutex<Instant>)>,
}

impl Source {
    pub(super) fn new(rows: Replayed, reader: Reader, bytes_per_s: Option<u64>) -> Source {
        let pace = bytes_per_s.map(|rate| (rate.max(1), Mutex::new(Instant::now())));
        Source { rows, reader, keks: Mutex::default(), budget: Semaphore::new(BYTES_IN_FLIGHT_MAX as usize), pace }
    }

    /// Returns a version of a KEK of the source. The repository is asked once.
    pub(super) async fn kek(&self, scope: KekScope, number: u32) -> Result<Arc<Kek>> {
        let (name, mut keks) = (KekName { scope, number }, self.keks.lock().await);
        if let Some(known) = keks.get(&name) {
            return known.clone();
        }
        let kek = self.reader.kek(name).await.map(|key| Arc::new(Kek { version: number, key, stored: None }));
        keks.entry(name).or_insert(kek.map_err(RestoreError::from)).clone()
    }

    /// Takes the memory for reading these stripes one after the other. It is taken once, before a writer takes its own, so
    /// that neither waits for the other.
    pub(crate) async fn room_for(&self, stripes: &[StripeRef]) -> SemaphorePermit<'_> {
        let largest = stripes.iter().map(|stripe| stripe.payload_bytes).max().unwrap_or(0);
        let permits = self.budget.acquire_many(largest.min(BYTES_IN_FLIGHT_MAX.into()) as u32);
        permits.await.expect("the semaphore is never closed")
    }

    /// Returns the payload of a stripe.
    pub(crate) async fn stripe(&self, stripe: &StripeRef) -> Result<Bytes> {
        if let Some((rate, next)) = &self.pace {
            let mut next = next.lock().await;
            tokio::time::sleep_until(*next).await;
            // Timers are coarser than small stripes are short.
            let start = (*next).max(Instant::now() - Duration::from_millis(50));
            *next = start + Duration::from_secs_f64(stripe.payload_bytes as f64 / *rate as f64);
        }
        Ok(self.reader.get(BlobId::of_stripe(stripe)).await?)
    }

    /// Writes the bytes of some stripes into new ones of the target. `envelope` is the target's.
    pub(super) async fn store(
        &self,
        target: &Client,
        progress: &Progress,
        (owner, class): (Owner, StorageClass),
        stripes: &[StripeRef],
        envelope: Option<&Envelope>,
        is_compressed: bool,
    ) -> Result<Body> {
        let key = match envelope.filter(|envelope| envelope.customer.is_none()) {
            Some(envelope) => Some(target.open_key(owner.bucket, envelope, None).await?),
            None => None,
        };
        let mut writer = target.write_stored(owner, stripes, key.as_ref(), is_compressed)?;
        writer.store_as(class);
        let _room = self.room_for(stripes).await;
        for stripe in stripes {
            writer.write(&self.stripe(stripe).await?).await?;
            progress.bytes.add(stripe.payload_bytes);
        }
        Ok(writer.finish().await?)
    }

    /// Returns the parts of a version, one by one; none unless it is made of parts.
    pub(crate) fn parts<'a>(
        &'a self,
        version: &'a Version,
    ) -> impl Iterator<Item = Result<(u16, PartRow)>> + Send + 'a {
        let spans = match version.body.as_ref().map(|body| &body.body) {
            Some(Body::Parts(spans)) => &spans[..],
            _ => &[],
        };
        spans.iter().map(|span| match self.rows.part(version, span.number)? {
            part if part.size_bytes == span.size_bytes => Ok((span.number, part)),
            _ => Err(damaged("a part has another size than its object says")),
        })
    }

    /// Has `work` done for all selected versions, in batches and in tasks of their own. The first failure ends all.
    pub(crate) async fn each_batch<F: Future<Output = Result<()>> + Send + 'static>(
        &self,
        selection: &Selection,
        work: impl Fn(Vec<Version>) -> F,
    ) -> Result<()> {
        let (mut versions, mut tasks) = (self.rows.versions(selection.bucket, &selection.keys), JoinSet::new());
        let ended = |task: std::result::Result<Result<()>, tokio::task::JoinError>| {
            task.map_err(|error| failed(FailureKind::Internal, error.to_string()))?
        };
        let mut numbers = 0..;
        let mut is_newest = true;
        loop {
            let (mut batch, mut bytes) = (Vec::new(), 0u64);
            while batch.len() < BATCH_VERSIONS_MAX && bytes < BATCH_BYTES {
                let Some(mut version) = versions.take()? else { break };
                is_newest |= version.is_latest;
                if selection.erased.contains(&version.key, &version.row) {
                    continue;
                }
                // The newest version that remains of a key would become current. Its marker is imported before it.
                if std::mem::take(&mut is_newest)
                    && let Some(marker) = selection.erased.marker_over(&version)
                {
                    version.is_latest = false;
                    batch.extend(selection.sample.is_none().then_some(marker));
                }
                let mut is_in = |sample: Sample| !version.row.marker && numbers.next().is_some_and(|it| sample.has(it));
                if selection.sample.is_none_or(&mut is_in) {
                    bytes = bytes.saturating_add(version.row.size_bytes);
                    batch.push(version);
                }
            }
            let tasks_max = if batch.is_empty() { 0 } else { BATCHES_MAX - 1 };
            while tasks.len() > tasks_max {
                ended(tasks.join_next().await.expect("there is a task"))?;
            }
            if batch.is_empty() {
                return Ok(());
            }
            tasks.spawn(work(batch));
        }
    }
}

/// Tells what the backup has lost for good from what may work at the next try.
pub(super) fn as_loss<T>(result: Result<T>) -> Result<std::result::Result<T, String>> {
    use RepositoryError::{Damaged, Forgotten, NotFound};
    match result {
        Err(RestoreError::Damaged(reason)) => Ok(Err(reason)),
        Err(RestoreError::Repository(error @ (Damaged(_) | Forgotten(_) | NotFound(_)))) => Ok(Err(error.to_string())),
        other => other.map(Ok),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_exactly_its_size_wherever_it_begins() {
        for (wanted, of, first) in [(1, 1, 0), (1000, 1000, 17), (1000, 1001, 999), (1000, 54_321, 40_000)] {
            let sample = Sample { wanted, of, first };
            assert_eq!((0..of).filter(|number| sample.has(*number)).count() as u64, wanted);
        }
    }
}
