//! Where the rows of a group are cut into blobs.
//!
//! A row ends a blob by a hash of its key, with a chance that grows with its size. So the cuts don't depend on where pages end
//! or on rows far away: a change makes one blob new, seldom two, and the repository has all others already.

use crate::contents::Rows;
use plinth_protocol::archive::RowChange;

/// Mean bytes of a blob.
const BLOB_BYTES_MEAN: u64 = 128 << 10;
/// A blob that has so many bytes ends, whatever its last row is.
const BLOB_BYTES_MAX: u64 = 16 * BLOB_BYTES_MEAN;

/// Returns the bytes of a row's key and value.
pub(super) fn row_bytes(row: &RowChange) -> u64 {
    (row.key.len() + row.value.as_ref().map_or(0, |value| value.len())) as u64
}

/// FNV-1a, and the finaliser of SplitMix64: keys differ in few bits. Another hash costs one copy of all rows.
fn hash(key: &[u8]) -> u64 {
    let mut hash =
        key.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
    hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ hash >> 31
}

/// The rows since the last cut.
#[derive(Default)]
pub(super) struct Cutter {
    rows: Vec<RowChange>,
    bytes: u64,
}

impl Cutter {
    /// Takes the next row, and returns the blob that it ends, if it ends one.
    pub(super) fn push(&mut self, row: RowChange) -> Option<Rows> {
        self.bytes += row_bytes(&row);
        let is_last = hash(&row.key) % BLOB_BYTES_MEAN < row_bytes(&row) || self.bytes >= BLOB_BYTES_MAX;
        self.rows.push(row);
        is_last.then(|| self.finish()).flatten()
    }

    /// Returns the rows that are left, if there are any.
    pub(super) fn finish(&mut self) -> Option<Rows> {
        let rows = std::mem::take(self).rows;
        (!rows.is_empty()).then_some(Rows { rows })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn blobs(numbers: impl Iterator<Item = u32>) -> Vec<Rows> {
        let (mut cutter, value) = (Cutter::default(), Some(Bytes::from(vec![0; 300])));
        let row = |number| RowChange { family: 0, key: format!("key{number:06}").into(), value: value.clone() };
        let mut blobs: Vec<Rows> = numbers.filter_map(|number| cutter.push(row(number))).collect();
        blobs.extend(cutter.finish());
        blobs
    }

    #[test]
    fn a_row_that_goes_changes_one_blob_of_many() {
        let before = blobs(0..40_000);
        assert!((60..150).contains(&before.len()), "{}", before.len());
        assert_eq!(before.iter().map(|blob| blob.rows.len()).sum::<usize>(), 40_000);
        let after = blobs((0..40_000).filter(|number| *number != 17));
        assert_eq!(after.iter().filter(|blob| !before.contains(blob)).count(), 1);
    }
}
