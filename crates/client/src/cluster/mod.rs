//! The client's view of the cluster: its copy of the map, its calls to disks, and their health.

pub(crate) mod disk;
pub(crate) mod health;
pub(crate) mod hints;
pub(crate) mod map_changes;
pub(crate) mod patience;
pub(crate) mod streak;
pub(crate) mod view;
