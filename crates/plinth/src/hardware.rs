//! The commands for choosing and accepting servers: `plinth size` and `plinth bench`.

mod backup_agents;
mod drive;
mod net;
pub mod size;
mod span;

use crate::process::{processors, runtime};
use clap::Subcommand;
use plinth_admin::report::Report;
use plinth_diagnostics::error::Error;

/// What `plinth bench` measures.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Measures a drive with one temporary file in a folder. Refused for a device, and for the folder of a node or a
    /// disk.
    ///
    /// Example: plinth bench drive /srv/plinth/s1/d0
    Drive(drive::DriveArgs),
    /// Measures the network between two machines, over plain TCP. Start it with --listen on one of them first.
    ///
    /// Example: plinth bench net 10.0.0.2:9099
    Net(net::NetArgs),
}

impl BenchCommand {
    /// Carries it out.
    pub fn run(self) -> Result<Report, Error> {
        match self {
            BenchCommand::Drive(args) => drive::run(&args),
            BenchCommand::Net(args) => runtime(processors())?.block_on(net::run(args)),
        }
    }
}
