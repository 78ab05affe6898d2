//! Commands for objects and multipart uploads: one shard decides each, in one commit.

use crate::iam::Acl;
use crate::ids::{BucketId, RequestId, UploadId};
use crate::object::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag, ObjectBody, PartRow, StoredHeaders};
use crate::{choice, numbered, record};
use bytes::Bytes;

choice! {
    /// A change of one key.
    pub enum ObjectCommand {
        1 => PutObject(PutObject),
        2 => DeleteObject(DeleteObject),
        3 => CreateUpload(CreateUpload),
        4 => PutPart(PutPart),
        5 => CompleteUpload(CompleteUpload),
        6 => AbortUpload(AbortUpload),
        205 => SetObjectAcl(SetObjectAcl),
    }
}

numbered! {
    /// The state of an object that a write or delete insists on, decided in apply.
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
    }
}

record! {
    /// Deletes the current version.
    pub struct DeleteObject {
        1 => bucket: BucketId,
        2 => key: String,
        3 => expectation: Option<Expectation>,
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
    /// Publishes an upload as an object. The gateway names the parts it was told; the shard judges
    /// existence, ETags, sizes and order, and computes ETag and checksum itself.
    pub struct CompleteUpload {
        1 => bucket: BucketId,
        2 => key: String,
        3 => upload: UploadId,
        4 => parts: Vec<CompletePart>,
        5 => expectation: Option<Expectation>,
        /// `x-amz-mp-object-size`, where given.
        6 => size_bytes: Option<u64>,
        /// The object's checksum as the client states it.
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
    }
}
