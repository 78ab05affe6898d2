//! Remote procedure calls between nodes. All traffic between nodes uses them, Raft included.
//!
//! A caller holds a [`Link`] and calls a [`Peer`]; the callee implements [`Service`]. A call is a header, a payload and
//! a deadline; dropping its future cancels it on both sides.
//!
//! [`TlsLink`] and [`Server`] carry calls over TCP and mutual TLS 1.3, with certificates of the cluster's own
//! [`authority`]. The callee knows the caller's [`Identity`], and the caller knows that it reached the node and the
//! incarnation that it dialled. One table of roles ([`plinth_wire::Method::callers`]) is checked before a call
//! reaches any service. [`LocalLink`] carries the same calls inside one process, with injectable faults, for the demo,
//! tests and the simulator.
//!
//! Read [`framing`] for the bytes, `tls_session` for TLS, [`bare`] for the payloads outside it, `channel` for how bytes
//! become frames, `link` and `caller` for the calling side, `server` and `serving` for the serving side.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod authority;
pub mod bare;
mod caller;
pub mod certificate;
mod channel;
mod counters;
mod credentials;
mod cryptography;
mod error;
pub mod framing;
mod gate;
mod heartbeat;
mod link;
mod local;
mod name;
mod plain_http;
mod rpc;
mod server;
mod serving;
pub mod signature;
mod slots;
mod spread;
mod tls_session;
pub mod trace;

pub use authority::{Authority, NodeCertificate, NodeKey};
pub use certificate::{CertificateFacts, Fingerprint};
pub use counters::{DURATION_BOUNDS_US, MethodSnapshot, PeerSnapshot, Snapshot};
pub use credentials::Credentials;
pub use cryptography::provider as tls_provider;
pub use error::TransportError;
pub use framing::{HEADER_BYTES_MAX, PAYLOAD_BYTES_MAX};
pub use gate::{HANDSHAKES_MAX, HANDSHAKES_PER_SECOND_MAX, HandshakeGate, Pass, source_of};
pub use link::{TlsLink, call_joining};
pub use local::{Fault, Judge, LocalLink, LocalNetwork, Passage};
pub use name::NodeName;
pub use plain_http::refuse_plain_http;
pub use rpc::{
    Allowed, BoxFuture, Call, DEADLINE_MAX, Identity, Link, METHOD_DENIED, Peer, Reply, Request, Response, Service,
};
pub use server::{BYTES_IN_FLIGHT_MAX, Server, ServerConfig, UNAUTHENTICATED_MAX};
