//! Commands of a restore: it writes versions that were made elsewhere, or earlier (decision 116).

use super::Repack;
use crate::encryption::Envelope;
use crate::ids::{BucketId, ClusterId, Epoch, HybridTime, UploadId, VersionId};
use crate::object::{ObjectBody, ObjectRow, PartRow};
use crate::{choice, numbered, record};

/// Most versions of one [`Import`].
pub const IMPORTS_MAX: usize = 256;
/// Most restores that a cluster remembers.
pub const RESTORES_MAX: usize = 256;
/// Longest name of a source and longest description of what is restored, in bytes.
pub const RESTORE_TEXT_BYTES_MAX: usize = 2048;

choice! {
    /// A step of a restore. None causes an event or a replication. Quotas count what they write, and never refuse it.
    pub enum ImportCommand {
        /// The outcome is `Imported`.
        360 => Import(Import),
        361 => ImportPart(Box<ImportPart>),
        /// Records a restore, unless one with its id is unfinished. The outcome is `Restore`: the one that counts.
        362 => BeginRestore(RestoreRow),
        363 => EndRestore(u128),
        /// Gives a row whose stripes are lost the same bytes from a backup. Unlike a repack it takes any redundancy that a write may
        /// have. The outcome is `Changed`: 0 if the row has other stripes by now.
        364 => ReplaceLost(Repack),
        365 => ImportTombstones(ImportTombstones),
    }
}

record! {
    /// At most [`IMPORTS_MAX`] deleted versions of keys in one shard. Those that a key has, or remembers, are passed over.
    pub struct ImportTombstones {
        1 => bucket: BucketId,
        2 => tombstones: Vec<Tombstone>,
    }
}

record! {
    /// A deleted version that replication must not bring back.
    pub struct Tombstone {
        1 => key: String,
        2 => version: VersionId,
        /// The time of the version.
        3 => modified: HybridTime,
        /// When it is forgotten.
        4 => until: HybridTime,
    }
}

record! {
    /// Versions of keys in one shard. Each is decided by itself, and changes nothing if it comes again.
    pub struct Import {
        1 => bucket: BucketId,
        2 => versions: Vec<ImportedVersion>,
    }
}

record! {
    /// A version whose bytes are durable, or a delete marker.
    pub struct ImportedVersion {
        1 => key: String,
        /// As it will be stored. In an atomic bucket it has a home without a key. It names no destination of replication.
        2 => row: ObjectRow,
        /// Absent for a delete marker. Parts have come by [`ImportPart`].
        3 => body: Option<ObjectBody>,
        /// Absent: the version takes the place in the key's history that its time gives it, unless the key has its id.
        ///
        /// Present: it becomes the key's latest, unless that is equal to it or was written at this time or later. In a bucket
        /// with versions it gets the present time, and nothing is destroyed. In others it replaces the object, and a marker
        /// deletes it.
        4 => over: Option<HybridTime>,
        /// Of an object of parts: the MD5 over the `md5` of their rows.
        5 => parts: Option<[u8; 16]>,
    }
}

impl ObjectRow {
    /// Returns whether both rows show the same write, with the same tags and grants.
    pub fn is_same_state(&self, other: &ObjectRow) -> bool {
        (self.request, self.marker, self.size_bytes) == (other.request, other.marker, other.size_bytes)
            && (&self.etag, &self.tags, &self.acl) == (&other.etag, &other.tags, &other.acl)
    }
}

numbered! {
    /// What has become of one version.
    pub enum Imported {
        Written = 1,
        /// The key has it already, or something newer.
        Unneeded = 2,
        /// Its id is taken, its parts have changed, or disks have left meanwhile: it is to be written anew.
        Stale = 3,
        /// It does not fit its bucket: its versioning, its object lock, its scope or its snapshots.
        Unfit = 4,
    }
}

record! {
    /// A part whose bytes are durable. It stands in an open upload, which the first one opens, until its object is imported.
    ///
    /// Refused as `AlreadyExists` if an object has the upload's id, or the upload has another DEK.
    pub struct ImportPart {
        1 => bucket: BucketId,
        2 => key: String,
        3 => upload: UploadId,
        /// That of the object.
        4 => envelope: Option<Box<Envelope>>,
        5 => number: u16,
        6 => part: PartRow,
    }
}

record! {
    /// A restore into this cluster.
    pub struct RestoreRow {
        /// The same for the same order, so that it is found again.
        1 => id: u128,
        2 => source: ClusterId,
        3 => source_name: String,
        /// What is restored, for people.
        4 => subject: String,
        /// The time of the source that it goes back to.
        5 => at: HybridTime,
        /// Stamped by the system group, as is the next one.
        6 => began: HybridTime,
        7 => ended: Option<HybridTime>,
        /// This cluster takes the place of the source, which had this epoch. Its own is raised far above.
        8 => succeeds: Option<Epoch>,
    }
}
