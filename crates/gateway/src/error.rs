//! S3 errors: every error code with its HTTP status and its message. No other file spells out the codes.
//!
//! An [`S3Error`] carries the parts that clients parse: the code, a message, and the extra elements that belong to the
//! code (`BucketName`, `Key`, `CanonicalRequest` …). Failures of the cluster and refusals by the metadata are
//! translated into codes here. The messages are spelled as AWS sends them, with its uneven punctuation, because some
//! clients compare them.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use plinth_protocol::meta::{Refusal, RefusalKind};
use plinth_protocol::{Failure, FailureKind};
use std::borrow::Cow;
use std::fmt;

use crate::xml::Writer;

macro_rules! codes {
    ($($code:ident $status:literal $text:literal;)*) => {
        /// An S3 error code.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[allow(missing_docs)]
        pub enum Code { $(#[doc = $text] $code,)* }

        impl Code {
            /// Every code, for tables and tests.
            pub const ALL: &'static [Code] = &[$(Code::$code,)*];

            /// Returns the name as it stands in `<Code>`.
            pub const fn name(self) -> &'static str {
                match self { $(Code::$code => stringify!($code),)* }
            }

            /// Returns the HTTP status.
            pub const fn status(self) -> u16 {
                match self { $(Code::$code => $status,)* }
            }

            /// Returns the sentence that stands in `<Message>` where nothing more precise is known.
            pub const fn text(self) -> &'static str {
                match self { $(Code::$code => $text,)* }
            }
        }
    };
}

codes! {
    NotModified 304 "Not Modified";

    InvalidArgument 400 "Invalid Argument";
    InvalidRequest 400 "Invalid Request";
    BadRequest 400 "The request is not valid.";
    MalformedPOSTRequest 400 "The body of your POST request is not well-formed multipart/form-data.";
    MaxPostPreDataLengthExceededError 400 "Your POST request fields preceding the upload file were too large.";
    InvalidPolicyDocument 400 "The policy of the form is not valid.";
    InvalidRedirectLocation 400 "The website redirect location must begin with 'http://', 'https://' or '/', and have at most 2 KiB.";
    InvalidURI 400 "Couldn't parse the specified URI.";
    MalformedXML 400 "The XML you provided was not well-formed or did not validate against our published schema";
    InvalidBucketName 400 "The specified bucket is not valid.";
    KeyTooLongError 400 "Your key is too long";
    MetadataTooLarge 400 "Your metadata headers exceed the maximum allowed metadata size";
    RequestHeaderSectionTooLarge 400 "Your request header section exceeds the maximum allowed size.";
    MaxMessageLengthExceeded 400 "Your request was too large.";
    EntityTooLarge 400 "Your proposed upload exceeds the maximum allowed size";
    InvalidPart 400 "One or more of the specified parts could not be found.  The part may not have been uploaded, or the specified entity tag may not match the part's entity tag.";
    InvalidPartOrder 400 "The list of parts was not in ascending order. Parts must be ordered by part number.";
    EntityTooSmall 400 "Your proposed upload is smaller than the minimum allowed size";
    BadDigest 400 "The checksum or Content-MD5 you specified did not match what we received.";
    InvalidDigest 400 "The Content-MD5 you specified was invalid.";
    XAmzContentSHA256Mismatch 400 "The provided 'x-amz-content-sha256' header does not match what was computed.";
    IncompleteBody 400 "You did not provide the number of bytes specified by the length headers.";
    MalformedTrailerError 400 "The request contained trailing data that was not well-formed or did not conform to our published schema.";
    AuthorizationHeaderMalformed 400 "The authorization header that you provided is not valid.";
    AuthorizationQueryParametersError 400 "The authorization query parameters that you provided are not valid.";
    InvalidToken 400 "The provided token is malformed or otherwise not valid.";
    ExpiredToken 400 "The provided token has expired.";
    RequestTimeout 400 "Your socket connection to the server was not read from or written to within the timeout period.";
    InvalidStorageClass 400 "The storage class you specified is not valid";
    AccessControlListNotSupported 400 "The bucket does not allow ACLs";
    InvalidTag 400 "The tag provided was not a valid tag.";
    IllegalVersioningConfigurationException 400 "The Versioning element must be specified";
    MissingRequestBodyError 400 "Request Body is empty";
    InvalidWriteOffset 400 "The write offset value that you specified does not match the current object size.";
    EncryptionTypeMismatch 400 "The object has another encryption than the request names.";
    InvalidEncryptionAlgorithmError 400 "The encryption algorithm is not valid. The only valid one is AES256.";
    TooManyParts 400 "You have attempted to add more parts than the maximum of 10000 that are allowed for this object.";
    TooManyConfigurations 400 "You are attempting to create a new configuration but have already reached the limit.";
    IdMismatch 400 "The id in the document is not the one in the request's query.";
    InvalidS3DestinationBucket 400 "The destination must be the ARN of a bucket.";
    InvalidTargetBucketForLogging 400 "The target bucket for logging does not exist, or has another owner than the logged bucket.";
    MalformedPolicy 400 "Policies must be valid JSON in UTF-8.";
    MalformedACLError 400 "The XML you provided was not well-formed or did not validate against our published schema";
    MissingSecurityHeader 400 "Your request was missing a required header";
    UnexpectedContent 400 "This request does not support content";
    InvalidBucketAclWithObjectOwnership 400 "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting";
    InvalidBucketAclWithBlockPublicAccessError 400 "Bucket cannot have public ACLs set with BlockPublicAccess enabled";
    IdempotencyParameterMismatch 400 "The request uses a client token of an earlier request with other parameters.";

    AccessDenied 403 "Access Denied";
    AccessForbidden 403 "CORSResponse: This CORS request is not allowed. No rule of the bucket has its origin, method and headers.";
    InvalidAccessKeyId 403 "The AWS Access Key Id you provided does not exist in our records.";
    SignatureDoesNotMatch 403 "The request signature we calculated does not match the signature you provided. Check your key and signing method.";
    RequestTimeTooSkewed 403 "The difference between the request time and the current time is too large.";
    InvalidChunkSizeError 403 "A chunk of the body is larger than allowed.";

    NoSuchBucket 404 "The specified bucket does not exist";
    NoSuchKey 404 "The specified key does not exist.";
    NoSuchVersion 404 "The specified version does not exist.";
    NoSuchTagSet 404 "The TagSet does not exist";
    ObjectLockConfigurationNotFoundError 404 "Object Lock configuration does not exist for this bucket";
    NoSuchObjectLockConfiguration 404 "The specified object does not have a ObjectLock configuration";
    NoSuchUpload 404 "The specified upload does not exist. The upload ID may be invalid, or the upload may have been aborted or completed.";
    NoSuchCORSConfiguration 404 "The CORS configuration does not exist";
    NoSuchWebsiteConfiguration 404 "The specified bucket does not have a website configuration";
    NoSuchBucketPolicy 404 "The bucket policy does not exist";
    NoSuchPublicAccessBlockConfiguration 404 "The public access block configuration was not found";
    ReplicationConfigurationNotFoundError 404 "The replication configuration was not found";
    NoSuchLifecycleConfiguration 404 "The lifecycle configuration does not exist";
    OwnershipControlsNotFoundError 404 "The bucket ownership controls were not found";
    ServerSideEncryptionConfigurationNotFoundError 404 "New objects of this bucket are not encrypted by default.";
    NoSuchConfiguration 404 "The specified configuration does not exist.";

    MethodNotAllowed 405 "The specified method is not allowed against this resource.";

    BucketAlreadyExists 409 "The requested bucket name is not available. Select a different name and try again.";
    BucketAlreadyOwnedByYou 409 "Your previous request to create the named bucket succeeded and you already own it.";
    TooManyBuckets 400 "You have attempted to create more buckets than allowed.";
    BucketNotEmpty 409 "The bucket you tried to delete is not empty";
    StaleGeneration 409 "The replica was written before the last failover or failback of this bucket.";
    VersionDeleted 409 "The version was deleted in this bucket, and is not taken again.";
    InvalidBucketState 409 "The request is not valid with the current state of the bucket.";
    OperationAborted 409 "A conflicting operation is in progress against this resource. Try again.";
    ConditionalRequestConflict 409 "A conflicting operation occurred during this request. Nothing was changed; try again.";

    MissingContentLength 411 "You must provide the Content-Length HTTP header.";
    PreconditionFailed 412 "At least one of the pre-conditions you specified did not hold";
    QuotaExceeded 403 "The request would exceed a quota.";
    InvalidRange 416 "The requested range is not satisfiable";
    InvalidPartNumber 416 "The requested partnumber is not satisfiable";

    InternalError 500 "An internal error occurred. Try again.";
    NotImplemented 501 "A header or operation you provided implies functionality that is not implemented.";
    SlowDown 503 "Reduce your request rate.";
    ServiceUnavailable 503 "The service is unavailable now. Try again.";
    InsufficientStorage 507 "The cluster is full.";
}

/// What a client is told of a change that may or may not have happened.
const UNDECIDED: &str =
    "The outcome of the request is not known now. Retry it; with a client token, the retry determines the outcome.";

/// Longest text that an answer repeats of its request, in bytes. A key fits.
pub(crate) const ECHO_BYTES_MAX: usize = 1 << 10;

/// Cuts a text that may come from the request to [`ECHO_BYTES_MAX`].
pub(crate) fn echo(text: &str) -> &str {
    &text[..text.floor_char_boundary(ECHO_BYTES_MAX)]
}

fn cut(text: Cow<'static, str>) -> Cow<'static, str> {
    if text.len() > ECHO_BYTES_MAX { echo(&text).to_owned().into() } else { text }
}

/// Seconds that `Retry-After` names where the failure does not say.
const RETRY_AFTER_S: u64 = 1;

/// An error as a client sees it. Small to move: everything is behind one pointer.
#[derive(Debug, thiserror::Error)]
#[error("{}: {}", .0.code.name(), .0.message)]
pub struct S3Error(Box<Inner>);

#[derive(Debug)]
struct Inner {
    code: Code,
    message: Cow<'static, str>,
    elements: Vec<(&'static str, String)>,
    headers: Vec<(HeaderName, HeaderValue)>,
    closes: bool,
    is_over_rate: bool,
    /// What the cluster said: for the log, never for the client.
    cause: Option<String>,
    /// Which policy has denied it: for the audit trail, never for the client.
    denial: Option<String>,
}

/// What an operation answers.
pub type S3Result<T> = Result<T, S3Error>;

impl From<Code> for S3Error {
    fn from(code: Code) -> Self {
        S3Error::new(code, code.text())
    }
}

impl Code {
    /// Makes the error with a sentence of its own.
    pub fn with(self, message: impl Into<Cow<'static, str>>) -> S3Error {
        S3Error::new(self, message)
    }

    /// Makes an `Err` with a sentence of its own.
    pub fn fail<T>(self, message: impl Into<Cow<'static, str>>) -> S3Result<T> {
        Err(S3Error::new(self, message))
    }
}

impl S3Error {
    /// Makes an error with a sentence of its own.
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        S3Error(Box::new(Inner {
            code,
            message: cut(message.into()),
            elements: Vec::new(),
            headers: Vec::new(),
            closes: false,
            is_over_rate: false,
            cause: None,
            denial: None,
        }))
    }

    /// Makes the refusal of something that is not implemented, by its name.
    pub fn not_implemented(what: &str) -> Self {
        S3Error::new(Code::NotImplemented, format!("{what} is not implemented.")).element("Header", what)
    }

    /// Returns `MalformedXML` that names the element at fault.
    pub fn wrong_element(name: &str) -> Self {
        Code::MalformedXML
            .with(format!("The XML element {name} is missing, repeated, or has content that is not valid there."))
    }

    /// Makes an `InvalidArgument` that names the argument and its value, unless that is a key.
    pub fn argument(name: &str, value: &str, message: impl Into<Cow<'static, str>>) -> Self {
        let value = if holds_a_key(name) { "" } else { value };
        S3Error::new(Code::InvalidArgument, message).element("ArgumentName", name).element("ArgumentValue", value)
    }

    /// Adds an element after `<Message>`.
    pub fn element(mut self, name: &'static str, text: impl Into<String>) -> Self {
        self.0.elements.push((name, cut(Cow::Owned(text.into())).into_owned()));
        self
    }

    /// Adds a response header.
    pub fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.0.headers.push((name, value));
        self
    }

    /// Says the same for a request that only reads: there is no outcome to settle.
    pub fn for_a_read(mut self) -> Self {
        if self.0.code == Code::ServiceUnavailable {
            self.0.message = Code::ServiceUnavailable.text().into();
        }
        self
    }

    /// Makes the connection close after the answer.
    pub fn closing(mut self) -> Self {
        self.0.closes = true;
        self
    }

    /// Notes that the account has exceeded a rate that an operator has set: the cluster is not at fault.
    pub(crate) fn over_rate(mut self) -> Self {
        self.0.is_over_rate = true;
        self
    }

    /// Returns under which reason the error counts as a refusal, if it does.
    pub(crate) fn refusal(&self) -> Option<&'static str> {
        match self.0.code {
            Code::SlowDown if self.0.is_over_rate => Some(crate::metrics::OVER_RATE),
            Code::SlowDown => Some("throttle"),
            Code::QuotaExceeded => Some("quota"),
            _ => None,
        }
    }

    /// Notes what the cluster said, for [`S3Error::tell`].
    pub fn because(mut self, cause: impl ToString) -> Self {
        self.0.cause = Some(cause.to_string());
        self
    }

    /// Notes why authorisation has refused.
    pub(crate) fn denied_by(mut self, denial: String) -> Self {
        self.0.denial = Some(denial);
        self
    }

    /// Returns why authorisation has refused, if it has.
    pub(crate) fn denial(&self) -> Option<&str> {
        self.0.denial.as_deref()
    }

    /// Tells the log what the cluster said, under the id of the request that it kept from success.
    pub fn tell(&self, request_id: &str) {
        let Some(cause) = &self.0.cause else { return };
        if self.0.code == Code::InternalError {
            tracing::error!(event = "s3_failed", request_id, %cause, "request failed inside the cluster");
        } else {
            tracing::warn!(event = "s3_failed", request_id, %cause, "cluster cannot decide now");
        }
    }

    /// Returns what the client is told.
    pub(crate) fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns the code.
    pub fn code(&self) -> Code {
        self.0.code
    }

    /// Returns whether the connection is to close after the answer.
    pub fn closes(&self) -> bool {
        self.0.closes
    }

    /// Returns the HTTP status.
    pub fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.0.code.status()).expect("the table holds valid statuses")
    }

    /// Adds the error's own headers to a response.
    pub fn write_headers(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.0.headers {
            headers.insert(name.clone(), value.clone());
        }
    }

    /// Writes `<Error>` with its particulars, without the XML declaration.
    pub fn write_xml(&self, xml: &mut Writer, resource: &str, request_id: &str, host_id: &str) {
        xml.open("Error");
        xml.text("Code", self.0.code.name());
        xml.text("Message", &self.0.message);
        for (name, value) in &self.0.elements {
            xml.text(name, value);
        }
        xml.text("Resource", echo(resource));
        xml.text("RequestId", request_id);
        xml.text("HostId", host_id);
        xml.close("Error");
    }

    /// Returns the elements that have been added.
    pub fn elements(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.elements.iter().map(|(name, text)| (*name, text.as_str()))
    }

    /// Returns whether an element of this name has been added.
    pub fn has_element(&self, name: &str) -> bool {
        self.element_text(name).is_some()
    }

    /// Returns the text of an element that has been added.
    pub fn element_text(&self, name: &str) -> Option<&str> {
        self.0.elements.iter().find(|(element, _)| *element == name).map(|(_, text)| text.as_str())
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Returns whether a header, a parameter or a field holds a key of SSE-C, which no error repeats.
pub(crate) fn holds_a_key(name: &str) -> bool {
    name.to_ascii_lowercase().ends_with("-encryption-customer-key")
}

fn retry_after(milliseconds: Option<u64>) -> HeaderValue {
    HeaderValue::from(milliseconds.map_or(RETRY_AFTER_S, |ms| ms.div_ceil(1000).max(1)))
}

impl From<Failure> for S3Error {
    /// Spells a failure of the cluster. Nothing that might have happened is called a 4xx.
    fn from(failure: Failure) -> Self {
        let retry = retry_after(failure.retry_after_ms);
        match failure.kind {
            FailureKind::Busy => S3Error::from(Code::SlowDown).header(header::RETRY_AFTER, retry).because(failure),
            FailureKind::Full => S3Error::from(Code::InsufficientStorage).because(failure),
            FailureKind::Conflict => S3Error::from(Code::OperationAborted),
            FailureKind::NotFound | FailureKind::Corrupt | FailureKind::Internal | FailureKind::Invalid => {
                S3Error::from(Code::InternalError).because(failure)
            }
            FailureKind::Unknown => {
                let error = S3Error::new(Code::ServiceUnavailable, UNDECIDED).header(header::RETRY_AFTER, retry);
                error.because(failure)
            }
            FailureKind::Unavailable | FailureKind::NotLeader | FailureKind::Fenced | FailureKind::Denied => {
                S3Error::from(Code::ServiceUnavailable).header(header::RETRY_AFTER, retry).because(failure)
            }
        }
    }
}

impl From<RefusalKind> for S3Error {
    fn from(kind: RefusalKind) -> Self {
        Refusal { kind, text: String::new() }.into()
    }
}

const LOCKED: &str = "Access Denied because object protected by object lock.";
const SHREDDED: &str = "The encryption key of this bucket has been destroyed.";
const FROZEN: &str = "The bucket is frozen while an operator's shred checks it.";
const STANDBY: &str = "The bucket is a standby: another location takes its writes.";
const IN_FUTURE: &str = "The time of the replica is in the future.";
const READ_ONLY: &str = "The bucket is a snapshot, which is read-only. Only an operator can delete it.";
const NOT_READY: &str = "The bucket is a snapshot or a clone that is not complete.";
const NO_LOCK: &str = "Bucket is missing Object Lock Configuration";
const RETENTION_OVER: &str = "The retain until date must be in the future!";

fn to_retry(error: S3Error) -> S3Error {
    error.header(header::RETRY_AFTER, retry_after(None))
}

impl From<Refusal> for S3Error {
    /// Spells a decided refusal of the namespace.
    fn from(refusal: Refusal) -> Self {
        let cause = || format!("{:?}: {}", refusal.kind, refusal.text);
        let code = match refusal.kind {
            RefusalKind::PreconditionFailed => Code::PreconditionFailed,
            RefusalKind::NoSuchKey => Code::NoSuchKey,
            RefusalKind::NoSuchBucket => Code::NoSuchBucket,
            RefusalKind::NoSuchUpload => Code::NoSuchUpload,
            RefusalKind::NoSuchVersion => Code::NoSuchVersion,
            RefusalKind::DeleteMarker => Code::MethodNotAllowed,
            RefusalKind::ObjectLocked => return Code::AccessDenied.with(LOCKED),
            RefusalKind::NoSuchKek => return Code::AccessDenied.with(SHREDDED),
            RefusalKind::KmsUnavailable | RefusalKind::KekTooOld => Code::ServiceUnavailable,
            RefusalKind::WrongShard | RefusalKind::TryAgain => Code::ServiceUnavailable,
            RefusalKind::BucketFrozen => return Code::ServiceUnavailable.with(FROZEN),
            RefusalKind::ReadOnlyBucket => return Code::AccessDenied.with(READ_ONLY),
            RefusalKind::BucketNotReady => return Code::InvalidBucketState.with(NOT_READY),
            RefusalKind::VersionInUse | RefusalKind::Forbidden => return Code::AccessDenied.with(refusal.text),
            RefusalKind::LockNotEnabled => return Code::InvalidRequest.with(NO_LOCK),
            RefusalKind::RetentionOver => return Code::InvalidArgument.with(RETENTION_OVER),
            RefusalKind::WrongBucketState => Code::InvalidBucketState,
            RefusalKind::Standby => return Code::InvalidBucketState.with(STANDBY),
            RefusalKind::StaleGeneration => Code::StaleGeneration,
            RefusalKind::VersionDeleted => Code::VersionDeleted,
            RefusalKind::SourceInFuture => return Code::InvalidArgument.with(IN_FUTURE),
            RefusalKind::NoSuchDocument => Code::NoSuchConfiguration,
            RefusalKind::TooManyDocuments => Code::TooManyConfigurations,
            RefusalKind::WrongOffset => Code::InvalidWriteOffset,
            RefusalKind::SourceChanged => Code::ConditionalRequestConflict,
            RefusalKind::TooManyBuckets => Code::TooManyBuckets,
            RefusalKind::NoSuchAccount => Code::AccessDenied,
            RefusalKind::BucketNotEmpty => Code::BucketNotEmpty,
            RefusalKind::BucketExists | RefusalKind::AlreadyExists => Code::BucketAlreadyExists,
            RefusalKind::BucketOwnedByYou => Code::BucketAlreadyOwnedByYou,
            RefusalKind::InvalidPart => Code::InvalidPart,
            RefusalKind::InvalidPartOrder => Code::InvalidPartOrder,
            RefusalKind::PartTooSmall => Code::EntityTooSmall,
            RefusalKind::LimitExceeded | RefusalKind::SizeMismatch | RefusalKind::InvalidChecksum => {
                Code::InvalidRequest
            }
            RefusalKind::QuotaExceeded => return S3Error::new(Code::QuotaExceeded, refusal.text),
            RefusalKind::QueueFull => return to_retry(S3Error::new(Code::ServiceUnavailable, refusal.text)),
            RefusalKind::BadDigest => Code::BadDigest,
            RefusalKind::TokenMismatch => Code::IdempotencyParameterMismatch,
            RefusalKind::ObjectTooLarge => Code::EntityTooLarge,
            RefusalKind::WriterFenced
            | RefusalKind::StaleEpoch
            | RefusalKind::StaleAttempt
            | RefusalKind::Expired
            | RefusalKind::IssuedInFuture => return to_retry(Code::ServiceUnavailable.into()).because(cause()),
            // Nothing that an S3 request which passed our checks can cause.
            RefusalKind::NoSuchNode
            | RefusalKind::NoSuchDisk
            | RefusalKind::NoSuchAccessKey
            | RefusalKind::InvalidToken
            | RefusalKind::VoterRefused
            | RefusalKind::AlreadyFounded
            | RefusalKind::Invalid
            | RefusalKind::NoSuchCertificate
            | RefusalKind::NoSuchJob
            | RefusalKind::NoSuchQueue
            | RefusalKind::NoSuchVeto
            | RefusalKind::NotShreddable
            | RefusalKind::NotDue
            | RefusalKind::NeedsApproval
            | RefusalKind::NoSuchAccess
            | RefusalKind::JobConflict
            | RefusalKind::OutdatedDisk
            | RefusalKind::ForeignDisk => return S3Error::from(Code::InternalError).because(cause()),
        };
        explained(code, refusal.text)
    }
}

/// Adds the namespace's sentence where that says which part or size is wrong.
fn explained(code: Code, text: String) -> S3Error {
    match code {
        _ if text.is_empty() => code.into(),
        Code::InvalidPart | Code::EntityTooSmall => S3Error::from(code).element("Details", text),
        Code::InvalidRequest | Code::InvalidBucketState => S3Error::new(code, text),
        _ => code.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_has_a_status_that_http_knows() {
        for code in Code::ALL {
            assert_eq!(S3Error::from(*code).status().as_u16(), code.status(), "{code}");
            assert!(!code.text().is_empty());
        }
    }

    #[test]
    fn what_the_cluster_said_is_kept_for_the_log_and_from_the_client() {
        for kind in [FailureKind::Corrupt, FailureKind::Unavailable, FailureKind::Fenced, FailureKind::Invalid] {
            let error = S3Error::from(Failure::new(kind, "disk 7 of s3"));
            assert_eq!(error.0.cause, Some(format!("{kind:?}: disk 7 of s3")));
            let mut xml = Writer::bare();
            error.write_xml(&mut xml, "/b/k", "1", "2");
            assert!(!String::from_utf8(xml.into_vec()).expect("text").contains("disk 7"));
        }
    }

    #[test]
    fn reads_are_not_told_of_client_tokens_and_every_refusal_of_the_cluster_has_its_cause() {
        for kind in FailureKind::ALL.iter().copied().filter(|kind| *kind != FailureKind::Conflict) {
            let error = S3Error::from(Failure::new(kind, "x"));
            assert!(error.0.cause.is_some(), "{kind:?}");
            assert_eq!(error.0.message.contains("client token"), kind == FailureKind::Unknown, "{kind:?}");
            assert!(!error.for_a_read().0.message.contains("client token"));
        }
    }

    #[test]
    fn failures_of_the_cluster_have_their_codes() {
        for (kind, code) in [
            (FailureKind::Busy, Code::SlowDown),
            (FailureKind::Full, Code::InsufficientStorage),
            (FailureKind::Conflict, Code::OperationAborted),
            (FailureKind::Internal, Code::InternalError),
            (FailureKind::Unavailable, Code::ServiceUnavailable),
        ] {
            assert_eq!(S3Error::from(Failure::new(kind, "x")).code(), code, "{kind:?}");
        }
    }

    #[test]
    fn an_unknown_outcome_is_never_a_client_error() {
        for kind in [FailureKind::Unknown, FailureKind::Unavailable, FailureKind::NotLeader, FailureKind::Fenced] {
            let error = S3Error::from(Failure::new(kind, "x"));
            assert_eq!(error.status(), 503);
            let mut headers = HeaderMap::new();
            error.write_headers(&mut headers);
            assert!(headers.contains_key(header::RETRY_AFTER));
        }
    }

    #[test]
    fn an_error_escapes_what_it_quotes() {
        let mut xml = Writer::bare();
        S3Error::argument("a", "<&\r", "b\"").write_xml(&mut xml, "/x&y", "1", "2");
        let text = String::from_utf8(xml.into_vec()).expect("UTF-8");
        assert!(text.contains("<ArgumentValue>&lt;&amp;&#xD;</ArgumentValue>"), "{text}");
        assert!(text.contains("<Resource>/x&amp;y</Resource>"));
    }
}
