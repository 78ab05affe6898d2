//! Commands of a restore from backup. They import object versions that were written earlier, or in another cluster.

use super::Repack;
use crate::backup::joint::{JointRestore, RangeReport};
use crate::ids::{BucketId, ClusterId, Epoch, HybridTime, UploadId, VersionId};
use crate::keys::encryption::Envelope;
use crate::keys::erasure::ErasureRow;
use crate::object::{ObjectBody, ObjectRow, PartRow};
use crate::{choice, numbered, record};

/// Most versions of one [`Import`].
pub const IMPORTS_MAX: usize = 256;
/// Most restores that a cluster remembers.
pub const RESTORES_MAX: usize = 256;
/// Most controls that the record of a restore names.
pub const UNSETTLED_MAX: usize = 2000;
/// Longest name of a source and longest description of what is restored, in bytes.
pub const RESTORE_TEXT_BYTES_MAX: usize = 2048;

choice! {
    /// A step of a restore. No step causes an event or replication. Quotas count the imported data, but never refuse
    /// it.
    pub enum ImportCommand {
        /// The outcome is `Imported`.
        360 => Import(Import),
        361 => ImportPart(Box<ImportPart>),
        /// Records a restore, unless one with the same id is unfinished. The outcome is `Restore`, with the record in
        /// effect. A joint restore is refused if one with its id has ended at `began` or later, unless that is zero.
        362 => BeginRestore(RestoreRow),
        363 => EndRestore(u128),
        /// Replaces the lost stripes of a row with the same bytes from a backup. Unlike a repack, it accepts any
        /// redundancy that a write may have. The outcome is `Changed`: 0 if the row has other stripes by now.
        364 => ReplaceLost(Repack),
        365 => ImportTombstones(ImportTombstones),
        /// Adds an erasure of the cluster that is being restored, unless it is known.
        824 => ImportErasure(Box<ErasureRow>),
        /// The same for the record of a restore into that cluster.
        825 => ImportRestore(RestoreRow),
        /// Ends the warning about the controls that a restore has not brought back; with the operator's reason.
        826 => SettleRestore((u128, String)),
        /// Records an agent's progress in a joint restore, unless that has ended. The outcome is `Restore`.
        897 => ReportRange(Box<RangeReport>),
    }
}

record! {
    /// At most [`IMPORTS_MAX`] deleted versions of keys in one shard. A version that its key has, or remembers, is
    /// skipped.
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
        /// When the tombstone expires.
        4 => until: HybridTime,
    }
}

record! {
    /// Imports versions of keys in one shard. Each version is decided separately and idempotently.
    pub struct Import {
        1 => bucket: BucketId,
        2 => versions: Vec<ImportedVersion>,
    }
}

record! {
    /// A version whose bytes are durable, or a delete marker.
    pub struct ImportedVersion {
        1 => key: String,
        /// The row as it will be stored. In an atomic bucket it has a `Home` without a key. It names no replication
        /// destination.
        2 => row: ObjectRow,
        /// Absent for a delete marker. Parts are imported beforehand by [`ImportPart`].
        3 => body: Option<ObjectBody>,
        /// Absent: the version is inserted into the key's history by its time, unless the key already has its id.
        ///
        /// Present: the version becomes the key's latest, unless the latest is equal to it or was written at this time
        /// or later, or is the same write and has been amended since. In a versioned bucket it gets the current time, and
        /// nothing is destroyed. In other buckets it replaces the object, and a marker deletes the object.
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
    /// The result of importing one version.
    pub enum Imported {
        Written = 1,
        /// The key already has this version, or a newer one.
        Unneeded = 2,
        /// The version's id is taken, its parts have changed, or disks have left meanwhile. It must be written again.
        Stale = 3,
        /// The version conflicts with its bucket's versioning, object lock, scope or snapshots.
        Unfit = 4,
    }
}

record! {
    /// A part whose bytes are durable. It belongs to an open upload, which the first part opens, until its object is
    /// imported.
    ///
    /// Refused as `AlreadyExists` if an object has the upload's id, or the upload has another DEK.
    pub struct ImportPart {
        1 => bucket: BucketId,
        2 => key: String,
        3 => upload: UploadId,
        /// The object's envelope.
        4 => envelope: Option<Box<Envelope>>,
        5 => number: u16,
        6 => part: PartRow,
    }
}

record! {
    /// A restore into this cluster.
    pub struct RestoreRow {
        /// Equal for equal restore requests, so that a repeated request finds the record.
        1 => id: u128,
        2 => source: ClusterId,
        3 => source_name: String,
        /// A human-readable description of the restored data.
        4 => subject: String,
        /// The point in the source's time that is restored.
        5 => at: HybridTime,
        /// Stamped by the system group, as is the next one.
        6 => began: HybridTime,
        7 => ended: Option<HybridTime>,
        /// Present if this cluster replaces the source: the source's epoch. This cluster's epoch is raised far above
        /// it.
        8 => succeeds: Option<Epoch>,
        /// It leaves out what the erasures have deleted that were ordered up to this time.
        9 => erased_until: Option<HybridTime>,
        /// The source's controls that it does not bring back. Replies lack those that are in force again.
        10 => unsettled: Vec<Control>,
        /// Present if several agents restore one range of shards each. From feature level 20 on.
        11 -> joint: Option<Box<JointRestore>>,
        /// From feature level 22 on: the last change of the IAM directory before the restore. Later changes win over the backup.
        12 -> directory: Option<u64>,
        /// From feature level 22 on: it has rolled the configuration of the existing buckets back, and does not do so again.
        13 -> is_opened: bool,
        /// From feature level 22 on: it only holds `began` and `directory` for a restore that is still checking its backup. It has
        /// no source and no time, and is deleted when it ends.
        14 -> is_announcement: bool,
    }
}

choice! {
    /// A control of a cluster that its restore does not put in force.
    pub enum Control {
        /// Enforced roles would lock out the operator of the restore.
        1 => Roles,
        /// The profile of this level, which needs roles.
        2 => Profile(u8),
        /// The shred of the bucket of this name. It needs a fresh approval.
        3 => Shred(String),
        /// The veto of this name, from after the restored time. An intruder may have placed it.
        4 => Veto(String),
        /// From feature level 22 on: no control, but the buckets whose keys a joint restore has partly or wholly given up.
        5 => MissingKeys(String),
    }
}

impl std::fmt::Display for Control {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Control::Roles => f.write_str("roles and four eyes (plinth access enforce)"),
            Control::Profile(level) => write!(f, "the profile vn-l{level} (plinth compliance enforce)"),
            Control::Shred(bucket) => write!(f, "the shred of {} (plinth shred bucket)", bucket.escape_debug()),
            Control::Veto(name) => write!(f, "the veto {}, which is newer than the restored time", name.escape_debug()),
            Control::MissingKeys(buckets) => write!(f, "keys of {}", buckets.escape_debug()),
        }
    }
}

/// The subject of a restore is all that releases have recorded of its scope, so its wording is part of the format.
impl RestoreRow {
    /// Returns whether a whole cluster is restored.
    pub fn is_of_cluster(&self) -> bool {
        matches!(&*self.subject, "the cluster" | "a copy of the cluster")
    }

    /// Returns whether this is an unfinished joint restore that another restore would mix its data into: one of the
    /// same things from another cluster's backups, or another restore of a whole cluster.
    pub fn excludes(&self, other: &RestoreRow) -> bool {
        let is_same_subject = self.subject == other.subject && self.source != other.source;
        let are_both_of_cluster = self.is_of_cluster() && other.is_of_cluster() && self.id != other.id;
        self.joint.is_some() && self.ended.is_none() && (is_same_subject || are_both_of_cluster)
    }

    /// Returns the names of the only restored bucket: in the backup, and in this cluster.
    pub fn bucket_names(&self) -> Option<(&str, &str)> {
        let names = self.subject.trim_start_matches("keys of ").strip_prefix("the bucket ")?;
        Some(names.split_once(" as ").unwrap_or((names, names)))
    }

    /// Returns whether it may have written into a bucket of an account.
    pub fn may_write(&self, account: &str, bucket: &str) -> bool {
        let is_in_scope = self.is_of_cluster()
            || self.subject.strip_prefix("the account ") == Some(account)
            || self.bucket_names().is_some_and(|(_, target)| target == bucket);
        is_in_scope && !self.is_announcement
    }
}
