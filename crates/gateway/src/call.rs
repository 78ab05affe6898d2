//! A request on its way through an operation: what the gateway has proved of it, and what operations need.

use http::HeaderValue;
use hyper::body::{Body as _, Incoming};
use plinth_client::{Client, Tenant};
use plinth_protocol::meta::RefusalKind;
use plinth_protocol::object::BucketRow;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use crate::admission::Admission;
use crate::config::GatewayConfig;
use crate::error::{Code, S3Error, S3Result};
use crate::hashing::Hasher;
use crate::head::{Head, is_bucket_name};
use crate::metrics::Metrics;
use crate::payload::{BodyTerms, Claims, Payload};
use crate::request_trace::{RequestTrace, Stage};
use crate::signature::{PayloadProof, Verified, Verifier, hex};
use crate::support::Operation;
use crate::throttle::Throttle;
use crate::xml::XmlLimits;

/// How long a commit may take before the answer is 503.
pub const COMMIT_WAIT_MAX: Duration = Duration::from_secs(30);
/// Largest body of an operation that has no use for one.
const IDLE_BODY_BYTES_MAX: u64 = 64 << 10;
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// What all requests of a gateway share.
pub(crate) struct Inner {
    /// The gateway's own client. What a request asks goes through [`Call::client`].
    pub client: Client,
    pub config: GatewayConfig,
    pub metrics: Metrics,
    pub admission: Admission,
    pub hasher: Hasher,
    pub verifier: Verifier,
    pub throttle: Throttle,
    pub host_id: HeaderValue,
    /// The budget of IAM and STS requests.
    pub forms: Admission,
}

/// One request on its way through an operation.
pub(crate) struct Call<'a> {
    pub inner: &'a Inner,
    pub head: &'a Head,
    pub verified: &'a mut Verified,
    pub incoming: &'a mut Option<Incoming>,
    pub trace: &'a mut RequestTrace,
    pub operation: Operation,
    pub bucket: Option<Arc<BucketRow>>,
    pub tenant: Tenant,
}

impl Call<'_> {
    /// Returns the bucket that the request names.
    ///
    /// # Errors
    /// `NoSuchBucket`.
    pub fn bucket(&self) -> S3Result<Arc<BucketRow>> {
        self.bucket.clone().ok_or_else(|| RefusalKind::NoSuchBucket.into())
    }

    /// Returns when waiting for a commit ends.
    pub fn deadline(&self) -> Instant {
        Instant::now() + COMMIT_WAIT_MAX
    }

    /// Returns the cluster's client, whose memory and turns count as the caller's.
    pub fn client(&self) -> Client {
        self.inner.client.on_behalf_of(self.tenant.clone())
    }

    /// Opens the body of a request that must have one.
    ///
    /// # Errors
    /// As [`Payload::open`].
    pub fn payload(&mut self, bytes_max: u64) -> S3Result<Payload> {
        let sender = self.tenant.clone();
        let terms = BodyTerms { admission: &self.inner.admission, sender, patience: self.inner.config.patience };
        Payload::open(self.head, self.verified, self.incoming, terms, bytes_max)
    }

    /// Reads a document body whole.
    ///
    /// # Errors
    /// `MaxMessageLengthExceeded`, and as [`Payload::read_document`].
    pub async fn document(&mut self, claims: &Claims, limits: XmlLimits) -> S3Result<Vec<u8>> {
        let mut payload = self.payload(limits.bytes_max as u64).map_err(|error| match error.code() {
            Code::EntityTooLarge => Code::MaxMessageLengthExceeded.into(),
            _ => error,
        })?;
        let body = payload.read_document(claims).await;
        self.inner.metrics.received.inc_by(payload.received_bytes());
        self.trace.received(payload.received_bytes());
        self.trace.end(Stage::Body);
        body
    }

    /// Checks that an operation without a body got none, or one that is what the signature says.
    ///
    /// # Errors
    /// `XAmzContentSHA256Mismatch`, and as [`Payload::next`].
    pub async fn no_body(&mut self) -> S3Result<()> {
        let is_empty = self.incoming.as_ref().is_none_or(|incoming| incoming.is_end_stream());
        if is_empty {
            return match self.verified.payload {
                PayloadProof::Hash(hash) if hex(&hash) != EMPTY_SHA256 => Err(Code::XAmzContentSHA256Mismatch.into()),
                _ => Ok(()),
            };
        }
        let claims = Claims::read_md5(self.head)?;
        let mut payload = self.payload(IDLE_BODY_BYTES_MAX)?;
        payload.read_document(&claims).await.map(drop)
    }
}

/// Finds a bucket that an account may use; nothing where there is none of this name.
///
/// # Errors
/// `InvalidBucketName`; `AccessDenied` where another account owns it.
pub(crate) async fn authorised_bucket(
    client: &Client,
    name: &str,
    account: &str,
    fresh: bool,
) -> S3Result<Option<Arc<BucketRow>>> {
    if !is_bucket_name(name) {
        return Err(S3Error::from(Code::InvalidBucketName).element("BucketName", name));
    }
    let found = if fresh { client.bucket_now(name).await } else { client.bucket(name).await };
    match found.map_err(S3Error::from)? {
        Some(row) if row.owner != account => Err(Code::AccessDenied.into()),
        found => Ok(found),
    }
}

/// Evaluates an expected owner; a bucket that does not exist has none to compare.
pub(crate) fn check_owner(head: &Head, header: &str, bucket: Option<&BucketRow>) -> S3Result<()> {
    match (head.header(header)?, bucket) {
        (Some(expected), Some(bucket)) if expected != bucket.owner => Err(Code::AccessDenied.into()),
        _ => Ok(()),
    }
}
