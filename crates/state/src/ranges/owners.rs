//! The places of a bucket that a shard owns. `store/kinds.rs` says which place a row has.

use crate::store::{row_keys, successor};
use plinth_protocol::BucketId;
use plinth_protocol::cluster::ranges::ShardRange;
use plinth_protocol::wire::WireError;

/// Bytes of a bucket's id at the beginning of a place.
pub(crate) const BUCKET_BYTES: usize = size_of::<u64>();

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
