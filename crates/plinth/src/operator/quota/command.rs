//! The command line of `plinth quota`.

use clap::{Args, Subcommand};
use plinth_local::quantities;

/// Lowest bandwidth that can be set. Below it, clients would give up on their bodies.
const BYTES_PER_S_MIN: u64 = 1 << 20;

/// Quota commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum QuotaCommand {
    /// Sets limits of an account or a bucket, and waits until the quotas are in force. `none` removes a limit.
    ///
    /// Example: plinth quota set --account sales --bytes 20TiB --requests-per-second 2000
    Set {
        /// Whose limits.
        #[command(flatten)]
        target: Target,
        /// What changes.
        #[command(flatten)]
        limits: Limits,
    },
    /// Shows the limits and the usage of an account or a bucket, and by how much its quota can be exceeded.
    ///
    /// Example: plinth quota show --bucket logs
    Show(Target),
    /// Lists the accounts and buckets that have limits, with their usage.
    ///
    /// Example: plinth quota list
    List,
    /// Removes the limits of an account or a bucket. The buckets of an account keep their own.
    ///
    /// Example: plinth quota clear --account sales
    Clear(Target),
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
    #[arg(long, value_name = "COUNT", value_parser = |text: &str| at_least(count(text)?, 1), conflicts_with = "bucket")]
    pub requests_per_second: Option<Limit>,
    /// Bytes that an account uploads, downloads and copies at each gateway; at least 1MiB.
    #[arg(long, value_name = "SIZE", value_parser = bandwidth, conflicts_with = "bucket")]
    pub bytes_per_second: Option<Limit>,
}

/// A limit, or none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit(pub Option<u64>);

fn count(text: &str) -> Result<Limit, String> {
    (text != "none").then(|| text.parse()).transpose().map(Limit).map_err(|_| "wanted none, or a number".into())
}

/// Reads a number of bytes, or `none`.
pub fn size(text: &str) -> Result<Limit, String> {
    limit(text, quantities::size)
}

fn bandwidth(text: &str) -> Result<Limit, String> {
    at_least(limit(text, quantities::rate)?, BYTES_PER_S_MIN)
}

fn limit(text: &str, read: fn(&str) -> Result<u64, String>) -> Result<Limit, String> {
    (text != "none").then(|| read(text)).transpose().map(Limit).map_err(|why| format!("{why}; none is no limit"))
}

fn at_least(limit: Limit, min: u64) -> Result<Limit, String> {
    if limit.0.is_none_or(|value| value >= min) { Ok(limit) } else { Err(format!("wanted none, or at least {min}")) }
}
