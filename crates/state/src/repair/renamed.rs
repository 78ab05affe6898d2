//! Searches an atomic bucket for the objects that have some bodies.
//!
//! No index leads from a body to a renamed object, because only reports of damage need one. So the bucket's rows are read.

use crate::StateError;
use crate::machine::paging::read;
use crate::store::{Cursor, Family, View, row_keys, rows};
use plinth_protocol::object::ObjectRow;
use plinth_protocol::repair::renamed::{BODIES_MAX, BodyName, PresentKeysPage, PresentKeysQuery};
use plinth_protocol::{BucketId, UploadId, VersionId};
use std::collections::BTreeMap;

/// Rows that one page reads; few in unit tests, so that it takes several.
const PAGE_ROWS_MAX: usize = if cfg!(test) { 2 } else { 20_000 };

/// Returns the ids by which an object's bytes are stored.
fn ids_of(row: &ObjectRow) -> impl Iterator<Item = VersionId> {
    row.body_id().into_iter().chain(row.upload.map(|upload| VersionId(upload.0)))
}

/// Returns whether a body belongs to the object or to an open upload of the key that it was written to.
fn is_at_home<V: View>(view: &V, bucket: BucketId, body: &BodyName) -> Result<bool, StateError> {
    let Some(id) = body.id else { return Ok(true) };
    let row: Option<ObjectRow> = read(view, Family::Objects, &row_keys::object(bucket, &body.key))?;
    Ok(row.is_some_and(|row| ids_of(&row).any(|own| own == id))
        || view.get(Family::Uploads, &row_keys::upload(bucket, &body.key, UploadId(id.0)))?.is_some())
}

/// Returns the keys of the bodies that were not renamed, and of the others that the next rows have.
pub(crate) fn page<V: View>(view: &V, query: &PresentKeysQuery) -> Result<PresentKeysPage, StateError> {
    let mut page = PresentKeysPage { found: Vec::new(), next: None };
    let mut wanted = BTreeMap::new();
    for (position, body) in (0..).zip(query.bodies.iter().take(BODIES_MAX)) {
        if is_at_home(view, query.bucket, body)? {
            page.found.push((position, body.key.clone()));
        } else {
            wanted.insert((body.key.clone(), body.id), position);
        }
    }
    let mut range = row_keys::prefix(query.bucket, "");
    if let Some(after) = &query.after {
        range.start = row_keys::after(query.bucket, after);
    }
    let mut cursor = view.cursor(Family::Objects, &range)?;
    let mut rows_read = 0;
    while let Some((place, row)) = cursor.item().filter(|_| !wanted.is_empty()) {
        let key = row_keys::parse_object(place).map_err(rows::unreadable(Family::Objects))?;
        let row: ObjectRow = rows::decode(Family::Objects, row)?;
        let positions = ids_of(&row).filter_map(|id| wanted.remove(&(row.home_key(&key).to_owned(), Some(id))));
        page.found.extend(positions.map(|position| (position, key.to_string())));
        rows_read += 1;
        if rows_read == PAGE_ROWS_MAX {
            page.next = Some(key.to_string());
            break;
        }
        cursor.step()?;
    }
    Ok(page)
}
