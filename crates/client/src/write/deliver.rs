//! Writes the objects that the cluster itself produces on behalf of an account: inventory reports and access logs.

use crate::client::{Client, unexpected};
use md5::{Digest, Md5};
use plinth_iam::directory::account_id;
use plinth_iam::policy::{Action, ConditionKey, Context, Values};
use plinth_iam::principal::Principal;
use plinth_iam::{ObjectAcl, Resource, authorise};
use plinth_protocol::audit::AUDIT_BUCKET;
use plinth_protocol::bucket::inventory::InventoryEncryption;
use plinth_protocol::iam::Subject;
use plinth_protocol::meta::{Command, ObjectCommand, Outcome, PutObject};
use plinth_protocol::object::{
    BucketRow, Checksum, ChecksumAlgorithm, ChecksumKind, Etag, ObjectBody, StoredHeaders, check_key,
};
use plinth_protocol::storage::IoClass;
use plinth_protocol::stripe::Owner;
use plinth_protocol::{Failure, FailureKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long the commit may take.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes that are hashed before other tasks get their turn.
const PIECE_BYTES: usize = 256 << 10;

/// On whose behalf objects are written, and where to.
#[derive(Debug, Clone, Copy)]
pub struct Delivery<'a> {
    /// The account that must be allowed to write them.
    pub from: &'a str,
    /// The bucket's name.
    pub bucket: &'a str,
    /// The name or id of the account that must own the bucket. Absent: `from`.
    pub owner: Option<&'a str>,
    /// Absent: the bucket's default.
    pub encryption: Option<&'a InventoryEncryption>,
}

impl Delivery<'_> {
    /// Returns whether a bucket has the right owner. An account whose name looks like another's id is not that account.
    pub fn is_owned(&self, bucket: &BucketRow) -> bool {
        match self.owner {
            None => bucket.owner == self.from,
            Some(id) if id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_digit()) => {
                account_id(&bucket.owner) == id
            }
            Some(name) => bucket.owner == name,
        }
    }
}

/// What policies see of a delivery, at this time in seconds since 1970.
struct DeliveryContext(u64);

impl Context for DeliveryContext {
    fn get(&self, key: &ConditionKey<'_>) -> Option<Values<'_>> {
        match key {
            ConditionKey::CurrentTime | ConditionKey::EpochTime => Some(self.0.into()),
            ConditionKey::SecureTransport => Some(true.into()),
            ConditionKey::Acl => Some("bucket-owner-full-control".into()),
            _ => None,
        }
    }
}

impl Client {
    /// Returns the bucket of a delivery if its account may write this key now; else fails with `Denied`.
    pub async fn check_delivery(&self, delivery: Delivery<'_>, key: &str) -> Result<Arc<BucketRow>, Failure> {
        check_key(key)?;
        let denied = |why: &str| Failure::new(FailureKind::Denied, format!("bucket {} {why}", delivery.bucket));
        let bucket = self.bucket_now(delivery.bucket).await?.ok_or_else(|| denied("does not exist"))?;
        if !delivery.is_owned(&bucket) {
            return Err(denied("has another owner"));
        }
        let (directory, root) = (self.directory().await?, Principal::of(delivery.from, Subject::Root));
        let resource = Resource::Object { bucket: &bucket, key, acl: ObjectAcl::Unknown };
        authorise(&directory, &root, Action::PutObject, resource, &DeliveryContext(self.now().millis() / 1000))
            .map_err(|_| denied(&format!("does not let account {} write", delivery.from)))?;
        Ok(bucket)
    }

    /// Writes an object as the account itself would by PutObject, and returns its MD5. The bucket's owner owns it.
    ///
    /// Fails with `Denied` if a policy, a quota or the state of the bucket forbids it.
    pub async fn deliver(
        &self,
        delivery: Delivery<'_>,
        key: &str,
        content_type: &str,
        content: &[u8],
    ) -> Result<[u8; 16], Failure> {
        let row = self.check_delivery(delivery, key).await?;
        self.put_own(&row, key, (content_type, delivery.encryption), content).await
    }

    /// Writes an object of the cluster's own into a bucket, whatever its policy says, and returns its MD5.
    pub async fn put_own(
        &self,
        row: &BucketRow,
        key: &str,
        (content_type, encryption): (&str, Option<&InventoryEncryption>),
        content: &[u8],
    ) -> Result<[u8; 16], Failure> {
        let bucket = row.bucket;
        // A commit would be refused before it is proposed, and nothing would delete the stripes.
        let is_audit = row.name == AUDIT_BUCKET;
        if self.is_growth_refused() && !is_audit {
            return Err(Failure::new(FailureKind::Full, "the metadata has no room for growth"));
        }
        let (version, size_bytes) = (self.draw_version(), content.len() as u64);
        let owner = Owner { bucket, key: key.into(), upload: None, part: None, ordinal: 0, offset: 0, version };
        let mut writer = self.write(owner, Some(size_bytes), self.delivery_key(row, encryption).await?.into());
        // A gateway that can't archive its records ends by refusing the deletes that would make room.
        if is_audit {
            writer.io_class = IoClass::Repair;
        }
        let (mut md5, mut crc) = (Md5::new(), crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc64Nvme));
        for piece in content.chunks(PIECE_BYTES) {
            md5.update(piece);
            crc.update(piece);
            writer.write(piece).await?;
            tokio::task::yield_now().await;
        }
        let md5: [u8; 16] = md5.finalize().into();
        let (algorithm, value) = (ChecksumAlgorithm::Crc64Nvme, crc.finalize().to_be_bytes().to_vec().into());
        let headers = StoredHeaders { standard: vec![("content-type".into(), content_type.into())], user: Vec::new() };
        let put = PutObject {
            bucket,
            key: key.into(),
            size_bytes,
            etag: Etag { md5, parts: None },
            checksum: Some(Checksum { algorithm, kind: ChecksumKind::FullObject, value, parts: None }),
            body: ObjectBody::new(headers, writer.finish().await?),
            expectation: None,
            acl: None,
            version,
            tags: Vec::new(),
            lock: None,
            via: None,
            replica: None,
            class: Default::default(),
        };
        let command = Command::Object(ObjectCommand::PutObject(put));
        match self.mutate(self.group_of(bucket, key), command, None, Instant::now() + COMMIT_TIMEOUT).await? {
            Outcome::Object(_) => Ok(md5),
            Outcome::Refused(refusal) => {
                Err(Failure::new(FailureKind::Denied, format!("bucket {}: {}", row.name, refusal.text)))
            }
            _ => Err(unexpected("Object")),
        }
    }
}
