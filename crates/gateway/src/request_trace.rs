//! The trace of one request: its counters, its log line and the duration of each stage, reported when the request ends.

use http::{HeaderMap, StatusCode};
use plinth_protocol::object::KEY_BYTES_MAX;
use plinth_transport::trace::Span;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

use crate::audit::{Known, Pending};
use crate::auth::signature::hex;
use crate::bucket::access_log::Entry;
use crate::fairness::{Kind, Meter, Sample};
use crate::http::guard::Watch;
use crate::http::head::Target;
use crate::http::reply::{Broken, Finish};
use crate::metrics::Metrics;
use crate::usage::Bill;

/// The stages of a request, for the slow log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Signature and bucket.
    Authentication,
    /// Waiting for the account's rates.
    Throttled,
    /// Reading rows.
    Row,
    /// Receiving the body and writing it out.
    Body,
    /// Waiting for stripes to be durable.
    Durable,
    /// The Raft commit.
    Commit,
    /// Opening the object up to its first bytes.
    FirstBytes,
    /// Sending the answer.
    Reply,
}

const STAGES: usize = 8;
const STAGE_NAMES: [&str; STAGES] =
    ["authentication", "throttled", "row", "body", "durable", "commit", "first_bytes", "reply"];

/// How a log line names an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyLogging {
    /// By its key.
    Full,
    /// By the first 16 hexadecimal digits of the key's SHA-256.
    Hash,
    /// Not at all.
    Off,
}

/// Characters of an access key's id that the log takes: unproved ones are whatever the sender likes.
const ACCESS_KEY_CHARACTERS_MAX: usize = 64;
/// Longest name of a bucket in S3.
const BUCKET_BYTES_MAX: usize = 63;
/// Bytes of a key's hash that stand in the log.
const KEY_HASH_BYTES: usize = 8;
/// A long answer is counted in steps of so many bytes, so that a crash loses little of it.
const BILL_STEP_BYTES: u64 = 1 << 20;

impl KeyLogging {
    /// Returns what stands in the log for an object's key.
    pub fn name(self, key: &str) -> String {
        match self {
            KeyLogging::Full => key.to_owned(),
            KeyLogging::Hash => {
                let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, key.as_bytes());
                hex(&digest.as_ref()[..KEY_HASH_BYTES])
            }
            KeyLogging::Off => String::new(),
        }
    }
}

/// The trace of one request, from its head to the last byte of the response. It reports when it is dropped, with the
/// response's body.
pub struct RequestTrace {
    request_id: String,
    /// The same as a number.
    pub(crate) request_number: u64,
    metrics: Metrics,
    operation: &'static str,
    access_key: String,
    source: Option<IpAddr>,
    bucket: String,
    /// The object's key, as the configuration lets the log name it.
    key: String,
    slow_after: Duration,
    started: Instant,
    last: Instant,
    stages: [Duration; STAGES],
    received: u64,
    sent: u64,
    status: u16,
    broken: bool,
    watch: Option<Arc<Watch>>,
    /// Whether it counts as some tenant's.
    pub is_counted: bool,
    /// Present once the request has been admitted.
    pub meter: Option<Meter>,
    /// Present if its bucket has an access log.
    pub(crate) logged: Option<Box<Entry>>,
    /// Present until the audit record is queued.
    pub(crate) audit: Option<Box<Pending>>,
    /// Present if it counts as some account's usage.
    pub(crate) bill: Option<Bill>,
    /// The account of its proved sender.
    pub(crate) account: Option<Arc<str>>,
    /// Present if it is part of a distributed trace.
    pub(crate) span: Option<Box<Span>>,
}

impl RequestTrace {
    /// Starts with the request's head.
    pub fn start(request_number: u64, metrics: Metrics, slow_after: Duration) -> Self {
        metrics.in_flight_requests.inc();
        let now = Instant::now();
        RequestTrace {
            request_id: format!("{request_number:016X}"),
            request_number,
            audit: None,
            metrics,
            operation: "Unknown",
            access_key: String::new(),
            source: None,
            bucket: String::new(),
            key: String::new(),
            slow_after,
            started: now,
            last: now,
            stages: [Duration::ZERO; STAGES],
            received: 0,
            sent: 0,
            status: 0,
            broken: false,
            watch: None,
            is_counted: false,
            meter: None,
            logged: None,
            bill: None,
            account: None,
            span: None,
        }
    }

    /// Returns the request's id.
    pub fn request_id(&self) -> &str {
        &self.request_id
    }

    /// Returns the operation's name.
    pub fn operation(&self) -> &'static str {
        self.operation
    }

    /// Adds to the audit record, if the gateway makes one.
    pub(crate) fn audit(&mut self, note: impl FnOnce(&mut Pending)) {
        self.audit.as_deref_mut().map(note);
    }

    /// Has the audit record name the sources of a bucket that is read, if it is a snapshot or a clone.
    pub async fn note_ancestors(
        &mut self,
        client: &plinth_client::Client,
        bucket: &plinth_protocol::object::BucketRow,
    ) -> Result<(), plinth_protocol::Failure> {
        if let Some(record) = self.audit.as_mut().filter(|_| bucket.rules().origin.is_some()) {
            record.handle_ancestors(Box::pin(client.sources_of(bucket)).await?);
        }
        Ok(())
    }

    /// Queues the audit record, unless that is done.
    pub(crate) fn record(&mut self, answer: Option<(StatusCode, &HeaderMap)>) {
        if let Some(pending) = self.audit.take() {
            let RequestTrace { request_id, operation, access_key, source, .. } = &*self;
            pending.finish(Known { request_id, operation, access_key, address: *source }, answer);
        }
    }

    /// Queues the audit record of a further act of this request, which has ended.
    pub(crate) fn record_other(
        &self,
        action: &'static str,
        object: (&str, &str),
        error: Option<&crate::error::S3Error>,
    ) {
        if let Some(pending) = &self.audit {
            let RequestTrace { request_id, operation, access_key, source, .. } = self;
            pending.record_other(Known { request_id, operation, access_key, address: *source }, action, object, error);
        }
    }

    /// Names the operation.
    pub fn set_operation(&mut self, name: &'static str) {
        self.operation = name;
    }

    /// Says from which address the request comes.
    pub fn set_source(&mut self, source: IpAddr) {
        self.source = Some(source);
    }

    /// Names bucket and object. They are not checked yet, so each is cut to the longest valid name.
    pub fn set_target<'a>(&mut self, target: &'a Target, keys: KeyLogging) {
        let cut = |name: &'a str, bytes_max| &name[..name.floor_char_boundary(bytes_max)];
        self.bucket = target.bucket.as_deref().map(|name| cut(name, BUCKET_BYTES_MAX).into()).unwrap_or_default();
        self.key = target.key.as_deref().map(|key| keys.name(cut(key, KEY_BYTES_MAX))).unwrap_or_default();
    }

    /// Names the access key that signed, or is said to have.
    pub fn set_access_key(&mut self, access_key: &str) {
        self.access_key.clear();
        self.access_key.extend(access_key.chars().take(ACCESS_KEY_CHARACTERS_MAX));
    }

    /// Names the storage class of the object that it reads or writes.
    pub fn set_class(&mut self, class: plinth_protocol::object::class::StorageClass) {
        self.bill.iter_mut().for_each(|bill| bill.class = class);
    }

    /// Counts bytes of the request's body.
    pub fn received(&mut self, bytes: u64) {
        self.received += bytes;
    }

    /// Ends a stage: the time since the last one's end belongs to it.
    pub fn end(&mut self, stage: Stage) {
        let now = Instant::now();
        self.stages[stage as usize] += now - self.last;
        self.last = now;
    }

    /// Takes note of the answer's head.
    pub fn answered(&mut self, status: StatusCode, headers: &HeaderMap, watch: Arc<Watch>) {
        if let Some(entry) = &mut self.logged {
            entry.line.handle_answer(headers, self.started.elapsed());
        }
        self.record(Some((status, headers)));
        self.status = status.as_u16();
        self.bill.take_if(|_| status.is_server_error() || status == StatusCode::FORBIDDEN);
        self.watch = Some(watch);
        self.metrics.answered(self.operation, self.status, self.started.elapsed().as_secs_f64());
    }

    /// Returns when the last stage ended.
    pub fn last(&self) -> Instant {
        self.last
    }

    /// Returns how long the cluster has taken, if the request is comparable with others of its kind.
    fn sample(&self) -> Option<Sample> {
        let kind = match self.operation {
            _ if !(200..300).contains(&self.status) => return None,
            "GetObject" | "HeadObject" => Kind::Read,
            "PutObject" | "UploadPart" | "DeleteObject" => Kind::Write,
            "ListObjects" | "ListObjectsV2" => Kind::List,
            _ => return None,
        };
        let stages = [Stage::Row, Stage::Durable, Stage::Commit, Stage::FirstBytes];
        let latency = stages.iter().map(|stage| self.stages[*stage as usize]).sum();
        Some(Sample { kind, bytes: self.received + self.sent, latency })
    }

    fn slow_line(&self, duration: Duration) {
        let longest = (0..STAGES).max_by_key(|stage| self.stages[*stage]).unwrap_or_default();
        self.metrics.slow(self.operation, STAGE_NAMES[longest]);
        let stages: Vec<String> = self
            .stages
            .iter()
            .zip(STAGE_NAMES)
            .filter(|(time, _)| !time.is_zero())
            .map(|(time, name)| format!("{name}={:.1}ms", time.as_secs_f64() * 1e3))
            .collect();
        tracing::warn!(
            event = "s3_slow",
            request_id = %self.request_id,
            operation = self.operation,
            status = self.status,
            duration_s = duration.as_secs_f64(),
            stages = %stages.join(" "),
            bucket = %self.bucket,
            key = %self.key,
            "slow request"
        );
    }
}

impl Finish for RequestTrace {
    fn poll_step(&mut self, cx: &mut Context<'_>, left: u64) -> Poll<u64> {
        let moved = self.received + self.sent;
        self.meter.as_mut().map_or(Poll::Ready(u64::MAX), |meter| meter.poll_step(cx, moved, moved + left))
    }

    fn sent(&mut self, bytes: u64) {
        self.sent += bytes;
        if let Some(bill) =
            self.bill.as_mut().filter(|bill| self.sent - bill.counted_out.unwrap_or(0) >= BILL_STEP_BYTES)
        {
            bill.count(self.received, self.sent);
        }
    }

    fn broken(&mut self, why: &Broken) {
        tracing::warn!(event = "s3_broken", request_id = %self.request_id, error = %why, "response broken off");
        self.broken = true;
    }
}

impl Drop for RequestTrace {
    fn drop(&mut self) {
        self.bill.iter_mut().for_each(|bill| bill.count(self.received, self.sent));
        self.record(None);
        self.end(Stage::Reply);
        if let Some(meter) = self.meter.take() {
            meter.finish(self.last, self.received + self.sent, self.sample());
        }
        let duration = self.last - self.started;
        if let Some(entry) = self.logged.take() {
            entry.finish(self.status, self.sent, duration);
        }
        self.metrics.in_flight_requests.dec();
        self.metrics.sent.inc_by(self.sent);
        if self.operation == "GetObject" && matches!(self.status, 200 | 206) {
            self.metrics.read_sizes.observe(self.sent as f64);
        }
        self.metrics.duration(self.operation).observe(duration.as_secs_f64());
        if let Some(watch) = &self.watch {
            watch.set_busy(false);
        }
        if duration >= self.slow_after {
            self.slow_line(duration);
        }
        let trace_id = self.span.take().map(|span| {
            let id = format!("{:032x}", span.context().trace);
            let failure = (self.status >= 500 || self.status == 0 || self.broken).then(|| "failed".to_owned());
            let span = span.with("aws.request_id", &self.request_id).with("aws.s3.bucket", &self.bucket);
            span.with("http.response.status_code", self.status).end_as(self.operation, failure);
            id
        });
        tracing::info!(
            event = "s3_request",
            request_id = %self.request_id,
            trace_id = trace_id.as_deref(),
            operation = self.operation,
            status = self.status,
            received_bytes = self.received,
            sent_bytes = self.sent,
            duration_s = duration.as_secs_f64(),
            access_key = %self.access_key,
            account = self.account.as_deref(),
            source = self.source.map(tracing::field::display),
            bucket = %self.bucket,
            key = %self.key,
            broken = self.broken,
            "request"
        );
    }
}
