//! The command lines that inspect a running cluster, such as `plinth top`, `events`, `slow` and `diag`.

use clap::{Args, Subcommand, ValueEnum};
use plinth_local::quantities::duration;
use std::path::PathBuf;
use std::time::Duration;

/// Commands that change nothing.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum InspectCommand {
    /// Checks machines and settings for what harms a cluster, and names a fix for each finding. Exits 8 if it finds a problem.
    ///
    /// Example: plinth doctor
    Doctor {
        /// Checks only this machine, for the node of this configuration, which need not run. As root it reads SMART too.
        #[arg(long)]
        config: Option<PathBuf>,
    },
    /// Collects what is needed to find a fault into one file.
    #[command(subcommand)]
    Diag(DiagCommand),
    /// Shows what the cluster is busy with, again and again.
    ///
    /// Example: plinth top --by bucket --once
    Top(TopArgs),
    /// S3 requests that took a second or more.
    #[command(subcommand)]
    Slow(SlowCommand),
    /// One S3 request.
    #[command(subcommand)]
    Request(RequestCommand),
    /// Shows the latest lines of all nodes' logs, without those of requests. For notifications of buckets, see `event`.
    ///
    /// Example: plinth events --changes --follow
    Events(EventsArgs),
    /// Where fragments are.
    #[command(subcommand)]
    Placement(PlacementCommand),
}

/// Diagnostic files. They hold no keys and no data of objects.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum DiagCommand {
    /// Collects the cluster's state, and each node's settings, metrics and latest log lines.
    ///
    /// Example: plinth diag bundle --to diag.tar.gz
    Bundle(BundleArgs),
    /// Collects what the folders of a node tell that does not run. Reads all that its disks hold.
    ///
    /// Example: plinth diag offline --config /var/lib/plinth/s1/plinth.toml --to s1.tar.gz
    Offline {
        /// The node's configuration file.
        #[arg(long)]
        config: PathBuf,
        #[command(flatten)]
        bundle: BundleArgs,
    },
}

/// Where a diagnostic file goes.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct BundleArgs {
    /// The file to write, a tar archive in gzip. It must not exist.
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
    /// Keeps what is left out by default: names of buckets, objects and accounts, access key ids, addresses of clients.
    #[arg(long)]
    pub no_redact: bool,
}

/// What `top` has a row for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Grouping {
    /// S3 operations.
    Api,
    /// Buckets.
    Bucket,
    /// Gateways.
    Node,
    /// Disks, with what they read and write.
    Disk,
}

/// Options of `top`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct TopArgs {
    /// What has a row.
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
        .ok_or_else(|| "wanted a time from 1s to 1h".into())
}

/// Commands for slow requests.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum SlowCommand {
    /// Lists the latest ones, each with the time of its stages.
    List {
        /// Most requests.
        #[arg(long, default_value_t = 50)]
        limit: u32,
    },
}

/// Commands for one request.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum RequestCommand {
    /// Shows what the nodes have logged of a request, with its spans if it was traced.
    ///
    /// A gateway keeps about its last 16,000 requests in memory, and its last 2,000 slow ones.
    Show {
        /// The header x-amz-request-id of its answer.
        #[arg(value_parser = request_id)]
        id: String,
    },
}

fn request_id(text: &str) -> Result<String, &'static str> {
    let is_id = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then(|| text.to_uppercase()).ok_or("a request id has 16 hexadecimal digits")
}

/// Options of `events`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct EventsArgs {
    /// Goes on to print new lines until Ctrl-C.
    #[arg(long)]
    pub follow: bool,
    /// Only operators' commands, starts and stops, states of nodes, and changes of the verdict.
    #[arg(long)]
    pub changes: bool,
    /// Most lines from before now.
    #[arg(long, default_value_t = 50)]
    pub limit: u32,
}

/// Placement commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum PlacementCommand {
    /// Shows the disk of each fragment of an object, or of each slot of a placement group, and what may still fail.
    ///
    /// Example: plinth placement show sales/2026/q1.parquet
    Show {
        /// BUCKET/KEY, for all its versions and uploads; or the number of a placement group.
        target: String,
        /// Most stripes.
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,
    },
}
