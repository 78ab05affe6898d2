//! The encoding of database rows: one byte of format version, then a record of tag-length fields.
//!
//! | byte     | content                                                            |
//! |----------|--------------------------------------------------------------------|
//! | 0        | [`ROW_VERSION`]; another one is refused                            |
//! | 1 …      | the record (`plinth_protocol::wire`): unknown required fields refuse |
//!
//! | family       | record                                                         |
//! |--------------|----------------------------------------------------------------|
//! | objects      | `object::ObjectRow`                                            |
//! | bodies       | `object::ObjectBody`                                           |
//! | versions     | 1 `object::ObjectRow`, 2 [`VersionRow`], 3 [`GoneVersion`]     |
//! | uploads      | `object::UploadRow`                                            |
//! | parts        | `object::PartRow`                                              |
//! | deletes      | [`DeferredDelete`]                                             |
//! | fill-ins     | [`MissingFragments`]                                              |
//! | tokens       | [`Remembered`]                                                 |
//! | token-expiry | [`Expiring`] of a request with an issue time, else zero bytes   |
//! | state        | 1 [`AppliedRow`], 2 the Raft membership as it was given (no version byte), 3 [`ShardRow`], 16 [`OpenBucketRow`], 17 [`ClosedBucketRow`], 18 [`DiscardedUpload`], 19 [`DiscardedBucket`], 20 [`MovedSlots`], 21 and 22 [`MoveSearch`], 40 [`CondemnedStripe`], 42 [`HoldRow`], 43 `object::PartRow`, 44 [`KeptUpload`], 45 [`ParkedCount`], 60 [`AccountQuotaRow`], 70 `bucket::BucketRules`, 100 [`BucketKeysRow`], 238 [`UsageOffset`] |
//! | registry     | 1 [`MapHeader`], 2 [`NodeRow`], 3 `map::DiskRecord`, 4 `map::PlacementGroup`, 5 `map::ShardRecord`, 6 `meta::VoterRecord`, 7 [`WriterRow`], 8 `object::BucketRow`, 9 [`BucketName`], 10 `meta::AccessKeyRow`, 11 `meta::JoinTokenRow`, 12 `meta::CertificateRow`, 20 [`BucketName`], 21 [`BucketsByAccount`], 30 and 32 `meta::JobRow`, 50 no bytes, 40 `meta::DiskHistory`, 150 `meta::LayoutPlan`, 200 `bucket::BucketDocument`, 210 `encryption::KekRing`, 211 `destruction::Destructions`, 212 `destruction::ShredRow`, 213 [`DeletedKeks`] |
//! | registry     | changes of the map: 140 [`MapRevision`], 141 and 142 [`MapStamp`] |
//! | registry     | 225 `meta::RestoreRow`, 242 `access::AccessState`; 240 and 241: see `audit.rs` |
//! | registry     | the IAM directory: 190 [`DirectoryHeader`], 191 `iam::DirectoryRow`, 192 to 194 [`DirectoryStamp`], 195 [`KeyOwner`] |
//!
//! A row that is rewritten in place goes through [`Kept`], which carries the ignorable fields that
//! this version does not know from the old bytes to the new ones. Rows that replace another row of
//! their key (a new object, a new part) start afresh.

use super::Family;
use crate::StateError;
use bytes::Bytes;
use plinth_protocol::bucket::quotas::{CountedParts, Quota, QuotaUsage};
use plinth_protocol::cluster::map::{MovedSlot, NodeRecord};
use plinth_protocol::meta::{GarbagePeriods, LeftCopies, Outcome, ReadHold, Recovery, RevokedCertificate};
use plinth_protocol::object::lock::ObjectLock;
use plinth_protocol::record;
use plinth_protocol::stripe::{Code, Owner, StripeRef};
use plinth_protocol::wire::{Fields, Record, Wire, WireError, encode_varint};
use plinth_protocol::{BucketId, ClusterId, DiskId, Epoch, HybridTime, NodeId, PgId, UploadId, VersionId, WriterId};

/// The format version that this code writes and reads.
pub const ROW_VERSION: u8 = 1;

record! {
    /// Stripes that nothing refers to any more, or copies that a slot has left behind.
    pub struct DeferredDelete {
        1 => at: HybridTime,
        /// The object that they belonged to: decides which shard the row goes to at a split.
        2 => bucket: BucketId,
        3 => key: String,
        4 => stripes: Vec<StripeRef>,
        /// The part that a condemned stripe was written for, where it was one.
        5 -> upload: Option<UploadId>,
        6 -> part: Option<u16>,
        /// Only these copies of the one stripe: it lives on.
        7 => copies: Option<LeftCopies>,
        /// When the object was committed that has gone with them. Without it, every hold on the key counts.
        32 -> version: Option<HybridTime>,
        /// The version id that a condemned stripe was written for, if it names one.
        70 => id: Option<VersionId>,
        /// The lock that the object had, which must not protect it any more.
        73 => lock: Option<ObjectLock>,
        /// The entry of a pack that the object had, or that was written for it in vain. There are no stripes then.
        80 => release: Option<plinth_protocol::packs::Release>,
    }
}

record! {
    /// A version id of a key.
    pub struct VersionRow {
        /// The time of its version, which is its position in the key's history.
        1 => modified: HybridTime,
        /// Its body refers to stripes.
        2 => stripes: bool,
        /// It has been deleted; a [`GoneVersion`] says when this row goes.
        3 => gone: bool,
    }
}

record! {
    /// A deleted version whose position is still known.
    pub struct GoneVersion {
        1 => modified: HybridTime,
    }
}

record! {
    /// The safe point of a shard, and what is counted since it has one.
    pub struct SafePoint {
        1 => at: HybridTime,
        2 => periods: GarbagePeriods,
        /// Rows of [`HoldRow`].
        3 => holds: u64,
        /// Bytes of the deleted objects in deferred deletes that were requested after `counted_after`.
        4 => pending_bytes: u64,
        5 => counted_after: HybridTime,
    }
}

record! {
    /// A hold, and when it ends unless it is renewed.
    pub struct HoldRow {
        1 => hold: ReadHold,
        2 => until: HybridTime,
        /// When the read began, or an earlier time.
        3 => began: HybridTime,
    }
}

record! {
    /// A deleted object whose part rows are kept for those who still read it.
    pub struct KeptUpload {
        1 => bucket: BucketId,
        2 => key: String,
        3 => upload: UploadId,
        /// When the object was committed.
        4 => version: HybridTime,
    }
}

record! {
    /// How many deletes wait for a disk.
    pub struct ParkedCount {
        1 => disk: DiskId,
        2 => rows: u64,
    }
}

record! {
    /// A stripe that was condemned.
    pub struct CondemnedStripe {
        /// The time of its deferred delete.
        1 => at: HybridTime,
    }
}

record! {
    /// A stripe of which some fragments are not durable yet, or still on disks that are being emptied.
    pub struct MissingFragments {
        1 => at: HybridTime,
        2 => owner: Owner,
        3 => stripe: StripeRef,
    }
}

record! {
    /// The damage record of a stripe.
    pub struct DamageRow {
        1 => owner: Owner,
        2 => bad: Vec<plinth_protocol::repair::damage::BadFragment>,
        /// Whether the stripe has too few fragments without the bad ones, and would have enough with them.
        3 => is_lost: bool,
    }
}

record! {
    /// An object or part that waits to be widened.
    pub struct NarrowRow {
        1 => owner: Owner,
        /// The payload bytes of all its stripes.
        2 => bytes: u64,
    }
}

record! {
    /// The first outcome of a request, token or upload.
    pub struct Remembered {
        1 => expires: HybridTime,
        2 => outcome: Outcome,
        /// What a repetition must equal to be one: hash of a token's parameters or an upload's part list.
        3 => parameters: Option<u128>,
    }
}

record! {
    /// What is known of a remembered request beside its expiry; no bytes at all where it is nothing.
    pub struct Expiring {
        /// When the request was issued, in the group's time.
        1 -> issued: Option<HybridTime>,
    }
}

record! {
    /// A place in a group's log: the term and the leader that wrote the entry, and its index.
    pub struct LogPosition {
        1 => term: u64,
        2 => leader: NodeId,
        3 => index: u64,
    }
}

record! {
    /// How far the log is applied.
    pub struct AppliedRow {
        1 => position: LogPosition,
        /// The last command's time; later commands are stamped later.
        2 => time: HybridTime,
    }
}

record! {
    /// Fence and counters of a group.
    pub struct ShardRow {
        1 => fence: WriterId,
        2 => objects: u64,
        3 => object_bytes: u64,
        4 => uploads: u64,
        5 => deferred_deletes: u64,
        6 => fill_ins: u64,
        /// Remembered outcomes of requests, client tokens, finished uploads.
        7 => requests: u64,
        8 => tokens: u64,
        9 => finished_uploads: u64,
        /// No remembered outcome of that kind expires before this.
        10 => requests_due: Option<HybridTime>,
        11 => tokens_due: Option<HybridTime>,
        12 => uploads_due: Option<HybridTime>,
        /// The rules that mutations are decided by; none = those of the first version.
        13 -> rules: Option<u32>,
        /// Rows of [`DiscardedUpload`] and [`DiscardedBucket`].
        14 -> discards: Option<u64>,
        /// The newest issue time of a request whose outcome has been forgotten, by age or by number: what was issued
        /// then or before, and is not remembered, is not decided.
        20 -> forgotten: Option<HybridTime>,
        /// Milliseconds by which expiry stays behind the group's time, since jumps that nobody has confirmed.
        21 -> expiry_held_ms: Option<u64>,
        /// The moves of slots that the shard knows of; none = 0.
        22 -> moves: Option<u64>,
        /// Whether rows from before the last of them wait to be looked through.
        23 -> searches: bool,
        /// Stripes that lack as many fragments as their code bears.
        24 -> exposed: Option<u64>,
        /// Stripes that have lost more.
        25 -> lost: Option<u64>,
        /// Stripes with fragments on disks that are being emptied.
        26 -> away: Option<u64>,
        /// Rows of [`MissingFragments`].
        27 -> degraded: Option<u64>,
        /// When the last search ended, and how many of the rows that there were then are left.
        28 -> searched: Option<HybridTime>,
        29 -> unsettled: Option<u64>,
        /// The recovery that nobody has confirmed: nothing that was deleted is destroyed until then.
        30 => recovered: Option<Recovery>,
        /// The system group's: what a recovery adds to log indexes where they must never come twice; none = 0.
        31 => indexes_skipped: Option<u64>,
        /// The moves of slots after which nothing is left to write; a stripe that comes late from before them is
        /// degraded.
        32 -> settled: Option<u64>,
        /// When something was last left on a disk that its slot has left: a copy, or a stripe to be deleted.
        33 -> left_at: Option<HybridTime>,
        /// Absent before feature level 4.
        34 => safe_point: Option<SafePoint>,
        /// Rows of [`CondemnedStripe`]. Each has a deferred delete.
        40 -> condemned: Option<u64>,
        /// Rows of [`DamageRow`], and those of them that are lost.
        41 => damaged: Option<u64>,
        42 => damaged_lost: Option<u64>,
        /// Milliseconds of all jumps of time, confirmed or not, since the shard has had a bucket with object lock.
        70 => jumped_ms: Option<u64>,
        /// Absent until a backup agent follows the group for the first time.
        120 => archive: Option<plinth_protocol::backup::archive::ArchiveState>,
        /// Whether the index of stripes has all rows. Absent until it is begun.
        130 => is_indexed: Option<bool>,
        /// Absent before feature level 15: the shard takes any key.
        140 => range: Option<Box<plinth_protocol::cluster::ranges::ShardRange>>,
        /// Present while rows are left that a split has given to the other half.
        141 => trim: Option<Box<TrimWalk>>,
        /// Whether it has sealed any placement group.
        150 -> has_sealed: bool,
        /// Whether a scrub has found that the index of stripes differs from the rows.
        160 => is_index_wrong: bool,
        /// Rows of [`NarrowRow`], and their bytes; absent while there are none.
        170 => narrow: Option<plinth_protocol::meta::NarrowCount>,
        /// Absent until the first count of small objects, and again after a recovery.
        180 => packing: Option<PackCounting>,
        /// The time of a recovery that no census has checked, in milliseconds.
        190 => unchecked_recovery_ms: Option<u64>,
        /// Absent before feature level 22.
        200 => clock: Option<ClockRow>,
    }
}

record! {
    /// What a group knows about its time.
    #[derive(Default)]
    pub struct ClockRow {
        1 => note: plinth_protocol::cluster::calendar::ClockNote,
        /// The longest gaps in its log, oldest first.
        2 => gaps: Vec<plinth_protocol::cluster::calendar::LogGap>,
        /// For each correction: [`ShardRow::jumped_ms`] when the group took it, and the milliseconds that it skips.
        3 => corrections: Vec<(u64, u64)>,
    }
}

record! {
    /// A shard's counts of small objects and packs.
    pub struct PackCounting {
        1 => counts: plinth_protocol::packs::PackCounts,
        /// Until they are complete: the key of the last body that they include.
        2 => after: Option<Bytes>,
    }
}

record! {
    /// How far the rows of the other half of a split are removed.
    #[derive(Default)]
    pub struct TrimWalk {
        /// Its position among the stages of `ranges/trim.rs`, and the first row there that has not been seen.
        1 => stage: u8,
        2 => from: Option<Bytes>,
        3 => removed: u64,
    }
}

record! {
    /// What is added, modulo 2⁶⁴, to a shard's counts of a bucket that it shares, so that the sum over the shards is exact. The
    /// new half of a split begins with minus all that it has inherited, and each half adds what it trims.
    #[derive(Default, Copy)]
    pub struct UsageOffset {
        1 => objects: u64,
        2 => bytes: u64,
        3 => markers: u64,
    }
}

record! {
    /// By how much a shard may let a bucket grow that it shares.
    #[derive(Default, Copy)]
    pub struct QuotaRoom {
        1 => free: QuotaUsage,
        /// The round whose grant it would take.
        2 => round: Option<u128>,
    }
}

record! {
    /// A pause of a bucket's writes for a snapshot.
    #[derive(Copy)]
    pub struct WritePause {
        1 => round: u128,
        2 => until: HybridTime,
    }
}

record! {
    /// An entry of the archive.
    pub struct ArchiveRow {
        1 => entry: plinth_protocol::backup::archive::ArchivedEntry,
        /// The group's totals before its log entry.
        2 => before: plinth_protocol::backup::archive::ArchiveTotals,
    }
}

record! {
    /// A former backup agent. It may still have KEKs.
    pub struct RevokedGrant {
        1 => name: String,
        2 => at: HybridTime,
    }
}

record! {
    /// Slots of a placement group that have moved.
    pub struct MovedSlots {
        1 => slots: Vec<MovedSlot>,
        /// The generation of the group that they are of.
        2 => generation: u32,
        /// A search by the index has been through the group since, and no stripe of it is lost.
        3 => is_searched: bool,
        /// The shard has no stripe in the group, and takes none.
        4 -> is_sealed: bool,
    }
}

record! {
    /// How far the rows have been looked through that were there when slots moved: objects first, then parts. The walk that
    /// fills the index of stripes has the same record.
    #[derive(Default)]
    pub struct MoveSearch {
        1 => parts: bool,
        /// The last row that has been seen.
        2 => after: Option<Bytes>,
        /// Stripes found so far that have lost more fragments than their code bears.
        3 => lost: u64,
        /// The search goes through the index instead, in the placement groups that have changed. A rebuild of the index
        /// goes through all its entries before the rows.
        4 => by_index: bool,
        /// The rows that the filling of the index has passed.
        5 => passed: Option<u64>,
    }
}

record! {
    /// A bucket that the shard serves, and its live objects here.
    pub struct OpenBucketRow {
        1 => opened: HybridTime,
        2 => objects: u64,
        3 => bytes: u64,
        /// The change that opened it last; none = 0.
        4 -> attempt: Option<u64>,
        /// Present while its account has some quota.
        60 => quota: Option<BucketQuota>,
        /// Delete markers; noncurrent versions count as objects. None = 0.
        70 => markers: Option<u64>,
        /// Whether the shard has a row with its rules.
        71 => has_rules: bool,
        /// The lowest version of its KEK that a new envelope may have.
        100 => min_kek_version: Option<u32>,
        /// Present while a shred checks it, and afterwards.
        101 => gate: Option<plinth_protocol::keys::destruction::Gate>,
        /// The time of the last snapshot that was taken of it. New versions get later ones.
        140 => snapshot_at: Option<HybridTime>,
        /// The latest time of the versions that have come with a time in the future.
        141 => ahead: Option<HybridTime>,
        /// The time of the last entry in which a restore has written a version. The row of that has its old time, so only this
        /// tells a later restore that the entry has made it.
        360 -> imported_at: Option<HybridTime>,
        361 => pause: Option<WritePause>,
    }
}

record! {
    /// How many versions of its key link to a version. There is no row for none.
    pub struct LinkCount {
        1 => links: u64,
    }
}

record! {
    /// The minimum version and the gate of a bucket, which hold whether it is open or not.
    #[derive(Default, Copy)]
    pub struct BucketKeysRow {
        1 => min_version: Option<u32>,
        2 => gate: Option<plinth_protocol::keys::destruction::Gate>,
        /// The step of a shred that has set the gate.
        3 => step: u64,
    }
}

record! {
    /// How many deleted buckets of an account still have a KEK.
    pub struct DeletedKeks {
        1 => count: u64,
    }
}

record! {
    /// How a bucket is counted for quotas.
    pub struct BucketQuota {
        1 => account: String,
        /// The bucket's own.
        2 => quota: Quota,
        3 => parts: CountedParts,
        /// Counts only if several shards hold the bucket; none is no room.
        4 => room: Option<QuotaRoom>,
    }
}

record! {
    /// An account that has counted buckets in this shard.
    #[derive(Default)]
    pub struct AccountQuotaRow {
        1 => quota: Quota,
        /// The number of these buckets, and their sum.
        2 => buckets: u64,
        3 => used: QuotaUsage,
        /// What it held in other shards when the leader last looked.
        4 => elsewhere: QuotaUsage,
        /// The system group's time at which the quotas were these.
        5 => as_of: Option<HybridTime>,
    }
}

record! {
    /// A bucket that a numbered change has closed here: what came before it stays refused. The row
    /// outlives the bucket, whose id is never used again.
    pub struct ClosedBucketRow {
        1 => attempt: u64,
    }
}

record! {
    /// An upload whose part rows wait to be taken apart: all of them or, where it has become the key's
    /// current object, those that the object does not list.
    pub struct DiscardedUpload {
        1 => at: HybridTime,
        /// Parts below this number have been seen.
        2 -> from: Option<u16>,
        /// When it was committed as an object, where that object has gone.
        32 -> version: Option<HybridTime>,
        /// As [`DeferredDelete::lock`].
        73 => lock: Option<ObjectLock>,
    }
}

record! {
    /// A bucket whose open uploads wait to be taken apart: those from before the bucket was opened last, all
    /// of them where it is closed.
    pub struct DiscardedBucket {
        /// The uploads were begun at this time or before.
        1 => at: HybridTime,
        /// Uploads up to this row's key have been seen.
        2 -> after: Option<Bytes>,
    }
}

record! {
    /// The cluster map but for its lists, and the system group's counters.
    pub struct MapHeader {
        1 => cluster: ClusterId,
        2 => epoch: Epoch,
        3 => code: Code,
        4 => fragment_bytes_max: u32,
        5 => name: String,
        6 => voters: Vec<NodeId>,
        7 => feature_level: u32,
        /// The id of the next new node.
        8 => next_node: NodeId,
        /// The id of the next writer.
        9 => next_writer: WriterId,
        /// The deny list.
        16 -> denied: Vec<NodeId>,
        17 -> revoked: Vec<RevokedCertificate>,
        /// The lowest number of the next placement group; none = one more than the highest.
        18 -> next_pg: Option<PgId>,
        /// As in the map.
        25 -> guards_replicas: bool,
        26 -> security: Option<Box<plinth_protocol::access::Security>>,
        27 => pools: Option<Box<plinth_protocol::cluster::pools::Pools>>,
        28 -> sets: Vec<plinth_protocol::cluster::sets::MetaSet>,
        29 -> removed_moves: Option<u64>,
        30 => calendar: plinth_protocol::cluster::calendar::Calendar,
    }
}

record! {
    /// The revision of the map, and since when its changes are known.
    pub struct MapRevision {
        1 => revision: u64,
        /// Readers of an earlier revision get the whole map, and plans of an earlier epoch are refused.
        2 => first: MapStamp,
    }
}

record! {
    /// The counters of the IAM directory.
    #[derive(Default)]
    pub struct DirectoryHeader {
        /// The number of the latest change.
        1 => number: u64,
        /// What all entities weigh.
        2 => bytes: u64,
        /// Removals that are remembered.
        3 => removals: u64,
        /// The number of the latest removal that is forgotten.
        4 => horizon: u64,
    }
}

record! {
    /// The latest change of an entity or an account, and what it weighs.
    #[derive(Default)]
    pub struct DirectoryStamp {
        1 => number: u64,
        2 => bytes: u64,
        /// Until this time only operators change the account.
        3 => reserved_until_ms: Option<u64>,
    }
}

record! {
    /// The account that an access key belongs to.
    pub struct KeyOwner {
        1 => account: String,
    }
}

record! {
    /// When a node, a disk or a placement group has changed last.
    pub struct MapStamp {
        1 => revision: u64,
        /// The epoch of its last change in more than statistics.
        2 => epoch: Epoch,
    }
}

record! {
    /// A node, and what proves that it is the node.
    pub struct NodeRow {
        /// The record without its public key, which stands here.
        1 => node: NodeRecord,
        /// SHA-256 of the public key in the node's certificate.
        2 => public_key: Option<[u8; 32]>,
    }
}

record! {
    /// A writer that has been handed out.
    pub struct WriterRow {
        1 => node: NodeId,
        2 => at: HybridTime,
    }
}

record! {
    /// The name of a bucket, under its id.
    pub struct BucketName {
        1 => name: String,
    }
}

record! {
    /// How far the names of buckets by account are complete: a database of an older version has none.
    pub struct BucketsByAccount {
        /// The last name that has been looked at, while it is not.
        1 => through: Option<String>,
        2 => complete: bool,
    }
}

/// Returns a record's row.
pub fn encode<T: Wire>(record: &T) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    out.push(ROW_VERSION);
    record.encode(&mut out);
    out
}

/// Returns the fields of a row, after the version byte.
pub fn fields(row: &[u8]) -> Result<&[u8], WireError> {
    match row.split_first() {
        Some((&ROW_VERSION, fields)) => Ok(fields),
        Some((&other, _)) => Err(WireError::UnknownVariant(u64::from(other))),
        None => Err(WireError::Truncated),
    }
}

/// Reads a record from its row.
pub fn decode<T: Wire>(family: Family, row: &[u8]) -> Result<T, StateError> {
    fields(row).and_then(T::decode).map_err(|source| StateError::Row { family: family.name(), source })
}

/// Returns an adapter for `map_err` that names the family of an unreadable key or row.
pub fn unreadable(family: Family) -> impl FnOnce(WireError) -> StateError {
    move |source| StateError::Row { family: family.name(), source }
}

/// A record together with the ignorable fields of its row that this version does not know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kept<T> {
    /// What this version knows.
    pub record: T,
    unknown: Vec<(u64, Vec<u8>)>,
}

impl<T: Record> Kept<T> {
    /// Wraps a new record.
    pub fn new(record: T) -> Self {
        Kept { record, unknown: Vec::new() }
    }

    /// Reads a row.
    pub fn decode(family: Family, row: &[u8]) -> Result<Self, StateError> {
        fields(row).and_then(Self::decode_fields).map_err(unreadable(family))
    }

    /// Reads a record's fields, without version byte.
    pub fn decode_fields(input: &[u8]) -> Result<Self, WireError> {
        let record = T::decode(input)?;
        let mut unknown = Vec::new();
        let mut fields = Fields::new(input);
        while let Some(field) = fields.next()? {
            if !T::TAGS.contains(&field.tag) {
                unknown.push((field.tag, field.value.to_vec()));
            }
        }
        Ok(Kept { record, unknown })
    }

    /// Returns the row, unknown fields in their places.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![ROW_VERSION];
        self.encode_fields(&mut out);
        out
    }

    /// Appends the record's fields, without version byte.
    pub fn encode_fields(&self, out: &mut Vec<u8>) {
        if self.unknown.is_empty() {
            return self.record.encode(out);
        }
        let known = self.record.to_wire();
        let mut fields = Fields::new(&known);
        let mut unknown = self.unknown.iter().peekable();
        while let Some(field) = fields.next().expect("a record reads back its own bytes") {
            while let Some((tag, value)) = unknown.next_if(|(tag, _)| *tag < field.tag) {
                encode_raw(*tag, true, value, out);
            }
            encode_raw(field.tag, field.ignorable, field.value, out);
        }
        for (tag, value) in unknown {
            encode_raw(*tag, true, value, out);
        }
    }
}

fn encode_raw(tag: u64, ignorable: bool, value: &[u8], out: &mut Vec<u8>) {
    encode_varint(tag << 1 | u64::from(ignorable), out);
    encode_varint(value.len() as u64, out);
    out.extend_from_slice(value);
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::wire::encode_field;

    record! {
        /// A later version of `BucketName`.
        pub struct Newer {
            1 => name: String,
            2 -> hint: Option<String>,
            5 -> more: Option<u32>,
        }
    }
    record! {
        /// What this version knows of `Newer`.
        pub struct Older {
            1 => name: String,
            3 => rank: Option<u32>,
        }
    }

    #[test]
    fn rewriting_keeps_unknown_ignorable_fields_in_their_places() {
        let newer = Newer { name: "a".into(), hint: Some("h".into()), more: Some(9) };
        let mut row = Kept::<Older>::decode(Family::Registry, &encode(&newer)).unwrap();
        row.record.name = "b".into();
        let rewritten: Newer = decode(Family::Registry, &row.encode()).unwrap();
        assert_eq!(rewritten, Newer { name: "b".into(), ..newer });
        row.record.rank = Some(4);
        let tags = |bytes: &[u8]| {
            let mut fields = Fields::new(&bytes[1..]);
            std::iter::from_fn(|| fields.next().unwrap().map(|field| field.tag)).collect::<Vec<_>>()
        };
        assert_eq!(tags(&row.encode()), [1, 2, 3, 5]);
    }

    #[test]
    fn unknown_version_and_required_field_refuse() {
        let mut row = encode(&BucketName { name: "a".into() });
        encode_field(9, false, &1u64, &mut row);
        assert!(matches!(
            decode::<BucketName>(Family::Registry, &row),
            Err(StateError::Row { family: "registry", source: WireError::UnknownField(9) })
        ));
        row[0] = ROW_VERSION + 1;
        assert!(decode::<BucketName>(Family::Registry, &row).is_err());
        assert!(decode::<BucketName>(Family::Registry, &[]).is_err());
    }
}
