//! Lists object versions page by page, merging current objects with older versions and delete markers by key.

use super::listing::{PAGE_BYTES_MAX, common_prefix};
use super::version_lookup;
use crate::StateError;
use crate::store::{Cursor, Family, KeyRange, View, successor};
use crate::store::{row_keys, rows};
use plinth_protocol::HybridTime;
use plinth_protocol::meta::LIST_ENTRIES_MAX;
use plinth_protocol::object::versions::{VersionEntry, VersionsPage, VersionsQuery};

/// Where a page starts.
struct Start {
    objects: Vec<u8>,
    history: Vec<u8>,
    /// The key of an object whose latest version lies before the page.
    begun: Vec<u8>,
}

impl Start {
    /// Starts with the first object key at or after a place.
    fn at(place: Vec<u8>) -> Self {
        Start { history: row_keys::in_history(&place), objects: place, begun: Vec::new() }
    }
}

/// Answers a listing of versions.
pub(crate) fn list<V: View>(view: &V, query: &VersionsQuery) -> Result<VersionsPage, StateError> {
    let (mut page, limit) = (VersionsPage::default(), query.limit.min(LIST_ENTRIES_MAX) as usize);
    let all = row_keys::prefix(query.bucket, &query.prefix);
    let Some(start) = start(view, query)?.filter(|_| limit > 0) else { return Ok(page) };
    let in_history = row_keys::in_history(&all.start);
    let older = KeyRange { end: successor(&in_history), start: start.history.max(in_history) };
    let current = KeyRange { start: start.objects.max(all.start), end: all.end };
    if !current.contains(&current.start) && !older.contains(&older.start) {
        return Ok(page);
    }
    let (mut current, mut older) = (view.cursor(Family::Objects, &current)?, view.cursor(Family::Versions, &older)?);
    let (mut begun, mut bytes) = (start.begun, 0);
    loop {
        let old = older.item().map(|(place, row)| row_keys::parse_history(place).map(|place| (place, row)));
        let (family, (place, row)) =
            match (current.item(), old.transpose().map_err(rows::unreadable(Family::Versions))?) {
                (Some(new), Some(old)) if old.0 < new.0 => (Family::Versions, old),
                (Some(new), _) => (Family::Objects, new),
                (None, Some(old)) => (Family::Versions, old),
                (None, None) => return Ok(page),
            };
        page.more = page.entries.len() + page.prefixes.len() == limit || bytes >= PAGE_BYTES_MAX;
        if page.more {
            return Ok(page);
        }
        bytes += place.len() + row.len();
        let key = row_keys::parse_object(place).map_err(rows::unreadable(family))?.into_owned();
        if let Some(common) = common_prefix(&key, &query.prefix, query.delimiter.as_deref()) {
            page.prefixes.push(common.to_owned());
            let Some(behind) = row_keys::after_prefix(query.bucket, common) else { return Ok(page) };
            current.seek(&behind)?;
            older.seek(&row_keys::in_history(&behind))?;
            continue;
        }
        page.entries.push(VersionEntry { key, row: rows::decode(family, row)?, latest: place != begun });
        place.clone_into(&mut begun);
        if family == Family::Objects { current.step() } else { older.step() }?;
    }
}

/// Returns where a page starts; none after the very last key.
fn start<V: View>(view: &V, query: &VersionsQuery) -> Result<Option<Start>, StateError> {
    let (bucket, Some(key)) = (query.bucket, query.after.as_deref()) else { return Ok(Some(Start::at(Vec::new()))) };
    let common = common_prefix(key, &query.prefix, query.delimiter.as_deref());
    if let Some(common) = common.filter(|_| key.starts_with(&query.prefix)) {
        return Ok(row_keys::after_prefix(bucket, common).map(Start::at));
    }
    let position = match (query.after_modified, query.after_version) {
        (None, None) => return Ok(Some(Start::at(row_keys::after(bucket, key)))),
        (Some(modified), _) => Some(modified),
        (None, Some(id)) => match version_lookup::find(view, bucket, key, Some(id))? {
            Some(found) => Some(found.row.modified),
            None => version_lookup::indexed(view, bucket, key, id)?.map(|entry| entry.modified),
        },
    };
    let latest = version_lookup::find(view, bucket, key, None)?.map(|latest| latest.row.modified);
    // Without a position the page may show versions again, but it leaves none out.
    let Some(position) = position.filter(|position| latest >= Some(*position)) else {
        return Ok(Some(Start::at(row_keys::object(bucket, key))));
    };
    let history = row_keys::history(bucket, key, HybridTime(position.0.saturating_sub(1)));
    Ok(Some(Start { objects: row_keys::after(bucket, key), history, begun: row_keys::object(bucket, key) }))
}
