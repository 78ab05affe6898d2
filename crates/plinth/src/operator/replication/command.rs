//! The command line of `plinth replication`.

use clap::Subcommand;
use plinth_local::quantities::duration;
use std::time::Duration;

/// Commands for the replication of buckets.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum ReplicationCommand {
    /// Lists the lag and the backlog of each bucket and destination.
    ///
    /// Example: plinth replication list
    List,
    /// Shows whether a bucket takes writes, its backlogs, and the first versions that are deferred or have failed.
    ///
    /// Example: plinth replication show orders
    Show {
        /// The bucket's name.
        bucket: String,
    },
    /// Names the principals from which a bucket here takes replicas, in place of those named before.
    ///
    /// Example: plinth replication accept orders --from arn:aws:iam::123456789012:user/hanoi
    Accept {
        /// The bucket's name here.
        bucket: String,
        /// The ARN of a user, a role or an account's root; `root` is that of the bucket's account. May be repeated.
        #[arg(long, value_name = "ARN", required_unless_present = "nobody")]
        from: Vec<String>,
        /// Take no replicas.
        #[arg(long, conflicts_with = "from")]
        nobody: bool,
    },
    /// Sends the versions again that have failed, also those from before a failover.
    ///
    /// Example: plinth replication retry orders
    Retry {
        /// The bucket's name.
        bucket: String,
        /// Accept instead that they are not replicated. Lifecycle rules may then delete them.
        #[arg(long)]
        give_up: bool,
    },
    /// Has a job queue all versions that the rules select, also replicas and those that were sent before.
    ///
    /// Example: plinth replication resync orders
    Resync {
        /// The bucket's name.
        bucket: String,
    },
    /// Makes the bucket here the one that takes writes, and refuses what its old primary still sends.
    ///
    /// Example: plinth replication failover orders
    Failover {
        /// The bucket's name here.
        bucket: String,
    },
    /// Stops writes here, waits until nothing is left to send, and hands the writes to another location.
    ///
    /// Example: plinth replication failback orders --to hanoi
    Failback {
        /// The bucket's name here.
        bucket: String,
        /// The target that gets the writes.
        #[arg(long, value_name = "TARGET")]
        to: String,
        /// The location.name of that cluster [default: the target's name].
        #[arg(long, value_name = "NAME")]
        location: Option<String>,
        /// How long to wait for the backlog, such as 30s or 10m. After that the bucket takes writes again.
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "2m")]
        wait: Duration,
        /// Take writes here again afterwards, for replication in both directions.
        #[arg(long)]
        both: bool,
    },
}
