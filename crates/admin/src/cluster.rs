//! The operators' view of nodes, disks, pools, layout plans, voters, certificates and upgrades, and the operations on them.

pub mod answers;
pub mod certificates;
pub(crate) mod clock;
pub mod disk_view;
pub(crate) mod disks;
pub mod feature;
pub(crate) mod layout;
pub(crate) mod nodes;
pub(crate) mod packs;
pub(crate) mod placement;
pub(crate) mod pools;
pub(crate) mod racks;
mod remains;
pub mod requests;
pub(crate) mod shards;
pub(crate) mod upgrade;
pub(crate) mod voters;
