//! Records about the cluster itself: its map, its members, and their reports.

pub mod authorities;
pub mod calendar;
pub(crate) mod feature;
pub mod inspection;
pub(crate) mod joining;
pub mod map;
pub mod map_changes;
pub(crate) mod membership;
pub(crate) mod node_report;
pub mod pools;
pub mod ranges;
pub mod sets;
pub mod shard_usage;
