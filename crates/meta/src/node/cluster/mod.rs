//! The tasks by which the system group's leader manages nodes, disks, the layout and the feature level.

pub(crate) mod failure_detector;
pub(crate) mod feature_level;
pub(crate) mod incomplete_disks;
pub(crate) mod leaving_disks;
pub(crate) mod lost_disks;
pub(crate) mod plans;
pub(crate) mod rebalancing;
pub(crate) mod settling;
pub(crate) mod states;
