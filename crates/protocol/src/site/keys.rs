//! The records by which the sites of a pair make a key answer alike.
//!
//! Replication sends new versions. But a key also changes when a version is removed, or arrives with an old time, and an empty
//! queue of versions says nothing about that. So a shard notes each such key in its queue for the other site. The active site
//! then tells the standby what the key's latest version is. The standby removes surplus delete markers, asks for a version that
//! it lacks, or records a gap.
//!
//! This keeps one invariant: a key that differs between the sites has an entry in the queue of at least one of them.

use crate::ids::{BucketId, HybridTime, VersionId};
use crate::object::{ObjectRow, check_key};
use crate::replication::{CopyEntry, Destination, Lane, RemoteCopy};
use crate::wire::WireError;
use crate::{choice, numbered, record};

/// Most steps of one command, and most keys of one call between the sites.
pub const KEY_STEPS_MAX: usize = 128;
/// The location that a site names as the origin of a delete marker with which it hides a version. Such a marker is not sent.
pub const HIDING_LOCATION: &str = "_discarded";

record! {
    /// Steps for keys of a bucket of a pair. The outcome is `Settled`. Each step can be repeated.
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
        /// Notes that the key may differ between the sites.
        1 => Doubt,
        /// Removes this entry from this lane of keys, unless the entry has been replaced.
        2 => Forget((Lane, CopyEntry)),
        /// At the standby: follows the active site as far as that destroys no version.
        3 => Follow(FollowKey),
        /// At the active site: queues a version, because the standby lacks it.
        4 => Resend(VersionId),
        /// At the active site: queues a version's tags and lock as a new change, which wins at the standby.
        5 => Restate(VersionId),
        /// At the active site: records that the standby keeps a stricter lock on a version.
        6 => NoteStricter(VersionId),
        /// At the standby: deletes the key's surplus versions, if they were recorded by this time. Locked ones are hidden.
        7 => Accept(HybridTime),
        /// Hides an unsent version, so that each version from this time on wins over it.
        8 => Hide((VersionId, HybridTime)),
    }
}

record! {
    /// What the active site says about a key.
    pub struct FollowKey {
        /// A version that it has deleted while the version was on its way. The standby refuses it from now on.
        1 => deleted: Option<VersionId>,
        /// Absent if there is nothing more to say.
        2 => state: Option<KeyState>,
        /// It can't send the key's latest version, and lists that as a gap. So the standby needs no note of the key.
        3 => is_listed: bool,
    }
}

record! {
    /// A key at both sites. Versions have the ids that their replicas have.
    #[derive(Copy)]
    pub struct KeyState {
        /// The standby's latest version, which the active site has asked for before it read its own. The standby does nothing
        /// if it has another one by now.
        1 => seen: Option<VersionId>,
        /// The active site's latest version.
        2 => latest: Option<LatestVersion>,
        /// An erasure that the standby's own operators have ordered covers that version. The standby's gateway sets it.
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
        /// The key has changed, or the command has done its share of work: repeat the step.
        Again = 3,
        /// A snapshot or a recovered version keeps a version in its place.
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
    /// Returns the id that the version has at other locations. A key has one `null` version after the other, so a replica can't
    /// keep that name.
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
            // A marker that was never queued is one of a lifecycle rule.
            None => !self.is_replica() && !self.marker,
        }
    }

    /// Returns whether the version, or a change of its tags or lock, waits to be sent to a destination.
    pub fn is_pending(&self, destination: &Destination) -> bool {
        self.copy_for(destination).is_some_and(|copy| Lane::PENDING.contains(&copy.lane))
    }
}
