//! Lists all rows of a shard that refer to stripes, page by page. A census compares this list with the fragments on the
//! disks.
//!
//! Objects come first, then parts, then deferred deletes. A stripe passes from row to row only in this order. So a
//! caller that reads all pages sees every stripe that had a row throughout, although clients write meanwhile.

use super::StateError;
use super::store::{Cursor, Family, KeyRange, View};
use crate::object::version_lookup;
use crate::repair::damage::Records;
use crate::store::row_keys;
use crate::store::rows::{self, DeferredDelete};
use bytes::Bytes;
use plinth_protocol::meta::{StripeHolder, StripesPage, StripesPlace, StripesQuery, StripesRow};
use plinth_protocol::object::{Body, ObjectBody, PartRow};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::wire::{Wire, WireError};

/// Rows that one page looks at; few in unit tests, so that all takes several pages.
const PAGE_ROWS_MAX: usize = if cfg!(test) { 3 } else { 1_000 };
/// Bytes of rows that one page reads, but for the last row: a reply has room for 1 MiB.
const PAGE_BYTES_MAX: usize = 512 << 10;

/// A page that is being filled.
struct Filling<'a> {
    query: &'a StripesQuery,
    records: Records,
    rows: Vec<StripesRow>,
    /// Rows and bytes that have been read.
    read: usize,
    read_bytes: usize,
}

/// Returns the next rows that refer to stripes of the range that is asked for.
pub(crate) fn stripes<V: View>(view: &V, query: &StripesQuery) -> Result<StripesPage, StateError> {
    let mut page = Filling { query, records: Records::of(view)?, rows: Vec::new(), read: 0, read_bytes: 0 };
    for &holder in StripeHolder::ALL {
        let after = match &query.after {
            Some(after) if after.holder > holder => continue,
            Some(after) if after.holder == holder => Some(&after.row),
            _ => None,
        };
        if let Some(row) = page.read_all(view, holder, after)? {
            return Ok(StripesPage { rows: page.rows, next: Some(StripesPlace { holder, row }) });
        }
    }
    Ok(StripesPage { rows: page.rows, next: None })
}

impl Filling<'_> {
    /// Goes through the rows of one kind. Returns the last one where the page is full before their end.
    fn read_all<V: View>(
        &mut self,
        view: &V,
        holder: StripeHolder,
        after: Option<&Bytes>,
    ) -> Result<Option<Bytes>, StateError> {
        let family = match holder {
            StripeHolder::Object => return self.read_objects(view, after),
            StripeHolder::Part => Family::Parts,
            StripeHolder::Deleted => Family::Deletes,
        };
        let start = after.map(|row| [row, &[0][..]].concat()).unwrap_or_default();
        let mut last = after.cloned().unwrap_or_default();
        let mut cursor = view.cursor(family, &KeyRange { start, end: None })?;
        while let Some((place, row)) = cursor.item() {
            if self.read >= PAGE_ROWS_MAX || self.read_bytes >= PAGE_BYTES_MAX {
                return Ok(Some(last));
            }
            self.read += 1;
            match holder {
                StripeHolder::Deleted => self.take_deleted(view, place, row)?,
                _ => self.take_part(view, place, row)?,
            }
            last = Bytes::copy_from_slice(place);
            cursor.step()?;
        }
        Ok(None)
    }

    /// As [`Filling::read_all`] for objects, of all versions.
    fn read_objects<V: View>(&mut self, view: &V, after: Option<&Bytes>) -> Result<Option<Bytes>, StateError> {
        let mut last = after.cloned().unwrap_or_default();
        for (place, has_stripes) in version_lookup::bodies(view, after.map(|row| &row[..]), PAGE_ROWS_MAX + 1)? {
            if self.read >= PAGE_ROWS_MAX || self.read_bytes >= PAGE_BYTES_MAX {
                return Ok(Some(last));
            }
            self.read += 1;
            if has_stripes {
                self.take_object(view, &place)?;
            }
            last = Bytes::from(place);
        }
        Ok(None)
    }

    fn take_object<V: View>(&mut self, view: &V, place: &[u8]) -> Result<(), StateError> {
        // The two rows come and go in one batch: one without the other is damage.
        let Some(body) = view.get(Family::Bodies, place)? else {
            return Err(StateError::Row { family: Family::Bodies.name(), source: WireError::Truncated });
        };
        self.read_bytes += body.len();
        let body: ObjectBody = rows::decode(Family::Bodies, &body)?;
        let Body::Stripes(stripes) = body.body else { return Ok(()) };
        let parsed = row_keys::parse(place).map_err(rows::unreadable(Family::Objects))?;
        let version = row_keys::parse_body_id(parsed.suffix).map_err(rows::unreadable(Family::Bodies))?;
        let (holder, bucket, key) = (StripeHolder::Object, parsed.bucket, parsed.key);
        let damage = Vec::new();
        self.add(
            view,
            StripesRow { holder, bucket, key, upload: None, part: None, stripes, condemned: None, version, damage },
        )
    }

    fn take_part<V: View>(&mut self, view: &V, place: &[u8], row: &[u8]) -> Result<(), StateError> {
        self.read_bytes += row.len();
        let part: PartRow = rows::decode(Family::Parts, row)?;
        let Body::Stripes(stripes) = part.body else { return Ok(()) };
        let unreadable = || rows::unreadable(Family::Parts);
        let parsed = row_keys::parse(place).map_err(unreadable())?;
        let number = row_keys::parse_part_number(parsed.suffix).map_err(unreadable())?;
        let upload = row_keys::parse_upload(&parsed.suffix[..parsed.suffix.len() - 2]).map_err(unreadable())?;
        let (holder, bucket, key) = (StripeHolder::Part, parsed.bucket, parsed.key);
        let (upload, part) = (Some(upload), Some(number));
        let damage = Vec::new();
        self.add(
            view,
            StripesRow { holder, bucket, key, upload, part, stripes, condemned: None, version: None, damage },
        )
    }

    fn take_deleted<V: View>(&mut self, view: &V, place: &[u8], row: &[u8]) -> Result<(), StateError> {
        self.read_bytes += row.len();
        let DeferredDelete { at, bucket, key, stripes, upload, part, copies, id, .. } =
            rows::decode(Family::Deletes, row)?;
        if copies.is_some() {
            // The stripe lives on, and has another row.
            return Ok(());
        }
        let condemned = row_keys::parse_condemned_delete(place).map(|_| at);
        self.add(
            view,
            StripesRow {
                holder: StripeHolder::Deleted,
                bucket,
                key,
                upload,
                part,
                stripes,
                condemned,
                version: id,
                damage: Vec::new(),
            },
        )
    }

    /// Takes a row with those of its stripes that are asked for, if there are any, and with their damage records.
    fn add<V: View>(&mut self, view: &V, mut row: StripesRow) -> Result<(), StateError> {
        let is_wanted = |stripe: &StripeRef| {
            stripe.stripe >= self.query.from && self.query.to.is_none_or(|end| stripe.stripe < end)
        };
        row.stripes.retain(is_wanted);
        for stripe in &row.stripes {
            row.damage.extend(self.records.get(view, stripe.stripe)?);
        }
        self.read_bytes += row.damage.iter().map(|damage| damage.to_wire().len()).sum::<usize>();
        if !row.stripes.is_empty() {
            // It is sent with each row, and a client chooses its length.
            self.read_bytes += row.key.len();
            self.rows.push(row);
        }
        Ok(())
    }
}
