//! The calls between the sites of a pair. Each is the body of a `PUT /_site` on the peer's S3 endpoint.

use crate::bucket::BucketDocument;
use crate::events::Notifications;
use crate::iam::Entity;
use crate::ids::{BucketId, VersionId};
use crate::keys::encryption::Encryption;
use crate::object::lock::{LegalHold, LockRule, ObjectLock};
use crate::object::{Etag, ObjectRow};
use crate::site::Position;
use crate::site::state::{Gap, SiteProgress, WaitingChange};
use crate::{choice, numbered, record};

/// What stands in the place of a bucket in the path of a call. No bucket can have this name.
pub const SITE_PATH: &str = "_site";
/// Largest call in bytes.
pub const SITE_CALL_BYTES_MAX: usize = 96 << 20;

choice! {
    /// A call of the peer.
    pub enum SiteCall {
        /// Its position and, if it leads, its progress. The answer is a [`Greeting`].
        1 => Hello((Position, SiteProgress)),
        /// The answer is a [`CopyTaken`].
        2 => Copy(SiteCopy),
        /// Versions of the bucket with this name. The answer has a [`Likeness`] for each.
        3 => Compare((String, Vec<VersionFacts>)),
    }
}

record! {
    /// The answer to a hello.
    pub struct Greeting {
        1 => position: Position,
        /// How many changes operators have accepted. When it rises, the standby needs a copy to carry them out.
        2 => accepted: u64,
        3 => paired_s: u64,
        /// The `paired_s` of the site that it knows as its peer.
        4 => peer_paired_s: Option<u64>,
    }
}

record! {
    /// All that follows of a pair's accounts, but for the versions.
    pub struct SiteCopy {
        1 => position: Position,
        /// When it was read.
        2 => read_ms: u64,
        3 => accounts: Vec<AccountCopy>,
        /// Erasures and shreds.
        4 => orders: Vec<WaitingChange>,
        /// The standby only counts the differences.
        5 => is_trial: bool,
    }
}

record! {
    /// One account of a copy.
    pub struct AccountCopy {
        1 => name: String,
        /// Also those of its buckets. Secrets are in the form for transit, which only TLS protects.
        2 => entities: Vec<Entity>,
        3 => buckets: Vec<BucketCopy>,
    }
}

record! {
    /// One bucket of a copy. It has versioning.
    pub struct BucketCopy {
        1 => bucket: BucketId,
        2 => name: String,
        3 => location: Option<String>,
        4 => lock: Option<LockRule>,
        5 => documents: Vec<BucketDocument>,
        6 => notifications: Option<Notifications>,
    }
}

record! {
    /// What a standby has made of a copy.
    #[derive(Default)]
    pub struct CopyTaken {
        /// The buckets that take replicas.
        1 => held: Vec<BucketId>,
        2 => gaps: Vec<Gap>,
        /// An account was refused, or the time for one call was not enough: the copy must come again.
        3 => is_partial: bool,
        /// The entities, buckets and settings that have differed.
        4 => differences: u64,
    }
}

record! {
    /// What both sites must agree on about a version.
    pub struct VersionFacts {
        1 => key: String,
        /// The id that its replica has.
        2 => version: VersionId,
        3 => size_bytes: u64,
        4 => marker: bool,
        /// Absent where a replica has another one.
        5 => etag: Option<Etag>,
        6 => lock: ObjectLock,
    }
}

numbered! {
    /// How a site has a version.
    pub enum Likeness {
        Same = 1,
        Different = 2,
        Missing = 3,
    }
}

impl VersionFacts {
    /// Reads them from a row.
    pub fn of(key: &str, row: &ObjectRow) -> Self {
        let keeps_etag = !row.marker && row.made.is_none() && row.encryption.is_none_or(|it| it == Encryption::S3);
        VersionFacts {
            key: key.into(),
            version: row.version.unwrap_or(VersionId(row.request.0)),
            size_bytes: row.size_bytes,
            marker: row.marker,
            etag: keeps_etag.then(|| row.etag.clone()),
            lock: row.lock.as_deref().copied().unwrap_or_default(),
        }
    }

    /// Returns whether a copy has the same content, and is locked at least as firmly.
    pub fn are_met_by(&self, copy: &VersionFacts, now_ms: u64) -> bool {
        let running = self.lock.retention.filter(|own| own.until_ms > now_ms);
        (self.size_bytes, self.marker) == (copy.size_bytes, copy.marker)
            && self.etag.as_ref().zip(copy.etag.as_ref()).is_none_or(|(own, other)| own == other)
            && running.is_none_or(|own| copy.lock.retention.is_some_and(|other| other.until_ms >= own.until_ms))
            && (self.lock.legal_hold != Some(LegalHold::On) || copy.lock.legal_hold == Some(LegalHold::On))
    }
}
