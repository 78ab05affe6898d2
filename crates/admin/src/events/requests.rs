//! The argument types of the operators' commands for bucket notifications.
//!
//! The comment of a field is the help of its option.

use clap::Args;
use plinth_local::quantities::duration;
use std::time::Duration;

/// The request of `plinth event list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListBacklogs;

/// The request of `plinth event test`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct TestTarget {
    /// The target's name in the gateways' configuration.
    pub target: String,
}

/// The request of `plinth event replay`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ReplayEvents {
    /// Whose events.
    #[command(flatten)]
    pub queues: Queues,
    /// The age of the oldest event to send, such as 30m or 2h, or its time.
    #[arg(long, value_name = "TIME", value_parser = age)]
    pub since: Duration,
}

/// The request of `plinth event drop`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DropEvents {
    /// Whose events.
    #[command(flatten)]
    pub queues: Queues,
    /// Say how many events would be dropped, and do nothing.
    #[arg(long)]
    pub dry_run: bool,
}

/// The queues of a target.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Queues {
    /// The target's name.
    pub target: String,
    /// Only the events of this account's buckets.
    #[arg(long, value_name = "NAME")]
    pub account: Option<String>,
}

fn age(text: &str) -> Result<Duration, String> {
    use crate::bucket::requests::milliseconds;
    duration(text).or_else(|_| {
        let age_ms = milliseconds("0s ago")?.checked_sub(milliseconds(text)?);
        age_ms.map(Duration::from_millis).ok_or_else(|| "that time has not come yet".into())
    })
}
