//! The rules for backups: the archive of changes, the grants of backup agents, and imports by a restore.

pub(crate) mod archive;
pub(crate) mod grants;
pub(crate) mod import;
pub(crate) mod restores;
