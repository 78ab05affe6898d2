//! The command line of `plinth event`.

use clap::{Args, Subcommand};
use plinth_local::quantities::duration;
use std::time::Duration;

/// Commands for bucket notifications.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum EventCommand {
    /// Lists the backlog of each target and account, and why it is not delivered.
    ///
    /// Example: plinth event list
    List,
    /// Has a gateway send a test event to a target, and waits for the confirmation. Exits 8 without it.
    ///
    /// Example: plinth event test search-index
    Test {
        /// The target's name in the gateways' configuration.
        target: String,
    },
    /// Sends delivered or dropped events again, in their order. They are kept for up to 24 hours.
    ///
    /// Example: plinth event replay search-index --since 2h
    Replay {
        /// Whose events.
        #[command(flatten)]
        queues: Queues,
        /// The age of the oldest event to send, such as 30m or 2h.
        #[arg(long, value_name = "TIME", value_parser = duration)]
        since: Duration,
    },
    /// Gives up the events that wait for a target, so that its buckets accept changes again.
    ///
    /// Example: plinth event drop search-index --account sales
    Drop {
        /// Whose events.
        #[command(flatten)]
        queues: Queues,
        /// Say how many events would be dropped, and do nothing.
        #[arg(long)]
        dry_run: bool,
    },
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
