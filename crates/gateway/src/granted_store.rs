//! `Store`: the only access that operations have to the cluster. Every call takes a [`Grant`], the proof of
//! authorisation, and uses the bucket and key in it.
//!
//! A call also checks that the grant is for a suitable action, so that a permission to list cannot be used to delete.

use plinth_client::{BucketEncryption, Client, DataKey, ObjectReader, ObjectWriter, Protection, Storing};
use plinth_iam::Grant;
use plinth_iam::directory::Directory;
use plinth_iam::policy::Action;
use plinth_protocol::bucket::lifecycle::Lifecycle;
use plinth_protocol::bucket::quotas::FitQuery;
use plinth_protocol::bucket::{BucketChange, BucketRules, DocumentKind, DocumentName, DocumentsPage, DocumentsQuery};
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::events::{QueueChange, QueueName};
use plinth_protocol::iam::{BucketAccess, Edit, Entity, EntityKind};
use plinth_protocol::keys::encryption::{Envelope, KekScope, KmsChoice};
use plinth_protocol::keys::erasure::Selector;
use plinth_protocol::meta::{
    BucketsPage, BucketsQuery, ChangeObject, ClientToken, Command, ListPage, ListQuery, ObjectChange, ObjectCommand,
    ObjectQuery, ObjectView, Outcome, PartsPage, PartsQuery, Query, RefusalKind, Reply, Step, Transaction, UploadQuery,
    UploadsPage, UploadsQuery,
};
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::object::versions::{VersionsPage, VersionsQuery};
use plinth_protocol::object::{BucketRow, INLINE_BYTES_MAX, ObjectBody, ObjectRow, Tags, UploadRow};
use plinth_protocol::packs::PackEntry;
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, Failure, FailureKind, HybridTime, UploadId, VersionId};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use crate::error::{Code, S3Error, S3Result};
use crate::object::encryption::Customer;

/// How long a commit may take before the answer is 503.
pub const COMMIT_WAIT_MAX: Duration = Duration::from_secs(30);
/// Only the commit checks writes up to this size against quotas: asking before would cost more than it saves.
const UNCHECKED_BYTES_MAX: u64 = 256 << 10;

/// Largest encoded transaction: with its envelope it fits into one request to a shard.
const TRANSACTION_BYTES_MAX: usize = 1000 << 10;

/// Stands for the bucket in the commands and queries that operations make. The store puts the grant's in its place.
pub(crate) const GRANTED_BUCKET: BucketId = BucketId(0);
/// Stands for the key likewise.
pub(crate) const GRANTED_KEY: String = String::new();

const READS_SETTINGS: &[Action] = &[
    Action::GetBucketPolicy,
    Action::GetBucketPolicyStatus,
    Action::GetBucketPublicAccessBlock,
    Action::GetBucketOwnershipControls,
    Action::GetBucketAcl,
];
const CHANGES_SETTINGS: &[Action] = &[
    Action::PutBucketPolicy,
    Action::DeleteBucketPolicy,
    Action::PutBucketPublicAccessBlock,
    Action::PutBucketOwnershipControls,
    Action::PutBucketAcl,
];

/// Returns the actions that read and change a kind of document.
fn actions_of(kind: DocumentKind) -> (Action, &'static [Action]) {
    use Action::*;
    match kind {
        DocumentKind::Tags => (GetBucketTagging, &[PutBucketTagging]),
        DocumentKind::Cors => (GetBucketCORS, &[PutBucketCORS]),
        DocumentKind::Website => (GetBucketWebsite, &[PutBucketWebsite, DeleteBucketWebsite]),
        DocumentKind::Lifecycle => (GetLifecycleConfiguration, &[PutLifecycleConfiguration]),
        DocumentKind::Logging => (GetBucketLogging, &[PutBucketLogging]),
        DocumentKind::Inventory => (GetInventoryConfiguration, &[PutInventoryConfiguration]),
        DocumentKind::Encryption => (GetEncryptionConfiguration, &[PutEncryptionConfiguration]),
    }
}

/// What bytes are written for.
#[derive(Clone, Copy)]
pub(crate) enum Piece<'a> {
    /// An object, with the id that it has if its bucket needs one.
    Object(Option<VersionId>, StorageClass),
    /// An object whose bytes go into a stripe however few they are.
    Striped(VersionId),
    /// A part of an upload.
    Part(UploadId, u16, StorageClass),
    /// A part that is appended to an object. The parts of a renamed one stand under the key that it was written to.
    Appended { home: Option<&'a str>, upload: UploadId, number: u16, class: StorageClass },
}

impl Piece<'_> {
    fn part(self) -> Option<(UploadId, u16)> {
        match self {
            Piece::Object(..) | Piece::Striped(_) => None,
            Piece::Part(upload, number, _) | Piece::Appended { upload, number, .. } => Some((upload, number)),
        }
    }
}

/// A step of a transaction, with the grant for its key and the one for its source.
pub(crate) struct GrantedStep {
    pub step: Step,
    pub grant: Grant,
    /// To delete the source of a rename; to read that of a copy, if there is one.
    pub source: Option<Grant>,
}

/// What a key has as a version.
#[allow(clippy::large_enum_variant)]
pub(crate) enum Found {
    Object(ObjectView),
    Marker(ObjectRow),
    Nothing,
}

impl Found {
    /// Returns it, unless it is a delete marker.
    pub fn into_object(self) -> Option<ObjectView> {
        if let Found::Object(view) = self { Some(view) } else { None }
    }
}

/// The cluster, for one caller.
#[derive(Clone)]
pub(crate) struct Store {
    client: Client,
    /// Takes the sizes of the objects that are written.
    sizes: Option<prometheus::Histogram>,
}

impl Store {
    /// Hides a client that works and acts for the caller.
    pub fn new(client: Client) -> Self {
        Store { client, sizes: None }
    }

    /// Has the sizes of written objects counted.
    pub fn counting(self, sizes: prometheus::Histogram) -> Self {
        Store { sizes: Some(sizes), ..self }
    }

    /// Returns the calendar that gives the dates of the rows' times.
    pub fn calendar(&self) -> Calendar {
        self.client.calendar()
    }

    /// Draws the id of a new upload. Its first 48 bits are the time, so that a key's uploads are listed oldest first (M8).
    /// Nothing else relies on that clock: the 80 random bits keep ids apart.
    pub fn draw_upload(&self) -> UploadId {
        UploadId((u128::from(self.client.now().millis()) << 80) | (self.client.draw() >> 48))
    }

    /// Draws the id of a new object.
    pub fn draw_version(&self) -> Option<VersionId> {
        self.client.draw_version()
    }

    /// Commits a command for the granted key.
    pub async fn commit(
        &self,
        grant: &Grant,
        mut command: ObjectCommand,
        token: Option<ClientToken>,
    ) -> S3Result<Outcome> {
        let (bucket, key, actions): (_, _, &[Action]) = match &mut command {
            ObjectCommand::PutObject(put) => (&mut put.bucket, &mut put.key, &[Action::PutObject]),
            ObjectCommand::CreateUpload(create) => (&mut create.bucket, &mut create.key, &[Action::PutObject]),
            ObjectCommand::PutPart(put) => (&mut put.bucket, &mut put.key, &[Action::PutObject]),
            ObjectCommand::CompleteUpload(complete) => (&mut complete.bucket, &mut complete.key, &[Action::PutObject]),
            // The initiator of an upload may show its permission to write.
            ObjectCommand::AbortUpload(abort) => {
                (&mut abort.bucket, &mut abort.key, &[Action::AbortMultipartUpload, Action::PutObject])
            }
            ObjectCommand::DeleteObject(delete) => {
                let named = delete.version.is_some();
                // A delete marker takes room and makes none, which a leader can't tell before the commit.
                let marks = !named && grant.bucket().is_some_and(|row| row.rules().versioning.is_some());
                if marks && self.client.is_growth_refused() {
                    return Err(Code::InsufficientStorage.into());
                }
                delete.version = for_cluster(&self.client, delete.version);
                (
                    &mut delete.bucket,
                    &mut delete.key,
                    if named { &[Action::DeleteObjectVersion] } else { &[Action::DeleteObject] },
                )
            }
            ObjectCommand::ChangeObject(ChangeObject { bucket, key, change, .. }) => (bucket, key, changers(change)),
            ObjectCommand::AppendObject(append) => (&mut append.bucket, &mut append.key, &[Action::PutObject]),
            ObjectCommand::ReplaceMetadata(new) => (&mut new.bucket, &mut new.key, &[Action::PutObject]),
            // Each step has its own grants.
            ObjectCommand::Transact(_) => return Err(misused(grant).into()),
            ObjectCommand::SetObjectAcl(set) => {
                set.version_id = for_cluster(&self.client, set.version_id);
                (&mut set.bucket, &mut set.key, &[Action::PutObjectAcl, Action::PutObjectVersionAcl])
            }
        };
        let granted = object_of(grant, actions)?;
        (*bucket, *key) = (granted.0, granted.1.to_owned());
        let group = self.client.group_of(*bucket, key);
        let writes = matches!(command, ObjectCommand::PutObject(_) | ObjectCommand::CompleteUpload(_));
        let outcome =
            self.client.mutate(group, Command::Object(command), token, Instant::now() + COMMIT_WAIT_MAX).await?;
        if let (true, Outcome::Object(row), Some(sizes)) = (writes, &outcome, &self.sizes) {
            sizes.observe(row.size_bytes as f64);
        }
        Ok(outcome)
    }

    /// Commits several steps in the bucket of their grants.
    pub async fn transact(&self, granted: Vec<GrantedStep>, token: Option<ClientToken>) -> S3Result<Outcome> {
        let bucket = granted.first().and_then(|first| first.grant.bucket()).ok_or(Code::InternalError)?.bucket;
        let check = |grant: &Grant, action, key: &str| match object_of(grant, &[action])? {
            granted if granted == (bucket, key) => Ok(()),
            _ => Err(misused(grant)),
        };
        let mut steps = Vec::with_capacity(granted.len());
        for GrantedStep { mut step, grant, source } in granted {
            match &mut step {
                Step::Complete(complete) => {
                    check(&grant, Action::PutObject, &complete.key)?;
                    complete.bucket = bucket;
                }
                Step::Delete(delete) => {
                    check(&grant, Action::DeleteObject, &delete.key)?;
                    delete.bucket = bucket;
                }
                Step::Copy(copy) => {
                    check(&grant, Action::PutObject, &copy.key)?;
                    source.map_or(Ok(()), |read| check(&read, Action::GetObject, &copy.source.key))?;
                }
                Step::Rename(rename) => {
                    check(&grant, Action::PutObject, &rename.key)?;
                    check(&source.ok_or_else(|| misused(&grant))?, Action::DeleteObject, &rename.source.key)?;
                }
            }
            steps.push(step);
        }
        let command = Command::Object(ObjectCommand::Transact(Transaction { bucket, steps }));
        if command.to_wire().len() > TRANSACTION_BYTES_MAX {
            return Err(Code::MaxMessageLengthExceeded.into());
        }
        Ok(self
            .client
            .mutate(self.client.group_of(bucket, ""), command, token, Instant::now() + COMMIT_WAIT_MAX)
            .await?)
    }

    /// Refuses a large write that a quota would refuse now, before its bytes are read. The commit decides again.
    pub async fn check_quotas(&self, grant: &Grant, piece: Piece<'_>, size_bytes: u64) -> S3Result<()> {
        if size_bytes <= UNCHECKED_BYTES_MAX {
            return Ok(());
        }
        let owner = &bucket_of(grant, &[Action::PutObject])?.owner;
        if !self.client.directory().await?.account(owner).is_some_and(|account| account.row.limits.has_quotas()) {
            return Ok(());
        }
        let (bucket, key) = object_of(grant, &[Action::PutObject])?;
        let query = Query::Fit(FitQuery { bucket, key: key.to_owned(), part: piece.part(), size_bytes });
        match Box::pin(ask(&self.client, bucket, key, query)).await? {
            Reply::Outcome(Outcome::Done) => Ok(()),
            Reply::Outcome(Outcome::Refused(refusal)) => Err(refusal.into()),
            other => Err(instead_of("Outcome", &other)),
        }
    }

    /// Returns whether every node can read what is encrypted.
    pub fn can_encrypt(&self) -> bool {
        self.client.can_encrypt()
    }

    /// Refuses a request for encryption while they can't.
    pub fn check_can_encrypt(&self) -> S3Result<()> {
        let text = "Encryption is not available until every node of the cluster has been upgraded.";
        if self.can_encrypt() { Ok(()) } else { Code::NotImplemented.fail(text) }
    }

    /// Refuses a request for replication while some node does not know it.
    pub fn check_can_replicate(&self) -> S3Result<()> {
        let text = "Replication is not available until every node of the cluster has been upgraded.";
        if self.client.can_replicate() { Ok(()) } else { Code::NotImplemented.fail(text) }
    }

    /// Returns whether the cluster's level has a feature.
    pub fn has_feature(&self, feature: Feature) -> bool {
        self.client.map().has(feature)
    }

    /// Reads the name of a storage class that the cluster offers.
    pub fn class(&self, name: &str) -> S3Result<StorageClass> {
        crate::object::class::offered(self.client.map().pools(), name)
    }

    /// Returns whether a bucket for which no senders are named refuses replicas.
    pub fn guards_replicas(&self) -> bool {
        self.client.map().guards_replicas
    }

    /// Returns whether the cluster enforces a security profile.
    pub fn has_profile(&self) -> bool {
        self.client.map().security().profile.is_some()
    }

    /// Returns whether an object is encrypted for which nobody has chosen anything.
    pub fn encrypts_by_default(&self) -> bool {
        self.client.encrypts_by_default()
    }

    /// Returns what the granted bucket has configured about encryption, as new as its row.
    pub async fn encryption(&self, grant: &Grant) -> S3Result<Option<Arc<BucketEncryption>>> {
        Ok(self.client.cached_document(bucket_of(grant, &[Action::PutObject])?, DocumentKind::Encryption).await?)
    }

    /// The same for those who configure it, whose grants have a row that was read for this request.
    pub async fn encryption_now(&self, grant: &Grant) -> S3Result<Option<BucketEncryption>> {
        let bucket = bucket_of(grant, &[Action::GetEncryptionConfiguration, Action::PutEncryptionConfiguration])?;
        Ok(self.client.cached_document(bucket, DocumentKind::Encryption).await?.map(Arc::unwrap_or_clone))
    }

    /// Draws the DEK of a new object at the granted key. There is always one if a protection is named.
    pub async fn new_key(&self, grant: &Grant, protection: Option<&Protection>) -> S3Result<Option<DataKey>> {
        let bucket = bucket_of(grant, &[Action::PutObject])?.bucket;
        let Some(protection) = protection else { return self.client.default_key(bucket).await.map_err(key_failure) };
        self.check_can_encrypt()?;
        self.client.new_key(bucket, protection).await.map(Some).map_err(key_failure)
    }

    /// Opens the envelope of the granted object. If that links to another bucket's, it is under that bucket's KEK.
    pub async fn key_of(
        &self,
        grant: &Grant,
        view: &ObjectView,
        customer: Option<&Customer>,
    ) -> S3Result<Option<DataKey>> {
        let (bucket, customer) = (grant.bucket().ok_or_else(|| misused(grant))?.bucket, customer.map(|it| &it.key));
        self.client.key_of(bucket, view, customer).await.map_err(key_failure)
    }

    /// Opens the envelope of an upload to the granted key.
    pub async fn open_key(
        &self,
        grant: &Grant,
        envelope: Option<&Envelope>,
        customer: Option<&Customer>,
    ) -> S3Result<Option<DataKey>> {
        let Some(envelope) = envelope else { return Ok(None) };
        let (bucket, customer) = (grant.bucket().ok_or_else(|| misused(grant))?.bucket, customer.map(|it| &it.key));
        self.client.open_key(bucket, envelope, customer).await.map(Some).map_err(key_failure)
    }

    /// Returns an envelope of SSE-KMS with the DEK of the granted object.
    pub async fn rewrap(&self, grant: &Grant, envelope: &Envelope, kms: KmsChoice) -> S3Result<Envelope> {
        let scope = KekScope::Bucket(bucket_of(grant, &[Action::UpdateObjectEncryption])?.bucket);
        // The commit moves it on to a newer version of the KEK if a rotation demands that.
        let kek = self.client.kek(scope, Some(envelope.kek)).await.map_err(key_failure)?;
        Ok(kek.rewrap(&kek, envelope, Some(Box::new(kms)))?)
    }

    /// Reads the object that an upload to the granted key has become, if it is still there.
    pub async fn completed(&self, grant: &Grant, upload: UploadId) -> S3Result<Option<ObjectView>> {
        let (_, key) = object_of(grant, &[Action::PutObject])?;
        read_completed(&self.client, bucket_of(grant, &[Action::PutObject])?, key, upload).await
    }

    /// Starts to write the bytes of the granted key, or of a part of an upload to it.
    pub async fn write(
        &self,
        grant: &Grant,
        piece: Piece<'_>,
        size_bytes: u64,
        data_key: Option<DataKey>,
    ) -> S3Result<ObjectWriter> {
        let compresses = self.compresses(grant, size_bytes).await?;
        let (bucket, key) = object_of(grant, &[Action::PutObject])?;
        let (upload, part) = piece.part().unzip();
        let key = if let Piece::Appended { home: Some(home), .. } = piece { home } else { key };
        let (version, class) = match piece {
            Piece::Object(version, class) => (version, class),
            Piece::Striped(version) => (Some(version), StorageClass::Standard),
            Piece::Part(_, _, class) | Piece::Appended { class, .. } => (None, class),
        };
        let owner = Owner { bucket, key: key.to_owned(), upload, part, ordinal: 0, offset: 0, version };
        let mut writer = self.client.write(owner, Some(size_bytes), Storing { key: data_key, compresses });
        writer.store_as(class);
        if matches!(piece, Piece::Striped(_)) {
            writer.keep_out_of_row();
        }
        Ok(writer)
    }

    async fn compresses(&self, grant: &Grant, size_bytes: u64) -> S3Result<bool> {
        let tags = self.client.cached_document::<Tags>(bucket_of(grant, &[Action::PutObject])?, DocumentKind::Tags);
        Ok(size_bytes > INLINE_BYTES_MAX as u64
            && self.client.can_encrypt()
            && tags.await?.is_some_and(|tags| crate::object::tags::asks_for_compression(&tags)))
    }

    /// Returns whether a body has stripes of its own, with the pool, erasure code and compression that a write of the granted
    /// key in this class would choose now.
    pub async fn stores_alike(
        &self,
        grant: &Grant,
        class: StorageClass,
        body: &ObjectBody,
        size_bytes: u64,
    ) -> S3Result<bool> {
        let compresses = self.compresses(grant, size_bytes).await?;
        let (map, stripes) = (self.client.map(), body.body.stripes());
        let mapping = map.pools().mapping_or_standard(class);
        let stored_bytes: u64 = stripes.iter().map(StripeRef::object_bytes).sum();
        let pool =
            mapping.small.filter(|small| stored_bytes <= small.bytes_max).map_or(mapping.pool, |small| small.pool);
        let code = map.striping(pool).code;
        Ok(map.pool_of(stripes) == Some(pool)
            && stripes.iter().all(|stripe| stripe.code == code && stripe.pack_offset.is_none())
            && compresses == body.compression.is_some())
    }

    /// Reads the row of the granted key's current object, and with `body` where its bytes are.
    pub async fn current(&self, grant: &Grant, body: bool) -> S3Result<Option<ObjectView>> {
        let (bucket, key) = object_of(grant, &[Action::GetObject])?;
        Ok(read_row(&self.client, bucket, key, None, body).await?.into_object())
    }

    /// Lists the newest versions and delete markers of the granted key, for a table's pointer. The caller must not pass them on.
    pub async fn history(&self, grant: &Grant, limit: u32) -> S3Result<Vec<ObjectRow>> {
        let (bucket, key) = object_of(grant, &[Action::GetObject])?;
        if grant.bucket().is_some_and(|row| row.rules().is_snapshot()) {
            return Ok(Vec::new());
        }
        let query = VersionsQuery {
            bucket,
            prefix: key.into(),
            delimiter: None,
            after: None,
            after_version: None,
            after_modified: None,
            limit,
        };
        let page = self.client.versions(query).await.map_err(listing_failure)?;
        Ok(page.entries.into_iter().filter(|entry| entry.key == key).map(|entry| entry.row).collect())
    }

    /// Reads where the bytes of a version from [`Store::history`] are.
    pub async fn version(&self, grant: &Grant, version: VersionId) -> S3Result<Option<ObjectView>> {
        let (bucket, key) = object_of(grant, &[Action::GetObject])?;
        Ok(read_row(&self.client, bucket, key, Some(version), true).await?.into_object())
    }

    /// Starts to read the granted object.
    pub fn open(
        &self,
        grant: &Grant,
        view: &ObjectView,
        bytes: Range<u64>,
        data_key: Option<DataKey>,
    ) -> Result<ObjectReader, Failure> {
        let (bucket, key) = object_of(grant, &[Action::GetObject, Action::GetObjectVersion])?;
        Ok(self.client.open(bucket, key, view, bytes, data_key).cached())
    }

    /// Reads an open upload to the granted key.
    pub async fn upload(&self, grant: &Grant, upload: UploadId) -> S3Result<UploadRow> {
        let (bucket, key) = object_of(grant, &[Action::PutObject, Action::ListMultipartUploadParts])?;
        let query = Query::Upload(UploadQuery { bucket, key: key.to_owned(), upload });
        match ask(&self.client, bucket, key, query).await? {
            Reply::Upload(row) => Ok(row),
            other => Err(instead_of("Upload", &other)),
        }
    }

    /// Reads a page of the parts of an upload to the granted key.
    pub async fn parts(&self, grant: &Grant, upload: UploadId, from: u16, limit: u32) -> S3Result<PartsPage> {
        let (bucket, key) = object_of(grant, &[Action::PutObject, Action::ListMultipartUploadParts])?;
        let query = Query::Parts(PartsQuery { bucket, key: key.to_owned(), upload, from, limit });
        match ask(&self.client, bucket, key, query).await? {
            Reply::Parts(page) => Ok(page),
            other => Err(instead_of("Parts", &other)),
        }
    }

    /// Lists keys of the granted bucket.
    pub async fn list(&self, grant: &Grant, query: ListQuery) -> S3Result<ListPage> {
        let row = bucket_of(grant, &[Action::ListBucket])?;
        let query = ListQuery { bucket: row.bucket, ..query };
        match row.rules().is_snapshot() {
            true => Box::pin(self.client.list_snapshot(query)).await,
            false => self.client.list(query).await,
        }
        .map_err(listing_failure)
    }

    /// Lists versions in the granted bucket.
    pub async fn versions(&self, grant: &Grant, query: VersionsQuery) -> S3Result<VersionsPage> {
        let row = bucket_of(grant, &[Action::ListBucketVersions])?;
        let query = VersionsQuery { bucket: row.bucket, ..query };
        match row.rules().is_snapshot() {
            true => Box::pin(self.client.snapshot_versions(query)).await,
            false => self.client.versions(query).await,
        }
        .map_err(listing_failure)
    }

    /// Returns [`Client::erased_but_kept`] for the granted bucket.
    pub async fn erased_but_kept(&self, grant: &Grant, prefix: &str) -> S3Result<Vec<(Selector, HybridTime)>> {
        let bucket = bucket_of(grant, &[Action::ListBucketVersions])?.bucket;
        if !self.has_feature(Feature::CountedErasures) {
            return Ok(Vec::new());
        }
        Ok(Box::pin(self.client.erased_but_kept(bucket, prefix)).await?)
    }

    /// Lists the first versions and folders that are directly in the folder of a key that may be written. The caller must not pass
    /// the names on.
    pub async fn peek_into_folder(&self, grant: &Grant, folder: &str) -> S3Result<VersionsPage> {
        const ENTRIES_MAX: u32 = 8;
        let (bucket, key) = object_of(grant, &[Action::PutObject])?;
        assert!(key.starts_with(folder), "the grant is for another folder");
        let query = VersionsQuery {
            bucket,
            prefix: folder.into(),
            delimiter: Some("/".into()),
            after: None,
            after_version: None,
            after_modified: None,
            limit: ENTRIES_MAX,
        };
        self.client.versions(query).await.map_err(listing_failure)
    }

    /// Lists open uploads of the granted bucket.
    pub async fn uploads(&self, grant: &Grant, query: UploadsQuery) -> S3Result<UploadsPage> {
        let bucket = bucket_of(grant, &[Action::ListBucketMultipartUploads])?.bucket;
        self.client.uploads(UploadsQuery { bucket, ..query }).await.map_err(listing_failure)
    }

    /// Lists buckets.
    pub async fn buckets(&self, grant: &Grant, query: BucketsQuery) -> S3Result<BucketsPage> {
        if grant.action() != Action::ListAllMyBuckets {
            return Err(misused(grant).into());
        }
        Ok(self.client.buckets(query).await?)
    }

    /// Creates the granted bucket. Settings that are the default are not stored.
    pub async fn create_bucket(
        &self,
        grant: &Grant,
        owner: &str,
        location: Option<String>,
        settings: BucketAccess,
        changes: Vec<BucketChange>,
    ) -> S3Result<Outcome> {
        let name =
            grant.new_bucket().filter(|_| grant.action() == Action::CreateBucket).ok_or_else(|| misused(grant))?;
        let settings = Some(settings).filter(|settings| *settings != BucketAccess::private(settings.bucket));
        Ok(self.client.create_bucket(name, owner, location, settings, changes).await?)
    }

    /// Deletes the granted bucket by its id: what was authorised is deleted, not what has the name by then.
    pub async fn delete_bucket(&self, grant: &Grant) -> S3Result<Outcome> {
        let bucket = bucket_of(grant, &[Action::DeleteBucket])?;
        Ok(self.client.delete_bucket(&bucket.name, bucket.bucket).await?)
    }

    /// Changes the configuration of the granted bucket.
    pub async fn configure(&self, grant: &Grant, change: BucketChange) -> S3Result<()> {
        let actions: &[Action] = match &change {
            BucketChange::Versioning(_) => &[Action::PutBucketVersioning],
            BucketChange::Lock(_) => &[Action::PutBucketObjectLockConfiguration],
            BucketChange::Atomic | BucketChange::Origin(_) => &[],
            BucketChange::Notifications(_) => &[Action::PutBucketNotification],
            BucketChange::Replication(_) => &[Action::PutReplicationConfiguration],
            BucketChange::PutDocument(document) => actions_of(document.name.kind).1,
            BucketChange::DeleteDocument(name) => actions_of(name.kind).1,
        };
        match self.client.configure_bucket(bucket_of(grant, actions)?, change).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(()),
        }
    }

    /// Reads the tags of the granted bucket for S3 Control, with the revision of its configuration.
    pub async fn bucket_tags(&self, grant: &Grant) -> S3Result<(Tags, u64)> {
        let bucket = bucket_of(grant, &[Action::ListTagsForResource, Action::TagResource, Action::UntagResource])?;
        let from = DocumentName { kind: DocumentKind::Tags, id: String::new() };
        let query = DocumentsQuery { bucket: bucket.bucket, from, limit: 1 };
        let page = self.client.documents(query).await.map_err(listing_failure)?;
        let tags = page.documents.first().map(|document| Tags::decode(&document.content)).transpose();
        let tags = tags.map_err(|error| S3Error::from(Code::InternalError).because(error))?;
        Ok((tags.unwrap_or_default(), page.revision))
    }

    /// Commits the tags that were made from those of a revision. Returns false if the bucket has changed since.
    pub async fn change_bucket_tags(&self, grant: &Grant, change: BucketChange, revision: u64) -> S3Result<bool> {
        let bucket = bucket_of(grant, &[Action::TagResource, Action::UntagResource])?;
        if !self.has_feature(Feature::NamedSenders) {
            return Code::NotImplemented.fail("This needs feature level 11: the cluster's upgrade is not finalized.");
        }
        match self.client.configure_bucket_at(bucket, change, Some(revision)).await? {
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::PreconditionFailed => Ok(false),
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(true),
        }
    }

    /// Reads the rules of the granted bucket. Every later write follows them, also if their change was interrupted.
    pub async fn rules(&self, grant: &Grant) -> S3Result<BucketRules> {
        let granted = grant.bucket().ok_or_else(|| misused(grant))?;
        let row = self.client.bucket_now(&granted.name).await?.filter(|row| row.bucket == granted.bucket);
        let row = row.ok_or(Code::NoSuchBucket)?;
        if row.unsettled {
            self.client.resume_bucket(BucketRow::clone(&row)).await?;
        }
        Ok(row.rules().clone())
    }

    /// Returns [`Client::lost_entry`] for a replica under the granted key.
    pub async fn lost_entry(&self, grant: &Grant, version: VersionId) -> S3Result<Option<PackEntry>> {
        let (bucket, key) = object_of(grant, &[Action::ReplicateObject])?;
        if !self.has_feature(Feature::Packs) {
            return Ok(None);
        }
        Ok(Box::pin(self.client.lost_entry(bucket, key, version)).await?)
    }

    /// Queues a test event of the granted bucket for a target.
    pub async fn test_target(&self, grant: &Grant, target: &str) -> S3Result<()> {
        let bucket = bucket_of(grant, &[Action::PutBucketNotification])?;
        let queue = QueueName { target: target.to_owned(), account: bucket.owner.clone() };
        let (group, test) = (self.client.group_of(bucket.bucket, ""), QueueChange::Test(bucket.name.clone()));
        self.client.change_queue(group, &queue, test, Instant::now() + COMMIT_WAIT_MAX).await??;
        Ok(())
    }

    /// Reads a document of the granted bucket, with every change that any gateway has acknowledged.
    pub async fn document<T: Wire>(&self, grant: &Grant, kind: DocumentKind, id: &str) -> S3Result<Option<T>> {
        let page = self.documents(grant, kind, id, 1).await?;
        let found = page.documents.first().filter(|document| document.name.id == id);
        let content = found.map(|document| T::decode(&document.content)).transpose();
        content.map_err(|error| S3Error::from(Code::InternalError).because(format!("{kind:?} can't be read: {error}")))
    }

    /// Returns the lifecycle rules of the granted bucket. Whoever may use a key may know when it expires.
    pub async fn lifecycle(&self, grant: &Grant) -> S3Result<Option<Arc<Lifecycle>>> {
        Ok(self.client.cached_document(grant.bucket().ok_or_else(|| misused(grant))?, DocumentKind::Lifecycle).await?)
    }

    /// Reads a page of the granted bucket's documents of a kind, from an id on.
    pub async fn documents(
        &self,
        grant: &Grant,
        kind: DocumentKind,
        from: &str,
        limit: u32,
    ) -> S3Result<DocumentsPage> {
        let (bucket, id) = (bucket_of(grant, &[actions_of(kind).0])?.bucket, from.to_owned());
        let query = DocumentsQuery { bucket, from: DocumentName { kind, id }, limit };
        self.client.documents(query).await.map_err(listing_failure)
    }

    /// Reads who may use the granted bucket, with every change that any gateway has acknowledged.
    pub async fn settings(&self, grant: &Grant) -> S3Result<BucketAccess> {
        let bucket = bucket_of(grant, READS_SETTINGS)?;
        Ok(settings_of(&*self.client.directory_now().await?, bucket).clone())
    }

    /// Changes who may use the granted bucket. `change` sees the state that the commit replaces.
    pub async fn change_settings(
        &self,
        grant: &Grant,
        change: impl Fn(&Directory, &mut BucketAccess) -> S3Result<()> + Send + Sync,
    ) -> S3Result<()> {
        let bucket = bucket_of(grant, CHANGES_SETTINGS)?;
        let decide = |directory: &Directory| {
            let old = BucketAccess { bucket: bucket.bucket, ..settings_of(directory, bucket).clone() };
            let mut new = old.clone();
            change(directory, &mut new)?;
            let edits = match new {
                new if new == old => Vec::new(),
                new if new == BucketAccess::private(bucket.bucket) => {
                    vec![Edit::Remove((EntityKind::Bucket, bucket.bucket.0.to_string()))]
                }
                new => vec![Edit::Put(Entity::Bucket(new))],
            };
            Ok((edits, ()))
        };
        self.client.change_directory(&bucket.owner, decide).await
    }
}

/// Returns who may use a bucket.
pub(crate) fn settings_of<'a>(directory: &'a Directory, bucket: &BucketRow) -> &'a BucketAccess {
    static PRIVATE: BucketAccess = BucketAccess::private(GRANTED_BUCKET);
    directory.bucket(&bucket.owner, bucket.bucket).map_or(&PRIVATE, |entry| &entry.row)
}

/// Reads an object's row, and with `body` where its bytes are. The row is an input of authorisation, so this takes a
/// client, which operations don't have.
pub(crate) async fn read_row(
    client: &Client,
    bucket: BucketId,
    key: &str,
    version: Option<VersionId>,
    body: bool,
) -> S3Result<Found> {
    let version = for_cluster(client, version);
    match ask(client, bucket, key, Query::Object(ObjectQuery { bucket, key: key.to_owned(), body, version })).await? {
        Reply::Object(view) => Ok(Found::Object(view)),
        Reply::Marker(row) => Ok(Found::Marker(row)),
        Reply::Absent(RefusalKind::NoSuchKey | RefusalKind::NoSuchVersion) => Ok(Found::Nothing),
        other => Err(instead_of("Object", &other)),
    }
}

async fn read_completed(
    client: &Client,
    bucket: &BucketRow,
    key: &str,
    upload: UploadId,
) -> S3Result<Option<ObjectView>> {
    let own = bucket.rules().versioning.map(|_| Some(VersionId(upload.0)));
    for version in own.into_iter().chain([None]) {
        let view = read_row(client, bucket.bucket, key, version, true).await?.into_object();
        if view.as_ref().is_some_and(|view| view.row.upload == Some(upload)) {
            return Ok(view);
        }
    }
    Ok(None)
}

/// Reads the envelope of an upload, open or completed. It is an input of authorisation, as a row is.
pub(crate) async fn read_upload_envelope(
    client: &Client,
    bucket: &BucketRow,
    key: &str,
    upload: UploadId,
) -> S3Result<Option<Box<Envelope>>> {
    let query = Query::Upload(UploadQuery { bucket: bucket.bucket, key: key.to_owned(), upload });
    match ask(client, bucket.bucket, key, query).await? {
        Reply::Upload(row) => Ok(row.envelope),
        Reply::Absent(RefusalKind::NoSuchUpload) => {
            Ok(read_completed(client, bucket, key, upload).await?.and_then(|view| view.body?.envelope))
        }
        other => Err(instead_of("Upload", &other)),
    }
}

/// Leaves the name `null` out while voters may not know versions: until then it is the current object's.
fn for_cluster(client: &Client, version: Option<VersionId>) -> Option<VersionId> {
    version.filter(|id| *id != VersionId::NULL || client.map().has(Feature::Versions))
}

/// Returns the actions that allow a change of an object.
fn changers(change: &ObjectChange) -> &'static [Action] {
    use Action::*;
    match change {
        ObjectChange::Tags(_) => {
            &[PutObjectTagging, PutObjectVersionTagging, DeleteObjectTagging, DeleteObjectVersionTagging]
        }
        ObjectChange::Retention(_) => &[PutObjectRetention],
        ObjectChange::LegalHold(_) => &[PutObjectLegalHold],
        ObjectChange::Envelope(_) => &[UpdateObjectEncryption],
        ObjectChange::Replica(_) => &[ReplicateObject],
    }
}

fn ask<'a>(
    client: &'a Client,
    bucket: BucketId,
    key: &str,
    query: Query,
) -> impl Future<Output = Result<Reply, Failure>> + use<'a> {
    client.query(client.group_of(bucket, key), query, Instant::now() + COMMIT_WAIT_MAX)
}

fn instead_of(wanted: &str, reply: &Reply) -> S3Error {
    match reply {
        Reply::Absent(kind) => (*kind).into(),
        _ => Failure::new(FailureKind::Internal, format!("unexpected answer: {wanted}")).into(),
    }
}

fn key_failure(failure: Failure) -> S3Error {
    match failure.kind {
        FailureKind::NotFound => Code::NoSuchBucket.into(),
        FailureKind::Denied if failure.text == plinth_client::KEK_DESTROYED => RefusalKind::NoSuchKek.into(),
        _ => failure.into(),
    }
}

fn listing_failure(failure: Failure) -> S3Error {
    match failure.kind {
        FailureKind::NotFound if failure.text == plinth_client::BUCKET_NOT_READY => RefusalKind::BucketNotReady.into(),
        FailureKind::NotFound => Code::NoSuchBucket.into(),
        _ => failure.into(),
    }
}

fn bucket_of<'a>(grant: &'a Grant, actions: &[Action]) -> Result<&'a BucketRow, Failure> {
    match grant.bucket() {
        Some(bucket) if actions.contains(&grant.action()) => Ok(bucket),
        _ => Err(misused(grant)),
    }
}

fn object_of<'a>(grant: &'a Grant, actions: &[Action]) -> Result<(BucketId, &'a str), Failure> {
    Ok((bucket_of(grant, actions)?.bucket, grant.key().ok_or_else(|| misused(grant))?))
}

fn misused(grant: &Grant) -> Failure {
    Failure::new(FailureKind::Internal, format!("a grant of {:?} was shown for something else", grant.action()))
}
