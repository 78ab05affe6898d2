//! The queue of the objects and parts that have narrow stripes, which gateways widen by a repack.
//!
//! An entry comes and goes in the batch of its row, so a repack removes it. It is a [`NarrowRow`] in the state family, under
//! this key:
//!
//! | bytes    | content                                       |
//! |----------|-----------------------------------------------|
//! | 1        | 47                                            |
//! | 1        | the family of the row: 1 bodies, 4 parts      |
//! | variable | the key of the row that refers to the stripes |

use crate::StateError;
use crate::machine::apply::{Apply, count_down, count_up};
use crate::machine::paging::{self, Taken};
use crate::object::stripe_holder::{Holder, owner};
use crate::store::rows::{self, NarrowRow};
use crate::store::{Family, KeyRange, View, row_keys};
use bytes::Bytes;
use plinth_protocol::meta::{StripeHolder, StripesPage, StripesPlace, StripesRow};
use plinth_protocol::stripe::{Owner, StripeRef};

/// Most entries of one page.
const PAGE_ROWS_MAX: u32 = 256;

fn key(holder: Holder<'_>) -> Vec<u8> {
    [&[row_keys::NARROW, holder.family() as u8][..], &holder.row()].concat()
}

/// Returns the bytes of a row's stripes if one of them is narrow.
fn narrow_bytes(stripes: &[StripeRef]) -> Option<u64> {
    let bytes = || stripes.iter().map(|stripe| stripe.payload_bytes).fold(0, u64::saturating_add);
    stripes.iter().any(|stripe| stripe.is_narrow).then(bytes)
}

impl<V: View> Apply<'_, V> {
    /// Queues a new row if it has a narrow stripe.
    pub(crate) fn queue_narrow(&mut self, holder: Holder<'_>, stripes: &[StripeRef]) {
        let Some(bytes) = narrow_bytes(stripes) else { return };
        self.put(Family::State, key(holder), &NarrowRow { owner: owner(holder, 0, 0), bytes });
        let count = self.shard.record.narrow.get_or_insert_default();
        count_up(&mut count.rows, 1);
        count_up(&mut count.bytes, bytes);
    }

    /// Removes the entry of stripes that lose their row.
    pub(crate) fn unqueue_narrow(&mut self, holder: Holder<'_>, stripes: &[StripeRef]) {
        if let Some(bytes) = narrow_bytes(stripes) {
            self.batch.delete(Family::State, key(holder));
            self.uncount_narrow(bytes);
        }
    }

    /// Takes one entry out of the shard's counters.
    pub(crate) fn uncount_narrow(&mut self, bytes: u64) {
        let mut count = self.shard.record.narrow.unwrap_or_default();
        count_down(&mut count.rows, 1);
        count_down(&mut count.bytes, bytes);
        self.shard.record.narrow = (count.rows > 0).then_some(count);
    }
}

/// Returns the next rows of the queue, without their stripes: one row alone can fill a reply.
pub(crate) fn page<V: View>(view: &V, after: Option<&StripesPlace>) -> Result<StripesPage, StateError> {
    let mut range = KeyRange::of_prefix(&[row_keys::NARROW]);
    if let Some(after) = after {
        range.start = range.start.max([&after.row, &[0][..]].concat());
    }
    let mut found = Vec::new();
    if range.end.as_ref().is_some_and(|end| *end <= range.start) {
        return Ok(StripesPage { rows: found, next: None });
    }
    let mut last = Bytes::new();
    let more = paging::each_row(view, Family::State, &range, PAGE_ROWS_MAX, |place, row| {
        last = Bytes::copy_from_slice(place);
        let Owner { bucket, key, upload, part, version, .. } = rows::decode::<NarrowRow>(Family::State, row)?.owner;
        let holder = if part.is_some() { StripeHolder::Part } else { StripeHolder::Object };
        let stripes = Vec::new();
        found.push(StripesRow { holder, bucket, key, upload, part, stripes, condemned: None, version, damage: vec![] });
        Ok(Taken::Line)
    })?;
    let next = more.then_some(StripesPlace { holder: StripeHolder::Object, row: last, is_in_index: false });
    Ok(StripesPage { rows: found, next })
}
