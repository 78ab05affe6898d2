//! The simulated gateway's S3 service, and a client that reaches it over pipes in memory.

use crate::names::CUSTOMER_KEY;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use md5::{Digest, Md5};
use plinth_client::Client;
use plinth_diagnostics::backup::restores::exact_text;
use plinth_gateway::{Gateway, GatewayConfig, Metrics};
use plinth_node::iam::keyring::ClusterKeys;
use plinth_protocol::HybridTime;
use plinth_sigv4::{CanonicalRequest, Signer, UNSIGNED_PAYLOAD, canonical_query};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;

/// Bytes that a connection buffers in each direction.
const PIPE_BYTES: usize = 256 << 10;
/// How long a client waits for an answer. The gateway's own timeouts are shorter.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(90);

/// Where clients connect to the gateway while it runs. Clones are the same.
#[derive(Clone, Default)]
pub(crate) struct Door(Arc<Mutex<Option<mpsc::UnboundedSender<DuplexStream>>>>);

impl Door {
    /// Serves S3 on the calling machine, until that crashes.
    pub(crate) async fn serve(self, client: Client) {
        let mut config = GatewayConfig::new(ClusterKeys::start(client.clone(), None, Default::default()), None);
        config.executor = Arc::new(plinth_sim::Inline);
        config.hashing_threads = 0;
        let metrics = Metrics::register(&prometheus::Registry::new()).expect("a new registry takes the metrics");
        let gateway = Gateway::new(config, client, metrics);
        let (sender, mut connections) = mpsc::unbounded_channel();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
        while let Some(pipe) = connections.recv().await {
            tokio::spawn(plinth_gateway::serve_pipe(pipe, gateway.clone()));
        }
    }

    /// Returns a new connection, unless the gateway does not run.
    pub(crate) fn connect(&self) -> Option<DuplexStream> {
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        self.0.lock().unwrap_or_else(PoisonError::into_inner).as_ref()?.send(far).ok().map(|()| near)
    }

    /// Sends a request on a connection of its own.
    pub(crate) async fn send(&self, request: http::Request<Full<Bytes>>) -> Answer {
        let Some(near) = self.connect() else { return Answer::without_response(Answer::REFUSED) };
        let exchange = async {
            let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(near)).await?;
            let asking = async move {
                let (head, body) = sender.send_request(request).await?.into_parts();
                Ok(Answer {
                    status: head.status.as_u16(),
                    headers: head.headers,
                    body: body.collect().await?.to_bytes(),
                })
            };
            let answer: Result<Answer, hyper::Error> = tokio::join!(asking, connection).0;
            answer
        };
        let answer = tokio::time::timeout(ANSWER_TIME_MAX, exchange).await;
        answer.ok().and_then(Result::ok).unwrap_or_else(|| Answer::without_response(Answer::BROKEN))
    }
}

/// An S3 request before it is signed.
#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) method: &'static str,
    /// The path with the query.
    pub(crate) target: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

impl Request {
    pub(crate) fn new(method: &'static str, target: impl Into<String>) -> Request {
        Request { method, target: target.into(), headers: Vec::new(), body: Bytes::new() }
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl ToString) -> Request {
        self.headers.push((name, value.to_string()));
        self
    }

    pub(crate) fn body(self, body: impl Into<Bytes>) -> Request {
        Request { body: body.into(), ..self }
    }

    /// Adds the MD5 of the body, which requests for locks and configurations need.
    pub(crate) fn with_md5(self) -> Request {
        let digest = BASE64_STANDARD.encode(Md5::digest(&self.body));
        self.header("content-md5", digest)
    }

    /// Adds the client's own encryption key, if the request is for the object that has one.
    pub(crate) fn with_customer_key(self, key: &str) -> Request {
        const SECRET: [u8; 32] = [7; 32];
        if key != CUSTOMER_KEY {
            return self;
        }
        self.header("x-amz-server-side-encryption-customer-algorithm", "AES256")
            .header("x-amz-server-side-encryption-customer-key", BASE64_STANDARD.encode(SECRET))
            .header("x-amz-server-side-encryption-customer-key-md5", BASE64_STANDARD.encode(Md5::digest(SECRET)))
    }

    /// Adds a checksum, which the object keeps.
    pub(crate) fn with_crc32(self) -> Request {
        let checksum = crc32_text(&self.body);
        self.header("x-amz-checksum-crc32", checksum)
    }

    pub(crate) fn sign(&self, signer: &mut Signer, now_ms: u64) -> http::Request<Full<Bytes>> {
        let timestamp = format!("{}Z", &date_text(now_ms).replace(['-', ':'], "")[..15]);
        let mut headers = Vec::from_iter(self.headers.iter().map(|(name, value)| (*name, value.as_str())));
        headers.extend([("host", "gateway"), ("x-amz-content-sha256", UNSIGNED_PAYLOAD), ("x-amz-date", &timestamp)]);
        headers.sort_unstable();
        let (path, query) = self.target.split_once('?').unwrap_or((&self.target, ""));
        let authorization = signer.authorization(&CanonicalRequest {
            method: self.method,
            path,
            query: &canonical_query(query),
            headers: &headers,
            payload_hash: UNSIGNED_PAYLOAD,
            timestamp: &timestamp,
        });
        let head =
            http::Request::builder().method(self.method).uri(&self.target).header("authorization", authorization);
        let head = headers.iter().fold(head, |head, (name, value)| head.header(*name, *value));
        let head =
            if matches!(self.method, "PUT" | "POST") { head.header("content-length", self.body.len()) } else { head };
        head.body(Full::new(self.body.clone())).expect("the simulator's requests are well-formed")
    }
}

fn crc32_text(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(crc32fast::hash(bytes).to_be_bytes())
}

/// Returns a time as S3 and the commands take it.
pub(crate) fn date_text(ms: u64) -> String {
    exact_text(HybridTime::from_millis(ms))
}

/// Encodes a key for a query.
pub(crate) fn in_query(key: &str) -> String {
    key.replace('/', "%2F")
}

/// The gateway's response, or that there is none.
pub(crate) struct Answer {
    pub(crate) status: u16,
    headers: http::HeaderMap,
    pub(crate) body: Bytes,
}

impl Answer {
    /// The status if the gateway does not run, so that the request was never sent.
    const REFUSED: u16 = 0;
    /// The status if the connection broke, or the client has hung up.
    pub(crate) const BROKEN: u16 = 599;

    pub(crate) fn without_response(status: u16) -> Answer {
        Answer { status, headers: http::HeaderMap::new(), body: Bytes::new() }
    }

    /// Returns what stands for a response that had an object, but a wrong one.
    pub(crate) fn flawed(flaw: &str) -> Answer {
        let body = format!("<Code>WrongObject</Code><Message>{flaw}</Message>").into();
        Answer { body, ..Answer::without_response(Answer::BROKEN) }
    }

    /// Returns whether a write has succeeded. A slow one gets 200 first, and may have an error in its body.
    pub(crate) fn is_done(&self) -> bool {
        (200..300).contains(&self.status) && !self.text().contains("<Error>")
    }

    /// Returns whether a GET has brought a whole object that fits its checksum. A client treats any other as an error.
    pub(crate) fn has_object(&self) -> bool {
        self.status == 200 && self.header("x-amz-checksum-crc32").is_none_or(|it| it == crc32_text(&self.body))
    }

    /// Returns whether a write is known to have had no effect.
    pub(crate) fn is_refused(&self) -> bool {
        matches!(self.status, Answer::REFUSED | 400..500 | 507)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap_or_default()
    }

    /// Returns the status, with the code and the message of an error.
    pub(crate) fn summary(&self) -> String {
        let text = if self.status < 300 { "" } else { self.text() };
        let part = |name| element(text, name).unwrap_or_default();
        format!("{} {} {}", self.status, part("Code"), part("Message")).trim_end().into()
    }
}

/// Returns the content of the first element with a name.
pub(crate) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
}
