//! The S3 gateway: serves S3, IAM and STS over HTTP, and turns requests into calls of the cluster's client.
//!
//! [`serve`] accepts a connection, and `guard` validates its bytes before the HTTP parser sees them. `gateway` takes
//! each request through fixed steps: it is parsed (`head`), routed and checked against one support table (`support`),
//! authenticated (`signature`), authorised (`access`) and admitted (`admission`); its body is verified while it streams
//! (`payload`, `chunked`, `hashing`); and one function in `ops` answers it. S3's error codes are in `error` alone, and
//! XML is written and read in `xml`. The cluster is reached through [`plinth_client::Client`]. The tests of whole
//! requests are in `crates/sim/tests/s3`.
//!
//! Refuse, never ignore: an S3 operation, header or parameter that is not implemented gets a 501 that names it.
//! `DESIGN.md` beside this crate explains why the gateway uses no S3 server library.

mod audit;
mod auth;
mod bucket;
mod call;
mod config;
mod error;
mod fairness;
#[doc(hidden)]
pub mod fuzz;
mod gateway;
mod granted_store;
mod hashing;
mod http;
mod iam;
mod metrics;
mod object;
mod ops;
mod post;
mod request_trace;
mod s3_control;
mod site;
pub mod support;
mod tables;
pub mod usage;
mod xml;

pub use crate::audit::Trail;
pub use crate::auth::signature::{Credential, KeyRing, StaticKeys};
pub use crate::http::pace::{BODY_RATE_MIN, Patience};
pub use crate::http::proxies::Proxy;
pub use crate::http::server::{serve, serve_pipe};
pub use config::{GatewayConfig, OPEN_DATA_BYTES_PER_S, OPEN_DATA_REQUESTS_PER_S};
pub use error::{Code, S3Error};
pub use fairness::body_budget::{
    BODY_BYTES_IN_FLIGHT, BODY_BYTES_IN_FLIGHT_MIN, BODY_ENTRY_BYTES, BODY_RESERVE_BYTES_MAX, BODY_RESERVE_PART,
};
pub use gateway::{DRAIN_BYTES_MAX, Gateway};
pub use granted_store::COMMIT_WAIT_MAX;
pub use hashing::hashing_threads;
pub use metrics::Metrics;
pub use request_trace::KeyLogging;
