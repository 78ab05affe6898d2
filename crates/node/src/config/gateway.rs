//! The settings of the gateway role.

use super::replication_targets::ReplicationTargetSection;
use crate::events::TargetSection;
use crate::iam::issuers::IssuerSection;
use plinth_local::quantities;
use plinth_protocol::iam::key_activity::LockoutRules;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The S3 socket of the gateway role.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct GatewaySection {
    /// Address and port to listen on.
    pub listen: String,
    /// The region that the cluster reports; any well-formed region is accepted in signatures.
    pub region: String,
    /// Domains below which a host name is a bucket's (virtual-host style), without ports.
    pub base_domains: Vec<String>,
    /// Domains below which a host name is that of a bucket's static website.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub website_domains: Vec<String>,
    /// Addresses and networks of the proxies whose `Forwarded` and `X-Forwarded-*` headers say who the client is.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<String>,
    /// Certificate and key for HTTPS, PEM; without them the socket speaks plain HTTP.
    pub tls_certificate: Option<PathBuf>,
    /// Private key for HTTPS, PEM.
    pub tls_private_key: Option<PathBuf>,
    /// Body bytes in flight, all requests together, each counted with at most 4 MiB; beyond it `SlowDown`. At least
    /// 32 MiB, or 0 for an amount that follows the machine's memory. `plinth init` and `plinth join` set 0.
    #[serde(deserialize_with = "quantities::bytes")]
    pub body_bytes_max: u64,
    /// Memory for the cache of encrypted object data; 0 for none. `plinth init` and `plinth join` set 512 MiB.
    #[serde(deserialize_with = "quantities::bytes", skip_serializing_if = "is_zero")]
    pub cache_bytes: u64,
    /// Percent of its throughput that a busy account keeps while it slows down light ones. With 100 none is held back.
    pub busy_keeps_percent: u8,
    /// Requests a second that all anonymous readers of open data get together at this gateway; 500 unless set.
    pub open_data_requests_per_second: Option<u64>,
    /// Bytes a second that they get; 100 MiB unless set.
    #[serde(deserialize_with = "quantities::bytes_per_second")]
    pub open_data_bytes_per_second: Option<u64>,
    /// Stores objects as plaintext unless their request or their bucket asks for encryption.
    pub unencrypted: bool,
    /// Accepts signature version 2. `plinth init` switches it on in a cluster without a security profile.
    pub signature_v2: bool,
    /// How old deleted data must be before this gateway destroys it, in seconds of the cluster's own time. It can only
    /// lengthen `meta.retention_seconds` of the metadata nodes.
    #[serde(deserialize_with = "quantities::seconds")]
    pub deferred_delete_seconds: u64,
    /// Consecutive wrong signatures that lock an access key for an address from which it has not succeeded lately;
    /// 0 = never. Give all gateways the same lockout settings.
    pub lockout_failures: u32,
    /// Consecutive wrong signatures that lock an access key for an address from which it has succeeded lately.
    pub lockout_known_source_failures: u32,
    /// How long a lock lasts, in seconds: 1 second to 7 days.
    #[serde(deserialize_with = "quantities::seconds")]
    pub lockout_seconds: u64,
    /// The OpenID Connect issuers whose tokens accounts may trust.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub oidc_issuers: Vec<IssuerSection>,
    /// Where buckets may have their events sent. Give all gateways the same.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub event_targets: Vec<TargetSection>,
    /// Where buckets may be replicated to. Give all gateways the same.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replication_targets: Vec<ReplicationTargetSection>,
}

/// Earlier versions refuse a file that names the cache.
fn is_zero(bytes: &u64) -> bool {
    *bytes == 0
}

impl GatewaySection {
    /// The cache of a new gateway.
    pub const CACHE_BYTES_NEW: u64 = 512 << 20;

    /// The value of `body_bytes_max` that leaves the amount to the node.
    pub const BY_MEMORY: u64 = 0;

    /// Returns the settings of a new node.
    pub fn of_new_node(is_gateway: bool) -> Self {
        match is_gateway {
            true => GatewaySection {
                cache_bytes: Self::CACHE_BYTES_NEW,
                body_bytes_max: Self::BY_MEMORY,
                ..Self::default()
            },
            false => Self::default(),
        }
    }

    /// Returns the trusted proxies, or what is wrong with one.
    pub fn proxies(&self) -> Result<Vec<plinth_gateway::Proxy>, String> {
        let parse = |text: &String| text.parse().map_err(|why| format!("gateway.trusted_proxies: \"{text}\" {why}"));
        self.trusted_proxies.iter().map(parse).collect()
    }

    /// Checks domains and proxies. One that no request can match would be without effect.
    pub(super) fn check_names(&self) -> Result<(), String> {
        let is_letter = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        let is_domain = |name: &str| name.split('.').all(|label| !label.is_empty() && label.bytes().all(is_letter));
        for (key, domains) in [("base_domains", &self.base_domains), ("website_domains", &self.website_domains)] {
            if let Some(bad) = domains.iter().find(|name| !is_domain(name)) {
                return Err(format!("gateway.{key}: \"{bad}\" is not a domain name in lower case without a port"));
            }
        }
        if let Some(both) = self.website_domains.iter().find(|name| self.base_domains.contains(name)) {
            return Err(format!("gateway.website_domains: \"{both}\" is also in gateway.base_domains"));
        }
        self.proxies().map(drop)
    }

    /// Returns the lockout settings.
    pub fn lockout(&self) -> LockoutRules {
        LockoutRules {
            failures: self.lockout_failures,
            known_source_failures: self.lockout_known_source_failures,
            lock_ms: self.lockout_seconds.saturating_mul(1000),
        }
    }
}

impl Default for GatewaySection {
    fn default() -> Self {
        GatewaySection {
            listen: "127.0.0.1:9000".into(),
            region: "us-east-1".into(),
            base_domains: Vec::new(),
            website_domains: Vec::new(),
            trusted_proxies: Vec::new(),
            tls_certificate: None,
            tls_private_key: None,
            body_bytes_max: plinth_gateway::BODY_BYTES_IN_FLIGHT,
            cache_bytes: 0,
            busy_keeps_percent: 1,
            open_data_requests_per_second: None,
            open_data_bytes_per_second: None,
            unencrypted: false,
            signature_v2: false,
            deferred_delete_seconds: plinth_client::RETENTION.as_secs(),
            lockout_failures: LockoutRules::default().failures,
            lockout_known_source_failures: LockoutRules::default().known_source_failures,
            lockout_seconds: LockoutRules::default().lock_ms / 1000,
            oidc_issuers: Vec::new(),
            event_targets: Vec::new(),
            replication_targets: Vec::new(),
        }
    }
}
