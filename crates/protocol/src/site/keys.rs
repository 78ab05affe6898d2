//! The records with which the sites of a pair bring single keys back into agreement.
//!
//! Replication sends new versions. But a key's latest version also changes when a version is deleted by its id, or
//! arrives with an old timestamp, and neither queues a version. So a shard adds a *note* for each such key to its queue
//! for the other site. The active site then tells the standby what the key's latest version is. The standby removes
//! surplus delete markers, asks for a version that it lacks, or records a gap.
//!
//! This keeps one invariant: a key that differs between the sites has an entry in the queue of at least one of them.

use crate::ids::{BucketId, HybridTime, VersionId};
use crate::object::{ObjectRow, check_key};
use crate::replication::{CopyEntry, Destination, Lane, RemoteCopy};
use crate::wire::WireError;
use crate::{choice, numbered, record};

/// Most steps of one command, and most keys of one call between the sites.
pub const KEY_STEPS_MAX: usize = 128;
/// The origin of a delete marker that a site has created only to hide an unsent version. Such a marker is not
/// replicated.
pub const HIDING_LOCATION: &str = "_discarded";

record! {
    /// A command that applies steps to keys of a paired bucket. Its outcome is `Settled`. Each step is safe to retry.
    pub struct SettleKeys {
        1 => bucket: BucketId,
        2 => steps: Vec<KeyStep>,
    }
}

record! {
    /// One step.
    pub struct KeyStep {
        1 => key: String,
        2 => action: KeyAction,
    }
}

choice! {
    /// What a step does.
    pub enum KeyAction {
        /// Queues a note that the key may differ between the sites, so that they compare it.
        1 => Doubt,
        /// Removes a note from its lane, unless a newer note has replaced it.
        2 => Forget((Lane, CopyEntry)),
        /// At the standby: makes the key agree with the active site, as far as that destroys no version.
        3 => Follow(FollowKey),
        /// At the active site: queues a version, because the standby lacks it.
        4 => Resend(VersionId),
        /// At the active site: sends a version's tags and lock again, with a new time, so that they replace the
        /// standby's.
        5 => Restate(VersionId),
        /// At the active site: records that the standby keeps a stricter lock on a version.
        6 => NoteStricter(VersionId),
        /// At the standby: deletes the key's versions that the active site has deleted, unless the standby learnt of
        /// that after this time. A locked version can't be deleted, so it is hidden.
        7 => Accept(HybridTime),
        /// Hides a version that was never replicated. It moves to just before this time in its key's history, so that
        /// any later version becomes the current one.
        8 => Hide((VersionId, HybridTime)),
        /// Removes a delete marker that was never replicated, and notes its key. From feature level 22 on.
        9 => RemoveMarker(VersionId),
        /// Stores the base of the key's table: a digest, and the time up to which it covers the table's files. From feature
        /// level 22 on.
        10 => StoreBase((VersionId, HybridTime)),
    }
}

record! {
    /// What the active site says about a key.
    pub struct FollowKey {
        /// A version that the active site has deleted while its replica may have been in flight. The standby refuses
        /// that replica from now on.
        1 => deleted: Option<VersionId>,
        /// The key's state at both sites. Absent if a later write has made the note obsolete.
        2 => state: Option<KeyState>,
        /// The active site can't send the key's latest version, and already lists that as a gap. So the standby needs
        /// no note for the key.
        3 => is_listed: bool,
    }
}

record! {
    /// A key at both sites. Versions have the ids that their replicas have.
    #[derive(Copy)]
    pub struct KeyState {
        /// The standby's latest version, as the active site saw it just before reading its own. The standby does
        /// nothing if its latest version has changed since.
        1 => seen: Option<VersionId>,
        /// The active site's latest version.
        2 => latest: Option<LatestVersion>,
        /// The standby's own operators have ordered an erasure that includes the `latest` version. The standby's
        /// gateway sets this field.
        3 => is_erased: bool,
    }
}

record! {
    /// The latest version of a key.
    #[derive(Copy)]
    pub struct LatestVersion {
        1 => version: VersionId,
        2 => time: HybridTime,
        3 => marker: bool,
    }
}

numbered! {
    /// How a step has ended.
    pub enum KeyResult {
        /// The step is done. If the key still differs, the standby has recorded that.
        Done = 1,
        /// The standby needs the active site's latest version.
        Lacks = 2,
        /// The key has changed, or the command has reached its limit of work. The step must be retried.
        Again = 3,
        /// A version can't be moved or removed, because a snapshot or a recovered version depends on it.
        Blocked = 4,
    }
}

impl SettleKeys {
    /// Checks the limits.
    pub fn check(&self) -> Result<(), WireError> {
        if self.steps.len() > KEY_STEPS_MAX {
            return Err(WireError::OutOfRange("steps"));
        }
        self.steps.iter().try_for_each(|step| check_key(&step.key))
    }
}

impl ObjectRow {
    /// Returns the id of the version's replicas. Successive `null` versions of a key all have the same id, so their
    /// replicas use the id of the request that wrote them instead.
    pub fn replica_id(&self) -> VersionId {
        self.version.unwrap_or(VersionId(self.request.0))
    }

    /// Returns when the version was first committed, in any location.
    pub fn origin_time(&self) -> HybridTime {
        let origin = self.replicated.as_ref().and_then(|all| all.origin.as_ref());
        origin.map_or(self.modified, |origin| origin.time)
    }

    /// Returns whether the version has come from another location.
    pub fn is_replica(&self) -> bool {
        self.replicated.as_ref().is_some_and(|all| all.origin.is_some())
    }

    /// Returns the version's replication state for a destination.
    pub fn copy_for(&self, destination: &Destination) -> Option<&RemoteCopy> {
        self.replicated.as_ref()?.copy(destination)
    }

    /// Returns whether it is a delete marker with which a site hides a version.
    pub fn is_hiding_marker(&self) -> bool {
        let origin = self.replicated.as_ref().and_then(|all| all.origin.as_ref());
        self.marker && origin.is_some_and(|origin| origin.location == HIDING_LOCATION)
    }

    /// Returns whether the version is hidden so that a version of the other site wins.
    pub fn is_hidden(&self, site: &Destination) -> bool {
        self.copy_for(site).is_some_and(|copy| copy.lane == Lane::Hidden)
    }

    /// Returns whether the version was written here, and has not reached the other site.
    pub fn is_unsent(&self, site: &Destination) -> bool {
        match self.copy_for(site) {
            Some(copy) => copy.stored.is_none() && copy.lane != Lane::Hidden,
            // A local delete marker that was never queued comes from a lifecycle rule, and does not count as unsent.
            None => !self.is_replica() && !self.marker,
        }
    }

    /// Returns whether the version, or a change of its tags or lock, waits to be sent to a destination.
    pub fn is_pending(&self, destination: &Destination) -> bool {
        self.copy_for(destination).is_some_and(|copy| Lane::PENDING.contains(&copy.lane))
    }
}
