//! The condition keys of S3. Each has the value that the operation uses, so no other spelling gets past a policy.

use plinth_iam::policy::{ConditionKey, Context, Values};
use plinth_protocol::meta::Expectation;

use crate::context::RequestContext;
use crate::copy_source::parse_source;
use crate::dates::Seconds;
use crate::support::Operation::{self, *};

/// What a decision within a request is about.
#[derive(Clone, Copy)]
pub(crate) enum Item<'a> {
    /// What the path names.
    Target,
    /// A bucket that is to be created in this location.
    NewBucket(Option<&'a str>),
    /// A key of DeleteObjects, or the source of a copy.
    Key { version: Option<&'a str>, expectation: Option<&'a Expectation> },
    /// A listing that would show this key.
    Listing(&'a str),
}

/// The facts of an S3 request.
#[derive(Clone, Copy)]
pub(crate) struct S3Context<'a> {
    pub request: RequestContext<'a>,
    pub operation: Option<Operation>,
    /// Absent for an anonymous request.
    pub signed_at: Option<Seconds>,
    pub presigned: bool,
    pub item: Item<'a>,
}

impl S3Context<'_> {
    /// Returns the version that the item names.
    pub fn version(&self) -> Option<&str> {
        match self.item {
            Item::Target => self.request.head.query.get("versionId"),
            Item::Key { version, .. } => version,
            Item::NewBucket(_) | Item::Listing(_) => None,
        }
    }

    /// Returns what headers and parameters say of the target. The support table refuses them where they mean nothing.
    fn of_target(&self, key: &ConditionKey<'_>) -> Option<Values<'_>> {
        let (request, head) = (&self.request, self.request.head);
        match key {
            ConditionKey::Prefix if self.operation != Some(ListBuckets) => head.query.get("prefix").map(Values::from),
            ConditionKey::Delimiter => head.query.get("delimiter").filter(|text| !text.is_empty()).map(Values::from),
            ConditionKey::MaxKeys => head.query.get("max-keys")?.parse::<u64>().ok().map(Values::from),
            ConditionKey::IfMatch => Some(head.header("if-match").ok()??.trim_matches('"').to_ascii_lowercase().into()),
            ConditionKey::IfNoneMatch => request.header("if-none-match"),
            ConditionKey::ObjectCreationOperation => match self.operation? {
                PutObject | CopyObject | CompleteMultipartUpload => Some(true.into()),
                CreateMultipartUpload | UploadPart | UploadPartCopy => Some(false.into()),
                _ => None,
            },
            ConditionKey::CopySource => {
                let source = parse_source(&head.header("x-amz-copy-source").ok()??).ok()?;
                Some(format!("{}/{}", source.bucket, source.key).into())
            }
            ConditionKey::MetadataDirective if self.operation == Some(CopyObject) => {
                request.header("x-amz-metadata-directive")
            }
            ConditionKey::Acl => request.header("x-amz-acl"),
            ConditionKey::GrantFullControl => request.header("x-amz-grant-full-control"),
            ConditionKey::GrantRead => request.header("x-amz-grant-read"),
            ConditionKey::GrantReadAcp => request.header("x-amz-grant-read-acp"),
            ConditionKey::GrantWrite => request.header("x-amz-grant-write"),
            ConditionKey::GrantWriteAcp => request.header("x-amz-grant-write-acp"),
            ConditionKey::ObjectOwnership => request.header("x-amz-object-ownership"),
            ConditionKey::StorageClass => request.header("x-amz-storage-class"),
            // Requests with these are refused. One that a policy allows learns that, instead of being denied.
            ConditionKey::ServerSideEncryption
            | ConditionKey::ServerSideEncryptionKmsKeyId
            | ConditionKey::ServerSideEncryptionCustomerAlgorithm
            | ConditionKey::WebsiteRedirectLocation => request.header(key.to_string().strip_prefix("s3:")?),
            _ => request.get(key),
        }
    }
}

impl Context for S3Context<'_> {
    fn get(&self, key: &ConditionKey<'_>) -> Option<Values<'_>> {
        let request = &self.request;
        match (key, self.item) {
            (ConditionKey::AuthType, _) if self.presigned => Some("REST-QUERY-STRING".into()),
            (ConditionKey::AuthType, _) => self.signed_at.map(|_| "REST-HEADER".into()),
            (ConditionKey::SignatureVersion, _) => self.signed_at.map(|_| "AWS4-HMAC-SHA256".into()),
            (ConditionKey::SignatureAge, _) if self.presigned => {
                let signed_ms = u64::try_from(self.signed_at?.0).unwrap_or(0).saturating_mul(1000);
                Some(request.now_ms.saturating_sub(signed_ms).into())
            }
            (ConditionKey::ContentSha256, _) => {
                request.header("x-amz-content-sha256").or(Some("UNSIGNED-PAYLOAD".into()))
            }
            (ConditionKey::TlsVersion, _) => request.head.tls_version.map(Values::from),
            (ConditionKey::VersionId, _) => self.version().map(Values::from),
            (ConditionKey::LocationConstraint, Item::NewBucket(location)) => location.map(Values::from),
            (ConditionKey::Prefix, Item::Listing(key)) => Some(key.into()),
            (ConditionKey::IfMatch, Item::Key { expectation, .. }) => {
                Some(expectation?.etag.as_deref().unwrap_or("*").to_ascii_lowercase().into())
            }
            (_, Item::Target | Item::NewBucket(_)) => self.of_target(key),
            (_, Item::Key { .. } | Item::Listing(_)) => request.get(key),
        }
    }
}
