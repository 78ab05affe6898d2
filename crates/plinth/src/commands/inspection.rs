//! The commands for a running cluster's traffic, log lines and machines.

use super::cluster::PlacementCommand;
use super::invocation::commands;
use super::local::{CollectOffline, Doctor};
use crate::diag::BundleArgs;
use plinth_admin::inspection::requests::{ListSlowRequests, ShowEvents, ShowRequest, ShowTop};

commands! {
    /// Commands that change nothing.
    pub enum InspectCommand {
        /// Checks machines and settings for what harms a cluster, and names a fix for each finding. Exits 8 if it finds a problem.
        ///
        /// Example: plinth doctor
        Doctor(Doctor),
        /// Collects what is needed to find a fault into one file.
        #[command(subcommand)]
        Diag(DiagCommand),
        /// Shows the cluster's present load, and refreshes it.
        ///
        /// Example: plinth top --by bucket --once
        Top(ShowTop),
        /// S3 requests that took a second or more.
        #[command(subcommand)]
        Slow(SlowCommand),
        /// One S3 request.
        #[command(subcommand)]
        Request(RequestCommand),
        /// Shows the latest lines of all nodes' logs, without those of requests. For notifications of buckets, see `event`.
        ///
        /// Example: plinth events --changes --follow
        Events(ShowEvents),
        /// Where fragments are.
        #[command(subcommand)]
        Placement(PlacementCommand),
    }

    /// Diagnostic files. They hold no keys and no data of objects.
    pub enum DiagCommand {
        /// Collects the cluster's state, and each node's settings, metrics and latest log lines.
        ///
        /// Example: plinth diag bundle --out diag.tar.gz
        Bundle(BundleArgs),
        /// Collects diagnostics from the folders of a stopped node. Reads all that its disks hold.
        ///
        /// Example: plinth diag offline --config /var/lib/plinth/s1/plinth.toml --out s1.tar.gz
        Offline(CollectOffline),
    }

    /// Commands for slow requests.
    pub enum SlowCommand {
        /// Lists the latest slow S3 requests, each with the time of its stages.
        List(ListSlowRequests),
    }

    /// Commands for one request.
    pub enum RequestCommand {
        /// Shows what the nodes have logged of a request, with its spans if it was traced.
        ///
        /// A gateway keeps about its last 16,000 requests in memory, and its last 2,000 slow ones.
        Show(ShowRequest),
    }
}
