//! The calls between the sites of a pair. Each is the body of a `PUT /_site` on the peer's S3 endpoint.

use crate::bucket::BucketDocument;
use crate::events::Notifications;
use crate::iam::Entity;
use crate::ids::{BucketId, HybridTime, VersionId};
use crate::keys::encryption::Encryption;
use crate::object::lock::{LegalHold, LockRule, ObjectLock};
use crate::object::{Etag, ObjectRow};
use crate::replication::ChangeTimes;
use crate::site::Position;
use crate::site::gaps::Gap;
use crate::site::keys::FollowKey;
use crate::site::state::{SiteProgress, WaitingChange};
use crate::{choice, numbered, record};

/// What stands in the place of a bucket in the path of a call. No bucket can have this name.
pub const SITE_PATH: &str = "_site";
/// Largest call in bytes.
pub const SITE_CALL_BYTES_MAX: usize = 96 << 20;
/// The size of the pieces in which a drill reads an object, in bytes. It is fixed, so that the digests of small ranges can't
/// be used to read an object.
pub const PIECE_BYTES: u64 = 8 << 20;
/// Most pieces of one call.
pub const PIECES_MAX: usize = 16;

choice! {
    /// A call of the peer. Those from `Latest` on are sent only if both sites have feature level 20. They name a bucket by its
    /// name.
    pub enum SiteCall {
        /// Its position and, if it leads, its progress. The answer is a [`Greeting`].
        1 => Hello((Position, SiteProgress)),
        /// The answer is a [`CopyTaken`].
        2 => Copy(SiteCopy),
        /// Versions of the bucket with this name. The answer has a [`Likeness`] for each.
        3 => Compare((String, Vec<VersionFacts>)),
        /// The answer has the [`VersionFacts`] of the latest version of each of these keys that has one.
        4 => Latest((String, Vec<String>)),
        /// The answer has a [`KeyResult`](crate::site::keys::KeyResult) for each key.
        5 => Follow((String, Vec<(String, FollowKey)>)),
        /// The answer is a [`CurrentPage`] of the objects after this key. The empty key stands before all others.
        6 => Current((String, String)),
        /// The answer is a [`Backlog`].
        7 => Backlog,
        /// The answer has the SHA-256 of each piece, or no bytes for a piece that can't be read.
        8 => Digests((String, Vec<Piece>)),
        /// The answer is the number of stripes that the site knows to be lost.
        9 => LostStripes,
    }
}

record! {
    /// Current objects, in the order of their keys.
    pub struct CurrentPage {
        1 => objects: Vec<VersionFacts>,
        2 => more: bool,
    }
}

record! {
    /// What a standby's own queues and buckets say.
    #[derive(Default)]
    pub struct Backlog {
        1 => gaps: Vec<Gap>,
        /// Some of the keys that it doubts, after the names of their buckets.
        2 => doubted: Vec<(String, Vec<String>)>,
        /// The buckets in which it has yet to find out which versions only it has.
        3 => resyncing: Vec<String>,
        /// It has emptied a deleted bucket, and removes the bucket with the next copy.
        4 => wants_copy: bool,
    }
}

record! {
    /// At most [`PIECE_BYTES`] of a version.
    pub struct Piece {
        1 => key: String,
        /// The id that its replica has.
        2 => version: VersionId,
        /// Counts the version's pieces from 0.
        3 => index: u64,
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
        /// It has feature level 20, and answers all calls.
        5 -> checks_keys: bool,
        /// How long its claim still lasts, in milliseconds.
        6 -> claim_ms: Option<u64>,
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
        /// The id by which the sites name it to each other. Entities and orders use that one too.
        1 => bucket: BucketId,
        2 => name: String,
        3 => location: Option<String>,
        4 => lock: Option<LockRule>,
        5 => documents: Vec<BucketDocument>,
        6 => notifications: Option<Notifications>,
        /// Its id at the sender, if the sender has feature level 20.
        7 -> sender_id: Option<BucketId>,
        /// The id of the standby's bucket with which the sender has compared all current versions.
        8 -> compared_with: Option<BucketId>,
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
        /// The standby's own id of each bucket in `held`, after the id that the copy has.
        5 -> own_ids: Vec<(BucketId, BucketId)>,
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
        /// Sorted. Absent if they are not to be compared.
        7 -> tags: Option<Vec<(String, String)>>,
        /// When it was first committed.
        8 -> time: Option<HybridTime>,
        /// When its tags and lock were last changed. Absent if that is not to be compared.
        9 -> changed: Option<ChangeTimes>,
        /// The site has not sent it, or a change of it, to the other site.
        10 -> is_queued: bool,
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
        let replicated = row.replicated.as_deref().cloned().unwrap_or_default();
        let mut tags = row.tags.clone();
        tags.sort();
        VersionFacts {
            key: key.into(),
            version: row.replica_id(),
            size_bytes: row.size_bytes,
            marker: row.marker,
            etag: keeps_etag.then(|| row.etag.clone()),
            lock: row.lock.as_deref().copied().unwrap_or_default(),
            tags: Some(tags),
            time: Some(row.origin_time()),
            changed: Some(replicated.changed),
            is_queued: replicated.copies.iter().any(|copy| copy.destination.is_site() && copy.lane.is_queued()),
        }
    }

    /// Returns whether a copy has the same content and tags, knows of all changes, and is locked at least as firmly.
    pub fn are_met_by(&self, copy: &VersionFacts, now_ms: u64) -> bool {
        let knows_changes = |(own, other): (ChangeTimes, ChangeTimes)| {
            other.tags >= own.tags && other.retention >= own.retention && other.legal_hold >= own.legal_hold
        };
        (self.size_bytes, self.marker) == (copy.size_bytes, copy.marker)
            && self.etag.as_ref().zip(copy.etag.as_ref()).is_none_or(|(own, other)| own == other)
            && self.changed.zip(copy.changed).is_none_or(knows_changes)
            && !self.has_other_tags_than(copy)
            && !self.is_stricter_than(copy, now_ms)
    }

    /// Returns whether both name their tags, and those differ.
    pub fn has_other_tags_than(&self, other: &VersionFacts) -> bool {
        self.tags.as_ref().zip(other.tags.as_ref()).is_some_and(|(own, other)| own != other)
    }

    /// Returns whether its lock protects it in some way in which the other one's lock does not.
    pub fn is_stricter_than(&self, other: &VersionFacts, now_ms: u64) -> bool {
        let running = self.lock.retention.filter(|own| own.until_ms > now_ms);
        let has_firmer_retention = running.is_some_and(|own| {
            other.lock.retention.is_none_or(|other| other.until_ms < own.until_ms || other.mode < own.mode)
        });
        has_firmer_retention
            || self.lock.legal_hold == Some(LegalHold::On) && other.lock.legal_hold != Some(LegalHold::On)
    }

    /// Returns whether a GET of the key answers alike at two sites, given the latest version at each.
    pub fn answer_alike(one: Option<&VersionFacts>, other: Option<&VersionFacts>, now_ms: u64) -> bool {
        match (one.filter(|it| !it.marker), other.filter(|it| !it.marker)) {
            (None, None) => true,
            (Some(one), Some(other)) => {
                one.version == other.version
                    && !one.has_other_tags_than(other)
                    && !one.is_stricter_than(other, now_ms)
                    && !other.is_stricter_than(one, now_ms)
            }
            _ => false,
        }
    }
}
