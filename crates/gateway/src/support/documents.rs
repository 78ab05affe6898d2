//! The support table's XML request bodies: the elements of each, and whether the gateway accepts or refuses them.

use super::vocabulary::Support::{self, *};
use crate::error::Code::{self, NotImplemented};

/// One element of a request document, by its path below the root.
#[derive(Debug)]
pub struct ElementRow {
    /// Names joined with `/`.
    pub path: &'static str,
    /// What the gateway does.
    pub support: Support,
}

/// A request document.
#[derive(Debug)]
pub struct Document {
    /// The root element's name.
    pub root: &'static str,
    /// Its elements.
    pub elements: &'static [ElementRow],
}

const fn known(path: &'static str) -> ElementRow {
    ElementRow { path, support: Implemented }
}

const fn unknown(path: &'static str, code: Code) -> ElementRow {
    ElementRow { path, support: Refused(code) }
}

/// Other names of root elements, after the names that they stand for. Some SDKs write the name of their own type.
pub const OTHER_ROOTS: &[(&str, &str)] = &[
    ("CompleteMultipartUpload", "CompletedMultipartUpload"),
    ("CreateBucketConfiguration", "CreateBucketConstraint"),
    ("LegalHold", "ObjectLockLegalHold"),
    ("LifecycleConfiguration", "BucketLifecycleConfiguration"),
    ("Retention", "ObjectLockRetention"),
];

/// The body of CompleteMultipartUpload.
pub const COMPLETE: Document = Document {
    root: "CompleteMultipartUpload",
    elements: &[
        known("Part"),
        known("Part/PartNumber"),
        known("Part/ETag"),
        // Clients that resume an upload send the entries of ListParts.
        ElementRow { path: "Part/LastModified", support: Harmless },
        ElementRow { path: "Part/Size", support: Harmless },
        known("Part/ChecksumCRC32"),
        known("Part/ChecksumCRC32C"),
        known("Part/ChecksumCRC64NVME"),
        known("Part/ChecksumSHA1"),
        known("Part/ChecksumSHA256"),
        known("Part/ChecksumSHA512"),
        known("Part/ChecksumMD5"),
        unknown("Part/ChecksumXXHASH64", Code::InvalidRequest),
        unknown("Part/ChecksumXXHASH3", Code::InvalidRequest),
        unknown("Part/ChecksumXXHASH128", Code::InvalidRequest),
    ],
};

/// The body of DeleteObjects.
pub const DELETE: Document = Document {
    root: "Delete",
    elements: &[
        known("Quiet"),
        known("Object"),
        known("Object/Key"),
        known("Object/ETag"),
        known("Object/VersionId"),
        unknown("Object/LastModifiedTime", NotImplemented),
        unknown("Object/Size", NotImplemented),
    ],
};

/// The body of the commit of many keys.
pub const COMMIT: Document = Document {
    root: "Commit",
    elements: &[
        known("Put"),
        known("Put/Key"),
        known("Put/UploadId"),
        known("Put/IfMatch"),
        known("Put/IfNoneMatch"),
        known("Put/Part"),
        known("Put/Part/PartNumber"),
        known("Put/Part/ETag"),
        known("Put/Part/ChecksumCRC32"),
        known("Put/Part/ChecksumCRC32C"),
        known("Put/Part/ChecksumCRC64NVME"),
        known("Put/Part/ChecksumSHA1"),
        known("Put/Part/ChecksumSHA256"),
        known("Put/Part/ChecksumSHA512"),
        known("Put/Part/ChecksumMD5"),
        known("Copy"),
        known("Copy/Key"),
        known("Copy/Source"),
        known("Copy/SourceIfMatch"),
        known("Copy/IfMatch"),
        known("Copy/IfNoneMatch"),
        known("Rename"),
        known("Rename/Key"),
        known("Rename/Source"),
        known("Rename/SourceIfMatch"),
        known("Rename/IfMatch"),
        known("Rename/IfNoneMatch"),
        known("Delete"),
        known("Delete/Key"),
        known("Delete/IfMatch"),
    ],
};

/// The body of CreateBucket.
pub const CREATE_BUCKET: Document = Document {
    root: "CreateBucketConfiguration",
    elements: &[
        known("LocationConstraint"),
        unknown("Location", NotImplemented),
        unknown("Bucket", NotImplemented),
        known("Tags"),
        known("Tags/Tag"),
        known("Tags/Tag/Key"),
        known("Tags/Tag/Value"),
    ],
};

/// The body of PutBucketCors.
pub const CORS: Document = Document {
    root: "CORSConfiguration",
    elements: &[
        known("CORSRule"),
        known("CORSRule/ID"),
        known("CORSRule/AllowedOrigin"),
        known("CORSRule/AllowedMethod"),
        known("CORSRule/AllowedHeader"),
        known("CORSRule/ExposeHeader"),
        known("CORSRule/MaxAgeSeconds"),
    ],
};

/// The body of PutBucketWebsite.
pub const WEBSITE: Document = Document {
    root: "WebsiteConfiguration",
    elements: &[
        known("RedirectAllRequestsTo"),
        known("RedirectAllRequestsTo/HostName"),
        known("RedirectAllRequestsTo/Protocol"),
        known("IndexDocument"),
        known("IndexDocument/Suffix"),
        known("ErrorDocument"),
        known("ErrorDocument/Key"),
        known("RoutingRules"),
        known("RoutingRules/RoutingRule"),
        known("RoutingRules/RoutingRule/Condition"),
        known("RoutingRules/RoutingRule/Condition/KeyPrefixEquals"),
        known("RoutingRules/RoutingRule/Condition/HttpErrorCodeReturnedEquals"),
        known("RoutingRules/RoutingRule/Redirect"),
        known("RoutingRules/RoutingRule/Redirect/HostName"),
        known("RoutingRules/RoutingRule/Redirect/HttpRedirectCode"),
        known("RoutingRules/RoutingRule/Redirect/Protocol"),
        known("RoutingRules/RoutingRule/Redirect/ReplaceKeyPrefixWith"),
        known("RoutingRules/RoutingRule/Redirect/ReplaceKeyWith"),
    ],
};

/// The body of PutBucketRequestPayment.
pub const REQUEST_PAYMENT: Document = Document { root: "RequestPaymentConfiguration", elements: &[known("Payer")] };

/// The body of PutBucketAcl and PutObjectAcl.
pub const ACCESS_CONTROL_POLICY: Document = Document {
    root: "AccessControlPolicy",
    elements: &[
        known("Owner"),
        known("Owner/ID"),
        known("Owner/DisplayName"),
        known("AccessControlList"),
        known("AccessControlList/Grant"),
        known("AccessControlList/Grant/Permission"),
        known("AccessControlList/Grant/Grantee"),
        known("AccessControlList/Grant/Grantee/ID"),
        known("AccessControlList/Grant/Grantee/DisplayName"),
        known("AccessControlList/Grant/Grantee/URI"),
        unknown("AccessControlList/Grant/Grantee/EmailAddress", Code::MethodNotAllowed),
    ],
};

/// The body of PutBucketLifecycleConfiguration.
pub const LIFECYCLE: Document = Document {
    root: "LifecycleConfiguration",
    elements: &[
        known("Rule"),
        known("Rule/ID"),
        known("Rule/Status"),
        known("Rule/Prefix"),
        known("Rule/Filter"),
        known("Rule/Filter/Prefix"),
        known("Rule/Filter/Tag"),
        known("Rule/Filter/Tag/Key"),
        known("Rule/Filter/Tag/Value"),
        known("Rule/Filter/ObjectSizeGreaterThan"),
        known("Rule/Filter/ObjectSizeLessThan"),
        known("Rule/Filter/And"),
        known("Rule/Filter/And/Prefix"),
        known("Rule/Filter/And/Tag"),
        known("Rule/Filter/And/Tag/Key"),
        known("Rule/Filter/And/Tag/Value"),
        known("Rule/Filter/And/ObjectSizeGreaterThan"),
        known("Rule/Filter/And/ObjectSizeLessThan"),
        known("Rule/Expiration"),
        known("Rule/Expiration/Days"),
        known("Rule/Expiration/Date"),
        known("Rule/Expiration/ExpiredObjectDeleteMarker"),
        known("Rule/NoncurrentVersionExpiration"),
        known("Rule/NoncurrentVersionExpiration/NoncurrentDays"),
        known("Rule/NoncurrentVersionExpiration/NewerNoncurrentVersions"),
        known("Rule/AbortIncompleteMultipartUpload"),
        known("Rule/AbortIncompleteMultipartUpload/DaysAfterInitiation"),
        known("Rule/Transition"),
        known("Rule/Transition/Days"),
        known("Rule/Transition/Date"),
        known("Rule/Transition/StorageClass"),
        known("Rule/NoncurrentVersionTransition"),
        known("Rule/NoncurrentVersionTransition/NoncurrentDays"),
        known("Rule/NoncurrentVersionTransition/NewerNoncurrentVersions"),
        known("Rule/NoncurrentVersionTransition/StorageClass"),
    ],
};

/// The body of PutBucketReplication.
pub const REPLICATION: Document = Document {
    root: "ReplicationConfiguration",
    elements: &[
        known("Role"),
        known("Rule"),
        known("Rule/ID"),
        known("Rule/Priority"),
        known("Rule/Status"),
        known("Rule/Prefix"),
        known("Rule/Filter"),
        known("Rule/Filter/Prefix"),
        known("Rule/Filter/Tag"),
        known("Rule/Filter/Tag/Key"),
        known("Rule/Filter/Tag/Value"),
        known("Rule/Filter/Not"),
        known("Rule/Filter/Not/Prefix"),
        known("Rule/Filter/Not/Tag"),
        known("Rule/Filter/Not/Tag/Key"),
        known("Rule/Filter/Not/Tag/Value"),
        known("Rule/Filter/Not/Or"),
        known("Rule/Filter/Not/Or/Prefix"),
        known("Rule/Filter/Not/Or/Tag"),
        known("Rule/Filter/Not/Or/Tag/Key"),
        known("Rule/Filter/Not/Or/Tag/Value"),
        known("Rule/Filter/And"),
        known("Rule/Filter/And/Prefix"),
        known("Rule/Filter/And/Tag"),
        known("Rule/Filter/And/Tag/Key"),
        known("Rule/Filter/And/Tag/Value"),
        known("Rule/Filter/And/Not"),
        known("Rule/Filter/And/Not/Prefix"),
        known("Rule/Filter/And/Not/Tag"),
        known("Rule/Filter/And/Not/Tag/Key"),
        known("Rule/Filter/And/Not/Tag/Value"),
        known("Rule/Filter/And/Not/Or"),
        known("Rule/Filter/And/Not/Or/Prefix"),
        known("Rule/Filter/And/Not/Or/Tag"),
        known("Rule/Filter/And/Not/Or/Tag/Key"),
        known("Rule/Filter/And/Not/Or/Tag/Value"),
        known("Rule/DeleteMarkerReplication"),
        known("Rule/DeleteMarkerReplication/Status"),
        known("Rule/ExistingObjectReplication"),
        known("Rule/ExistingObjectReplication/Status"),
        known("Rule/SourceSelectionCriteria"),
        known("Rule/SourceSelectionCriteria/SseKmsEncryptedObjects"),
        known("Rule/SourceSelectionCriteria/SseKmsEncryptedObjects/Status"),
        known("Rule/SourceSelectionCriteria/ReplicaModifications"),
        known("Rule/SourceSelectionCriteria/ReplicaModifications/Status"),
        known("Rule/Destination"),
        known("Rule/Destination/Bucket"),
        known("Rule/Destination/StorageClass"),
        known("Rule/Destination/EncryptionConfiguration"),
        known("Rule/Destination/EncryptionConfiguration/ReplicaKmsKeyID"),
        unknown("Rule/Destination/EncryptionConfiguration/UseSourceMultiRegionKey", NotImplemented),
        unknown("Rule/Destination/Account", NotImplemented),
        unknown("Rule/Destination/AccessControlTranslation", NotImplemented),
        unknown("Rule/Destination/ReplicationTime", NotImplemented),
        unknown("Rule/Destination/Metrics", NotImplemented),
    ],
};

/// The body of PutBucketInventoryConfiguration.
pub const INVENTORY: Document = Document {
    root: "InventoryConfiguration",
    elements: &[
        known("Id"),
        known("IsEnabled"),
        known("Destination"),
        known("Destination/S3BucketDestination"),
        known("Destination/S3BucketDestination/AccountId"),
        known("Destination/S3BucketDestination/Bucket"),
        known("Destination/S3BucketDestination/Format"),
        known("Destination/S3BucketDestination/Prefix"),
        known("Destination/S3BucketDestination/Encryption"),
        known("Destination/S3BucketDestination/Encryption/SSE-S3"),
        known("Destination/S3BucketDestination/Encryption/SSE-KMS"),
        known("Destination/S3BucketDestination/Encryption/SSE-KMS/KeyId"),
        known("Filter"),
        known("Filter/Prefix"),
        known("IncludedObjectVersions"),
        known("OptionalFields"),
        known("OptionalFields/Field"),
        known("Schedule"),
        known("Schedule/Frequency"),
    ],
};

/// The body of PutBucketLogging.
pub const LOGGING: Document = Document {
    root: "BucketLoggingStatus",
    elements: &[
        known("LoggingEnabled"),
        known("LoggingEnabled/TargetBucket"),
        known("LoggingEnabled/TargetPrefix"),
        known("LoggingEnabled/TargetGrants"),
        unknown("LoggingEnabled/TargetGrants/Grant", NotImplemented),
        known("LoggingEnabled/TargetObjectKeyFormat"),
        known("LoggingEnabled/TargetObjectKeyFormat/SimplePrefix"),
        known("LoggingEnabled/TargetObjectKeyFormat/PartitionedPrefix"),
        known("LoggingEnabled/TargetObjectKeyFormat/PartitionedPrefix/PartitionDateSource"),
    ],
};

/// The body of PutBucketNotificationConfiguration.
pub const NOTIFICATION: Document = Document {
    root: "NotificationConfiguration",
    elements: &[
        known("TopicConfiguration"),
        known("TopicConfiguration/Id"),
        known("TopicConfiguration/Topic"),
        known("TopicConfiguration/Event"),
        known("TopicConfiguration/Filter"),
        known("TopicConfiguration/Filter/S3Key"),
        known("TopicConfiguration/Filter/S3Key/FilterRule"),
        known("TopicConfiguration/Filter/S3Key/FilterRule/Name"),
        known("TopicConfiguration/Filter/S3Key/FilterRule/Value"),
        known("QueueConfiguration"),
        known("QueueConfiguration/Id"),
        known("QueueConfiguration/Queue"),
        known("QueueConfiguration/Event"),
        known("QueueConfiguration/Filter"),
        known("QueueConfiguration/Filter/S3Key"),
        known("QueueConfiguration/Filter/S3Key/FilterRule"),
        known("QueueConfiguration/Filter/S3Key/FilterRule/Name"),
        known("QueueConfiguration/Filter/S3Key/FilterRule/Value"),
        unknown("CloudFunctionConfiguration", NotImplemented),
        unknown("EventBridgeConfiguration", NotImplemented),
    ],
};

/// The body of PutPublicAccessBlock.
pub const PUBLIC_ACCESS_BLOCK: Document = Document {
    root: "PublicAccessBlockConfiguration",
    elements: &[
        known("BlockPublicAcls"),
        known("IgnorePublicAcls"),
        known("BlockPublicPolicy"),
        known("RestrictPublicBuckets"),
    ],
};

/// The body of PutBucketOwnershipControls.
pub const OWNERSHIP_CONTROLS: Document =
    Document { root: "OwnershipControls", elements: &[known("Rule"), known("Rule/ObjectOwnership")] };

/// The body of PutBucketVersioning.
pub const VERSIONING: Document =
    Document { root: "VersioningConfiguration", elements: &[known("Status"), known("MfaDelete")] };

/// The body of PutObjectTagging and PutBucketTagging.
pub const TAGGING: Document = Document {
    root: "Tagging",
    elements: &[known("TagSet"), known("TagSet/Tag"), known("TagSet/Tag/Key"), known("TagSet/Tag/Value")],
};

/// The body of S3 Control's TagResource.
pub const TAG_RESOURCE: Document = Document {
    root: "TagResourceRequest",
    elements: &[known("Tags"), known("Tags/Tag"), known("Tags/Tag/Key"), known("Tags/Tag/Value")],
};

/// The body of PutObjectLockConfiguration.
pub const OBJECT_LOCK: Document = Document {
    root: "ObjectLockConfiguration",
    elements: &[
        known("ObjectLockEnabled"),
        known("Rule"),
        known("Rule/DefaultRetention"),
        known("Rule/DefaultRetention/Mode"),
        known("Rule/DefaultRetention/Days"),
        known("Rule/DefaultRetention/Years"),
        unknown("Rule/DefaultRetention/DefaultEventHold", NotImplemented),
    ],
};

/// The body of PutObjectRetention.
pub const RETENTION: Document = Document {
    root: "Retention",
    elements: &[
        known("Mode"),
        known("RetainUntilDate"),
        unknown("EventHold", NotImplemented),
        unknown("EventHoldDuration", NotImplemented),
    ],
};

/// The body of PutObjectLegalHold.
pub const LEGAL_HOLD: Document = Document { root: "LegalHold", elements: &[known("Status")] };

/// The body of PutBucketEncryption.
pub const BUCKET_ENCRYPTION: Document = Document {
    root: "ServerSideEncryptionConfiguration",
    elements: &[
        known("Rule"),
        known("Rule/ApplyServerSideEncryptionByDefault"),
        known("Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm"),
        known("Rule/ApplyServerSideEncryptionByDefault/KMSMasterKeyID"),
        known("Rule/BucketKeyEnabled"),
        known("Rule/BlockedEncryptionTypes"),
        known("Rule/BlockedEncryptionTypes/EncryptionType"),
    ],
};

/// The body of UpdateObjectEncryption.
pub const OBJECT_ENCRYPTION: Document = Document {
    root: "ObjectEncryption",
    elements: &[
        known("SSE-KMS"),
        known("SSE-KMS/KMSKeyArn"),
        known("SSE-KMS/BucketKeyEnabled"),
        unknown("SSE-S3", Code::InvalidRequest),
    ],
};

/// All request documents.
pub const ELEMENTS: &[&Document] = &[
    &COMPLETE,
    &DELETE,
    &COMMIT,
    &CREATE_BUCKET,
    &CORS,
    &WEBSITE,
    &REQUEST_PAYMENT,
    &ACCESS_CONTROL_POLICY,
    &LIFECYCLE,
    &REPLICATION,
    &INVENTORY,
    &LOGGING,
    &NOTIFICATION,
    &PUBLIC_ACCESS_BLOCK,
    &OWNERSHIP_CONTROLS,
    &VERSIONING,
    &TAGGING,
    &TAG_RESOURCE,
    &OBJECT_LOCK,
    &RETENTION,
    &LEGAL_HOLD,
    &BUCKET_ENCRYPTION,
    &OBJECT_ENCRYPTION,
];
