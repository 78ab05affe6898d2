//! Serves IAM and STS requests on the S3 endpoint, in AWS's Query protocol: a URL-encoded form is sent to `/`, and the
//! response is XML.
//!
//! The signature covers the body, so the body must be read before its sender is authenticated. That read is limited in
//! bytes and time, and has a memory budget separate from that of uploads.

use http::{HeaderValue, Method, Response, StatusCode, header};
use hyper::body::{Body as _, Incoming};
use plinth_client::{Client, Tenant};
use plinth_iam::api::{self, ApiError, ApiResult, Caller, Inputs, Params, Value};
use plinth_iam::keys::Service;
use plinth_iam::{Action, Directory, secret};
use plinth_transport::source_of;
use std::net::IpAddr;
use std::pin::Pin;
use std::time::Duration;

use crate::auth::condition_keys::RequestContext;
use crate::auth::signature::Verified;
use crate::call::Inner;
use crate::error::{Code, S3Error, S3Result};
use crate::fairness::ANONYMOUS;
use crate::fairness::limits;
use crate::http::dates::Seconds;
use crate::http::head::{Entry, Head, decode};
use crate::http::reply::{self, Body};
use crate::iam::large_forms::{FormSlot, SMALL_FORM_BYTES_MAX};
use crate::request_trace::{RequestTrace, Stage};
use crate::xml::Writer;

/// Largest form: two of the largest documents fit, with every byte percent-encoded.
const FORM_BYTES_MAX: u64 = 128 << 10;
/// How long a whole form may take to arrive.
const FORM_TIME_MAX: Duration = Duration::from_secs(10);
const STS_VERSION: &str = "2011-06-15";

/// Says whether a request is for IAM or STS.
pub(crate) fn is_form(head: &Head) -> bool {
    let has_form = || {
        let media_type =
            head.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
        media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case("application/x-www-form-urlencoded"))
    };
    head.target.bucket.is_none()
        && head.entry != Entry::Control
        && match head.method {
            Method::POST => has_form() || head.query.has("Action"),
            Method::GET => head.query.has("Action"),
            _ => false,
        }
}

/// Answers a form, also one that is refused. `unproved` counts and delays a failed authentication.
pub(crate) async fn answer<F: Future<Output = S3Error>>(
    inner: &Inner,
    head: &Head,
    incoming: &mut Option<Incoming>,
    trace: &mut RequestTrace,
    address: IpAddr,
    unproved: impl FnOnce(S3Error) -> F,
) -> Response<Body> {
    let mut form = Form { inner, head, trace, address, service: Service::Iam, slot: None };
    let mut response = form.perform(incoming, unproved).await.unwrap_or_else(|error| {
        form.trace.audit(|record| record.handle_error(error.code, None));
        let (status, xml) = form.refusal(error);
        reply::xml_with(status, xml)
    });
    let id = HeaderValue::try_from(form.trace.request_id()).expect("digits are a valid header value");
    response.headers_mut().insert("x-amzn-requestid", id);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/xml"));
    // The answer to a GET can hold credentials.
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

struct Form<'a> {
    inner: &'a Inner,
    head: &'a Head,
    trace: &'a mut RequestTrace,
    address: IpAddr,
    service: Service,
    slot: Option<FormSlot<'a>>,
}

impl Form<'_> {
    async fn perform<F: Future<Output = S3Error>>(
        &mut self,
        incoming: &mut Option<Incoming>,
        unproved: impl FnOnce(S3Error) -> F,
    ) -> ApiResult<Response<Body>> {
        let (inner, head, source) = (self.inner, self.head, source_of(self.address));
        let body = self.read(incoming).await.map_err(|error| self.translate(error))?;
        let params = parse(head, &body)?;
        self.trace.audit(|record| record.handle_form(&params));
        let of_sts = Action::parse(&format!("sts:{}", params.action()));
        if of_sts.is_some() || params.get("Version") == Some(STS_VERSION) {
            self.service = Service::Sts;
        }
        if let Some(action) = of_sts.or_else(|| Some(api::operation(params.action()).ok()?.action)) {
            self.trace.set_operation(action.name());
        }
        let now_ms = inner.client.now().millis();
        let verified = match inner.verifier.verify_form(head, &body, source, Seconds::from_millis(now_ms)).await {
            Ok(verified) => verified,
            Err(error) => {
                self.trace.set_access_key(error.element_text("AWSAccessKeyId").unwrap_or_default());
                let error = unproved(error).await;
                return Err(self.translate(error));
            }
        };
        drop(body);
        self.trace.set_access_key(verified.access_key());
        self.trace.account = verified.principal.account().cloned();
        self.trace.audit(|record| record.handle_sender(&verified));
        self.trace.end(Stage::Authentication);
        let account = verified.principal.account();
        if account.is_some() && verified.service != self.service {
            let message = format!("Credential should be scoped to correct service: '{}'.", self.service.name());
            return Err(ApiError::new(403, "SignatureDoesNotMatch", message));
        }
        let tenant = Tenant { source, account: account.cloned().unwrap_or_else(|| ANONYMOUS.into()) };
        limits::admit(inner, &tenant, head, self.trace).await.map_err(|error| self.translate(error))?;
        limits::overlap().await;
        let client = inner.client.on_behalf_of(tenant.clone()).acting_as(verified.arn.clone(), self.address);
        let client = client.in_request(self.trace.request_number, self.trace.operation());
        let context = RequestContext { head, address: self.address, now_ms, region: &inner.config.region };
        let result = match self.service {
            Service::Sts => {
                params.choice("Version", &[STS_VERSION])?;
                crate::iam::sts::perform(inner, &client, &verified, &params, &context).await
            }
            _ => perform_iam(inner, &client, &verified, &params, &context).await,
        };
        let mut response = reply::xml(self.success(params.action(), &result?));
        let charged = response.body_mut().charge(|bytes| inner.admission.admit_answer(bytes, &tenant));
        charged.map(|()| response).map_err(|error| self.translate(error))
    }

    /// Reads the body. One that is refused for its length stays in `incoming`.
    async fn read(&mut self, incoming: &mut Option<Incoming>) -> S3Result<Vec<u8>> {
        let too_long = || Code::MaxMessageLengthExceeded.with(format!("A form may have {FORM_BYTES_MAX} bytes."));
        let length =
            if self.head.is_transfer_chunked() { FORM_BYTES_MAX } else { self.head.content_length().unwrap_or(0) };
        if length > FORM_BYTES_MAX {
            return Err(too_long());
        }
        let mut incoming = incoming.take().expect("a request's body is read once");
        let mut body = Vec::with_capacity(SMALL_FORM_BYTES_MAX.min(length as usize));
        let read = async {
            while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut incoming).poll_frame(cx)).await {
                let data = frame.ok().and_then(|frame| frame.into_data().ok()).ok_or(Code::IncompleteBody)?;
                if (body.len() + data.len()) as u64 > length {
                    return Err(too_long());
                }
                if body.len() + data.len() > SMALL_FORM_BYTES_MAX && self.slot.is_none() {
                    self.slot = Some(self.inner.forms.admit(source_of(self.address)).ok_or(Code::SlowDown)?);
                    body.reserve_exact(length as usize - body.len());
                }
                body.extend_from_slice(&data);
            }
            Ok(())
        };
        tokio::time::timeout(FORM_TIME_MAX, read).await.map_err(|_| Code::RequestTimeout)??;
        self.inner.metrics.received.inc_by(body.len() as u64);
        self.trace.received(body.len() as u64);
        self.trace.end(Stage::Body);
        Ok(body)
    }

    /// Gives an error of the parts that all services share the name that IAM and STS have for it.
    fn translate(&self, error: S3Error) -> ApiError {
        error.tell(self.trace.request_id());
        let (status, code) = match error.code() {
            Code::InvalidAccessKeyId | Code::InvalidToken => (403, "InvalidClientTokenId"),
            Code::ExpiredToken => (403, "ExpiredToken"),
            Code::RequestTimeTooSkewed => (400, "RequestExpired"),
            Code::AuthorizationHeaderMalformed | Code::AuthorizationQueryParametersError => {
                (400, "IncompleteSignature")
            }
            Code::MaxMessageLengthExceeded => (400, "ValidationError"),
            Code::InternalError => (500, "ServiceFailure"),
            Code::SlowDown => {
                self.inner.metrics.rejected("throttle");
                (400, "Throttling")
            }
            other => (other.status(), other.name()),
        };
        ApiError::new(status, code, error.message())
    }

    fn document(&self, root: &str) -> Writer {
        let version = if self.service == Service::Sts { STS_VERSION } else { api::VERSION };
        let mut xml = Writer::bare();
        xml.open_with(root, &format!(r#"xmlns="https://{}.amazonaws.com/doc/{version}/""#, self.service.name()));
        xml
    }

    fn success(&self, action: &str, result: &Value) -> Writer {
        let root = format!("{action}Response");
        let mut xml = self.document(&root);
        write(&mut xml, &format!("{action}Result"), result);
        write(&mut xml, "ResponseMetadata", &Value::record().with("RequestId", self.trace.request_id()));
        xml.close(&root);
        xml
    }

    fn refusal(&self, error: ApiError) -> (StatusCode, Writer) {
        self.inner.metrics.failed(error.code);
        if let Some(failure) = error.failure {
            S3Error::from(*failure).tell(self.trace.request_id());
        }
        let fault = Value::record().with("Type", if error.status < 500 { "Sender" } else { "Receiver" });
        let mut xml = self.document("ErrorResponse");
        write(&mut xml, "Error", &fault.with("Code", error.code).with("Message", error.message));
        xml.text("RequestId", self.trace.request_id());
        xml.close("ErrorResponse");
        (StatusCode::from_u16(error.status).expect("errors have valid statuses"), xml)
    }
}

/// Returns the parameters of the query and of the body, without those of a signed URL.
fn parse(head: &Head, body: &[u8]) -> ApiResult<Params> {
    let malformed = || ApiError::new(400, "MalformedInput", "The form is not percent-encoded UTF-8.");
    let decoded = |text| decode(text, true).map_err(|_| malformed());
    let mut params = Params::default();
    for (name, value) in head.query.pairs().filter(|(name, _)| !name.starts_with("X-Amz-")) {
        params.insert(name.to_owned(), value.to_owned())?;
    }
    for pair in str::from_utf8(body).map_err(|_| malformed())?.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        params.insert(decoded(name)?, decoded(value)?)?;
    }
    Ok(params)
}

async fn perform_iam(
    inner: &Inner,
    client: &Client,
    verified: &Verified,
    params: &Params,
    context: &RequestContext<'_>,
) -> ApiResult<Value> {
    let principal = &*verified.principal;
    let account = principal.account().ok_or_else(ApiError::unsigned)?;
    // Everything else works without the KMS: above all, keys can be revoked.
    let wrapping_key = match params.action() {
        "CreateAccessKey" => Some(client.wrapping_key(None, inner.config.wrapping_key.as_ref()).await?),
        _ => None,
    };
    let (random, wrapping_key) = (secret::draw(), wrapping_key.as_ref());
    let decide = |directory: &Directory| {
        let inputs = Inputs { now_ms: client.now().millis(), random, wrapping_key, region: context.region };
        verified.check(directory, inputs.now_ms)?;
        api::handle(directory, Caller::Principal { principal, context }, params, &inputs)
    };
    // Reads and refusals end here: they never queue with the account's changes.
    let (edits, answer) = decide(&*client.directory_now().await?)?;
    match params.action() {
        "ListShares" => super::usage::with_uses(client, answer).await,
        "GetAccountUsage" => super::usage::with_month(client, account, params, answer).await,
        "LookupAuditRecords" => Box::pin(super::audit::look_up(inner, account, params)).await,
        _ if edits.is_empty() => Ok(answer),
        _ => client.change_directory(account, decide).await,
    }
}

fn write(xml: &mut Writer, name: &str, value: &Value) {
    if *value == Value::Absent {
        return;
    }
    xml.open(name);
    match value {
        Value::Absent | Value::Text(_) | Value::Secret(_) => xml.chars(value.text().unwrap_or_default()),
        Value::Document(document) => xml.chars(&percent_encoded(document)),
        Value::Number(number) => xml.chars(&number.to_string()),
        Value::Flag(flag) => xml.chars(&flag.to_string()),
        Value::Time(ms) => xml.chars(&String::from_utf8_lossy(&Seconds::from_millis(*ms).xml()).replace(".000", "")),
        Value::List(items) => items.iter().for_each(|item| write(xml, "member", item)),
        Value::Record(fields) => fields.iter().for_each(|(name, field)| write(xml, name, field)),
        Value::Map(entries) => entries.iter().for_each(|(key, value)| {
            write(xml, "entry", &Value::record().with("key", *key).with("value", value.clone()));
        }),
    }
    xml.close(name);
}

/// Encodes as RFC 3986 does. Some SDKs would read `+` as a space, and others would not.
fn percent_encoded(text: &str) -> String {
    crate::http::head::encode(text, crate::http::head::is_unreserved)
}
