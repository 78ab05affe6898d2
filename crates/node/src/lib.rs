//! A Plinth node: its configuration and roles, the dispatch of its requests, and its health.
//!
//! [`node::Node`] starts the configured roles in order, supervises them, and stops them in reverse order. Every
//! request, from the network or from within the process, goes through one dispatcher, [`service::NodeService`], which
//! checks the caller's rights before any role sees the request. The other modules manage the node's disks, its list of
//! voters, its certificate, the admission of new nodes, and encryption keys. They also produce its logs, metrics and
//! readiness.

pub mod audit;
pub mod background;
mod backup_grants;
pub mod budgets;
pub mod certificates;
pub mod clock;
pub mod cluster;
pub mod compliance;
pub mod config;
pub mod disks;
pub mod events;
pub mod fsck;
pub mod iam;
pub mod logging;
pub mod machine_facts;
pub mod metrics;
pub mod node;
pub mod program;
pub mod release;
pub mod server;
pub mod service;
mod stopping;
pub mod swap;
mod usage;
