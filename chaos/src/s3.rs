//! Signed S3 requests to the gateways of a cluster: one attempt at a time.

use crate::clock::poll;
use crate::cluster::Cluster;
use crate::cluster::operator::text;
use crate::error::{Error, Result};
use crate::http::{self, Answer, Connection};
use plinth_sigv4::{CanonicalRequest, Signer, UNSIGNED_PAYLOAD, canonical_query};
use std::fmt::Write as _;
use std::io::{BufReader, Write as _};
use std::net::TcpStream;
use std::time::Duration;

/// How long a gateway may be silent before the outcome of a request counts as unknown.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// A request before it is signed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Request {
    pub(crate) method: &'static str,
    /// `/BUCKET/KEY`, of characters that need no encoding.
    pub(crate) path: String,
    /// Encoded.
    pub(crate) query: String,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Vec<u8>,
}

impl Request {
    pub(crate) fn new(method: &'static str, path: impl Into<String>) -> Request {
        Request { method, path: path.into(), ..Request::default() }
    }

    pub(crate) fn query(mut self, name: &str, value: impl ToString) -> Request {
        let _ = write!(self.query, "&{name}=");
        for byte in value.to_string().bytes() {
            let _ = match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
                true => write!(self.query, "{}", char::from(byte)),
                false => write!(self.query, "%{byte:02X}"),
            };
        }
        self
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl ToString) -> Request {
        self.headers.push((name, value.to_string()));
        self
    }

    pub(crate) fn body(mut self, body: impl Into<Vec<u8>>) -> Request {
        self.body = body.into();
        self
    }
}

/// Why an attempt has no answer.
#[derive(Debug)]
pub(crate) enum Silence {
    /// No gateway took a connection: the request has no effect.
    NotSent(String),
    /// The request may have arrived.
    Lost(String),
}

/// The gateways, and the key to sign with.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) gateways: Vec<String>,
    pub(crate) signer: Signer,
}

impl Access {
    /// Takes the answer of `plinth key create`.
    pub(crate) fn of(cluster: &Cluster, key: &serde_json::Value) -> Access {
        let region = cluster.region.as_deref().unwrap_or("us-east-1");
        let signer = Signer::new(&text(&key["access_key"]), &text(&key["secret_key"]), region);
        Access { gateways: cluster.gateways(), signer }
    }
}

/// A client with one connection. As behind a load balancer, a gateway that takes no connection is passed over.
pub(crate) struct S3 {
    access: Access,
    gateway: usize,
    connection: Option<Connection>,
}

impl S3 {
    /// `number` spreads clients over the gateways.
    pub(crate) fn new(access: &Access, number: usize) -> S3 {
        S3 { access: access.clone(), gateway: number % access.gateways.len(), connection: None }
    }

    /// Has the next request go to a gateway by a new connection.
    pub(crate) fn move_to(&mut self, number: usize) {
        self.gateway = number % self.access.gateways.len();
        self.connection = None;
    }

    pub(crate) fn address(&self) -> &str {
        &self.access.gateways[self.gateway]
    }

    /// Returns the signed head of a request, as it goes over the wire.
    pub(crate) fn head(&mut self, request: &Request) -> String {
        let format = time::macros::format_description!("[year][month][day]T[hour][minute][second]Z");
        let timestamp = time::OffsetDateTime::now_utc().format(format).expect("every time has these fields");
        let own = |name, usual| request.headers.iter().find(|header| header.0 == name).map_or(usual, |own| &*own.1);
        let (timestamp, payload_hash) = (own("x-amz-date", &*timestamp), own("x-amz-content-sha256", UNSIGNED_PAYLOAD));
        let (host, query) = (self.address().to_string(), canonical_query(&request.query));
        let mut headers =
            vec![("host", host.as_str()), ("x-amz-content-sha256", payload_hash), ("x-amz-date", timestamp)];
        headers.extend(request.headers.iter().map(|(name, value)| (*name, value.as_str())));
        headers.sort_unstable();
        headers.dedup();
        let Request { method, path, body, .. } = request;
        let authorization = self.access.signer.authorization(&CanonicalRequest {
            method,
            path,
            query: &query,
            headers: &headers,
            payload_hash,
            timestamp,
        });
        let mark = if query.is_empty() { "" } else { "?" };
        let mut head = format!("{method} {path}{mark}{query} HTTP/1.1\r\nauthorization: {authorization}\r\n");
        for (name, value) in headers {
            let _ = write!(head, "{name}: {value}\r\n");
        }
        head + &format!("content-length: {}\r\n\r\n", body.len())
    }

    /// Opens a connection of its own, and sends a request but for the last `unsent` bytes of its body.
    pub(crate) fn begin(&mut self, request: &Request, unsent: usize) -> Result<TcpStream> {
        let mut stream = http::connect(self.address(), SILENCE_MAX)?;
        // A gateway that refuses may close before it has read the body. Its answer tells.
        let _ =
            stream.write_all(&[self.head(request).as_bytes(), &request.body[..request.body.len() - unsent]].concat());
        Ok(stream)
    }

    fn connect(&mut self) -> std::result::Result<Connection, Silence> {
        if let Some(kept) = self.connection.take().filter(Connection::is_usable) {
            return Ok(kept);
        }
        let mut problem = String::new();
        for _ in 0..self.access.gateways.len() {
            match Connection::open(self.address(), SILENCE_MAX) {
                Ok(connection) => return Ok(connection),
                Err(error) => problem = error.to_string(),
            }
            self.move_to(self.gateway + 1);
        }
        Err(Silence::NotSent(problem))
    }

    /// Sends a request once.
    pub(crate) fn attempt(&mut self, request: &Request) -> std::result::Result<Answer, Silence> {
        let mut connection = self.connect()?;
        let answer = connection.exchange(&self.head(request), &request.body);
        match &answer {
            Ok(answer) if answer.status < 500 => {
                self.connection = (answer.header("connection") != Some("close")).then_some(connection);
            }
            _ => self.move_to(self.gateway + 1),
        }
        answer.map_err(|error| Silence::Lost(error.to_string()))
    }

    /// Repeats a request of the tool itself until the cluster has decided it. A new key is unknown for a moment.
    pub(crate) fn insist(&mut self, request: &Request, within: Duration) -> Result<Answer> {
        let mut last = String::new();
        let answer = poll(within, || {
            match self.attempt(request) {
                Ok(answer) if answer.status < 500 && code_of(&answer) != "InvalidAccessKeyId" => return Some(answer),
                Ok(answer) => last = format!("{} {}", answer.status, code_of(&answer)),
                Err(Silence::NotSent(problem) | Silence::Lost(problem)) => last = problem,
            }
            None
        });
        answer.ok_or_else(|| Error::Tool(format!("{} {}: {last}", request.method, request.path)))
    }
}

/// Reads the answer to a request that was sent by [`S3::begin`].
pub(crate) fn answer_on(stream: TcpStream) -> std::result::Result<Answer, Silence> {
    http::read_answer(&mut BufReader::new(stream), false).map_err(|error| Silence::Lost(error.to_string()))
}

/// Returns the texts of all elements of a name. It is enough for the tool's own keys, which need no escapes.
pub(crate) fn elements<'x>(xml: &'x str, name: &str) -> Vec<&'x str> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    xml.split(&open).skip(1).filter_map(|rest| Some(rest.split_once(&close)?.0)).collect()
}

pub(crate) fn element(xml: &str, name: &str) -> Option<String> {
    elements(xml, name).first().map(|text| text.to_string())
}

/// Returns the code of an error; nothing for other answers.
pub(crate) fn code_of(answer: &Answer) -> String {
    if answer.status < 300 { String::new() } else { element(&answer.text(), "Code").unwrap_or_default() }
}

pub(crate) fn unquoted(etag: &str) -> String {
    etag.replace("&quot;", "").replace("&#34;", "").replace('"', "")
}
