//! Repacking: a row gets other stripes for the same bytes, by compare-and-set.
//!
//! All stripes of the row change in one commit, which costs as much as an overwrite. Nothing else of the row changes, so
//! clients see no difference. A part keeps its row when its upload is completed, so that does not disturb the commit.

use super::StateError;
use super::apply::{Apply, refuse};
use super::holder::Holder;
use super::rows::Kept;
use super::store::{Family, View};
use plinth_protocol::StripeId;
use plinth_protocol::meta::{Outcome, RefusalKind, Repack};
use plinth_protocol::object::{Body, ObjectBody, PartRow};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::wire::Record;
use std::collections::BTreeSet;

fn stripes(body: &Body) -> &[StripeRef] {
    match body {
        Body::Stripes(stripes) => stripes,
        Body::Inline(_) | Body::Parts(_) => &[],
    }
}

/// Whether new stripes are whole, and bear as many losses as any of the old ones.
fn keeps_redundancy(old: &[StripeRef], new: &[StripeRef]) -> bool {
    let parity = old.iter().map(|stripe| stripe.code.m).max().unwrap_or(0);
    new.iter().all(|stripe| stripe.code.m >= parity && stripe.missing.unwrap_or(0) == 0)
}

impl<V: View> Apply<'_, V> {
    pub(super) fn repack(&mut self, repack: &Repack) -> Result<Outcome, StateError> {
        let new = stripes(&repack.body);
        if new.is_empty() || new.iter().any(|stripe| stripe.pack_offset.is_some()) {
            return Ok(refuse(RefusalKind::Invalid, "a repack needs stripes of its own"));
        }
        if let Err(refusal) = self.check_body(&repack.body, repack.size_bytes) {
            return Ok(Outcome::Refused(refusal));
        }
        let holder = Holder::named(&repack.owner);
        match holder.part {
            None => self.exchange(Family::Bodies, holder, repack, |row: &mut ObjectBody| &mut row.body),
            Some(_) => self.exchange(Family::Parts, holder, repack, |row: &mut PartRow| &mut row.body),
        }
    }

    fn exchange<T: Record>(
        &mut self,
        family: Family,
        holder: Holder<'_>,
        repack: &Repack,
        body_of: fn(&mut T) -> &mut Body,
    ) -> Result<Outcome, StateError> {
        let row: Option<Kept<T>> = self.read_kept(family, &holder.row())?;
        let Some(mut row) = row else { return self.discard_repack(holder, repack) };
        let old = stripes(body_of(&mut row.record));
        let held: BTreeSet<StripeId> = old.iter().map(|stripe| stripe.stripe).collect();
        if stripes(&repack.body).iter().any(|stripe| held.contains(&stripe.stripe)) {
            return Ok(refuse(RefusalKind::AlreadyExists, "the row refers to the new stripes already"));
        }
        let is_same = old.iter().map(|stripe| &stripe.stripe).eq(&repack.old)
            && old.iter().map(StripeRef::object_bytes).fold(0, u64::saturating_add) == repack.size_bytes;
        let new = self.since_moves(&repack.body)?.ok().map(|moved| moved.unwrap_or_else(|| repack.body.clone()));
        let Some(new) = new.filter(|new| is_same && keeps_redundancy(old, stripes(new))) else {
            return self.discard_repack(holder, repack);
        };
        self.free(holder, body_of(&mut row.record))?;
        self.owe_fragments(holder, &new);
        *body_of(&mut row.record) = new;
        self.batch.put(family, holder.row(), row.encode());
        Ok(Outcome::Changed(1))
    }

    /// Queues the stripes of a repack that has lost. As orphans they would take their space for weeks.
    fn discard_repack(&mut self, holder: Holder<'_>, repack: &Repack) -> Result<Outcome, StateError> {
        if self.since_moves(&repack.body)? != Ok(None) {
            self.note_left();
        }
        self.doom(holder, stripes(&repack.body).iter().cloned());
        Ok(Outcome::Changed(0))
    }
}
