//! Which half of a split each row belongs to.
//!
//! A row belongs to the half that has the object key which it names. Any other row stays in both halves, and each goes on with
//! its copy alone. A new kind of row needs a line here: `check_row` refuses one without.

use crate::replication::copy_queues;
use crate::store::row_keys::{self, registry};
use crate::store::rows::{self, DamageRow, DeferredDelete};
use crate::store::{Family, successor};
use crate::{audit, backup, events};
use plinth_protocol::BucketId;
use plinth_protocol::cluster::ranges::ShardRange;
use plinth_protocol::wire::{Wire, WireError};
use std::borrow::Cow;

/// Bytes of a bucket's id at the beginning of a place.
pub(crate) const BUCKET_BYTES: usize = size_of::<u64>();

/// Returns how many bytes precede the object key's place, in rows that are in the order of places.
pub(crate) fn ordered_head(family: Family, key: &[u8]) -> Option<usize> {
    use row_keys::{HISTORY, HOLD, INDEX, KEPT_PART, LINK_COUNT};
    match (family, key.first().copied()) {
        (Family::Objects | Family::Bodies | Family::Uploads | Family::Parts, _) => Some(0),
        (Family::Versions, Some(HISTORY | INDEX)) | (Family::State, Some(HOLD | KEPT_PART | LINK_COUNT)) => Some(1),
        (Family::State, Some(tag)) if tag == row_keys::DISCARDED_UPLOADS[0] => Some(1),
        _ => None,
    }
}

/// Returns bytes that begin as the key of the object does which a row belongs to; nothing for a row of both halves.
pub(crate) fn place_of<'a>(family: Family, key: &'a [u8], row: &[u8]) -> Result<Option<Cow<'a, [u8]>>, WireError> {
    const TIME: usize = size_of::<u64>();
    const STRIPE: usize = size_of::<u128>();
    let after = |head: usize| key.get(head..).map(|place| Some(Cow::Borrowed(place))).ok_or(WireError::Truncated);
    let named = |bucket, key: &str| Ok(Some(Cow::Owned(row_keys::object(bucket, key))));
    if let Some(head) = ordered_head(family, key) {
        return after(head);
    }
    match (family, *key.first().ok_or(WireError::Truncated)?) {
        (Family::Versions, row_keys::GONE) | (Family::State, row_keys::KEPT_UPLOAD) => after(1 + TIME),
        (Family::FillIns, _) => after(STRIPE),
        (Family::Registry, registry::STRIPE_INDEX) => {
            crate::repair::stripe_index::Entry::parse(key).map(|entry| Some(Cow::Borrowed(entry.place)))
        }
        (Family::Outbox, copy_queues::ENTRY) => after(copy_queues::parse_entry(key)?.place),
        (Family::Deletes, _) => DeferredDelete::decode(rows::fields(row)?).and_then(|it| named(it.bucket, &it.key)),
        (Family::State, row_keys::DAMAGE) => {
            DamageRow::decode(rows::fields(row)?).and_then(|it| named(it.owner.bucket, &it.owner.key))
        }
        (Family::State, tag) if STATE_OF_BOTH.contains(&tag) => Ok(None),
        // The new half begins without events and audit records. Their queue and their stream no longer count them.
        (Family::Outbox, events::QUEUE | events::EVENT | audit::RECORD) => Ok(None),
        (Family::Outbox, copy_queues::QUEUE | backup::archive::ENTRY) => Ok(None),
        (Family::Tokens | Family::TokenExpiry | Family::Registry, _) => Ok(None),
        (_, tag) => Err(WireError::UnknownVariant(tag.into())),
    }
}

const STATE_OF_BOTH: &[u8] = &[
    row_keys::APPLIED[0],
    row_keys::MEMBERSHIP[0],
    row_keys::SHARD[0],
    row_keys::OPEN_BUCKETS[0],
    row_keys::CLOSED_BUCKET,
    row_keys::DISCARDED_BUCKETS[0],
    row_keys::MOVED_GROUP,
    row_keys::MOVE_SEARCH[0],
    row_keys::INDEX_FILL[0],
    // It goes with its deferred delete.
    row_keys::CONDEMNED,
    row_keys::PARKED_COUNT,
    row_keys::ACCOUNT_QUOTA,
    row_keys::BUCKET_RULES,
    row_keys::BUCKET_KEYS,
    row_keys::GRANT,
    row_keys::REVOKED_GRANT,
    row_keys::SNAPSHOT,
    row_keys::DERIVATION,
    row_keys::CLOSED_DERIVATION,
    row_keys::USAGE_OFFSET,
    // The new half begins without them.
    row_keys::CLASS_BYTES,
    row_keys::TRAIL[0],
];

/// Returns the bucket of a place.
pub(crate) fn bucket_of(place: &[u8]) -> Result<BucketId, WireError> {
    place.first_chunk().map(|id| BucketId(u64::from_be_bytes(*id))).ok_or(WireError::Truncated)
}

/// The places of one bucket that a shard owns, in the encoding of rows.
#[derive(Clone)]
pub(crate) struct Span {
    pub bucket: BucketId,
    pub start: Vec<u8>,
    /// Equal to the start if the shard has none of the bucket. Absent after the last bucket of all.
    pub end: Option<Vec<u8>>,
}

impl Span {
    pub(crate) fn new(range: &ShardRange, bucket: BucketId, home: BucketId) -> Span {
        let from = |key: &str| row_keys::prefix(bucket, key).start;
        let start = from(if range.start.bucket == home { &range.start.key } else { "" });
        let end = match &range.end {
            _ if !range.meets(home) => Some(start.clone()),
            Some(end) if end.bucket == home => Some(from(&end.key)),
            _ => successor(&from("")),
        };
        Span { bucket, start, end }
    }

    pub(crate) fn contains(&self, place: &[u8]) -> bool {
        self.start.as_slice() <= place && self.end.as_deref().is_none_or(|end| place < end)
    }

    /// Returns the next place that may have another owner than this one.
    pub(crate) fn next_border(&self, place: &[u8]) -> Option<Vec<u8>> {
        match () {
            () if place < self.start.as_slice() => Some(self.start.clone()),
            () if self.contains(place) => self.end.clone(),
            () => successor(&self.bucket.0.to_be_bytes()),
        }
    }
}
