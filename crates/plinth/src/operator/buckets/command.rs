//! The command line of `plinth bucket snapshot`, `clone` and `recover`.

use crate::operator::reason;
use clap::{Args, Subcommand};
use plinth_local::quantities::moment;
use plinth_node::clock::wall_clock_ms;

/// Snapshot commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum SnapshotCommand {
    /// Makes a read-only bucket that shows a bucket with versioning as it is now. Nothing is copied.
    ///
    /// Example: plinth bucket snapshot create sales sales-2026-03
    Create {
        /// The bucket.
        bucket: String,
        /// The snapshot's name. S3 clients read it as a bucket of this name.
        name: String,
    },
    /// Lists snapshots with their times and clones.
    ///
    /// Example: plinth bucket snapshot list sales
    List {
        /// Only those of this bucket.
        bucket: Option<String>,
    },
    /// Deletes a snapshot that has no clones. The versions that it shows stay in their bucket.
    ///
    /// Example: plinth bucket snapshot delete sales-2026-03
    Delete {
        /// The snapshot.
        name: String,
    },
}

/// A new clone.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CloneArgs {
    /// The snapshot whose objects it begins with.
    pub snapshot: String,
    /// The name of the new bucket.
    pub name: String,
    /// Follow the job until the clone can be used.
    #[arg(long)]
    pub wait: bool,
    /// Why: `job list` shows it.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

/// A recovery.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RecoverArgs {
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
    /// Why: `job list` shows it.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

fn milliseconds(text: &str) -> Result<u64, String> {
    moment(text, wall_clock_ms())
}
