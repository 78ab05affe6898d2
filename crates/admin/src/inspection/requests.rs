//! The argument types of the operators' commands for a running cluster's traffic, log lines and machines.
//!
//! The comment of a field is the help of its option.

use clap::Args;
use clap::ValueEnum;
use plinth_local::quantities::duration;
use std::time::Duration;

/// What `top` has a row for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Grouping {
    /// S3 operations.
    Api,
    /// Buckets.
    Bucket,
    /// The accounts that send the requests.
    Account,
    /// Gateways.
    Node,
    /// Disks, with what they read and write.
    Disk,
}

/// The request of `plinth top`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowTop {
    /// What the rows of the table show.
    #[arg(long, value_enum, default_value_t = Grouping::Api)]
    pub by: Grouping,
    /// Prints one table and ends.
    #[arg(long)]
    pub once: bool,
    /// The time that a table covers.
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = window)]
    pub every: Duration,
    /// Most rows.
    #[arg(long, default_value_t = 20)]
    pub limit: usize,
}

fn window(text: &str) -> Result<Duration, String> {
    Some(duration(text)?)
        .filter(|time| (1..=3_600).contains(&time.as_secs()))
        .ok_or_else(|| "expected a time from 1s to 1h".into())
}

/// The request of `plinth slow list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListSlowRequests {
    /// Most requests.
    #[arg(long, default_value_t = 50)]
    pub limit: u32,
}

/// The request of `plinth request show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowRequest {
    /// The x-amz-request-id header of the request's response.
    #[arg(value_parser = request_id)]
    pub id: String,
}

fn request_id(text: &str) -> Result<String, &'static str> {
    let is_id = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then(|| text.to_uppercase()).ok_or("a request id has 16 hexadecimal digits")
}

/// The request of `plinth events`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowEvents {
    /// Keeps printing new lines until Ctrl-C.
    #[arg(long)]
    pub follow: bool,
    /// Only operators' commands, starts and stops, states of nodes, and changes of the verdict.
    #[arg(long)]
    pub changes: bool,
    /// The maximum number of past lines to show.
    #[arg(long, default_value_t = 50)]
    pub limit: u32,
}

/// The request of `plinth doctor` for all nodes of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckMachines;

/// The console's request for what the nodes have served since they started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadTotals;

/// The console's request for the drives of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListDrives {
    /// The node's name.
    pub name: String,
}
