//! The verdict on the cluster's health, and its views of nodes, disks and pools.

pub mod pools;
pub mod verdict;
pub mod view;
