//! Walks through a shard's rows with stripes, a bounded number for each command: the search for the stripes of moved slots, and
//! the filling or rebuild of the index of stripes.
//!
//! With a complete index, the search reads only placement groups whose slots have changed since they were last searched.
//! Groups with lost stripes are searched every time, because each search counts those anew. Without the index it reads all rows.

use super::stripe_index::{self, Entry};
use crate::StateError;
use crate::machine::apply::Apply;
use crate::machine::paging::after;
use crate::object::stripe_holder::Holder;
use crate::object::version_lookup;
use crate::store::row_keys;
use crate::store::rows::{self, MoveSearch, MovedSlots};
use crate::store::{Family, KeyRange, View};
use bytes::Bytes;
use plinth_protocol::PgId;
use plinth_protocol::meta::Outcome;
use plinth_protocol::object::{ObjectBody, PartRow};
use plinth_protocol::stripe::StripeRef;

/// Rows that one command looks at; few in unit tests, so that a walk takes several.
const ROWS_MAX: usize = if cfg!(test) { 3 } else { 2_000 };
/// Bytes of rows that one command reads, but for the last row.
const BYTES_MAX: usize = 2 << 20;

/// A row of a body or a part.
struct Found {
    family: Family,
    place: Vec<u8>,
    row: Vec<u8>,
}

impl Found {
    /// Shows the row's holder and its stripes.
    fn open<T>(&self, look: impl FnOnce(Holder<'_>, &[StripeRef]) -> T) -> Result<T, StateError> {
        let parsed = row_keys::parse(&self.place).map_err(rows::unreadable(self.family))?;
        let holder = Holder::of_row(self.family, &parsed).map_err(rows::unreadable(self.family))?;
        let body = match self.family {
            Family::Parts => rows::decode::<PartRow>(self.family, &self.row)?.body,
            _ => rows::decode::<ObjectBody>(self.family, &self.row)?.body,
        };
        Ok(look(holder, body.stripes()))
    }
}

/// What a command may still read.
struct Room {
    rows: usize,
    bytes: usize,
}

impl<V: View> Apply<'_, V> {
    /// Looks through some of the rows that were there when slots moved, and records their missing fragments.
    pub(crate) fn scan_moved(&mut self) -> Result<Outcome, StateError> {
        let Some(mut search) = self.read::<MoveSearch>(Family::State, row_keys::MOVE_SEARCH)? else {
            return Ok(Outcome::Done);
        };
        let is_done = if search.by_index { self.search_groups(&mut search)? } else { self.search_all(&mut search)? };
        if is_done {
            self.batch.delete(Family::State, row_keys::MOVE_SEARCH.to_vec());
            let shard = &mut self.shard.record;
            (shard.searches, shard.searched, shard.unsettled) = (false, Some(self.now), shard.degraded);
            shard.lost = Some(search.lost).filter(|lost| *lost > 0);
        } else {
            self.put(Family::State, row_keys::MOVE_SEARCH.to_vec(), &search);
        }
        Ok(Outcome::Done)
    }

    /// Begins the index of stripes, and enters some of the rows that are older than it.
    pub(crate) fn fill_index(&mut self) -> Result<Outcome, StateError> {
        if *self.shard.record.is_indexed.get_or_insert(false) {
            return Ok(Outcome::Done);
        }
        let mut walk: MoveSearch = self.read(Family::State, row_keys::INDEX_FILL)?.unwrap_or_default();
        walk.passed.get_or_insert(0);
        let (rows, is_done) = match walk.by_index {
            true => self.drop_wrong_entries(&mut walk).map(|()| (Vec::new(), false))?,
            false => self.next_rows(&mut walk)?,
        };
        for found in rows {
            found.open(|holder, stripes| self.index_stripes(holder, stripes))?;
        }
        self.shard.record.is_indexed = Some(is_done);
        match is_done {
            true => self.batch.delete(Family::State, row_keys::INDEX_FILL.to_vec()),
            false => self.put(Family::State, row_keys::INDEX_FILL.to_vec(), &walk),
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn distrust_index(&mut self) -> Outcome {
        // A scrub that ends during a rebuild has seen the index from before it.
        self.shard.record.is_index_wrong = self.shard.record.is_indexed == Some(true);
        Outcome::Done
    }

    /// Begins a rebuild, which the leader continues as it does the first filling. No right entry is removed meanwhile.
    pub(crate) fn rebuild_index(&mut self) -> Outcome {
        (self.shard.record.is_indexed, self.shard.record.is_index_wrong) = (Some(false), false);
        self.put(Family::State, row_keys::INDEX_FILL.to_vec(), &MoveSearch { by_index: true, ..MoveSearch::default() });
        // Searches by the wrong index may have missed stripes of lost disks.
        if self.shard.record.moves.is_some_and(|moves| moves > 0) {
            self.shard.record.searches = true;
            self.begin_search();
        }
        Outcome::Done
    }

    /// Removes those of the next entries of the index whose row lacks their stripe.
    fn drop_wrong_entries(&mut self, walk: &mut MoveSearch) -> Result<(), StateError> {
        let (mut range, mut bytes) = (stripe_index::all(), 0);
        range.start = range.start.max(after(&walk.after).start);
        let entries = self.scan(Family::Registry, &range, ROWS_MAX)?;
        (walk.by_index, walk.after) = (!entries.is_empty(), None);
        for (key, _) in entries {
            let Entry { pg, stripe, family, place } = Entry::parse(&key).map_err(rows::unreadable(Family::Registry))?;
            let found = self.get(family, place)?.map(|row| Found { family, place: place.to_vec(), row });
            bytes += found.as_ref().map_or(0, |found| found.row.len());
            let has_it = |found: Found| found.open(|_, all| all.iter().any(|it| (it.pg, it.stripe) == (pg, stripe)));
            if !found.map_or(Ok(false), has_it)? {
                self.batch.delete(Family::Registry, key.clone());
            }
            walk.after = Some(key.into());
            if bytes >= BYTES_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Searches the next of all rows; returns whether they were the last.
    fn search_all(&mut self, search: &mut MoveSearch) -> Result<bool, StateError> {
        let (rows, is_done) = self.next_rows(search)?;
        for found in rows {
            search.lost +=
                found.open(|holder, stripes| self.queue_missing_in(holder, stripes, &found.row))??.len() as u64;
        }
        Ok(is_done)
    }

    /// Returns the next rows of a walk, objects before parts, and whether they are the last.
    fn next_rows(&self, walk: &mut MoveSearch) -> Result<(Vec<Found>, bool), StateError> {
        if walk.parts {
            return self.next_parts(walk);
        }
        let (rows, is_done) = self.next_objects(walk)?;
        if is_done {
            (walk.parts, walk.after) = (true, None);
        }
        Ok((rows, false))
    }

    /// Only objects with stripes of their own are read whole: the others' bytes are in their row, which costs most of the reading.
    fn next_objects(&self, walk: &mut MoveSearch) -> Result<(Vec<Found>, bool), StateError> {
        let places = version_lookup::bodies(self, walk.after.as_deref(), ROWS_MAX)?;
        let (is_done, mut rows, mut bytes) = (places.len() < ROWS_MAX, Vec::new(), 0);
        for (place, has_stripes) in places {
            if bytes >= BYTES_MAX {
                return Ok((rows, false));
            }
            if has_stripes && let Some(row) = self.get(Family::Bodies, &place)? {
                bytes += row.len();
                rows.push(Found { family: Family::Bodies, place: place.clone(), row });
            }
            (walk.after, walk.passed) = (Some(Bytes::from(place)), walk.passed.map(|rows| rows + 1));
        }
        Ok((rows, is_done))
    }

    fn next_parts(&self, walk: &mut MoveSearch) -> Result<(Vec<Found>, bool), StateError> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        self.each(Family::Parts, &after(&walk.after), |place, row| {
            bytes += row.len();
            rows.push(Found { family: Family::Parts, place: place.to_vec(), row: row.to_vec() });
            Ok(rows.len() < ROWS_MAX && bytes < BYTES_MAX)
        })?;
        walk.passed = walk.passed.map(|passed| passed + rows.len() as u64);
        walk.after = rows.last().map(|last| Bytes::copy_from_slice(&last.place));
        let is_done = rows.len() < ROWS_MAX && bytes < BYTES_MAX;
        Ok((rows, is_done))
    }

    /// Searches the next placement groups with moved slots; returns whether they were the last.
    fn search_groups(&mut self, search: &mut MoveSearch) -> Result<bool, StateError> {
        let group_of = |key: &[u8]| stripe_index::group_of(key).map_err(rows::unreadable(Family::State));
        let first = search.after.as_deref().map_or(Ok(PgId(0)), group_of)?;
        let moved = KeyRange { start: row_keys::moved_group(first), ..KeyRange::of_prefix(&[row_keys::MOVED_GROUP]) };
        let groups = self.scan(Family::State, &moved, ROWS_MAX)?;
        let (is_done, mut room) = (groups.len() < ROWS_MAX, Room { rows: ROWS_MAX, bytes: BYTES_MAX });
        for (place, row) in groups {
            let (pg, moved) = (group_of(&place)?, rows::decode::<MovedSlots>(Family::State, &row)?);
            if !moved.is_searched {
                if !self.search_group(pg, search, &mut room)? {
                    return Ok(false);
                }
                self.put(Family::State, place, &MovedSlots { is_searched: search.lost == 0, ..moved });
            }
            search.after = Some(stripe_index::behind(pg).into());
        }
        Ok(is_done)
    }

    /// Searches the next stripes of a placement group; returns whether they were the last.
    fn search_group(&mut self, pg: PgId, search: &mut MoveSearch, room: &mut Room) -> Result<bool, StateError> {
        let mut range = stripe_index::of_group(pg);
        range.start = range.start.max(after(&search.after).start);
        let entries = self.scan(Family::Registry, &range, room.rows)?;
        let is_done = entries.len() < room.rows;
        room.rows -= entries.len();
        for (key, _) in entries {
            if room.bytes == 0 {
                return Ok(false);
            }
            let Entry { stripe, family, place, .. } = Entry::parse(&key).map_err(rows::unreadable(Family::Registry))?;
            if let Some(row) = self.get(family, place)? {
                room.bytes = room.bytes.saturating_sub(row.len());
                let found = Found { family, place: place.to_vec(), row };
                let lost = found.open(|holder, stripes| self.queue_missing_in(holder, stripes, &found.row))??;
                // The row's other stripes have entries of their own.
                search.lost += lost.iter().filter(|lost| **lost == (pg, stripe)).count() as u64;
            }
            search.after = Some(key.into());
        }
        Ok(is_done)
    }
}
