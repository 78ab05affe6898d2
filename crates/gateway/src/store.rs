//! The cluster as operations see it: every call takes a [`Grant`], and bucket and key come from there.
//!
//! A call also checks that the grant is for an action that allows it, so a permission to list can't delete.

use plinth_client::{Client, ObjectReader, ObjectWriter};
use plinth_iam::Grant;
use plinth_iam::directory::Directory;
use plinth_iam::policy::Action;
use plinth_protocol::iam::{BucketAccess, Edit, Entity, EntityKind};
use plinth_protocol::meta::{
    BucketsPage, BucketsQuery, ClientToken, Command, ListPage, ListQuery, ObjectCommand, ObjectQuery, ObjectView,
    Outcome, PartsPage, PartsQuery, Query, RefusalKind, Reply, UploadQuery, UploadsPage, UploadsQuery,
};
use plinth_protocol::object::{BucketRow, UploadRow};
use plinth_protocol::quota::FitQuery;
use plinth_protocol::stripe::Owner;
use plinth_protocol::{BucketId, Failure, FailureKind, UploadId};
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

use crate::error::{Code, S3Error, S3Result};

/// How long a commit may take before the answer is 503.
pub const COMMIT_WAIT_MAX: Duration = Duration::from_secs(30);
/// Only the commit checks writes up to this size against quotas: asking before would cost more than it saves.
const UNCHECKED_BYTES_MAX: u64 = 256 << 10;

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

/// The cluster, for one caller.
#[derive(Clone)]
pub(crate) struct Store {
    client: Client,
}

impl Store {
    /// Hides a client that works and acts for the caller.
    pub fn new(client: Client) -> Self {
        Store { client }
    }

    /// Draws the id of a new upload.
    pub fn draw_upload(&self) -> UploadId {
        UploadId(self.client.draw())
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
                (&mut delete.bucket, &mut delete.key, &[Action::DeleteObject, Action::DeleteObjectVersion])
            }
            ObjectCommand::SetObjectAcl(set) => {
                (&mut set.bucket, &mut set.key, &[Action::PutObjectAcl, Action::PutObjectVersionAcl])
            }
        };
        let granted = object_of(grant, actions)?;
        (*bucket, *key) = (granted.0, granted.1.to_owned());
        let group = self.client.group_of(*bucket, key);
        Ok(self.client.mutate(group, Command::Object(command), token, Instant::now() + COMMIT_WAIT_MAX).await?)
    }

    /// Refuses a large write that a quota would refuse now, before its bytes are read. The commit decides again.
    pub async fn check_quotas(&self, grant: &Grant, part: Option<(UploadId, u16)>, size_bytes: u64) -> S3Result<()> {
        if size_bytes <= UNCHECKED_BYTES_MAX {
            return Ok(());
        }
        let owner = &bucket_of(grant, &[Action::PutObject])?.owner;
        if !self.client.directory().await?.account(owner).is_some_and(|account| account.row.limits.has_quotas()) {
            return Ok(());
        }
        let (bucket, key) = object_of(grant, &[Action::PutObject])?;
        let query = Query::Fit(FitQuery { bucket, key: key.to_owned(), part, size_bytes });
        match Box::pin(ask(&self.client, bucket, key, query)).await? {
            Reply::Outcome(Outcome::Done) => Ok(()),
            Reply::Outcome(Outcome::Refused(refusal)) => Err(refusal.into()),
            other => Err(instead_of("Outcome", &other)),
        }
    }

    /// Starts to write the bytes of the granted key, or of a part of an upload to it.
    pub fn write(&self, grant: &Grant, part: Option<(UploadId, u16)>, size_bytes: u64) -> S3Result<ObjectWriter> {
        let (bucket, key) = object_of(grant, &[Action::PutObject])?;
        let (upload, part) = part.unzip();
        Ok(self
            .client
            .write(Owner { bucket, key: key.to_owned(), upload, part, ordinal: 0, offset: 0 }, Some(size_bytes)))
    }

    /// Starts to read the granted object.
    pub fn open(&self, grant: &Grant, view: &ObjectView, bytes: Range<u64>) -> Result<ObjectReader, Failure> {
        let (bucket, key) = object_of(grant, &[Action::GetObject, Action::GetObjectVersion])?;
        Ok(self.client.open(bucket, key, view, bytes))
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
        let bucket = bucket_of(grant, &[Action::ListBucket])?.bucket;
        self.client.list(ListQuery { bucket, ..query }).await.map_err(listing_failure)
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
    ) -> S3Result<Outcome> {
        let name =
            grant.new_bucket().filter(|_| grant.action() == Action::CreateBucket).ok_or_else(|| misused(grant))?;
        let settings = Some(settings).filter(|settings| *settings != BucketAccess::private(settings.bucket));
        Ok(self.client.create_bucket(name, owner, location, settings).await?)
    }

    /// Deletes the granted bucket by its id: what was authorised is deleted, not what has the name by then.
    pub async fn delete_bucket(&self, grant: &Grant) -> S3Result<Outcome> {
        let bucket = bucket_of(grant, &[Action::DeleteBucket])?;
        Ok(self.client.delete_bucket(&bucket.name, bucket.bucket).await?)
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
pub(crate) async fn read_row(client: &Client, bucket: BucketId, key: &str, body: bool) -> S3Result<Option<ObjectView>> {
    match ask(client, bucket, key, Query::Object(ObjectQuery { bucket, key: key.to_owned(), body })).await? {
        Reply::Object(view) => Ok(Some(view)),
        Reply::Absent(RefusalKind::NoSuchKey) => Ok(None),
        other => Err(instead_of("Object", &other)),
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

fn listing_failure(failure: Failure) -> S3Error {
    match failure.kind {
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
