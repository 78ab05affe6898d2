//! Describes the state of a cluster and its failures, in the same words on nodes and for operators.
//!
//! Each feature has a folder with a collector, which gathers that feature's figures. The [verdict](health::verdict) judges
//! them. A node exports the result as [`metrics`], and `plinth status` prints it, so that the two agree. Nodes and commands
//! also fail with the same [errors](error), and share the form of an [`answer`] and its [`wording`].
//!
//! The operators' commands are in `plinth_admin`. Keep them there: a change here rebuilds the node and the simulator.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod answer;
pub mod backup;
pub mod bucket;
pub mod error;
pub mod events;
pub mod gc;
pub mod health;
pub mod inspection;
pub mod jobs;
mod keys;
pub mod metrics;
pub mod packs;
pub mod repair;
pub mod replication;
pub mod schema;
pub mod site;
pub mod wording;
