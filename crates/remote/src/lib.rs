//! An S3 client, for backups and replication: signed requests to another cluster or to any S3 endpoint.
//!
//! A [`Remote`] is one endpoint with one access key and a pool of connections. It knows no operations: the caller makes a
//! [`Request`] of a method, a bucket, a key, headers and a query, and gets a [`Response`] or a [`RemoteError`].
//! [`Remote::send`] asks once; [`Remote::call`] repeats what is worth repeating, and reads the answer.
//!
//! The endpoint is not trusted. Every answer has a bound, an exchange that makes no progress ends, and redirects are not
//! followed. Buckets are addressed by path or by host name. [`connection`] also serves whoever else calls out of a node.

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
