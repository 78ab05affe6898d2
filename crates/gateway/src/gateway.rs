//! The request pipeline: takes one request from its head to its response.
//!
//! The order of the steps is fixed: route, signature, policy, support table, limits, body, conditions.

use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::{Body as _, Incoming};
use plinth_client::{Client, Tenant};
use plinth_protocol::audit::ON_BEHALF_OF;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::object::KEY_BYTES_MAX;
use plinth_transport::source_of;
use plinth_transport::trace::{self, Side, Span};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use crate::audit::{Pending, Trail};
use crate::auth::access::{Access, Authorised, public_document};
use crate::auth::behalf;
use crate::auth::condition_keys::RequestContext;
use crate::auth::signature::{Verified, Verifier, hex};
use crate::auth::throttle::Throttle;
use crate::bucket::access_log::{AccessLog, Asked};
use crate::bucket::cors::{Cors, CrossOrigin};
use crate::bucket::website::{Serving, Step, Website, error_page};
use crate::call::{Call, Inner};
use crate::config::GatewayConfig;
use crate::error::{Code, S3Error, S3Result};
use crate::fairness::body_budget::Admission;
use crate::fairness::limits;
use crate::fairness::{ANONYMOUS, Fairness};
use crate::granted_store::Store;
use crate::hashing::Hasher;
use crate::http::dates::Seconds;
use crate::http::guard::Watch;
use crate::http::head::{Entry, Head, website_bucket};
use crate::http::reply::{self, Body};
use crate::iam::query_protocol;
use crate::metrics::Metrics;
use crate::ops;
use crate::post::{File, Upload};
use crate::request_trace::{RequestTrace, Stage};
use crate::support::{self, Operation, OperationRow};
use crate::tables;
use crate::usage::Bill;
use crate::xml::Writer;

/// What is read of a body after an early error, at most; then the connection closes.
pub const DRAIN_BYTES_MAX: u64 = 256 << 10;
/// How long that may take.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(5);
/// How long an answer waits for its bucket's CORS rules; then it leaves without their headers.
const CORS_WAIT_MAX: Duration = Duration::from_secs(5);

const REGION_HEADER: HeaderName = HeaderName::from_static("x-amz-bucket-region");

/// The gateway; clones share everything.
#[derive(Clone)]
pub struct Gateway {
    pub(crate) inner: Arc<Inner>,
}

/// What a connection tells about each of its requests.
#[derive(Clone)]
pub(crate) struct Origin {
    pub watch: Arc<Watch>,
    /// Whether the client speaks TLS, with this gateway or with a trusted proxy.
    pub encrypted: bool,
    /// Absent unless the client speaks it with this gateway.
    pub tls_version: Option<&'static str>,
    /// The client's address.
    pub address: IpAddr,
    pub stopping: Arc<std::sync::atomic::AtomicBool>,
}

impl Origin {
    /// Returns whom the client counts as while it has shown no credentials.
    fn anonymous(&self) -> Tenant {
        Tenant { source: self.source(), account: ANONYMOUS.into() }
    }

    /// What the client counts as: of an IPv6 address the 64 bits in front.
    fn source(&self) -> IpAddr {
        source_of(self.address)
    }
}

/// Who has sent a request.
struct Sender {
    verified: Verified,
    /// When that was verified.
    now_ms: u64,
    /// Of a form, what reads its file.
    file: Option<Box<File>>,
}

impl Gateway {
    /// Makes a gateway to the cluster of a client.
    pub fn new(config: GatewayConfig, client: Client, metrics: Metrics) -> Self {
        let verifier = Verifier::new(config.region.clone(), config.region_is_strict, Arc::clone(&config.keys))
            .accepting_v2(config.signature_v2);
        let host_id =
            HeaderValue::try_from(hex(&client.draw().to_be_bytes())).expect("digits are a valid header value");
        let admission = Admission::new(config.in_flight_bytes_max);
        let fairness = Fairness::new(config.busy_keeps_percent, metrics.throttled_s.clone());
        let shares = Arc::clone(&fairness);
        client.meter_documents(move |tenant, bytes| shares.handle_fetch(tenant, bytes));
        let access_log = AccessLog::new(client.clone(), metrics.clone(), config.region.clone());
        let hasher = Arc::new(Hasher::start(config.hashing_threads));
        let forms = Default::default();
        let throttle = Throttle::new(config.failures_free);
        Gateway {
            inner: Arc::new(Inner {
                client,
                config,
                metrics,
                access_log,
                admission,
                fairness,
                hasher,
                verifier,
                throttle,
                host_id,
                forms,
                indexes: Default::default(),
                turns: Default::default(),
                audit_lookup: Default::default(),
                site_calls: tokio::sync::Semaphore::new(crate::site::CALLS_AT_A_TIME),
            }),
        }
    }

    /// Decides whether a request is traced, and begins its span then.
    pub(crate) fn begin_span(&self, headers: &http::HeaderMap) -> Option<Span> {
        let GatewayConfig { trace_ratio, follows_client_traces, .. } = self.inner.config;
        if trace_ratio == 0.0 && !follows_client_traces {
            return None;
        }
        let parent = headers.get("traceparent").and_then(|header| trace::Context::parse(header.to_str().ok()?));
        let is_asked = follows_client_traces && parent.is_some_and(|(_, is_sampled)| is_sampled);
        let is_drawn = f64::from(self.inner.client.draw() as u32) < trace_ratio * (f64::from(u32::MAX) + 1.0);
        // An older node would close the connection on a call with a context.
        if !(is_asked || is_drawn) || !self.inner.client.map().has(Feature::Traces) {
            return None;
        }
        let parent = parent.map_or_else(trace::Context::new_trace, |(context, _)| context);
        Some(Span::begin(parent, Side::Callee, "Unknown"))
    }

    /// Answers one request.
    pub(crate) async fn handle(
        &self,
        request: Request<Incoming>,
        origin: &Origin,
        refusal: Option<S3Error>,
        span: Option<Box<Span>>,
    ) -> Response<Body> {
        let inner = &self.inner;
        let mut trace = RequestTrace::start(inner.client.draw() as u64, inner.metrics.clone(), inner.config.slow_after);
        let refusal = self.begin_record(&mut trace).or(refusal);
        trace.set_source(origin.address);
        trace.span = span;
        let (parts, incoming) = request.into_parts();
        let is_empty = incoming.is_end_stream();
        let mut incoming = Some(incoming);
        let (method, domains) = (parts.method.clone(), &inner.config.base_domains);
        let head = match refusal {
            Some(refusal) => Err(refusal),
            None => match website_bucket(&parts.headers, &inner.config.website_domains, domains) {
                Some(bucket) => Head::read_website(method, &parts.uri, parts.headers, bucket, origin.encrypted),
                None => Head::read(method, &parts.uri, parts.headers, domains, origin.encrypted),
            }
            .map(|head| Head { tls_version: origin.tls_version, ..head }),
        };
        let (mut response, closes) = match head {
            Ok(head) if query_protocol::is_form(&head) || tables::is_for_catalog(&head) => {
                let response = Box::pin(self.answer_other_api(&head, &mut incoming, &mut trace, origin)).await;
                let is_drained = drain(&head, incoming.take()).await && !origin.watch.is_in_body();
                (response, !is_drained || (is_empty && head.expects_continue()))
            }
            Ok(head) => {
                // Where there is no body to read, hyper sends no 100; botocore, which waited for one, then
                // misreads the next answer on this connection. A new connection puts it right.
                let was_awaited = is_empty && head.expects_continue();
                let (mut response, closes) = match self.dispatch(&head, &mut incoming, &mut trace, origin).await {
                    Ok(response) => (response, was_awaited),
                    Err(error) => {
                        let is_drained = drain(&head, incoming.take()).await && !origin.watch.is_in_body();
                        let closes = !is_drained || error.closes() || was_awaited;
                        (self.error_response(Some(&head), error, &mut trace), closes)
                    }
                };
                if head.headers.contains_key(header::ORIGIN) && head.method != Method::OPTIONS {
                    Box::pin(self.allow_origin(&head, &mut trace, origin, response.headers_mut())).await;
                }
                (response, closes)
            }
            Err(error) => (self.error_response(None, error, &mut trace), true),
        };
        if !response.status().is_success() {
            Box::pin(limits::count_refused(inner, origin.source(), &mut trace)).await;
        }
        if closes || origin.stopping.load(std::sync::atomic::Ordering::Relaxed) {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        inner.metrics.in_flight_bytes.set(inner.admission.held_bytes() as i64);
        if let Some(trail) = trace.audit.as_ref().and_then(|record| record.awaited()) {
            Box::pin(self.await_record(&trail, &mut response, &mut trace)).await;
        }
        self.finish(response, &parts.method, trace, Arc::clone(&origin.watch))
    }

    /// Answers a request to IAM, STS or the Iceberg catalog, which share the S3 endpoint.
    async fn answer_other_api(
        &self,
        head: &Head,
        incoming: &mut Option<Incoming>,
        trace: &mut RequestTrace,
        origin: &Origin,
    ) -> Response<Body> {
        let (inner, unproved) = (&*self.inner, |error| self.unproved(error, origin.source()));
        if tables::is_for_catalog(head) {
            return Box::pin(tables::answer(inner, head, incoming, trace, origin.address, unproved)).await;
        }
        query_protocol::answer(inner, head, incoming, trace, origin.address, unproved).await
    }

    /// Holds personal data back until the record of its reading is durable.
    async fn await_record(&self, trail: &Trail, response: &mut Response<Body>, trace: &mut RequestTrace) {
        trace.record(Some((response.status(), response.headers())));
        if !trail.flush().await {
            let error = Code::ServiceUnavailable.with("The gateway's audit trail can't be written.");
            *response = self.error_response(None, error, trace);
        }
    }

    /// Begins the audit record of a request. Returns its refusal if the trail has no room for one.
    fn begin_record(&self, trace: &mut RequestTrace) -> Option<S3Error> {
        let trail = self.inner.config.trail.as_ref()?;
        if !trail.has_room() {
            return Some(Code::ServiceUnavailable.with("The gateway's audit trail is full."));
        }
        trace.audit = Some(Pending::new(trail.clone()));
        None
    }

    /// Finds out what a request is, and who sent it.
    async fn dispatch(
        &self,
        head: &Head,
        incoming: &mut Option<Incoming>,
        trace: &mut RequestTrace,
        origin: &Origin,
    ) -> S3Result<Response<Body>> {
        trace.audit(|record| record.handle_head(head));
        if head.entry == Entry::Website && head.method != Method::OPTIONS {
            let answer = Box::pin(self.serve_website(head, trace, origin)).await;
            trace.set_operation("Website");
            trace.set_target(&head.target, self.inner.config.log_keys);
            return answer;
        }
        if crate::site::is_call(head) {
            trace.set_operation("CallSite");
            let sender = Box::pin(self.authenticate(head, trace, origin)).await?;
            return Box::pin(crate::site::answer(&self.inner, &sender.verified, incoming)).await;
        }
        let row = support::route(head)?;
        trace.set_operation(row.name);
        trace.set_target(&head.target, self.inner.config.log_keys);
        match row.operation {
            Some(Operation::Preflight) => return Box::pin(self.preflight(head, trace, origin)).await,
            Some(Operation::PostObject) => return Box::pin(self.post(head, row, incoming, trace, origin)).await,
            _ => {}
        }
        let sender = self.authenticate(head, trace, origin).await?;
        behalf::admit(&self.inner.client, &sender.verified, head.query.get(ON_BEHALF_OF), trace)?;
        self.answer(head, row, sender, incoming, trace, origin).await
    }

    async fn authenticate(&self, head: &Head, trace: &mut RequestTrace, origin: &Origin) -> S3Result<Sender> {
        let now_ms = self.inner.client.now().millis();
        let verified = self.inner.verifier.verify(head, origin.source(), Seconds::from_millis(now_ms)).await;
        Ok(Sender { verified: self.proved(verified, trace, origin.source()).await?, now_ms, file: None })
    }

    /// Takes note of a verification.
    async fn proved(
        &self,
        verified: S3Result<Verified>,
        trace: &mut RequestTrace,
        source: IpAddr,
    ) -> S3Result<Verified> {
        let verified = match verified {
            Ok(verified) => verified,
            Err(error) => {
                trace.set_access_key(error.element_text("AWSAccessKeyId").unwrap_or_default());
                return Err(self.unproved(error, source).await);
            }
        };
        trace.set_access_key(verified.access_key());
        trace.account = verified.principal.account().cloned();
        trace.audit(|record| record.handle_sender(&verified));
        trace.end(Stage::Authentication);
        Ok(verified)
    }

    /// Authorises and performs the operation of a request whose sender is known.
    async fn answer(
        &self,
        head: &Head,
        row: &'static OperationRow,
        Sender { mut verified, now_ms, file }: Sender,
        incoming: &mut Option<Incoming>,
        trace: &mut RequestTrace,
        origin: &Origin,
    ) -> S3Result<Response<Body>> {
        let (inner, source) = (&self.inner, origin.source());
        let rest = support::without_ignored(head, row).map(Box::new);
        let head = rest.as_deref().unwrap_or(head);
        let account = verified.principal.account().cloned().unwrap_or_else(|| ANONYMOUS.into());
        let tenant = Tenant { source, account };
        limits::admit(inner, &tenant, head, trace).await?;
        // From here on all that the request asks of the cluster counts as its account's.
        let client = inner.client.on_behalf_of(tenant.clone()).acting_as(verified.arn.clone(), origin.address);
        let client = client.in_request(trace.request_number, row.name);
        // Policies are matched with keys of bounded length only.
        check_limits(head, &client)?;
        let request = RequestContext { head, address: origin.address, now_ms, region: &inner.config.region };
        let access = Access::prepare(&client, row, &verified, request).await?;
        if let Some(bucket) = access.bucket() {
            trace.audit(|record| record.handle_bucket(bucket));
            if matches!(head.method, Method::GET | Method::HEAD) {
                trace.note_ancestors(&client, bucket).await?;
            }
            if bucket.documents.contains(&DocumentKind::Logging) {
                let (request_id, host_id) = (trace.request_id(), inner.host_id.to_str().expect("made from digits"));
                let at = Seconds::from_millis(now_ms);
                let asked = Asked { head, row, verified: &verified, address: origin.address, request_id, host_id, at };
                trace.logged = Box::pin(inner.access_log.begin(bucket, asked)).await;
            }
        }
        let had_bucket = access.bucket().is_some();
        // SDKs find a bucket's region by a request that they expect to be refused.
        let tells_region = row.subresource.is_none() && row.needs.action == plinth_iam::Action::ListBucket;
        let region = access.bucket().filter(|_| tells_region).map(|bucket| bucket.location.as_deref());
        let region = region.map(|location| region_value(location.unwrap_or(&inner.config.region)));
        let authorised = access.authorise().await;
        self.note_decision(&access, authorised.as_ref().ok(), head, trace);
        let answer = match authorised {
            Ok(authorised) => {
                let (operation, store) = (support::check(head, row)?, Store::new(client.clone()));
                let store = store.counting(self.inner.metrics.written_sizes.clone());
                access.check_bucket_exists()?;
                let verified = &mut verified;
                let mut call = Call {
                    inner,
                    head,
                    verified,
                    incoming,
                    file,
                    trace,
                    operation,
                    access,
                    authorised,
                    store,
                    tenant,
                    reserved: None,
                };
                ops::perform(&mut call).await.and_then(|response| call.charge(response))
            }
            Err(error) => Err(error),
        };
        let Err(error) = answer else { return answer };
        // A shard has closed the bucket, but its deletion may yet be refused, or the name given to a new one. An error that names
        // its bucket comes from the system group, and is certain.
        let is_unsure = error.code() == Code::NoSuchBucket && had_bucket && error.element_text("BucketName").is_none();
        if is_unsure && client.bucket_now(head.bucket()).await.map_err(S3Error::from)?.is_some() {
            return Err(Code::ServiceUnavailable.into());
        }
        Err(region.into_iter().fold(error, |error, region| error.header(REGION_HEADER, region)))
    }

    /// Tells the audit record and the usage what the authorisation has found.
    fn note_decision(
        &self,
        access: &Access<'_>,
        authorised: Option<&Authorised>,
        head: &Head,
        trace: &mut RequestTrace,
    ) {
        let grant = authorised.and_then(|it| it.grant.as_ref());
        if let Some((grant, bucket)) = grant.zip(access.bucket()) {
            trace.audit(|record| record.handle_grant(grant, access.is_personal(bucket)));
        }
        trace.bill = self.inner.config.counters.as_ref().zip(access.payer(grant.is_some())).map(|(counters, payer)| {
            let mut bill =
                Bill::new(counters, payer, access.now_ms(), matches!(head.method, Method::GET | Method::HEAD));
            bill.share = grant.and_then(|grant| grant.share()).map(Into::into);
            bill
        });
    }

    /// PostObject: the form's fields name its sender, and make a PutObject.
    async fn post(
        &self,
        head: &Head,
        row: &'static OperationRow,
        incoming: &mut Option<Incoming>,
        trace: &mut RequestTrace,
        origin: &Origin,
    ) -> S3Result<Response<Body>> {
        support::check(support::without_ignored(head, row).as_ref().unwrap_or(head), row)?;
        let (upload, mut file) = Upload::read(head, incoming.as_mut().ok_or(Code::InternalError)?).await?;
        self.inner.metrics.received.inc_by(upload.received_bytes);
        trace.received(upload.received_bytes);
        trace.end(Stage::Body);
        let now_ms = self.inner.client.now().millis();
        let now = Seconds::from_millis(now_ms);
        let verified = self.inner.verifier.verify_policy(head, upload.claim()?, origin.source(), now).await;
        let verified = self.proved(verified, trace, origin.source()).await?;
        let put = upload.put(&mut file, now)?;
        trace.set_target(&put.target, self.inner.config.log_keys);
        trace.audit(|record| record.handle_head(&put));
        behalf::admit(&self.inner.client, &verified, upload.field(ON_BEHALF_OF), trace)?;
        let sender = Sender { verified, now_ms, file: Some(file) };
        Ok(upload.answer(self.answer(&put, support::route(&put)?, sender, incoming, trace, origin).await?))
    }

    /// Answers a request to a website domain by anonymous reads.
    async fn serve_website(&self, head: &Head, trace: &mut RequestTrace, origin: &Origin) -> S3Result<Response<Body>> {
        if !matches!(head.method, Method::GET | Method::HEAD) {
            let error = S3Error::from(Code::MethodNotAllowed).element("Method", head.method.as_str());
            return Err(error.header(header::ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS")));
        }
        limits::admit(&self.inner, &origin.anonymous(), head, trace).await?;
        let client = self.inner.client.on_behalf_of(origin.anonymous());
        let website = public_document::<Website>(&client, head.bucket(), DocumentKind::Website).await?;
        let website = website.ok_or(Code::NoSuchWebsiteConfiguration)?;
        let (mut serving, mut step) = Serving::start(&website, head);
        loop {
            let read = match step {
                Step::Read(read) => read,
                Step::Done(answer) => return answer,
            };
            // Each read waits for its own turn.
            trace.meter = None;
            let (row, sender) = (support::route(&read)?, self.authenticate(&read, trace, origin).await?);
            step = serving.handle_read(self.answer(&read, row, sender, &mut None, trace, origin).await);
        }
    }

    async fn preflight(&self, head: &Head, trace: &mut RequestTrace, origin: &Origin) -> S3Result<Response<Body>> {
        let (asked, tenant) = (CrossOrigin::read(head)?, origin.anonymous());
        limits::admit(&self.inner, &tenant, head, trace).await?;
        let client = self.inner.client.on_behalf_of(tenant);
        asked.preflight(head, public_document::<Cors>(&client, head.bucket(), DocumentKind::Cors).await)
    }

    /// Adds to any answer what the bucket's CORS rules allow.
    async fn allow_origin(&self, head: &Head, trace: &mut RequestTrace, origin: &Origin, out: &mut http::HeaderMap) {
        let (Some(bucket), Ok(asked)) = (&head.target.bucket, CrossOrigin::read(head)) else { return };
        // The rules may have to be fetched, which only a request that has had its turn may cause.
        limits::count(&self.inner, origin.source(), trace).await;
        if trace.meter.is_none() {
            return;
        }
        let client = self.inner.client.on_behalf_of(origin.anonymous());
        let cors = public_document::<Cors>(&client, bucket, DocumentKind::Cors);
        if let Ok(Ok(Some(cors))) = tokio::time::timeout(CORS_WAIT_MAX, cors).await {
            cors.allow(&asked, out);
        }
    }

    /// Counts a request whose sender is not proved, and delays its refusal where such are many.
    async fn unproved(&self, error: S3Error, source: IpAddr) -> S3Error {
        let inner = &self.inner;
        inner.metrics.rejected(match error.code() {
            Code::RequestTimeTooSkewed => "skew",
            Code::ServiceUnavailable => "not_ready",
            _ => "auth",
        });
        let is_unknown = matches!(error.code(), Code::InvalidAccessKeyId | Code::InvalidToken | Code::ExpiredToken);
        if is_unknown || error.code() == Code::SignatureDoesNotMatch {
            // An id that nobody has may be a new one each time: such count together.
            let access_key = error.element_text("AWSAccessKeyId").filter(|_| !is_unknown).unwrap_or_default();
            let delay = inner.throttle.failed(Instant::now(), source, access_key);
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
        }
        error
    }

    fn error_response(&self, head: Option<&Head>, mut error: S3Error, trace: &mut RequestTrace) -> Response<Body> {
        let inner = &self.inner;
        if head.is_some_and(|head| matches!(head.method, Method::GET | Method::HEAD)) {
            error = error.for_a_read();
        }
        inner.metrics.failed(error.code().name());
        error.tell(trace.request_id());
        trace.audit(|record| record.handle_error(error.code().name(), error.denial()));
        trace.logged.iter_mut().for_each(|entry| entry.line.handle_error(error.code()));
        if let Some(reason) = error.refusal() {
            inner.metrics.rejected(reason);
        }
        if error.code() == Code::NotModified {
            let mut response = reply::empty(StatusCode::NOT_MODIFIED);
            error.write_headers(response.headers_mut());
            return response;
        }
        let resource = head.map(|head| head.raw_path.as_str()).unwrap_or("/");
        let host_id = inner.host_id.to_str().expect("made from digits");
        let mut xml = Writer::document(512);
        for (name, text) in head.map(|head| name_target(head, &error)).unwrap_or_default() {
            if !error.has_element(name) {
                error = error.element(name, text);
            }
        }
        if head.is_some_and(|head| head.entry == Entry::Website) {
            return error_page(&error, trace.request_id(), host_id);
        }
        match head.map(|head| head.entry) {
            Some(Entry::Control) => crate::s3_control::write_error(&mut xml, &error, trace.request_id(), host_id),
            _ => error.write_xml(&mut xml, resource, trace.request_id(), host_id),
        }
        let mut response = reply::xml_with(error.status(), xml);
        error.write_headers(response.headers_mut());
        if inner.config.region_is_strict {
            response.headers_mut().insert(REGION_HEADER, region_value(&inner.config.region));
        }
        response
    }

    fn finish(
        &self,
        mut response: Response<Body>,
        method: &Method,
        mut trace: RequestTrace,
        watch: Arc<Watch>,
    ) -> Response<Body> {
        let headers = response.headers_mut();
        let id = HeaderValue::try_from(trace.request_id()).expect("digits are a valid header value");
        headers.insert(HeaderName::from_static("x-amz-request-id"), id);
        headers.insert(HeaderName::from_static("x-amz-id-2"), self.inner.host_id.clone());
        headers.insert(header::SERVER, HeaderValue::from_static("Plinth"));
        if *method == Method::HEAD {
            // HEAD reports the length that GET would have.
            if let Some(length) = response.body().size_hint().exact()
                && !response.headers().contains_key(header::CONTENT_LENGTH)
            {
                response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(length));
            }
            response.body_mut().clear();
        }
        if let Some(meter) = &mut trace.meter {
            meter.handle_answer(response.body().size_hint().lower());
        }
        trace.answered(response.status(), response.headers(), watch);
        response.map(|body| body.with_finish(Box::new(trace)))
    }
}

fn region_value(region: &str) -> HeaderValue {
    HeaderValue::try_from(region).unwrap_or(HeaderValue::from_static("us-east-1"))
}

/// Names bucket and key where the error is about them (X1).
fn name_target(head: &Head, error: &S3Error) -> Vec<(&'static str, String)> {
    let bucket = || head.target.bucket.clone().map(|name| ("BucketName", name));
    let key = || head.target.key.clone().map(|name| ("Key", name));
    match error.code() {
        Code::NoSuchBucket
        | Code::NoSuchCORSConfiguration
        | Code::NoSuchWebsiteConfiguration
        | Code::NoSuchBucketPolicy
        | Code::NoSuchPublicAccessBlockConfiguration
        | Code::OwnershipControlsNotFoundError
        | Code::NoSuchTagSet
        | Code::ServerSideEncryptionConfigurationNotFoundError
        | Code::ObjectLockConfigurationNotFoundError
        | Code::InvalidBucketName
        | Code::BucketNotEmpty
        | Code::BucketAlreadyExists
        | Code::BucketAlreadyOwnedByYou => bucket().into_iter().collect(),
        Code::MethodNotAllowed => vec![("Method", head.method.to_string())],
        Code::InvalidRange => {
            head.header("range").into_iter().flatten().map(|range| ("RangeRequested", range.into_owned())).collect()
        }
        Code::NoSuchKey => key().into_iter().collect(),
        // A write has one condition at most (C1).
        Code::PreconditionFailed if head.has("if-match") => vec![("Condition", "If-Match".into())],
        Code::PreconditionFailed if head.has("if-none-match") => vec![("Condition", "If-None-Match".into())],
        Code::NoSuchUpload => head.query.get("uploadId").map(|id| ("UploadId", id.to_owned())).into_iter().collect(),
        _ => Vec::new(),
    }
}

fn check_limits(head: &Head, client: &Client) -> S3Result<()> {
    if !head.method.is_safe() && !client.map().has(plinth_protocol::cluster::map::Feature::MoreChecksumsAndClasses) {
        crate::object::checksum::refuse_newer(head)?;
    }
    match &head.target.key {
        Some(key) if key.len() > KEY_BYTES_MAX => Err(S3Error::from(Code::KeyTooLongError)
            .element("Size", key.len().to_string())
            .element("MaxSizeAllowed", KEY_BYTES_MAX.to_string())),
        _ => Ok(()),
    }
}

/// Reads the rest of a small body that an early error left, so that the connection can go on.
/// Returns whether it can.
async fn drain(head: &Head, incoming: Option<Incoming>) -> bool {
    let Some(mut incoming) = incoming else {
        // An operation had begun to read it: how much is left is unknown, hyper reads on or closes.
        return true;
    };
    if incoming.is_end_stream() {
        return true;
    }
    // A waiting client has sent nothing, and must see the error instead of 100 (H1).
    if head.expects_continue() || head.content_length().is_none_or(|length| length > DRAIN_BYTES_MAX) {
        return false;
    }
    let read = async {
        while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut incoming).poll_frame(cx)).await {
            if frame.is_err() {
                return false;
            }
        }
        true
    };
    tokio::time::timeout(DRAIN_TIME_MAX, read).await.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_of_one_ipv6_network_count_as_one_source_and_keep_their_addresses() {
        let origin = |text: &str| Origin {
            watch: Arc::default(),
            encrypted: false,
            tls_version: None,
            address: text.parse().expect("an address"),
            stopping: Arc::default(),
        };
        let (one, other) = (origin("2001:db8::1"), origin("2001:db8::ffff:1"));
        assert_eq!(one.source(), other.source(), "the same /64");
        assert_ne!(one.address, other.address, "the log tells them apart");
        assert_ne!(one.source(), origin("2001:db8:0:1::1").source(), "another /64");
        assert_ne!(origin("10.0.0.1").source(), origin("10.0.0.2").source());
    }
}
