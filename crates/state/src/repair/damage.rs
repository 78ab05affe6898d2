//! Damage records: for each stripe, the fragments that were found damaged or absent.
//!
//! A record is stored beside the stripe's row and does not change it, so it can list more losses than the erasure code
//! tolerates. It shrinks when repair writes a fragment, and is deleted with the stripe. Gateways also check the records
//! against the disks repeatedly (`jobs::damage`), so a record that a race has made wrong does not last.

use super::moves::catch_up;
use crate::StateError;
use crate::machine::apply::{Apply, count_down, count_up};
use crate::machine::paging::{self, Taken};
use crate::object::stripe_holder::{Holder, owner};
use crate::object::version_lookup::{self, Rows};
use crate::store::row_keys;
use crate::store::rows::{self, DamageRow, ShardRow};
use crate::store::{Family, KeyRange, View};
use bytes::Bytes;
use plinth_env::{InjectedFault, injected};
use plinth_protocol::meta::{FilledIn, Outcome, StripeHolder, StripesPage, StripesPlace, StripesRow};
use plinth_protocol::object::{ObjectBody, ObjectRow, PartRow};
use plinth_protocol::repair::damage::{BadFragment, RecordDamage, StripeDamage, WriteOff, bits_of};
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::{BucketId, StripeId};

/// Records in one page; few in unit tests, so that it takes several. Each costs the read of its stripe's row.
const PAGE_RECORDS_MAX: u32 = if cfg!(test) { 2 } else { 128 };

/// Returns a stripe as the row of its holder has it.
fn stripe_of(rows: &impl Rows, holder: Holder<'_>, id: StripeId) -> Result<Option<StripeRef>, StateError> {
    let body = match holder.part {
        None => rows.record::<ObjectBody>(Family::Bodies, &holder.row())?.map(|row| row.body),
        Some(_) => rows.record::<PartRow>(Family::Parts, &holder.row())?.map(|row| row.body),
    };
    Ok(body.and_then(|body| body.stripes().iter().find(|stripe| stripe.stripe == id).cloned()))
}

impl<V: View> Apply<'_, V> {
    /// Replaces a stripe's record. Does nothing if the row has changed since the disks were asked.
    pub(crate) fn record_damage(&mut self, found: &RecordDamage) -> Result<Outcome, StateError> {
        let (holder, stripe) = (version_lookup::holder_of(self, &found.owner)?, &found.stripe);
        if stripe_of(self, holder, stripe.stripe)?.as_ref() != Some(stripe) || injected(InjectedFault::ForgetDamage) {
            return Ok(Outcome::Changed(0));
        }
        let known = self.damage_of(stripe.stripe)?;
        let unknown = found.unknown & !bits_of(&found.bad);
        let kept = known.iter().flat_map(|row| &row.bad).filter(|bad| bits_of(&[**bad]) & unknown != 0);
        let mut bad: Vec<BadFragment> = kept.chain(&found.bad).copied().collect();
        bad.sort_by_key(|bad| bad.index);
        let row = self.damage_row(owner(holder, 0, 0), stripe, bad)?;
        Ok(Outcome::Changed(self.replace_damage(stripe.stripe, known, row).into()))
    }

    /// Moves what a lost stripe lacks from the queue of repair to its damage record. Does nothing if the row has changed since the
    /// disks were asked, or if the stripe can be rebuilt.
    pub(crate) fn write_off(&mut self, lost: &WriteOff) -> Result<Outcome, StateError> {
        let RecordDamage { owner, stripe, bad, .. } = &lost.found;
        let holder = version_lookup::holder_of(self, owner)?;
        if stripe_of(self, holder, stripe.stripe)?.as_ref() != Some(stripe) || bad.len() <= usize::from(stripe.code.m) {
            return Ok(Outcome::Changed(0));
        }
        let generation = Some(lost.generation);
        self.fill_in(&FilledIn { owner: owner.clone(), stripe: stripe.stripe, fragments: bits_of(bad), generation })?;
        let Some(stripe) = stripe_of(self, holder, stripe.stripe)? else { return Ok(Outcome::Changed(0)) };
        self.record_damage(&RecordDamage { stripe, ..lost.found.clone() })?;
        Ok(Outcome::Changed(1))
    }

    /// Takes fragments, as bits, out of a stripe's record: repair has written them.
    pub(crate) fn clear_damage(&mut self, stripe: &StripeRef, written: u32) -> Result<(), StateError> {
        let Some(known) = self.damage_of(stripe.stripe)? else { return Ok(()) };
        let bad = known.bad.iter().copied().filter(|bad| bits_of(&[*bad]) & written == 0).collect();
        let row = self.damage_row(known.owner.clone(), stripe, bad)?;
        self.replace_damage(stripe.stripe, Some(known), row);
        Ok(())
    }

    /// Removes the records of stripes that lose their row.
    pub(crate) fn forget_damage(&mut self, stripes: &[StripeRef]) -> Result<(), StateError> {
        for stripe in stripes {
            let known = self.damage_of(stripe.stripe)?;
            self.replace_damage(stripe.stripe, known, None);
        }
        Ok(())
    }

    /// Returns whether the shard knows that a stripe of a version has too few fragments left.
    pub(crate) fn has_lost_stripes(&self, bucket: BucketId, key: &str, row: &ObjectRow) -> Result<bool, StateError> {
        let shard = &self.shard.record;
        if shard.lost.unwrap_or(0) == 0 && shard.damaged_lost.is_none() {
            return Ok(false);
        }
        let holder = Holder::of_object(bucket, key, row);
        let is_lost = |stripes: &[StripeRef]| {
            for stripe in stripes {
                let missing = catch_up(stripe, &self.moved_slots(stripe.pg)?).missing.unwrap_or(0);
                let bad = self.damage_of(stripe.stripe)?.map_or(0, |record| bits_of(&record.bad));
                if (missing | bad).count_ones() > u32::from(stripe.code.m) {
                    return Ok(true);
                }
            }
            Ok::<_, StateError>(false)
        };
        let Some(upload) = row.upload else {
            let body: Option<ObjectBody> = self.read(Family::Bodies, &holder.row())?;
            return body.map_or(Ok(false), |body| is_lost(body.body.stripes()));
        };
        let mut has_lost = false;
        self.each(Family::Parts, &KeyRange::of_prefix(&row_keys::upload(bucket, holder.key, upload)), |_, part| {
            has_lost = is_lost(rows::decode::<PartRow>(Family::Parts, part)?.body.stripes())?;
            Ok(!has_lost)
        })?;
        Ok(has_lost)
    }

    /// Reads a record. A shard without any spares its deletes and overwrites the look-up.
    fn damage_of(&self, stripe: StripeId) -> Result<Option<DamageRow>, StateError> {
        match self.shard.record.damaged {
            None => Ok(None),
            Some(_) => self.read(Family::State, &row_keys::damage(stripe)),
        }
    }

    fn damage_row(
        &self,
        owner: Owner,
        stripe: &StripeRef,
        bad: Vec<BadFragment>,
    ) -> Result<Option<DamageRow>, StateError> {
        let missing = catch_up(stripe, &self.moved_slots(stripe.pg)?).missing.unwrap_or(0);
        let is_too_many = |bits: u32| bits.count_ones() > u32::from(stripe.code.m);
        // A stripe that was lost with its disks has a counter of its own.
        let is_lost = is_too_many(missing | bits_of(&bad)) && !is_too_many(missing);
        Ok((!bad.is_empty()).then_some(DamageRow { owner, bad, is_lost }))
    }

    /// Writes or removes a record, and keeps the counters; returns whether anything has changed.
    pub(crate) fn replace_damage(
        &mut self,
        stripe: StripeId,
        before: Option<DamageRow>,
        after: Option<DamageRow>,
    ) -> bool {
        if before == after {
            return false;
        }
        let count = |counter: &mut Option<u64>, counts: fn(&DamageRow) -> bool| {
            let value = counter.get_or_insert(0);
            count_up(value, after.as_ref().is_some_and(counts).into());
            count_down(value, before.as_ref().is_some_and(counts).into());
            *counter = counter.filter(|value| *value > 0);
        };
        count(&mut self.shard.record.damaged, |_| true);
        count(&mut self.shard.record.damaged_lost, |row| row.is_lost);
        match after {
            Some(row) => self.put(Family::State, row_keys::damage(stripe), &row),
            None => self.batch.delete(Family::State, row_keys::damage(stripe)),
        }
        true
    }
}

/// The damage records as a query reads them.
#[derive(Clone, Copy)]
pub(crate) struct Records {
    are_any: bool,
}

impl Records {
    pub(crate) fn of<V: View>(view: &V) -> Result<Records, StateError> {
        let shard: Option<ShardRow> = paging::read(view, Family::State, row_keys::SHARD)?;
        Ok(Records { are_any: shard.is_some_and(|shard| shard.damaged.is_some()) })
    }

    /// Returns the record of a stripe.
    pub(crate) fn get<V: View>(self, view: &V, stripe: StripeId) -> Result<Option<StripeDamage>, StateError> {
        if !self.are_any {
            return Ok(None);
        }
        let row: Option<DamageRow> = paging::read(view, Family::State, &row_keys::damage(stripe))?;
        Ok(row.map(|row| StripeDamage { stripe, bad: row.bad }))
    }
}

/// Returns the next stripes that have records, one to a row.
pub(crate) fn page<V: View>(view: &V, after: Option<&StripesPlace>) -> Result<StripesPage, StateError> {
    let mut range = KeyRange::of_prefix(&[row_keys::DAMAGE]);
    if let Some(after) = after {
        range.start = range.start.max([&after.row, &[0][..]].concat());
    }
    let (mut found, mut last) = (Vec::new(), Bytes::new());
    if range.end.as_ref().is_some_and(|end| *end <= range.start) {
        return Ok(StripesPage { rows: found, next: None });
    }
    let more = paging::each_row(view, Family::State, &range, PAGE_RECORDS_MAX, |place, row| {
        last = Bytes::copy_from_slice(place);
        let DamageRow { owner, bad, .. } = rows::decode(Family::State, row)?;
        let id = row_keys::parse_upload(row_keys::untagged(place)).map_err(rows::unreadable(Family::State))?;
        let stripes = Vec::from_iter(stripe_of(view, Holder::named(&owner), StripeId(id.0))?);
        let Owner { bucket, key, upload, part, version, .. } = owner;
        let holder = if part.is_some() { StripeHolder::Part } else { StripeHolder::Object };
        let damage = vec![StripeDamage { stripe: StripeId(id.0), bad }];
        found.push(StripesRow { holder, bucket, key, upload, part, stripes, condemned: None, version, damage });
        Ok(Taken::Line)
    })?;
    Ok(StripesPage {
        rows: found,
        next: more.then_some(StripesPlace { holder: StripeHolder::Object, row: last, is_in_index: false }),
    })
}
