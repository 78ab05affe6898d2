//! Takes a request to the catalog through fixed steps: route, token, limits, body, endpoint, answer.

use http::{HeaderValue, Method, Response, StatusCode, header};
use hyper::body::Incoming;
use plinth_client::Tenant;
use plinth_iam::Credential;
use plinth_iam::session::catalog::Bearer;
use plinth_protocol::cluster::map::Feature;
use plinth_tables::json::{parse, parsed_bytes};
use plinth_tables::{Commit, Kind};
use plinth_transport::source_of;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;

use super::error::{CatalogError, CatalogResult};
use super::routes::{self, Endpoint, Route};
use super::tokens::{self, TokenRequest};
use super::warehouse::Warehouse;
use super::{commits, creations, entries, namespaces};
use crate::auth::access::Access;
use crate::auth::condition_keys::RequestContext;
use crate::auth::signature::Verified;
use crate::call::Inner;
use crate::error::{Code, S3Error, S3Result};
use crate::fairness::body_budget::Reservation;
use crate::fairness::{ANONYMOUS, limits};
use crate::granted_store::Store;
use crate::http::head::{Head, Target};
use crate::http::payload::{BodyTerms, Claims, Payload};
use crate::http::reply::{self, Body};
use crate::request_trace::{RequestTrace, Stage};
use crate::support::{OPERATIONS, Operation};

/// Largest request, and largest request for a token, which is read before its sender is known; in bytes.
const REQUEST_BYTES_MAX: u64 = 8 << 20;
const FORM_BYTES_MAX: u64 = 16 << 10;
/// A request counts so many times its parsed size: itself, and its copies in new metadata.
const REQUEST_TIMES_PARSED: u64 = 3;

/// Answers a request to the catalog, also one that is refused. `unproved` counts and delays a failed authentication.
pub(crate) async fn answer<F: Future<Output = S3Error>>(
    inner: &Inner,
    head: &Head,
    incoming: &mut Option<Incoming>,
    trace: &mut RequestTrace,
    address: IpAddr,
    unproved: impl FnOnce(S3Error) -> F,
) -> Response<Body> {
    let tenant = Tenant { source: source_of(address), account: ANONYMOUS.into() };
    let sender = Verified::unsigned(None);
    let mut request = Request { inner, head, incoming, trace, address, sender, tenant, is_for_token: false };
    let performed = request.perform(unproved).await;
    let mut response = performed.unwrap_or_else(|error| request.refusal(error));
    // An answer can hold credentials.
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.headers_mut().insert(header::PRAGMA, HeaderValue::from_static("no-cache"));
    if response.status() == StatusCode::UNAUTHORIZED {
        // RFC 6749, section 5.2, and RFC 6750, section 3.
        let challenge = if request.is_for_token { "Basic realm=\"plinth\"" } else { "Bearer realm=\"plinth\"" };
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    }
    response
}

struct Request<'a> {
    inner: &'a Inner,
    head: &'a Head,
    incoming: &'a mut Option<Incoming>,
    trace: &'a mut RequestTrace,
    address: IpAddr,
    /// Anonymous until it is proved.
    sender: Verified,
    tenant: Tenant,
    is_for_token: bool,
}

fn json_response(status: StatusCode, document: &Value) -> Response<Body> {
    let mut response = reply::empty(status);
    *response.body_mut() = Body::whole(document.to_string());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

impl Request<'_> {
    async fn perform<F: Future<Output = S3Error>>(
        &mut self,
        unproved: impl FnOnce(S3Error) -> F,
    ) -> CatalogResult<Response<Body>> {
        let (inner, head, address) = (self.inner, self.head, self.address);
        let mut route = Route::find(head)?;
        self.trace.set_operation(route.operation);
        self.is_for_token = route.endpoint == Endpoint::Token;
        if !head.encrypted && !address.to_canonical().is_loopback() {
            return Err(CatalogError::invalid("The catalog needs TLS: its requests carry secrets."));
        }
        if !inner.client.map().has(Feature::Tables) {
            return Err(CatalogError::unavailable(
                "The catalog is not available until the cluster's upgrade is finalized.",
            ));
        }
        if self.is_for_token {
            let asked = TokenRequest::read(head, &self.read(FORM_BYTES_MAX).await?.0)?;
            let proved = asked.prove(inner, address).await;
            let holder = self.proved(proved, unproved).await?;
            let (credential, access_key) = holder.credential();
            self.admit(credential, access_key).await?;
            return Ok(json_response(StatusCode::OK, &asked.grant(inner, &holder, address).await?));
        }
        let token = tokens::authorization(head, "Bearer");
        let token = token.ok_or_else(|| CatalogError::unauthorised("Send a bearer token from /v1/oauth/tokens."))?;
        let proved = tokens::verify(inner, token, address).await;
        let bearer = self.proved(proved, unproved).await?;
        self.admit(&bearer.credential, bearer.access_key()).await?;
        let answer = Box::pin(self.in_warehouse(&mut route, &bearer)).await?;
        let Some(answer) = answer.filter(|_| head.method != Method::HEAD) else {
            return Ok(reply::empty(StatusCode::NO_CONTENT));
        };
        let mut response = json_response(StatusCode::OK, &answer);
        response.body_mut().charge(|bytes| inner.admission.admit_answer(bytes, &self.tenant))?;
        Ok(response)
    }

    async fn proved<T, F: Future<Output = S3Error>>(
        &mut self,
        proved: S3Result<T>,
        unproved: impl FnOnce(S3Error) -> F,
    ) -> S3Result<T> {
        let error = match proved {
            Ok(holder) => return Ok(holder),
            Err(error) => error,
        };
        self.trace.set_access_key(error.element_text("AWSAccessKeyId").unwrap_or_default());
        Err(unproved(error).await)
    }

    /// Takes note of the proved sender, and waits for its account's turn.
    async fn admit(&mut self, credential: &Arc<Credential>, access_key: &str) -> S3Result<()> {
        self.sender = Verified::unsigned(Some(credential.clone()));
        self.trace.set_access_key(access_key);
        self.trace.account = credential.principal.account().cloned();
        self.trace.audit(|record| record.handle_sender(&self.sender));
        self.trace.end(Stage::Authentication);
        self.tenant.account = self.trace.account.clone().unwrap_or_else(|| ANONYMOUS.into());
        limits::admit(self.inner, &self.tenant, self.head, self.trace).await
    }

    /// Reads the body. One that is refused for its length stays unread.
    async fn read(&mut self, bytes_max: u64) -> S3Result<(Vec<u8>, Reservation)> {
        let inner = self.inner;
        if self.head.content_length().is_some_and(|length| length > bytes_max) {
            return Code::MaxMessageLengthExceeded.fail(format!("The request has more than {bytes_max} bytes."));
        }
        let terms =
            BodyTerms { admission: &inner.admission, sender: self.tenant.clone(), patience: inner.config.patience };
        let mut payload = Payload::open(self.head, &mut self.sender, self.incoming, terms, bytes_max)?;
        let body = payload.read_document(&Claims::default()).await;
        inner.metrics.received.inc_by(payload.received_bytes());
        self.trace.received(payload.received_bytes());
        self.trace.end(Stage::Body);
        Ok((body?, payload.into_reservation()))
    }

    /// Reads the JSON of a POST. The reservation covers it.
    async fn document(&mut self) -> CatalogResult<(Value, Option<Reservation>)> {
        if self.head.method != Method::POST {
            return Ok((Value::Null, None));
        }
        let (body, mut reservation) = self.read(REQUEST_BYTES_MAX).await?;
        reservation.grow_to(0, parsed_bytes(&body)? * REQUEST_TIMES_PARSED)?;
        Ok((parse(&body)?, Some(reservation)))
    }

    /// Performs an endpoint of a warehouse. Rights are decided once the body has come, so that none can be saved up.
    async fn in_warehouse(&mut self, route: &mut Route, bearer: &Bearer) -> CatalogResult<Option<Value>> {
        let (inner, head, address) = (self.inner, self.head, self.address);
        let bucket = &route.bucket(head).to_owned();
        if bucket.is_empty() {
            return Err(CatalogError::invalid("Name the bucket as the catalog's `warehouse`."));
        }
        // Policies see a request to the bucket, with none of the headers and parameters that mean something in S3.
        let target = Target { bucket: Some(bucket.to_owned()), key: None };
        let of_bucket = Head { target, ..head.derived(head.method.clone(), String::new()) };
        self.trace.set_target(&of_bucket.target, inner.config.log_keys);
        self.trace.audit(|record| record.handle_head(&of_bucket));
        let (document, _reservation) = self.document().await?;
        let client = inner.client.on_behalf_of(self.tenant.clone()).acting_as(self.sender.arn.clone(), address);
        let client = client.in_request(self.trace.request_number, route.operation);
        let now_ms = client.now().millis();
        let context = RequestContext { head: &of_bucket, address, now_ms, region: &inner.config.region };
        // Like this operation of S3, the catalog asks for each key by itself.
        let row = OPERATIONS.iter().find(|row| row.operation == Some(Operation::Commit)).expect("it is in the table");
        let access = Access::prepare(&client, row, &self.sender, context).await?;
        if let Some(row) = access.bucket() {
            self.trace.audit(|record| record.handle_bucket(row));
        }
        let store = Store::new(client.clone()).counting(inner.metrics.written_sizes.clone());
        let (tenant, trace) = (self.tenant.clone(), &mut *self.trace);
        let mut warehouse = Warehouse { inner, head, bucket, bearer, access, store, tenant, trace, is_granted: false };
        warehouse.begin_bill(None);
        if route.is_ambiguous() {
            route.resolve(&warehouse.index().await?.index)?;
        }
        if let Ok(namespace) = route.namespace() {
            warehouse.name_subject(namespace.folder());
        }
        dispatch(&mut warehouse, route, document).await
    }

    /// Spells an error. It has no `Retry-After`: Java would repeat a commit whose outcome is not known.
    fn refusal(&mut self, error: CatalogError) -> Response<Body> {
        let CatalogError { status, kind, message, cause, .. } = error;
        if let Some(cause) = &cause {
            cause.tell(self.trace.request_id());
            self.inner.metrics.failed(cause.code().name());
            if let Some(reason) = cause.refusal() {
                self.inner.metrics.rejected(reason);
            }
        }
        self.trace.audit(|record| record.handle_error(kind, cause.as_ref().and_then(S3Error::denial)));
        if !self.is_for_token || status.is_server_error() {
            let error = json!({ "message": message, "type": kind, "code": status.as_u16() });
            return json_response(status, &json!({ "error": error }));
        }
        let (status, code) = match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => (StatusCode::UNAUTHORIZED, "invalid_client"),
            _ if kind.ends_with("Exception") => (status, "invalid_request"),
            _ => (status, kind),
        };
        // RFC 6749 allows only these characters in a description.
        let description = message.replace(|it: char| !matches!(it, ' '..='~') || matches!(it, '"' | '\\'), "?");
        json_response(status, &json!({ "error": code, "error_description": description }))
    }
}

/// Calls an endpoint. Returns its answer, unless that has no content.
async fn dispatch(warehouse: &mut Warehouse<'_>, route: &Route, request: Value) -> CatalogResult<Option<Value>> {
    let answer = match route.endpoint {
        Endpoint::Config => {
            warehouse.index().await?;
            json!({ "defaults": {}, "overrides": { "prefix": warehouse.bucket }, "endpoints": routes::listed() })
        }
        Endpoint::ListNamespaces => namespaces::list(warehouse).await?,
        Endpoint::CreateNamespace => namespaces::create(warehouse, &request).await?,
        Endpoint::LoadNamespace => namespaces::load(warehouse, &route.namespace()?).await?,
        Endpoint::SetProperties => namespaces::set_properties(warehouse, &route.namespace()?, &request).await?,
        Endpoint::List(kind) => entries::list(warehouse, kind, &route.namespace()?).await?,
        Endpoint::Load(kind) => entries::load(warehouse, kind, &route.name()?).await?,
        Endpoint::Create(kind) => Box::pin(creations::create(warehouse, kind, route.namespace()?, &request)).await?,
        Endpoint::Register(kind) => {
            Box::pin(creations::register(warehouse, kind, route.namespace()?, &request)).await?
        }
        Endpoint::Commit(kind) => {
            let new_name = route.new_name(request["identifier"]["name"].as_str())?;
            let commit = Commit::read(request)?;
            match kind == Kind::Table && commit.creates() {
                true => Box::pin(creations::commit_first(warehouse, &new_name, &commit)).await?,
                false => Box::pin(commits::commit(warehouse, kind, &route.name()?, &commit)).await?,
            }
        }
        Endpoint::Credentials => {
            let entry = entries::readable(warehouse, Kind::Table, &route.name()?).await?;
            entries::credentials(warehouse, &entry.location).await?
        }
        Endpoint::DropNamespace => return namespaces::remove(warehouse, &route.namespace()?).await.map(|()| None),
        Endpoint::Exists(kind) => return entries::readable(warehouse, kind, &route.name()?).await.map(|_| None),
        Endpoint::Rename(kind) => return entries::rename(warehouse, kind, &request).await.map(|()| None),
        Endpoint::Drop(kind) => return entries::remove(warehouse, kind, &route.name()?).await.map(|()| None),
        // Reports of metrics are not kept, and a token needs no warehouse.
        Endpoint::Metrics | Endpoint::Token => return Ok(None),
    };
    Ok(Some(answer))
}
