//! `Call`: the context in which an operation runs. It holds the authenticated and authorised request, and the state
//! that all requests of a gateway share.

use http::{HeaderMap, HeaderValue, Response};
use hyper::body::{Body as _, Incoming};
use plinth_client::{Client, Tenant};
use plinth_iam::Grant;
use plinth_protocol::meta::ObjectView;
use plinth_protocol::object::BucketRow;
use std::sync::Arc;

use crate::auth::access::{Access, Authorised};
use crate::auth::acl::{self, Owners};
use crate::auth::s3_condition_keys::Stated;
use crate::auth::signature::{PayloadProof, Verified, Verifier, hex};
use crate::auth::throttle::Throttle;
use crate::bucket::access_log::AccessLog;
use crate::config::GatewayConfig;
use crate::error::{Code, S3Result};
use crate::fairness::Fairness;
use crate::fairness::body_budget::{Admission, DOCUMENT_TIMES_LENGTH, Reservation};
use crate::granted_store::Store;
use crate::hashing::Hasher;
use crate::http::head::Head;
use crate::http::payload::{BodyTerms, Claims, Payload};
use crate::http::reply::Body;
use crate::iam::large_forms::LargeForms;
use crate::metrics::Metrics;
use crate::post::File;
use crate::request_trace::{RequestTrace, Stage};
use crate::support::{Document, Operation, check_document};
use crate::tables::index_cache::IndexCache;
use crate::tables::turns::Turns;
use crate::usage::{Bill, Payer};
use crate::xml::{Element, XmlLimits, escaped_bytes, parse};

/// Largest body of an operation that has no use for one.
const IDLE_BODY_BYTES_MAX: u64 = 64 << 10;
/// What an answer has for each entry of its request beside the repeated text, at most.
const ANSWER_ENTRY_BYTES: usize = 320;
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// What all requests of a gateway share.
pub(crate) struct Inner {
    /// The gateway's own client. What a request asks goes through [`Call::store`].
    pub client: Client,
    pub config: GatewayConfig,
    pub metrics: Metrics,
    pub access_log: Arc<AccessLog>,
    pub admission: Admission,
    pub fairness: Arc<Fairness>,
    pub hasher: Arc<Hasher>,
    pub verifier: Verifier,
    pub throttle: Throttle,
    pub host_id: HeaderValue,
    /// The budget of IAM and STS requests.
    pub forms: LargeForms,
    /// The parsed indexes of warehouses.
    pub indexes: IndexCache,
    /// The queues of the catalog's changes.
    pub turns: Turns,
    /// Held while an account searches the audit trail, which reads whole segments.
    pub audit_lookup: Arc<tokio::sync::Mutex<()>>,
    /// Bounds the memory of the other site's calls.
    pub site_calls: tokio::sync::Semaphore,
}

/// One request on its way through an operation.
pub(crate) struct Call<'a> {
    pub inner: &'a Inner,
    pub head: &'a Head,
    pub verified: &'a mut Verified,
    pub incoming: &'a mut Option<Incoming>,
    /// Of a form, what finds the file in the rest of `incoming`.
    pub file: Option<Box<File>>,
    pub trace: &'a mut RequestTrace,
    pub operation: Operation,
    pub access: Access<'a>,
    pub authorised: Authorised,
    pub store: Store,
    pub tenant: Tenant,
    /// The share of the budget that covers the document of the request, and then its answer.
    pub reserved: Option<Reservation>,
}

impl Call<'_> {
    /// Records the source of a copy. One that a share has admitted counts as a use of that share.
    pub fn note_source(&mut self, grant: &Grant, class: plinth_protocol::object::class::StorageClass) {
        let Some(bucket) = grant.bucket() else { return };
        let is_personal = self.access.is_personal(bucket);
        self.trace.audit(|record| record.handle_source(grant, is_personal));
        if let Some((counters, share)) = self.inner.config.counters.as_ref().zip(grant.share()) {
            let mut bill = Bill::new(counters, Payer::Bucket(bucket.clone()), self.access.now_ms(), true);
            (bill.share, bill.class) = (Some(share.into()), class);
            bill.count(0, 0);
        }
    }

    /// Notes for the audit record which buckets a clone or a snapshot stems from.
    pub async fn note_ancestors(&mut self, grant: &Grant) -> S3Result<()> {
        if let Some(bucket) = grant.bucket() {
            self.trace.note_ancestors(&self.inner.client, bucket).await?;
        }
        Ok(())
    }

    /// Returns the grant for what the path names.
    pub fn grant(&self) -> S3Result<&Grant> {
        self.authorised.grant.as_ref().ok_or_else(|| Code::InternalError.into())
    }

    /// Returns the granted bucket.
    pub fn bucket(&self) -> S3Result<&BucketRow> {
        Ok(self.grant()?.bucket().ok_or(Code::InternalError)?)
    }

    /// Names the region of the granted bucket.
    pub fn put_region(&self, out: &mut HeaderMap) -> S3Result<()> {
        let region = self.bucket()?.location.as_deref().unwrap_or(&self.inner.config.region);
        if let Ok(region) = HeaderValue::try_from(region) {
            out.insert("x-amz-bucket-region", region);
        }
        Ok(())
    }

    /// Returns who owns the objects of the granted bucket.
    pub fn owners(&self) -> S3Result<Owners<'_>> {
        let bucket = self.bucket()?;
        Ok(Owners { bucket_owner: &bucket.owner, has_acls: acl::are_enabled(self.access.settings(bucket)) })
    }

    /// Returns the granted object: first the row that authorisation has read, if any, then the present one.
    pub async fn object(&mut self, body: bool) -> S3Result<ObjectView> {
        match self.authorised.view.take() {
            Some(view) => Ok(*view),
            None => self.access.object(self.grant()?, body, self.authorised.by_row).await,
        }
    }

    /// Opens the body of a request that must have one.
    ///
    /// # Errors
    /// As [`Payload::open`].
    pub fn payload(&mut self, bytes_max: u64) -> S3Result<Payload> {
        let sender = self.tenant.clone();
        let terms = BodyTerms { admission: &self.inner.admission, sender, patience: self.inner.config.patience };
        match self.file.take() {
            Some(file) => Payload::open_file(file, self.incoming, terms),
            None => Payload::open(self.head, self.verified, self.incoming, terms, bytes_max),
        }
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
        self.access.suspend();
        let body = payload.read_document(claims).await;
        self.inner.metrics.received.inc_by(payload.received_bytes());
        self.trace.received(payload.received_bytes());
        self.trace.end(Stage::Body);
        let body = body?;
        self.reserved = Some(payload.into_reservation());
        self.authorise_again().await?;
        Ok(body)
    }

    /// Makes room for an answer that repeats these texts of the document, before anything is changed.
    ///
    /// # Errors
    /// `SlowDown`.
    pub fn reserve_answer<'t>(&mut self, document: &[u8], texts: impl Iterator<Item = &'t str>) -> S3Result<()> {
        let answer_bytes: usize = texts.map(|text| escaped_bytes(text) + ANSWER_ENTRY_BYTES).sum();
        let bytes = document.len() as u64 * DOCUMENT_TIMES_LENGTH + answer_bytes as u64;
        self.reserved.as_mut().map_or(Ok(()), |reserved| reserved.grow_to(0, bytes))
    }

    /// Makes an answer count against the budget until it is sent. The bytes of objects count in the read buffers instead.
    ///
    /// # Errors
    /// `SlowDown`.
    pub fn charge(&mut self, mut response: Response<Body>) -> S3Result<Response<Body>> {
        if self.operation != Operation::GetObject {
            response.body_mut().charge_result(&mut self.reserved);
            response.body_mut().charge(|bytes| {
                let covering = self.reserved.take_if(|reserved| reserved.cut_to(bytes));
                covering.map_or_else(|| self.inner.admission.admit_answer(bytes, &self.tenant), Ok)
            })?;
        }
        Ok(response)
    }

    /// Reads a configuration document, which is empty if the request has no body.
    pub async fn small_document(&mut self) -> S3Result<Vec<u8>> {
        if matches!(self.head.content_length(), None | Some(0)) && !self.head.is_transfer_chunked() {
            return self.no_body().await.map(|()| Vec::new());
        }
        let claims = Claims::read(self.head, self.verified.presigned)?;
        self.document(&claims, XmlLimits::SMALL).await
    }

    /// Reads a configuration document that must come with `Content-MD5` or a checksum (K8).
    pub async fn xml(&mut self, document: &Document) -> S3Result<Element> {
        self.demand_checksum()?;
        self.any_xml(document, XmlLimits::SMALL).await
    }

    /// Reads a document, and checks its elements against the support table.
    pub async fn any_xml(&mut self, document: &Document, limits: XmlLimits) -> S3Result<Element> {
        let root = parse(&self.small_document().await?, limits)?;
        check_document(&root, document)?;
        Ok(root)
    }

    /// Refuses a request that has neither `Content-MD5` nor a checksum (K8).
    pub fn demand_checksum(&self) -> S3Result<()> {
        if Claims::read(self.head, self.verified.presigned)?.prove_anything() {
            return Ok(());
        }
        Code::InvalidRequest.fail("Missing required header for this request: Content-MD5 OR x-amz-checksum-*")
    }

    /// Authorises the request with what its body sets.
    pub async fn authorise_stated(&mut self, stated: Stated) -> S3Result<()> {
        self.access.state(stated);
        self.authorise_again().await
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
        self.access.suspend();
        payload.read_document(&claims).await?;
        self.authorise_again().await
    }

    /// Keeps a caller from saving a permission for later by sending a body slowly.
    async fn authorise_again(&mut self) -> S3Result<()> {
        self.access.refresh().await?;
        self.authorised = Box::pin(self.access.authorise()).await?;
        Ok(())
    }
}
