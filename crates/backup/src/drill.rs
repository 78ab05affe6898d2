//! Restore drills: a drill restores the metadata and a sample of the objects into a scratch cluster, reads them back
//! and compares them.
//!
//! Every sampled object is compared with the backup block by block. It is also decrypted, and compared with the ETag
//! and the checksum that were recorded when it was written. The keys of SSE-C are not available, so those objects are
//! only compared with the backup.

use crate::replay::{Scratch, Version};
use crate::repository::{BackupId, Repository};
use crate::restore::{Count, Forecast, Progress, Restore, RestoreRequest, Scope, Source, When, ask};
use crate::restore_error::{RestoreError, Result};
use aws_lc_rs::digest::{self, Context};
use crc_fast::CrcAlgorithm;
use md5::{Digest, Md5};
use plinth_client::{Client, DataKey};
use plinth_protocol::meta::{ObjectQuery, ObjectView, PartsQuery, Query, Reply};
use plinth_protocol::object::checksum;
use plinth_protocol::object::{Body, ChecksumAlgorithm, ChecksumKind};
use plinth_protocol::{BucketId, FailureKind, HybridTime};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A drill that has passed.
#[derive(Debug, Clone)]
pub struct Drilled {
    /// The backup that it has used.
    pub backup: BackupId,
    /// The date that it has restored.
    pub at: HybridTime,
    /// All that the backup has at that time.
    pub whole: Forecast,
    /// The objects that were restored and compared.
    pub objects: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Those of them that could not be opened: SSE-C.
    pub unopened: u64,
    /// How long replaying and checking all rows took.
    pub metadata_time: Duration,
    /// How long writing the accounts, the buckets and the sample took.
    pub sample_time: Duration,
}

impl Drilled {
    /// Returns how long all objects would take at the sample's rate, by their number or by their bytes.
    pub fn estimated_time(&self) -> Duration {
        let share = |all: u64, some: u64| all as f64 / some.max(1) as f64;
        let times = share(self.whole.versions, self.objects).max(share(self.whole.bytes, self.bytes)).max(1.0);
        self.metadata_time + Duration::try_from_secs_f64(self.sample_time.as_secs_f64() * times).unwrap_or_default()
    }
}

#[derive(Default)]
struct Compared {
    objects: Count,
    bytes: Count,
    unopened: Count,
}

/// Makes a drill of the newest backup, or of the one that is named. `target` has `Role::Restore` in an empty cluster.
///
/// Fails with `Damaged`, or with the repository's error, if the backup would not have restored everything.
pub async fn drill(
    repository: &Repository,
    target: &Client,
    scratch: &Scratch,
    backup: Option<BackupId>,
    progress: Arc<Progress>,
) -> Result<Drilled> {
    let (scope, sample_seed, began) = (Scope::Cluster { is_beside: true }, Some(target.draw() as u64), Instant::now());
    let request =
        RestoreRequest { when: When::Latest, backup, reads_first: false, sample_seed, ..RestoreRequest::new(scope) };
    let restore = Restore::prepare(repository, target, scratch, request, progress).await?;
    let target = &restore.target;
    let (metadata_time, whole) = (began.elapsed(), restore.forecast.clone());
    if whole.lost > 0 {
        return Err(RestoreError::Damaged(format!(
            "{} can't be restored: {}",
            whole.lost,
            whole.lost_names.join("; ")
        )));
    }
    restore.run().await?;
    let (sample_time, compared) = (began.elapsed() - metadata_time, Arc::<Compared>::default());
    for plan in &restore.buckets {
        let missing = || RestoreError::Damaged(format!("the bucket {} was not restored", plan.name));
        let bucket = target.bucket_now(&plan.name).await?.ok_or_else(missing)?;
        let compare = |batch: Vec<Version>| {
            let (source, target) = (restore.source.clone(), target.clone());
            let (bucket, compared) = (bucket.clone(), compared.clone());
            async move {
                for version in &batch {
                    let copy = Copy { source: &source, target: &target, bucket: bucket.bucket, version };
                    let is_opened = copy.compare().await.map_err(|error| named(&bucket.name, version, error))?;
                    compared.objects.add(1);
                    compared.bytes.add(version.row.size_bytes);
                    compared.unopened.add((!is_opened).into());
                }
                Ok(())
            }
        };
        restore.source.each_batch(&plan.selection, compare).await?;
    }
    let (objects, bytes, unopened) = (compared.objects.get(), compared.bytes.get(), compared.unopened.get());
    Ok(Drilled {
        backup: restore.backup.id,
        at: restore.date(),
        whole,
        objects,
        bytes,
        unopened,
        metadata_time,
        sample_time,
    })
}

/// Names the object that differs.
fn named(bucket: &str, version: &Version, error: RestoreError) -> RestoreError {
    match error {
        RestoreError::Failed(failure) if failure.kind != FailureKind::Corrupt => RestoreError::Failed(failure),
        RestoreError::Repository(_) => error,
        _ => RestoreError::Damaged(format!("{bucket}/{}: {error}", version.key)),
    }
}

fn demand(holds: bool, what: &str) -> Result<()> {
    holds.then_some(()).ok_or_else(|| RestoreError::Damaged(format!("{what} differs")))
}

/// A checksum of S3 while it is computed.
enum Sum {
    Crc(Box<crc_fast::Digest>, usize),
    Sha(Box<Context>),
    Md5(Md5),
}

impl Sum {
    fn new(algorithm: ChecksumAlgorithm) -> Sum {
        let crc = |crc| Sum::Crc(Box::new(crc_fast::Digest::new(crc)), checksum::value_bytes(algorithm));
        match algorithm {
            ChecksumAlgorithm::Crc32 => crc(CrcAlgorithm::Crc32IsoHdlc),
            ChecksumAlgorithm::Crc32c => crc(CrcAlgorithm::Crc32Iscsi),
            ChecksumAlgorithm::Crc64Nvme => crc(CrcAlgorithm::Crc64Nvme),
            ChecksumAlgorithm::Sha1 => Sum::Sha(Box::new(Context::new(&digest::SHA1_FOR_LEGACY_USE_ONLY))),
            ChecksumAlgorithm::Md5 => Sum::Md5(Md5::new()),
            ChecksumAlgorithm::Sha512 => Sum::Sha(Box::new(Context::new(&digest::SHA512))),
            ChecksumAlgorithm::Sha256 => Sum::Sha(Box::new(Context::new(&digest::SHA256))),
        }
    }

    fn update(&mut self, bytes: &[u8]) {
        match self {
            Sum::Crc(crc, _) => crc.update(bytes),
            Sum::Sha(sha) => sha.update(bytes),
            Sum::Md5(md5) => md5.update(bytes),
        }
    }

    fn finish(self) -> Vec<u8> {
        match self {
            Sum::Crc(crc, bytes) => crc.finalize().to_be_bytes()[8 - bytes..].to_vec(),
            Sum::Md5(md5) => md5.finalize().to_vec(),
            Sum::Sha(sha) => sha.finish().as_ref().to_vec(),
        }
    }
}

/// A version of the backup, and the bucket that it was restored into.
struct Copy<'a> {
    source: &'a Source,
    target: &'a Client,
    bucket: BucketId,
    version: &'a Version,
}

impl Copy<'_> {
    async fn ask(&self, query: Query) -> Result<Reply> {
        ask(self.target, self.target.group_of(self.bucket, &self.version.key), query).await
    }

    /// Returns whether it could be opened too.
    async fn compare(&self) -> Result<bool> {
        let (Version { key, row, .. }, bucket) = (self.version, self.bucket);
        let query = ObjectQuery { bucket, key: key.clone(), body: true, version: Some(row.version_id()) };
        let missing = || RestoreError::Damaged("it was not restored".into());
        let Reply::Object(view) = self.ask(Query::Object(query)).await? else { return Err(missing()) };
        let (old, new) = self.version.body.as_ref().zip(view.body.as_ref()).ok_or_else(missing)?;
        let is_same =
            view.row.is_same_state(row) && (view.row.modified, &view.row.checksum) == (row.modified, &row.checksum);
        demand(is_same && old.headers == new.headers, "its row")?;
        self.compare_stored(&old.body, &new.body).await?;
        // An ETag that is keyed stays when its object gets another DEK, and then can't be computed.
        let mut pieces = Vec::new();
        let mut is_keyed = old.envelope.as_ref().is_some_and(|envelope| envelope.hides_digests);
        let mut is_of_customer = old.envelope.as_ref().is_some_and(|envelope| envelope.customer.is_some());
        for part in self.source.parts(self.version) {
            let ((from, part), upload) = (part?, view.row.upload.ok_or_else(missing)?);
            let query = Query::Parts(PartsQuery { bucket, key: key.clone(), upload, from, limit: 1 });
            let Reply::Parts(page) = self.ask(query).await? else { return Err(missing()) };
            self.compare_stored(&part.body, &page.parts.first().ok_or_else(missing)?.1.body).await?;
            is_keyed |= part.envelope.as_ref().is_some_and(|envelope| envelope.hides_digests);
            is_of_customer |= part.envelope.as_ref().is_some_and(|envelope| envelope.customer.is_some());
            pieces.push((part.size_bytes, part.md5));
        }
        if row.upload.is_none() {
            pieces.push((row.size_bytes, row.etag.md5));
        }
        if !is_of_customer {
            self.compare_opened(&view, &pieces, is_keyed).await?;
        }
        Ok(!is_of_customer)
    }

    async fn compare_stored(&self, old: &Body, new: &Body) -> Result<()> {
        if old.stored_stripes().is_empty() {
            return demand(old == new, "its body");
        }
        let (mut had, mut has) = (Context::new(&digest::SHA256), Context::new(&digest::SHA256));
        let _room = self.source.room_for(old.stored_stripes()).await;
        // Stripes end elsewhere under another code, but always between two blocks.
        for stripe in old.stored_stripes() {
            had.update(&self.source.stripe(stripe).await?);
        }
        for stripe in new.stored_stripes() {
            has.update(&self.target.read_stored(new, stripe).await?);
        }
        demand(had.finish().as_ref() == has.finish().as_ref(), "what is stored of it")
    }

    /// Reads the object as a client does. `pieces` are the sizes and MD5s of its parts, or its own.
    async fn compare_opened(&self, view: &ObjectView, pieces: &[(u64, [u8; 16])], is_keyed: bool) -> Result<()> {
        let (key, recorded) = (self.target.key_of(self.bucket, view, None).await?, view.row.checksum.as_ref());
        let new_sum = || recorded.map(|recorded| Sum::new(recorded.algorithm));
        let is_composite = recorded.is_some_and(|recorded| recorded.kind == ChecksumKind::Composite);
        let (mut start, mut sum, mut sums) = (0, new_sum(), Vec::new());
        for &(size_bytes, wanted) in pieces {
            let mut reader =
                self.target.open(self.bucket, &self.version.key, view, start..start + size_bytes, key.clone());
            let (mut md5, mut count) = (Md5::new(), 0);
            while let Some(bytes) = reader.next().await.transpose()? {
                md5.update(&bytes);
                sum.iter_mut().for_each(|sum| sum.update(&bytes));
                count += bytes.len() as u64;
            }
            demand(count == size_bytes && (is_keyed || md5.finalize()[..] == wanted), "its MD5")?;
            if is_composite {
                sums.extend(std::mem::replace(&mut sum, new_sum()).map(Sum::finish));
            }
            start += size_bytes;
        }
        let Some((recorded, sum)) = recorded.zip(sum) else { return Ok(()) };
        let parts: Vec<(u64, &[u8])> = sums.iter().map(|sum| (0, &sum[..])).collect();
        let composite = || checksum::of_parts(recorded.algorithm, recorded.kind, &parts).value.into();
        let found: Vec<u8> = if is_composite { composite() } else { sum.finish() };
        let open = |key: &DataKey| key.open_checksum(&recorded.value);
        demand(found == key.as_ref().map_or_else(|| Ok(recorded.value.clone()), open)?, "its checksum")
    }
}
