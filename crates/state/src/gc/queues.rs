//! Queues of missing fragments to rebuild (fill-in rows), and of deleted stripes to destroy (deferred deletes).
//!
//! Each queue row is written in the same batch as its cause: a fill-in row with the row that refers to the incomplete
//! stripe, and a deferred delete with the change that removes the stripe's last reference.

use crate::StateError;
use crate::machine::apply::{Apply, count_down, count_up};
use crate::object::stripe_holder::{Holder, owner};
use crate::store::row_keys;
use crate::store::rows::{self, DeferredDelete, Kept, MissingFragments};
use crate::store::{Family, View};
use plinth_protocol::DiskId;
use plinth_protocol::cluster::map::{FragmentPlace, place_fragment};
use plinth_protocol::meta::{FilledIn, FinishDeletes, LeftCopies, Outcome};
use plinth_protocol::object::Body;
use plinth_protocol::packs::Release;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::wire::{Fields, WireError, decode_varint, encode_varint, take};
use std::collections::BTreeMap;

/// Most stripes in one deferred-delete row: bounds the row to some 50 KiB.
pub(crate) const STRIPES_PER_DELETE_MAX: usize = 512;

/// By what older gateways have placed fragments, which do not say so: they know no other generation of placement groups.
const FIRST_GENERATION: u32 = 1;

/// The tag of the field that holds the body in `ObjectBody` and in `PartRow`.
pub(crate) const OBJECT_BODY_TAG: u64 = 2;
pub(crate) const PART_BODY_TAG: u64 = 5;
/// The variant of `Body` that holds stripes.
const STRIPES_VARIANT: u64 = 2;

impl<V: View> Apply<'_, V> {
    /// Enters the stripes of a new body into the index, and writes a fill-in row for each that lacks fragments where they
    /// belong.
    pub(crate) fn track_stripes(&mut self, holder: Holder<'_>, body: &Body) {
        self.count_body(holder, body, count_up);
        let Body::Stripes(stripes) = body else { return };
        self.index_stripes(holder, stripes);
        self.queue_narrow(holder, stripes);
        let mut offset = 0u64;
        for (ordinal, stripe) in stripes.iter().enumerate() {
            if stripe.has_work() {
                let owner = owner(holder, ordinal as u32, offset);
                let row = MissingFragments { at: self.now, owner, stripe: stripe.clone() };
                self.put(Family::FillIns, row_keys::fill_in(stripe.stripe, &holder.row()), &row);
                self.count_degraded();
                self.count_lacks(None, Some(stripe));
            }
            offset = offset.saturating_add(stripe.object_bytes());
        }
    }

    /// Queues the stripes of a body that loses its row, and forgets their missing fragments. For a member of a pack, it
    /// queues the release of the entry.
    pub(crate) fn free(&mut self, holder: Holder<'_>, body: &Body) -> Result<(), StateError> {
        let doomed = self.untrack_stripes(holder, body)?;
        self.doom(holder, doomed.into_iter());
        if let Some(member) = body.member() {
            self.defer_release(holder, member.release());
        }
        Ok(())
    }

    /// Queues the release of an entry of a pack. Like a stripe, it waits for the safe point and for the holds of its key.
    pub(crate) fn defer_release(&mut self, holder: Holder<'_>, release: Release) {
        self.defer(DeferredDelete { release: Some(release), ..self.new_delete(holder, Vec::new()) });
    }

    /// Forgets the index entries and missing fragments of a body that loses its row, and returns the stripes that go with it.
    pub(crate) fn untrack_stripes(&mut self, holder: Holder<'_>, body: &Body) -> Result<Vec<StripeRef>, StateError> {
        self.count_body(holder, body, count_down);
        let Body::Stripes(stripes) = body else { return Ok(Vec::new()) };
        self.unindex_stripes(holder, stripes);
        self.unqueue_narrow(holder, stripes);
        self.forget_lost(stripes)?;
        self.forget_damage(stripes)?;
        if self.shard.record.searches || stripes.iter().any(|stripe| stripe.away.is_some()) {
            // They have fragments on disks that slots have left, or may have some.
            self.note_left();
        }
        for stripe in stripes.iter().filter(|stripe| stripe.has_work()) {
            let lacking = row_keys::fill_in(stripe.stripe, &holder.row());
            if let Some(row) = self.read::<MissingFragments>(Family::FillIns, &lacking)? {
                self.count_repaired(row.at);
            }
            self.batch.delete(Family::FillIns, lacking);
            self.count_lacks(Some(stripe), None);
        }
        // A pack has other tenants: it goes by repack, never with one of them.
        Ok(stripes.iter().filter(|stripe| stripe.pack_offset.is_none()).cloned().collect())
    }

    /// Queues stripes of one key, so many to a row.
    pub(crate) fn doom(&mut self, holder: Holder<'_>, doomed: impl Iterator<Item = StripeRef>) {
        let mut doomed = doomed.peekable();
        while doomed.peek().is_some() {
            let stripes = doomed.by_ref().take(STRIPES_PER_DELETE_MAX).collect();
            self.defer(self.new_delete(holder, stripes));
        }
    }

    fn new_delete(&self, holder: Holder<'_>, stripes: Vec<StripeRef>) -> DeferredDelete {
        DeferredDelete {
            at: self.now,
            bucket: holder.bucket,
            key: holder.key.to_owned(),
            stripes,
            upload: None,
            part: None,
            copies: None,
            version: self.displaced,
            id: None,
            lock: self.displaced_lock,
            release: None,
        }
    }

    fn defer(&mut self, row: DeferredDelete) {
        if row.copies.is_none() {
            self.count_deleted_bytes(row.payload_bytes());
        }
        self.count_pending(&row, count_up);
        self.put(Family::Deletes, row_keys::deferred(self.now, self.index, self.deferred), &row);
        self.deferred += 1;
        count_up(&mut self.shard.record.deferred_deletes, 1);
    }

    /// Takes note that a deferred delete concerns a disk that its slot has left: the move of the slot must not end
    /// before it is done, since nobody would know of that disk any more.
    pub(crate) fn note_left(&mut self) {
        self.shard.record.left_at = Some(self.now);
    }

    /// Queues the copies of a stripe on the disks that its slots have left. Readers with an old reference still use
    /// them.
    fn leave_copies(&mut self, holder: Holder<'_>, before: &StripeRef, after: &StripeRef) -> Result<(), StateError> {
        let copied = before.away.unwrap_or(0) & !after.away.unwrap_or(0);
        if copied == 0 {
            return Ok(());
        }
        let slots = self.moved_slots(before.pg)?;
        let mut left: BTreeMap<DiskId, u32> = BTreeMap::new();
        for index in before.indexes().filter(|index| copied & 1 << index != 0) {
            if let FragmentPlace::Earlier(disk) = place_fragment(&slots, before, index) {
                *left.entry(disk).or_default() |= 1 << index;
            }
        }
        for (disk, fragments) in left {
            let copies = Some(LeftCopies { disk, fragments });
            self.defer(DeferredDelete { copies, ..self.new_delete(holder, vec![after.clone()]) });
            self.note_left();
        }
        Ok(())
    }

    /// Clears the bits of fragments that were missing or away wherever the stripe is referred to now; a stripe that
    /// nothing refers to any more loses its fill-in row only. Fragments whose slots have moved since they were placed
    /// keep them.
    pub(crate) fn fill_in(&mut self, filled: &FilledIn) -> Result<Outcome, StateError> {
        let holder = Holder::named(&filled.owner);
        let (family, tag) = match holder.part {
            None => (Family::Bodies, OBJECT_BODY_TAG),
            Some(_) => (Family::Parts, PART_BODY_TAG),
        };
        let place = holder.row();
        let lacking = row_keys::fill_in(filled.stripe, &place);
        self.queue_if_lost(holder, filled.stripe)?;
        let Some(mut degraded) = self.read_kept::<MissingFragments>(Family::FillIns, &lacking)? else {
            return Ok(Outcome::Done);
        };
        let before = degraded.record.stripe.clone();
        let after = self.after_placing(&before, filled.fragments, filled.generation.unwrap_or(FIRST_GENERATION))?;
        let mut is_held = false;
        if let Some(row) = self.get(family, &place)? {
            let change = |stripe: &mut StripeRef| {
                let is_it = stripe.stripe == filled.stripe;
                if is_it {
                    (*stripe, is_held) = (after.clone(), true);
                }
                is_it
            };
            let rewritten = rewrite_stripes(&row, tag, change).map_err(rows::unreadable(family))?;
            if let Some(row) = rewritten {
                self.batch.put(family, place.clone(), row);
            }
        }
        if is_held {
            self.leave_copies(holder, &before, &after)?;
            self.forget_salvaged(&before, &after)?;
            self.clear_damage(&after, filled.fragments & !(after.missing.unwrap_or(0) | after.away.unwrap_or(0)))?;
        }
        if is_held && after.has_work() {
            self.count_lacks(Some(&before), Some(&after));
            degraded.record.stripe = after;
            self.batch.put(Family::FillIns, lacking, degraded.encode());
        } else {
            self.count_lacks(Some(&before), None);
            self.count_repaired(degraded.record.at);
            self.batch.delete(Family::FillIns, lacking);
        }
        Ok(Outcome::Done)
    }

    /// Removes a deferred delete, and takes it out of the counters.
    pub(crate) fn forget_delete(&mut self, key: &[u8], row: &DeferredDelete) -> Result<(), StateError> {
        self.dequeue(key)?;
        count_down(&mut self.shard.record.deferred_deletes, 1);
        if !super::deletes::is_condemned(key) {
            self.count_pending(row, count_down);
        }
        Ok(())
    }

    /// Forgets deferred deletes that are done; unknown ones are passed over.
    pub(crate) fn finish_deletes(&mut self, finish: &FinishDeletes) -> Result<Outcome, StateError> {
        for key in &finish.rows {
            let Some(row) = self.read::<DeferredDelete>(Family::Deletes, key)? else { continue };
            self.forget_delete(key, &row)?;
        }
        Ok(Outcome::Done)
    }
}

/// Shows each reference to a stripe inside a row to `change`, which says whether it has changed it, and leaves every
/// other byte of the row as it is, fields that this version does not know included. None where nothing has changed.
pub(crate) fn rewrite_stripes(
    row: &[u8],
    body_tag: u64,
    mut change: impl FnMut(&mut StripeRef) -> bool,
) -> Result<Option<Vec<u8>>, WireError> {
    let mut fields = Fields::new(rows::fields(row)?);
    let mut is_changed = false;
    let mut out = vec![rows::ROW_VERSION];
    while let Some(field) = fields.next()? {
        let mut value = field.value.to_vec();
        if field.tag == body_tag {
            value = rewrite_body(field.value, &mut |stripe| change(stripe).then(|| is_changed = true).is_some())?;
        }
        encode_varint(field.tag << 1 | u64::from(field.ignorable), &mut out);
        encode_varint(value.len() as u64, &mut out);
        out.extend_from_slice(&value);
    }
    Ok(is_changed.then_some(out))
}

fn rewrite_body(body: &[u8], change: &mut impl FnMut(&mut StripeRef) -> bool) -> Result<Vec<u8>, WireError> {
    let mut rest = body;
    let variant = decode_varint(&mut rest)?;
    if variant != STRIPES_VARIANT {
        return Ok(body.to_vec());
    }
    let mut out = Vec::with_capacity(body.len());
    encode_varint(variant, &mut out);
    while !rest.is_empty() {
        let length = decode_varint(&mut rest)?;
        let mut item = take(&mut rest, length)?.to_vec();
        let mut stripe = Kept::<StripeRef>::decode_fields(&item)?;
        if change(&mut stripe.record) {
            item.clear();
            stripe.encode_fields(&mut item);
        }
        encode_varint(item.len() as u64, &mut out);
        out.extend_from_slice(&item);
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::object::{ObjectBody, StoredHeaders};
    use plinth_protocol::stripe::Code;
    use plinth_protocol::wire::{Wire, encode_field};
    use plinth_protocol::{PgId, StripeId, WriterId};

    fn stripe(sequence: u64, missing: Option<u32>) -> StripeRef {
        StripeRef {
            stripe: StripeId::new(WriterId(3), sequence, 9),
            pg: PgId(1),
            generation: 1,
            code: Code::new(3, 2),
            payload_bytes: 10,
            fragment_payload_bytes: 10,
            missing,
            plain_bytes: None,
            sealing: None,
            pack_offset: None,
            skipped: None,
            is_narrow: false,
            away: None,
        }
    }

    #[test]
    fn rewriting_a_stripe_leaves_the_other_bytes() {
        let headers = StoredHeaders { standard: vec![("a".into(), "b".into())], user: vec![] };
        let stripes = vec![stripe(1, Some(3)), stripe(2, Some(4))];
        let mut row = rows::encode(&ObjectBody {
            headers: headers.clone(),
            body: Body::Stripes(stripes),
            compression: None,
            envelope: None,
        });
        encode_field(40, true, &7u64, &mut row);
        let wanted = stripe(2, None);
        let clear = |wanted: StripeId| {
            move |stripe: &mut StripeRef| {
                let is_it = stripe.stripe == wanted;
                stripe.missing = stripe.missing.filter(|_| !is_it);
                is_it
            }
        };
        let rewritten = rewrite_stripes(&row, OBJECT_BODY_TAG, clear(wanted.stripe)).unwrap().unwrap();
        let mut expected = rows::encode(&ObjectBody {
            headers,
            body: Body::Stripes(vec![stripe(1, Some(3)), wanted]),
            compression: None,
            envelope: None,
        });
        encode_field(40, true, &7u64, &mut expected);
        assert_eq!(rewritten, expected);
        assert_eq!(rewrite_stripes(&row, OBJECT_BODY_TAG, clear(stripe(5, None).stripe)).unwrap(), None);
    }

    #[test]
    fn tags_of_bodies_are_those_of_the_protocol() {
        let body = Body::Stripes(vec![stripe(1, None)]);
        let held = |row: &[u8], tag: u64| {
            let mut fields = Fields::new(&row[1..]);
            std::iter::from_fn(|| fields.next().unwrap())
                .find(|field| field.tag == tag)
                .map(|field| Body::decode(field.value).unwrap())
        };
        let headers = StoredHeaders { standard: vec![], user: vec![] };
        let object = rows::encode(&ObjectBody { headers, body: body.clone(), compression: None, envelope: None });
        assert_eq!(held(&object, OBJECT_BODY_TAG), Some(body.clone()));
        let part = rows::encode(&plinth_protocol::object::PartRow {
            size_bytes: 10,
            md5: [0; 16],
            modified: plinth_protocol::HybridTime(1),
            checksum: None,
            body: body.clone(),
            request: plinth_protocol::RequestId(1),
            compression: None,
            envelope: None,
        });
        assert_eq!(held(&part, PART_BODY_TAG), Some(body));
    }
}
