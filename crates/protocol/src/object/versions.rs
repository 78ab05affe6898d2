//! The messages for listing object versions, and for deleting the versions that lifecycle rules expire.

use crate::ids::{BucketId, HybridTime, RequestId, VersionId};
use crate::object::{ObjectRow, Tags};
use crate::record;

/// Most versions that one command expires.
pub const EXPIRIES_MAX: usize = 100;

record! {
    /// A page of versions and delete markers: by key, and within a key the newest first. In a bucket without versioning
    /// each object is its key's `null` version.
    pub struct VersionsQuery {
        1 => bucket: BucketId,
        2 => prefix: String,
        3 => delimiter: Option<String>,
        /// The page starts after all versions of this key, or after the common prefix that it belongs to.
        4 => after: Option<String>,
        /// Only after this version of that key. If the shard has forgotten it, the page starts with the key's newest.
        5 => after_version: Option<VersionId>,
        /// Only after that key's version of this time, whether it still exists or not. Overrules `after_version`.
        6 => after_modified: Option<HybridTime>,
        7 => limit: u32,
    }
}

/// The header that asks ListObjectVersions for the time by which a recovery judges each version. S3's own times are whole seconds.
pub const EXACT_TIMES_HEADER: &str = "x-plinth-exact-times";
/// The element that then has that time, as the number of a [`HybridTime`].
pub const EXACT_TIME_ELEMENT: &str = "PlinthTime";

record! {
    /// A version or a delete marker in a listing.
    pub struct VersionEntry {
        1 => key: String,
        2 => row: ObjectRow,
        /// Whether the key has nothing newer.
        3 => latest: bool,
    }
}

record! {
    /// A page of versions: entries and common prefixes each in order.
    #[derive(Default)]
    pub struct VersionsPage {
        1 => entries: Vec<VersionEntry>,
        2 => prefixes: Vec<String>,
        /// Whether anything follows the last entry or prefix, whichever is greater.
        3 => more: bool,
    }
}

record! {
    /// Lines of a snapshot's listing. There may be none although more follow: a page is bounded in the keys that it reads.
    #[derive(Default)]
    pub struct SnapshotPage {
        1 => entries: Vec<(String, ObjectRow)>,
        2 => prefixes: Vec<String>,
        /// If more follow: the last key or common prefix that was read, and whether it is a prefix.
        3 => next: Option<(String, bool)>,
    }
}

record! {
    /// The result of a delete in a bucket with versions.
    #[derive(Copy)]
    pub struct Removal {
        /// The delete marker that it has made, or the version that it has named.
        1 => version: VersionId,
        /// Whether that is or was a delete marker.
        2 => marker: bool,
    }
}

record! {
    /// Deletes versions that lifecycle rules have expired. The outcome counts the deletions: `Changed`.
    ///
    /// Refused as `StaleEpoch` if the shard knows a later revision of the bucket's configuration.
    pub struct Expire {
        1 => bucket: BucketId,
        /// The revision that the rules belong to.
        2 => revision: u64,
        /// At most [`EXPIRIES_MAX`]. A version that is locked, or has changed since it was evaluated, is skipped.
        3 => expiries: Vec<Expiry>,
    }
}

record! {
    /// One version to expire, as a listing has shown it.
    ///
    /// A current object is deleted as by a request without a version id. A current delete marker is removed only if its
    /// key has no other version. A noncurrent version or marker is deleted permanently.
    pub struct Expiry {
        1 => key: String,
        2 => version: VersionId,
        /// The request that made it.
        3 => request: RequestId,
        /// Of a noncurrent version: the time of the next newer one, which must still exist.
        4 => successor: Option<HybridTime>,
        5 => tags: Tags,
    }
}
