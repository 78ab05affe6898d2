//! Exports the spans of distributed traces: to the log, and by OTLP over HTTP to a collector.
//!
//! A slow or unreachable collector loses spans but never delays a request: the queue is bounded, and nothing is sent
//! twice.

use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri, header};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{self as otlp, span::SpanKind, status::StatusCode};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_local::files;
use plinth_local::tls::target_connector;
use plinth_remote::connection;
use plinth_transport::trace::{self, Ended, Side};
use prost::Message;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;

/// Spans that wait for the collector; each has less than 1 KiB.
const QUEUED_MAX: usize = 8192;
/// Spans in one request.
const BATCH_MAX: usize = 1024;
/// How long spans are gathered after a batch that was not full.
const GATHER_FOR: Duration = Duration::from_secs(1);
/// How long the collector may take.
const SEND_TIME_MAX: Duration = Duration::from_secs(10);
/// Characters of a failure's text that a span or a line of the log keeps.
const FAILURE_CHARACTERS_MAX: usize = 256;
/// Headers that say where a request goes and how its body is read. The operator can't set them.
const OWN_HEADERS: [&str; 5] = ["host", "content-type", "content-length", "content-encoding", "transfer-encoding"];

static SENT: AtomicU64 = AtomicU64::new(0);
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Distributed traces.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TracingSection {
    /// The part of its S3 requests that a gateway traces: 0.0 to 1.0.
    pub ratio: f64,
    /// Whether a gateway traces each request whose `traceparent` asks for it. Anybody who reaches it can ask.
    pub follow_clients: bool,
    /// Where this node sends its spans, such as `http://127.0.0.1:4318/v1/traces`: `https`, or `http` on loopback.
    pub otlp_url: Option<String>,
    /// Where the collector stands. A label with places needs it, and `location.allowed_places` must allow it.
    pub place: Option<String>,
    /// The certificates of the CAs that may sign the collector's, PEM. Required for `https`.
    pub ca_certificate: Option<PathBuf>,
    /// Whether TLS 1.2 will do, with ECDHE and AES-GCM.
    pub allow_tls12: bool,
    /// A secret file with headers for the collector, one `Name: value` a line.
    pub headers_file: Option<PathBuf>,
}

/// Where spans go, and how to be let in.
pub(crate) struct Collector {
    uri: Uri,
    tls: Option<TlsConnector>,
    headers: HeaderMap,
}

impl TracingSection {
    pub(crate) fn is_default(&self) -> bool {
        *self == TracingSection::default()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        match self {
            _ if !(0.0..=1.0).contains(&self.ratio) => Err("tracing.ratio must be between 0.0 and 1.0".into()),
            TracingSection { otlp_url: None, ca_certificate: Some(_), .. } => {
                Err("tracing.ca_certificate needs tracing.otlp_url".into())
            }
            TracingSection { otlp_url: None, headers_file: Some(_), .. } => {
                Err("tracing.headers_file needs tracing.otlp_url".into())
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn example() -> Self {
        TracingSection {
            otlp_url: Some("https://otel.example.com:4318/v1/traces".into()),
            place: Some("VN/hanoi".into()),
            ca_certificate: Some("otel-ca.crt".into()),
            headers_file: Some("otel.headers".into()),
            ..Self::default()
        }
    }

    /// Checks the collector's settings, and reads the certificates and the headers.
    pub(crate) fn collector(&self) -> Result<Option<Collector>, Error> {
        let Some(url) = &self.otlp_url else { return Ok(None) };
        let headers = self.headers_file.as_deref().map(read_headers).transpose()?.unwrap_or_default();
        let open = || {
            let tls = self.ca_certificate.as_deref().map(|file| target_connector(file, self.allow_tls12));
            let (uri, tls) = (url.parse()?, tls.transpose()?);
            connection::address(&uri, tls.is_some())?;
            Ok::<_, connection::AnyError>(Some(Collector { uri, tls, headers }))
        };
        open().map_err(|error| Error::new(ErrorCode::Configuration, format!("tracing.otlp_url: {error}")))
    }
}

fn read_headers(file: &Path) -> Result<HeaderMap, Error> {
    let lines = files::read_secret_text(file).map_err(|error| error.to_string());
    let text = |error| format!("tracing.headers_file: {}: {error}", file.display());
    lines
        .and_then(|lines| parse_headers(lines.as_bytes()))
        .map_err(|error| Error::new(ErrorCode::Configuration, text(error)))
}

/// An error names a line by its number only, because it may hold a secret.
fn parse_headers(bytes: &[u8]) -> Result<HeaderMap, String> {
    let parse = |line: &[u8]| {
        let (name, value) = std::str::from_utf8(line).ok()?.split_once(':')?;
        Some((name.trim().parse::<HeaderName>().ok()?, value.trim().parse::<HeaderValue>().ok()?))
    };
    let mut headers = HeaderMap::new();
    for (line, number) in bytes.split(|byte| *byte == b'\n').zip(1..).filter(|(line, _)| !line.trim_ascii().is_empty())
    {
        let (name, mut value) = parse(line).ok_or_else(|| format!("line {number} is not `Name: value`"))?;
        if OWN_HEADERS.contains(&name.as_str()) {
            return Err(format!("line {number}: {name} can't be set"));
        }
        value.set_sensitive(true);
        headers.try_append(name, value).map_err(|_| "it has too many headers")?;
    }
    Ok(headers)
}

/// Returns how many spans the collector has taken, and how many were dropped.
pub fn counts() -> (u64, u64) {
    (SENT.load(Ordering::Relaxed), DROPPED.load(Ordering::Relaxed))
}

/// Has the spans of this process logged and exported from now on.
pub fn start(section: &TracingSection, node: &str) -> Result<(), Error> {
    let queue = section.collector()?.map(|collector| {
        let (queue, spans) = mpsc::channel(QUEUED_MAX);
        tokio::spawn(export(spans, collector, node.to_owned()));
        queue
    });
    trace::set_sink(move |mut span| {
        span.failure = span.failure.map(|text| text.chars().take(FAILURE_CHARACTERS_MAX).collect());
        log(&span);
        if queue.as_ref().is_some_and(|queue| queue.try_send(message(span, crate::clock::wall_clock())).is_err()) {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
    });
    Ok(())
}

fn log(span: &Ended) {
    let peer = span.attributes.iter().find(|(name, _)| *name == "peer").map(|(_, peer)| peer.as_str());
    tracing::info!(
        event = "span",
        trace_id = format!("{:032x}", span.context.trace),
        span_id = format!("{:016x}", span.context.span),
        parent_id = format!("{:016x}", span.parent),
        name = &*span.name,
        peer = peer.map(|peer| crate::logging::names::in_place_of_ids(peer.to_owned())),
        duration_s = span.duration.as_secs_f64(),
        error = span.failure.as_deref(),
        "span"
    );
}

fn attribute(key: &str, value: String) -> KeyValue {
    let value = Some(AnyValue { value: Some(any_value::Value::StringValue(value)) });
    KeyValue { key: key.into(), value, ..Default::default() }
}

fn message(span: Ended, now: SystemTime) -> otlp::Span {
    let end = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let kind = if span.side == Side::Caller { SpanKind::Client } else { SpanKind::Server };
    otlp::Span {
        trace_id: span.context.trace.to_be_bytes().into(),
        span_id: span.context.span.to_be_bytes().into(),
        parent_span_id: if span.parent == 0 { Vec::new() } else { span.parent.to_be_bytes().into() },
        name: span.name.into_owned(),
        kind: kind.into(),
        start_time_unix_nano: end.saturating_sub(span.duration).as_nanos() as u64,
        end_time_unix_nano: end.as_nanos() as u64,
        attributes: span.attributes.into_iter().map(|(key, value)| attribute(key, value)).collect(),
        status: span.failure.map(|message| otlp::Status { message, code: StatusCode::Error.into() }),
        ..Default::default()
    }
}

async fn export(mut queue: mpsc::Receiver<otlp::Span>, collector: Collector, node: String) {
    let names =
        [("service.name", "plinth"), ("service.instance.id", &node), ("service.version", env!("CARGO_PKG_VERSION"))];
    let attributes = names.map(|(key, value)| attribute(key, value.into())).into();
    let resource = Some(Resource { attributes, ..Default::default() });
    let mut spans = Vec::new();
    while queue.recv_many(&mut spans, BATCH_MAX).await > 0 {
        let count = spans.len();
        let scope_spans = vec![otlp::ScopeSpans { spans: std::mem::take(&mut spans), ..Default::default() }];
        let resource_spans =
            vec![otlp::ResourceSpans { resource: resource.clone(), scope_spans, ..Default::default() }];
        let rejected = match collector.send(ExportTraceServiceRequest { resource_spans }).await {
            Ok(answer) => rejected(&answer, count as u64),
            Err(error) => {
                tracing::warn!(event = "otlp_failed", %error, "spans are dropped");
                count as u64
            }
        };
        SENT.fetch_add(count as u64 - rejected, Ordering::Relaxed);
        DROPPED.fetch_add(rejected, Ordering::Relaxed);
        if count < BATCH_MAX {
            tokio::time::sleep(GATHER_FOR).await;
        }
    }
}

impl Collector {
    async fn send(&self, spans: ExportTraceServiceRequest) -> Result<bytes::Bytes, connection::AnyError> {
        let request = Request::post(self.uri.clone()).header(header::CONTENT_TYPE, "application/x-protobuf");
        let mut request = request.body(spans.encode_to_vec().into())?;
        request.headers_mut().extend(self.headers.clone());
        connection::fetch(request, self.tls.as_ref(), SEND_TIME_MAX).await
    }
}

/// Returns how many of `count` spans an answer with status 200 rejects, and logs the collector's reason or warning.
fn rejected(answer: &[u8], count: u64) -> u64 {
    let partial = ExportTraceServiceResponse::decode(answer).ok().and_then(|answer| answer.partial_success);
    let partial = partial.unwrap_or_default();
    let rejected = u64::try_from(partial.rejected_spans).unwrap_or(0).min(count);
    if rejected > 0 || !partial.error_message.is_empty() {
        let error: String = partial.error_message.chars().take(FAILURE_CHARACTERS_MAX).collect();
        tracing::warn!(event = "otlp_rejected", rejected, error, "the collector objects to spans");
    }
    rejected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_line_of_headers_is_named_but_not_shown() {
        let headers = parse_headers(b"Authorization: Basic a:b== \r\n\r\nx-team:7").unwrap();
        assert!(headers.len() == 2 && headers["authorization"] == "Basic a:b==" && headers["x-team"] == "7");
        for line in ["canary", "Authorization=Bearer canary", "a b: canary", "a: can\0ary", "Content-Length: canary"] {
            let error = parse_headers(format!("a: b\n{line}\n").as_bytes()).unwrap_err();
            assert!(error.starts_with("line 2") && !error.contains("canary"), "{error}");
        }
    }
}
