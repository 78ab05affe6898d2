//! The metadata service: the object namespace and the cluster map, replicated through Raft.
//!
//! A node with the meta role runs one [`MetaNode`]: a voter of the system group (nodes, disks, placement, buckets,
//! access keys) and of object shards (objects, uploads, deferred deletes). A group's leader batches all waiting
//! mutations into one log entry and replicates it. Every voter then applies the entry to the same deterministic state
//! machine. A query is answered after the leader has confirmed that it still leads.
//!
//! [`plinth_state`] is the state machine and knows nothing of Raft; `raft` is the only module that uses openraft; `log`
//! is the Raft log on the journal, one for all groups of a node; `voter_registry` refuses voters that have lost their
//! log; `node` puts them together. DESIGN.md has the formats and the crash argument.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod clock;
mod config;
mod env;
mod error;
#[cfg(test)]
#[path = "../../state/src/golden.rs"]
mod golden;
mod log;
mod mutex;
mod node;
mod raft;
mod retention;
mod room;
mod stalls;
mod stats;
mod voter_contacts;
mod voter_registry;
mod voter_starts;

pub use config::{MetaConfig, MetaLimits};
pub use env::Env;
pub use error::MetaError;
pub use node::{
    MetaNode, VoterReport, fsck, groups_that_need, map_after_plan, mass_failure, named_disks, rebalance_obstacle,
    serves, survivor,
};
pub use plinth_state::machine::rights::{check_caller, record_actor};
pub use plinth_state::store::file_system::sim::{Fate, Moment as FilesImage, SimFiles};
pub use plinth_state::store::file_system::{Files, SystemFiles};
pub use stats::{COMMIT_BUCKETS_MS, GroupStats, MetaStats, ReplicaState};
