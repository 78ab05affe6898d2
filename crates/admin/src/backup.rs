//! The steps of the operators' commands for backups that need no file of the operator's machine.

pub mod grants;
pub mod restores;
