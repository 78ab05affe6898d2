//! The configuration of a bucket, and the changes that can be made to it.
//!
//! The system group stores the whole configuration. The settings that object commits depend on are the [`BucketRules`],
//! of which each shard has a copy. Every other setting is a [`BucketDocument`], which the metadata service stores
//! without parsing it.

pub mod access_log;
pub(crate) mod filter_form;
pub mod inventory;
pub mod lifecycle;
pub mod names;
pub mod quotas;
pub mod snapshots;

use crate::ids::BucketId;
use crate::object::lock::LockRule;
use crate::replication::{Replication, ReplicationChange, Resync, Senders, Standing, Twin};
use crate::{choice, numbered, record};
use bytes::Bytes;

/// Largest content of a document in bytes. With its name it fits into one reply.
pub const DOCUMENT_BYTES_MAX: usize = 900 << 10;
/// Largest content of a document that has an id, in bytes.
pub const NAMED_DOCUMENT_BYTES_MAX: usize = 8 << 10;
/// Longest id of a document in bytes (S3's for inventory configurations).
pub const DOCUMENT_ID_BYTES_MAX: usize = 64;
/// Most documents of one kind in a bucket (S3's for inventory configurations).
pub const DOCUMENTS_MAX: usize = 1000;

numbered! {
    /// The versioning state of a bucket. A bucket that has had either state never becomes unversioned again.
    pub enum Versioning {
        /// A write keeps the version that it replaces.
        Enabled = 1,
        /// A write makes the `null` version, and destroys an earlier `null` version.
        Suspended = 2,
    }
}

record! {
    /// The settings of a bucket that its object commits depend on.
    #[derive(Default)]
    pub struct BucketRules {
        /// Counts the changes of the bucket's configuration, those of its documents too.
        1 => revision: u64,
        /// All keys stay in one shard, so that one commit can change several. Such a bucket has no versions.
        2 => atomic: bool,
        3 => versioning: Option<Versioning>,
        /// Present once object lock is enabled, which is for ever.
        4 => lock: Option<LockRule>,
        /// Absent unless the bucket has a notification rule.
        90 => notifications: Option<Box<crate::events::Notifications>>,
        130 => replication: Option<Box<Replication>>,
        /// Absent until the first failover.
        131 => standing: Option<Box<Standing>>,
        132 => resync: Option<Resync>,
        /// The principals that may send replicas. Absent until an operator names them.
        133 => senders: Option<Box<Senders>>,
        /// Present from feature level 20 on, if the bucket is or was a part of a pair of sites.
        134 => twin: Option<Twin>,
        /// Present while the bucket has returned to its pair with changes that the other site may lack.
        135 => rewind: Option<crate::site::rewind::Rewind>,
        /// The id of its twin in the pair before the present one. From feature level 22 on.
        136 => earlier_twin: Option<crate::ids::BucketId>,
        /// Present in a snapshot or a clone, from its creation.
        140 => origin: Option<snapshots::Origin>,
    }
}

impl BucketRules {
    /// Returns whether the bucket accepts client writes, and its failover generation.
    pub fn standing(&self) -> Standing {
        self.standing.as_deref().cloned().unwrap_or_default()
    }

    /// Returns whether the bucket is a snapshot of another one.
    pub fn is_snapshot(&self) -> bool {
        self.origin.is_some_and(|origin| origin.kind == snapshots::OriginKind::Snapshot)
    }
}

numbered! {
    /// The configurations that gateways and jobs read.
    pub enum DocumentKind {
        Tags = 1,
        Cors = 2,
        Website = 3,
        Lifecycle = 4,
        Logging = 5,
        /// The only kind of which a bucket may have several.
        Inventory = 6,
        Encryption = 7,
    }
}

record! {
    /// Names a document of a bucket.
    pub struct DocumentName {
        1 => kind: DocumentKind,
        /// Empty unless the kind is `Inventory`.
        2 => id: String,
    }
}

record! {
    /// One configuration of a bucket.
    pub struct BucketDocument {
        1 => name: DocumentName,
        /// The encoded record, whose type depends on the kind.
        2 => content: Bytes,
    }
}

choice! {
    /// A change of a bucket's configuration.
    pub enum BucketChange {
        /// Refused as `WrongBucketState` for an atomic bucket, and if it would suspend the versions of a locked one.
        1 => Versioning(Versioning),
        /// Enables object lock, or changes its default. Refused as `WrongBucketState` unless versioning is enabled.
        2 => Lock(LockRule),
        /// Only at creation.
        3 => Atomic,
        /// Refused as `TooManyDocuments` beyond [`DOCUMENTS_MAX`].
        4 => PutDocument(BucketDocument),
        /// Refused as `NoSuchDocument` if it has an id and does not exist.
        5 => DeleteDocument(DocumentName),
        /// Replaces all notification rules.
        90 => Notifications(crate::events::Notifications),
        130 => Replication(ReplicationChange),
        /// Only at creation, by an operator, and as the only change.
        140 => Origin(snapshots::Origin),
    }
}

choice! {
    /// A part of a bucket's configuration that a restore rolls back as a whole.
    #[derive(Copy, PartialOrd, Ord)]
    pub enum Setting {
        1 => Documents(DocumentKind),
        2 => Notifications,
        3 => Replication,
    }
}

impl BucketChange {
    /// Returns the setting that it changes, if a restore would roll that back.
    pub fn setting(&self) -> Option<Setting> {
        match self {
            BucketChange::PutDocument(BucketDocument { name, .. }) | BucketChange::DeleteDocument(name) => {
                Some(Setting::Documents(name.kind))
            }
            BucketChange::Notifications(_) => Some(Setting::Notifications),
            BucketChange::Replication(ReplicationChange::Configure(_) | ReplicationChange::Remove) => {
                Some(Setting::Replication)
            }
            _ => None,
        }
    }
}

record! {
    /// A page of a bucket's documents of one kind, in the order of their ids.
    pub struct DocumentsQuery {
        1 => bucket: BucketId,
        /// The first document of the page.
        2 => from: DocumentName,
        3 => limit: u32,
    }
}

record! {
    /// A page of documents.
    pub struct DocumentsPage {
        1 => documents: Vec<BucketDocument>,
        2 => more: bool,
        /// The revision of the bucket's configuration that they belong to.
        3 => revision: u64,
    }
}
