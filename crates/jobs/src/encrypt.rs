//! The job that encrypts objects stored in clear, or gives objects new data keys (DEKs). It runs in gateways, which
//! have access to both the keys and the data.
//!
//! In each bucket it handles the open uploads before the versions, so that it does not miss an upload that is completed
//! meanwhile.

use crate::bucket_scan::{self, Stop};
use crate::runner::{Next, Progress, Step, Worker};
use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use plinth_client::rewrites::{Purpose, Rewriter};
use plinth_client::{Client, Resealing};
use plinth_protocol::keys::encryption::{Encryption, KekScope};
use plinth_protocol::keys::reseal::{EncryptCursor, EncryptPlace};
use plinth_protocol::meta::{JobKind, LIST_ENTRIES_MAX, UploadsQuery};
use plinth_protocol::object::BucketRow;
use plinth_protocol::object::versions::{VersionEntry, VersionsQuery};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind};

/// Most objects of one step. They are written at the same time.
const OBJECTS_AT_A_TIME: usize = 32;
/// A step takes no further object once it has so many bytes.
const STEP_BYTES: u64 = 16 << 20;
/// How often an object is tried that changes meanwhile.
const TRIES_MAX: u32 = 3;

/// Seals objects under new DEKs.
pub struct EncryptWorker;

impl Worker for EncryptWorker {
    fn kind(&self) -> JobKind {
        JobKind::Encrypt
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let mut cursor = cursor.map_or(Ok(EncryptCursor::default()), |bytes| EncryptCursor::decode(&bytes))?;
            let has_more = match bucket_scan::bucket(client, None, &mut cursor.bucket_scan).await? {
                Some(Stop::At(bucket)) if cursor.is_for_all && is_shredded(client, &bucket).await => false,
                Some(Stop::At(bucket)) => {
                    let rewriter = Rewriter::new(client, Purpose::Reseal, progress);
                    let pass = Pass { client, bucket: &bucket, progress, rewriter: &rewriter };
                    let page = match cursor.place.is_at_versions {
                        true => pass.versions(&mut cursor).await,
                        false => pass.upload(&mut cursor).await.map(|()| true),
                    };
                    page.or_else(
                        |failure| if failure.kind == FailureKind::NotFound { Ok(false) } else { Err(failure) },
                    )?
                }
                Some(Stop::Gone) => false,
                None if cursor.failed > 0 => return Err(Failure::new(FailureKind::Invalid, result(&cursor))),
                None => {
                    progress.tell(cursor.bucket_scan.done, Some(cursor.bucket_scan.done), "objects");
                    return Ok(Step { bytes: 0, next: Next::Done(result(&cursor)) });
                }
            };
            if !has_more {
                cursor.place = EncryptPlace::default();
                bucket_scan::leave(&mut cursor.bucket_scan, progress);
            }
            // The pass has kept the rate by itself.
            Ok(Step { bytes: 0, next: Next::GoOn(cursor.to_bytes()) })
        })
    }
}

/// Returns whether the KEK of a bucket is destroyed: nothing in it can be read, and nothing needs a new key.
async fn is_shredded(client: &Client, bucket: &BucketRow) -> bool {
    client.kek(KekScope::Bucket(bucket.bucket), None).await.is_err_and(|failure| failure.kind == FailureKind::Denied)
}

fn result(cursor: &EncryptCursor) -> String {
    let mut text =
        format!("{} objects encrypted{}", cursor.sealed, if cursor.is_for_all { " under new keys" } else { "" });
    if cursor.of_customers > 0 {
        text += &format!("; {} of SSE-C were left: only their owners can copy them", cursor.of_customers);
    }
    if cursor.failed > 0 {
        text += &format!(
            "; {} objects or uploads were not: see encrypt_failed in the log, and start it again",
            cursor.failed
        );
    }
    text
}

/// One step in one bucket.
struct Pass<'a> {
    client: &'a Client,
    bucket: &'a BucketRow,
    progress: &'a Progress,
    rewriter: &'a Rewriter<'a>,
}

impl<'a> Pass<'a> {
    fn resealing(&self, is_for_all: bool) -> Resealing<'a> {
        Resealing { rewriter: self.rewriter, bucket: self.bucket.bucket, is_for_all }
    }

    /// Does the next open upload.
    async fn upload(&self, cursor: &mut EncryptCursor) -> Result<(), Failure> {
        let (bucket, prefix, place) = (self.bucket.bucket, cursor.prefix.clone(), &mut cursor.place);
        let (after_key, after_upload) = (place.key.clone(), place.upload);
        let query = UploadsQuery { bucket, prefix, delimiter: None, after_key, after_upload, limit: 1 };
        let Some(open) = self.client.uploads(query).await?.uploads.pop() else {
            *place = EncryptPlace { is_at_versions: true, ..EncryptPlace::default() };
            return Ok(());
        };
        match self.resealing(cursor.is_for_all).upload(&open).await {
            // It has become an object, or a part has been sent again.
            Err(failure) if failure.kind == FailureKind::Conflict && place.tries + 1 < TRIES_MAX => place.tries += 1,
            done => {
                cursor.failed += u64::from(self.judge(&open.key, done)?.is_none());
                *place = EncryptPlace { key: Some(open.key), upload: Some(open.upload), ..EncryptPlace::default() };
            }
        }
        Ok(())
    }

    /// Does the next versions; returns whether the bucket has more.
    async fn versions(&self, cursor: &mut EncryptCursor) -> Result<bool, Failure> {
        let is_for_all = cursor.is_for_all;
        let query = VersionsQuery {
            bucket: self.bucket.bucket,
            prefix: cursor.prefix.clone(),
            delimiter: None,
            after: cursor.place.key.clone(),
            after_version: None,
            after_modified: cursor.place.modified,
            limit: if cursor.place.is_dense { 2 * OBJECTS_AT_A_TIME as u32 } else { LIST_ENTRIES_MAX },
        };
        let page = self.client.versions(query).await?;
        // A step that fails is repeated as a whole. If it took several backups, it might never end.
        let bytes_max = STEP_BYTES.min(self.client.rewrite_survey().await?.batch_bytes_max());
        let (mut chosen, mut bytes, mut passed) = (Vec::new(), 0u64, 0);
        for entry in &page.entries {
            if chosen.len() == OBJECTS_AT_A_TIME || bytes >= bytes_max {
                break;
            }
            passed += 1;
            match entry.row.encryption {
                _ if entry.row.marker || entry.row.link.is_some() => {}
                Some(_) if !is_for_all => {}
                Some(Encryption::Customer) => cursor.of_customers += 1,
                _ => {
                    bytes = bytes.saturating_add(entry.row.size_bytes);
                    chosen.push(self.version(entry, is_for_all));
                }
            }
        }
        cursor.place.is_dense = !chosen.is_empty();
        for done in try_join_all(chosen).await? {
            cursor.sealed += u64::from(done == Some(true));
            cursor.failed += u64::from(done.is_none());
        }
        let passed = &page.entries[..passed];
        bucket_scan::advance(
            &mut cursor.bucket_scan,
            passed.iter().filter(|entry| !entry.row.marker).count() as u64,
            self.progress,
        );
        if let Some(last) = passed.last() {
            (cursor.place.key, cursor.place.modified) = (Some(last.key.clone()), Some(last.row.modified));
        }
        Ok(page.more || passed.len() < page.entries.len())
    }

    /// Returns whether a version has been sealed anew; nothing if it should have been.
    async fn version(&self, entry: &VersionEntry, is_for_all: bool) -> Result<Option<bool>, Failure> {
        let (resealing, mut tries) = (self.resealing(is_for_all), 1);
        loop {
            match resealing.object(&entry.key, entry.row.version_id()).await {
                Err(failure) if failure.kind == FailureKind::Conflict && tries < TRIES_MAX => tries += 1,
                done => return self.judge(&entry.key, done),
            }
        }
    }

    /// Returns nothing for a failure of this object alone: it must not hold up the others.
    fn judge<T>(&self, key: &str, done: Result<T, Failure>) -> Result<Option<T>, Failure> {
        use FailureKind::{Conflict, Corrupt, Denied, Invalid, NotFound};
        match done {
            Err(failure) if matches!(failure.kind, Conflict | Corrupt | Denied | Invalid | NotFound) => {
                tracing::warn!(event = "encrypt_failed", bucket = self.bucket.name, key, %failure, "not encrypted");
                Ok(None)
            }
            done => done.map(Some),
        }
    }
}
