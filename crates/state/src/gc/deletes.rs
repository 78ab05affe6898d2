//! The queues of deferred deletes, which list the stripes that garbage collection will destroy: one queue in time
//! order, and one for each disk that has not answered.
//!
//! A delete is due once the safe point has passed it and no reader holds it. If a disk does not acknowledge the delete,
//! its row is *parked*: it moves to that disk's queue, which is not read until the disk returns or is declared lost.
//! Parked rows stay in the column family of deletes, after all others, so they are counted and a census sees them.

use super::{condemned, safe_point};
use crate::StateError;
use crate::machine::apply::{Apply, count_down, count_up};
use crate::machine::paging::{Taken, after, each_row, read};
use crate::object::stripe_holder::{Holder, owner};
use crate::repair::stripe_index;
use crate::store::row_keys;
use crate::store::rows::{self, DeferredDelete, ParkedCount, ShardRow};
use crate::store::{Cursor, Family, KeyRange, View, successor};
use bytes::Bytes;
use plinth_env::{InjectedFault, injected};
use plinth_protocol::meta::{DueDelete, DuePage, DueQuery, Outcome, ParkDeletes, ParkedQuery};
use plinth_protocol::{DiskId, HybridTime};

impl<V: View> Apply<'_, V> {
    /// Moves deletes to the queue of a disk. Those that are gone or not due are passed over: whatever is parked is
    /// destroyed without another look at the safe point.
    pub(crate) fn park_deletes(&mut self, park: &ParkDeletes) -> Result<Outcome, StateError> {
        let safe_point = self.shard.record.safe_point.as_ref().map_or(HybridTime(0), |point| point.at);
        let mut parked = 0;
        for place in &park.rows {
            let Some(bytes) = self.get(Family::Deletes, place)? else { continue };
            let row: DeferredDelete = rows::decode(Family::Deletes, &bytes)?;
            let hold = self.oldest_hold(row.bucket, &row.key, row.version)?;
            if row.at >= safe_point || hold.is_some_and(|hold| safe_point::covers(&hold, &row, safe_point)) {
                continue;
            }
            self.dequeue(place)?;
            self.batch.put(Family::Deletes, row_keys::parked(park.disk, first_key(place)), bytes);
            self.count_parked(park.disk, count_up)?;
            parked += 1;
        }
        Ok(Outcome::Changed(parked))
    }

    /// Takes a row out of its queue. Fragments of its stripes are gone, so a condemned one can't be restored any more.
    pub(crate) fn dequeue(&mut self, place: &[u8]) -> Result<(), StateError> {
        self.batch.delete(Family::Deletes, place.to_vec());
        if let Some(stripe) = row_keys::parse_condemned_delete(place) {
            self.forget_condemned(stripe);
        }
        row_keys::parse_parked(place).map_or(Ok(()), |(disk, _)| self.count_parked(disk, count_down))
    }

    fn count_parked(&mut self, disk: DiskId, count: fn(&mut u64, u64)) -> Result<(), StateError> {
        let place = row_keys::parked_count(disk);
        let mut row = self.read(Family::State, &place)?.unwrap_or(ParkedCount { disk, rows: 0 });
        count(&mut row.rows, 1);
        match row.rows {
            0 => self.batch.delete(Family::State, place),
            _ => self.put(Family::State, place, &row),
        }
        Ok(())
    }

    /// Counts the bytes of a delete up or down.
    pub(crate) fn count_pending(&mut self, row: &DeferredDelete, count: fn(&mut u64, u64)) {
        let Some(point) = &mut self.shard.record.safe_point else { return };
        if row.at > point.counted_after && row.copies.is_none() {
            count(&mut point.pending_bytes, row.payload_bytes());
        }
    }
}

impl DeferredDelete {
    /// Returns the bytes of its stripes and of its entry of a pack, without parity.
    pub(crate) fn payload_bytes(&self) -> u64 {
        let released = self.release.as_ref().map_or(0, |release| release.bytes);
        self.stripes.iter().map(|stripe| stripe.payload_bytes).fold(released, u64::saturating_add)
    }
}

/// Returns the key under which a delete was queued first.
fn first_key(place: &[u8]) -> &[u8] {
    row_keys::parse_parked(place).map_or(place, |(_, first)| first)
}

/// Returns whether a delete, parked or not, is that of a condemned stripe.
pub(crate) fn is_condemned(place: &[u8]) -> bool {
    row_keys::parse_condemned_delete(first_key(place)).is_some()
}

/// Returns deletes that are due. The asker's time can only make them fewer.
pub(crate) fn due<V: View>(view: &V, query: &DueQuery) -> Result<DuePage, StateError> {
    let mut page = DuePage { rows: Vec::new(), more: false };
    let Some(shard) = collecting(view)? else { return Ok(page) };
    let asked = query.before.before(shard.expiry_held_ms.unwrap_or(0));
    // A shard that has no safe point yet waits for its backup agents all the same.
    let asked = shard.archive.and_then(|archive| archive.copied).map_or(asked, |copied| asked.min(copied));
    let (before, holds) = shard.safe_point.map_or((asked, 0), |point| (asked.min(point.at), point.holds));
    let end = vec![row_keys::PARKED];
    let range = KeyRange { start: after(&query.after).start.min(end.clone()), end: Some(end) };
    page.more = each_row(view, Family::Deletes, &range, query.limit, |place, row| {
        let row: DeferredDelete = rows::decode(Family::Deletes, row)?;
        if row.at >= before && !injected(InjectedFault::DeleteWithoutRetention) {
            return Ok(Taken::End);
        }
        if query.lane.is_some_and(|lane| !lane.has(place)) {
            return Ok(Taken::Nothing);
        }
        if holds > 0 && safe_point::is_held(view, &row, before)? && !injected(InjectedFault::IgnoreHolds) {
            return Ok(Taken::Nothing);
        }
        hand_out(view, place, row, &mut page.rows)
    })?;
    Ok(page)
}

/// Returns deletes that wait for a disk.
pub(crate) fn parked<V: View>(view: &V, query: &ParkedQuery) -> Result<DuePage, StateError> {
    let mut page = DuePage { rows: Vec::new(), more: false };
    let mut range = KeyRange::of_prefix(&row_keys::parked(query.disk, &[]));
    range.start = range.start.max(after(&query.after).start);
    if collecting(view)?.is_some() && range.contains(&range.start) {
        page.more = each_row(view, Family::Deletes, &range, query.limit, |place, row| {
            if query.lane.is_some_and(|lane| !lane.has(place)) {
                return Ok(Taken::Nothing);
            }
            hand_out(view, place, rows::decode(Family::Deletes, row)?, &mut page.rows)
        })?;
    }
    Ok(page)
}

/// Returns the shard's row, unless a recovery forbids to destroy anything.
fn collecting<V: View>(view: &V) -> Result<Option<ShardRow>, StateError> {
    Ok(read::<V, ShardRow>(view, Family::State, row_keys::SHARD)?.filter(|shard| shard.recovered.is_none()))
}

/// Returns whether any row refers to the stripe of a delete. The index also finds one that has changed its key or its version id.
fn is_referred_to<V: View>(view: &V, row: &DeferredDelete) -> Result<bool, StateError> {
    for stripe in &row.stripes {
        let entries = KeyRange::of_prefix(&stripe_index::start(stripe.pg, stripe.stripe));
        if view.cursor(Family::Registry, &entries)?.item().is_some() {
            return Ok(true);
        }
    }
    condemned::is_needed(view, row)
}

fn hand_out<V: View>(
    view: &V,
    place: &[u8],
    row: DeferredDelete,
    page: &mut Vec<DueDelete>,
) -> Result<Taken, StateError> {
    if is_condemned(place) && condemned::is_needed(view, &row)? {
        let stripe = row.stripes.first().map(|stripe| stripe.stripe);
        tracing::error!(event = "condemned_stripe_needed", ?stripe, "a row refers to a condemned stripe: it is kept");
        return Ok(Taken::Nothing);
    }
    if let Some(lock) = &row.lock
        && crate::object::lock::still_protects(view, lock)?
    {
        tracing::error!(event = "locked_version_deleted", bucket = %row.bucket, "a locked version's bytes are kept");
        return Ok(Taken::Nothing);
    }
    let holder = Holder { bucket: row.bucket, key: &row.key, part: row.upload.zip(row.part), id: row.id };
    let condemned = is_condemned(place).then(|| owner(holder, 0, 0));
    let is_in_use = row.copies.is_some() && is_referred_to(view, &row)?;
    let DeferredDelete { at, stripes, copies, release, .. } = row;
    page.push(DueDelete { row: Bytes::copy_from_slice(place), at, stripes, copies, condemned, is_in_use, release });
    Ok(Taken::Line)
}

/// Tells whether deletes wait that were requested when something was last left behind, or before.
pub(crate) fn has_leftovers<V: View>(view: &V, left_at: Option<HybridTime>) -> Result<Option<bool>, StateError> {
    let Some(left_at) = left_at else { return Ok(None) };
    let mut cursor = view.cursor(Family::Deletes, &KeyRange::default())?;
    // Each queue is in the order of time, so its first row tells.
    while let Some((place, oldest)) = cursor.item() {
        if rows::decode::<DeferredDelete>(Family::Deletes, oldest)?.at <= left_at {
            return Ok(Some(true));
        }
        let next = match row_keys::parse_parked(place) {
            Some((disk, _)) => successor(&row_keys::parked(disk, &[])),
            None => Some(vec![row_keys::PARKED]),
        };
        let Some(next) = next.filter(|next| next.as_slice() > place) else { break };
        cursor.seek(&next)?;
    }
    Ok(None)
}
