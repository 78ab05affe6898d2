//! The operators' view of backups and restores.

pub mod agents;
pub mod coverage;
pub mod restores;
