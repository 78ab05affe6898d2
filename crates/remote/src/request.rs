//! Builds an S3 request, and signs it with Signature Version 4.

use crate::body::{CRC32_HEADER, Outgoing, Pieces, Progress, chunked_bytes, crc32_text};
use crate::error::RemoteError;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::{HeaderValue, Method};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use plinth_sigv4::{CanonicalRequest, Signer, UNSIGNED_PAYLOAD, canonical_query, sha256_hex};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, PoisonError};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const ENCODED_IN_PATH: &AsciiSet = &ENCODED.remove(b'/');

/// Bytes of an answer that `call` reads unless the request says otherwise.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// Longest label of a host name, in bytes.
const LABEL_BYTES_MAX: usize = 63;

/// The last millisecond of the year 9999.
const DATE_MS_MAX: u64 = 253_402_300_799_999;

/// Percent-encodes a text as SigV4 wants it in a query. Tags in `x-amz-tagging` are written so too.
pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Decodes a name in a listing that was asked for with `encoding-type=url`.
pub fn decode(text: &str) -> String {
    percent_encoding::percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}

/// Returns milliseconds since 1970 as S3 writes dates: 2030-01-02T03:04:05.678Z.
pub fn date_text(milliseconds: u64) -> String {
    let nanoseconds = i128::from(milliseconds.min(DATE_MS_MAX)) * 1_000_000;
    let at = OffsetDateTime::from_unix_timestamp_nanos(nanoseconds).expect("the year is at most 9999");
    format!("{}T{:02}:{:02}:{:02}.{:03}Z", at.date(), at.hour(), at.minute(), at.second(), at.millisecond())
}

/// Reads a date of RFC 3339 as milliseconds since 1970.
pub fn parse_date(text: &str) -> Option<u64> {
    u64::try_from(OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos() / 1_000_000).ok()
}

enum Payload {
    Memory { bytes: Bytes, hash: String },
    // The lock makes a request `Sync`.
    Streamed { pieces: Mutex<Pieces>, bytes: u64, is_chunked: bool },
}

/// A request. All of its headers are signed.
pub struct Request {
    method: Method,
    bucket: String,
    /// Encoded, and with a slash before it; empty for the bucket itself.
    key: String,
    query: Vec<String>,
    headers: BTreeMap<String, String>,
    payload: Payload,
    is_for_iam: bool,
    /// Whether it goes to the Iceberg catalog, which takes a bearer token instead of a signature.
    is_for_catalog: bool,
    pub(crate) answer_bytes_max: usize,
}

impl Request {
    /// Makes a request for an object; with an empty key, for the bucket.
    pub fn new(method: Method, bucket: &str, key: &str) -> Self {
        let slash = if key.is_empty() { "" } else { "/" };
        let (bucket, key) = (encode(bucket), format!("{slash}{}", utf8_percent_encode(key, ENCODED_IN_PATH)));
        let payload = Payload::Memory { bytes: Bytes::new(), hash: sha256_hex(b"") };
        let (query, headers) = Default::default();
        Request {
            method,
            bucket,
            key,
            query,
            headers,
            payload,
            is_for_iam: false,
            is_for_catalog: false,
            answer_bytes_max: ANSWER_BYTES_MAX,
        }
    }

    /// Makes a request for an action of the IAM API that only reads.
    pub fn iam(action: &str) -> Self {
        Request { is_for_iam: true, ..Request::new(Method::GET, "", "") }
            .query("Action", action)
            .query("Version", "2010-05-08")
    }

    /// Makes a POST to Plinth's Iceberg catalog, at the path that has these parts after `/_iceberg/v1`. It is not signed.
    pub fn to_catalog(parts: &[&str]) -> Self {
        let key = parts.iter().fold("/v1".to_owned(), |path, part| format!("{path}/{}", encode(part)));
        Request { key, is_for_catalog: true, ..Request::new(Method::POST, "_iceberg", "") }
    }

    /// Adds a parameter, which is not encoded yet. A subresource has an empty value.
    pub fn query(mut self, name: &str, value: impl AsRef<str>) -> Self {
        self.query.push(format!("{}={}", encode(name), encode(value.as_ref())));
        self
    }

    /// Sets a header.
    pub fn header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.insert(name.to_ascii_lowercase(), value.into());
        self
    }

    /// Sets a body whose SHA-256 is signed.
    pub fn body(mut self, bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        self.payload = Payload::Memory { hash: sha256_hex(&bytes), bytes };
        self
    }

    /// Sets a body whose CRC-32 is signed. That is cheaper, and it is the checksum that locks and many documents need.
    pub fn body_with_checksum(mut self, bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        let checksum = crc32_text(crc32fast::hash(&bytes));
        self.payload = Payload::Memory { bytes, hash: UNSIGNED_PAYLOAD.into() };
        self.header(CRC32_HEADER, checksum)
    }

    /// Sets a body of so many bytes that is read while it is sent. It is not signed; a header may have its checksum.
    pub fn stream<E: Display>(self, bytes: u64, pieces: impl Stream<Item = Result<Bytes, E>> + Send + 'static) -> Self {
        self.streamed(bytes, pieces, false)
    }

    /// As [`Request::stream`], in `aws-chunked` with the body's CRC-32 as a trailer.
    pub fn stream_with_checksum<E: Display>(
        self,
        bytes: u64,
        pieces: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
    ) -> Self {
        self.streamed(bytes, pieces, true)
    }

    /// Sets how many bytes the answer to [`Remote::call`](crate::Remote::call) may have, instead of 8 MiB.
    pub fn answer_bytes_max(mut self, bytes: usize) -> Self {
        self.answer_bytes_max = bytes;
        self
    }

    fn streamed<E: Display>(
        mut self,
        bytes: u64,
        pieces: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
        is_chunked: bool,
    ) -> Self {
        let pieces = Mutex::new(pieces.map(|piece| piece.map_err(|error| error.to_string())).boxed());
        self.payload = Payload::Streamed { pieces, bytes, is_chunked };
        self
    }

    /// Returns the same request again, unless its body is a stream.
    pub(crate) fn again(&self) -> Option<Request> {
        let Payload::Memory { bytes, hash } = &self.payload else { return None };
        Some(Request {
            method: self.method.clone(),
            bucket: self.bucket.clone(),
            key: self.key.clone(),
            query: self.query.clone(),
            headers: self.headers.clone(),
            payload: Payload::Memory { bytes: bytes.clone(), hash: hash.clone() },
            is_for_iam: self.is_for_iam,
            is_for_catalog: self.is_for_catalog,
            answer_bytes_max: self.answer_bytes_max,
        })
    }

    /// Returns its method and the names of its parameters, such as `DELETE ?versionId`: what a permission is needed for.
    pub fn kind(&self) -> String {
        let names: Vec<&str> = self.query.iter().filter_map(|pair| pair.split('=').next()).collect();
        format!("{}{}{}", self.method, if names.is_empty() { "" } else { " ?" }, names.join("&"))
    }

    /// Returns whether an error may follow the status 200, as for a copy and the completion of an upload.
    pub(crate) fn may_fail_late(&self) -> bool {
        self.method == Method::POST || self.headers.contains_key("x-amz-copy-source")
    }

    /// Returns what goes before the endpoint's host to name the bucket there, unless its name is no label of the DNS.
    /// A name with dots counts as none: no wildcard certificate covers it.
    pub(crate) fn subdomain(&self) -> Option<String> {
        let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let is_label = (1..=LABEL_BYTES_MAX).contains(&self.bucket.len()) && self.bucket.bytes().all(is_plain);
        is_label.then(|| format!("{}.", self.bucket))
    }

    /// Without a `subdomain` the path names the bucket.
    pub(crate) fn sign(
        self,
        signer: &mut Signer,
        subdomain: &str,
        host: &str,
        now_ms: u64,
        progress: Arc<Progress>,
    ) -> Result<http::Request<Outgoing>, RemoteError> {
        let signer = if self.is_for_iam { &mut signer.for_service("iam") } else { signer };
        let Request { method, bucket, key, query, mut headers, payload, is_for_catalog, .. } = self;
        let path = match (subdomain, &*key) {
            ("", _) => format!("/{bucket}{key}"),
            (_, "") => "/".into(),
            _ => key,
        };
        let (pieces, bytes, is_chunked, hash) = match payload {
            Payload::Memory { bytes, hash } => {
                let length = bytes.len() as u64;
                (stream::iter([Ok(bytes)]).boxed(), length, false, hash)
            }
            Payload::Streamed { pieces, bytes, is_chunked } => {
                let hash = if is_chunked { "STREAMING-UNSIGNED-PAYLOAD-TRAILER" } else { UNSIGNED_PAYLOAD };
                (pieces.into_inner().unwrap_or_else(PoisonError::into_inner), bytes, is_chunked, hash.to_owned())
            }
        };
        if is_chunked {
            let own = headers.get("content-encoding").map(|own| format!(",{own}")).unwrap_or_default();
            headers.insert("content-encoding".into(), format!("aws-chunked{own}"));
            headers.insert("x-amz-decoded-content-length".into(), bytes.to_string());
            headers.insert("x-amz-trailer".into(), CRC32_HEADER.into());
        }
        if bytes > 0 || method == Method::PUT || method == Method::POST {
            headers.insert("content-length".into(), if is_chunked { chunked_bytes(bytes) } else { bytes }.to_string());
        }
        let timestamp = format!("{}Z", date_text(now_ms)[..19].replace(['-', ':'], ""));
        headers.insert("host".into(), format!("{subdomain}{host}"));
        headers.insert("x-amz-date".into(), timestamp.clone());
        headers.insert("x-amz-content-sha256".into(), hash.clone());

        // In what is signed, a run of blanks counts as one.
        let folded = |value: &String| value.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
        let values: Vec<String> = headers.values().map(folded).collect();
        let signed: Vec<(&str, &str)> = headers.keys().zip(&values).map(|(name, value)| (&**name, &**value)).collect();
        let query = canonical_query(&query.join("&"));
        let authorization = signer.authorization(&CanonicalRequest {
            method: method.as_str(),
            path: &path,
            query: &query,
            headers: &signed,
            payload_hash: &hash,
            timestamp: &timestamp,
        });
        let target = if query.is_empty() { path } else { format!("{path}?{query}") };
        let mut request = http::Request::builder().method(method).uri(target).header("user-agent", "Plinth");
        for (name, value) in
            headers.into_iter().chain((!is_for_catalog).then(|| ("authorization".into(), authorization)))
        {
            let value = HeaderValue::from_bytes(value.as_bytes());
            let value = value.map_err(|_| RemoteError::Invalid(format!("{name} has a control character")))?;
            request = request.header(name, value);
        }
        let body = Outgoing::new(pieces, bytes, is_chunked, progress);
        request.body(body).map_err(|error| RemoteError::Invalid(error.to_string()))
    }
}
