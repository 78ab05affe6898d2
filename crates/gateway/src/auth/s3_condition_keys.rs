//! The policy condition keys of S3 requests. Each key has the value that the operation itself uses, so that no
//! alternative spelling bypasses a policy.

use plinth_iam::policy::{ConditionKey, Context, Values};
use plinth_protocol::keys::encryption::Envelope;
use plinth_protocol::meta::{Expectation, ExpectationKind};
use plinth_protocol::object::lock::{DAY_MS, ObjectLock};
use plinth_protocol::object::{ObjectRow, Tags};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::auth::condition_keys::RequestContext;
use crate::http::dates::Seconds;
use crate::http::head::Entry;
use crate::object::copy_source::parse_source;
use crate::object::{encryption, lock, tags};
use crate::support::Operation::{self, *};

/// What a decision within a request is about.
#[derive(Clone, Copy)]
pub(crate) enum Item<'a> {
    /// What the path names.
    Target,
    /// A bucket that is to be created in this location.
    NewBucket(Option<&'a str>),
    /// A key in the body, or the source of a copy.
    Key { version: Option<&'a str>, expectation: Option<&'a Expectation> },
    /// The destination of a rename, or of a copy within a commit.
    Copy { expectation: Option<&'a Expectation>, source: &'a str, stated: &'a Stated },
    /// A listing that would show this key.
    Listing(&'a str),
    /// A version whose tags or lock a replica would set.
    Replica { version: &'a str, stated: &'a Stated },
    /// What the path names, as if the request had the header of this key: its body says the same.
    Implied(ConditionKey<'static>, &'a str),
    /// All objects that have these tags.
    Tagged(&'a Tags),
    /// A bucket that is to get or lose these tags.
    BucketTags(&'a Tags),
}

/// The tags and the lock that a request would give an object.
#[derive(Clone, Default)]
pub(crate) struct Stated {
    pub tags: Tags,
    pub lock: ObjectLock,
}

/// The facts that are not in a request's head. They are fetched only if a policy asks for them.
#[derive(Default)]
pub(crate) struct Later<'a> {
    /// The object's row, once it has been read.
    pub row: Option<&'a ObjectRow>,
    /// What the body says, once it has arrived.
    pub stated: Option<&'a Stated>,
    /// Whether a policy has asked for the tags of the row, or for what is stated.
    pub asked_row: AtomicBool,
    pub asked_stated: AtomicBool,
    /// The envelope of the request's upload, once it has been read, and whether a policy has asked for its encryption.
    pub upload: Option<&'a Envelope>,
    pub asked_encryption: AtomicBool,
}

/// The facts of an S3 request.
#[derive(Clone, Copy)]
pub(crate) struct S3Context<'a> {
    pub request: RequestContext<'a>,
    pub operation: Option<Operation>,
    /// Absent for an anonymous request.
    pub signed_at: Option<Seconds>,
    pub presigned: bool,
    pub is_v2: bool,
    pub item: Item<'a>,
    pub later: Option<&'a Later<'a>>,
}

impl<'a> S3Context<'a> {
    /// Returns the version that the item names.
    pub fn version(&self) -> Option<&'a str> {
        match self.item {
            Item::Target | Item::Implied(..) => self.request.head.query.get("versionId"),
            Item::Key { version, .. } => version,
            Item::Replica { version, .. } => Some(version),
            Item::NewBucket(_) | Item::Copy { .. } | Item::Listing(_) | Item::Tagged(_) | Item::BucketTags(_) => None,
        }
    }

    /// Returns a key about the tags or the lock that the request sets.
    fn of_stated(&self, key: &ConditionKey<'_>) -> Option<Values<'static>> {
        let Stated { tags, lock } = match (self.item, self.later) {
            (Item::Copy { stated, .. } | Item::Replica { stated, .. }, _)
            | (_, Some(&Later { stated: Some(stated), .. })) => stated.clone(),
            (_, later) => {
                later.inspect(|later| later.asked_stated.store(true, Ordering::Relaxed));
                // The operation refuses headers that can't be read.
                let lock = lock::from_headers(self.request.head).ok()?.unwrap_or_default();
                Stated { tags: tags::from_header(self.request.head).ok()?, lock }
            }
        };
        Some(match key {
            ConditionKey::RequestObjectTag(name) => tag_value(&tags, name)?.to_owned().into(),
            ConditionKey::RequestObjectTagKeys => tags.into_iter().map(|(key, _)| key).collect(),
            ConditionKey::ObjectLockLegalHold => lock::hold_name(lock.legal_hold?).into(),
            ConditionKey::ObjectLockMode => lock::mode_name(lock.retention?.mode).into(),
            ConditionKey::ObjectLockRetainUntilDate => lock::show_date(lock.retention?.until_ms).into(),
            _ => lock.retention?.until_ms.saturating_sub(self.request.now_ms).div_ceil(DAY_MS).into(),
        })
    }

    /// Returns the method of encryption or the key id: the upload's if that has been read, else the header's.
    fn of_encryption(&self, key: &ConditionKey<'_>) -> Option<Values<'_>> {
        self.later.inspect(|later| later.asked_encryption.store(true, Ordering::Relaxed));
        match (self.later.and_then(|later| later.upload), key) {
            (Some(envelope), ConditionKey::ServerSideEncryption) => encryption::method(envelope).map(Values::from),
            (Some(envelope), _) => Some(envelope.kms.as_ref()?.key_id.as_str().into()),
            (None, _) => self.request.header(key.to_string().strip_prefix("s3:")?),
        }
    }

    /// Returns what headers and parameters say of the target. The support table refuses or removes them where they mean nothing.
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
            ConditionKey::RequestObjectTag(_)
            | ConditionKey::RequestObjectTagKeys
            | ConditionKey::ObjectLockLegalHold
            | ConditionKey::ObjectLockMode
            | ConditionKey::ObjectLockRetainUntilDate
            | ConditionKey::ObjectLockRemainingRetentionDays => self.of_stated(key),
            ConditionKey::Acl => request.header("x-amz-acl"),
            ConditionKey::GrantFullControl => request.header("x-amz-grant-full-control"),
            ConditionKey::GrantRead => request.header("x-amz-grant-read"),
            ConditionKey::GrantReadAcp => request.header("x-amz-grant-read-acp"),
            ConditionKey::GrantWrite => request.header("x-amz-grant-write"),
            ConditionKey::GrantWriteAcp => request.header("x-amz-grant-write-acp"),
            ConditionKey::ObjectOwnership => request.header("x-amz-object-ownership"),
            ConditionKey::WebsiteRedirectLocation => request.header("x-amz-website-redirect-location"),
            ConditionKey::StorageClass => request.header("x-amz-storage-class"),
            ConditionKey::ServerSideEncryption | ConditionKey::ServerSideEncryptionKmsKeyId => self.of_encryption(key),
            ConditionKey::ServerSideEncryptionCustomerAlgorithm => {
                request.header("x-amz-server-side-encryption-customer-algorithm")
            }
            _ => request.get(key),
        }
    }
}

impl Context for S3Context<'_> {
    fn get(&self, key: &ConditionKey<'_>) -> Option<Values<'_>> {
        let request = &self.request;
        match (key, self.item) {
            (ConditionKey::AuthType, _) if request.head.entry == Entry::Form => self.signed_at.map(|_| "POST".into()),
            (ConditionKey::AuthType, _) if self.presigned => Some("REST-QUERY-STRING".into()),
            (ConditionKey::AuthType, _) => self.signed_at.map(|_| "REST-HEADER".into()),
            (ConditionKey::SignatureVersion, _) if self.is_v2 => Some("AWS".into()),
            (ConditionKey::SignatureVersion, _) => self.signed_at.map(|_| "AWS4-HMAC-SHA256".into()),
            (ConditionKey::SignatureAge, _) if self.presigned => {
                let signed_ms = u64::try_from(self.signed_at?.0).unwrap_or(0).saturating_mul(1000);
                Some(request.now_ms.saturating_sub(signed_ms).into())
            }
            (ConditionKey::ContentSha256, _) => {
                request.header("x-amz-content-sha256").or(Some("UNSIGNED-PAYLOAD".into()))
            }
            (ConditionKey::TlsVersion, _) => request.head.tls_version.map(Values::from),
            (_, Item::Implied(implied, value)) if *key == implied => Some(value.into()),
            (ConditionKey::ExistingObjectTag(name), Item::Tagged(tags)) => tag_value(tags, name).map(Values::from),
            (ConditionKey::ExistingObjectTag(name), _) => {
                let later = self.later?;
                later.asked_row.store(true, Ordering::Relaxed);
                tag_value(&later.row?.tags, name).map(Values::from)
            }
            (ConditionKey::TagKeys, Item::BucketTags(tags)) => Some(tags.iter().map(|(key, _)| key).collect()),
            (ConditionKey::RequestTag(name), Item::BucketTags(tags)) if self.operation == Some(TagResource) => {
                tag_value(tags, name).map(Values::from)
            }
            (ConditionKey::VersionId, _) => self.version().map(Values::from),
            (ConditionKey::LocationConstraint, Item::NewBucket(location)) => location.map(Values::from),
            (ConditionKey::Prefix, Item::Listing(key)) => Some(key.into()),
            (ConditionKey::IfMatch, Item::Key { expectation, .. } | Item::Copy { expectation, .. }) => {
                let matching = expectation.filter(|expectation| expectation.kind != ExpectationKind::Absent)?;
                Some(matching.etag.as_deref().unwrap_or("*").to_ascii_lowercase().into())
            }
            (ConditionKey::IfNoneMatch, Item::Key { expectation, .. } | Item::Copy { expectation, .. }) => {
                (expectation?.kind == ExpectationKind::Absent).then_some("*".into())
            }
            (ConditionKey::ObjectCreationOperation, _) if matches!(self.operation, Some(RenameObject | Commit)) => {
                Some(true.into())
            }
            (ConditionKey::CopySource, Item::Copy { source, .. }) => {
                Some(format!("{}/{source}", request.head.bucket()).into())
            }
            (ConditionKey::RequestObjectTag(_) | ConditionKey::RequestObjectTagKeys, Item::Copy { .. }) => {
                self.of_stated(key)
            }
            (_, Item::Target | Item::NewBucket(_) | Item::Replica { .. } | Item::Implied(..)) => self.of_target(key),
            (_, Item::Key { .. } | Item::Copy { .. } | Item::Listing(_) | Item::Tagged(_) | Item::BucketTags(_)) => {
                request.get(key)
            }
        }
    }
}

/// Returns the value of a tag. Condition keys ignore case and tags don't, so the exact key goes first.
fn tag_value<'a>(tags: &'a Tags, name: &str) -> Option<&'a str> {
    let exact = tags.iter().find(|(key, _)| key == name);
    exact.or_else(|| tags.iter().find(|(key, _)| key.to_lowercase() == name.to_lowercase())).map(|(_, value)| &**value)
}
