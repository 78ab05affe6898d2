//! A node's configuration: its typed settings, loaded in layers and checked strictly.
//!
//! The layers are `plinth.toml`, then `conf.d/*.toml` beside it in name order, then `PLINTH__SECTION__KEY` from the
//! environment; later layers win key by key. An unknown key is an error that names the file, the line and the nearest
//! known key, so that a misspelt setting is never silently ignored.

mod faults;
mod gateway;
pub mod inheritance;
pub mod replication_targets;
pub mod residency;
pub mod security_profile;
mod storage;
pub mod temporary_keys;

pub use faults::TestSection;
pub use gateway::GatewaySection;
pub use storage::StorageSection;

use crate::audit::settings::AuditSection;
use crate::events::TargetSection;
use crate::iam::issuers::IssuerSection;
use crate::logging::traces::TracingSection;
use plinth_keys::kms::settings::{KmsSection, Provider};
use plinth_local::quantities::{self, Unit};
use plinth_protocol::Role;
use plinth_protocol::iam::key_activity::LOCK_MS_MAX;
use replication_targets::ReplicationTargetSection;
use residency::LocationSection;
use security_profile::SecurityProfile;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// A whole node's configuration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Who the node is.
    pub node: NodeSection,
    /// The node-to-node socket.
    pub transport: TransportSection,
    /// Secrets, by file.
    pub security: SecuritySection,
    /// The metadata nodes through which the cluster is found.
    pub cluster: ClusterSection,
    /// Where the cluster stands, and where its data may go.
    #[serde(default, skip_serializing_if = "LocationSection::is_default")]
    pub location: LocationSection,
    /// The databases of the meta role.
    #[serde(default)]
    pub meta: MetaSection,
    /// The key management service of the meta role.
    #[serde(default, skip_serializing_if = "KmsSection::is_default")]
    pub kms: KmsSection,
    /// Disks of the storage role.
    #[serde(default)]
    pub storage: StorageSection,
    /// The S3 socket of the gateway role.
    #[serde(default)]
    pub gateway: GatewaySection,
    /// What buckets start with that are created through this gateway.
    #[serde(default, skip_serializing_if = "S3Section::is_default")]
    pub s3: S3Section,
    /// Verification of what is stored.
    #[serde(default)]
    pub scrub: ScrubSection,
    /// Metrics and health.
    #[serde(default)]
    pub observability: ObservabilitySection,
    /// Logging.
    #[serde(default)]
    pub log: LogSection,
    /// The audit trail.
    #[serde(default, skip_serializing_if = "AuditSection::is_default")]
    pub audit: AuditSection,
    /// Distributed traces.
    #[serde(default, skip_serializing_if = "TracingSection::is_default")]
    pub tracing: TracingSection,
    /// Deliberate faults, for tests.
    #[serde(default, skip_serializing_if = "TestSection::is_default")]
    pub test: TestSection,
}

/// Who the node is.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSection {
    /// Name for people, unique in the cluster.
    pub name: String,
    /// `gateway`, `meta`, `storage`: one or more.
    pub roles: Vec<RoleName>,
    /// Folder of everything that the node stores, except its disks.
    pub data: PathBuf,
    /// How often the node was set up again under its id; the cluster's registry must agree.
    #[serde(default = "first_incarnation")]
    pub incarnation: u64,
}

fn first_incarnation() -> u64 {
    1
}

/// A role as the configuration spells it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum RoleName {
    /// Speaks S3.
    Gateway,
    /// Votes and keeps the namespace.
    Meta,
    /// Keeps fragments.
    Storage,
}

impl From<RoleName> for Role {
    fn from(name: RoleName) -> Role {
        match name {
            RoleName::Gateway => Role::Gateway,
            RoleName::Meta => Role::Meta,
            RoleName::Storage => Role::Storage,
        }
    }
}

/// The node-to-node socket.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransportSection {
    /// Address and port to listen on.
    pub listen: String,
    /// Address and port at which other nodes reach this one, where that is not `listen`: behind address translation,
    /// or where `listen` is a wildcard. The node announces it to the cluster when it starts.
    #[serde(default)]
    pub advertise: Option<String>,
    /// Sends encrypted fragments with a GMAC instead of encrypting them again, if the other node has this on too. `plinth
    /// init` switches it on in a cluster without a security profile.
    #[serde(default)]
    pub sealed_once: bool,
}

/// Secrets, by file: relative paths start at the configuration file's folder.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SecuritySection {
    /// The node's certificate and the cluster's CA behind it, PEM.
    pub certificate: PathBuf,
    /// The node's private key, PEM.
    pub private_key: PathBuf,
    /// The key of the founding CA, PEM: on metadata nodes, which sign with it until it is replaced.
    pub ca_private_key: Option<PathBuf>,
    /// The key that has wrapped the first secrets of access keys: on metadata nodes, and on gateways until all nodes are at
    /// feature level 7.
    pub wrapping_key: Option<PathBuf>,
    /// How long the certificates are valid that a metadata node signs, in seconds: 10 seconds to 400 days. Nodes
    /// renew theirs at two thirds of it.
    #[serde(default = "certificate_lifetime_seconds", deserialize_with = "quantities::seconds")]
    pub certificate_lifetime_seconds: u64,
    /// The standard whose demands the node checks when it starts. Give all nodes the same.
    #[serde(default)]
    pub profile: SecurityProfile,
    /// Attests that the drives of the data folder and of the disks are self-encrypting, so that dm-crypt is not needed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub self_encrypting_drives: bool,
    /// The key that signs releases, as its file has it: `ssh-ed25519 AAAA…`. With it, an upgrade takes only signed programs.
    pub release_key: Option<String>,
    /// The file SHA256SUMS of the installed release, with its `.sig` beside it. Without it, the one in /etc/plinth.
    pub release_checksums: Option<PathBuf>,
}

impl SecuritySection {
    /// How long a node's certificate is valid unless told: 90 days, so that renewal at 60 leaves a month to mend what
    /// keeps it from happening.
    pub const CERTIFICATE_LIFETIME_SECONDS: u64 = 90 * 24 * 3600;

    /// Returns the section of a new node that has only its certificate and key, in its own folder.
    pub fn of_new_node() -> Self {
        SecuritySection {
            certificate: "node.crt".into(),
            private_key: "node.key".into(),
            ca_private_key: None,
            wrapping_key: None,
            certificate_lifetime_seconds: Self::CERTIFICATE_LIFETIME_SECONDS,
            profile: SecurityProfile::None,
            self_encrypting_drives: false,
            release_key: None,
            release_checksums: None,
        }
    }
}

fn certificate_lifetime_seconds() -> u64 {
    SecuritySection::CERTIFICATE_LIFETIME_SECONDS
}

/// Where the cluster is found.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterSection {
    /// Metadata nodes: `<node id>@<host>:<port>`.
    pub meta: Vec<String>,
    /// The founding record that `plinth init` wrote; used on the first start of a founding voter.
    pub founding: Option<PathBuf>,
}

/// The databases of the meta role.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetaSection {
    /// Bytes of rows that the node keeps in memory, over all its shards: 16 MiB to 64 GiB. Rows that do not fit
    /// are read from files again; about 350 bytes an object keep all of them.
    #[serde(deserialize_with = "quantities::bytes")]
    pub cache_bytes: u64,
    /// How long deleted and overwritten data is kept, in seconds of the cluster's own time. The leader of each shard
    /// uses its own value, so give all metadata nodes the same.
    #[serde(deserialize_with = "quantities::seconds")]
    pub retention_seconds: u64,
    /// A shard is split when its rows have about this many bytes: 16 GiB are some 40 million objects. 0 turns that off.
    /// The leader of each shard uses its own value.
    #[serde(deserialize_with = "quantities::bytes")]
    pub split_bytes: u64,
    /// A shard is also split after a minute with this many requests a second, if each half gets a quarter of them. 0
    /// turns that off.
    pub split_requests_per_second: u64,
    /// Bytes a second at which the node copies a shard that moves to it. 0 sets no bound.
    #[serde(deserialize_with = "quantities::bytes")]
    pub move_bytes_per_second: u64,
    /// Shards move automatically when two sets of metadata nodes differ by this many bytes of rows, and by a fifth. 0
    /// turns that off. The leader of the system group uses its own value.
    #[serde(deserialize_with = "quantities::bytes")]
    pub balance_bytes: u64,
}

impl MetaSection {
    /// The cache of a demo and of a node that is alone, in bytes.
    pub const CACHE_BYTES_EMBEDDED: u64 = 64 << 20;
}

impl Default for MetaSection {
    fn default() -> Self {
        let limits = plinth_meta::MetaLimits::default();
        MetaSection {
            cache_bytes: 512 << 20,
            retention_seconds: plinth_client::RETENTION.as_secs(),
            split_bytes: limits.split_bytes,
            split_requests_per_second: limits.split_requests_per_s,
            move_bytes_per_second: limits.move_bytes_per_s,
            balance_bytes: limits.balance_bytes,
        }
    }
}

/// What buckets start with that are created through this gateway.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct S3Section {
    /// The ownership controls, unless CreateBucket names them.
    pub default_object_ownership: OwnershipName,
    /// Whether all four settings of the public access block are on. Otherwise the bucket has no such block.
    pub default_block_public_access: bool,
}

impl S3Section {
    fn is_default(&self) -> bool {
        *self == S3Section::default()
    }
}

impl Default for S3Section {
    fn default() -> Self {
        S3Section { default_object_ownership: OwnershipName::BucketOwnerEnforced, default_block_public_access: true }
    }
}

/// Object ownership as S3 and the configuration spell it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OwnershipName {
    /// The bucket's owner owns every object, and ACLs are disabled.
    BucketOwnerEnforced,
    /// The bucket's owner owns what is written with the ACL `bucket-owner-full-control`.
    BucketOwnerPreferred,
    /// The account that writes an object owns it.
    ObjectWriter,
}

impl From<OwnershipName> for plinth_protocol::iam::Ownership {
    fn from(name: OwnershipName) -> Self {
        match name {
            OwnershipName::BucketOwnerEnforced => Self::BucketOwnerEnforced,
            OwnershipName::BucketOwnerPreferred => Self::BucketOwnerPreferred,
            OwnershipName::ObjectWriter => Self::ObjectWriter,
        }
    }
}

/// Verification of what is stored, on storage and metadata nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ScrubSection {
    /// The time within which the scrub reads all of the node's data, in seconds: 1 second to 90 days.
    #[serde(deserialize_with = "quantities::seconds")]
    pub every_seconds: u64,
}

impl ScrubSection {
    /// What `every_seconds` may be.
    pub const SECONDS: std::ops::RangeInclusive<u64> = 1..=90 * 24 * 3600;
}

impl Default for ScrubSection {
    fn default() -> Self {
        ScrubSection { every_seconds: 21 * 24 * 3600 }
    }
}

/// Metrics and health.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ObservabilitySection {
    /// Address and port of `/metrics` and `/health/*`.
    pub listen: String,
    /// Certificate and key for HTTPS, PEM; without them the socket speaks plain HTTP.
    pub tls_certificate: Option<PathBuf>,
    /// See `tls_certificate`.
    pub tls_private_key: Option<PathBuf>,
}

impl ObservabilitySection {
    /// Returns the section of a new node. `files` are those of its certificate and key, if it speaks HTTPS.
    pub fn new(listen: String, files: Option<[&str; 2]>) -> Self {
        let [tls_certificate, tls_private_key] =
            files.map_or([None, None], |files| files.map(|file| Some(file.into())));
        ObservabilitySection { listen, tls_certificate, tls_private_key }
    }
}

impl Default for ObservabilitySection {
    fn default() -> Self {
        ObservabilitySection::new("127.0.0.1:9002".into(), None)
    }
}

/// Logging.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogSection {
    /// `json`, or `text` for people.
    pub format: LogFormat,
    /// `error`, `warn`, `info`, `debug` or `trace`, or a filter such as `info,plinth_meta=debug`.
    pub level: String,
    /// How lines about S3 requests name objects: `full`, `hash` (the first 16 digits of the key's SHA-256) or `off`.
    pub keys: KeysInLogs,
}

/// How log lines name objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeysInLogs {
    /// The key itself.
    Full,
    /// The first 16 hexadecimal digits of its SHA-256: the same key is the same word.
    Hash,
    /// Nothing.
    Off,
}

impl From<KeysInLogs> for plinth_gateway::KeyLogging {
    fn from(keys: KeysInLogs) -> Self {
        match keys {
            KeysInLogs::Full => plinth_gateway::KeyLogging::Full,
            KeysInLogs::Hash => plinth_gateway::KeyLogging::Hash,
            KeysInLogs::Off => plinth_gateway::KeyLogging::Off,
        }
    }
}

impl Default for LogSection {
    fn default() -> Self {
        LogSection { format: LogFormat::Json, level: "info".into(), keys: KeysInLogs::Hash }
    }
}

/// How log lines look.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// One JSON object a line.
    Json,
    /// Text for a terminal.
    Text,
}

/// Why a configuration can't be used. Every kind is exit code 2.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file can't be read.
    #[error("{file}: {source}")]
    Read {
        /// Which file.
        file: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// A key is unknown or a value wrong.
    #[error("{file}:{line}: {text}")]
    Invalid {
        /// Which file, or `environment`.
        file: PathBuf,
        /// The line, from 1; 0 where there is none.
        line: usize,
        /// What is wrong, with the nearest known key.
        text: String,
    },
    /// The parts do not go together.
    #[error("{file}: {text}")]
    Inconsistent {
        /// Which file.
        file: PathBuf,
        /// What does not hold.
        text: String,
    },
}

/// Most disks that one node registers, including those that were replaced.
pub const NODE_DISKS_MAX: usize = 512;
/// Lifetimes of certificates that can be configured, in seconds.
pub const CERTIFICATE_LIFETIMES: std::ops::RangeInclusive<u64> = 10..=400 * 24 * 3600;
/// Prefix of environment variables that are a layer of the configuration.
const ENVIRONMENT_PREFIX: &str = "PLINTH__";

impl Config {
    /// Loads the file, its `conf.d` and the environment's layer, and checks that they fit together.
    pub fn load(file: &Path, environment: &[(String, String)]) -> Result<Config, ConfigError> {
        let layers = layers(file, environment)?;
        let config = Config::of_layers(file, layers.iter()).or_else(|error| {
            // A file of `conf.d` is to blame if the configuration is sound without it.
            let mut extras =
                layers.iter().skip(1).map(|(name, _)| name).filter(|name| !name.starts_with(ENVIRONMENT_PREFIX));
            let is_to_blame =
                |extra: &&String| Config::of_layers(file, layers.iter().filter(|(name, _)| name != *extra)).is_ok();
            extras.rfind(is_to_blame).map_or(Err(error), |extra| Config::of_layers(Path::new(extra), layers.iter()))
        })?;
        Ok(config.with_absolute_paths(file.parent().unwrap_or(Path::new("."))))
    }

    /// Merges and checks layers. Errors name `file`.
    fn of_layers<'a>(
        file: &Path,
        layers: impl Iterator<Item = &'a (String, toml::Table)>,
    ) -> Result<Config, ConfigError> {
        let mut table = toml::Table::new();
        for (_, layer) in layers {
            merge(&mut table, layer.clone());
        }
        check_required(file, &table)?;
        let config: Config = table.try_into().map_err(|error: toml::de::Error| wrong_value(file, &error))?;
        config.check(file).map(|()| config)
    }

    /// Whether the node has a role.
    pub fn has_role(&self, role: RoleName) -> bool {
        self.node.roles.contains(&role)
    }

    /// Returns the address at which other nodes reach this one; nothing where only an operator can tell.
    pub fn advertised(&self) -> Option<String> {
        let address = self.transport.advertise.as_ref().unwrap_or(&self.transport.listen);
        is_dialable(address).then(|| address.clone())
    }

    /// Checks what no single key can tell.
    fn check(&self, file: &Path) -> Result<(), ConfigError> {
        let fail = |text: &str| Err(ConfigError::Inconsistent { file: file.to_path_buf(), text: text.into() });
        if self.node.roles.is_empty() {
            return fail("node.roles names no role");
        }
        if self.cluster.meta.is_empty() {
            return fail("cluster.meta names no metadata node");
        }
        if let Some(bad) = self.cluster.meta.iter().find(|peer| parse_meta_peer(peer).is_none()) {
            return fail(&format!("cluster.meta: \"{bad}\" is not <node id>@<host>:<port>"));
        }
        let mut sockets = vec![("transport", &self.transport.listen), ("observability", &self.observability.listen)];
        if self.has_role(RoleName::Gateway) {
            sockets.push(("gateway", &self.gateway.listen));
        }
        if let Some((section, address)) = sockets.iter().find(|(_, address)| !is_address(address)) {
            return fail(&format!("{section}.listen: \"{address}\" is not <host>:<port>"));
        }
        if let Some(address) = self.transport.advertise.as_ref().filter(|address| !is_dialable(address)) {
            return fail(&format!(
                "transport.advertise: \"{address}\" is not a <host>:<port> that other nodes can connect to"
            ));
        }
        if let Some((section, address)) = sockets.iter().enumerate().find_map(|(at, (section, address))| {
            let twice = sockets[..at].iter().any(|(_, other)| other == address) && !address.ends_with(":0");
            twice.then_some((section, address))
        }) {
            return fail(&format!("{section}.listen: {address} is taken by another socket of this node"));
        }
        let peers = self.cluster.meta.iter().filter_map(|peer| parse_meta_peer(peer)).map(|(_, address)| address);
        let own = sockets.iter().map(|(_, address)| address.to_string()).chain(self.transport.advertise.clone());
        let mut addresses = peers.chain(own);
        if let Err(text) = self.test.check(addresses.all(|address| is_loopback(&address))) {
            return fail(&text);
        }
        if let Err(text) = crate::logging::filter::check(&self.log.level) {
            return fail(&text);
        }
        if !CERTIFICATE_LIFETIMES.contains(&self.security.certificate_lifetime_seconds) {
            return fail("security.certificate_lifetime_seconds must be between 10 s and 400 days");
        }
        if !ScrubSection::SECONDS.contains(&self.scrub.every_seconds) {
            return fail("scrub.every_seconds must be between 1 s and 90 days");
        }
        if !(16 << 20..=64 << 30).contains(&self.meta.cache_bytes) {
            return fail("meta.cache_bytes must be between 16 MiB and 64 GiB");
        }
        if self.has_role(RoleName::Storage) && self.storage.disks.is_empty() {
            return fail("role storage needs storage.disks");
        }
        if !(16 << 20..=256 << 20).contains(&self.storage.segment_bytes)
            || !self.storage.segment_bytes.is_multiple_of(1 << 20)
        {
            return fail("storage.segment_bytes must be whole MiB between 16 MiB and 256 MiB");
        }
        self.check_gateway().or_else(fail)?;
        let checked = self.gateway.check_names().and_then(|()| self.check_keys());
        checked.and_then(|()| self.check_places()).and_then(|()| self.tracing.check()).or_else(|text| fail(&text))
    }

    fn check_gateway(&self) -> Result<(), &'static str> {
        if (1..plinth_gateway::BODY_BYTES_IN_FLIGHT_MIN).contains(&self.gateway.body_bytes_max) {
            return Err(
                "gateway.body_bytes_max must be at least 32 MiB, so that one body of any kind fits, or 0 to follow the memory",
            );
        }
        if [self.gateway.open_data_requests_per_second, self.gateway.open_data_bytes_per_second].contains(&Some(0)) {
            return Err("gateway.open_data_requests_per_second and open_data_bytes_per_second must be above 0");
        }
        if self.gateway.busy_keeps_percent > 100 {
            return Err("gateway.busy_keeps_percent must be at most 100");
        }
        if !(1..=LOCK_MS_MAX).contains(&self.gateway.lockout().lock_ms) {
            return Err("gateway.lockout_seconds must be between 1 s and 7 days");
        }
        if self.gateway.tls_certificate.is_some() != self.gateway.tls_private_key.is_some() {
            return Err("gateway.tls_certificate and gateway.tls_private_key go together");
        }
        if self.observability.tls_certificate.is_some() != self.observability.tls_private_key.is_some() {
            return Err("observability.tls_certificate and observability.tls_private_key go together");
        }
        Ok(())
    }

    /// Checks that no target stands where data may not go.
    fn check_places(&self) -> Result<(), String> {
        self.location.check()?;
        self.audit.check()?;
        if self.audit.syslog.is_some() {
            self.location.judge(self.audit.place.as_deref()).map_err(|why| format!("audit.syslog: {why}"))?;
        }
        // Released settings name a collector without a place, and must still start.
        if let Some(place) = &self.tracing.place {
            self.location.judge(Some(place)).map_err(|why| format!("tracing.place: {why}"))?;
        }
        let judge = |key: &str, name: &str, place: &Option<String>| {
            self.location.judge(place.as_deref()).map_err(|why| format!("gateway.{key}: {name}: {why}"))
        };
        for target in &self.gateway.replication_targets {
            judge("replication_targets", &target.name, &target.place)?;
        }
        self.gateway.event_targets.iter().try_for_each(|target| judge("event_targets", &target.name, &target.place))
    }

    /// Checks where keys come from, and what the security profile demands.
    fn check_keys(&self) -> Result<(), String> {
        let SecuritySection { profile, wrapping_key, release_key, .. } = &self.security;
        if release_key.as_deref().is_some_and(|line| !line.is_empty() && crate::release::read_key(line).is_none()) {
            return Err("security.release_key must be a public key as its file has it: ssh-ed25519 AAAA…".into());
        }
        self.kms.check()?;
        if self.has_role(RoleName::Meta) {
            if self.kms.provider == Provider::WrappingKey && wrapping_key.is_none() {
                return Err("role meta needs kms.provider or security.wrapping_key".into());
            }
            profile.check_kms(&self.kms)?;
        } else if wrapping_key.is_some() {
            profile.forbid("security.wrapping_key on other nodes than metadata nodes")?;
        }
        if self.gateway.unencrypted {
            profile.forbid("gateway.unencrypted")?;
        }
        if self.gateway.signature_v2 {
            profile.forbid("gateway.signature_v2: set it to false")?;
        }
        if self.transport.sealed_once {
            profile.forbid("transport.sealed_once: set it to false")?;
        }
        Ok(())
    }

    /// Makes paths that are relative to the folder `base` absolute, so that what is printed of them can be pasted anywhere.
    fn with_absolute_paths(mut self, base: &Path) -> Self {
        let base = if base.as_os_str().is_empty() { Path::new(".") } else { base };
        let base = std::path::absolute(base).unwrap_or_else(|_| base.to_path_buf());
        let fix = |path: &mut PathBuf| *path = base.join(&*path);
        fix(&mut self.node.data);
        fix(&mut self.security.certificate);
        fix(&mut self.security.private_key);
        let StorageSection { disks, hdd_disks, nvme_disks, drive_reports, .. } = &mut self.storage;
        [disks, hdd_disks, nvme_disks].into_iter().flatten().chain(drive_reports).for_each(fix);
        self.kms.start_paths_at(&base);
        self.gateway.oidc_issuers.iter_mut().filter_map(|issuer| issuer.ca_certificate.as_mut()).for_each(fix);
        let targets = self.gateway.event_targets.iter_mut();
        targets.flat_map(|target| [&mut target.secret_file, &mut target.ca_certificate]).flatten().for_each(fix);
        let targets = self.gateway.replication_targets.iter_mut();
        let files = targets.flat_map(|it| [&mut it.ca_certificate, &mut it.secret_file, &mut it.credentials_file]);
        files.flatten().for_each(fix);
        let options = [
            &mut self.security.ca_private_key,
            &mut self.security.wrapping_key,
            &mut self.security.release_checksums,
            &mut self.cluster.founding,
            &mut self.gateway.tls_certificate,
            &mut self.gateway.tls_private_key,
            &mut self.observability.tls_certificate,
            &mut self.observability.tls_private_key,
            &mut self.audit.ca_certificate,
            &mut self.audit.certificate,
            &mut self.audit.private_key,
            &mut self.tracing.ca_certificate,
            &mut self.tracing.headers_file,
        ];
        options.into_iter().flatten().for_each(fix);
        self
    }
}

/// Reads the layers of a configuration, each with the name of its file or variable; the last one wins.
pub fn layers(file: &Path, environment: &[(String, String)]) -> Result<Vec<(String, toml::Table)>, ConfigError> {
    let mut layers = vec![(file.display().to_string(), read_layer(file)?)];
    for extra in toml_files(&file.parent().unwrap_or(Path::new(".")).join("conf.d"))? {
        layers.push((extra.display().to_string(), read_layer(&extra)?));
    }
    for (name, value) in environment {
        if let Some(path) = name.strip_prefix(ENVIRONMENT_PREFIX) {
            layers.push((name.clone(), environment_layer(name, path, value)?));
        }
    }
    Ok(layers)
}

/// Returns the variables of the environment.
pub fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Reads another TOML file than a node's. An unknown key is refused with its line and the nearest known one.
pub fn read_strictly<T: serde::de::DeserializeOwned>(file: &Path) -> Result<T, ConfigError> {
    let text =
        plinth_local::files::read_text(file).map_err(|source| ConfigError::Read { file: file.into(), source })?;
    parse_strictly(file, &text)
}

/// As [`read_strictly`], for a text that has been read.
pub fn parse_strictly<T: serde::de::DeserializeOwned>(file: &Path, text: &str) -> Result<T, ConfigError> {
    toml::from_str(text).map_err(|error| {
        // Serde names the unknown key, then the known ones.
        let mut named = error.message().split('`').skip(1).step_by(2);
        let unknown = named.next().filter(|_| error.message().starts_with("unknown field"));
        let nearest = unknown.and_then(|key| Some((key, named.min_by_key(|known| distance(known, key))?)));
        let what = nearest.map(|(key, nearest)| format!("unknown key `{key}`; nearest is `{nearest}`"));
        let line = error.span().map_or(0, |span| line_of(text, span.start));
        // The line itself is not shown: somebody may have put a secret there.
        let mut what = what.unwrap_or_else(|| error.message().into());
        what.extend(plinth_local::typed_text::lookalike(text, line).map(|hint| format!("; {hint}")));
        ConfigError::Invalid { file: file.into(), line, text: what }
    })
}

/// Whether an address, `<host>:<port>`, can be reached from its own machine alone.
pub(crate) fn is_loopback(address: &str) -> bool {
    match address.parse::<std::net::SocketAddr>() {
        Ok(address) => address.ip().is_loopback(),
        Err(_) => address.rsplit_once(':').is_some_and(|(host, _)| host == "localhost"),
    }
}

/// Keys that have no default.
const REQUIRED: [(&str, &[&str]); 4] = [
    ("node", &["name", "roles", "data"]),
    ("transport", &["listen"]),
    ("security", &["certificate", "private_key"]),
    ("cluster", &["meta"]),
];

/// Refuses a configuration that lacks a key without a default, naming the key.
fn check_required(file: &Path, table: &toml::Table) -> Result<(), ConfigError> {
    let has = |section: &str, key: &str| {
        table.get(section).and_then(toml::Value::as_table).is_some_and(|section| section.contains_key(key))
    };
    let mut keys = REQUIRED.iter().flat_map(|(section, keys)| keys.iter().map(move |key| (section, key)));
    match keys.find(|(section, key)| !has(section, key)) {
        None => Ok(()),
        Some((section, key)) => Err(ConfigError::Inconsistent {
            file: file.to_path_buf(),
            text: format!("{section}.{key} is missing; plinth config default shows every key"),
        }),
    }
}

/// Says what is wrong with a value, with its line where it stands in the main file.
fn wrong_value(file: &Path, error: &toml::de::Error) -> ConfigError {
    let text = plinth_local::files::read_text(file).unwrap_or_default();
    match toml::from_str::<Config>(&text) {
        Err(found) if found.message() == error.message() => ConfigError::Invalid {
            file: file.to_path_buf(),
            line: found.span().map_or(0, |span| line_of(&text, span.start)),
            text: error.message().to_string(),
        },
        _ => ConfigError::Inconsistent { file: file.to_path_buf(), text: error.message().to_string() },
    }
}

/// Whether a text is `<host>:<port>`.
pub fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let bracketed = host.starts_with('[') && host.ends_with(']');
    !host.is_empty() && (bracketed || !host.contains([':', ' '])) && port.parse::<u16>().is_ok()
}

/// Whether others can dial an address: no wildcard, no port that is chosen later.
fn is_dialable(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':').filter(|_| is_address(text)) else { return false };
    let ip = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    port.parse::<u16>().is_ok_and(|port| port > 0) && !ip.is_ok_and(|ip| ip.is_unspecified())
}

/// Reads `<node id>@<host>:<port>`.
pub fn parse_meta_peer(text: &str) -> Option<(u64, String)> {
    let (node, address) = text.split_once('@')?;
    let (_, port) = address.rsplit_once(':')?;
    port.parse::<u16>().ok()?;
    Some((node.parse().ok()?, address.to_string()))
}

/// Every key, with the value that holds when nobody sets it, as a file to start from.
pub fn default_text() -> String {
    let config = Config {
        node: NodeSection { name: "s1".into(), roles: vec![RoleName::Storage], data: "data".into(), incarnation: 1 },
        transport: TransportSection {
            listen: "127.0.0.1:7000".into(),
            advertise: Some("127.0.0.1:7000".into()),
            sealed_once: false,
        },
        security: SecuritySection {
            ca_private_key: Some("ca.key".into()),
            wrapping_key: Some("wrapping.key".into()),
            ..SecuritySection::of_new_node()
        },
        cluster: ClusterSection { meta: vec!["1@127.0.0.1:7001".into()], founding: Some("founding".into()) },
        location: LocationSection::example(),
        meta: MetaSection::default(),
        kms: KmsSection::example(),
        storage: StorageSection::example(),
        gateway: GatewaySection {
            tls_certificate: Some("s3.crt".into()),
            tls_private_key: Some("s3.key".into()),
            website_domains: vec!["web.example.net".into()],
            trusted_proxies: vec!["192.0.2.7".into()],
            open_data_requests_per_second: Some(plinth_gateway::OPEN_DATA_REQUESTS_PER_S),
            open_data_bytes_per_second: Some(plinth_gateway::OPEN_DATA_BYTES_PER_S),
            event_targets: vec![TargetSection::example()],
            replication_targets: vec![ReplicationTargetSection::example()],
            oidc_issuers: vec![IssuerSection {
                url: "https://id.example.com".into(),
                algorithms: vec!["RS256".into()],
                ca_certificate: Some("issuer-ca.crt".into()),
            }],
            ..GatewaySection::default()
        },
        observability: ObservabilitySection::new(ObservabilitySection::default().listen, Some(["s3.crt", "s3.key"])),
        log: LogSection::default(),
        audit: AuditSection::example(),
        tracing: TracingSection::example(),
        s3: Default::default(),
        scrub: Default::default(),
        test: TestSection::default(),
    };
    let text = toml::to_string_pretty(&config).expect("the configuration's types all have a TOML form");
    // Left out of the files that `plinth init` writes.
    let text = text.replacen(
        "[security]\n",
        "[security]\nself_encrypting_drives = false\nrelease_key = \"\"\nrelease_checksums = \"/etc/plinth/SHA256SUMS\"\n",
        1,
    );
    let text = text.replacen("[gateway]\n", "[gateway]\ncache_bytes = 0\n", 1);
    let s3 = toml::to_string_pretty(&config.s3).expect("the section has a TOML form");
    let test = "clock_offset_ms = 0\nclock_file = \"\"\nlifecycle_day_seconds = 0\nkey_day_seconds = 0\n\
                garbage_day_seconds = 0\nshort_log = false\nprocessors = 0\nmemory_bytes = 0\ninject = \"\"";
    format!("{text}\n[s3]\n{s3}\n[test]\n{test}\n")
}

fn toml_files(folder: &Path) -> Result<Vec<PathBuf>, ConfigError> {
    let entries = match plinth_local::files::list(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(source) => return Err(ConfigError::Read { file: folder.to_path_buf(), source }),
    };
    Ok(entries.into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "toml")).collect())
}

/// Reads one file and checks each of its keys against the known ones.
fn read_layer(file: &Path) -> Result<toml::Table, ConfigError> {
    let text = plinth_local::files::read_text(file)
        .map_err(|source| ConfigError::Read { file: file.to_path_buf(), source })?;
    let table: toml::Table = parse_strictly(file, &text)?;
    let known: toml::Table = toml::from_str(&default_text()).expect("the default text is TOML");
    check_keys(file, &text, &table, &known, "")?;
    Ok(table)
}

/// Refuses the first key that is not known, naming its line and the nearest known one.
fn check_keys(
    file: &Path,
    text: &str,
    table: &toml::Table,
    known: &toml::Table,
    prefix: &str,
) -> Result<(), ConfigError> {
    for (key, value) in table {
        match (known.get(key), value) {
            (Some(toml::Value::Table(inner)), toml::Value::Table(given)) => {
                check_keys(file, text, given, inner, &format!("{prefix}{key}."))?;
            }
            (Some(toml::Value::Integer(_)), toml::Value::String(given)) if let Some(unit) = Unit::of_setting(key) => {
                unit.read(given).map_err(|why| invalid(file, text, prefix, key, format!("{prefix}{key}: {why}")))?;
            }
            (Some(expected), given) => {
                let same = std::mem::discriminant(expected) == std::mem::discriminant(given);
                if !same {
                    let wants = format!("{prefix}{key} wants {}, not {}", a(expected.type_str()), a(given.type_str()));
                    return Err(invalid(file, text, prefix, key, wants));
                }
            }
            (None, _) => {
                let nearest = known.keys().min_by_key(|candidate| distance(candidate, key));
                let hint = nearest.map(|name| format!("; nearest is `{prefix}{name}`")).unwrap_or_default();
                return Err(invalid(file, text, prefix, key, format!("unknown key `{prefix}{key}`{hint}")));
            }
        }
    }
    Ok(())
}

/// A word with its article.
fn a(word: &str) -> String {
    format!("{} {word}", if word.starts_with(['a', 'e', 'i', 'o', 'u']) { "an" } else { "a" })
}

fn invalid(file: &Path, text: &str, prefix: &str, key: &str, what: String) -> ConfigError {
    ConfigError::Invalid { file: file.to_path_buf(), line: find_key(text, prefix, key), text: what }
}

/// Finds the line on which a key stands in its section; 0 where it can't be told.
fn find_key(text: &str, prefix: &str, key: &str) -> usize {
    let section = prefix.trim_end_matches('.');
    let mut current = String::new();
    for (number, line) in text.lines().enumerate() {
        let line = line.trim();
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.split(']').next()) {
            current = name.trim_matches('[').trim().to_string();
            if section.is_empty() && current == key {
                return number + 1;
            }
        } else if current == section && line.split(['=', '.']).next().is_some_and(|name| name.trim() == key) {
            return number + 1;
        }
    }
    0
}

fn line_of(text: &str, offset: usize) -> usize {
    text[..offset.min(text.len())].matches('\n').count() + 1
}

/// `SECTION__KEY` from the environment as a table of one key; the value is TOML where it parses, else a string.
fn environment_layer(name: &str, path: &str, value: &str) -> Result<toml::Table, ConfigError> {
    let keys: Vec<String> = path.split("__").map(str::to_lowercase).collect();
    let parsed = toml::from_str::<toml::Table>(&format!("v = {value}")).ok().and_then(|mut table| table.remove("v"));
    let mut layer = parsed.unwrap_or_else(|| toml::Value::String(value.to_string()));
    for key in keys.iter().rev() {
        layer = toml::Value::Table(toml::Table::from_iter([(key.clone(), layer)]));
    }
    let toml::Value::Table(table) = layer else { unreachable!("at least one key was wrapped around the value") };
    let known: toml::Table = toml::from_str(&default_text()).expect("the default text is TOML");
    check_keys(Path::new(&format!("environment variable {name}")), "", &table, &known, "")?;
    Ok(table)
}

fn merge(base: &mut toml::Table, layer: toml::Table) {
    for (key, value) in layer {
        match (base.get_mut(&key), value) {
            (Some(toml::Value::Table(inner)), toml::Value::Table(over)) => merge(inner, over),
            (_, value) => {
                base.insert(key, value);
            }
        }
    }
}

/// Edit distance between two short words (Levenshtein).
fn distance(left: &str, right: &str) -> usize {
    let right: Vec<char> = right.chars().collect();
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (i, a) in left.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, &b) in right.iter().enumerate() {
            let substituted = diagonal + usize::from(a != b);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[right.len()]
}

#[cfg(test)]
mod tests;
