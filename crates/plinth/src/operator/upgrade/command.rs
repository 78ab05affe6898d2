//! The command lines of an upgrade.

use crate::operator::reason;
use clap::{Args, Subcommand};
use plinth_local::quantities::duration;
use std::time::Duration;

/// The steps of an upgrade. Install the new package on all machines first: that restarts nothing.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum UpgradeCommand {
    /// Checks that the cluster is healthy and that every node has the new program installed. Exits 8 if not.
    ///
    /// Example: plinth upgrade check 0.2.0
    Check(Conditions),
    /// Restarts the nodes with the program that is installed, one failure domain at a time. Goes on with an earlier upgrade.
    ///
    /// It runs until the last node is back. Before each step it waits until the cluster is healthy and has nothing to repair.
    ///
    /// Example: plinth upgrade start --reason "release 0.2"
    Start(StartArgs),
    /// Shows what each node runs and has installed, and how far the upgrade is.
    Status,
    /// Has the upgrade stop after its present step. `upgrade start` goes on.
    Pause {
        /// Why; `upgrade status` tells it.
        #[arg(long, default_value = "", value_parser = reason::any)]
        reason: String,
    },
    /// Raises the feature level. Until then the older program can be started again; afterwards it is refused.
    ///
    /// Without --confirm it only checks.
    ///
    /// Example: plinth upgrade finalize --confirm warehouse
    Finalize {
        /// The cluster's name.
        #[arg(long, value_name = "CLUSTER_NAME")]
        confirm: Option<String>,
    },
}

/// What an upgrade demands of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Conditions {
    /// The version that must be installed.
    pub version: Option<String>,
    /// A code of `plinth status` that does not hold the upgrade up.
    #[arg(long, value_name = "CODE")]
    pub accept: Vec<String>,
    /// Also restarts a node without which reads, writes or service stop, such as the only gateway.
    #[arg(long)]
    pub allow_outage: bool,
}

/// Options of `upgrade start`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct StartArgs {
    #[command(flatten)]
    pub conditions: Conditions,
    /// Pause after each step, in which load balancers find a gateway again.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub settle: Duration,
    /// How long it waits for a node to be back, or for the cluster to be healthy, before it gives up.
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration)]
    pub patience: Duration,
    /// Why; it is kept with the job.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}
