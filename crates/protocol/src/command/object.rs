//! Commands for objects and multipart uploads: one shard decides each, in one commit.

use crate::iam::Acl;
use crate::ids::{BucketId, HybridTime, RequestId, StripeId, UploadId, VersionId};
use crate::keys::encryption::Envelope;
use crate::object::class::StorageClass;
use crate::object::lock::{LegalHold, ObjectLock, Retention};
use crate::object::{
    Body, Checksum, ChecksumAlgorithm, ChecksumKind, Compression, Etag, ObjectBody, PartRow, StoredHeaders, Tags,
};
use crate::replication::{Replica, ReplicaState};
use crate::{choice, numbered, record};
use bytes::Bytes;

choice! {
    /// A change of one key, or of several in an atomic bucket.
    pub enum ObjectCommand {
        1 => PutObject(PutObject),
        2 => DeleteObject(DeleteObject),
        3 => CreateUpload(CreateUpload),
        4 => PutPart(PutPart),
        5 => CompleteUpload(CompleteUpload),
        6 => AbortUpload(AbortUpload),
        205 => SetObjectAcl(SetObjectAcl),
        240 => ChangeObject(ChangeObject),
        241 => AppendObject(Box<AppendObject>),
        242 => Transact(Transaction),
        243 => ReplaceMetadata(ReplaceMetadata),
    }
}

numbered! {
    /// The state of an object that a conditional write or delete requires. It is checked at commit.
    pub enum ExpectationKind {
        /// The key must not exist (`If-None-Match: *`).
        Absent = 1,
        /// The key must exist (`If-Match: *`).
        Present = 2,
        /// The key must exist with this ETag (`If-Match`).
        Matches = 3,
    }
}

record! {
    /// A condition of a mutation.
    pub struct Expectation {
        1 => kind: ExpectationKind,
        /// The ETag text without quotes, for `Matches`.
        2 => etag: Option<String>,
    }
}

record! {
    /// Publishes an object whose bytes are durable.
    pub struct PutObject {
        1 => bucket: BucketId,
        2 => key: String,
        3 => size_bytes: u64,
        4 => etag: Etag,
        5 => checksum: Option<Checksum>,
        6 => body: ObjectBody,
        7 => expectation: Option<Expectation>,
        50 => acl: Option<Box<Acl>>,
        /// The version id in the object's fragments. Required in an atomic bucket and with versioning enabled;
        /// otherwise ignored.
        70 => version: Option<VersionId>,
        72 => tags: Tags,
        /// Refused as `LockNotEnabled` or `RetentionOver`. Without a retention it gets the bucket's default.
        73 => lock: Option<Box<ObjectLock>>,
        /// The S3 operation, if it is not PutObject.
        74 -> via: Option<WriteKind>,
        /// Makes the write a replica. Refused as `StaleGeneration`, `SourceInFuture` or `VersionDeleted`.
        130 => replica: Option<Box<Replica>>,
        150 => class: StorageClass,
    }
}

record! {
    /// Copies an object onto itself without moving its data: it keeps its stripes, DEK, ETag and checksum, and gets a new
    /// time. The outcome is its new row.
    ///
    /// Refused as `SourceChanged` unless the bucket has no versioning, and the object is still the one that the gateway
    /// has judged by `request`, `stripe` and `envelope`. The gateway then copies the bytes.
    pub struct ReplaceMetadata {
        1 => bucket: BucketId,
        2 => key: String,
        /// The request that made the object.
        3 => request: RequestId,
        /// Its first stripe. A repack, a transition and a new DEK replace all stripes at once.
        4 => stripe: StripeId,
        /// Its envelope, which is only compared.
        5 => envelope: Option<Box<Envelope>>,
        6 => expectation: Option<Expectation>,
        7 => headers: StoredHeaders,
        8 => acl: Option<Box<Acl>>,
        9 => tags: Tags,
        10 => class: StorageClass,
    }
}

numbered! {
    /// Operations that publish an object as PutObject does.
    pub enum WriteKind {
        Copy = 1,
        Post = 2,
        /// The catalog writes a document that only removes snapshots or names. No quota refuses it, since it leads to free space.
        CatalogCleanup = 3,
    }
}

record! {
    /// Deletes a version, or the object. In a bucket with versions that makes a delete marker.
    ///
    /// The outcome is `Removed` if the bucket has versioning or a version is named, else `Deleted`.
    pub struct DeleteObject {
        1 => bucket: BucketId,
        2 => key: String,
        /// Checked against the named version, or else against the current one.
        3 => expectation: Option<Expectation>,
        70 => version: Option<VersionId>,
        /// The caller may bypass governance retention, and has asked to.
        73 => bypass: bool,
        /// Makes the replica of a delete marker, and destroys nothing.
        130 => replica: Option<Box<Replica>>,
    }
}

record! {
    /// Opens a multipart upload under an id that the gateway drew.
    pub struct CreateUpload {
        1 => bucket: BucketId,
        2 => key: String,
        3 => upload: UploadId,
        4 => headers: StoredHeaders,
        5 => algorithm: Option<ChecksumAlgorithm>,
        6 => kind: Option<ChecksumKind>,
        50 => acl: Option<Box<Acl>>,
        51 => initiator: Option<String>,
        72 => tags: Tags,
        73 => lock: Option<Box<ObjectLock>>,
        100 => envelope: Option<Box<Envelope>>,
        /// Makes the upload a replica, whose version id is the upload id. If that upload is already open, it continues.
        130 => replica: Option<Box<Replica>>,
        150 => class: StorageClass,
    }
}

record! {
    /// Adds or replaces a part whose bytes are durable.
    pub struct PutPart {
        1 => bucket: BucketId,
        2 => key: String,
        3 => upload: UploadId,
        4 => number: u16,
        5 => part: PartRow,
    }
}

record! {
    /// Publishes an upload as an object. The gateway passes the client's list of parts. The shard checks their
    /// existence, ETags, sizes and order, and computes the ETag and checksum itself.
    pub struct CompleteUpload {
        1 => bucket: BucketId,
        2 => key: String,
        3 => upload: UploadId,
        4 => parts: Vec<CompletePart>,
        5 => expectation: Option<Expectation>,
        /// `x-amz-mp-object-size`, where given.
        6 => size_bytes: Option<u64>,
        /// The object's checksum as the client states it. If the upload hides digests: as the gateway has computed and
        /// sealed it, and the parts are listed without theirs.
        7 => checksum: Option<Checksum>,
    }
}

record! {
    /// One part as CompleteMultipartUpload lists it.
    pub struct CompletePart {
        1 => number: u16,
        /// The ETag text without quotes.
        2 => etag: String,
        3 => checksum: Option<Bytes>,
    }
}

record! {
    /// Drops an upload and its parts.
    pub struct AbortUpload {
        1 => bucket: BucketId,
        2 => key: String,
        3 => upload: UploadId,
    }
}

record! {
    /// Replaces an object's ACL. Refused as `PreconditionFailed` unless the object and its ACL are still those by which
    /// the change was authorised.
    pub struct SetObjectAcl {
        1 => bucket: BucketId,
        2 => key: String,
        /// The request that made the object.
        3 => version: RequestId,
        4 => old: Option<Box<Acl>>,
        5 => new: Option<Box<Acl>>,
        /// Absent: the current version.
        70 => version_id: Option<VersionId>,
    }
}

record! {
    /// Changes the tags or the lock of a version. The outcome is its new row, or the refusal `NoSuchKey`, `NoSuchVersion`
    /// or `DeleteMarker`.
    pub struct ChangeObject {
        1 => bucket: BucketId,
        2 => key: String,
        /// Absent: the current version.
        3 => version: Option<VersionId>,
        /// The request that made the object, if its row has decided the authorisation. Refused as `PreconditionFailed` if
        /// another one has.
        4 => request: Option<RequestId>,
        5 => change: ObjectChange,
    }
}

choice! {
    /// The mutable attributes of a version. A change of the lock is refused as `LockNotEnabled` in a bucket without
    /// object lock.
    pub enum ObjectChange {
        1 => Tags(Tags),
        2 => Retention(RetentionChange),
        3 => LegalHold(LegalHold),
        /// The same DEK in a new envelope. Refused as `PreconditionFailed` if the version has another DEK or none, and
        /// as `ObjectLocked` while a lock protects it.
        100 => Envelope(Box<Envelope>),
        /// A change that another location has made to the version which the replica names.
        130 => Replica(Box<ReplicaState>),
    }
}

record! {
    /// A new retention. Refused as `ObjectLocked` if it would shorten one that holds or change its mode, and as
    /// `RetentionOver` if it has ended already.
    pub struct RetentionChange {
        /// Absent: none.
        1 => retention: Option<Retention>,
        /// The caller may bypass governance retention, and has asked to.
        2 => bypass: bool,
    }
}

record! {
    /// Appends a part whose bytes are durable to an object, or creates the object from the part.
    pub struct AppendObject {
        1 => bucket: BucketId,
        2 => key: String,
        /// The size that the object must have.
        3 => offset: u64,
        /// Request and time of the object as the gateway saw it; absent if there was none.
        4 => base: Option<(RequestId, HybridTime)>,
        /// The object's upload, or a new id if it has none.
        5 => upload: UploadId,
        /// A copy of the object's bytes as part 1, if it is no multipart object yet.
        6 => head: Option<PartRow>,
        /// The number after that of the object's last part.
        7 => number: u16,
        8 => part: PartRow,
        9 => expectation: Option<Expectation>,
        /// The headers of a new object. An existing object keeps its own.
        10 => headers: StoredHeaders,
        11 => acl: Option<Box<Acl>>,
        12 => tags: Tags,
    }
}

/// Most steps of a transaction.
pub const STEPS_MAX: usize = 1000;

record! {
    /// A commit of several keys in an atomic bucket: all steps take effect, in their order, or none. The outcome is
    /// `Committed` or `Aborted`.
    pub struct Transaction {
        1 => bucket: BucketId,
        /// Their uploads have at most 10,000 parts together.
        2 => steps: Vec<Step>,
    }
}

choice! {
    /// One change of a transaction. It sees the effects of the steps before it.
    pub enum Step {
        1 => Complete(CompleteUpload),
        2 => Copy(CopyStep),
        3 => Rename(RenameStep),
        4 => Delete(DeleteObject),
    }
}

record! {
    /// The object that a step reads.
    pub struct StepSource {
        1 => key: String,
        /// Request and time of the object by which the step was authorised and its conditions were judged. The step is
        /// refused as `SourceChanged` if the key has another one.
        2 => request: RequestId,
        3 => modified: HybridTime,
    }
}

record! {
    /// Renames an object without moving its data.
    pub struct RenameStep {
        1 => source: StepSource,
        2 => key: String,
        3 => expectation: Option<Expectation>,
        /// The ACL that any new object of the caller gets: a renamed object does not keep its grants.
        4 => acl: Option<Box<Acl>>,
    }
}

record! {
    /// Publishes a copy of an object, with its headers and tags.
    pub struct CopyStep {
        1 => source: StepSource,
        2 => key: String,
        3 => expectation: Option<Expectation>,
        /// The id that the new fragments name.
        4 => version: VersionId,
        /// The copied bytes, which are durable. Absent if the source has its bytes in its row, and they stay unsealed.
        5 => body: Option<Body>,
        6 => etag: Etag,
        7 => checksum: Option<Checksum>,
        8 => acl: Option<Box<Acl>>,
        100 => envelope: Option<Box<Envelope>>,
        101 => compression: Option<Box<Compression>>,
    }
}
