//! A shard's index of stripes by placement group, so that a lost disk, a drain and a census read only the rows that concern
//! them.
//!
//! An entry has no value. It comes and goes in the batch of its row. Its key, with numbers big-endian:
//!
//! | bytes    | content                                         |
//! |----------|-------------------------------------------------|
//! | 1        | 50                                              |
//! | 4        | placement group                                 |
//! | 16       | stripe id                                       |
//! | 1        | the family of the row: 1 bodies, 4 parts        |
//! | variable | the key of the row that refers to the stripe    |
//!
//! The entries are in the registry family, which a shard has no other use for. A family of their own would keep older
//! versions from opening the database before an upgrade is finalized.

use crate::machine::apply::Apply;
use crate::object::stripe_holder::Holder;
use crate::store::row_keys::registry::STRIPE_INDEX;
use crate::store::{Family, KeyRange, View};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::wire::WireError;
use plinth_protocol::{PgId, StripeId};

/// An entry of the index.
pub(crate) struct Entry<'a> {
    pub pg: PgId,
    pub stripe: StripeId,
    /// The family and the key of the row.
    pub family: Family,
    pub place: &'a [u8],
}

impl Entry<'_> {
    pub(crate) fn parse(key: &[u8]) -> Result<Entry<'_>, WireError> {
        let (stripe, rest) = key.get(5..).and_then(<[u8]>::split_first_chunk).ok_or(WireError::Truncated)?;
        let (&number, place) = rest.split_first().ok_or(WireError::Truncated)?;
        let family = [Family::Bodies, Family::Parts].into_iter().find(|family| *family as u8 == number);
        let family = family.ok_or(WireError::UnknownVariant(number.into()))?;
        Ok(Entry { pg: group_of(key)?, stripe: StripeId(u128::from_be_bytes(*stripe)), family, place })
    }
}

/// Returns the number that follows a key's tag: the placement group of an entry, or of a row of moved slots.
pub(crate) fn group_of(key: &[u8]) -> Result<PgId, WireError> {
    let number = key.get(1..).and_then(<[u8]>::first_chunk).ok_or(WireError::Truncated)?;
    Ok(PgId(u32::from_be_bytes(*number)))
}

/// Returns the range of all entries.
pub(crate) fn all() -> KeyRange {
    KeyRange::of_prefix(&[STRIPE_INDEX])
}

/// Returns the range of a placement group's entries.
pub(crate) fn of_group(pg: PgId) -> KeyRange {
    KeyRange::of_prefix(&[&[STRIPE_INDEX][..], &pg.0.to_be_bytes()].concat())
}

/// Returns what the keys of a stripe's entries begin with.
pub(crate) fn start(pg: PgId, stripe: StripeId) -> Vec<u8> {
    [&[STRIPE_INDEX][..], &pg.0.to_be_bytes(), &stripe.0.to_be_bytes()].concat()
}

/// Returns a key after all entries of a placement group, and before those of the next.
pub(crate) fn behind(pg: PgId) -> Vec<u8> {
    [&start(pg, StripeId(u128::MAX))[..], &[u8::MAX]].concat()
}

/// Returns the keys of the entries of a row.
pub(crate) fn keys<'a>(holder: Holder<'_>, stripes: &'a [StripeRef]) -> impl Iterator<Item = Vec<u8>> + use<'a> {
    let (head, place) = ([holder.family() as u8], holder.row());
    stripes.iter().map(move |stripe| [&start(stripe.pg, stripe.stripe)[..], &head, &place].concat())
}

impl<V: View> Apply<'_, V> {
    /// Enters the stripes of a row, once the index is begun.
    pub(crate) fn index_stripes(&mut self, holder: Holder<'_>, stripes: &[StripeRef]) {
        if self.shard.record.is_indexed.is_some() {
            keys(holder, stripes).for_each(|key| self.batch.put(Family::Registry, key, Vec::new()));
        }
    }

    /// Removes the entries of stripes that lose their row.
    pub(crate) fn unindex_stripes(&mut self, holder: Holder<'_>, stripes: &[StripeRef]) {
        if self.shard.record.is_indexed.is_some() {
            keys(holder, stripes).for_each(|key| self.batch.delete(Family::Registry, key));
        }
    }
}
