//! Point-in-time reads of a bucket, for snapshots, clones and recoveries, and the rows that link to another version's
//! data.
//!
//! A key's object at time T is its newest version from no later than T, unless that is a delete marker. This holds as
//! long as the version exists, which `snapshots.rs` ensures. Replicas and restored versions keep their earlier times,
//! so those that arrive after a snapshot are marked, and skipped. Versions that arrive with a time in the future record
//! their arrival, and the `Moment` says how far ahead to look for them.

use crate::StateError;
use crate::object::listing::{PAGE_BYTES_MAX, common_prefix};
use crate::object::version_lookup::{self, Rows};
use crate::store::{Cursor, Family, KeyRange, View, successor};
use crate::store::{row_keys, rows};
use plinth_protocol::bucket::snapshots::{Derivation, Link, Moment, OriginKind};
use plinth_protocol::meta::{LIST_ENTRIES_MAX, ListQuery, RefusalKind, Reply};
use plinth_protocol::object::ObjectRow;
use plinth_protocol::object::versions::SnapshotPage;
use plinth_protocol::wire::{Wire, WireError};
use plinth_protocol::{BucketId, HybridTime, VersionId};

/// Most keys that one page of a snapshot's listing reads; few in unit tests.
const PAGE_KEYS_MAX: usize = if cfg!(test) { 2 } else { 2_000 };

/// Returns what the shard knows of a snapshot or a clone; nothing of any other bucket.
pub(crate) fn derivation(rows: &impl Rows, bucket: BucketId) -> Result<Option<Derivation>, StateError> {
    rows.record(Family::State, &row_keys::derivation(bucket))
}

/// Returns the version or delete marker that was a key's latest at a time. Returns nothing, too, after passing over `limit`
/// versions that have arrived later.
pub(crate) fn latest_at(
    rows: &impl Rows,
    Moment { bucket, at, reach }: Moment,
    key: &str,
    limit: usize,
) -> Result<Option<ObjectRow>, StateError> {
    let current: Option<ObjectRow> = rows.record(Family::Objects, &row_keys::object(bucket, key))?;
    if let Some(row) = current.filter(|row| row.shown_from() <= at) {
        return Ok(Some(row));
    }
    let mut older =
        KeyRange { start: row_keys::history(bucket, key, reach.unwrap_or(at)), ..row_keys::history_of(bucket, key) };
    for _ in 0..limit {
        let Some((place, row)) = rows.first(Family::Versions, &older, 1)?.pop() else { break };
        let row: ObjectRow = rows::decode(Family::Versions, &row)?;
        if row.shown_from() <= at {
            return Ok(Some(row));
        }
        older.start = [&place[..], &[0]].concat();
    }
    Ok(None)
}

/// Returns the version that owns the bytes of a row of a bucket.
pub(crate) fn owner_of(bucket: BucketId, row: &ObjectRow) -> Link {
    row.link.as_deref().copied().unwrap_or(Link { bucket, version: row.version_id() })
}

/// Returns a `null` version with the bytes and tags of a row of a bucket. It gets neither its grants nor its lock.
pub(crate) fn linked(bucket: BucketId, row: &ObjectRow) -> ObjectRow {
    ObjectRow {
        checksum: row.checksum.clone(),
        tags: row.tags.clone(),
        encryption: row.encryption,
        class: row.class,
        link: Some(Box::new(owner_of(bucket, row))),
        ..ObjectRow::new(row.size_bytes, row.etag.clone(), row.modified, row.request)
    }
}

/// Returns a row with what a reader needs of the version that it links to, which may have been sealed anew since.
pub(crate) fn followed(rows: &impl Rows, key: &str, link: Link, row: ObjectRow) -> Result<ObjectRow, StateError> {
    // A version that is linked to is never destroyed: a link without one is damage.
    let Some(owner) = version_lookup::find(rows, link.bucket, key, Some(link.version))? else {
        return Err(StateError::Row { family: Family::Versions.name(), source: WireError::Truncated });
    };
    let (made, ObjectRow { upload, checksum, encryption, .. }) = (Some(owner.row.made()), owner.row);
    Ok(ObjectRow { upload, checksum, encryption, made, ..row })
}

/// Looks for a key that has no row of its own: its bucket may be a snapshot.
pub(crate) fn shown(
    rows: &impl Rows,
    bucket: BucketId,
    key: &str,
    id: Option<VersionId>,
) -> Result<Result<ObjectRow, RefusalKind>, StateError> {
    let absent = if id.is_some() { RefusalKind::NoSuchVersion } else { RefusalKind::NoSuchKey };
    Ok(match derivation(rows, bucket)? {
        Some(derived) if !derived.is_ready => Err(RefusalKind::BucketNotReady),
        Some(Derivation { origin, moment: Some(moment), .. })
            if origin.kind == OriginKind::Snapshot && id.is_none_or(|id| id == VersionId::NULL) =>
        {
            let row = latest_at(rows, moment, key, usize::MAX)?.filter(|row| !row.marker);
            row.map(|row| linked(moment.bucket, &row)).ok_or(absent)
        }
        _ => Err(absent),
    })
}

/// A row's key and value at a cursor.
type Item<'a> = (&'a [u8], &'a [u8]);

/// A walk over all keys that a bucket has versions of, each with its object at a time.
pub(crate) struct Walk<C> {
    bucket: BucketId,
    at: HybridTime,
    /// The latest time that a version may have which had arrived by then.
    reach: HybridTime,
    current: C,
    older: C,
}

/// Begins a walk over the keys with a prefix, at a place in the objects family.
pub(crate) fn walk<'a, V: View>(
    view: &'a V,
    Moment { bucket, at, reach }: Moment,
    prefix: &str,
    from: Option<Vec<u8>>,
) -> Result<Walk<V::Cursor<'a>>, StateError> {
    let all = row_keys::prefix(bucket, prefix);
    let end = successor(&row_keys::in_history(&all.start));
    // No range may begin behind its end.
    let start = from.unwrap_or_default().max(all.start);
    let start = all.end.clone().map_or(start.clone(), |end| start.min(end));
    let older = view.cursor(Family::Versions, &KeyRange { start: row_keys::in_history(&start), end })?;
    let reach = reach.unwrap_or(at);
    Ok(Walk { bucket, at, reach, current: view.cursor(Family::Objects, &KeyRange { start, end: all.end })?, older })
}

impl<C: Cursor> Walk<C> {
    /// Returns whether all keys have been shown.
    pub(crate) fn has_ended(&self) -> bool {
        self.current.item().is_none() && self.older.item().is_none()
    }

    /// Returns the next key, with its object if it had one.
    pub(crate) fn next(&mut self) -> Result<Option<(String, Option<ObjectRow>)>, StateError> {
        let places = [self.current.item().map(|(place, _)| place), self.older_item()?.map(|(place, _)| place)];
        let Some(place) = places.into_iter().flatten().min().map(<[u8]>::to_vec) else { return Ok(None) };
        let [is_current, has_history] = places.map(|own| own == Some(&place[..]));
        let key = row_keys::parse_object(&place).map_err(rows::unreadable(Family::Objects))?.into_owned();
        let mut found = None;
        if let Some((_, row)) = self.current.item().filter(|_| is_current) {
            found = Some(rows::decode::<ObjectRow>(Family::Objects, row)?).filter(|row| row.shown_from() <= self.at);
            self.current.step()?;
        }
        if has_history {
            if found.is_none() {
                self.older.seek(&row_keys::history(self.bucket, &key, self.reach))?;
            }
            while found.is_none()
                && let Some((_, row)) = self.older_item()?.filter(|(own, _)| *own == place)
            {
                found =
                    Some(rows::decode::<ObjectRow>(Family::Versions, row)?).filter(|row| row.shown_from() <= self.at);
                self.older.step()?;
            }
            self.older.seek(&row_keys::in_history(&row_keys::after(self.bucket, &key)))?;
        }
        Ok(Some((key, found.filter(|row| !row.marker))))
    }

    /// Returns the row of the history at the cursor, with the place of its key in the objects family.
    fn older_item(&self) -> Result<Option<Item<'_>>, StateError> {
        let item = self.older.item().map(|(place, row)| row_keys::parse_history(place).map(|place| (place, row)));
        item.transpose().map_err(rows::unreadable(Family::Versions))
    }

    fn seek(&mut self, place: &[u8]) -> Result<(), StateError> {
        self.current.seek(place)?;
        self.older.seek(&row_keys::in_history(place))
    }
}

/// Answers with what the shard knows of a snapshot or a clone.
pub(crate) fn describe<V: View>(view: &V, bucket: BucketId) -> Result<Reply, StateError> {
    Ok(derivation(view, bucket)?.map_or(Reply::Absent(RefusalKind::NoSuchBucket), Reply::Derivation))
}

/// Answers a listing of a snapshot.
pub(crate) fn list<V: View>(view: &V, query: &ListQuery) -> Result<Reply, StateError> {
    let snapshot = derivation(view, query.bucket)?.filter(|derived| derived.origin.kind == OriginKind::Snapshot);
    let Some(moment) = snapshot.and_then(|snapshot| snapshot.moment) else {
        return Ok(Reply::Absent(RefusalKind::BucketNotReady));
    };
    let mut page = SnapshotPage::default();
    let from = query.after.as_deref().map(|after| match query.after_prefix {
        true => row_keys::after_prefix(moment.bucket, after),
        false => Some(row_keys::after(moment.bucket, after)),
    });
    let limit = query.limit.min(LIST_ENTRIES_MAX) as usize;
    if limit == 0 || from == Some(None) {
        return Ok(Reply::Snapshot(page));
    }
    let mut walk = walk(view, moment, &query.prefix, from.flatten())?;
    let (mut read, mut bytes) = (0, 0);
    while let Some((key, row)) = walk.next()? {
        let common = common_prefix(&key, &query.prefix, query.delimiter.as_deref()).filter(|_| row.is_some());
        if let Some(common) = common {
            bytes += common.len();
            page.prefixes.push(common.to_owned());
            let Some(behind) = row_keys::after_prefix(moment.bucket, common) else { break };
            walk.seek(&behind)?;
        } else if let Some(row) = row {
            let row = linked(moment.bucket, &row);
            bytes += key.len() + row.to_wire().len();
            page.entries.push((key.clone(), row));
        }
        read += 1;
        let is_full = page.entries.len() + page.prefixes.len() == limit || bytes >= PAGE_BYTES_MAX;
        if (is_full || read == PAGE_KEYS_MAX) && !walk.has_ended() {
            let next = Some((common.unwrap_or(&key).to_owned(), common.is_some()));
            return Ok(Reply::Snapshot(SnapshotPage { next, ..page }));
        }
    }
    Ok(Reply::Snapshot(page))
}
