//! Looks up the versions of an object key: the current object, older versions and delete markers.
//!
//! A key's current object is in the objects column family, so that LIST reads nothing else. Its older versions and its
//! delete markers are in the *history*, newest first. A key without a current object has no history, or one that begins
//! with a marker. The versions of a key have distinct times, which order them.
//!
//! Rows move between the two, but a body never moves: it stays under the key that it was written to and its id, because
//! its fragments name both. The *index* has a row for each id, and for a `null` version while that is in the history.

use super::stripe_holder::Holder;
use crate::StateError;
use crate::machine::apply::{Apply, Row};
use crate::store::row_keys;
use crate::store::rows::{self, VersionRow};
use crate::store::{Cursor, Family, KeyRange, View};
use plinth_protocol::object::{INLINE_BYTES_MAX, ObjectBody, ObjectRow};
use plinth_protocol::stripe::Owner;
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, UploadId, VersionId};
use std::collections::BTreeMap;

/// Rows as a query sees them, or as an entry has left them so far.
pub(crate) trait Rows {
    /// Returns the value under a key.
    fn value(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StateError>;

    /// Returns the first rows of a range.
    fn first(&self, family: Family, range: &KeyRange, limit: usize) -> Result<Vec<Row>, StateError>;

    /// Reads the record under a key.
    fn record<T: Wire>(&self, family: Family, key: &[u8]) -> Result<Option<T>, StateError> {
        self.value(family, key)?.map(|row| rows::decode(family, &row)).transpose()
    }
}

impl<V: View> Rows for V {
    fn value(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        self.get(family, key)
    }

    fn first(&self, family: Family, range: &KeyRange, limit: usize) -> Result<Vec<Row>, StateError> {
        let (mut found, mut cursor) = (Vec::new(), self.cursor(family, range)?);
        while let Some((key, value)) = cursor.item() {
            found.push((key.to_vec(), value.to_vec()));
            if found.len() >= limit {
                break;
            }
            cursor.step()?;
        }
        Ok(found)
    }
}

impl<V: View> Rows for Apply<'_, V> {
    fn value(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        self.get(family, key)
    }

    fn first(&self, family: Family, range: &KeyRange, limit: usize) -> Result<Vec<Row>, StateError> {
        self.scan(family, range, limit)
    }
}

/// A version or a delete marker, and where its row stands.
#[derive(Clone)]
pub(crate) struct Version {
    pub row: ObjectRow,
    /// In the objects family, not in the history.
    pub is_current: bool,
}

impl Version {
    pub(crate) fn current(row: ObjectRow) -> Self {
        Version { row, is_current: true }
    }

    /// Returns its row, unless it is a delete marker.
    pub(crate) fn object(&self) -> Option<&ObjectRow> {
        (!self.row.marker).then_some(&self.row)
    }

    /// Returns where its row stands.
    pub(crate) fn place(&self, bucket: BucketId, key: &str) -> (Family, Vec<u8>) {
        match self.is_current {
            true => (Family::Objects, row_keys::object(bucket, key)),
            false => (Family::Versions, row_keys::history(bucket, key, self.row.modified)),
        }
    }
}

/// Returns a version of a key, or with none its latest one.
pub(crate) fn find(
    rows: &impl Rows,
    bucket: BucketId,
    key: &str,
    id: Option<VersionId>,
) -> Result<Option<Version>, StateError> {
    let current: Option<ObjectRow> = rows.record(Family::Objects, &row_keys::object(bucket, key))?;
    if let Some(row) = current.filter(|row| id.is_none_or(|id| id == row.version_id())) {
        return Ok(Some(Version::current(row)));
    }
    let row = match id {
        None => newest(rows, bucket, key)?,
        Some(id) => match indexed(rows, bucket, key, id)?.filter(|entry| !entry.gone) {
            Some(entry) => rows.record(Family::Versions, &row_keys::history(bucket, key, entry.modified))?,
            None => None,
        },
    };
    Ok(row.map(|row| Version { row, is_current: false }))
}

/// Returns the first row of a key's history.
pub(crate) fn newest(rows: &impl Rows, bucket: BucketId, key: &str) -> Result<Option<ObjectRow>, StateError> {
    let first = rows.first(Family::Versions, &row_keys::history_of(bucket, key), 1)?;
    first.first().map(|(_, row)| rows::decode(Family::Versions, row)).transpose()
}

/// Returns the index's row for an id.
pub(crate) fn indexed(
    rows: &impl Rows,
    bucket: BucketId,
    key: &str,
    id: VersionId,
) -> Result<Option<VersionRow>, StateError> {
    rows.record(Family::Versions, &row_keys::index(&row_keys::body(bucket, key, Some(id))))
}

/// Returns whether a version or a body of the key has this id, which is not that of the `null` version.
pub(crate) fn has_id(rows: &impl Rows, bucket: BucketId, key: &str, id: VersionId) -> Result<bool, StateError> {
    Ok(id != VersionId::NULL && indexed(rows, bucket, key, id)?.is_some_and(|entry| !entry.gone))
}

/// Returns the key of the body of the object that an upload has become, while that object exists.
pub(crate) fn finished(
    rows: &impl Rows,
    bucket: BucketId,
    key: &str,
    upload: UploadId,
) -> Result<Option<Vec<u8>>, StateError> {
    if has_id(rows, bucket, key, VersionId(upload.0))? {
        return Ok(Some(row_keys::body(bucket, key, Some(VersionId(upload.0)))));
    }
    let null = find(rows, bucket, key, Some(VersionId::NULL))?.filter(|null| null.row.home.is_none());
    Ok(null.filter(|null| null.row.upload == Some(upload)).map(|_| row_keys::object(bucket, key)))
}

/// Returns the row that fragments with this owner belong to, if they belong to any. A gateway gives every object an id,
/// since it can't know whether the bucket will need it.
pub(crate) fn holder_of<'a>(rows: &impl Rows, owner: &'a Owner) -> Result<Holder<'a>, StateError> {
    let named = Holder::named(owner);
    match named.id {
        Some(id) if !has_id(rows, owner.bucket, &owner.key, id)? => Ok(Holder { id: None, ..named }),
        _ => Ok(named),
    }
}

/// Returns the body of the object that fragments with this owner may belong to.
pub(crate) fn body_of(rows: &impl Rows, owner: &Owner) -> Result<Option<ObjectBody>, StateError> {
    rows.record(Family::Bodies, &Holder { part: None, ..holder_of(rows, owner)? }.row())
}

/// Returns whether an object's body refers to stripes. The others are not worth reading: they have their bytes in it.
pub(crate) fn has_stripes(row: &ObjectRow) -> bool {
    row.upload.is_none() && row.link.is_none() && row.size_bytes > INLINE_BYTES_MAX as u64
}

/// Returns the next `limit` places at which a body may stand, each with whether one stands there that has stripes. Fewer
/// are the last ones.
///
/// A pass in this order meets every body that exists all the time, however its row moves.
pub(crate) fn bodies(rows: &impl Rows, after: Option<&[u8]>, limit: usize) -> Result<Vec<(Vec<u8>, bool)>, StateError> {
    let start = after.map(|place| [place, &[0]].concat()).unwrap_or_default();
    let index = KeyRange { start: row_keys::index(&start), ..KeyRange::of_prefix(&row_keys::index(&[])) };
    let mut places = BTreeMap::new();
    for (place, row) in rows.first(Family::Objects, &KeyRange { start, end: None }, limit)? {
        let row: ObjectRow = rows::decode(Family::Objects, &row)?;
        places.insert(place, row.body_id().is_none() && has_stripes(&row));
    }
    for (place, row) in rows.first(Family::Versions, &index, limit)? {
        let row: VersionRow = rows::decode(Family::Versions, &row)?;
        *places.entry(row_keys::untagged(&place).to_vec()).or_default() |= row.stripes;
    }
    Ok(places.into_iter().take(limit).collect())
}
