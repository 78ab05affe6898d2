//! Reads, writes and deletes objects that are whole in memory, as the catalog's are. They are stored as by a PutObject
//! without headers.

use bytes::Bytes;
use plinth_iam::Grant;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{DeleteObject, Expectation, ObjectCommand, ObjectView, Outcome, PutObject, WriteKind};
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::object::{ChecksumAlgorithm, Etag, ObjectBody, StoredHeaders};

use super::get::read_failure;
use super::object_view::envelope_of;
use crate::error::{Code, S3Result};
use crate::granted_store::{GRANTED_BUCKET, GRANTED_KEY, Piece, Store};
use crate::hashing;
use crate::object::checksum::BodySums;
use crate::object::encryption::{RequestedEncryption, check_reader};
use crate::ops::answer::{decided, unexpected};
use crate::ops::keys::sealed;

/// What a write is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It only removes snapshots or names, so that files can be deleted. No quota refuses it.
    Cleanup,
    /// Anything else.
    Other,
}

/// Reads the granted object. The caller has bounded its size.
pub(crate) async fn read(store: &Store, grant: &Grant, view: &ObjectView) -> S3Result<Vec<u8>> {
    check_reader(envelope_of(view), None)?;
    let size_bytes = view.row.size_bytes;
    if size_bytes == 0 {
        return Ok(Vec::new());
    }
    let key = store.key_of(grant, view, None).await?;
    let mut reader = store.open(grant, view, 0..size_bytes, key).map_err(read_failure)?;
    let mut content = Vec::with_capacity(size_bytes as usize);
    while let Some(piece) = reader.next().await {
        content.extend_from_slice(&piece.map_err(read_failure)?);
    }
    if content.len() as u64 == size_bytes { Ok(content) } else { Err(unexpected("an object of another length")) }
}

/// Writes the granted key. Returns false if the expectation has failed: then nothing is written, for certain.
pub(crate) async fn write(
    store: &Store,
    grant: &Grant,
    content: Bytes,
    expectation: Expectation,
    purpose: Purpose,
) -> S3Result<bool> {
    let (version, class, size_bytes) = (store.draw_version(), StorageClass::Standard, content.len() as u64);
    let piece = Piece::Object(version, class);
    let is_cleanup = purpose == Purpose::Cleanup && store.has_feature(Feature::TableChecks);
    if !is_cleanup {
        store.check_quotas(grant, piece, size_bytes).await?;
    }
    let protection = RequestedEncryption::default().protection(store.encryption(grant).await?.as_deref());
    let key = store.new_key(grant, protection.as_ref()).await?;
    let mut sums = BodySums::new(hashing::Running::alone(), Some(ChecksumAlgorithm::Crc64Nvme), None);
    sums.update(&content).await;
    let (digest, md5) = sums.finish();
    let kept = sealed::kept(&digest.with_md5(md5.finish().await), key.as_ref());
    let mut writer = store.write(grant, piece, size_bytes, key).await?;
    writer.write(&content).await?;
    let put = PutObject {
        bucket: GRANTED_BUCKET,
        key: GRANTED_KEY,
        size_bytes,
        etag: Etag { md5: kept.md5, parts: None },
        checksum: kept.checksum,
        body: ObjectBody::new(StoredHeaders { standard: Vec::new(), user: Vec::new() }, writer.finish().await?),
        expectation: Some(expectation),
        acl: None,
        version,
        tags: Default::default(),
        lock: None,
        via: is_cleanup.then_some(WriteKind::CatalogCleanup),
        replica: None,
        class,
    };
    match decided(store.commit(grant, ObjectCommand::PutObject(put), None).await?) {
        Ok((Outcome::Object(_), _)) => Ok(true),
        Ok(_) => Err(unexpected("Object")),
        Err(error) if matches!(error.code(), Code::PreconditionFailed | Code::NoSuchKey) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Deletes the granted key. A bucket with versioning keeps its versions.
pub(crate) async fn delete(store: &Store, grant: &Grant, expectation: Option<Expectation>) -> S3Result<()> {
    let command = DeleteObject {
        bucket: GRANTED_BUCKET,
        key: GRANTED_KEY,
        expectation,
        version: None,
        bypass: false,
        replica: None,
    };
    decided(store.commit(grant, ObjectCommand::DeleteObject(command), None).await?).map(drop)
}
