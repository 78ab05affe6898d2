//! An S3 client, for backups and replication: signed requests to another cluster or to any S3 endpoint.
//!
//! A [`Remote`] is one endpoint with one access key and a pool of connections. It knows no operations: the caller makes a
//! [`Request`] of a method, a bucket, a key, headers and a query, and gets a [`Response`] or a [`RemoteError`].
//! [`Remote::send`] tries once; [`Remote::call`] retries transient failures, and reads the response.
//!
//! The endpoint is not trusted: every response has a size limit, an exchange without progress times out, and redirects
//! are not followed. Buckets are addressed by path or by host name. A node's other outgoing connections also use
//! [`connection`].

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod body;
mod client;
pub mod connection;
mod error;
mod request;
mod response;
pub mod xml;

pub use client::{Credentials, Dialer, Remote, Renewal, Settings};
pub use error::RemoteError;
pub use http::{HeaderMap, Method, StatusCode};
pub use request::{Request, date_text, decode, encode, parse_date};
pub use response::{Answer, Response};

#[cfg(test)]
mod tests;
