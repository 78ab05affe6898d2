//! Keeps the bucket of the catalogue of open data equal to the publications in the IAM directory.
//!
//! | key              | content                                                   |
//! |------------------|-----------------------------------------------------------|
//! | `catalog.jsonld` | the DCAT catalogue                                        |
//! | `index.html`     | the same for people                                       |
//! | `ID/SHA256SUMS`  | the checksums of the snapshot with this id                |
//! | `ID/files.json`  | its [`Summary`], so that no gateway reads its data again  |
//!
//! A data set is listed at once, and gets its checksums when its data has been read. The writer compares with the stored
//! objects from time to time, so it mends what another gateway has written from an older directory.

mod catalogue;
mod checksums;

use crate::first_gateway::await_turn;
use checksums::Summary;
use futures_util::stream::{FuturesUnordered, StreamExt};
use md5::{Digest, Md5};
use plinth_client::Client;
use plinth_protocol::audit::AUDIT_BUCKET;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{DeleteObject, LIST_ENTRIES_MAX, ListQuery, ObjectCommand};
use plinth_protocol::object::BucketRow;
use plinth_protocol::sharing::{OPEN_DATA_BUCKET, Publication};
use plinth_protocol::{BucketId, Failure, FailureKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two looks at the directory.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often the bucket is compared although nothing has changed.
const COMPARE_EVERY: Duration = Duration::from_secs(60);
/// Pause before the data of a set is read again after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(20);
/// Data sets that are read at a time.
const SETS_AT_A_TIME: usize = 16;
/// The writer rests this many times as long as it has worked.
const REST_FACTOR: u32 = 2;
/// How long a deletion may take.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(15);

/// A data set, with its checksums once they are known.
type Listed = (Arc<Publication>, Option<Arc<Summary>>);

struct Publisher<'a> {
    client: &'a Client,
    summaries: Mutex<BTreeMap<BucketId, Arc<Summary>>>,
}

pub(crate) async fn run(client: &Client) {
    let publisher = Publisher { client, summaries: Mutex::default() };
    tokio::join!(publisher.keep_catalogue(), publisher.keep_checksums());
}

impl Publisher<'_> {
    fn summaries(&self) -> MutexGuard<'_, BTreeMap<BucketId, Arc<Summary>>> {
        self.summaries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for this gateway's next turn, and returns the data sets that are open.
    async fn next_sets(&self) -> Vec<Listed> {
        loop {
            await_turn(self.client, Feature::Sharing, LOOK_EVERY).await;
            let Ok(directory) = self.client.directory().await else { continue };
            let (open, summaries) = (directory.publications().filter(|it| directory.is_open(it)), self.summaries());
            return open.map(|it| (it.row.clone(), summaries.get(&it.row.bucket).cloned())).collect();
        }
    }

    async fn keep_checksums(&self) {
        let (mut running, mut not_before) = (FuturesUnordered::new(), BTreeMap::<BucketId, Option<Instant>>::new());
        let (mut waiting, mut look) = (Vec::new(), Box::pin(self.next_sets()));
        loop {
            tokio::select! {
                biased;
                sets = &mut look => {
                    not_before.retain(|_, time| time.is_none_or(|time| time > Instant::now()));
                    let lacking = sets.into_iter().filter(|(it, known)| known.is_none() && !not_before.contains_key(&it.bucket));
                    (waiting, look) = (lacking.map(|(it, _)| it).collect(), Box::pin(self.next_sets()));
                }
                Some((bucket, pause)) = running.next() => drop(not_before.insert(bucket, Some(Instant::now() + pause))),
            }
            for set in waiting.split_off(waiting.len().saturating_sub(SETS_AT_A_TIME - running.len())) {
                not_before.insert(set.bucket, None);
                running.push(self.sum_up(set));
            }
        }
    }

    /// Finds the checksums of a data set. Returns its id, and the pause before it may be tried again.
    async fn sum_up(&self, set: Arc<Publication>) -> (BucketId, Duration) {
        match async { checksums::of(self.client, &*self.bucket().await?, &set).await }.await {
            Ok(summary) => {
                self.summaries().insert(set.bucket, summary.into());
                (set.bucket, Duration::ZERO)
            }
            Err(failure) => {
                tracing::warn!(event = "checksums_wait", bucket = set.bucket_name, %failure, "open data is read again later");
                (set.bucket, RETRY_AFTER)
            }
        }
    }

    /// Returns the catalogue's bucket, which the first publication makes. It belongs to the cluster, as the audit trail does.
    async fn bucket(&self) -> Result<Arc<BucketRow>, Failure> {
        if self.client.bucket(OPEN_DATA_BUCKET).await?.is_none() {
            self.client.create_bucket(OPEN_DATA_BUCKET, AUDIT_BUCKET, None, None, Vec::new()).await?;
        }
        let absent = || Failure::new(FailureKind::Unavailable, "the catalogue's bucket is not made yet");
        self.client.bucket(OPEN_DATA_BUCKET).await?.ok_or_else(absent)
    }

    async fn keep_catalogue(&self) {
        let mut last: Option<(Vec<Listed>, Instant)> = None;
        loop {
            let (sets, began) = (self.next_sets().await, Instant::now());
            if last.as_ref().is_some_and(|(written, at)| *written == sets && at.elapsed() < COMPARE_EVERY) {
                continue;
            }
            last = None;
            match self.write(&sets).await {
                Ok(()) => {
                    tokio::time::sleep((began.elapsed() * REST_FACTOR).min(RETRY_AFTER)).await;
                    last = Some((sets, began));
                }
                Err(failure) if sets.is_empty() => tracing::debug!(%failure, "the catalogue is looked at later"),
                Err(failure) => tracing::warn!(event = "catalogue_waits", %failure, "the catalogue is written later"),
            }
        }
    }

    /// Returns the MD5 of each object in the catalogue's bucket.
    async fn stored(&self, bucket: BucketId) -> Result<BTreeMap<String, [u8; 16]>, Failure> {
        let mut all = BTreeMap::<String, _>::new();
        loop {
            let (prefix, after, limit) = (String::new(), all.keys().next_back().cloned(), LIST_ENTRIES_MAX);
            let page = self
                .client
                .list(ListQuery { bucket, prefix, delimiter: None, after, after_prefix: false, limit })
                .await?;
            all.extend(page.entries.into_iter().map(|(key, row)| (key, row.etag.md5)));
            if !page.more {
                return Ok(all);
            }
        }
    }

    async fn write(&self, sets: &[Listed]) -> Result<(), Failure> {
        if sets.is_empty() && self.client.bucket(OPEN_DATA_BUCKET).await?.is_none() {
            return Ok(());
        }
        let (row, cluster) = (self.bucket().await?, self.client.map().name.clone());
        let mut stored = self.stored(row.bucket).await?;
        for (key, media_type, text) in catalogue::documents(&cluster, sets).await {
            if stored.remove(key) != Some(Md5::digest(&text).into()) {
                self.client.put_own(&row, key, (media_type, None), text.as_bytes()).await?;
                tracing::info!(event = "catalogue_written", name = key, sets = sets.len(), "catalogue written");
            }
        }
        // A summary whose files have gone is made anew.
        let lacks_files = |id| checksums::keys(id).iter().any(|key| !stored.contains_key(key));
        for (set, _) in sets.iter().filter(|(set, summary)| summary.is_some() && lacks_files(set.bucket)) {
            self.summaries().remove(&set.bucket);
        }
        // By a directory that is newer than the listing, so that the files of a new data set stay.
        let directory = self.client.directory_now().await?;
        let open: BTreeSet<_> =
            directory.publications().filter(|it| directory.is_open(it)).map(|it| it.row.bucket).collect();
        self.summaries().retain(|id, _| open.contains(id));
        for key in open.into_iter().flat_map(checksums::keys) {
            stored.remove(&key);
        }
        for key in stored.into_keys() {
            let (bucket, group) = (row.bucket, self.client.group_of(row.bucket, &key));
            let delete = DeleteObject { bucket, key, expectation: None, version: None, bypass: false, replica: None };
            self.client
                .mutate(group, ObjectCommand::DeleteObject(delete).into(), None, Instant::now() + COMMIT_TIMEOUT)
                .await?;
        }
        Ok(())
    }
}
