//! The argument types of the operators' commands for buckets, their snapshots and their quotas.
//!
//! The comment of a field is the help of its option.

#![allow(missing_docs, reason = "a comment on a flattened field would change the help")]

use crate::reason;
use clap::Args;
use plinth_local::quantities;
use plinth_local::quantities::moment;

/// The request of `plinth bucket list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListBuckets;

/// The request of `plinth bucket snapshot create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CreateSnapshot {
    /// The bucket.
    pub bucket: String,
    /// The snapshot's name. S3 clients read it as a bucket of this name.
    pub name: String,
}

/// The request of `plinth bucket snapshot list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListSnapshots {
    /// Only those of this bucket.
    pub bucket: Option<String>,
}

/// The request of `plinth bucket snapshot delete`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DeleteSnapshot {
    /// The snapshot.
    pub name: String,
}

/// The request of `plinth bucket rediscover`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RediscoverBuckets;

/// A new clone.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CloneSnapshot {
    /// The snapshot whose objects the clone starts with.
    pub snapshot: String,
    /// The name of the new bucket.
    pub name: String,
    /// Follow the job until the clone can be used.
    #[arg(long)]
    pub wait: bool,
    /// The reason, which `job list` shows.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

/// A recovery.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RecoverBucket {
    /// The bucket. It must have versioning enabled.
    pub bucket: String,
    /// The time to go back to, such as 2026-03-01T12:00:00Z or "5m ago".
    #[arg(long, value_name = "TIME", value_parser = milliseconds, required_unless_present = "snapshot")]
    pub at: Option<u64>,
    /// Go back to the time of this snapshot of the bucket.
    #[arg(long, value_name = "NAME", conflicts_with = "at")]
    pub snapshot: Option<String>,
    /// Only keys that begin with this.
    #[arg(long, default_value = "")]
    pub prefix: String,
    /// Count what would change, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Follow the job until it ends.
    #[arg(long)]
    pub wait: bool,
    /// The reason, which `job list` shows.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
    /// The caller has checked that the Iceberg tables will be whole.
    #[arg(skip)]
    pub are_tables_checked: bool,
}

/// Reads a time that a person has typed, in milliseconds since 1970.
pub fn milliseconds(text: &str) -> Result<u64, String> {
    #[allow(clippy::disallowed_methods, reason = "a time such as `5m ago` goes by the clock of the one who types it")]
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    moment(text, now.as_millis() as u64)
}

/// Lowest bandwidth that can be set. Below it, clients would give up on their bodies.
const BYTES_PER_S_MIN: u64 = 1 << 20;

/// The request of `plinth quota set`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SetQuota {
    /// Whose limits.
    #[command(flatten)]
    pub target: Target,
    /// What changes.
    #[command(flatten)]
    pub limits: Limits,
}

/// The request of `plinth quota show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowQuota {
    #[command(flatten)]
    pub target: Target,
}

/// The request of `plinth quota list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListQuotas;

/// The request of `plinth quota clear`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ClearQuota {
    #[command(flatten)]
    pub target: Target,
}

/// An account or a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[group(required = true, id = "whose")]
pub struct Target {
    /// The account. Together with --bucket, that bucket need not exist.
    #[arg(long, value_name = "NAME")]
    pub account: Option<String>,
    /// The bucket.
    #[arg(long, value_name = "NAME")]
    pub bucket: Option<String>,
}

/// Limits that change.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[group(required = true)]
pub struct Limits {
    /// Bytes of objects and of the parts of open uploads, such as 500GiB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub bytes: Option<Limit>,
    /// Number of objects.
    #[arg(long, value_name = "COUNT", value_parser = count)]
    pub objects: Option<Limit>,
    /// Number of an account's buckets.
    #[arg(long, value_name = "COUNT", value_parser = count, conflicts_with = "bucket")]
    pub buckets: Option<Limit>,
    /// Requests of an account at each gateway.
    #[arg(long, value_name = "COUNT", value_parser = request_rate, conflicts_with = "bucket")]
    pub requests_per_second: Option<Limit>,
    /// Bytes that an account uploads, downloads and copies at each gateway; at least 1MiB.
    #[arg(long, value_name = "SIZE", value_parser = bandwidth, conflicts_with = "bucket")]
    pub bytes_per_second: Option<Limit>,
}

/// A limit, or none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit(pub Option<u64>);

/// Reads a number, or `none`.
pub fn count(text: &str) -> Result<Limit, String> {
    (text != "none").then(|| text.parse()).transpose().map(Limit).map_err(|_| "expected none, or a number".into())
}

/// Reads a number of bytes, or `none`.
pub fn size(text: &str) -> Result<Limit, String> {
    limit(text, quantities::size)
}

/// Reads a number of requests a second, or `none`.
pub fn request_rate(text: &str) -> Result<Limit, String> {
    at_least(count(text)?, 1)
}

/// Reads a number of bytes a second, or `none`.
pub fn bandwidth(text: &str) -> Result<Limit, String> {
    at_least(limit(text, quantities::rate)?, BYTES_PER_S_MIN)
}

fn limit(text: &str, read: fn(&str) -> Result<u64, String>) -> Result<Limit, String> {
    (text != "none").then(|| read(text)).transpose().map(Limit).map_err(|why| format!("{why}; use none for no limit"))
}

fn at_least(limit: Limit, min: u64) -> Result<Limit, String> {
    if limit.0.is_none_or(|value| value >= min) { Ok(limit) } else { Err(format!("expected none, or at least {min}")) }
}

/// The request of `plinth bucket create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CreateBucket {
    /// The bucket's name.
    pub bucket: String,
    /// The account that owns it.
    #[arg(long, default_value = "root")]
    pub account: String,
    /// Keeps the earlier versions of its objects. An enforced profile always does.
    #[arg(long)]
    pub versioning: bool,
    /// Lets clients lock versions against deletion. It includes --versioning, and can't be undone.
    #[arg(long)]
    pub object_lock: bool,
}

/// The request of `plinth bucket show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowBucket {
    /// The bucket's name.
    pub bucket: String,
}

/// The request of `plinth bucket delete`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DeleteBucket {
    /// The bucket's name.
    pub bucket: String,
}
