//! The code that operators' commands, the console and the metrics share: the verdict, views of the cluster, and errors.

pub mod backups;
pub mod disk_loss;
pub mod disk_view;
pub mod durability;
pub(crate) mod ending_keys;
pub mod error;
pub mod events;
pub mod gc;
pub mod quotas;
pub mod redundancy;
pub mod replication;
pub mod restores;
pub mod scrub;
pub mod verdict;
pub mod view;
pub mod waits;
pub mod wording;
