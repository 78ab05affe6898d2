//! The calls between the sites of a pair. Each is the body of a `PUT /_site` on the peer's S3 endpoint.

use crate::bucket::BucketDocument;
use crate::events::Notifications;
use crate::iam::Entity;
use crate::ids::{BucketId, HybridTime, VersionId};
use crate::keys::encryption::Encryption;
use crate::object::lock::{LegalHold, LockRule, ObjectLock};
use crate::object::{Etag, ObjectRow};
use crate::replication::{ChangeTimes, Destination};
use crate::site::Position;
use crate::site::gaps::Gap;
use crate::site::keys::FollowKey;
use crate::site::state::{SiteProgress, WaitingChange};
use crate::{choice, numbered, record};

/// The name that a call's path has in place of a bucket's name. No bucket can have this name.
pub const SITE_PATH: &str = "_site";
/// Largest call in bytes.
pub const SITE_CALL_BYTES_MAX: usize = 96 << 20;
/// The size of the pieces in which a drill reads an object, in bytes. It is fixed: a peer that could ask for the digest
/// of any small range could guess an object's content byte by byte.
pub const PIECE_BYTES: u64 = 8 << 20;
/// Most pieces of one call.
pub const PIECES_MAX: usize = 16;

choice! {
    /// A call from one site to the other. `Latest` and the calls after it are sent only if both sites have feature
    /// level 20. Those that concern one bucket begin with the bucket's name.
    pub enum SiteCall {
        /// Tells the caller's position and, if the caller leads, the progress of replication. The response is a
        /// [`Greeting`].
        1 => Hello((Position, SiteProgress)),
        /// Sends the accounts' identities and bucket settings to the standby. The response is a [`CopyTaken`].
        2 => Copy(SiteCopy),
        /// Asks whether the site has these versions of the named bucket. The response has a [`Likeness`] for each.
        3 => Compare((String, Vec<VersionFacts>)),
        /// Asks for the latest version of each key. The response has [`VersionFacts`] for the keys that have a version.
        4 => Latest((String, Vec<String>)),
        /// Tells the standby the active site's state of some keys. The response has a
        /// [`KeyResult`](crate::site::keys::KeyResult) for each key.
        5 => Follow((String, Vec<(String, FollowKey)>)),
        /// Asks for a [`CurrentPage`] of the objects after this key. The empty key starts the listing.
        6 => Current((String, String)),
        /// Asks for the standby's [`Backlog`].
        7 => Backlog,
        /// Asks for the SHA-256 of each piece. The digest of a piece that can't be read is empty.
        8 => Digests((String, Vec<Piece>)),
        /// Asks for the number of stripes that the site knows to be lost.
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
    /// The gaps and the unfinished work that a standby finds in its own queues and buckets.
    #[derive(Default)]
    pub struct Backlog {
        1 => gaps: Vec<Gap>,
        /// Some of the *doubted* keys, which may differ between the sites and must be compared. They are grouped by
        /// bucket name.
        2 => doubted: Vec<(String, Vec<String>)>,
        /// The buckets in which the standby is still searching for versions that the active site lacks, or is rewinding.
        3 => resyncing: Vec<String>,
        /// The standby asks for another copy. It has emptied a bucket that the active site deleted, and it can remove
        /// that bucket, or reuse its name, only while it applies a copy.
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
        /// When the caller was paired, as the responding site remembers it. Another time than the caller's own means
        /// that the caller has since been paired again.
        4 => peer_paired_s: Option<u64>,
        /// The responding site has feature level 20, and so supports all calls.
        5 -> checks_keys: bool,
        /// How long its claim still lasts, in milliseconds.
        6 -> claim_ms: Option<u64>,
        /// The level of the profile that it enforces, or 0 for none. Absent below feature level 22.
        7 -> profile: Option<u8>,
    }
}

record! {
    /// Everything that a standby copies from the pair's accounts, except the versions of objects.
    pub struct SiteCopy {
        1 => position: Position,
        /// When it was read.
        2 => read_ms: u64,
        3 => accounts: Vec<AccountCopy>,
        /// The erasures and shreds that the sender has ordered in these accounts.
        4 => orders: Vec<WaitingChange>,
        /// Set by a drill: the standby counts the differences, and changes nothing.
        5 => is_trial: bool,
    }
}

record! {
    /// One account of a copy.
    pub struct AccountCopy {
        1 => name: String,
        /// The account's IAM entities, including those of its buckets. Secrets are wrapped for transit, so only TLS
        /// protects them.
        2 => entities: Vec<Entity>,
        3 => buckets: Vec<BucketCopy>,
    }
}

record! {
    /// One bucket of a copy. It has versioning.
    pub struct BucketCopy {
        /// The bucket's pair id, which is the same at both sites. The copy's entities and orders use that id too.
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
    /// A standby's response to a copy.
    #[derive(Default)]
    pub struct CopyTaken {
        /// The pair ids of the buckets that now accept replicas.
        1 => held: Vec<BucketId>,
        2 => gaps: Vec<Gap>,
        /// The copy must be sent again, because an account was refused or the standby ran out of time.
        3 => is_partial: bool,
        /// The entities, buckets and settings that have differed.
        4 => differences: u64,
        /// For each bucket in `held`, its pair id and its id at the standby.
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
        /// Absent for the kinds of versions whose replicas get a different ETag, and for delete markers.
        5 => etag: Option<Etag>,
        6 => lock: ObjectLock,
        /// Sorted. Absent if they are not to be compared.
        7 -> tags: Option<Vec<(String, String)>>,
        /// When it was first committed.
        8 -> time: Option<HybridTime>,
        /// When its tags and lock were last changed. Absent if that is not to be compared.
        9 -> changed: Option<ChangeTimes>,
        /// The version, or a change of its tags or lock, is still in the site's queue for the other site.
        10 -> is_queued: bool,
    }
}

numbered! {
    /// Whether a site has a version, and whether its copy agrees with the caller's.
    pub enum Likeness {
        Same = 1,
        Different = 2,
        Missing = 3,
    }
}

impl VersionFacts {
    /// Reads them from a row, except for `is_queued`.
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
            is_queued: false,
        }
    }

    /// Reads them from a row, and says whether it is in the queue for `site`. An earlier pair's queue may not be cleared yet, but no
    /// gap counts that one.
    pub fn with_queue(key: &str, row: &ObjectRow, site: Option<&Destination>) -> Self {
        let copy = site.and_then(|site| row.copy_for(site));
        VersionFacts { is_queued: copy.is_some_and(|copy| copy.lane.is_queued()), ..VersionFacts::of(key, row) }
    }

    /// Returns whether `copy` is an adequate replica of this version. It must have the same content and tags, every
    /// change of tags and locks, and a lock that is at least as strict.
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

    /// Returns whether both records include tags, and the tags differ.
    pub fn has_other_tags_than(&self, other: &VersionFacts) -> bool {
        self.tags.as_ref().zip(other.tags.as_ref()).is_some_and(|(own, other)| own != other)
    }

    /// Returns whether this version has a longer or firmer retention than the other, or a legal hold that the other
    /// lacks.
    pub fn is_stricter_than(&self, other: &VersionFacts, now_ms: u64) -> bool {
        let running = self.lock.retention.filter(|own| own.until_ms > now_ms);
        let has_firmer_retention = running.is_some_and(|own| {
            other.lock.retention.is_none_or(|other| other.until_ms < own.until_ms || other.mode < own.mode)
        });
        has_firmer_retention
            || self.lock.legal_hold == Some(LegalHold::On) && other.lock.legal_hold != Some(LegalHold::On)
    }

    /// Returns whether a GET of a key gets the same response at two sites, given the key's latest version at each.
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
