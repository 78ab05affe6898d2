//! The operators' view of the cluster's health and durability.

pub mod answers;
pub mod disk_loss;
pub mod durability;
pub(crate) mod estimate;
pub mod rebuild_speed;
pub mod requests;
pub(crate) mod status;
