//! `OwnRows`: the view of a shard's rows without those that a split has given to the other half.

use super::home;
use super::owners::{self, BUCKET_BYTES, Span};
use crate::StateError;
use crate::machine::paging::read;
use crate::store::rows::{self, ShardRow};
use crate::store::{Batch, Cursor, Family, KeyRange, Store, View, kinds, row_keys, successor};
use plinth_env::{InjectedFault, injected};
use plinth_protocol::BucketId;
use plinth_protocol::cluster::ranges::ShardRange;
use std::cell::RefCell;

/// A view that hides the rows of other shards.
pub struct OwnRows<V> {
    view: V,
    /// Absent if the shard has every key.
    range: Option<Box<ShardRange>>,
    /// Whether rows of the other half are left.
    hides: bool,
    /// That of the last bucket that was looked at.
    span: RefCell<Option<Span>>,
}

/// Whether a row is the shard's own, and the key of the next one that may differ in that, if it is not the very next.
pub(crate) struct Verdict {
    pub is_own: bool,
    pub border: Option<Vec<u8>>,
}

/// Judges a row by a range. `span` is what the last call has left.
pub(crate) fn judge<V: View>(
    view: &V,
    range: &ShardRange,
    span: &mut Option<Span>,
    (family, key, row): (Family, &[u8], &[u8]),
    skips_own: bool,
) -> Result<Verdict, StateError> {
    let Some(place) = kinds::place_of(family, key, row).map_err(rows::unreadable(family))? else {
        return Ok(Verdict { is_own: true, border: None });
    };
    let span = span_of(view, range, span, owners::bucket_of(&place).map_err(rows::unreadable(family))?)?;
    let is_own = span.contains(&place);
    let head = kinds::ordered_head(family, key).filter(|_| is_own == skips_own);
    let border = head.and_then(|head| Some([&key[..head], &span.next_border(&place)?].concat()));
    Ok(Verdict { is_own, border })
}

fn span_of<'s, V: View>(
    view: &V,
    range: &ShardRange,
    known: &'s mut Option<Span>,
    bucket: BucketId,
) -> Result<&'s Span, StateError> {
    Ok(match known.take().filter(|span| span.bucket == bucket) {
        Some(span) => known.insert(span),
        None => known.insert(Span::new(range, bucket, home(view, bucket)?)),
    })
}

impl<V: View> OwnRows<V> {
    /// Wraps the view of a shard. One that is known not to be narrow costs no read.
    pub fn new(view: V, may_be_narrow: bool) -> Result<Self, StateError> {
        let shard: Option<ShardRow> = if may_be_narrow { read(&view, Family::State, row_keys::SHARD)? } else { None };
        let hides =
            shard.as_ref().is_some_and(|shard| shard.trim.is_some()) && !injected(InjectedFault::ShowForeignRows);
        let range = shard.and_then(|shard| shard.range).filter(|range| !range.is_whole());
        Ok(OwnRows { view, range, hides, span: RefCell::new(None) })
    }

    /// Returns whether the shard has a key of a bucket, or without one any of its keys.
    pub(crate) fn has(&self, bucket: BucketId, key: Option<&str>) -> Result<bool, StateError> {
        let Some(range) = &self.range else { return Ok(true) };
        let home = home(&self.view, bucket)?;
        Ok(key.map_or_else(|| range.meets(home), |key| range.contains((home, key))))
    }

    fn judge(&self, family: Family, key: &[u8], row: &[u8]) -> Result<Verdict, StateError> {
        match self.range.as_deref().filter(|_| self.hides) {
            Some(range) => judge(&self.view, range, &mut self.span.borrow_mut(), (family, key, row), false),
            None => Ok(Verdict { is_own: true, border: None }),
        }
    }

    /// Narrows a range of one bucket's rows to the shard's part. Beyond that lie the tombstones of the trim, which RocksDB would
    /// pass one by one until they are compacted.
    fn narrowed(&self, family: Family, asked: &KeyRange) -> Result<Option<KeyRange>, StateError> {
        let Some((range, head)) = self.range.as_deref().zip(kinds::ordered_head(family, &asked.start)) else {
            return Ok(None);
        };
        let Some(of_bucket) = asked.start.get(..head + BUCKET_BYTES) else { return Ok(None) };
        let Some(end) = asked.end.clone().filter(|end| Some(end) <= successor(of_bucket).as_ref()) else {
            return Ok(None);
        };
        let bucket = owners::bucket_of(&of_bucket[head..]).map_err(rows::unreadable(family))?;
        let mut known = self.span.borrow_mut();
        let (span, head) = (span_of(&self.view, range, &mut known, bucket)?, &of_bucket[..head]);
        let end = span.end.as_ref().map_or(end.clone(), |own| end.min([head, own].concat()));
        let start = asked.start.clone().max([head, &span.start].concat()).min(end.clone());
        Ok(Some(KeyRange { start, end: Some(end) }))
    }
}

impl<V: View> View for OwnRows<V> {
    type Cursor<'a>
        = OwnCursor<'a, V>
    where
        Self: 'a;

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        match self.view.get(family, key)? {
            Some(row) if self.hides && !self.judge(family, key, &row)?.is_own => Ok(None),
            found => Ok(found),
        }
    }

    fn cursor(&self, family: Family, range: &KeyRange) -> Result<OwnCursor<'_, V>, StateError> {
        let narrowed = self.narrowed(family, range)?;
        let cursor = self.view.cursor(family, narrowed.as_ref().unwrap_or(range))?;
        let floor = narrowed.map(|range| range.start).unwrap_or_default();
        let mut cursor = OwnCursor { rows: self.hides.then_some(self), family, floor, cursor };
        cursor.pass_hidden().map(|()| cursor)
    }

    fn cursor_with_hidden(&self, family: Family, range: &KeyRange) -> Result<OwnCursor<'_, V>, StateError> {
        Ok(OwnCursor { rows: None, family, floor: Vec::new(), cursor: self.view.cursor(family, range)? })
    }
}

/// A cursor of [`OwnRows`].
pub struct OwnCursor<'a, V: View + 'a> {
    /// Absent if nothing is hidden.
    rows: Option<&'a OwnRows<V>>,
    family: Family,
    /// The start of a range that was narrowed.
    floor: Vec<u8>,
    cursor: V::Cursor<'a>,
}

impl<V: View> OwnCursor<'_, V> {
    fn pass_hidden(&mut self) -> Result<(), StateError> {
        let Some(rows) = self.rows else { return Ok(()) };
        while let Some((key, row)) = self.cursor.item() {
            match rows.judge(self.family, key, row)? {
                Verdict { is_own: true, .. } => break,
                Verdict { border: Some(border), .. } => self.cursor.seek(&border)?,
                Verdict { border: None, .. } => self.cursor.step()?,
            }
        }
        Ok(())
    }
}

impl<V: View> Cursor for OwnCursor<'_, V> {
    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.cursor.item()
    }

    fn step(&mut self) -> Result<(), StateError> {
        self.cursor.step()?;
        self.pass_hidden()
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), StateError> {
        self.cursor.seek(key.max(&self.floor))?;
        self.pass_hidden()
    }
}

/// Has an empty store, into which a backup is about to be replayed, show only the rows of a range.
pub fn confine(store: &impl Store, range: ShardRange) -> Result<(), StateError> {
    let shard =
        ShardRow { range: Some(Box::new(range)), trim: Some(Box::default()), ..crate::machine::apply::EMPTY_SHARD };
    let mut batch = Batch::new();
    batch.put(Family::State, row_keys::SHARD.to_vec(), rows::encode(&shard));
    store.write(&batch)
}
