//! Signs S3 requests with AWS Signature Version 4, as clients do.
//!
//! Used by code that sends requests, such as the load generator, the demo's self-test and the gateway's tests. The
//! gateway verifies signatures with code of its own, so that a mistake here can't hide the same mistake there. Both are
//! tested against the examples that AWS publishes in its S3 API reference ("Signature Calculations: Examples").
//!
//! The signing key of the day is derived once and kept: a request costs two hashes and one HMAC.

use aws_lc_rs::{digest, hmac};
use data_encoding::HEXLOWER;
use std::fmt::Write;

/// The payload hash that says "the body is not part of the signature".
pub const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// Signs requests with one access key for one region. The service is `s3`, unless another one is named.
#[derive(Clone)]
pub struct Signer {
    access_key: String,
    secret_key: String,
    region: String,
    service: &'static str,
    /// The day (YYYYMMDD) and its derived key.
    day_key: Option<(String, hmac::Key)>,
}

/// The signed parts of a request, exactly as they are sent.
pub struct CanonicalRequest<'a> {
    /// GET, PUT and so on.
    pub method: &'a str,
    /// The path, percent-encoded once.
    pub path: &'a str,
    /// The query in canonical form: encoded, sorted, every name with `=` ([`canonical_query`]).
    pub query: &'a str,
    /// Lower-case names with values, sorted by name; `host` and all `x-amz-` headers among them.
    pub headers: &'a [(&'a str, &'a str)],
    /// Lower-case hexadecimal SHA-256 of the body, [`UNSIGNED_PAYLOAD`], or a form of chunked body.
    pub payload_hash: &'a str,
    /// The time of the request, as in 20130524T000000Z.
    pub timestamp: &'a str,
}

impl CanonicalRequest<'_> {
    /// Returns the names of the signed headers, joined by `;`.
    pub fn signed_headers(&self) -> String {
        self.headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";")
    }

    fn hash(&self) -> String {
        let mut text = format!("{}\n{}\n{}\n", self.method, self.path, self.query);
        for (name, value) in self.headers {
            let _ = writeln!(text, "{name}:{}", value.trim());
        }
        let _ = write!(text, "\n{}\n{}", self.signed_headers(), self.payload_hash);
        sha256_hex(text.as_bytes())
    }
}

impl Signer {
    /// Makes a signer for one access key.
    pub fn new(access_key: &str, secret_key: &str, region: &str) -> Signer {
        let own = str::to_string;
        Signer {
            access_key: own(access_key),
            secret_key: own(secret_key),
            region: own(region),
            service: "s3",
            day_key: None,
        }
    }

    /// Returns a signer with the same key for another service.
    pub fn for_service(&self, service: &'static str) -> Signer {
        Signer { service, day_key: None, ..self.clone() }
    }

    /// Returns the value of the `Authorization` header.
    pub fn authorization(&mut self, request: &CanonicalRequest<'_>) -> String {
        let signature = self.signature(request);
        let (scope, names) = (self.scope(request.timestamp), request.signed_headers());
        format!("{ALGORITHM} Credential={}/{scope},SignedHeaders={names},Signature={signature}", self.access_key)
    }

    /// Returns the scope of signatures at a time: day, region, service and terminator.
    pub fn scope(&self, timestamp: &str) -> String {
        format!("{}/{}/{}/aws4_request", &timestamp[..8], self.region, self.service)
    }

    /// Returns the signature of a request, for the header, the query or the first chunk.
    pub fn signature(&mut self, request: &CanonicalRequest<'_>) -> String {
        self.sign(ALGORITHM, request.timestamp, &request.hash())
    }

    /// Returns the signature of a body's next chunk. It covers the previous signature, which is the request's for the
    /// first chunk.
    pub fn chunk_signature(&mut self, timestamp: &str, previous: &str, chunk: &[u8]) -> String {
        let covered = format!("{previous}\n{}\n{}", sha256_hex(b""), sha256_hex(chunk));
        self.sign("AWS4-HMAC-SHA256-PAYLOAD", timestamp, &covered)
    }

    /// Returns the signature of a body's trailers: lines of `name:value`, each with its line feed.
    pub fn trailer_signature(&mut self, timestamp: &str, previous: &str, trailer: &str) -> String {
        let covered = format!("{previous}\n{}", sha256_hex(trailer.as_bytes()));
        self.sign("AWS4-HMAC-SHA256-TRAILER", timestamp, &covered)
    }

    /// Returns the signature of the policy of a form upload, which is in Base64.
    pub fn policy_signature(&mut self, timestamp: &str, policy: &str) -> String {
        hex(hmac::sign(self.key_of(&timestamp[..8]), policy.as_bytes()).as_ref())
    }

    fn sign(&mut self, algorithm: &str, timestamp: &str, covered: &str) -> String {
        let text = format!("{algorithm}\n{timestamp}\n{}\n{covered}", self.scope(timestamp));
        hex(hmac::sign(self.key_of(&timestamp[..8]), text.as_bytes()).as_ref())
    }

    fn key_of(&mut self, day: &str) -> &hmac::Key {
        if self.day_key.as_ref().is_none_or(|(known, _)| known != day) {
            let mut key = hmac::Key::new(hmac::HMAC_SHA256, format!("AWS4{}", self.secret_key).as_bytes());
            for word in [day, &self.region, self.service, "aws4_request"] {
                key = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&key, word.as_bytes()).as_ref());
            }
            self.day_key = Some((day.to_string(), key));
        }
        &self.day_key.as_ref().expect("the key of the day was just derived").1
    }
}

/// Returns an encoded query in canonical form: sorted by name and value, every name with `=`.
pub fn canonical_query(query: &str) -> String {
    let mut pairs: Vec<(&str, &str)> = query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .collect();
    pairs.sort_unstable();
    pairs.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&")
}

/// Returns the SHA-256 of bytes in lower-case hexadecimal.
pub fn sha256_hex(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

/// Returns bytes in lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes)
}

#[cfg(test)]
mod tests;
