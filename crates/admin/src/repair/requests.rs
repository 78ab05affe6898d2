//! The argument types of the operators' commands for the repair queue and the census.
//!
//! The comment of a field is the help of its option.

use crate::reason;
use clap::Args;

/// The request of `plinth repair queue`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowRepairQueue {
    /// Only objects that tolerate fewer further losses than this; 0 lists the lost ones.
    #[arg(long, value_name = "LOSSES")]
    pub below: Option<u8>,
    /// The maximum number of objects to list.
    #[arg(long, default_value_t = 1_000)]
    pub limit: u32,
}

/// The request of `plinth census run`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RunCensus {
    /// Waits for the census, shows its report, and exits 8 unless everything is where it should be.
    #[arg(long)]
    pub wait: bool,
    /// Condemns the leftovers of failed uploads however many there are. Without this option, a census condemns none if
    /// they exceed 5 % of all stripes, because that suggests missing metadata.
    #[arg(long)]
    pub any_orphans: bool,
    /// Lets drains, rebalances and the check of a recovery of the metadata end although objects are still lost, for example
    /// because a lock forbids their deletion. What is left of those objects may then be destroyed.
    #[arg(long, conflicts_with = "any_orphans")]
    pub accept_losses: bool,
    /// The reason, which `job list` shows.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

/// The request of `plinth census show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowCensus;
