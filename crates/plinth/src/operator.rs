//! The operators' commands, such as `plinth status` and `plinth node list`.
//!
//! A command line is parsed into a [`command::Command`]. [`run()`] executes it against a cluster, through the same
//! client that gateways use and under an operator's certificate. It returns a [`Report`]: one value that prints as a
//! table for people or as JSON for scripts. Failures carry one of the exit codes of [`plinth_node::admin::error::Exit`] and an
//! error code that never changes.

pub mod buckets;
pub mod census;
pub mod certificates;
pub mod client;
pub mod command;
mod credentials;
pub mod disks;
pub mod doctor;
pub mod durability;
pub mod events;
mod exports;
pub mod findings;
pub mod identities;
pub mod inspect;
pub mod jobs;
pub mod keks;
pub mod layout;
pub mod leader;
pub mod lines;
pub mod look;
pub mod nodes;
mod placement;
pub mod quota;
mod reason;
pub mod replication;
pub mod report;
pub mod run;
mod scrub;
mod secrets;
mod status;
pub mod stripes;
mod top;
pub mod upgrade;

pub use command::{Command, OutputFormat};
pub use jobs::command::CensusCommand;
pub use report::Report;
pub use run::run;
