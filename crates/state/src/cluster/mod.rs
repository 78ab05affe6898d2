//! The rules for the cluster map: nodes, disks and certificates, and the planners of placement groups.

pub(crate) mod certificates;
mod clock;
pub(crate) mod disk_history;
pub mod exposure;
pub mod layout;
pub(crate) mod leaving;
pub(crate) mod map_changes;
pub mod placement;
pub mod plans;
pub(crate) mod pools;
pub mod racks;
pub mod rebalance;
pub(crate) mod registry;
pub mod replacement;
#[doc(hidden)]
pub mod sample_map;
pub(crate) mod states;
pub(crate) mod survivor;
