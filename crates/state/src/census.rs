//! Lists all rows of a shard that refer to stripes, page by page. A census compares this list with the fragments on the
//! disks.
//!
//! Objects come first, then parts, then deferred deletes. A stripe passes from row to row only in this order. So a
//! caller that reads all pages sees every stripe that had a row throughout, although clients write meanwhile.
//!
//! If only some stripes are asked for, the index by placement group takes the place of the objects and parts. Deferred
//! deletes are always read whole.

use super::StateError;
use super::store::{Cursor, Family, KeyRange, View};
use crate::machine::paging;
use crate::object::stripe_holder::Holder;
use crate::object::version_lookup;
use crate::repair::damage::Records;
use crate::repair::stripe_index::{self, Entry};
use crate::store::row_keys;
use crate::store::rows::{self, DeferredDelete, ShardRow};
use bytes::Bytes;
use plinth_protocol::meta::{StripeHolder, StripesPage, StripesPlace, StripesQuery, StripesRow};
use plinth_protocol::object::{Body, ObjectBody, PartRow};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::wire::{Wire, WireError};
use plinth_protocol::{PgId, StripeId};
use std::hash::{DefaultHasher, Hasher};

/// Rows that one page looks at; few in unit tests, so that all takes several pages.
const PAGE_ROWS_MAX: usize = if cfg!(test) { 3 } else { 1_000 };
/// Bytes of rows that one page reads, but for the last row: a reply has room for 1 MiB.
const PAGE_BYTES_MAX: usize = 512 << 10;

/// A page that is being filled.
struct Filling<'a> {
    query: &'a StripesQuery,
    records: Records,
    /// The one stripe that is taken of the present row, if the index has led to it.
    only: Option<(PgId, StripeId)>,
    rows: Vec<StripesRow>,
    /// Rows and bytes that have been read.
    read: usize,
    read_bytes: usize,
}

/// Returns the next rows that refer to stripes of the range that is asked for.
pub(crate) fn stripes<V: View>(view: &V, query: &StripesQuery) -> Result<StripesPage, StateError> {
    let mut page = Filling { query, records: Records::of(view)?, only: None, rows: Vec::new(), read: 0, read_bytes: 0 };
    let is_for_some = query.from > StripeId(0) || query.to.is_some() || !query.groups.is_empty();
    // A pass ends in the way that it has begun, even if the index becomes complete meanwhile.
    let by_index = match &query.after {
        Some(after) => after.is_in_index,
        None => is_for_some && is_indexed(view)?,
    };
    for &holder in StripeHolder::ALL {
        let after = match &query.after {
            Some(after) if after.holder > holder => continue,
            Some(after) if after.holder == holder => Some(&after.row),
            _ => None,
        };
        let is_in_index = by_index && holder != StripeHolder::Deleted;
        let last = match holder {
            StripeHolder::Object if is_in_index => page.read_index(view, after)?,
            _ if is_in_index => None,
            _ => page.read_all(view, holder, after)?,
        };
        if let Some(row) = last {
            return Ok(StripesPage { rows: page.rows, next: Some(StripesPlace { holder, row, is_in_index }) });
        }
    }
    Ok(StripesPage { rows: page.rows, next: None })
}

fn is_indexed<V: View>(view: &V) -> Result<bool, StateError> {
    let shard: Option<ShardRow> = paging::read(view, Family::State, row_keys::SHARD)?;
    Ok(shard.is_some_and(|shard| shard.is_indexed == Some(true)))
}

/// Returns whether the index of stripes has exactly the stripes of all objects and parts; true until it is complete. It
/// compares sums of hashes, so that both sides are read in their own order.
pub(crate) fn index_equals_rows<V: View>(view: &V) -> Result<bool, StateError> {
    if !is_indexed(view)? {
        return Ok(true);
    }
    let hash = |key: &[u8]| {
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        hasher.finish()
    };
    let mut sum = 0u64;
    let mut query = StripesQuery { after: None, from: StripeId(0), to: None, groups: Vec::new() };
    loop {
        let page = stripes(view, &query)?;
        for row in page.rows.iter().filter(|row| row.holder != StripeHolder::Deleted) {
            let keys =
                std::collections::BTreeSet::from_iter(stripe_index::keys(Holder::named(&row.owner()), &row.stripes));
            sum = keys.iter().fold(sum, |sum, key| sum.wrapping_add(hash(key)));
        }
        query.after = page.next.filter(|next| next.holder != StripeHolder::Deleted);
        if query.after.is_none() {
            break;
        }
    }
    let mut cursor = view.cursor(Family::Registry, &stripe_index::all())?;
    while let Some((key, _)) = cursor.item() {
        sum = sum.wrapping_sub(hash(key));
        cursor.step()?;
    }
    Ok(sum == 0)
}

impl Filling<'_> {
    fn is_full(&self) -> bool {
        self.read >= PAGE_ROWS_MAX || self.read_bytes >= PAGE_BYTES_MAX
    }

    /// Goes through the entries of the index that are asked for. Returns the last one where the page is full before their end.
    fn read_index<V: View>(&mut self, view: &V, after: Option<&Bytes>) -> Result<Option<Bytes>, StateError> {
        let (mut range, mut last) = (stripe_index::all(), after.cloned().unwrap_or_default());
        range.start = range.start.max([&last[..], &[0]].concat());
        let mut cursor = view.cursor(Family::Registry, &range)?;
        while let Some((key, _)) = cursor.item() {
            if self.is_full() {
                return Ok(Some(last));
            }
            self.read += 1;
            last = Bytes::copy_from_slice(key);
            let entry = Entry::parse(&last).map_err(rows::unreadable(Family::Registry))?;
            match self.next_wanted(entry.pg, entry.stripe) {
                Some(next) if next == (entry.pg, entry.stripe) => {
                    self.take_entry(view, &entry)?;
                    cursor.step()?;
                }
                Some((pg, stripe)) => cursor.seek(&stripe_index::start(pg, stripe))?,
                None => break,
            }
        }
        Ok(None)
    }

    /// Returns the first place in the index, from this one on, that is asked for.
    fn next_wanted(&self, pg: PgId, stripe: StripeId) -> Option<(PgId, StripeId)> {
        let StripesQuery { from, to, groups, .. } = self.query;
        let least = if to.is_some_and(|to| stripe >= to) { PgId(pg.0.checked_add(1)?) } else { pg };
        let listed = || groups.get(groups.partition_point(|listed| *listed < least)).copied();
        // A list that is out of order must not lead backwards.
        let next = if groups.is_empty() { least } else { listed()?.max(least) };
        Some((next, if next == pg { stripe.max(*from) } else { *from }))
    }

    fn take_entry<V: View>(&mut self, view: &V, entry: &Entry<'_>) -> Result<(), StateError> {
        // Without its row, the stripe shows as one that nothing refers to.
        let Some(row) = view.get(entry.family, entry.place)? else { return Ok(()) };
        self.only = Some((entry.pg, entry.stripe));
        let taken = match entry.family {
            Family::Parts => self.take_part(view, entry.place, &row),
            _ => self.take_object(view, entry.place, &row),
        };
        self.only = None;
        taken
    }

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
            if self.is_full() {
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
            if self.is_full() {
                return Ok(Some(last));
            }
            self.read += 1;
            if has_stripes {
                // The two rows come and go in one batch: one without the other is damage.
                let absent = StateError::Row { family: Family::Bodies.name(), source: WireError::Truncated };
                self.take_object(view, &place, &view.get(Family::Bodies, &place)?.ok_or(absent)?)?;
            }
            last = Bytes::from(place);
        }
        Ok(None)
    }

    fn take_object<V: View>(&mut self, view: &V, place: &[u8], body: &[u8]) -> Result<(), StateError> {
        self.read_bytes += body.len();
        let body: ObjectBody = rows::decode(Family::Bodies, body)?;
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
            let place = (stripe.pg, stripe.stripe);
            self.next_wanted(stripe.pg, stripe.stripe) == Some(place) && self.only.is_none_or(|only| only == place)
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
