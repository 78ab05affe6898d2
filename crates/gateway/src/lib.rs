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

mod access;
mod access_log;
mod acl;
mod admission;
mod bucket_name;
mod call;
mod checksum;
mod chunked;
mod conditions;
mod config;
mod context;
mod control;
mod copy_source;
mod cors;
mod dates;
mod encryption;
mod error;
mod fairness;
mod form;
mod gateway;
mod guard;
mod hashing;
mod head;
mod large_forms;
mod limits;
mod lock;
mod metrics;
mod ops;
mod pace;
mod payload;
mod pieces;
mod post;
mod proxies;
mod range;
mod reply;
mod request_trace;
mod s3_context;
mod server;
mod signature;
mod store;
mod stored;
mod sts;
pub mod support;
mod tags;
mod throttle;
mod token;
mod version_id;
mod website;
mod xml;

pub use admission::{BODY_BYTES_IN_FLIGHT, BODY_BYTES_IN_FLIGHT_MIN, BODY_ENTRY_BYTES, BODY_RESERVE_BYTES_MAX};
pub use bucket_name::is_name_for_new_bucket;
pub use config::GatewayConfig;
pub use error::{Code, S3Error};
pub use gateway::{DRAIN_BYTES_MAX, Gateway};
pub use metrics::Metrics;
pub use pace::{BODY_RATE_MIN, Patience};
pub use proxies::Proxy;
pub use request_trace::KeyLogging;
pub use server::serve;
pub use signature::{Credential, KeyRing, StaticKeys};
pub use store::COMMIT_WAIT_MAX;
