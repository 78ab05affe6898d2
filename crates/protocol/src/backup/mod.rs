//! Records of backups.

pub mod archive;
