//! A shard's counts of small objects, members and packs.
//!
//! A walk counts the rows that are older than the counts, a bounded number for each command. A change of a row is counted
//! at once if the walk has passed the row, and is left to the walk otherwise.

use crate::StateError;
use crate::machine::apply::{Apply, count_up};
use crate::object::stripe_holder::Holder;
use crate::object::version_lookup;
use crate::store::rows::{self, PackCounting};
use crate::store::{Family, View, row_keys};
use plinth_protocol::meta::Outcome;
use plinth_protocol::object::{Body, ObjectBody};
use plinth_protocol::packs::{PACKS, PackCounts, PackRow, Tally, disk_bytes, freeable_bytes};
use plinth_protocol::stripe::StripeRef;

/// Rows that one command looks at; few in unit tests, so that a walk takes several.
pub(crate) const ROWS_MAX: usize = if cfg!(test) { 3 } else { 2_000 };
/// Bytes of rows that one command reads, but for the last row.
const BYTES_MAX: usize = 2 << 20;

/// Raises or lowers a counter.
type Count = fn(&mut u64, u64);

fn tally(tally: &mut Tally, stripes: &[StripeRef], count: Count) {
    count(&mut tally.count, 1);
    for stripe in stripes {
        count(&mut tally.bytes, stripe.payload_bytes);
        count(&mut tally.disk_bytes, disk_bytes(stripe));
    }
}

impl<V: View> Apply<'_, V> {
    /// Returns the counts, if they include the body under a key.
    fn counts_with(&mut self, place: impl FnOnce() -> Vec<u8>) -> Option<&mut PackCounts> {
        let PackCounting { counts, after } = self.shard.record.packing.as_mut()?;
        (counts.is_complete || after.as_ref().is_some_and(|after| place()[..] <= after[..])).then_some(counts)
    }

    /// Counts a body that gets or loses its row.
    pub(crate) fn count_body(&mut self, holder: Holder<'_>, body: &Body, count: Count) {
        let Some(counts) = self.counts_with(|| holder.row()).filter(|_| holder.part.is_none()) else { return };
        if holder.bucket == PACKS {
            tally(&mut counts.packs, body.stripes(), count);
        } else if body.member().is_some() {
            tally(&mut counts.members, body.stored_stripes(), count);
        } else if let Some(stripe) = body.packable() {
            tally(&mut counts.unpacked, body.stripes(), count);
            count(&mut counts.freeable_bytes, freeable_bytes(stripe));
        }
    }

    /// Counts the row of the pack whose body has this key.
    pub(super) fn count_pack_row(&mut self, place: &[u8], row: &PackRow, count: Count) {
        if let Some(counts) = self.counts_with(|| place.to_vec()) {
            count(&mut counts.released_bytes, row.released_bytes);
            count(&mut counts.unswitched, row.switched.is_none().into());
        }
    }

    /// Has the walk begin anew, after a split.
    pub(crate) fn forget_pack_counts(&mut self) {
        if let Some(counting) = &mut self.shard.record.packing {
            *counting = PackCounting { counts: PackCounts::new(counting.counts.since), after: None };
        }
    }

    /// Counts the next rows, and tells whether more are left.
    pub(super) fn count_next_rows(&mut self) -> Result<Outcome, StateError> {
        let first = PackCounting { counts: PackCounts::new(self.now), after: None };
        let PackCounting { counts, after } = self.shard.record.packing.get_or_insert(first).clone();
        if counts.is_complete {
            return Ok(Outcome::Changed(0));
        }
        let places = version_lookup::bodies(self, after.as_deref(), ROWS_MAX)?;
        let is_last = places.len() < ROWS_MAX;
        let mut bytes = 0;
        for (place, has_stripes) in places {
            if bytes >= BYTES_MAX {
                return Ok(Outcome::Changed(1));
            }
            self.shard.record.packing.iter_mut().for_each(|counting| counting.after = Some(place.clone().into()));
            if has_stripes && let Some(row) = self.get(Family::Bodies, &place)? {
                bytes += row.len();
                self.count_found(&place, &rows::decode::<ObjectBody>(Family::Bodies, &row)?.body)?;
            }
        }
        if let Some(counting) = self.shard.record.packing.as_mut().filter(|_| is_last) {
            counting.counts.is_complete = true;
            counting.after = None;
        }
        Ok(Outcome::Changed((!is_last).into()))
    }

    fn count_found(&mut self, place: &[u8], body: &Body) -> Result<(), StateError> {
        let parsed = row_keys::parse(place).map_err(rows::unreadable(Family::Bodies))?;
        self.count_body(Holder::of_body(&parsed).map_err(rows::unreadable(Family::Bodies))?, body, count_up);
        if parsed.bucket == PACKS
            && let Some(row) = self.read::<PackRow>(Family::State, &super::row_key(place))?
        {
            self.count_pack_row(place, &row, count_up);
        }
        Ok(())
    }
}
