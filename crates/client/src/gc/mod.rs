//! The client's part in garbage collection: deleting fragments, and the holds that protect long reads.

pub(crate) mod deletes;
pub(crate) mod holds;
mod old_copies;
