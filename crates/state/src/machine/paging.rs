//! Read primitives for queries: one row by its key, or a bounded page of a key range.

use crate::StateError;
use crate::store::rows;
use crate::store::{Cursor, Family, KeyRange, View};
use bytes::Bytes;
use plinth_protocol::meta::LIST_ENTRIES_MAX;
use plinth_protocol::wire::Wire;

/// Bytes of rows in one page of parts or work rows, but for the last row: a reply has room for 1 MiB, and the largest row
/// names the stripes of 5 GiB.
const PAGE_BYTES_MAX: usize = 512 << 10;

pub(crate) fn read<V: View, T: Wire>(view: &V, family: Family, key: &[u8]) -> Result<Option<T>, StateError> {
    view.get(family, key)?.map(|row| rows::decode(family, &row)).transpose()
}

/// What a row became in its page.
pub(crate) enum Taken {
    Line,
    Nothing,
    /// Neither this row nor any after it belongs to the page.
    End,
}

/// Shows the rows of a range until the page is full, in lines or in bytes; returns whether more follow.
pub(crate) fn each_row<V: View>(
    view: &V,
    family: Family,
    range: &KeyRange,
    limit: u32,
    mut take: impl FnMut(&[u8], &[u8]) -> Result<Taken, StateError>,
) -> Result<bool, StateError> {
    let (mut lines, mut bytes) = (0, 0);
    let mut cursor = view.cursor(family, range)?;
    while let Some((place, row)) = cursor.item() {
        if lines == limit.min(LIST_ENTRIES_MAX) || bytes > 0 && bytes + row.len() > PAGE_BYTES_MAX {
            return Ok(true);
        }
        match take(place, row)? {
            Taken::Line => (lines, bytes) = (lines + 1, bytes + row.len()),
            Taken::Nothing => {}
            Taken::End => return Ok(false),
        }
        cursor.step()?;
    }
    Ok(false)
}

pub(crate) fn after(key: &Option<Bytes>) -> KeyRange {
    let start = key.as_ref().map(|key| [key, &[0][..]].concat()).unwrap_or_default();
    KeyRange { start, end: None }
}
