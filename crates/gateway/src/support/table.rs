//! The rows of the support table. When you implement an operation, a header or a parameter, change its row here from
//! refused to implemented. Then `PLINTH_BLESS=1 cargo test --workspace --lib support` updates `docs/s3.md`.

use plinth_iam::policy::Action as A;

use super::vocabulary::Operation::{self, *};
use super::vocabulary::ResourceKind::{self, *};
use super::vocabulary::Support::{self, *};
use super::vocabulary::{Authentication, Level, Needs, Values};
use crate::error::Code::{self, InvalidArgument, NotImplemented};

/// One operation and how a request for it looks.
#[derive(Debug)]
pub struct OperationRow {
    /// The name in S3's API reference.
    pub name: &'static str,
    /// The HTTP method.
    pub method: &'static str,
    /// What the path names.
    pub level: Level,
    /// The subresource in the query.
    pub subresource: Option<&'static str>,
    /// A header that makes it this operation.
    pub header: Option<&'static str>,
    /// A query parameter and value that make it this operation.
    pub parameter: Option<(&'static str, &'static str)>,
    /// What the gateway does.
    pub support: Support,
    /// The operation, where it is answered.
    pub operation: Option<Operation>,
    /// What the caller needs, also to be told that the operation is refused.
    pub needs: Needs,
}

const fn signed(action: A, resource: ResourceKind) -> Needs {
    Needs { action, resource, authentication: Authentication::Signed }
}

const fn anyone(action: A, resource: ResourceKind) -> Needs {
    Needs { action, resource, authentication: Authentication::Optional }
}

const fn done(
    operation: Operation,
    name: &'static str,
    method: &'static str,
    level: Level,
    subresource: Option<&'static str>,
    needs: Needs,
) -> OperationRow {
    OperationRow {
        name,
        method,
        level,
        subresource,
        header: None,
        parameter: None,
        support: Implemented,
        operation: Some(operation),
        needs,
    }
}

const fn refused(
    name: &'static str,
    method: &'static str,
    level: Level,
    subresource: &'static str,
    needs: Needs,
) -> OperationRow {
    OperationRow {
        name,
        method,
        level,
        subresource: Some(subresource),
        header: None,
        parameter: None,
        support: Refused(NotImplemented),
        operation: None,
        needs,
    }
}

/// A preflight is answered by the bucket's CORS rules alone.
const NOTHING: Needs = Needs { action: A::GetBucketCORS, resource: Bucket, authentication: Authentication::Ignored };

const B: Level = Level::Bucket;
const O: Level = Level::Object;

/// Every operation of S3 that we know of.
#[rustfmt::skip] // One line for each row.
pub const OPERATIONS: &[OperationRow] = &[
    done(ListBuckets, "ListBuckets", "GET", Level::Service, None, signed(A::ListAllMyBuckets, Account)),
    done(CreateBucket, "CreateBucket", "PUT", B, None, signed(A::CreateBucket, NewBucket)),
    done(HeadBucket, "HeadBucket", "HEAD", B, None, anyone(A::ListBucket, Bucket)),
    done(DeleteBucket, "DeleteBucket", "DELETE", B, None, signed(A::DeleteBucket, Bucket)),
    done(GetBucketLocation, "GetBucketLocation", "GET", B, Some("location"), anyone(A::GetBucketLocation, Bucket)),
    done(GetBucketVersioning, "GetBucketVersioning", "GET", B, Some("versioning"),
        anyone(A::GetBucketVersioning, Bucket)),
    done(GetBucketAcl, "GetBucketAcl", "GET", B, Some("acl"), anyone(A::GetBucketAcl, Bucket)),
    done(ListObjects, "ListObjects", "GET", B, None, anyone(A::ListBucket, Bucket)),
    OperationRow { parameter: Some(("list-type", "2")), ..done(ListObjectsV2, "ListObjectsV2", "GET", B, None,
        anyone(A::ListBucket, Bucket)) },
    done(ListMultipartUploads, "ListMultipartUploads", "GET", B, Some("uploads"),
        anyone(A::ListBucketMultipartUploads, Bucket)),
    done(DeleteObjects, "DeleteObjects", "POST", B, Some("delete"), anyone(A::DeleteObject, EachKey)),
    done(PutObject, "PutObject", "PUT", O, None, anyone(A::PutObject, Object)),
    OperationRow { header: Some("x-amz-copy-source"), ..done(CopyObject, "CopyObject", "PUT", O, None,
        signed(A::PutObject, Object)) },
    done(PostObject, "PostObject", "POST", B, None, anyone(A::PutObject, Object)),
    done(Preflight, "Preflight", "OPTIONS", B, None, NOTHING),
    done(Preflight, "Preflight", "OPTIONS", O, None, NOTHING),
    done(RenameObject, "RenameObject", "PUT", O, Some("renameObject"), signed(A::PutObject, Object)),
    done(Commit, "Commit", "POST", B, Some("plinth-commit"), signed(A::PutObject, EachKey)),
    done(GetObject, "GetObject", "GET", O, None, anyone(A::GetObject, Object)),
    done(HeadObject, "HeadObject", "HEAD", O, None, anyone(A::GetObject, Object)),
    done(DeleteObject, "DeleteObject", "DELETE", O, None, anyone(A::DeleteObject, Object)),
    done(GetObjectAttributes, "GetObjectAttributes", "GET", O, Some("attributes"),
        anyone(A::GetObjectAttributes, Object)),
    done(GetObjectAcl, "GetObjectAcl", "GET", O, Some("acl"), anyone(A::GetObjectAcl, Object)),
    done(GetObjectTagging, "GetObjectTagging", "GET", O, Some("tagging"), anyone(A::GetObjectTagging, Object)),
    done(CreateMultipartUpload, "CreateMultipartUpload", "POST", O, Some("uploads"), signed(A::PutObject, Object)),
    done(UploadPart, "UploadPart", "PUT", O, Some("uploadId"), signed(A::PutObject, Object)),
    OperationRow {
        header: Some("x-amz-copy-source"),
        ..done(UploadPartCopy, "UploadPartCopy", "PUT", O, Some("uploadId"), signed(A::PutObject, Object))
    },
    done(CompleteMultipartUpload, "CompleteMultipartUpload", "POST", O, Some("uploadId"), signed(A::PutObject, Object)),
    done(AbortMultipartUpload, "AbortMultipartUpload", "DELETE", O, Some("uploadId"),
        signed(A::AbortMultipartUpload, Object)),
    done(ListParts, "ListParts", "GET", O, Some("uploadId"), signed(A::ListMultipartUploadParts, Object)),
    done(GetBucketLifecycleConfiguration, "GetBucketLifecycleConfiguration", "GET", B, Some("lifecycle"),
        signed(A::GetLifecycleConfiguration, Bucket)),
    done(PutBucketLifecycleConfiguration, "PutBucketLifecycleConfiguration", "PUT", B, Some("lifecycle"),
        signed(A::PutLifecycleConfiguration, Bucket)),
    done(DeleteBucketLifecycle, "DeleteBucketLifecycle", "DELETE", B, Some("lifecycle"),
        signed(A::PutLifecycleConfiguration, Bucket)),
    done(GetBucketLogging, "GetBucketLogging", "GET", B, Some("logging"), signed(A::GetBucketLogging, Bucket)),
    done(PutBucketLogging, "PutBucketLogging", "PUT", B, Some("logging"), signed(A::PutBucketLogging, Bucket)),
    done(GetBucketInventoryConfiguration, "GetBucketInventoryConfiguration", "GET", B, Some("inventory"),
        signed(A::GetInventoryConfiguration, Bucket)),
    done(PutBucketInventoryConfiguration, "PutBucketInventoryConfiguration", "PUT", B, Some("inventory"),
        signed(A::PutInventoryConfiguration, Bucket)),
    done(DeleteBucketInventoryConfiguration, "DeleteBucketInventoryConfiguration", "DELETE", B, Some("inventory"),
        signed(A::PutInventoryConfiguration, Bucket)),
    done(GetBucketPolicy, "GetBucketPolicy", "GET", B, Some("policy"), signed(A::GetBucketPolicy, Bucket)),
    done(PutBucketPolicy, "PutBucketPolicy", "PUT", B, Some("policy"), signed(A::PutBucketPolicy, Bucket)),
    done(DeleteBucketPolicy, "DeleteBucketPolicy", "DELETE", B, Some("policy"), signed(A::DeleteBucketPolicy, Bucket)),
    done(GetBucketPolicyStatus, "GetBucketPolicyStatus", "GET", B, Some("policyStatus"),
        signed(A::GetBucketPolicyStatus, Bucket)),
    done(GetPublicAccessBlock, "GetPublicAccessBlock", "GET", B, Some("publicAccessBlock"),
        signed(A::GetBucketPublicAccessBlock, Bucket)),
    done(PutPublicAccessBlock, "PutPublicAccessBlock", "PUT", B, Some("publicAccessBlock"),
        signed(A::PutBucketPublicAccessBlock, Bucket)),
    done(DeletePublicAccessBlock, "DeletePublicAccessBlock", "DELETE", B, Some("publicAccessBlock"),
        signed(A::PutBucketPublicAccessBlock, Bucket)),
    done(GetBucketOwnershipControls, "GetBucketOwnershipControls", "GET", B, Some("ownershipControls"),
        signed(A::GetBucketOwnershipControls, Bucket)),
    done(PutBucketOwnershipControls, "PutBucketOwnershipControls", "PUT", B, Some("ownershipControls"),
        signed(A::PutBucketOwnershipControls, Bucket)),
    done(DeleteBucketOwnershipControls, "DeleteBucketOwnershipControls", "DELETE", B, Some("ownershipControls"),
        signed(A::PutBucketOwnershipControls, Bucket)),
    done(PutBucketAcl, "PutBucketAcl", "PUT", B, Some("acl"), anyone(A::PutBucketAcl, Bucket)),
    done(PutObjectAcl, "PutObjectAcl", "PUT", O, Some("acl"), anyone(A::PutObjectAcl, Object)),
    // Versions, tags and locks.
    done(PutBucketVersioning, "PutBucketVersioning", "PUT", B, Some("versioning"),
        signed(A::PutBucketVersioning, Bucket)),
    done(ListObjectVersions, "ListObjectVersions", "GET", B, Some("versions"),
        anyone(A::ListBucketVersions, Bucket)),
    done(PutObjectTagging, "PutObjectTagging", "PUT", O, Some("tagging"),
        signed(A::PutObjectTagging, Object)),
    done(DeleteObjectTagging, "DeleteObjectTagging", "DELETE", O, Some("tagging"),
        signed(A::DeleteObjectTagging, Object)),
    done(GetBucketTagging, "GetBucketTagging", "GET", B, Some("tagging"),
        signed(A::GetBucketTagging, Bucket)),
    done(PutBucketTagging, "PutBucketTagging", "PUT", B, Some("tagging"),
        signed(A::PutBucketTagging, Bucket)),
    done(DeleteBucketTagging, "DeleteBucketTagging", "DELETE", B, Some("tagging"),
        signed(A::PutBucketTagging, Bucket)),
    done(GetObjectLockConfiguration, "GetObjectLockConfiguration", "GET", B, Some("object-lock"),
        signed(A::GetBucketObjectLockConfiguration, Bucket)),
    done(PutObjectLockConfiguration, "PutObjectLockConfiguration", "PUT", B, Some("object-lock"),
        signed(A::PutBucketObjectLockConfiguration, Bucket)),
    done(GetObjectRetention, "GetObjectRetention", "GET", O, Some("retention"),
        signed(A::GetObjectRetention, Object)),
    done(PutObjectRetention, "PutObjectRetention", "PUT", O, Some("retention"),
        signed(A::PutObjectRetention, Object)),
    done(GetObjectLegalHold, "GetObjectLegalHold", "GET", O, Some("legal-hold"),
        signed(A::GetObjectLegalHold, Object)),
    done(PutObjectLegalHold, "PutObjectLegalHold", "PUT", O, Some("legal-hold"),
        signed(A::PutObjectLegalHold, Object)),
    // Never, answered cleanly: reading shows that nothing is configured.
    done(GetBucketAccelerateConfiguration, "GetBucketAccelerateConfiguration", "GET", B, Some("accelerate"),
        signed(A::GetAccelerateConfiguration, Bucket)),
    refused("PutBucketAccelerateConfiguration", "PUT", B, "accelerate", signed(A::PutAccelerateConfiguration, Bucket)),
    done(GetBucketConfiguration, "GetBucketAnalyticsConfiguration", "GET", B, Some("analytics"),
        signed(A::GetAnalyticsConfiguration, Bucket)),
    done(GetBucketConfiguration, "GetBucketMetricsConfiguration", "GET", B, Some("metrics"),
        signed(A::GetMetricsConfiguration, Bucket)),
    done(GetBucketConfiguration, "GetBucketIntelligentTieringConfiguration", "GET", B, Some("intelligent-tiering"),
        signed(A::GetIntelligentTieringConfiguration, Bucket)),
    refused("PutBucketAnalyticsConfiguration", "PUT", B, "analytics", signed(A::PutAnalyticsConfiguration, Bucket)),
    refused("DeleteBucketAnalyticsConfiguration", "DELETE", B, "analytics",
        signed(A::PutAnalyticsConfiguration, Bucket)),
    refused("PutBucketMetricsConfiguration", "PUT", B, "metrics", signed(A::PutMetricsConfiguration, Bucket)),
    refused("DeleteBucketMetricsConfiguration", "DELETE", B, "metrics", signed(A::PutMetricsConfiguration, Bucket)),
    refused("PutBucketIntelligentTieringConfiguration", "PUT", B, "intelligent-tiering",
        signed(A::PutIntelligentTieringConfiguration, Bucket)),
    refused("DeleteBucketIntelligentTieringConfiguration", "DELETE", B, "intelligent-tiering",
        signed(A::PutIntelligentTieringConfiguration, Bucket)),
    done(GetBucketEncryption, "GetBucketEncryption", "GET", B, Some("encryption"),
        signed(A::GetEncryptionConfiguration, Bucket)),
    done(PutBucketEncryption, "PutBucketEncryption", "PUT", B, Some("encryption"),
        signed(A::PutEncryptionConfiguration, Bucket)),
    done(DeleteBucketEncryption, "DeleteBucketEncryption", "DELETE", B, Some("encryption"),
        signed(A::PutEncryptionConfiguration, Bucket)),
    done(UpdateObjectEncryption, "UpdateObjectEncryption", "PUT", O, Some("encryption"),
        signed(A::UpdateObjectEncryption, Object)),
    done(GetBucketCors, "GetBucketCors", "GET", B, Some("cors"), signed(A::GetBucketCORS, Bucket)),
    done(PutBucketCors, "PutBucketCors", "PUT", B, Some("cors"), signed(A::PutBucketCORS, Bucket)),
    done(DeleteBucketCors, "DeleteBucketCors", "DELETE", B, Some("cors"), signed(A::PutBucketCORS, Bucket)),
    done(GetBucketWebsite, "GetBucketWebsite", "GET", B, Some("website"), signed(A::GetBucketWebsite, Bucket)),
    done(PutBucketWebsite, "PutBucketWebsite", "PUT", B, Some("website"), signed(A::PutBucketWebsite, Bucket)),
    done(DeleteBucketWebsite, "DeleteBucketWebsite", "DELETE", B, Some("website"),
        signed(A::DeleteBucketWebsite, Bucket)),
    done(GetBucketNotificationConfiguration, "GetBucketNotificationConfiguration", "GET", B, Some("notification"),
        signed(A::GetBucketNotification, Bucket)),
    done(PutBucketNotificationConfiguration, "PutBucketNotificationConfiguration", "PUT", B, Some("notification"),
        signed(A::PutBucketNotification, Bucket)),
    done(GetBucketReplication, "GetBucketReplication", "GET", B, Some("replication"),
        signed(A::GetReplicationConfiguration, Bucket)),
    done(PutBucketReplication, "PutBucketReplication", "PUT", B, Some("replication"),
        signed(A::PutReplicationConfiguration, Bucket)),
    done(DeleteBucketReplication, "DeleteBucketReplication", "DELETE", B, Some("replication"),
        signed(A::PutReplicationConfiguration, Bucket)),
    done(UpdateReplica, "UpdateReplica", "PUT", O, Some("plinth-replica"), signed(A::ReplicateObject, Object)),
    done(GetBucketRequestPayment, "GetBucketRequestPayment", "GET", B, Some("requestPayment"),
        signed(A::GetBucketRequestPayment, Bucket)),
    done(PutBucketRequestPayment, "PutBucketRequestPayment", "PUT", B, Some("requestPayment"),
        signed(A::PutBucketRequestPayment, Bucket)),
    refused("GetObjectTorrent", "GET", O, "torrent", signed(A::GetObject, Object)),
    refused("SelectObjectContent", "POST", O, "select", signed(A::GetObject, Object)),
    refused("RestoreObject", "POST", O, "restore", signed(A::RestoreObject, Object)),
    refused("CreateSession", "GET", B, "session", signed(A::ListBucket, Bucket)),
    refused("GetBucketMetadataTableConfiguration", "GET", B, "metadataTable",
        signed(A::GetBucketMetadataTableConfiguration, Bucket)),
    refused("CreateBucketMetadataTableConfiguration", "POST", B, "metadataTable",
        signed(A::CreateBucketMetadataTableConfiguration, Bucket)),
    refused("DeleteBucketMetadataTableConfiguration", "DELETE", B, "metadataTable",
        signed(A::DeleteBucketMetadataTableConfiguration, Bucket)),
    refused("GetBucketMetadataConfiguration", "GET", B, "metadataConfiguration",
        signed(A::GetBucketMetadataTableConfiguration, Bucket)),
    refused("CreateBucketMetadataConfiguration", "POST", B, "metadataConfiguration",
        signed(A::CreateBucketMetadataTableConfiguration, Bucket)),
    refused("DeleteBucketMetadataConfiguration", "DELETE", B, "metadataConfiguration",
        signed(A::DeleteBucketMetadataTableConfiguration, Bucket)),
    refused("UpdateBucketMetadataInventoryTableConfiguration", "PUT", B, "metadataInventoryTable",
        signed(A::UpdateBucketMetadataInventoryTableConfiguration, Bucket)),
    refused("UpdateBucketMetadataJournalTableConfiguration", "PUT", B, "metadataJournalTable",
        signed(A::UpdateBucketMetadataJournalTableConfiguration, Bucket)),
    // Policies have no actions for these yet. The nearest ones decide who is told 501 and who 403.
    refused("UpdateBucketMetadataAnnotationTableConfiguration", "PUT", B, "metadataAnnotationTable",
        signed(A::CreateBucketMetadataTableConfiguration, Bucket)),
    refused("GetObjectAnnotation, ListObjectAnnotations", "GET", O, "annotation", signed(A::GetObject, Object)),
    refused("PutObjectAnnotation", "PUT", O, "annotation", signed(A::PutObject, Object)),
    refused("DeleteObjectAnnotation", "DELETE", O, "annotation", signed(A::DeleteObject, Object)),
    refused("GetBucketDefaultStorageClass", "GET", B, "default-storage-class",
        signed(A::GetLifecycleConfiguration, Bucket)),
    refused("PutBucketDefaultStorageClass", "PUT", B, "default-storage-class",
        signed(A::PutLifecycleConfiguration, Bucket)),
    OperationRow { parameter: Some(("part", "")), ..refused("GetPart", "GET", O, "uploadId",
        signed(A::ListMultipartUploadParts, Object)) },
    OperationRow { subresource: None, header: Some("x-amz-request-route"),
        ..refused("WriteGetObjectResponse", "POST", B, "", signed(A::PutObject, Bucket)) },
    refused("GetBucketAbac", "GET", B, "abac", signed(A::GetBucketAbac, Bucket)),
    refused("PutBucketAbac", "PUT", B, "abac", signed(A::PutBucketAbac, Bucket)),
];

/// The operations of S3 Control, which differ by their method alone.
#[rustfmt::skip] // One line for each row.
pub const CONTROL_OPERATIONS: &[OperationRow] = &[
    done(ListTagsForResource, "ListTagsForResource", "GET", B, Some("tagging"), signed(A::ListTagsForResource, Bucket)),
    done(TagResource, "TagResource", "POST", B, Some("tagging"), signed(A::TagResource, Bucket)),
    done(UntagResource, "UntagResource", "DELETE", B, Some("tagging"), signed(A::UntagResource, Bucket)),
];

/// Names in a query that make another operation of a request; two of them conflict.
pub const SUBRESOURCES: &[&str] = &[
    "abac",
    "accelerate",
    "acl",
    "analytics",
    "annotation",
    "attributes",
    "cors",
    "default-storage-class",
    "delete",
    "encryption",
    "intelligent-tiering",
    "inventory",
    "legal-hold",
    "lifecycle",
    "location",
    "logging",
    "metadataAnnotationTable",
    "metadataConfiguration",
    "metadataInventoryTable",
    "metadataJournalTable",
    "metadataTable",
    "metrics",
    "notification",
    "object-lock",
    "ownershipControls",
    "plinth-commit",
    "plinth-replica",
    "policy",
    "policyStatus",
    "publicAccessBlock",
    "renameObject",
    "replication",
    "requestPayment",
    "restore",
    "retention",
    "select",
    "session",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
    "versioning",
    "versions",
    "website",
];

/// Returns whether any operation has this subresource on this kind of resource.
pub fn is_used_at(subresource: &str, level: Level) -> bool {
    OPERATIONS.iter().any(|row| row.level == level && row.subresource == Some(subresource))
}

/// Query parameters that carry a signature, in lower case.
pub const SIGNATURE_PARAMETERS: &[&str] = &[
    "x-amz-algorithm",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-signedheaders",
    "x-amz-signature",
    "x-amz-security-token",
];

/// One header, or with `*` at the end all that begin so.
#[derive(Debug)]
pub struct HeaderRow {
    /// The name in lower case.
    pub name: &'static str,
    /// The operations that know it; empty for all.
    pub operations: &'static [Operation],
    /// What the gateway does.
    pub support: Support,
    /// The values it may have.
    pub values: Values,
    /// Why accepting it promises nothing: everywhere for a harmless header, where it is ignored for an
    /// implemented one.
    pub harmless_because: Option<&'static str>,
    /// Which of the operations that are not listed ignore it.
    pub ignored_on: fn(&OperationRow) -> bool,
    /// The code with which the others refuse it.
    pub elsewhere: Code,
    /// Whether an empty value counts as none. Clients send one for a setting that is empty.
    pub may_be_empty: bool,
}

impl HeaderRow {
    /// Returns whether the operation gives the header a meaning.
    pub fn is_known_to(&self, operation: Operation) -> bool {
        self.operations.is_empty() || self.operations.contains(&operation)
    }

    /// Returns whether an operation goes on as if the header had not been sent.
    pub fn is_ignored_on(&self, row: &OperationRow) -> bool {
        row.operation.is_some_and(|operation| !self.is_known_to(operation)) && (self.ignored_on)(row)
    }
}

const fn header(name: &'static str, operations: &'static [Operation]) -> HeaderRow {
    HeaderRow {
        name,
        operations,
        support: Implemented,
        values: Values::Any,
        harmless_because: None,
        ignored_on: |_| false,
        elsewhere: NotImplemented,
        may_be_empty: false,
    }
}

const fn one_of(
    name: &'static str,
    operations: &'static [Operation],
    values: &'static [&'static str],
    code: Code,
) -> HeaderRow {
    HeaderRow { values: Values::OneOf(values, code), ..header(name, operations) }
}

const fn harmless(name: &'static str, because: &'static str) -> HeaderRow {
    HeaderRow { support: Harmless, harmless_because: Some(because), ..header(name, ALL) }
}

const fn refuses(name: &'static str, code: Code) -> HeaderRow {
    HeaderRow { support: Refused(code), ..header(name, ALL) }
}

/// A header that clients also send where it has no meaning.
const fn elsewhere_harmless(row: HeaderRow, because: &'static str) -> HeaderRow {
    HeaderRow { harmless_because: Some(because), ignored_on: |_| true, ..row }
}

/// A header that describes an object. Clients that are configured with one send it with every request.
const fn of_objects(row: HeaderRow) -> HeaderRow {
    let because = "no object is created, but by a form, a rename or a commit, which refuse it";
    let ignored_on = |row: &OperationRow| {
        !matches!(row.operation, Some(PostObject | RenameObject | Commit | UpdateReplica | UpdateObjectEncryption))
    };
    HeaderRow { harmless_because: Some(because), ignored_on, ..row }
}

/// A header that a write must not ignore, because its sender could rely on it.
const fn harmless_on_reads(row: HeaderRow) -> HeaderRow {
    HeaderRow {
        harmless_because: Some("on GET and HEAD, which change nothing; others refuse it"),
        ignored_on: reads,
        ..row
    }
}

/// A condition on the source of a copy. The CRT sends it with each part, and again when it ends the upload.
const fn of_source(row: HeaderRow) -> HeaderRow {
    let because = "where a multipart upload ends, which reads no source (the CRT); others refuse it";
    HeaderRow { harmless_because: Some(because), ignored_on: ends_upload, ..row }
}

fn ends_upload(row: &OperationRow) -> bool {
    matches!(row.operation, Some(CompleteMultipartUpload | AbortMultipartUpload))
}

const fn or_empty(row: HeaderRow) -> HeaderRow {
    HeaderRow { may_be_empty: true, ..row }
}

fn reads(row: &OperationRow) -> bool {
    matches!(row.method, "GET" | "HEAD")
}

/// A header that S3 itself refuses where it has no meaning.
const fn elsewhere_invalid(row: HeaderRow) -> HeaderRow {
    HeaderRow { elsewhere: InvalidArgument, ..row }
}

const ALL: &[Operation] = &[];
const CREATES: &[Operation] = &[PutObject, CopyObject, CreateMultipartUpload];
const WITH_PROPERTIES: &[Operation] = &[PutObject, CopyObject, CreateMultipartUpload, UpdateReplica];
const COPIES: &[Operation] = &[CopyObject, UploadPartCopy];
const READS: &[Operation] = &[GetObject, HeadObject];
/// Those that name the encryption of new bytes. What a part or a Complete names must be true of its upload.
const WRITES: &[Operation] =
    &[PutObject, CopyObject, CreateMultipartUpload, UploadPart, UploadPartCopy, CompleteMultipartUpload];
const WITH_CUSTOMER_KEY: &[Operation] = &[
    PutObject,
    CopyObject,
    GetObject,
    HeadObject,
    GetObjectAttributes,
    CreateMultipartUpload,
    UploadPart,
    UploadPartCopy,
    CompleteMultipartUpload,
    ListParts,
];
const BODIES: &[Operation] = &[
    PutObject,
    UploadPart,
    CompleteMultipartUpload,
    DeleteObjects,
    Commit,
    CreateBucket,
    PutBucketCors,
    PutBucketWebsite,
    PutBucketRequestPayment,
    PutBucketLifecycleConfiguration,
    PutBucketLogging,
    PutBucketNotificationConfiguration,
    PutBucketInventoryConfiguration,
    PutBucketPolicy,
    PutPublicAccessBlock,
    PutBucketOwnershipControls,
    PutBucketAcl,
    PutObjectAcl,
    PutBucketVersioning,
    PutObjectTagging,
    PutBucketTagging,
    PutObjectLockConfiguration,
    PutObjectRetention,
    PutObjectLegalHold,
    PutBucketEncryption,
    UpdateObjectEncryption,
    PutBucketReplication,
    TagResource,
];
const WITH_ACL: &[Operation] =
    &[PutObject, CopyObject, CreateMultipartUpload, CreateBucket, PutBucketAcl, PutObjectAcl];
const BOOLEANS: &[&str] = &["true", "True", "false", "False"];
const CANNED_ACLS: &[&str] = &[
    "private",
    "public-read",
    "public-read-write",
    "authenticated-read",
    "bucket-owner-read",
    "bucket-owner-full-control",
    "log-delivery-write",
];
const CONDITIONAL: &[Operation] = &[
    GetObject,
    HeadObject,
    GetObjectAttributes,
    PutObject,
    CopyObject,
    RenameObject,
    CompleteMultipartUpload,
    DeleteObject,
];
const MUTATIONS: &[Operation] = &[
    PutObject,
    CopyObject,
    RenameObject,
    Commit,
    DeleteObject,
    CreateMultipartUpload,
    UploadPart,
    UploadPartCopy,
    CompleteMultipartUpload,
    AbortMultipartUpload,
];

/// Every header that means something to S3.
pub const HEADERS: &[HeaderRow] = &[
    // Standard headers.
    header("if-match", CONDITIONAL),
    harmless_on_reads(header("if-none-match", CONDITIONAL)),
    harmless_on_reads(header("if-modified-since", CONDITIONAL)),
    header("if-unmodified-since", CONDITIONAL),
    header("range", ALL),
    header("if-range", ALL),
    refuses("content-range", NotImplemented),
    header("content-md5", ALL),
    header("content-type", ALL),
    header("cache-control", ALL),
    header("content-disposition", ALL),
    header("content-encoding", ALL),
    header("content-language", ALL),
    header("expires", ALL),
    // Signature and framing.
    header("x-amz-date", ALL),
    header("x-amz-content-sha256", ALL),
    header("x-amz-security-token", ALL),
    header("x-amz-decoded-content-length", ALL),
    header("x-amz-trailer", BODIES),
    // AWS's C++ SDK (pyarrow) names the one version that this API ever had.
    one_of("x-amz-api-version", ALL, &["2006-03-01"], NotImplemented),
    // Checksums.
    or_empty(header("x-amz-sdk-checksum-algorithm", ALL)),
    elsewhere_harmless(
        or_empty(header("x-amz-checksum-algorithm", &[PutObject, CopyObject, CreateMultipartUpload, UploadPart])),
        "names a checksum of stored bytes, and none are sent",
    ),
    elsewhere_harmless(
        or_empty(header("x-amz-checksum-type", &[CreateMultipartUpload, CompleteMultipartUpload])),
        "says how the checksums of parts are combined, which is fixed when an upload is created",
    ),
    // The C++ SDK (pyarrow) sends it in lower case.
    elsewhere_harmless(
        or_empty(one_of("x-amz-checksum-mode", READS, &["ENABLED", "enabled"], InvalidArgument)),
        "asks for the checksum of an object that is not read",
    ),
    harmless_on_reads(header("x-amz-checksum-crc32", BODIES)),
    harmless_on_reads(header("x-amz-checksum-crc32c", BODIES)),
    harmless_on_reads(header("x-amz-checksum-crc64nvme", BODIES)),
    harmless_on_reads(header("x-amz-checksum-sha1", BODIES)),
    harmless_on_reads(header("x-amz-checksum-sha256", BODIES)),
    harmless_on_reads(header("x-amz-checksum-sha512", BODIES)),
    harmless_on_reads(header("x-amz-checksum-md5", BODIES)),
    refuses("x-amz-checksum-xxhash*", Code::InvalidRequest),
    // Objects.
    of_objects(header("x-amz-meta-*", CREATES)),
    // MinIO unpacks such a tar file. Storing it whole would look like success.
    refuses("x-amz-meta-snowball-auto-extract", NotImplemented),
    of_objects(or_empty(header("x-amz-website-redirect-location", CREATES))),
    of_objects(or_empty(header("x-amz-storage-class", CREATES))),
    of_objects(or_empty(one_of("x-amz-acl", WITH_ACL, CANNED_ACLS, InvalidArgument))),
    of_objects(or_empty(header("x-amz-grant-read", WITH_ACL))),
    of_objects(or_empty(header("x-amz-grant-write", WITH_ACL))),
    of_objects(or_empty(header("x-amz-grant-read-acp", WITH_ACL))),
    of_objects(or_empty(header("x-amz-grant-write-acp", WITH_ACL))),
    of_objects(or_empty(header("x-amz-grant-full-control", WITH_ACL))),
    of_objects(header("x-amz-tagging", WITH_PROPERTIES)),
    harmless_on_reads(header("x-amz-object-lock-mode", WITH_PROPERTIES)),
    harmless_on_reads(header("x-amz-object-lock-retain-until-date", WITH_PROPERTIES)),
    harmless_on_reads(header("x-amz-object-lock-legal-hold", WITH_PROPERTIES)),
    elsewhere_harmless(
        one_of(
            "x-amz-bypass-governance-retention",
            &[DeleteObject, DeleteObjects, PutObjectRetention],
            BOOLEANS,
            InvalidArgument,
        ),
        "no retention is in the way",
    ),
    harmless_on_reads(header("x-amz-client-token", MUTATIONS)),
    header("x-amz-expected-bucket-owner", ALL),
    header("x-amz-account-id", &[ListTagsForResource, TagResource, UntagResource]),
    // Copies.
    header("x-amz-copy-source", COPIES),
    header("x-amz-copy-source-range", &[UploadPartCopy]),
    of_source(header("x-amz-copy-source-if-match", COPIES)),
    of_source(header("x-amz-copy-source-if-none-match", COPIES)),
    of_source(header("x-amz-copy-source-if-modified-since", COPIES)),
    of_source(header("x-amz-copy-source-if-unmodified-since", COPIES)),
    HeaderRow {
        ignored_on: |row| row.operation == Some(CreateMultipartUpload) || ends_upload(row),
        harmless_because: Some(
            "where a multipart upload begins or ends, which reads no source (the CRT); others refuse it",
        ),
        ..header("x-amz-source-expected-bucket-owner", COPIES)
    },
    elsewhere_harmless(
        or_empty(one_of("x-amz-metadata-directive", &[CopyObject], &["COPY", "REPLACE"], InvalidArgument)),
        "says what a copy does with its source's metadata; without a source nothing is copied (s3fs-fuse, libs3)",
    ),
    elsewhere_harmless(
        or_empty(one_of("x-amz-tagging-directive", &[CopyObject], &["COPY", "REPLACE"], InvalidArgument)),
        "says what a copy does with its source's tags; without a source nothing is copied",
    ),
    // No object has annotations: copying them and leaving them out come to the same.
    one_of("x-amz-object-annotation-directive", &[CopyObject], &["COPY", "EXCLUDE"], InvalidArgument),
    // Encryption.
    elsewhere_invalid(or_empty(one_of(
        "x-amz-server-side-encryption",
        WRITES,
        &["AES256", "aws:kms"],
        InvalidArgument,
    ))),
    elsewhere_invalid(header("x-amz-server-side-encryption-aws-kms-key-id", WRITES)),
    elsewhere_invalid(or_empty(header("x-amz-server-side-encryption-context", WRITES))),
    elsewhere_invalid(one_of("x-amz-server-side-encryption-bucket-key-enabled", WRITES, BOOLEANS, InvalidArgument)),
    of_objects(one_of(
        "x-amz-server-side-encryption-customer-algorithm",
        WITH_CUSTOMER_KEY,
        &["AES256"],
        Code::InvalidEncryptionAlgorithmError,
    )),
    of_objects(header("x-amz-server-side-encryption-customer-key", WITH_CUSTOMER_KEY)),
    of_objects(header("x-amz-server-side-encryption-customer-key-md5", WITH_CUSTOMER_KEY)),
    of_objects(one_of(
        "x-amz-copy-source-server-side-encryption-customer-algorithm",
        COPIES,
        &["AES256"],
        Code::InvalidEncryptionAlgorithmError,
    )),
    of_objects(header("x-amz-copy-source-server-side-encryption-customer-key", COPIES)),
    of_objects(header("x-amz-copy-source-server-side-encryption-customer-key-md5", COPIES)),
    // Appends, renames and commits.
    header("x-amz-write-offset-bytes", &[PutObject]),
    header("x-amz-rename-source", &[RenameObject]),
    header("x-amz-rename-source-if-match", &[RenameObject]),
    header("x-amz-rename-source-if-none-match", &[RenameObject]),
    header("x-amz-rename-source-if-modified-since", &[RenameObject]),
    header("x-amz-rename-source-if-unmodified-since", &[RenameObject]),
    one_of("x-plinth-commit-version", &[Commit], &["1"], NotImplemented),
    header("x-plinth-exact-times", &[ListObjectVersions]),
    // Replicas.
    header("x-plinth-replica", &[PutObject, CreateMultipartUpload, DeleteObject, UpdateReplica]),
    // Multipart and attributes.
    header("x-amz-mp-object-size", &[CompleteMultipartUpload]),
    header("x-amz-object-attributes", &[GetObjectAttributes]),
    header("x-amz-max-parts", &[GetObjectAttributes]),
    header("x-amz-part-number-marker", &[GetObjectAttributes]),
    // Buckets.
    one_of(
        "x-amz-object-ownership",
        &[CreateBucket],
        &["BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter"],
        InvalidArgument,
    ),
    one_of(
        "x-amz-transition-default-minimum-object-size",
        &[PutBucketLifecycleConfiguration],
        &["all_storage_classes_128K", "varies_by_storage_class"],
        Code::InvalidRequest,
    ),
    one_of("x-amz-skip-destination-validation", &[PutBucketNotificationConfiguration], BOOLEANS, InvalidArgument),
    one_of("x-amz-confirm-remove-self-bucket-access", &[PutBucketPolicy], &["false", "False"], NotImplemented),
    one_of("x-amz-bucket-object-lock-enabled", &[CreateBucket], BOOLEANS, InvalidArgument),
    one_of("x-amz-bucket-namespace", &[CreateBucket], &["global", "account-regional"], InvalidArgument),
    one_of("x-plinth-bucket-scope", &[CreateBucket], &["atomic"], InvalidArgument),
    // Harmless: accepting them promises nothing.
    harmless("x-amz-user-agent", "names the client"),
    harmless("x-amz-bucket-region", "repeats what an answer has said"),
    harmless("x-amz-te", "offers response trailers, which need not be used"),
    harmless("x-amz-request-payer", "nobody is charged"),
    harmless("x-amz-bucket-object-lock-token", "AWS once asked for it to enable object lock on an existing bucket"),
    harmless("x-amz-optional-object-attributes", "asks for particulars of restored objects, of which there are none"),
    // Not built yet.
    refuses("x-amz-object-lock-event-hold*", NotImplemented),
    refuses("x-amz-mfa", NotImplemented),
    refuses("x-amz-if-match-*", NotImplemented),
    refuses("x-amz-create-session-mode", NotImplemented),
    refuses("x-amz-rdma-token", NotImplemented),
];

/// One query parameter.
#[derive(Debug)]
pub struct ParameterRow {
    /// The name.
    pub name: &'static str,
    /// The operations that know it; empty for all.
    pub operations: &'static [Operation],
    /// What the gateway does.
    pub support: Support,
    /// Which of the operations that are not listed ignore it. The others refuse it.
    pub ignored_on: fn(&OperationRow) -> bool,
    /// Whether they all ignore it if it is empty.
    pub ignored_if_empty: bool,
}

/// A parameter that names a part of the resource, so that no operation may ignore it.
const fn selector(name: &'static str, operations: &'static [Operation]) -> ParameterRow {
    ParameterRow { name, operations, support: Implemented, ignored_on: |_| false, ignored_if_empty: false }
}

/// A parameter that shapes the answer of a read. Other reads ignore it.
const fn parameter(name: &'static str, operations: &'static [Operation]) -> ParameterRow {
    ParameterRow { ignored_on: reads, ignored_if_empty: true, ..selector(name, operations) }
}

/// A place in a listing. Another listing must refuse it, or its client would get the first page for ever.
const fn marker(name: &'static str, operations: &'static [Operation]) -> ParameterRow {
    let ignored_on = |row: &OperationRow| reads(row) && !row.name.starts_with("List");
    ParameterRow { ignored_on, ..parameter(name, operations) }
}

/// A parameter that sets a header of an object's answer. Presigners add it to other requests too.
const fn response(name: &'static str) -> ParameterRow {
    ParameterRow { ignored_on: |_| true, ..parameter(name, READS) }
}

const LISTS: &[Operation] = &[ListObjects, ListObjectsV2, ListObjectVersions, ListMultipartUploads];
const UPLOADS: &[Operation] = &[UploadPart, UploadPartCopy, CompleteMultipartUpload, AbortMultipartUpload, ListParts];

/// Every query parameter of S3 that is not a subresource of its own.
pub const PARAMETERS: &[ParameterRow] = &[
    parameter("list-type", &[ListObjects, ListObjectsV2]),
    parameter("prefix", &[ListObjects, ListObjectsV2, ListObjectVersions, ListMultipartUploads, ListBuckets]),
    parameter("delimiter", LISTS),
    parameter("encoding-type", &[ListObjects, ListObjectsV2, ListObjectVersions, ListMultipartUploads, ListParts]),
    parameter("max-keys", &[ListObjects, ListObjectsV2, ListObjectVersions]),
    marker("marker", &[ListObjects]),
    marker(
        "continuation-token",
        &[ListObjectsV2, ListBuckets, GetBucketConfiguration, GetBucketInventoryConfiguration],
    ),
    marker("start-after", &[ListObjectsV2]),
    parameter("fetch-owner", &[ListObjectsV2]),
    parameter("max-buckets", &[ListBuckets]),
    parameter("bucket-region", &[ListBuckets]),
    marker("key-marker", &[ListMultipartUploads, ListObjectVersions]),
    marker("version-id-marker", &[ListObjectVersions]),
    marker("upload-id-marker", &[ListMultipartUploads]),
    parameter("max-uploads", &[ListMultipartUploads]),
    selector("uploadId", UPLOADS),
    selector("partNumber", &[UploadPart, UploadPartCopy, GetObject, HeadObject]),
    marker("part-number-marker", &[ListParts]),
    parameter("max-parts", &[ListParts]),
    selector(
        "versionId",
        &[
            GetObject,
            HeadObject,
            DeleteObject,
            GetObjectAttributes,
            GetObjectAcl,
            PutObjectAcl,
            GetObjectTagging,
            PutObjectTagging,
            DeleteObjectTagging,
            GetObjectRetention,
            PutObjectRetention,
            GetObjectLegalHold,
            PutObjectLegalHold,
            UpdateObjectEncryption,
        ],
    ),
    response("response-content-type"),
    response("response-content-language"),
    response("response-expires"),
    response("response-cache-control"),
    response("response-content-disposition"),
    response("response-content-encoding"),
    parameter(
        "id",
        &[
            GetBucketConfiguration,
            GetBucketInventoryConfiguration,
            PutBucketInventoryConfiguration,
            DeleteBucketInventoryConfiguration,
        ],
    ),
    ParameterRow { support: Harmless, ..selector("x-id", ALL) },
    ParameterRow { support: Refused(NotImplemented), ..selector("max-directory-buckets", ALL) },
    ParameterRow { support: Refused(NotImplemented), ..selector("annotationName", ALL) },
    ParameterRow { support: Refused(NotImplemented), ..selector("part", ALL) },
    // Ceph's parameter permits any order, so a sorted listing fulfils it.
    ParameterRow { support: Harmless, ..selector("allow-unordered", ALL) },
];
