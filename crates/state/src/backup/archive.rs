//! The archive: a log of each entry's changes to the rows that are backed up. It is kept while a backup agent (`domain`
//! in the code) follows the group.
//!
//! | family | key                         | row            |
//! |--------|-----------------------------|----------------|
//! | outbox | 220, number 8, big-endian   | [`ArchiveRow`] |
//!
//! The archive is made from the finished batch of an entry, so commands need not know of it, and it has no rolled-back
//! changes. It is stored in the outbox column family, which is tuned for queues.

use crate::StateError;
use crate::machine::apply::{Apply, count_up};
use crate::store::kinds::{self, has_backed_up_rows, is_backed_up};
use crate::store::row_keys::ARCHIVE_ENTRY;
use crate::store::rows::{self, ArchiveRow};
use crate::store::{Cursor, Family, KeyRange, View};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use plinth_protocol::backup::archive::{
    ArchivePage, ArchiveQuery, ArchivedEntry, Cutter, DigestsPage, RowChange, RowsPage, RowsQuery, RunDigest,
};
use plinth_protocol::wire::Wire;

/// Bytes of an archived entry or of a page, unless it has only one row. A reply has room for 1 MiB. Few in unit tests.
const PAGE_BYTES_MAX: usize = if cfg!(test) { 2 << 10 } else { 512 << 10 };
/// A page of digests ends with the run that reaches so many bytes of rows, or is one of so many.
const DIGESTED_BYTES_MAX: usize = 1 << 20;
const DIGESTS_MAX: usize = 256;
/// Most bytes that a change takes beside its key and its value.
const CHANGE_BYTES_EXTRA: usize = 16;

pub(crate) fn entry_key(number: u64) -> Vec<u8> {
    [&[ARCHIVE_ENTRY][..], &number.to_be_bytes()].concat()
}

fn change_of(family: Family, key: &[u8], value: Option<&[u8]>) -> RowChange {
    RowChange { family: family as u8, key: Bytes::copy_from_slice(key), value: value.map(Bytes::copy_from_slice) }
}

/// Rows that fit into one reply.
#[derive(Default)]
struct Page {
    rows: Vec<RowChange>,
    bytes: usize,
}

impl Page {
    /// Adds a row, unless the page is full.
    fn add(&mut self, family: Family, key: &[u8], value: Option<&[u8]>) -> bool {
        let bytes = self.bytes + key.len() + value.map_or(0, <[u8]>::len) + CHANGE_BYTES_EXTRA;
        let fits = self.rows.is_empty() || bytes <= PAGE_BYTES_MAX;
        if fits {
            self.rows.push(change_of(family, key, value));
            self.bytes = bytes;
        }
        fits
    }
}

impl<V: View> Apply<'_, V> {
    /// Adds the entry's changes to the archive, if some domain follows the group.
    pub(crate) fn archive_changes(&mut self) {
        debug_assert!(self.batch.changes().all(|(family, key, row)| row.is_none() || kinds::of(family, key).is_ok()));
        let Some(mut archive) = self.shard.record.archive.filter(|archive| archive.needed.is_some()) else { return };
        let mut pages: Vec<Page> = Vec::new();
        for (family, key, value) in self.batch.changes().filter(|(family, key, _)| is_backed_up(*family, key)) {
            while !pages.last_mut().is_some_and(|page| page.add(family, key, value)) {
                pages.push(Page::default());
            }
        }
        let before = self.shard_before.archive.unwrap_or_default().totals;
        for page in pages {
            let entry = ArchivedEntry { number: archive.next_entry, time: self.now, changes: page.rows };
            let row = rows::encode(&ArchiveRow { entry, before });
            count_up(&mut archive.totals.archived_bytes, row.len() as u64);
            self.batch.put(Family::Outbox, entry_key(archive.next_entry), row);
            count_up(&mut archive.next_entry, 1);
        }
        self.shard.record.archive = Some(archive);
    }

    /// Deletes stripes that no backup agent has yet to copy, so that they count against no agent's limit.
    pub(crate) fn free_of_charge<T>(&mut self, delete: impl FnOnce(&mut Self) -> T) -> T {
        let archive = self.shard.record.archive;
        let result = delete(self);
        if self.follows(plinth_protocol::meta::RULES_REWRITES) {
            self.shard.record.archive = archive;
        }
        result
    }

    /// Counts bytes that are queued for deletion: a domain that holds the safe point back keeps them on the disks.
    pub(crate) fn count_deleted_bytes(&mut self, bytes: u64) {
        if let Some(archive) = &mut self.shard.record.archive {
            count_up(&mut archive.totals.deleted_bytes, bytes);
        }
    }
}

/// Shows the rows that a query asks for, until `take` refuses one. Returns whether it has.
fn each_row<V: View>(
    view: &V,
    query: &RowsQuery,
    mut take: impl FnMut(Family, &[u8], &[u8]) -> bool,
) -> Result<bool, StateError> {
    for family in Family::ALL.into_iter().filter(|family| has_backed_up_rows(*family)) {
        let start = match &query.after {
            Some((last, _)) if *last > family as u8 => continue,
            Some((last, key)) if *last == family as u8 => [key, &[0][..]].concat(),
            _ => Vec::new(),
        };
        let mut cursor = view.cursor(family, &KeyRange { start, end: None })?;
        while let Some((key, value)) = cursor.item() {
            if query.last.as_ref().is_some_and(|last| (family as u8, key) > (last.0, &last.1[..])) {
                return Ok(false);
            } else if let Some(behind_packs) = crate::packs::prefix_of(family, key).and_then(crate::store::successor) {
                cursor.seek(&behind_packs)?;
            } else if !is_backed_up(family, key) {
                // No kind has the last tag.
                let next_tag = [key[0] + 1];
                cursor.seek(&next_tag)?;
            } else if take(family, key, value) {
                cursor.step()?;
            } else {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Answers [`RowsQuery`] with rows.
pub(crate) fn rows_page<V: View>(view: &V, query: &RowsQuery) -> Result<RowsPage, StateError> {
    let mut page = Page::default();
    let more = each_row(view, query, |family, key, value| page.add(family, key, Some(value)))?;
    Ok(RowsPage { rows: page.rows, more })
}

fn digest_of(rows: Vec<RowChange>) -> RunDigest {
    let last = rows.last().expect("a run has a row").place();
    let hash = digest(&SHA256, &RowsPage { rows, more: false }.to_wire());
    RunDigest { last, hash: hash.as_ref().try_into().expect("SHA-256 has 32 bytes") }
}

/// Answers [`RowsQuery`] with the digests of whole runs.
pub(crate) fn digests_page<V: View>(view: &V, query: &RowsQuery) -> Result<DigestsPage, StateError> {
    let (mut cutter, mut runs, mut bytes, mut is_full) = (Cutter::default(), Vec::new(), 0, false);
    let more = each_row(view, query, |family, key, value| {
        if is_full {
            return false;
        }
        bytes += key.len() + value.len();
        if let Some(rows) = cutter.push(change_of(family, key, Some(value))) {
            runs.push(digest_of(rows));
            is_full = bytes >= DIGESTED_BYTES_MAX || runs.len() == DIGESTS_MAX;
        }
        true
    })?;
    runs.extend(cutter.finish().map(digest_of));
    Ok(DigestsPage { runs, more })
}

/// Answers [`ArchiveQuery`].
pub(crate) fn page<V: View>(view: &V, query: &ArchiveQuery) -> Result<ArchivePage, StateError> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    let range = KeyRange { start: entry_key(query.from), end: Some(entry_key(query.to.max(query.from))) };
    let mut cursor = view.cursor(Family::Outbox, &range)?;
    while let Some((_, row)) = cursor.item().filter(|(_, row)| bytes == 0 || bytes + row.len() <= PAGE_BYTES_MAX) {
        let entry = rows::decode::<ArchiveRow>(Family::Outbox, row)?.entry;
        if entry.number != query.from + entries.len() as u64 {
            break;
        }
        bytes += row.len();
        entries.push(entry);
        cursor.step()?;
    }
    Ok(ArchivePage { entries })
}
