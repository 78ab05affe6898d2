//! The table of all kinds of rows, with what a split, a backup, a restore, an erasure and the deletion of a bucket do with each.
//!
//! Splits, backups, `fsck` and the notes of a restore read their columns. A line without all columns does not compile, and a
//! test build stops when it writes a row that has no line. A change of a kind's split or backup needs a feature level.

use super::row_keys::{self, *};
use super::rows::{self, *};
use super::{FAMILIES, Family};
use crate::keys::erasures::ErasureIds;
use crate::repair::stripe_index;
use crate::replication::copy_queues;
use crate::usage::{LastReport, Stored};
use crate::{audit, events};
use plinth_protocol::access::AccessState;
use plinth_protocol::audit::{Checkpoint, GroupTrail, StreamRow};
use plinth_protocol::backup::archive::GrantRow;
use plinth_protocol::bucket::snapshots::{Derivation, Moment};
use plinth_protocol::bucket::{BucketDocument, BucketRules};
use plinth_protocol::cluster::map::{DiskRecord, PlacementGroup, ShardRecord};
use plinth_protocol::events::{Event, QueueRow};
use plinth_protocol::iam::DirectoryRow;
use plinth_protocol::keys::destruction::{Destructions, ShredRow};
use plinth_protocol::keys::encryption::KekRing;
use plinth_protocol::keys::erasure::ErasureRow;
use plinth_protocol::meta::{
    AccessKeyRow, CertificateRow, DiskHistory, JobRow, JoinTokenRow, LayoutPlan, RestoreRow, StateNote, VoterRecord,
};
use plinth_protocol::object::{BucketRow, ObjectBody, ObjectRow, PartRow, UploadRow};
use plinth_protocol::packs::PackRow;
use plinth_protocol::repair::RepairToken;
use plinth_protocol::replication::{CopyEntry, CopyQueue};
use plinth_protocol::sharing::BucketLabel;
use plinth_protocol::site::state::SiteState;
use plinth_protocol::usage::{ClassBytes, ShareUse, UsageRow};
use plinth_protocol::wire::{Wire, WireError};
use std::borrow::Cow;

type Checked = Result<(), WireError>;
/// Bytes that begin as the key of an object's row does.
type Place<'a> = Result<Cow<'a, [u8]>, WireError>;

/// A kind of row.
pub struct Kind {
    family: Family,
    /// The first byte of its keys, unless it has the family to itself.
    tag: &'static [u8],
    /// Its name for operators.
    pub name: &'static str,
    /// Decodes a key and its row.
    check: fn(&[u8], &[u8]) -> Checked,
    split: Split,
    backup: Backup,
    /// The effect of the restore of a bucket or an account.
    pub bucket_restore: Restore,
    /// The effect of the restore of a cluster.
    pub cluster_restore: Restore,
    /// The effect of an erasure on the rows about its keys.
    pub erasure: Fate,
    /// The effect of a bucket's deletion on the rows about the bucket.
    pub deletion: Fate,
}

/// The half of a split that gets a row.
#[derive(Clone, Copy)]
enum Split {
    /// The half with the object key that follows so many bytes. The rows are in the order of those keys.
    Ordered(usize),
    /// The same in another order.
    After(usize),
    /// The half with the object key that a function finds.
    Found(for<'a> fn(&'a [u8], &[u8]) -> Place<'a>),
    /// Each half goes on with a copy. So a later change must reach both, and a count or a limit is there twice.
    Both,
    /// The new half begins without it (`ranges/split.rs`).
    Left,
    /// Only the system group has it, which never splits.
    System,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Backup {
    Saved,
    /// The agent asks for what a restore needs of it, because the row itself changes too often.
    InManifest,
    Unsaved,
}

/// What a restore does with a kind of row.
#[derive(Clone, Copy)]
pub enum Restore {
    /// It comes back.
    Back,
    /// It comes back, but for this.
    BackBut(&'static str),
    /// The target keeps or makes its own.
    Own,
    /// It does not come back, and the restore says so.
    Lost,
}

/// What becomes of the rows about an erased key or a deleted bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// The deletion is refused until they are gone.
    Awaited,
    /// They go in the same commit.
    Removed,
    /// Background work or their age removes them.
    Later,
    /// They are kept for good.
    Stays,
    /// The kind is about no such thing.
    Apart,
}

macro_rules! kinds {
    ($($family:ident[$($tag:expr)?] $name:literal: $check:expr, $split:expr, $backup:ident, $bucket:expr, $cluster:expr,
        $erasure:ident, $deletion:ident;)*) => {
        const KINDS: &[Kind] = {
            use {Restore::*, Split::*};
            &[$(Kind {
                family: Family::$family,
                tag: &[$($tag)?],
                name: $name,
                check: $check,
                split: $split,
                backup: Backup::$backup,
                bucket_restore: $bucket,
                cluster_restore: $cluster,
                erasure: Fate::$erasure,
                deletion: Fate::$deletion,
            }),*]
        };
    };
}

/// Bytes of a time and of a stripe's id in a key.
const TIME: usize = size_of::<u64>();
const STRIPE: usize = size_of::<u128>();

// Family[tag] name: check, split, backup, restore of a bucket, restore of a cluster, erasure, deletion of its bucket.
kinds! {
    Objects[] "current versions": keyed::<ObjectRow>, Ordered(0), Saved, Back, Back, Removed, Awaited;
    Bodies[] "bodies": keyed::<ObjectBody>, Ordered(0), Saved, Back, Back, Removed, Awaited;
    Versions[HISTORY] "noncurrent versions and delete markers": history, Ordered(1), Saved, Back, Back, Removed, Awaited;
    Versions[INDEX] "version ids": version_id, Ordered(1), Saved, Own, Own, Later, Later;
    Versions[GONE] "positions of deleted versions": gone, After(1 + TIME), Saved, Back, Back, Later, Later;
    Uploads[] "open uploads": keyed::<UploadRow>, Ordered(0), Saved, Lost, Lost, Removed, Later;
    Parts[] "parts": keyed::<PartRow>, Ordered(0), Saved, Back, Back, Later, Later;
    Deletes[] "deferred deletes": read::<DeferredDelete>, Found(of_delete), Unsaved, Own, Own, Later, Later;
    FillIns[] "missing fragments": read::<MissingFragments>, After(STRIPE), Unsaved, Own, Own, Later, Later;
    Outbox[events::QUEUE] "queues of events": read::<QueueRow>, Left, Unsaved, Own, Own, Apart, Apart;
    Outbox[events::EVENT] "undelivered events": read::<Event>, Left, Unsaved, Lost, Lost, Later, Later;
    Outbox[copy_queues::QUEUE] "queues of replication": read::<CopyQueue>, Both, Unsaved, Own, Own, Apart, Later;
    Outbox[copy_queues::ENTRY] "the backlog of replication": read::<CopyEntry>,
        Found(of_copy), Unsaved, Lost, Lost, Later, Later;
    Outbox[ARCHIVE_ENTRY] "the archive for backups": read::<ArchiveRow>, Both, Unsaved, Own, Own, Later, Later;
    Outbox[audit::RECORD] "audit records that were not archived": read::<String>, Left, Unsaved, Own, Lost, Later, Later;
    Tokens[] "remembered outcomes": read::<Remembered>, Both, Unsaved, Own, Own, Later, Later;
    TokenExpiry[] "ends of remembered outcomes": expiring, Both, Unsaved, Own, Own, Apart, Apart;
    State[APPLIED[0]] "the applied position": read::<AppliedRow>, Both, Unsaved, Own, Own, Apart, Apart;
    State[MEMBERSHIP[0]] "the membership": |_, _| Ok(()), Both, Unsaved, Own, Own, Apart, Apart;
    State[SHARD[0]] "a shard's counters": read::<ShardRow>, Both, Unsaved, Own, Own, Apart, Apart;
    State[OPEN_BUCKETS[0]] "open buckets": read::<OpenBucketRow>, Both, Saved, Own, Own, Apart, Removed;
    State[CLOSED_BUCKET] "closed buckets": read::<ClosedBucketRow>, Both, Unsaved, Own, Own, Apart, Stays;
    State[DISCARDED_UPLOADS[0]] "discarded uploads": read::<DiscardedUpload>, Ordered(1), Saved, Own, Own, Later, Later;
    State[DISCARDED_BUCKETS[0]] "discarded buckets": read::<DiscardedBucket>, Both, Saved, Own, Own, Apart, Later;
    State[MOVED_GROUP] "moved slots": read::<MovedSlots>, Both, Unsaved, Own, Own, Apart, Apart;
    State[MOVE_SEARCH[0]] "the search for moved stripes": read::<MoveSearch>, Both, Unsaved, Own, Own, Later, Later;
    State[INDEX_FILL[0]] "the filling of the index": read::<MoveSearch>, Both, Unsaved, Own, Own, Later, Later;
    State[CONDEMNED] "condemned stripes": read::<CondemnedStripe>, Both, Unsaved, Own, Own, Later, Later;
    State[HOLD] "holds of readers": read::<HoldRow>, Ordered(1), Unsaved, Own, Own, Later, Later;
    State[KEPT_PART] "parts kept for readers": read::<PartRow>, Ordered(1), Unsaved, Own, Own, Later, Later;
    State[KEPT_UPLOAD] "uploads kept for readers": read::<KeptUpload>, After(1 + TIME), Unsaved, Own, Own, Later, Later;
    State[PARKED_COUNT] "counts of parked deletes": read::<ParkedCount>, Both, Unsaved, Own, Own, Apart, Apart;
    State[DAMAGE] "damage records": read::<DamageRow>, Found(of_damage), Unsaved, Own, Own, Later, Later;
    State[NARROW] "the queue of narrow stripes": read::<NarrowRow>, After(2), Unsaved, Own, Own, Later, Later;
    State[PACK] "packs": read::<PackRow>, Ordered(1), Unsaved, Own, Own, Later, Later;
    State[ACCOUNT_QUOTA] "a shard's copies of quotas": read::<AccountQuotaRow>, Both, Saved, Own, Own, Apart, Apart;
    State[BUCKET_RULES] "a shard's copies of rules": read::<BucketRules>, Both, Saved, Own, Own, Apart, Removed;
    State[BUCKET_KEYS] "gates and least KEK versions": read::<BucketKeysRow>, Both, Saved, Own, Own, Apart, Stays;
    State[GRANT] "backup grants": read::<GrantRow>, Both, Unsaved, Own, Lost, Apart, Apart;
    State[REVOKED_GRANT] "revoked grants": read::<RevokedGrant>, System, Unsaved, Own, Own, Apart, Apart;
    State[SNAPSHOT] "snapshots": read::<Moment>, Both, Saved, Lost, Lost, Apart, Awaited;
    State[DERIVATION] "origins of snapshots and clones": read::<Derivation>, Both, Saved, Own, Own, Later, Removed;
    State[LINK_COUNT] "counts of links": read::<LinkCount>, Ordered(1), Saved, Own, Own, Removed, Awaited;
    State[CLOSED_DERIVATION] "origins of closed buckets": read::<Derivation>, Both, Saved, Own, Own, Apart, Stays;
    State[USAGE_OFFSET] "offsets of usage": read::<UsageOffset>, Both, Saved, Own, Own, Apart, Stays;
    State[CLASS_BYTES] "bytes by storage class": read::<ClassBytes>, Left, Unsaved, Own, Own, Apart, Stays;
    State[TRAIL[0]] "the head of an audit stream": read::<GroupTrail>, Left, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::STRIPE_INDEX] "the index of stripes": indexed_stripe,
        Found(of_indexed_stripe), Unsaved, Own, Own, Later, Later;
    Registry[registry::HEADER] "operators, their roles, security settings and pools": read::<MapHeader>,
        System, Unsaved, Own, Lost, Apart, Stays;
    Registry[registry::NODE] "nodes": read::<NodeRow>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::DISK] "disks": read::<DiskRecord>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::PG] "placement groups": read::<PlacementGroup>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::SHARD] "shards": read::<ShardRecord>, System, Unsaved, Own, Own, Stays, Stays;
    Registry[registry::VOTER] "voters": read::<VoterRecord>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::WRITER] "writers": read::<WriterRow>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::BUCKET] "buckets": read::<BucketRow>, System, Saved, Back, Back, Apart, Removed;
    Registry[registry::BUCKET_ID] "buckets by id": read::<BucketName>, System, Saved, Own, Own, Apart, Removed;
    Registry[registry::ACCESS_KEY] "access keys from before the directory": read::<AccessKeyRow>,
        System, Saved, Own, Back, Apart, Apart;
    Registry[registry::JOIN_TOKEN] "join tokens": read::<JoinTokenRow>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::CERTIFICATE] "certificates": read::<CertificateRow>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::BUCKET_OF_ACCOUNT] "buckets by account": read::<BucketName>, System, Saved, Own, Own, Apart, Removed;
    Registry[registry::BUCKETS_BY_ACCOUNT] "the progress of that list": read::<BucketsByAccount>,
        System, Saved, Own, Own, Apart, Apart;
    Registry[registry::JOB] "jobs": read::<JobRow>, System, Unsaved, Own, Lost, Later, Later;
    Registry[registry::REPAIR_TOKEN] "repair tokens": read::<RepairToken>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::JOB_PART] "parts of jobs": read::<JobRow>, System, Unsaved, Own, Own, Later, Later;
    Registry[registry::DISK_HISTORY] "histories of disks": read::<DiskHistory>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::MAP_REVISION] "the map's revision": read::<MapRevision>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::MAP_STAMP] "revisions of the map's records": read::<MapStamp>,
        System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::MAP_CHANGE] "changes of the map": read::<MapStamp>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::PLAN] "layout plans": read::<LayoutPlan>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::STATE_NOTE] "reasons for states": read::<StateNote>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::DIRECTORY_HEADER] "the directory's header": read::<DirectoryHeader>,
        System, Saved, Own, Own, Apart, Apart;
    Registry[registry::DIRECTORY_ROW] "accounts, identities, policies, labels and shares": read::<DirectoryRow>,
        System, Saved, BackBut("shares and publications"), BackBut("publications and STS sessions"), Apart, Later;
    Registry[registry::DIRECTORY_STAMP] "the directory by name": read::<DirectoryStamp>,
        System, Saved, Own, Own, Apart, Later;
    Registry[registry::DIRECTORY_ACCOUNT] "the directory by account": read::<DirectoryStamp>,
        System, Saved, Own, Own, Apart, Apart;
    Registry[registry::DIRECTORY_REMOVAL] "removals from the directory": read::<DirectoryStamp>,
        System, Saved, Own, Own, Apart, Later;
    Registry[registry::KEY_OWNER] "owners of access keys": read::<KeyOwner>, System, Saved, Own, Own, Apart, Apart;
    Registry[registry::DOCUMENT] "configurations of buckets": read::<BucketDocument>,
        System, Saved, Back, Back, Apart, Removed;
    Registry[registry::KEK_RING] "KEKs": read::<KekRing>, System, Saved, Own, Own, Later, Later;
    Registry[registry::DESTRUCTIONS] "vetoes": read::<Destructions>, System, InManifest, Own, Back, Apart, Stays;
    Registry[registry::SHRED] "shreds and their certificates": read::<ShredRow>, System, Saved, Own, Lost, Apart, Stays;
    Registry[registry::DELETED_KEKS] "counts of deleted KEKs": read::<DeletedKeks>, System, Saved, Own, Own, Apart, Apart;
    Registry[registry::RESTORE] "records of restores": read::<RestoreRow>, System, Saved, Own, Back, Apart, Stays;
    Registry[registry::CHILD] "snapshots and clones by parent": read::<BucketName>, System, Saved, Own, Own, Apart, Removed;
    Registry[registry::STREAM] "audit streams": read::<StreamRow>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::CHECKPOINT] "audit checkpoints": read::<Checkpoint>, System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::ACCESS] "proposals": read::<AccessState>, System, Unsaved, Own, Lost, Later, Later;
    Registry[registry::USAGE] "usage": read::<UsageRow>, System, Unsaved, Own, Lost, Apart, Later;
    Registry[registry::STORED] "samples of stored bytes": read::<Stored>, System, Unsaved, Own, Own, Apart, Later;
    Registry[registry::USAGE_STREAM] "streams of usage reports": read::<LastReport>,
        System, Unsaved, Own, Own, Apart, Apart;
    Registry[registry::SHARE_USE] "the use of shares": read::<ShareUse>, System, Unsaved, Own, Lost, Apart, Removed;
    Registry[registry::LABEL_PLACES] "places of labels": read::<BucketLabel>, System, Saved, Own, Own, Apart, Removed;
    Registry[registry::ERASURE] "erasures": read::<ErasureRow>, System, Saved, Own, Back, Stays, Stays;
    Registry[registry::ERASURES] "ids of erasures": read::<ErasureIds>, System, Saved, Own, Own, Apart, Apart;
    Registry[registry::SITE] "the state of the pair of sites": read::<SiteState>, System, Unsaved, Own, Own, Later, Later;
}

/// The line of the table for each family and first byte. Two lines for one kind do not compile.
static LINES: [[u8; 256]; FAMILIES] = {
    let (mut lines, mut line) = ([[u8::MAX; 256]; FAMILIES], 0);
    while line < KINDS.len() {
        let of_family = &mut lines[KINDS[line].family as usize];
        if let [tag] = *KINDS[line].tag {
            assert!(of_family[tag as usize] == u8::MAX, "two kinds have one tag");
            of_family[tag as usize] = line as u8;
        } else {
            *of_family = [line as u8; 256];
        }
        line += 1;
    }
    lines
};

/// Returns the kind of the row under a key.
pub fn of(family: Family, key: &[u8]) -> Result<&'static Kind, WireError> {
    let tag = *key.first().ok_or(WireError::Truncated)?;
    KINDS.get(usize::from(LINES[family as usize][usize::from(tag)])).ok_or(WireError::UnknownVariant(tag.into()))
}

/// Checks that a row and its key can be decoded.
pub fn check_row(family: Family, key: &[u8], row: &[u8]) -> Checked {
    place_of(family, key, row)?;
    (of(family, key)?.check)(key, row)
}

/// Returns whether backups have the row under a key. They have the members of packs, but no packs.
pub fn is_backed_up(family: Family, key: &[u8]) -> bool {
    crate::packs::prefix_of(family, key).is_none()
        && of(family, key).map_or_else(|_| has_backed_up_rows(family), |kind| kind.backup == Backup::Saved)
}

pub(crate) fn has_backed_up_rows(family: Family) -> bool {
    KINDS.iter().any(|kind| kind.family == family && kind.backup == Backup::Saved)
}

/// Names what a restore with one of the two columns leaves out.
pub fn not_restored(column: fn(&Kind) -> Restore) -> Vec<&'static str> {
    let lost = |kind: &Kind| match column(kind) {
        Restore::Lost => Some(kind.name),
        Restore::BackBut(rest) => Some(rest),
        Restore::Back | Restore::Own => None,
    };
    KINDS.iter().filter_map(lost).collect()
}

/// Returns how many bytes precede the object key's place, in rows that are in the order of places.
pub(crate) fn ordered_head(family: Family, key: &[u8]) -> Option<usize> {
    if let Split::Ordered(head) = of(family, key).ok()?.split { Some(head) } else { None }
}

/// Returns the place of the object key that a row belongs to; nothing if a split does not go by one.
pub(crate) fn place_of<'a>(family: Family, key: &'a [u8], row: &[u8]) -> Result<Option<Cow<'a, [u8]>>, WireError> {
    match of(family, key)?.split {
        Split::Ordered(head) | Split::After(head) => behind(key, head).map(Some),
        Split::Found(find) => find(key, row).map(Some),
        Split::Both | Split::Left | Split::System => Ok(None),
    }
}

fn behind(key: &[u8], head: usize) -> Place<'_> {
    key.get(head..).map(Cow::Borrowed).ok_or(WireError::Truncated)
}

fn of_delete<'a>(_: &'a [u8], row: &[u8]) -> Place<'a> {
    DeferredDelete::decode(rows::fields(row)?).map(|it| row_keys::object(it.bucket, &it.key).into())
}

fn of_damage<'a>(_: &'a [u8], row: &[u8]) -> Place<'a> {
    DamageRow::decode(rows::fields(row)?).map(|it| row_keys::object(it.owner.bucket, &it.owner.key).into())
}

fn of_copy<'a>(key: &'a [u8], _: &[u8]) -> Place<'a> {
    behind(key, copy_queues::parse_entry(key)?.place)
}

fn of_indexed_stripe<'a>(key: &'a [u8], _: &[u8]) -> Place<'a> {
    stripe_index::Entry::parse(key).map(|entry| entry.place.into())
}

fn read<T: Wire>(_: &[u8], row: &[u8]) -> Checked {
    rows::fields(row).and_then(T::decode).map(drop)
}

fn keyed<T: Wire>(key: &[u8], row: &[u8]) -> Checked {
    row_keys::parse(key).and_then(|_| read::<T>(key, row))
}

fn history(key: &[u8], row: &[u8]) -> Checked {
    keyed::<ObjectRow>(row_keys::parse_history(key)?, row)
}

fn version_id(key: &[u8], row: &[u8]) -> Checked {
    keyed::<VersionRow>(row_keys::untagged(key), row)
}

fn gone(key: &[u8], row: &[u8]) -> Checked {
    keyed::<GoneVersion>(row_keys::parse_gone(key)?, row)
}

fn expiring(key: &[u8], row: &[u8]) -> Checked {
    row_keys::parse_expiry(key)?;
    // Nothing is kept of outcomes without an issue time.
    if row.is_empty() { Ok(()) } else { read::<Expiring>(key, row) }
}

fn indexed_stripe(key: &[u8], row: &[u8]) -> Checked {
    row_keys::parse(&of_indexed_stripe(key, row)?).map(drop)
}
