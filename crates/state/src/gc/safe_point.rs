//! A shard's safe point, the time before which deleted data may be destroyed, and the holds by which slow readers delay
//! that.
//!
//! The leader advances the safe point through the log, keeping it one retention period behind the shard's time. A read
//! that may take longer holds the version that it reads. Safe point, holds and deletes are in one log, so a hold either
//! arrives before the safe point has passed its object, or is refused.
//!
//! A reader fetches the part rows of a large object as it goes. So these are kept, too, when the object is deleted.

use crate::StateError;
use crate::machine::apply::{Apply, count_down, count_up, refuse};
use crate::machine::paging::{Taken, each_row, read};
use crate::store::row_keys;
use crate::store::rows::{self, DeferredDelete, HoldRow, KeptUpload, ParkedCount, SafePoint, ShardRow};
use crate::store::{Cursor, Family, KeyRange, View};
use plinth_protocol::meta::{
    GarbagePeriods, GarbageStat, HOLD_MS_MAX, LIST_ENTRIES_MAX, Outcome, PartsPage, PartsQuery, ReadHold, RefusalKind,
};
use plinth_protocol::object::lock::ObjectLock;
use plinth_protocol::object::{ObjectRow, PartRow};
use plinth_protocol::{BucketId, HybridTime, UploadId};

/// Most holds of a shard; few in unit tests.
pub(crate) const HOLDS_MAX: usize = if cfg!(test) { 3 } else { 10_000 };
/// A hold lasts for a retention period unless it is renewed, but for at least so many milliseconds.
const LEASE_MS_MIN: u64 = 10_000;
/// Holds that a shard names when it is asked.
const HOLDS_SHOWN_MAX: u32 = 20;
/// Rows of kept parts and uploads after which one step of the safe point removes no more.
pub const KEPT_ROWS_MAX: usize = 500;

impl<V: View> Apply<'_, V> {
    /// Moves the safe point on. It never goes back, it waits for the copy watermarks of backup agents, and it stands still
    /// until a recovery is confirmed.
    pub(crate) fn advance_safe_point(&mut self, periods: &GarbagePeriods) -> Result<Outcome, StateError> {
        let (at, counted_after) = (HybridTime(0), self.now);
        let first = SafePoint { at, periods: periods.clone(), holds: 0, pending_bytes: 0, counted_after };
        let mut point = self.shard.record.safe_point.take().unwrap_or(first);
        point.periods = periods.clone();
        if self.shard.record.recovered.is_none() {
            let kept = self.calendar().before(self.expiry_now, periods.retention_ms);
            let copied = self.shard.record.archive.and_then(|it| it.copied);
            point.at = point.at.max(copied.map_or(kept, |copied| copied.min(kept)));
        }
        for (place, row) in self.scan(Family::State, &KeyRange::of_prefix(&[row_keys::HOLD]), HOLDS_MAX)? {
            if rows::decode::<HoldRow>(Family::State, &row)?.until < self.expiry_now {
                self.batch.delete(Family::State, place);
                count_down(&mut point.holds, 1);
            }
        }
        let at = point.at;
        self.shard.record.safe_point = Some(point);
        Ok(Outcome::Changed((self.forget_kept(at)? + self.forget_positions(at, KEPT_ROWS_MAX)?) as u64))
    }

    /// Removes kept parts that nobody reads any more; returns how many rows have gone.
    fn forget_kept(&mut self, safe_point: HybridTime) -> Result<usize, StateError> {
        let passed = KeyRange { start: vec![row_keys::KEPT_UPLOAD], end: Some(row_keys::kept_upload(safe_point, &[])) };
        let mut removed = 0;
        for (place, row) in self.scan(Family::State, &passed, KEPT_ROWS_MAX)? {
            let KeptUpload { bucket, key, upload, version } = rows::decode(Family::State, &row)?;
            if self.oldest_hold(bucket, &key, Some(version))?.is_some() {
                // To the end of the queue, so that it holds up no others.
                self.batch.delete(Family::State, place);
                self.batch.put(
                    Family::State,
                    row_keys::kept_upload(self.now, &row_keys::upload(bucket, &key, upload)),
                    row,
                );
                continue;
            }
            let parts = KeyRange::of_prefix(&row_keys::kept_part(&row_keys::upload(bucket, &key, upload)));
            for (part, _) in self.scan(Family::State, &parts, KEPT_ROWS_MAX - removed)? {
                self.batch.delete(Family::State, part);
                removed += 1;
            }
            if removed == KEPT_ROWS_MAX {
                break;
            }
            self.batch.delete(Family::State, place);
            removed += 1;
        }
        Ok(removed)
    }

    /// Takes a hold or renews it, and tells for how long.
    pub(crate) fn hold_read(&mut self, hold: &ReadHold) -> Result<Outcome, StateError> {
        let place = row_keys::hold(hold);
        let known: Option<HoldRow> = self.read(Family::State, &place)?;
        let object: Option<ObjectRow> = self.read(Family::Objects, &row_keys::object(hold.bucket, &hold.key))?;
        let is_live = object.is_some_and(|row| row.made() == hold.version)
            || self.get(Family::Versions, &row_keys::history(hold.bucket, &hold.key, hold.version))?.is_some();
        let Some(point) = &mut self.shard.record.safe_point else {
            return Ok(refuse(RefusalKind::Invalid, "the shard has no safe point yet"));
        };
        let since = match &known {
            _ if is_live => self.now,
            Some(known) => known.hold.since,
            _ if hold.since >= point.at => hold.since.min(self.now),
            _ => {
                return Ok(refuse(
                    RefusalKind::NoSuchKey,
                    "the object has gone, and the safe point has passed the read",
                ));
            }
        };
        let until = self.now.after(point.periods.retention_ms.max(LEASE_MS_MIN)).min(since.after(HOLD_MS_MAX));
        if until <= self.now {
            return Ok(refuse(RefusalKind::NoSuchKey, "the object has been gone for 24 hours"));
        }
        if known.is_none() {
            if point.holds >= HOLDS_MAX as u64 && is_live {
                // Other readers must not end this read. The safe point protects its object for so long.
                return Ok(Outcome::Held(point.periods.retention_ms));
            }
            if point.holds >= HOLDS_MAX as u64 {
                return Ok(refuse(RefusalKind::Invalid, format!("the shard has {HOLDS_MAX} holds already")));
            }
            count_up(&mut point.holds, 1);
        }
        self.put(Family::State, place, &HoldRow { hold: ReadHold { since, ..hold.clone() }, until, began: hold.since });
        Ok(Outcome::Held(until.millis() - self.now.millis()))
    }

    /// Ends a hold, where there is one.
    pub(crate) fn release_read(&mut self, hold: &ReadHold) -> Result<Outcome, StateError> {
        let place = row_keys::hold(hold);
        if self.get(Family::State, &place)?.is_some()
            && let Some(point) = &mut self.shard.record.safe_point
        {
            count_down(&mut point.holds, 1);
            self.batch.delete(Family::State, place);
        }
        Ok(Outcome::Done)
    }

    /// Returns the hold of the oldest read of a key, or of one of its versions.
    pub(crate) fn oldest_hold(
        &self,
        bucket: BucketId,
        key: &str,
        version: Option<HybridTime>,
    ) -> Result<Option<HoldRow>, StateError> {
        if self.shard.record.safe_point.as_ref().is_none_or(|point| point.holds == 0) {
            return Ok(None);
        }
        let first = self.scan(Family::State, &KeyRange::of_prefix(&row_keys::holds(bucket, key, version)), 1)?;
        first.first().map(|(_, row)| rows::decode(Family::State, row)).transpose()
    }

    /// Does work by which a version of an object loses its rows: the deletes that it queues name that version and its lock.
    pub(crate) fn displacing<R>(
        &mut self,
        version: Option<HybridTime>,
        lock: Option<ObjectLock>,
        work: impl FnOnce(&mut Self) -> R,
    ) -> R {
        // Entries from before the first safe point write the rows that they always did.
        self.displaced = version.filter(|_| self.shard.record.safe_point.is_some());
        self.displaced_lock = lock;
        let result = work(self);
        (self.displaced, self.displaced_lock) = (None, None);
        result
    }

    /// Removes a part's row. Where it belonged to an object, readers get a copy.
    pub(crate) fn remove_part(
        &mut self,
        bucket: BucketId,
        key: &str,
        upload: UploadId,
        place: Vec<u8>,
        part: &PartRow,
    ) {
        if let Some(version) = self.displaced {
            self.put(Family::State, row_keys::kept_part(&place), part);
            let kept = KeptUpload { bucket, key: key.to_owned(), upload, version };
            self.put(Family::State, row_keys::kept_upload(self.now, &row_keys::upload(bucket, key, upload)), &kept);
        }
        self.batch.delete(Family::Parts, place);
    }
}

/// Returns whether the oldest read of a delete's key and version holds it back.
///
/// A delete without a version may be of old copies or old stripes of the object that is being read. Moves of slots wait for
/// it. So reads that began later don't hold it, and none does for more than a day.
pub(crate) fn covers(oldest: &HoldRow, row: &DeferredDelete, safe_point: HybridTime) -> bool {
    row.version.is_some() || oldest.began.max(oldest.hold.version) <= row.at && safe_point < row.at.after(HOLD_MS_MAX)
}

/// Returns whether a reader holds a delete back.
pub(crate) fn is_held<V: View>(view: &V, row: &DeferredDelete, safe_point: HybridTime) -> Result<bool, StateError> {
    let cursor =
        view.cursor(Family::State, &KeyRange::of_prefix(&row_keys::holds(row.bucket, &row.key, row.version)))?;
    let Some((_, oldest)) = cursor.item() else { return Ok(false) };
    Ok(covers(&rows::decode(Family::State, oldest)?, row, safe_point))
}

/// Returns part rows of an object that has gone. Parts are taken apart in the order of their numbers, so the kept ones
/// come before those that still have their own rows.
pub(crate) fn kept_parts<V: View>(view: &V, query: &PartsQuery) -> Result<PartsPage, StateError> {
    let upload = row_keys::upload(query.bucket, &query.key, query.upload);
    let first = row_keys::part(query.bucket, &query.key, query.upload, query.from);
    let kept = KeyRange { start: row_keys::kept_part(&first), ..KeyRange::of_prefix(&row_keys::kept_part(&upload)) };
    let own = KeyRange { start: first, ..KeyRange::of_prefix(&upload) };
    let mut page = PartsPage { parts: Vec::new(), more: false };
    for (family, range) in [(Family::State, kept), (Family::Parts, own)] {
        let limit = if page.parts.is_empty() { query.limit } else { 0 };
        page.more |= each_row(view, family, &range, limit, |place, row| {
            let number = row_keys::parse_part_number(place).map_err(rows::unreadable(family))?;
            page.parts.push((number, rows::decode(family, row)?));
            Ok(Taken::Line)
        })?;
    }
    Ok(page)
}

/// Returns the safe point, and what garbage collection waits for.
pub(crate) fn stat<V: View>(view: &V) -> Result<GarbageStat, StateError> {
    let (mut first_holds, mut parked) = (Vec::new(), Vec::new());
    each_row(view, Family::State, &KeyRange::of_prefix(&[row_keys::HOLD]), HOLDS_SHOWN_MAX, |_, row| {
        first_holds.push(rows::decode::<HoldRow>(Family::State, row)?.hold);
        Ok(Taken::Line)
    })?;
    each_row(view, Family::State, &KeyRange::of_prefix(&[row_keys::PARKED_COUNT]), LIST_ENTRIES_MAX, |_, row| {
        let count: ParkedCount = rows::decode(Family::State, row)?;
        parked.push((count.disk, count.rows));
        Ok(Taken::Line)
    })?;
    let shard: Option<ShardRow> = read(view, Family::State, row_keys::SHARD)?;
    let point = shard.as_ref().and_then(|shard| shard.safe_point.as_ref());
    Ok(GarbageStat {
        safe_point: point.map(|point| point.at),
        retention_ms: point.map(|point| point.periods.retention_ms),
        pending_bytes: point.map_or(0, |point| point.pending_bytes),
        holds: point.map_or(0, |point| point.holds),
        first_holds,
        parked,
    })
}
