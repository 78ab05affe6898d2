//! The tasks by which the system group's leader manages nodes, disks, the layout and the feature level, and by
//! which all voters even out their leaderships.

pub(crate) mod empty_groups;
pub(crate) mod failure_detector;
pub(crate) mod feature_level;
pub(crate) mod incomplete_disks;
pub(crate) mod leaders;
pub(crate) mod leaving_disks;
pub(crate) mod lost_disks;
pub(crate) mod plans;
pub(crate) mod rebalancing;
pub(crate) mod settling;
pub(crate) mod states;
