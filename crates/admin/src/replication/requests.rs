//! The argument types of the operators' commands for bucket replication.
//!
//! The comment of a field is the help of its option.

use clap::Args;
use plinth_local::quantities::duration;
use std::time::Duration;

/// The request of `plinth replication list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListReplication;

/// The request of `plinth replication show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowReplication {
    /// The bucket's name.
    pub bucket: String,
}

/// The request of `plinth replication accept`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AcceptSenders {
    /// The bucket's name here.
    pub bucket: String,
    /// The ARN of a user, a role or an account's root; `root` is that of the bucket's account. May be repeated.
    #[arg(long, value_name = "ARN", required_unless_present = "nobody")]
    pub from: Vec<String>,
    /// Take no replicas.
    #[arg(long, conflicts_with = "from")]
    pub nobody: bool,
}

/// The request of `plinth replication retry`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RetryReplication {
    /// The bucket's name.
    pub bucket: String,
    /// Accept instead that they are not replicated. Lifecycle rules may then delete them, and their tables break there.
    #[arg(long)]
    pub give_up: bool,
}

/// The request of `plinth replication resync`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ResyncBucket {
    /// The bucket's name.
    pub bucket: String,
}

/// The request of `plinth replication failover`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct FailOver {
    /// The bucket's name here.
    pub bucket: String,
}

/// The request of `plinth replication failback`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct FailBack {
    /// The bucket's name here.
    pub bucket: String,
    /// The target that gets the writes.
    #[arg(long, value_name = "TARGET")]
    pub to: String,
    /// The location.name of that cluster [default: the target's name].
    #[arg(long, value_name = "NAME")]
    pub location: Option<String>,
    /// How long to wait for the backlog, such as 30s or 10m. After that the bucket takes writes again.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "2m")]
    pub wait: Duration,
    /// Take writes here again afterwards, for replication in both directions.
    #[arg(long)]
    pub both: bool,
}
