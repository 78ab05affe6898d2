//! The tests' own S3 client: it signs in every mode, and can sign incorrectly on purpose.

use crate::s3::cluster::{SharedCluster, Wire};
use plinth_client::Client;
use plinth_gateway::{Credential, Gateway, GatewayConfig, Metrics, StaticKeys, serve};
use plinth_iam::keys::{Attempt, BoxFuture, KeyError};
use plinth_iam::{KeyRing, secret};
use plinth_node::clock::wall_clock_ms;
use plinth_node::iam::keyring::ClusterKeys;
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::iam::{AccountRow, DirectoryChange, Edit, Entity, KeyRow, Subject};
use plinth_protocol::meta::{IamCommand, ListQuery, Outcome};
use plinth_sigv4::{CanonicalRequest, Signer, canonical_query, sha256_hex};
use prometheus::Registry;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

pub const ACCESS_KEY: &str = "PLTEST0000000000001A";
pub const SECRET: &str = "canary-secret-7f3b9c/abc+def";
pub const OTHER_KEY: &str = "PLTEST0000000000002B";
/// Generous: tests on a paused clock jump ahead while bytes are on their way.
const WAIT: Duration = Duration::from_secs(600);

const WRAPPING_KEY: [u8; 32] = [7; 32];

/// The cluster's keys, and two root keys whose ids are the same in every test. These two are never locked.
struct TestKeys(StaticKeys, Arc<ClusterKeys>);

impl KeyRing for TestKeys {
    fn find<'a>(&'a self, attempt: &'a Attempt<'a>) -> BoxFuture<'a, Result<Arc<Credential>, KeyError>> {
        if [ACCESS_KEY, OTHER_KEY].contains(&attempt.access_key) { self.0.find(attempt) } else { self.1.find(attempt) }
    }

    fn record(&self, credential: &Credential, attempt: &Attempt<'_>, is_correct: bool) {
        self.1.record(credential, attempt, is_correct);
    }
}

/// A new access key with the secret [`SECRET`].
pub fn key_row(subject: Subject) -> KeyRow {
    KeyRow {
        id: secret::draw_access_key().id,
        wrapped_secret: secret::wrap(&WRAPPING_KEY, SECRET).expect("256 bits").into(),
        subject,
        created_ms: wall_clock_ms(),
        description: None,
        inactive: false,
        expires_ms: None,
        activated_ms: None,
    }
}

/// A gateway to the cluster that all tests share.
///
/// Tests name buckets and accounts as if they were alone. The client puts the server's prefix before these names where it
/// signs a request, and takes it out of the documents that come back.
pub struct Server {
    pub address: SocketAddr,
    pub wire: Arc<Wire>,
    pub registry: Registry,
    pub operator: Client,
    pub client: Client,
    prefix: String,
    stop: Option<oneshot::Sender<()>>,
    pub done: tokio::task::JoinHandle<()>,
}

impl Server {
    /// A server that answers any number of failed signatures at once: tests make thousands.
    pub async fn start() -> Server {
        Server::start_with(|config| config.failures_free = u32::MAX).await
    }

    pub async fn start_with(change: impl FnOnce(&mut GatewayConfig)) -> Server {
        Server::start_over(None, change).await
    }

    pub async fn start_over(tls: Option<tokio_rustls::TlsAcceptor>, change: impl FnOnce(&mut GatewayConfig)) -> Server {
        static SERVERS: AtomicU64 = AtomicU64::new(0);
        let prefix = format!("test{}-", SERVERS.fetch_add(1, Ordering::Relaxed));
        let server = Server::launch(Wire::connect(SharedCluster::find().await, false).await, prefix, tls, change).await;
        for account in ["account-1", "account-2"] {
            server.edit(account, vec![Edit::Put(Entity::Account(AccountRow::new(wall_clock_ms())))]).await;
        }
        server
    }

    /// Another gateway with the same accounts and names, and a wire of its own.
    pub async fn second_gateway(&self) -> Server {
        Server::launch(Wire::connect(self.wire.cluster(), false).await, self.prefix.clone(), None, |_| ()).await
    }

    /// The same, which does not encrypt.
    pub async fn gateway_in_clear(&self) -> Server {
        let connected = Wire::connect(self.wire.cluster(), true).await;
        Server::launch(connected, self.prefix.clone(), None, trust_loopback).await
    }

    /// A gateway to a new cluster without accounts. All such gateways have the same names.
    pub async fn alone(id: plinth_protocol::ClusterId, shape: plinth_sim::Shape) -> Server {
        let connected = Wire::connect(SharedCluster::start(id, shape).await, false).await;
        Server::launch(connected, "own-".into(), None, trust_loopback).await
    }

    async fn launch(
        (client, wire): (Client, Arc<Wire>),
        prefix: String,
        tls: Option<tokio_rustls::TlsAcceptor>,
        change: impl FnOnce(&mut GatewayConfig),
    ) -> Server {
        let keys = StaticKeys::new([
            Credential::new(ACCESS_KEY, SECRET, format!("{prefix}account-1")),
            Credential::new(OTHER_KEY, SECRET, format!("{prefix}account-2")),
        ]);
        let keys = TestKeys(keys, ClusterKeys::start(client.clone(), None, Default::default()));
        let mut config = GatewayConfig::new(Arc::new(keys), None);
        config.base_domains = vec!["s3.test".into()];
        config.website_domains = vec!["web.s3.test".into()];
        change(&mut config);
        let registry = Registry::new();
        let metrics = Metrics::register(&registry).expect("fresh registry");
        let gateway = Gateway::new(config, client.clone(), metrics);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let (stop, stopped) = oneshot::channel::<()>();
        let done = tokio::spawn(serve(listener, tls, gateway, async move {
            let _ = stopped.await;
        }));
        let operator = wire.operator().await;
        Server { address, wire, registry, operator, client, prefix, stop: Some(stop), done }
    }

    /// Changes an account of this test as an operator. The gateway knows of it on return.
    pub async fn edit(&self, account: &str, mut edits: Vec<Edit>) {
        for edit in &mut edits {
            // Those of `key_row`.
            if let Edit::Put(Entity::Key(key)) = edit
                && let Ok(secret) = secret::unwrap(&WRAPPING_KEY, &key.wrapped_secret)
            {
                let wrapping_key = self.client.wrapping_key(None, None).await.expect("the KMS is up");
                key.wrapped_secret = wrapping_key.wrap(&secret).expect("256 bits").into();
            }
        }
        let (account, seen) = (self.own(account), self.client.directory_now().await.expect("an answer").epoch());
        let change = IamCommand::ChangeDirectory(DirectoryChange { account, seen, edits, has_priority: false });
        let outcome = self.operator.mutate(GROUP_SYSTEM, change.into(), None, tokio::time::Instant::now() + WAIT).await;
        assert_eq!(outcome, Ok(Outcome::Done));
        self.client.directory_now().await.expect("an answer");
    }

    /// Gives a subject an access key with the secret [`SECRET`], and returns its id.
    pub async fn add_key(&self, account: &str, subject: Subject) -> String {
        let key = key_row(subject);
        self.edit(account, vec![Edit::Put(Entity::Key(key.clone()))]).await;
        key.id
    }

    /// A server with a bucket called `bucket`.
    pub async fn with_bucket() -> Server {
        let server = Server::start().await;
        server.send(request("PUT", "/bucket")).await.expect_status(200);
        server
    }

    pub fn stop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
    }

    /// Returns the name that a bucket or an account of this test has in the cluster.
    pub fn own(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Returns the keys in the test's bucket as the cluster has them.
    pub async fn keys(&self) -> Vec<String> {
        let bucket = self.client.bucket_now(&self.own("bucket")).await.expect("an answer").expect("a bucket").bucket;
        let query =
            ListQuery { bucket, prefix: String::new(), delimiter: None, after: None, after_prefix: false, limit: 1000 };
        let page = self.client.list(query).await.expect("a page");
        page.entries.into_iter().map(|(key, _)| key).collect()
    }

    /// Returns what a gauge stands at.
    pub fn gauge(&self, name: &str) -> i64 {
        let text = prometheus::TextEncoder::new().encode_to_string(&self.registry.gather()).expect("text");
        let line = text.lines().find_map(|line| line.strip_prefix(name)).expect("a metric of this name");
        line.trim().parse().expect("a number")
    }

    pub async fn connect(&self) -> Connection {
        self.speak_over(TcpStream::connect(self.address).await.expect("a connection"))
    }

    /// Speaks HTTP over a stream to this server.
    pub fn speak_over(&self, stream: impl Stream + 'static) -> Connection {
        Connection { stream: Box::new(stream), buffer: Vec::new(), prefix: self.prefix.clone() }
    }

    /// Signs and sends a request on a connection of its own.
    pub async fn send(&self, request: Request) -> Answer {
        let mut connection = self.connect().await;
        let bytes = request.sign(self);
        connection.exchange(&bytes, request.method == "HEAD").await
    }
}

fn trust_loopback(config: &mut GatewayConfig) {
    config.trusted_proxies = vec!["127.0.0.1".parse().expect("an address")];
}

pub fn request(method: &str, target: &str) -> Request {
    Request::new(method, target)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    Hash,
    Unsigned,
    Chunked,
    ChunkedTrailer,
    UnsignedTrailer,
}

pub const MODES: [Mode; 5] = [Mode::Hash, Mode::Unsigned, Mode::Chunked, Mode::ChunkedTrailer, Mode::UnsignedTrailer];

#[derive(Clone)]
pub struct Request {
    pub method: String,
    pub target: String,
    pub headers: Vec<(String, String)>,
    pub unsigned: Vec<(String, String)>,
    pub body: Vec<u8>,
    pub mode: Mode,
    pub presigned: bool,
    pub access_key: String,
    pub secret: String,
    pub chunk_bytes: usize,
    pub trailer: Option<(String, String)>,
    /// How the trailer ends, before the end of the body or its signature.
    pub trailer_end: &'static str,
    /// What is sent instead of the target that is signed.
    pub wire_target: Option<fn(&str) -> String>,
    pub sends_length: bool,
}

impl Request {
    pub fn new(method: &str, target: &str) -> Self {
        Request {
            method: method.into(),
            target: target.into(),
            headers: vec![("host".into(), "127.0.0.1:9000".into())],
            unsigned: Vec::new(),
            body: Vec::new(),
            mode: Mode::Hash,
            presigned: false,
            access_key: ACCESS_KEY.into(),
            secret: SECRET.into(),
            chunk_bytes: 8192,
            trailer: None,
            trailer_end: "\r\n",
            wire_target: None,
            sends_length: true,
        }
    }

    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.retain(|(known, _)| known != name || name.starts_with("x-amz-meta"));
        self.headers.push((name.into(), value.into()));
        self
    }

    pub fn unsigned(mut self, name: &str, value: &str) -> Self {
        self.unsigned.push((name.into(), value.into()));
        self
    }

    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    pub fn mode(mut self, mode: Mode) -> Self {
        self.mode = mode;
        self
    }

    pub fn trailer(mut self, name: &str, value: &str) -> Self {
        self.trailer = Some((name.into(), value.into()));
        self
    }

    /// Writes the request's bytes, signed now.
    pub fn sign(&self, server: &Server) -> Vec<u8> {
        let (head, body) = self.sign_parts(server);
        [head, body].concat()
    }

    /// As [`Request::sign`], with head and body apart.
    pub fn sign_parts(&self, server: &Server) -> (Vec<u8>, Vec<u8>) {
        let mut named = self.clone();
        named.put_before_names(&server.prefix);
        named.sign_as_named()
    }

    /// Puts a prefix before the names of buckets and accounts.
    fn put_before_names(&mut self, prefix: &str) {
        let mut is_in_host = false;
        for (name, value) in self.headers.iter_mut().chain(&mut self.unsigned) {
            match name.as_str() {
                "host" if value.contains(".s3.test") => {
                    is_in_host = true;
                    value.insert_str(0, prefix);
                }
                "x-amz-copy-source" if !value.starts_with("arn:") => {
                    value.insert_str(usize::from(value.starts_with('/')), prefix);
                }
                "x-amz-expected-bucket-owner" => value.insert_str(0, prefix),
                _ => {}
            }
        }
        let names_a_bucket = self.target.len() > 1 && !self.target.starts_with("/?");
        if names_a_bucket && !is_in_host {
            self.target.insert_str(1, prefix);
        }
    }

    fn sign_as_named(&self) -> (Vec<u8>, Vec<u8>) {
        let date = amz_date(wall_clock_ms() / 1000);
        let mut signer = Signer::new(&self.access_key, &self.secret, "us-east-1");
        let scope = signer.scope(&date);
        let mut headers: BTreeMap<String, String> = BTreeMap::new();
        for (name, value) in &self.headers {
            headers
                .entry(name.clone())
                .and_modify(|known| {
                    known.push(',');
                    known.push_str(value);
                })
                .or_insert_with(|| value.clone());
        }
        let payload = match self.mode {
            Mode::Hash if self.presigned => "UNSIGNED-PAYLOAD".to_owned(),
            Mode::Hash => sha256_hex(&self.body),
            Mode::Unsigned => "UNSIGNED-PAYLOAD".into(),
            Mode::Chunked => "STREAMING-AWS4-HMAC-SHA256-PAYLOAD".into(),
            Mode::ChunkedTrailer => "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER".into(),
            Mode::UnsignedTrailer => "STREAMING-UNSIGNED-PAYLOAD-TRAILER".into(),
        };
        let chunked = !matches!(self.mode, Mode::Hash | Mode::Unsigned);
        if chunked {
            headers.insert("x-amz-decoded-content-length".into(), self.body.len().to_string());
        }
        if let Some((name, _)) = &self.trailer {
            headers.insert("x-amz-trailer".into(), name.clone());
        }
        if !self.presigned || self.mode != Mode::Hash {
            headers.insert("x-amz-content-sha256".into(), payload.clone());
        }
        if !self.presigned {
            headers.insert("x-amz-date".into(), date.clone());
        }
        let signed_headers: Vec<(&str, &str)> =
            headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let signed = headers.keys().map(String::as_str).collect::<Vec<_>>().join(";");
        let (path, query) = self.target.split_once('?').unwrap_or((self.target.as_str(), ""));
        let mut query = query.to_owned();
        if self.presigned {
            let extra = format!(
                "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}%2F{}&X-Amz-Date={date}&X-Amz-Expires=600&X-Amz-SignedHeaders={}",
                self.access_key,
                scope.replace('/', "%2F"),
                signed.replace(';', "%3B"),
            );
            query = if query.is_empty() { extra } else { format!("{query}&{extra}") };
        }
        let signature = signer.signature(&CanonicalRequest {
            method: &self.method,
            path,
            query: &canonical_query(&query),
            headers: &signed_headers,
            payload_hash: &payload,
            timestamp: &date,
        });

        let body = self.framed_body(&mut signer, &date, &signature, chunked);
        let target = match (query.is_empty(), self.presigned) {
            (true, _) => path.to_owned(),
            (false, true) => format!("{path}?{query}&X-Amz-Signature={signature}"),
            (false, false) => format!("{path}?{query}"),
        };
        let target = self.wire_target.map_or(target.clone(), |wire| wire(&target));
        let mut head = format!("{} {target} HTTP/1.1\r\n", self.method);
        for (name, value) in headers.iter().filter(|(name, _)| !self.headers.iter().any(|(known, _)| known == *name)) {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        for (name, value) in self.headers.iter().chain(&self.unsigned) {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        if !self.presigned {
            head.push_str(&format!(
                "authorization: AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={signed}, Signature={signature}\r\n",
                self.access_key
            ));
        }
        let has_framing = self.unsigned.iter().any(|(name, _)| name == "transfer-encoding" || name == "content-length");
        if self.sends_length && !has_framing && (!body.is_empty() || self.method == "PUT" || self.method == "POST") {
            head.push_str(&format!("content-length: {}\r\n", body.len()));
        }
        head.push_str("\r\n");
        (head.into_bytes(), body)
    }

    fn framed_body(&self, signer: &mut Signer, date: &str, seed: &str, chunked: bool) -> Vec<u8> {
        if !chunked {
            return self.body.clone();
        }
        let is_signed = self.mode != Mode::UnsignedTrailer;
        let mut previous = seed.to_owned();
        let mut out = Vec::new();
        let chunks = self.body.chunks(self.chunk_bytes).chain(std::iter::once(&[][..]));
        for chunk in chunks {
            if is_signed {
                previous = signer.chunk_signature(date, &previous, chunk);
                out.extend_from_slice(format!("{:x};chunk-signature={previous}\r\n", chunk.len()).as_bytes());
            } else {
                out.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
            }
            if !chunk.is_empty() {
                out.extend_from_slice(chunk);
                out.extend_from_slice(b"\r\n");
            }
        }
        if let Some((name, value)) = &self.trailer {
            out.extend_from_slice(format!("{name}:{value}{}", self.trailer_end).as_bytes());
        }
        if self.mode == Mode::ChunkedTrailer {
            let canonical = match &self.trailer {
                Some((name, value)) => format!("{name}:{value}\n"),
                None => String::new(),
            };
            let signature = signer.trailer_signature(date, &previous, &canonical);
            out.extend_from_slice(format!("x-amz-trailer-signature:{signature}\r\n").as_bytes());
        }
        out.extend_from_slice(b"\r\n");
        out
    }
}

pub fn amz_date(seconds: u64) -> String {
    let at = time::OffsetDateTime::from_unix_timestamp(seconds as i64).expect("in range");
    format!(
        "{:04}{:02}{:02}T{:02}{:02}{:02}Z",
        at.year(),
        u8::from(at.month()),
        at.day(),
        at.hour(),
        at.minute(),
        at.second()
    )
}

/// What a connection runs over.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub struct Connection {
    stream: Box<dyn Stream>,
    buffer: Vec<u8>,
    /// Stands before names in answers.
    prefix: String,
}

impl Connection {
    pub async fn write(&mut self, bytes: &[u8]) {
        // The server may rightly close early.
        let _ = self.stream.write_all(bytes).await;
    }

    pub async fn exchange(&mut self, bytes: &[u8], is_head: bool) -> Answer {
        self.write(bytes).await;
        self.answer(is_head).await
    }

    async fn fill(&mut self) -> bool {
        let mut space = vec![0; 64 << 10];
        let read = tokio::time::timeout(WAIT, self.stream.read(&mut space)).await.expect("an answer in time");
        match read {
            Ok(0) | Err(_) => false,
            Ok(count) => {
                self.buffer.extend_from_slice(&space[..count]);
                true
            }
        }
    }

    /// Returns whether the server has closed.
    pub async fn is_closed(&mut self) -> bool {
        !self.fill().await
    }

    pub async fn answer(&mut self, is_head: bool) -> Answer {
        let end = loop {
            if let Some(at) = self.buffer.windows(4).position(|window| window == b"\r\n\r\n") {
                break at + 4;
            }
            assert!(self.fill().await, "closed before an answer: {:?}", String::from_utf8_lossy(&self.buffer));
        };
        let head = String::from_utf8(self.buffer[..end].to_vec()).expect("ASCII");
        self.buffer.drain(..end);
        let mut lines = head.split("\r\n");
        let status: u16 = lines.next().expect("a line").split(' ').nth(1).expect("a status").parse().expect("digits");
        let headers: Vec<(String, String)> = lines
            .filter_map(|line| line.split_once(": "))
            .map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()))
            .collect();
        let mut answer = Answer { status, headers, body: Vec::new(), is_whole: true, prefix: self.prefix.clone() };
        if is_head || status == 304 || status == 204 || status == 100 {
            return answer;
        }
        if answer.header("transfer-encoding").is_some() {
            answer.is_whole = self.take_chunks(&mut answer.body).await;
            return answer;
        }
        let length: usize = answer.header("content-length").map_or(0, |text| text.parse().expect("digits"));
        while self.buffer.len() < length {
            if !self.fill().await {
                answer.is_whole = false;
                break;
            }
        }
        let count = length.min(self.buffer.len());
        answer.body = self.buffer.drain(..count).collect();
        answer
    }

    async fn take_chunks(&mut self, out: &mut Vec<u8>) -> bool {
        loop {
            let line = loop {
                if let Some(at) = self.buffer.windows(2).position(|window| window == b"\r\n") {
                    break at;
                }
                if !self.fill().await {
                    return false;
                }
            };
            let text = String::from_utf8(self.buffer.drain(..line + 2).take(line).collect()).expect("ASCII");
            let size = usize::from_str_radix(&text, 16).expect("a size");
            while self.buffer.len() < size + 2 {
                if !self.fill().await {
                    return false;
                }
            }
            out.extend(self.buffer.drain(..size + 2).take(size));
            if size == 0 {
                return true;
            }
        }
    }
}

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    pub is_whole: bool,
    prefix: String,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns the body as text, with names as the test has them.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).replace(&self.prefix, "")
    }

    #[track_caller]
    pub fn expect_status(self, status: u16) -> Answer {
        assert_eq!(self.status, status, "{:?} {}", self.headers, self.text());
        assert!(self.header("x-amz-request-id").is_some_and(|id| id.len() == 16), "every answer has a request id");
        assert!(self.header("x-amz-id-2").is_some());
        self
    }

    #[track_caller]
    pub fn expect_error(self, status: u16, code: &str) -> Answer {
        let answer = self.expect_status(status);
        assert_eq!(answer.element("Code").as_deref(), Some(code), "{}", answer.text());
        assert_eq!(answer.element("RequestId").as_deref(), answer.header("x-amz-request-id"));
        answer
    }

    /// Returns the text of the first element of this name.
    pub fn element(&self, name: &str) -> Option<String> {
        self.elements(name).into_iter().next()
    }

    pub fn elements(&self, name: &str) -> Vec<String> {
        let text = self.text();
        let (open, close) = (format!("<{name}>"), format!("</{name}>"));
        let pieces = text.split(&open).skip(1);
        pieces.filter_map(|piece| piece.split(&close).next().map(str::to_owned)).collect()
    }
}
