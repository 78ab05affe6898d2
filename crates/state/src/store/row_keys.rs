//! The encoding of database keys: byte strings that sort in the same order as the values that they encode.
//!
//! Rows that belong to an object key, in every family:
//!
//! | bytes    | content                                                                        |
//! |----------|--------------------------------------------------------------------------------|
//! | 8        | bucket id, big-endian                                                          |
//! | variable | object key in UTF-8; a byte 00 is written as 00 FF                             |
//! | 2        | 00 01: end of the object key                                                   |
//! | variable | suffix: none in objects; in bodies the version id (16, big-endian), unless it has none; upload id (16, big-endian) in uploads; upload id and part number (2, big-endian) in parts |
//!
//! Since the end mark sorts before every continuation of a key, keys keep the order of their UTF-8
//! bytes, and all rows of one object key stand together: a shard splits between keys, never inside one.
//!
//! Other families:
//!
//! | family       | key                                                                               |
//! |--------------|-----------------------------------------------------------------------------------|
//! | versions     | tag 1: 1, the key of an object and its time 8, inverted: history; 2 and the key of a body: index; 3, a hybrid time 8 and the key of a body: a deleted version's position |
//! | deletes      | hybrid time 8, log index 8, number within the entry 4; all big-endian. Of a condemned stripe: hybrid time 8, stripe id 16. Parked: FF, disk id 16, the key that it had |
//! | fill-ins     | stripe id 16, big-endian, then the key of the row that refers to the stripe       |
//! | tokens       | kind 1 (1 request, 2 client token, 3 finished upload), id 16                      |
//! | token-expiry | kind 1, expiry as hybrid time 8, id 16                                            |
//! | state        | tag 1: 1 applied, 2 membership, 3 shard; 16 and a bucket id 8: open bucket; 17 likewise: closed bucket; 18 and the key of an upload: discarded upload; 19 and a bucket id 8: discarded bucket; 20 and a placement group 4: its moved slots; 21: rows to be looked through since; 40 and a stripe id 16: condemned stripe; 42, the key of an object, version 8, beginning of the read 8, node 8 and read 16: hold; 43 and the key of a part: kept part; 44, a hybrid time 8 and the key of an upload: kept upload; 45 and a disk id 16: count of parked deletes; 46 and a stripe id 16: damage record; 60 and an account's name: its quota; 70 and a bucket id 8: its rules; 100 likewise: its minimum version and gate |
//! | state        | snapshots: 234, the bucket id 8 of a source and a hybrid time 8: a snapshot; 235 and a bucket id 8: what a snapshot or clone is made from; 236 and the key of a body: the links to it within its bucket; 237 and a bucket id 8: as 235, once the bucket is closed |
//! | state        | 238 and a bucket id 8: the offset of its usage, if several shards hold it |
//! | registry     | tag 1: 1 header; 2 node 8; 3 disk 16; 4 placement group 4; 5 shard 8; 6 voter 8; 7 writer 8; 8 bucket name; 9 bucket id 8; 10 access key id; 11 join token's hash 32; 12 certificate's serial number 16; 20 account as an object key is written, 00 01, bucket name; 21 progress of 20; 30 job 8; 31 repair token of a node 8; 40 disk's history 16; 150 layout plan 8; 200 bucket id 8, kind 1 and id of a document; 210 versions of the KEK of a bucket id 8, or without one of the secrets; 211 key clock and vetoes; 212 shred 8; 213 an account's name: count of its deleted KEKs |
//! | state, outbox | 220 and 221: grants and the archive; see `backup/grants.rs` and `backup/archive.rs` |
//! | registry     | 234, a bucket id 8 and that of a snapshot or clone of it 8: its name |
//! | registry     | changes of the map: 140 its revision; 141 and the key of a node, disk or placement group; 142, revision 8 and such a key |
//! | registry     | 225 and an id 16: a restore; 242: the proposals |
//! | registry     | 32, a job 8 and a number 2: a part of the job |
//! | state, registry | 22 and 50: a shard's index of stripes; see `repair/stripe_index.rs` |
//! | state, outbox, registry | 240 and 241: the audit trail; see `audit.rs` |
//! | state, registry | 239, and 243 to 246: usage, see `usage.rs`; 247: see `sharing.rs`; 248 and 249: see `keys/erasures.rs` |
//! | registry     | the IAM directory: 190 its header; 191 row by number 8; 192 account as in 20, kind 1, name; 193 account; 194 removal by number 8; 195 access key id |

use super::{KeyRange, successor};
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::iam::EntityKey;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::meta::Member;
use plinth_protocol::meta::ReadHold;
use plinth_protocol::wire::WireError;
use plinth_protocol::{
    BucketId, DiskId, GroupId, HybridTime, JobId, NodeId, PgId, StripeId, UploadId, VersionId, WriterId,
};
use std::borrow::Cow;

/// Ends an object key; sorts before every continuation.
const END: [u8; 2] = [0, 1];
/// First two bytes after [`END`]: bounds the rows of one object key.
const BEHIND_END: [u8; 2] = [0, 2];
/// What a byte 00 inside an object key is written as.
const ESCAPED_ZERO: [u8; 2] = [0, 0xff];

fn escape(bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.contains(&0) {
        return out.extend_from_slice(bytes);
    }
    for &byte in bytes {
        match byte {
            0 => out.extend_from_slice(&ESCAPED_ZERO),
            _ => out.push(byte),
        }
    }
}

fn start(bucket: BucketId, key: &str, room: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(8 + key.len() + 2 + room);
    out.extend_from_slice(&bucket.0.to_be_bytes());
    escape(key.as_bytes(), &mut out);
    out
}

/// Returns the key of a current object's row, and of the body that has no id.
pub fn object(bucket: BucketId, key: &str) -> Vec<u8> {
    let mut out = start(bucket, key, 0);
    out.extend_from_slice(&END);
    out
}

/// Returns the key of a body. The id of the `null` version counts as none.
pub fn body(bucket: BucketId, key: &str, id: Option<VersionId>) -> Vec<u8> {
    match id.filter(|id| *id != VersionId::NULL) {
        Some(id) => upload(bucket, key, UploadId(id.0)),
        None => object(bucket, key),
    }
}

/// Takes the id out of the suffix of a body's key.
pub fn parse_body_id(suffix: &[u8]) -> Result<Option<VersionId>, WireError> {
    (!suffix.is_empty()).then(|| parse_upload(suffix).map(|id| VersionId(id.0))).transpose()
}

/// What the keys of noncurrent versions and delete markers begin with in the versions family.
pub const HISTORY: u8 = 1;
/// What the keys of the index of version ids begin with there.
pub const INDEX: u8 = 2;
/// What the keys of the positions of deleted versions begin with there.
pub const GONE: u8 = 3;

/// Returns the key of a noncurrent version or a delete marker. The newest of an object key comes first.
pub fn history(bucket: BucketId, key: &str, modified: HybridTime) -> Vec<u8> {
    [&[HISTORY][..], &object(bucket, key), &(!modified.0).to_be_bytes()].concat()
}

/// Returns the range of an object key's history.
pub fn history_of(bucket: BucketId, key: &str) -> KeyRange {
    KeyRange::of_prefix(&in_history(&object(bucket, key)))
}

/// Returns the place in the history that corresponds to one in the objects family.
pub fn in_history(place: &[u8]) -> Vec<u8> {
    tagged(HISTORY, place)
}

/// Returns the key in the objects family that a key of the history belongs to.
pub fn parse_history(bytes: &[u8]) -> Result<&[u8], WireError> {
    untagged(bytes).split_last_chunk::<8>().map(|(object, _)| object).ok_or(WireError::Truncated)
}

/// Returns the key of a body's row in the index.
pub fn index(body: &[u8]) -> Vec<u8> {
    tagged(INDEX, body)
}

/// Returns the key under which the position of a version waits that was deleted at a time.
pub fn gone(at: HybridTime, body: &[u8]) -> Vec<u8> {
    [&[GONE][..], &at.0.to_be_bytes(), body].concat()
}

/// Takes the key of the body out of such a key.
pub fn parse_gone(bytes: &[u8]) -> Result<&[u8], WireError> {
    untagged(bytes).get(size_of::<u64>()..).ok_or(WireError::Truncated)
}

/// Returns a key without its first byte.
pub fn untagged(bytes: &[u8]) -> &[u8] {
    bytes.get(1..).unwrap_or_default()
}

/// Returns the key of an upload's row.
pub fn upload(bucket: BucketId, key: &str, upload: UploadId) -> Vec<u8> {
    let mut out = start(bucket, key, 16);
    out.extend_from_slice(&END);
    out.extend_from_slice(&upload.0.to_be_bytes());
    out
}

/// Returns the key of a part's row.
pub fn part(bucket: BucketId, key: &str, id: UploadId, number: u16) -> Vec<u8> {
    let mut out = upload(bucket, key, id);
    out.extend_from_slice(&number.to_be_bytes());
    out
}

/// Returns the first place after all rows of an object key.
pub fn after(bucket: BucketId, key: &str) -> Vec<u8> {
    let mut out = start(bucket, key, 0);
    out.extend_from_slice(&BEHIND_END);
    out
}

/// Returns the range of all rows whose object key begins with `prefix`.
pub fn prefix(bucket: BucketId, prefix: &str) -> KeyRange {
    KeyRange::of_prefix(&start(bucket, prefix, 0))
}

/// Returns the first place after all object keys that begin with `prefix`; none at the very end.
pub fn after_prefix(bucket: BucketId, prefix: &str) -> Option<Vec<u8>> {
    successor(&start(bucket, prefix, 0))
}

/// A row's key taken apart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parsed<'a> {
    /// The bucket.
    pub bucket: BucketId,
    /// The object key.
    pub key: String,
    /// What follows the object key.
    pub suffix: &'a [u8],
}

/// Takes a row's key apart.
pub fn parse(bytes: &[u8]) -> Result<Parsed<'_>, WireError> {
    let (bucket, rest) = bytes.split_first_chunk().ok_or(WireError::Truncated)?;
    let bucket = BucketId(u64::from_be_bytes(*bucket));
    let mut key = Vec::with_capacity(rest.len());
    let mut rest = rest;
    loop {
        let zero = rest.iter().position(|&byte| byte == 0).ok_or(WireError::Truncated)?;
        key.extend_from_slice(&rest[..zero]);
        let mark = *rest.get(zero + 1).ok_or(WireError::Truncated)?;
        rest = &rest[zero + 2..];
        match [0, mark] {
            ESCAPED_ZERO => key.push(0),
            END => break,
            _ => return Err(WireError::Malformed("escape in a row's key")),
        }
    }
    let key = String::from_utf8(key).map_err(|_| WireError::OutOfRange("UTF-8"))?;
    Ok(Parsed { bucket, key, suffix: rest })
}

/// Takes the object key out of a row's key in objects: bucket, key, end mark, no suffix. Only keys
/// with a byte 00 are copied.
pub fn parse_object(bytes: &[u8]) -> Result<Cow<'_, str>, WireError> {
    let escaped = bytes.get(8..).and_then(|rest| rest.strip_suffix(&END)).ok_or(WireError::Truncated)?;
    if escaped.contains(&0) {
        return parse(bytes).map(|parsed| Cow::Owned(parsed.key));
    }
    std::str::from_utf8(escaped).map(Cow::Borrowed).map_err(|_| WireError::OutOfRange("UTF-8"))
}

/// Takes an upload id out of a suffix.
pub fn parse_upload(suffix: &[u8]) -> Result<UploadId, WireError> {
    suffix.try_into().map(|id| UploadId(u128::from_be_bytes(id))).map_err(|_| WireError::OutOfRange("upload id"))
}

/// Takes the part number off the end of a part row's key.
pub fn parse_part_number(bytes: &[u8]) -> Result<u16, WireError> {
    bytes.last_chunk().map(|number| u16::from_be_bytes(*number)).ok_or(WireError::Truncated)
}

/// Returns the key of a deferred delete.
pub fn deferred(at: HybridTime, index: u64, number: u32) -> Vec<u8> {
    let mut out = Vec::with_capacity(20);
    out.extend_from_slice(&at.0.to_be_bytes());
    out.extend_from_slice(&index.to_be_bytes());
    out.extend_from_slice(&number.to_be_bytes());
    out
}

/// Returns the key of a condemned stripe's deferred delete. It is longer than that of any other.
pub fn condemned_delete(at: HybridTime, stripe: StripeId) -> Vec<u8> {
    let mut out = Vec::with_capacity(24);
    out.extend_from_slice(&at.0.to_be_bytes());
    out.extend_from_slice(&stripe.0.to_be_bytes());
    out
}

/// Takes the stripe out of a deferred delete's key, where it was condemned.
pub fn parse_condemned_delete(bytes: &[u8]) -> Option<StripeId> {
    let bytes: &[u8; 24] = bytes.try_into().ok()?;
    bytes.last_chunk().map(|id| StripeId(u128::from_be_bytes(*id)))
}

/// Returns the key of a fill-in row; `holder` is the key of the row that refers to the stripe.
pub fn fill_in(stripe: StripeId, holder: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(16 + holder.len());
    out.extend_from_slice(&stripe.0.to_be_bytes());
    out.extend_from_slice(holder);
    out
}

/// What a remembered outcome belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum OutcomeKind {
    /// A request id.
    Request = 1,
    /// A client's token.
    Token = 2,
    /// A finished multipart upload.
    Upload = 3,
}

/// Returns the key of a remembered outcome.
pub fn outcome(kind: OutcomeKind, id: u128) -> Vec<u8> {
    let mut out = Vec::with_capacity(17);
    out.push(kind as u8);
    out.extend_from_slice(&id.to_be_bytes());
    out
}

/// Returns the key under which a remembered outcome expires.
pub fn expiry(kind: OutcomeKind, expires: HybridTime, id: u128) -> Vec<u8> {
    let mut out = Vec::with_capacity(25);
    out.push(kind as u8);
    out.extend_from_slice(&expires.0.to_be_bytes());
    out.extend_from_slice(&id.to_be_bytes());
    out
}

/// Takes an expiry key apart: when, and the id.
pub fn parse_expiry(bytes: &[u8]) -> Result<(HybridTime, u128), WireError> {
    let array: &[u8; 25] = bytes.try_into().map_err(|_| WireError::OutOfRange("expiry key"))?;
    let (_, rest) = array.split_first().expect("25 bytes have a first");
    let (time, id) = rest.split_first_chunk::<8>().expect("24 bytes hold 8");
    let id = id.try_into().expect("16 bytes are left");
    Ok((HybridTime(u64::from_be_bytes(*time)), u128::from_be_bytes(id)))
}

/// The applied position's key in the state family.
pub const APPLIED: &[u8] = &[1];
/// The membership's key in the state family.
pub const MEMBERSHIP: &[u8] = &[2];
/// The shard row's key in the state family: fence and counters.
pub const SHARD: &[u8] = &[3];
/// The key of the head of the group's audit stream in the state family.
pub const TRAIL: &[u8] = &[240];
/// The key of the proposals in the registry.
pub const ACCESS: &[u8] = &[registry::ACCESS];
/// What open buckets' keys in the state family begin with.
pub const OPEN_BUCKETS: &[u8] = &[16];
/// What a closed bucket's key in the state family begins with.
pub const CLOSED_BUCKET: u8 = 17;

/// Returns the key of an open bucket in the state family.
pub fn open_bucket(bucket: BucketId) -> Vec<u8> {
    tagged(OPEN_BUCKETS[0], &bucket.0.to_be_bytes())
}

/// Returns the key of a closed bucket in the state family.
pub fn closed_bucket(bucket: BucketId) -> Vec<u8> {
    tagged(CLOSED_BUCKET, &bucket.0.to_be_bytes())
}

/// What discarded uploads' keys in the state family begin with.
pub const DISCARDED_UPLOADS: &[u8] = &[18];
/// What discarded buckets' keys in the state family begin with.
pub const DISCARDED_BUCKETS: &[u8] = &[19];

/// The key of the search through the rows that slots have moved under, in the state family.
pub const MOVE_SEARCH: &[u8] = &[21];
/// What the keys of placement groups whose slots have moved begin with in the state family.
pub const MOVED_GROUP: u8 = 20;

/// The key of the walk that fills the index of stripes, in the state family.
pub const INDEX_FILL: &[u8] = &[22];

/// What a condemned stripe's key in the state family begins with.
pub const CONDEMNED: u8 = 40;
/// What the keys of holds begin with in the state family.
pub const HOLD: u8 = 42;
/// What the keys of the parts of deleted objects begin with in the state family.
pub const KEPT_PART: u8 = 43;
/// What the keys of their uploads begin with.
pub const KEPT_UPLOAD: u8 = 44;
/// What the keys of the counts of parked deletes begin with in the state family.
pub const PARKED_COUNT: u8 = 45;
/// What the keys of damage records begin with in the state family.
pub const DAMAGE: u8 = 46;
/// The tag of the queue of rows with narrow stripes (`repair/narrow.rs`).
pub const NARROW: u8 = 47;
/// What the keys of the rows of packs begin with in the state family (`packs.rs`).
pub const PACK: u8 = 48;
/// What the keys of parked deletes begin with. No time begins with it, so they follow all other deletes.
pub const PARKED: u8 = 0xff;

/// What the keys of grants for backups and restores begin with in the state family.
pub const GRANT: u8 = 220;
/// What the keys of the revoked grants of backup agents begin with there.
pub const REVOKED_GRANT: u8 = 221;

/// What the keys of accounts' quotas begin with in the state family.
pub const ACCOUNT_QUOTA: u8 = 60;

/// What the keys of buckets' rules begin with in the state family.
pub const BUCKET_RULES: u8 = 70;

/// Returns the key of a bucket's rules in the state family.
pub fn bucket_rules(bucket: BucketId) -> Vec<u8> {
    tagged(BUCKET_RULES, &bucket.0.to_be_bytes())
}

/// What the keys of buckets' minimum versions and gates begin with in the state family.
pub const BUCKET_KEYS: u8 = 100;

/// Returns the key of a bucket's minimum version and gate in the state family.
pub fn bucket_keys(bucket: BucketId) -> Vec<u8> {
    tagged(BUCKET_KEYS, &bucket.0.to_be_bytes())
}

/// What the keys of snapshots begin with in the state family.
pub const SNAPSHOT: u8 = 234;
/// What the keys of the origins of snapshots and clones begin with there.
pub const DERIVATION: u8 = 235;
/// What the keys of the counts of links begin with there.
pub const LINK_COUNT: u8 = 236;
/// What the keys of the origins of closed snapshots and clones begin with there.
pub const CLOSED_DERIVATION: u8 = 237;
/// What the keys of the offsets of buckets' usage begin with there.
pub const USAGE_OFFSET: u8 = 238;
/// What the keys of the bytes by storage class begin with in the state family.
pub const CLASS_BYTES: u8 = 239;

/// The tag of the archive for backups, in the outbox family.
pub(crate) const ARCHIVE_ENTRY: u8 = 220;

/// Returns the key of what a closed snapshot or clone was made from. Its deferred deletes stay with that bucket's keys.
pub fn closed_derivation(bucket: BucketId) -> Vec<u8> {
    tagged(CLOSED_DERIVATION, &bucket.0.to_be_bytes())
}

/// Returns the key of the offset of a bucket's usage.
pub fn usage_offset(bucket: BucketId) -> Vec<u8> {
    tagged(USAGE_OFFSET, &bucket.0.to_be_bytes())
}

/// Returns the key of the snapshot of a bucket at a time.
pub fn snapshot(source: BucketId, at: HybridTime) -> Vec<u8> {
    [&[SNAPSHOT][..], &source.0.to_be_bytes(), &at.0.to_be_bytes()].concat()
}

/// Returns the range of a bucket's snapshots from a time on.
pub fn snapshots_from(source: BucketId, from: HybridTime) -> KeyRange {
    KeyRange { start: snapshot(source, from), ..KeyRange::of_prefix(&tagged(SNAPSHOT, &source.0.to_be_bytes())) }
}

/// Returns the key of what a snapshot or clone is made from.
pub fn derivation(bucket: BucketId) -> Vec<u8> {
    tagged(DERIVATION, &bucket.0.to_be_bytes())
}

/// Returns the key of the count of the links to a version.
pub fn link_count(bucket: BucketId, key: &str, version: VersionId) -> Vec<u8> {
    tagged(LINK_COUNT, &body(bucket, key, Some(version)))
}

/// Returns the key of an account's quota in the state family.
pub fn account_quota(account: &str) -> Vec<u8> {
    tagged(ACCOUNT_QUOTA, account.as_bytes())
}

/// Returns what the keys of the holds on an object key begin with.
pub fn holds(bucket: BucketId, key: &str, version: Option<HybridTime>) -> Vec<u8> {
    let mut out = tagged(HOLD, &object(bucket, key));
    out.extend(version.into_iter().flat_map(|version| version.0.to_be_bytes()));
    out
}

/// Returns the key of a hold, as its gateway has asked for it. The oldest read of an object comes first.
pub fn hold(hold: &ReadHold) -> Vec<u8> {
    let version = holds(hold.bucket, &hold.key, Some(hold.version));
    [&version[..], &hold.since.0.to_be_bytes(), &hold.node.0.to_be_bytes(), &hold.read.to_be_bytes()].concat()
}

/// Returns the key of a kept part, from the key that the part had.
pub fn kept_part(part: &[u8]) -> Vec<u8> {
    tagged(KEPT_PART, part)
}

/// Returns the key of an upload whose parts are kept since a time, from the key that the upload had.
pub fn kept_upload(at: HybridTime, upload: &[u8]) -> Vec<u8> {
    [&[KEPT_UPLOAD][..], &at.0.to_be_bytes(), upload].concat()
}

/// Returns the key of the count of a disk's parked deletes.
pub fn parked_count(disk: DiskId) -> Vec<u8> {
    tagged(PARKED_COUNT, &disk.0.to_be_bytes())
}

/// Returns the key of a delete that waits for a disk, from the key that it had before it was first parked.
pub fn parked(disk: DiskId, deferred: &[u8]) -> Vec<u8> {
    [&[PARKED][..], &disk.0.to_be_bytes(), deferred].concat()
}

/// Takes the key of a parked delete apart; none for that of any other.
pub fn parse_parked(bytes: &[u8]) -> Option<(DiskId, &[u8])> {
    let (disk, deferred) = bytes.strip_prefix(&[PARKED])?.split_first_chunk()?;
    Some((DiskId(u128::from_be_bytes(*disk)), deferred))
}

/// Returns the key of a stripe's damage record in the state family.
pub fn damage(stripe: StripeId) -> Vec<u8> {
    tagged(DAMAGE, &stripe.0.to_be_bytes())
}

/// Returns the key of a condemned stripe in the state family.
pub fn condemned(stripe: StripeId) -> Vec<u8> {
    tagged(CONDEMNED, &stripe.0.to_be_bytes())
}

/// Returns the key of a placement group's moved slots in the state family.
pub fn moved_group(pg: PgId) -> Vec<u8> {
    tagged(MOVED_GROUP, &pg.0.to_be_bytes())
}

/// Returns the key of a discarded upload in the state family.
pub fn discarded_upload(bucket: BucketId, key: &str, id: UploadId) -> Vec<u8> {
    tagged(DISCARDED_UPLOADS[0], &upload(bucket, key, id))
}

/// Returns the key of a discarded bucket in the state family.
pub fn discarded_bucket(bucket: BucketId) -> Vec<u8> {
    tagged(DISCARDED_BUCKETS[0], &bucket.0.to_be_bytes())
}

/// Takes the bucket out of an open bucket's or discarded bucket's key.
pub fn parse_open_bucket(bytes: &[u8]) -> Result<BucketId, WireError> {
    bytes.last_chunk().map(|id| BucketId(u64::from_be_bytes(*id))).ok_or(WireError::Truncated)
}

/// First bytes of the registry's keys.
pub mod registry {
    /// The map's header.
    pub const HEADER: u8 = 1;
    /// Nodes by id.
    pub const NODE: u8 = 2;
    /// Disks by id.
    pub const DISK: u8 = 3;
    /// Placement groups by number.
    pub const PG: u8 = 4;
    /// Shards by group id.
    pub const SHARD: u8 = 5;
    /// Voters by node id.
    pub const VOTER: u8 = 6;
    /// Writers by id.
    pub const WRITER: u8 = 7;
    /// Buckets by name.
    pub const BUCKET: u8 = 8;
    /// Bucket names by id.
    pub const BUCKET_ID: u8 = 9;
    /// Access keys by id.
    pub const ACCESS_KEY: u8 = 10;
    /// Join tokens by hash.
    pub const JOIN_TOKEN: u8 = 11;
    /// Certificates by serial number.
    pub const CERTIFICATE: u8 = 12;
    /// Names of buckets by account.
    pub const BUCKET_OF_ACCOUNT: u8 = 20;
    /// How far [`BUCKET_OF_ACCOUNT`] is complete.
    pub const BUCKETS_BY_ACCOUNT: u8 = 21;
    /// Why disks and nodes are in their states, by kind and id.
    pub const STATE_NOTE: u8 = 170;
    /// Jobs by id.
    pub const JOB: u8 = 30;
    /// The last repair token of each repair worker, by node id.
    pub const REPAIR_TOKEN: u8 = 31;
    /// Parts of jobs, by the job's id and their number.
    pub const JOB_PART: u8 = 32;
    /// In object shards: the index of stripes by placement group.
    pub const STRIPE_INDEX: u8 = 50;
    /// Layout plans by number.
    pub const PLAN: u8 = 150;
    /// What is known of disks beside the map, by id.
    pub const DISK_HISTORY: u8 = 40;
    /// The revision of the map.
    pub const MAP_REVISION: u8 = 140;
    /// When nodes, disks and placement groups have changed last, by their keys.
    pub const MAP_STAMP: u8 = 141;
    /// The same by revision (8 bytes) and key.
    pub const MAP_CHANGE: u8 = 142;
    /// The header of the IAM directory.
    pub const DIRECTORY_HEADER: u8 = 190;
    /// Entities by the numbers of their latest changes.
    pub const DIRECTORY_ROW: u8 = 191;
    /// Those numbers by the keys of the entities.
    pub const DIRECTORY_STAMP: u8 = 192;
    /// The latest change and the weight of each account, by name.
    pub const DIRECTORY_ACCOUNT: u8 = 193;
    /// The numbers of the rows that are removals.
    pub const DIRECTORY_REMOVAL: u8 = 194;
    /// Accounts by the ids of their access keys.
    pub const KEY_OWNER: u8 = 195;
    /// The documents of buckets, by bucket id, kind and id.
    pub const DOCUMENT: u8 = 200;
    /// The versions of a KEK.
    pub const KEK_RING: u8 = 210;
    /// The key clock and the vetoes.
    pub const DESTRUCTIONS: u8 = 211;
    /// Shreds by the ids of their jobs.
    pub const SHRED: u8 = 212;
    /// The count of the KEKs of deleted buckets, by account.
    pub const DELETED_KEKS: u8 = 213;
    /// Restores into this cluster, by id.
    pub const RESTORE: u8 = 225;
    /// Names of snapshots and clones, by the id of their parent and their own.
    pub const CHILD: u8 = 234;
    /// Audit streams by name.
    pub const STREAM: u8 = 240;
    /// Their checkpoints.
    pub const CHECKPOINT: u8 = 241;
    /// The proposals, and the operators' last acts.
    pub const ACCESS: u8 = 242;
    /// The usage of a day.
    pub const USAGE: u8 = 243;
    /// The last sample of stored bytes.
    pub const STORED: u8 = 244;
    /// The last report of a gateway's process.
    pub const USAGE_STREAM: u8 = 245;
    /// The use of a share.
    pub const SHARE_USE: u8 = 246;
    /// A label that names places.
    pub const LABEL_PLACES: u8 = 247;
    /// An erasure.
    pub const ERASURE: u8 = 248;
    /// The ids of erasures.
    pub const ERASURES: u8 = 249;
    /// The state of the pair of sites.
    pub const SITE: u8 = 252;
}

fn tagged(tag: u8, rest: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + rest.len());
    out.push(tag);
    out.extend_from_slice(rest);
    out
}

/// Returns the key of what is known of a disk beside the map.
pub fn disk_history(id: DiskId) -> Vec<u8> {
    tagged(registry::DISK_HISTORY, &id.0.to_be_bytes())
}

/// Returns the key of the note on a state: 1 and a disk's id, or 2 and a node's.
pub fn state_note(member: Member) -> Vec<u8> {
    match member {
        Member::Disk(id) => [&[registry::STATE_NOTE, 1][..], &id.0.to_be_bytes()].concat(),
        Member::Node(id) => [&[registry::STATE_NOTE, 2][..], &id.0.to_be_bytes()].concat(),
    }
}

/// Returns the key of the map's header in the registry.
pub fn header() -> Vec<u8> {
    tagged(registry::HEADER, &[])
}
/// Returns the key of a node in the registry.
pub fn node(id: NodeId) -> Vec<u8> {
    tagged(registry::NODE, &id.0.to_be_bytes())
}
/// Returns the key of a disk in the registry.
pub fn disk(id: DiskId) -> Vec<u8> {
    tagged(registry::DISK, &id.0.to_be_bytes())
}
/// Returns the key of a placement group in the registry.
pub fn pg(id: PgId) -> Vec<u8> {
    tagged(registry::PG, &id.0.to_be_bytes())
}
/// Returns the key of the map's revision in the registry.
pub fn map_revision() -> Vec<u8> {
    tagged(registry::MAP_REVISION, &[])
}
/// Returns the key that tells when a row of the map has changed last.
pub fn map_stamp(row: &[u8]) -> Vec<u8> {
    tagged(registry::MAP_STAMP, row)
}
/// Returns the key under which a row of the map is listed among the changes of a revision.
pub fn map_change(revision: u64, row: &[u8]) -> Vec<u8> {
    tagged(registry::MAP_CHANGE, &[&revision.to_be_bytes(), row].concat())
}
/// Takes the key of the row out of such a key.
pub fn parse_map_change(key: &[u8]) -> Result<&[u8], WireError> {
    key.get(1 + size_of::<u64>()..).ok_or(WireError::Truncated)
}
/// Returns the key of a shard in the registry.
pub fn shard(id: GroupId) -> Vec<u8> {
    tagged(registry::SHARD, &id.0.to_be_bytes())
}
/// Returns the key of a voter in the registry.
pub fn voter(id: NodeId) -> Vec<u8> {
    tagged(registry::VOTER, &id.0.to_be_bytes())
}
/// Returns the key of a writer in the registry.
pub fn writer(id: WriterId) -> Vec<u8> {
    tagged(registry::WRITER, &id.0.to_be_bytes())
}
/// Takes the writer out of a writer's key in the registry.
pub fn parse_writer(bytes: &[u8]) -> Result<WriterId, WireError> {
    bytes.last_chunk().map(|id| WriterId(u64::from_be_bytes(*id))).ok_or(WireError::Truncated)
}
/// Returns the key of a layout plan in the registry.
pub fn plan(id: u64) -> Vec<u8> {
    tagged(registry::PLAN, &id.to_be_bytes())
}
/// Returns the key of a worker's repair token in the registry.
pub fn token(worker: NodeId) -> Vec<u8> {
    tagged(registry::REPAIR_TOKEN, &worker.0.to_be_bytes())
}
/// Returns the key of a job in the registry.
pub fn job(id: JobId) -> Vec<u8> {
    tagged(registry::JOB, &id.0.to_be_bytes())
}
/// Returns the key of a part of a job in the registry.
pub fn job_part(id: JobId, number: u16) -> Vec<u8> {
    [&[registry::JOB_PART][..], &id.0.to_be_bytes(), &number.to_be_bytes()].concat()
}
/// Returns the range of all those keys.
pub fn job_parts(id: JobId) -> KeyRange {
    KeyRange::of_prefix(&tagged(registry::JOB_PART, &id.0.to_be_bytes()))
}
/// Returns the key of a bucket's row in the registry, or what the keys of names with a prefix begin with.
pub fn bucket_name(name: &str) -> Vec<u8> {
    tagged(registry::BUCKET, name.as_bytes())
}
/// Returns the key of a bucket's document in the registry.
pub fn document(bucket: BucketId, kind: DocumentKind, id: &str) -> Vec<u8> {
    [&[registry::DOCUMENT][..], &bucket.0.to_be_bytes(), &[kind as u8], id.as_bytes()].concat()
}
/// Returns the key of the versions of a KEK in the registry.
pub fn kek_ring(scope: KekScope) -> Vec<u8> {
    match scope {
        KekScope::Bucket(id) => tagged(registry::KEK_RING, &id.0.to_be_bytes()),
        KekScope::Secrets => tagged(registry::KEK_RING, &[]),
    }
}
/// The key of the key clock and the vetoes in the registry.
pub const DESTRUCTIONS: &[u8] = &[registry::DESTRUCTIONS];
/// Returns the key of a restore in the registry.
pub fn restore(id: u128) -> Vec<u8> {
    tagged(registry::RESTORE, &id.to_be_bytes())
}
/// Returns the key of a shred in the registry.
pub fn shred(id: JobId) -> Vec<u8> {
    tagged(registry::SHRED, &id.0.to_be_bytes())
}
/// Returns the key of the count of an account's deleted KEKs in the registry.
pub fn deleted_keks(account: &str) -> Vec<u8> {
    tagged(registry::DELETED_KEKS, account.as_bytes())
}
/// Returns the key of a snapshot or clone among those of its parent in the registry.
pub fn child(parent: BucketId, id: BucketId) -> Vec<u8> {
    [&[registry::CHILD][..], &parent.0.to_be_bytes(), &id.0.to_be_bytes()].concat()
}
/// Returns the range of all those keys.
pub fn children(parent: BucketId) -> KeyRange {
    KeyRange::of_prefix(&tagged(registry::CHILD, &parent.0.to_be_bytes()))
}
/// Returns the key of a bucket's name in the registry.
pub fn bucket_id(id: BucketId) -> Vec<u8> {
    tagged(registry::BUCKET_ID, &id.0.to_be_bytes())
}
/// Returns the key of an account's bucket in the registry, or what the keys of names with a prefix begin with.
pub fn bucket_of_account(account: &str, name: &str) -> Vec<u8> {
    let mut out = tagged(registry::BUCKET_OF_ACCOUNT, &[]);
    escape(account.as_bytes(), &mut out);
    out.extend_from_slice(&END);
    out.extend_from_slice(name.as_bytes());
    out
}
/// Returns the key of the row that says how far the buckets by account are complete.
pub fn buckets_by_account() -> Vec<u8> {
    tagged(registry::BUCKETS_BY_ACCOUNT, &[])
}
/// Returns the key of an access key in the registry.
pub fn access_key(id: &str) -> Vec<u8> {
    tagged(registry::ACCESS_KEY, id.as_bytes())
}
/// Returns the key of the IAM directory's header.
pub fn directory_header() -> Vec<u8> {
    tagged(registry::DIRECTORY_HEADER, &[])
}
/// Returns the key of a change in the IAM directory.
pub fn directory_row(number: u64) -> Vec<u8> {
    tagged(registry::DIRECTORY_ROW, &number.to_be_bytes())
}
/// Returns the key of an entity's stamp.
pub fn directory_stamp(key: &EntityKey) -> Vec<u8> {
    let mut out = tagged(registry::DIRECTORY_STAMP, &[]);
    escape(key.account.as_bytes(), &mut out);
    out.extend_from_slice(&END);
    out.push(key.kind as u8);
    out.extend_from_slice(key.name.as_bytes());
    out
}
/// Returns the key of an account's stamp.
pub fn directory_account(account: &str) -> Vec<u8> {
    tagged(registry::DIRECTORY_ACCOUNT, account.as_bytes())
}
/// Returns the key that marks a change as a removal.
pub fn directory_removal(number: u64) -> Vec<u8> {
    tagged(registry::DIRECTORY_REMOVAL, &number.to_be_bytes())
}
/// Returns the key under which the account of an access key stands.
pub fn key_owner(id: &str) -> Vec<u8> {
    tagged(registry::KEY_OWNER, id.as_bytes())
}
/// Returns the key of a join token in the registry.
pub fn join_token(hash: &[u8; 32]) -> Vec<u8> {
    tagged(registry::JOIN_TOKEN, hash)
}
/// Returns the key of a certificate in the registry.
pub fn certificate(serial: u128) -> Vec<u8> {
    tagged(registry::CERTIFICATE, &serial.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn any_key() -> impl Strategy<Value = String> {
        proptest::collection::vec(
            prop_oneof![Just('\0'), Just('\u{1}'), Just('/'), Just('a'), Just('\u{ff}'), any::<char>()],
            0..12,
        )
        .prop_map(|chars| chars.into_iter().collect())
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(256))]

        #[test]
        fn keys_keep_their_order(a in any_key(), b in any_key(), x: u64, y: u64) {
            let (left, right) = (object(BucketId(x), &a), object(BucketId(y), &b));
            prop_assert_eq!((x, a.as_bytes()).cmp(&(y, b.as_bytes())), left.cmp(&right));
        }

        #[test]
        fn keys_round_trip(key in any_key(), bucket: u64, id: u128, number: u16) {
            let bytes = part(BucketId(bucket), &key, UploadId(id), number);
            let parsed = parse(&bytes).unwrap();
            prop_assert_eq!((parsed.bucket, &parsed.key), (BucketId(bucket), &key));
            prop_assert_eq!(parse_upload(&parsed.suffix[..16]), Ok(UploadId(id)));
            prop_assert_eq!(parse_part_number(&bytes), Ok(number));
            let bytes = object(BucketId(bucket), &key);
            prop_assert_eq!(parse_object(&bytes).unwrap(), key);
        }

        #[test]
        fn rows_of_a_key_stay_together(a in any_key(), b in any_key(), id: u128, number: u16) {
            let bucket = BucketId(7);
            let row = part(bucket, &a, UploadId(id), number);
            prop_assert!(object(bucket, &a) < row && row < after(bucket, &a));
            if b.as_bytes() > a.as_bytes() {
                prop_assert!(after(bucket, &a) < object(bucket, &b));
            }
        }

        #[test]
        fn prefix_ranges_hold_exactly_their_keys(a in any_key(), p in any_key()) {
            let row = object(BucketId(7), &a);
            prop_assert_eq!(prefix(BucketId(7), &p).contains(&row), a.starts_with(&p));
            prop_assert!(!prefix(BucketId(6), "").contains(&row));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _ = parse(&bytes);
            let _ = parse_object(&bytes);
            let _ = parse_upload(&bytes);
            let _ = parse_expiry(&bytes);
            let _ = parse_part_number(&bytes);
            let _ = parse_open_bucket(&bytes);
            let _ = parse_condemned_delete(&bytes);
            let _ = parse_writer(&bytes);
        }
    }
}
