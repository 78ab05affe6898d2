//! The types of the support table's rows: kinds of support, levels of paths, required permissions, and operations.

use plinth_iam::policy::Action;

use crate::error::Code;

/// What the gateway does with a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// Does what S3 says.
    Implemented,
    /// Accepts it: doing so promises nothing.
    Harmless,
    /// Answers this code.
    Refused(Code),
}

/// The values that a header may have.
#[derive(Clone, Copy, Debug)]
pub enum Values {
    /// The operation judges them.
    Any,
    /// One of these, else the code.
    OneOf(&'static [&'static str], Code),
}

/// What a request path names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// `/`
    Service,
    /// `/bucket`
    Bucket,
    /// `/bucket/key`
    Object,
}

/// What a caller needs for an operation.
#[derive(Clone, Copy, Debug)]
pub struct Needs {
    /// The action that policies must allow.
    pub action: Action,
    /// What they must allow it on.
    pub resource: ResourceKind,
    /// Who can be allowed at all.
    pub authentication: Authentication,
}

/// What an operation is authorised on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceKind {
    /// The caller's account.
    Account,
    /// The name in the path, once the body has told the location.
    NewBucket,
    /// The bucket in the path.
    Bucket,
    /// The key in the path.
    Object,
    /// Each key that the body names.
    EachKey,
}

/// The authentication class of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authentication {
    /// Anonymous requests are refused, whatever policies say.
    Signed,
    /// Anonymous requests are authorised like all others.
    Optional,
    /// Credentials are not looked at, and nothing is authorised.
    Ignored,
}

/// The operations that the gateway answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum Operation {
    ListBuckets,
    CreateBucket,
    HeadBucket,
    DeleteBucket,
    GetBucketLocation,
    GetBucketVersioning,
    GetBucketAcl,
    GetBucketAccelerateConfiguration,
    GetBucketConfiguration,
    GetBucketCors,
    PutBucketCors,
    DeleteBucketCors,
    Preflight,
    GetBucketWebsite,
    PutBucketWebsite,
    DeleteBucketWebsite,
    GetBucketRequestPayment,
    PutBucketRequestPayment,
    PostObject,
    GetBucketLifecycleConfiguration,
    PutBucketLifecycleConfiguration,
    DeleteBucketLifecycle,
    GetBucketLogging,
    PutBucketLogging,
    GetBucketInventoryConfiguration,
    PutBucketInventoryConfiguration,
    DeleteBucketInventoryConfiguration,
    ListObjects,
    ListObjectsV2,
    ListMultipartUploads,
    DeleteObjects,
    PutObject,
    CopyObject,
    RenameObject,
    Commit,
    GetObject,
    HeadObject,
    DeleteObject,
    GetObjectAttributes,
    GetObjectAcl,
    GetObjectTagging,
    PutBucketVersioning,
    ListObjectVersions,
    PutObjectTagging,
    DeleteObjectTagging,
    GetBucketTagging,
    PutBucketTagging,
    DeleteBucketTagging,
    GetObjectLockConfiguration,
    PutObjectLockConfiguration,
    GetObjectRetention,
    PutObjectRetention,
    GetObjectLegalHold,
    PutObjectLegalHold,
    CreateMultipartUpload,
    UploadPart,
    UploadPartCopy,
    CompleteMultipartUpload,
    AbortMultipartUpload,
    ListParts,
    GetBucketPolicy,
    PutBucketPolicy,
    DeleteBucketPolicy,
    GetBucketPolicyStatus,
    GetBucketNotificationConfiguration,
    PutBucketNotificationConfiguration,
    GetPublicAccessBlock,
    PutPublicAccessBlock,
    DeletePublicAccessBlock,
    GetBucketOwnershipControls,
    PutBucketOwnershipControls,
    DeleteBucketOwnershipControls,
    PutBucketAcl,
    PutObjectAcl,
    GetBucketEncryption,
    PutBucketEncryption,
    DeleteBucketEncryption,
    UpdateObjectEncryption,
    GetBucketReplication,
    PutBucketReplication,
    DeleteBucketReplication,
    UpdateReplica,
    ListTagsForResource,
    TagResource,
    UntagResource,
}
