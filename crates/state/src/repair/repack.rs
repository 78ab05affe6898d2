//! Repacking: replaces the stripes of an object or part with new stripes that hold the same bytes, by compare-and-set.
//!
//! All stripes of the row change in one commit, which costs as much as an overwrite. Nothing else of the row changes, so
//! clients see no difference. A part keeps its row when its upload is completed, so that does not disturb the commit.

use crate::StateError;
use crate::machine::apply::{Apply, refuse};
use crate::object::stripe_holder::Holder;
use crate::object::version_lookup::Version;
use crate::store::rows::Kept;
use crate::store::{Family, View};
use plinth_protocol::StripeId;
use plinth_protocol::meta::{Outcome, RULES_SPLIT_SAFE, RefusalKind, Repack};
use plinth_protocol::object::{Body, ObjectBody, PartRow};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::wire::Record;
use std::collections::BTreeSet;

/// Whether new stripes are whole, and have so many parity fragments. A narrow one would be rewritten again and again while a
/// rack flaps.
fn are_whole(new: &[StripeRef], parity: u8) -> bool {
    new.iter().all(|stripe| stripe.code.m >= parity && stripe.missing.unwrap_or(0) == 0 && !stripe.is_narrow)
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn repack(&mut self, repack: &Repack) -> Result<Outcome, StateError> {
        self.replace_stripes(repack, false)
    }

    /// The same for stripes that can't be read. Any redundancy is more than they have.
    pub(crate) fn replace_lost(&mut self, repack: &Repack) -> Result<Outcome, StateError> {
        self.replace_stripes(repack, true)
    }

    fn replace_stripes(&mut self, repack: &Repack, is_lost: bool) -> Result<Outcome, StateError> {
        let new = repack.body.stripes();
        if new.is_empty() || new.iter().any(|stripe| stripe.pack_offset.is_some()) {
            return Ok(refuse(RefusalKind::Invalid, "a repack needs stripes of its own"));
        }
        if let Err(refusal) = self.check_body(&repack.body, repack.size_bytes) {
            return Ok(Outcome::Refused(refusal));
        }
        let holder = Holder::named(&repack.owner);
        if let Some(transition) = &repack.transition {
            let owns = |found: &Version| {
                let object = Holder::of_object(transition.bucket, &transition.version.key, &found.row);
                let part = found.row.upload.zip(repack.owner.part);
                (object.bucket, object.key, part) == (holder.bucket, holder.key, holder.part)
                    && (part.is_some() || object.row() == holder.row())
            };
            let Some(found) = self.in_transition(transition)?.filter(owns) else {
                return self.discard_rewritten(holder, &repack.body);
            };
            // The rows that share the bytes would keep their class.
            if self.follows(RULES_SPLIT_SAFE)
                && self.check_unused(transition.bucket, &transition.version.key, &found.row)?.is_err()
            {
                return self.discard_rewritten(holder, &repack.body);
            }
        }
        match holder.part {
            None => self.exchange(Family::Bodies, holder, repack, is_lost, |row: &mut ObjectBody| &mut row.body),
            Some(_) => self.exchange(Family::Parts, holder, repack, is_lost, |row: &mut PartRow| &mut row.body),
        }
    }

    fn exchange<T: Record>(
        &mut self,
        family: Family,
        holder: Holder<'_>,
        repack: &Repack,
        is_lost: bool,
        body_of: fn(&mut T) -> &mut Body,
    ) -> Result<Outcome, StateError> {
        let row: Option<Kept<T>> = self.read_kept(family, &holder.row())?;
        let Some(mut row) = row else { return self.discard_rewritten(holder, &repack.body) };
        let old = &*body_of(&mut row.record);
        // A member of a pack still has the blocks of its original stripe, so a rewrite of that stripe may replace it.
        let stored = old.stored_stripes();
        let held: BTreeSet<StripeId> = stored.iter().map(|stripe| stripe.stripe).collect();
        if repack.body.stripes().iter().any(|stripe| held.contains(&stripe.stripe)) {
            return Ok(refuse(RefusalKind::AlreadyExists, "the row refers to the new stripes already"));
        }
        let sealing = stored.first().and_then(|stripe| stripe.sealing);
        let is_same = stored.iter().map(|stripe| &stripe.stripe).eq(&repack.old)
            && stored.iter().map(StripeRef::object_bytes).fold(0, u64::saturating_add) == repack.size_bytes
            && repack.body.stripes().iter().all(|stripe| stripe.sealing == sealing);
        let new = match is_lost {
            true => self.since_moves(&repack.body)?.ok().map(|moved| moved.unwrap_or_else(|| repack.body.clone())),
            // The operator has chosen the code of the new class's pool.
            false if repack.transition.is_some() => self.with_parity(0, &repack.body)?,
            false => self.rewritten(old, &repack.body)?,
        };
        let Some(new) = new.filter(|_| is_same) else {
            return self.discard_rewritten(holder, &repack.body);
        };
        match is_lost {
            // No agent can copy what is lost, so the restore of lost objects must not get one dropped.
            true => self.free_of_charge(|apply| apply.free(holder, body_of(&mut row.record)))?,
            false => self.free(holder, body_of(&mut row.record))?,
        }
        self.track_stripes(holder, &new);
        *body_of(&mut row.record) = new;
        self.batch.put(family, holder.row(), row.encode());
        Ok(Outcome::Changed(1))
    }

    /// Returns a body that is to replace another one as its row must have it; nothing if that would lower the redundancy.
    pub(crate) fn rewritten(&self, old: &Body, new: &Body) -> Result<Option<Body>, StateError> {
        self.with_parity(old.parity(), new)
    }

    /// Returns a new body as its row must have it; nothing unless its stripes are whole, and have so much parity.
    pub(crate) fn with_parity(&self, parity: u8, new: &Body) -> Result<Option<Body>, StateError> {
        let new = self.since_moves(new)?.ok().map(|moved| moved.unwrap_or_else(|| new.clone()));
        Ok(new.filter(|new| are_whole(new.stripes(), parity)))
    }

    /// Queues the stripes of a rewrite that has lost. As orphans they would take their space for weeks.
    pub(crate) fn discard_rewritten(&mut self, holder: Holder<'_>, body: &Body) -> Result<Outcome, StateError> {
        if self.since_moves(body)? != Ok(None) {
            self.note_left();
        }
        // No row has named them, and no admission has allowed for them: a write may try several times.
        self.free_of_charge(|apply| apply.doom(holder, body.stripes().iter().cloned()));
        Ok(Outcome::Changed(0))
    }
}
