//! The gateway's configuration.

use plinth_env::{Executor, Threads};
use plinth_iam::oidc::Issuers;
use plinth_iam::secret::WrappingKey;
use plinth_protocol::iam::Ownership;
use std::sync::Arc;
use std::time::Duration;

use crate::auth::signature::KeyRing;
use crate::fairness::body_budget::BODY_BYTES_IN_FLIGHT;
use crate::http::pace::Patience;
use crate::http::proxies::Proxy;
use crate::request_trace::KeyLogging;

/// The default of [`GatewayConfig::open_data_requests_per_s`].
pub const OPEN_DATA_REQUESTS_PER_S: u64 = 500;
/// The default of [`GatewayConfig::open_data_bytes_per_s`].
pub const OPEN_DATA_BYTES_PER_S: u64 = 100 << 20;

/// What an operator sets of a gateway.
#[derive(Clone)]
pub struct GatewayConfig {
    /// The region that the gateway reports; any well-formed one is accepted.
    pub region: String,
    /// Accepts only `region` in signatures.
    pub region_is_strict: bool,
    /// Accepts signature version 2 too.
    pub signature_v2: bool,
    /// Hosts under which buckets are subdomains, lower case, without ports.
    pub base_domains: Vec<String>,
    /// Hosts under which websites are subdomains. Each itself is the website of the bucket that has its name.
    pub website_domains: Vec<String>,
    /// The peers whose forwarding headers say who the client is.
    pub trusted_proxies: Vec<Proxy>,
    /// The ownership controls of a new bucket, unless its request names them.
    pub default_object_ownership: Ownership,
    /// Whether a new bucket has a public access block with all four settings on, or none.
    pub default_block_public_access: bool,
    /// Request bodies in flight, in bytes; beyond it `SlowDown`.
    pub in_flight_bytes_max: u64,
    /// Percent of its throughput that a busy account keeps while it slows down light ones. With 100 none is held back.
    pub busy_keeps_percent: u8,
    /// Connections at a time.
    pub connections_max: usize,
    /// Connections at a time from one address; of a client behind a trusted proxy, requests.
    pub connections_per_source_max: usize,
    /// Failed signatures of one access key from one address that are answered at once; one more each second. Keys that
    /// do not exist count as one.
    pub failures_free: u32,
    /// What clients are given of time for the bytes of a body.
    pub patience: Patience,
    /// From here on a request is logged as slow, with its stages.
    pub slow_after: Duration,
    /// The part of all requests that is traced: 0 to 1.
    pub trace_ratio: f64,
    /// Whether a request is traced whose `traceparent` says that its client traces it.
    pub follows_client_traces: bool,
    /// How the log names objects.
    pub log_keys: KeyLogging,
    /// How long lines of access logs wait to be delivered.
    pub access_log_every: Duration,
    /// How long requests in flight may go on after the request to stop.
    pub drain: Duration,
    /// Where audit records go. Absent: none are made.
    pub trail: Option<Arc<crate::audit::Trail>>,
    /// Runs the work that would stall the tasks of requests.
    pub executor: Arc<dyn Executor>,
    /// Threads that compute the MD5s of large bodies. With none, each request computes its own.
    pub hashing_threads: usize,
    /// Where usage is counted. Absent: nowhere.
    pub counters: Option<Arc<crate::usage::Counters>>,
    /// Requests a second of all anonymous readers of open data together.
    pub open_data_requests_per_s: u64,
    /// Their bytes a second.
    pub open_data_bytes_per_s: u64,
    /// The places of the targets of events that state one.
    pub event_places: std::collections::BTreeMap<String, String>,
    /// The same for the targets of replication.
    pub replication_places: std::collections::BTreeMap<String, String>,
    /// Where access keys come from.
    pub keys: Arc<dyn KeyRing>,
    /// Version 0 of the KEK of the secrets, if the gateway has it in a file. It borrows all others.
    pub wrapping_key: Option<WrappingKey>,
    /// The OpenID Connect issuers whose tokens accounts may trust.
    pub issuers: Option<Arc<dyn Issuers>>,
    /// The targets of events by name, each with the accounts that may use it; `*` stands for all.
    pub event_targets: std::collections::BTreeMap<String, Vec<String>>,
    /// The name of the cluster's location; empty if it has none.
    pub location: String,
    /// The targets of replication by name.
    pub replication_targets: std::collections::BTreeMap<String, plinth_protocol::replication::BucketGrants>,
}

impl GatewayConfig {
    /// Makes the default configuration over a key ring.
    pub fn new(keys: Arc<dyn KeyRing>, wrapping_key: Option<WrappingKey>) -> Self {
        GatewayConfig {
            region: "us-east-1".into(),
            region_is_strict: false,
            signature_v2: false,
            base_domains: Vec::new(),
            website_domains: Vec::new(),
            trusted_proxies: Vec::new(),
            default_object_ownership: Ownership::BucketOwnerEnforced,
            default_block_public_access: true,
            in_flight_bytes_max: BODY_BYTES_IN_FLIGHT,
            busy_keeps_percent: 1,
            connections_max: 10_000,
            connections_per_source_max: 1_000,
            failures_free: 20,
            patience: Patience::default(),
            slow_after: Duration::from_secs(1),
            trace_ratio: 0.0,
            follows_client_traces: false,
            log_keys: KeyLogging::Hash,
            access_log_every: Duration::from_secs(60),
            drain: Duration::from_secs(25),
            trail: None,
            executor: Arc::new(Threads),
            hashing_threads: crate::hashing::hashing_threads(plinth_env::processors()),
            counters: None,
            open_data_requests_per_s: OPEN_DATA_REQUESTS_PER_S,
            open_data_bytes_per_s: OPEN_DATA_BYTES_PER_S,
            event_places: Default::default(),
            replication_places: Default::default(),
            keys,
            wrapping_key,
            issuers: None,
            event_targets: Default::default(),
            location: String::new(),
            replication_targets: Default::default(),
        }
    }
}
