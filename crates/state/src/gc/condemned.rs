//! Schedules orphan stripes for deletion ("condemns" them). Orphans are the stripes that crashed or refused uploads
//! have left on the disks.
//!
//! An orphan never got a row, so the shard does not know of it until a census finds its fragments and sees that no row
//! of any shard refers to it. The shard of its key then checks again by another method: it reads the rows of the object
//! and the part that the fragments name. A stripe is condemned only if both checks find nothing, and only if its writer
//! is fenced. No commit can refer to it after that: only its own writer makes a new reference to a stripe, and a part
//! that becomes an object keeps its row.
//!
//! A condemned stripe gets a deferred delete that is dated [`CONDEMNED_MS`] ahead. Until then it can be restored;
//! afterwards garbage collection destroys it like any other stripe. A second row, under the stripe's id, points to the
//! deferred delete, so that no stripe is condemned twice.
//!
//! As a last safeguard, the rows are read once more before the delete is handed out ([`is_needed`]). By the argument
//! above no row refers to the stripe. If one does, the stripe is kept.

use crate::StateError;
use crate::machine::apply::{Apply, count_down, count_up};
use crate::object::stripe_holder::Holder;
use crate::store::row_keys;
use crate::store::rows::{self, CondemnedStripe, DeferredDelete};
use crate::store::{Family, View};
use plinth_env::{InjectedFault, RarePath, injected, reached};
use plinth_protocol::StripeId;
use plinth_protocol::meta::{CONDEMNED_AT_A_TIME_MAX, Condemn, Orphan, Outcome, Restore};
use plinth_protocol::object::{Body, ObjectBody, PartRow};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// How long a condemned stripe is kept by default, in milliseconds of the shard's time: 14 days.
pub const CONDEMNED_MS: u64 = 14 * 24 * 60 * 60 * 1000;

/// Bytes of rows that one command reads, but for the last one: the row of a large object names thousands of stripes.
/// The next census goes on with the other stripes. Few in unit tests, so that one object is enough.
const LOOK_BYTES_MAX: usize = if cfg!(test) { 1_000 } else { 2 << 20 };

/// What rows refer to.
#[derive(Default)]
struct Referred {
    /// By the key of the holder's row: the stripes of one upload need one look.
    stripes: BTreeMap<Vec<u8>, BTreeSet<StripeId>>,
    /// Bytes of the rows that have been read.
    bytes: usize,
}

impl<V: View> Apply<'_, V> {
    /// Condemns those of the stripes that nothing can refer to, and tells how many.
    pub(crate) fn condemn(&mut self, condemn: &Condemn) -> Result<Outcome, StateError> {
        // Rows that a recovery has lost may be missed by somebody, and a date by a wrong clock is none. Until an
        // operator has looked, nothing is an orphan.
        let shard = &self.shard.record;
        if shard.recovered.is_some() || shard.unchecked_recovery_ms.is_some() || shard.expiry_held_ms.is_some() {
            return Ok(Outcome::Changed(0));
        }
        let (mut referred, mut condemned) = (Referred::default(), 0);
        for orphan in condemn.orphans.iter().take(CONDEMNED_AT_A_TIME_MAX) {
            if referred.bytes >= LOOK_BYTES_MAX {
                break;
            }
            if self.may_condemn(orphan, &mut referred)? {
                self.doom_orphan(orphan);
                condemned += 1;
            }
        }
        Ok(Outcome::Changed(condemned))
    }

    fn may_condemn(&self, orphan: &Orphan, referred: &mut Referred) -> Result<bool, StateError> {
        let Orphan { owner, stripe } = orphan;
        let is_fenced = stripe.stripe.writer() < self.shard.record.fence;
        // A pack has other tenants than the one that is named.
        if !is_fenced || stripe.check().is_err() || stripe.pack_offset.is_some() {
            return Ok(false);
        }
        if self.get(Family::State, &row_keys::condemned(stripe.stripe))?.is_some() {
            return Ok(false);
        }
        let holder = Holder::named(owner);
        let Referred { stripes, bytes } = referred;
        let known = match stripes.entry(holder.row()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => place.insert(stripes_of(
                |family, key| {
                    let row = self.get(family, key)?;
                    *bytes += row.as_ref().map_or(0, Vec::len);
                    Ok(row)
                },
                holder,
            )?),
        };
        Ok(!known.contains(&stripe.stripe))
    }

    fn doom_orphan(&mut self, orphan: &Orphan) {
        if injected(InjectedFault::ForgetOrphans) {
            return;
        }
        reached(RarePath::OrphanCondemned);
        let Orphan { owner, stripe } = orphan;
        let periods = self.shard.record.safe_point.as_ref().map(|point| &point.periods);
        let at = self.now.after(periods.map_or(CONDEMNED_MS, |periods| periods.condemned_ms));
        let row = DeferredDelete {
            at,
            bucket: owner.bucket,
            key: owner.key.clone(),
            stripes: vec![stripe.clone()],
            upload: owner.upload,
            part: owner.part,
            copies: None,
            version: None,
            id: owner.version,
            lock: None,
            release: None,
        };
        self.put(Family::Deletes, row_keys::condemned_delete(at, stripe.stripe), &row);
        self.put(Family::State, row_keys::condemned(stripe.stripe), &CondemnedStripe { at });
        count_up(&mut self.shard.record.deferred_deletes, 1);
        count_up(self.shard.record.condemned.get_or_insert(0), 1);
    }

    /// Takes condemned stripes back, and tells how many there were.
    pub(crate) fn restore(&mut self, restore: &Restore) -> Result<Outcome, StateError> {
        let mut restored = 0;
        for stripe in restore.stripes.iter().take(CONDEMNED_AT_A_TIME_MAX) {
            let Some(row) = self.read::<CondemnedStripe>(Family::State, &row_keys::condemned(*stripe))? else {
                continue;
            };
            let delete = row_keys::condemned_delete(row.at, *stripe);
            // The other half of a split has it.
            if self.get(Family::Deletes, &delete)?.is_none() {
                continue;
            }
            self.batch.delete(Family::Deletes, delete);
            count_down(&mut self.shard.record.deferred_deletes, 1);
            self.forget_condemned(*stripe);
            restored += 1;
        }
        Ok(Outcome::Changed(restored))
    }

    /// Forgets that a stripe was condemned, once its deferred delete is gone.
    pub(crate) fn forget_condemned(&mut self, stripe: StripeId) {
        self.batch.delete(Family::State, row_keys::condemned(stripe));
        let condemned = &mut self.shard.record.condemned;
        count_down(condemned.get_or_insert(0), 1);
        *condemned = condemned.filter(|count| *count > 0);
    }
}

/// Returns whether a row of its owner still refers to the stripe of a delete: a condemned stripe, or one with old copies.
pub(crate) fn is_needed<V: View>(view: &V, row: &DeferredDelete) -> Result<bool, StateError> {
    let holder = Holder { bucket: row.bucket, key: &row.key, part: row.upload.zip(row.part), id: row.id };
    let referred = stripes_of(|family, key| view.get(family, key), holder)?;
    Ok(row.stripes.iter().any(|stripe| referred.contains(&stripe.stripe)))
}

/// Returns the stripes of the key's body without an id, and those of the part or version that is named.
fn stripes_of(
    mut get: impl FnMut(Family, &[u8]) -> Result<Option<Vec<u8>>, StateError>,
    holder: Holder<'_>,
) -> Result<BTreeSet<StripeId>, StateError> {
    let mut bodies = Vec::new();
    if let Some(row) = get(Family::Bodies, &row_keys::object(holder.bucket, holder.key))? {
        bodies.push(rows::decode::<ObjectBody>(Family::Bodies, &row)?.body);
    }
    if holder.id.is_some()
        && let Some(row) = get(Family::Bodies, &row_keys::body(holder.bucket, holder.key, holder.id))?
    {
        bodies.push(rows::decode::<ObjectBody>(Family::Bodies, &row)?.body);
    }
    if holder.part.is_some()
        && let Some(row) = get(Family::Parts, &holder.row())?
    {
        bodies.push(rows::decode::<PartRow>(Family::Parts, &row)?.body);
    }
    let stripes = bodies.into_iter().flat_map(|body| match body {
        Body::Stripes(stripes) => stripes,
        Body::Inline(_) | Body::Sealed(_) | Body::Parts(_) | Body::Packed(_) => Vec::new(),
    });
    Ok(stripes.map(|stripe| stripe.stripe).collect())
}
