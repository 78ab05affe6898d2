//! What a process remembers of a repository between its backups.

use super::pack::PackId;
use super::target::{Listing, Stored};
use std::collections::HashMap;
use std::sync::Arc;

/// The packs as of one link.
pub(super) struct KeptListing {
    /// The hash of that link.
    pub head: [u8; 32],
    pub listed_ms: u64,
    pub listing: Arc<Listing>,
    /// The packs that this process has written since, and has not looked up yet.
    pub written: Vec<PackId>,
}

/// What this process knows of locks.
#[derive(Default)]
pub(super) struct Locks {
    /// Until when each file is locked at least.
    pub until_ms: HashMap<Stored, u64>,
    /// The files of the last backup, which the next one probably needs too.
    pub needed: Arc<Vec<Stored>>,
}
