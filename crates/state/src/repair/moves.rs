//! Tracks the fragments that an object shard must rebuild or copy after slots of placement groups have moved to other
//! disks.
//!
//! When the system group declares a disk lost or drains it, the disk's slots go to other, empty disks, and their
//! placement groups get a new generation. In each stripe of an earlier generation, the fragment of a moved slot is
//! *missing* if its disk was lost. It is *away* if its disk is being drained, and can still be read there.
//!
//! A shard learns of moves by `LearnMoves`. From then on it marks such fragments whenever a stripe's row is written, so
//! that a gateway with an old map does no harm. `ScanMoved` finds the older rows (`search.rs`).
//! Background work then writes the marked fragments to their new disks, as after a hedged write, and the shard's
//! counters show how much is left.
//!
//! A stripe that would miss more fragments than its code tolerates is lost. Its row stays unchanged, and is counted.

use crate::StateError;
use crate::gc::queues::{OBJECT_BODY_TAG, PART_BODY_TAG, rewrite_stripes};
use crate::machine::apply::{Apply, Decided, count_down, count_up, refusal, refuse};
use crate::object::stripe_holder::{Holder, owner};
use crate::object::version_lookup;
use crate::store::row_keys;
use crate::store::rows::{self, Kept, MissingFragments, MoveSearch, MovedSlots};
use crate::store::{Family, View};
use plinth_protocol::cluster::map::{FragmentPlace, MovedSlot, fragments_moved, place_fragment};
use plinth_protocol::meta::{Outcome, RULES_REWRITES, RefusalKind, SlotMoves};
use plinth_protocol::object::{Body, ObjectBody, PartRow};
use plinth_protocol::repair::MarkMissing;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{HybridTime, PgId, StripeId};
use std::collections::BTreeMap;

/// What the moves mean for a stripe.
enum Since {
    /// It has all that its reference says.
    Whole,
    /// It lacks fragments where they belong now; this is how its row must refer to it.
    Lacks(StripeRef),
    /// It has lost more fragments than its code bears.
    Lost,
}

/// Returns how the row of a stripe must refer to it since slots have moved, whether its code bears that or not.
pub(crate) fn catch_up(stripe: &StripeRef, slots: &[MovedSlot]) -> StripeRef {
    let (mut missing, mut away) = (stripe.missing.unwrap_or(0), 0);
    for index in stripe.indexes().filter(|index| !stripe.is_missing(*index)) {
        match place_fragment(slots, stripe, index) {
            FragmentPlace::Present => {}
            FragmentPlace::Earlier(_) => away |= 1 << index,
            FragmentPlace::Lost => missing |= 1 << index,
        }
    }
    let generation = slots.iter().map(|slot| slot.since).fold(stripe.generation, u32::max);
    let some = |bits| Some(bits).filter(|bits| *bits != 0);
    StripeRef { generation, missing: some(missing), away: some(away), ..stripe.clone() }
}

/// Whether a stripe has lost more fragments than its code bears.
fn is_lost(stripe: &StripeRef) -> bool {
    stripe.missing.unwrap_or(0).count_ones() > u32::from(stripe.code.m)
}

fn judge(stripe: &StripeRef, slots: &[MovedSlot]) -> Since {
    let after = catch_up(stripe, slots);
    match () {
        () if fragments_moved(slots, stripe) == 0 && after.away == stripe.away => Since::Whole,
        () if is_lost(&after) => Since::Lost,
        () => Since::Lacks(after),
    }
}

/// Whether a stripe lacks as many fragments as its code bears: with one more it is lost.
pub(crate) fn is_exposed(stripe: &StripeRef) -> bool {
    let lacking = stripe.missing.unwrap_or(0).count_ones();
    lacking > 0 && lacking >= u32::from(stripe.code.m)
}

/// Whether a stripe has fragments on disks that are being emptied.
pub(crate) fn has_away(stripe: &StripeRef) -> bool {
    stripe.away.is_some_and(|away| away != 0)
}

/// A stripe of a row that has to change.
struct Change {
    ordinal: u32,
    offset: u64,
    before: StripeRef,
    after: StripeRef,
}

impl<V: View> Apply<'_, V> {
    /// Takes over which slots have moved. Once all are known, the rows that are there have to be looked through.
    pub(crate) fn learn_moves(&mut self, moves: &SlotMoves) -> Result<Outcome, StateError> {
        if self.shard.record.moves.unwrap_or(0) >= moves.moves {
            return Ok(Outcome::Done);
        }
        let mut has_news = false;
        for group in &moves.groups {
            let place = row_keys::moved_group(group.pg);
            let known = self.read::<MovedSlots>(Family::State, &place)?;
            let mut slots = group.slots.clone();
            match &known {
                // A leader that was told late must not take back what a later one has told.
                Some(known) if known.generation > group.generation || known.is_sealed && !group.is_open => continue,
                Some(known) if known.generation == group.generation => forget_ended(&mut slots, &known.slots),
                _ => {}
            }
            let same = known.filter(|known| known.generation == group.generation && known.slots == slots);
            has_news |= same.is_none();
            let is_searched = same.is_some_and(|same| same.is_searched);
            let row = Kept::new(MovedSlots { slots, generation: group.generation, is_searched, is_sealed: false });
            self.batch.put(Family::State, place, row.encode());
        }
        if moves.complete {
            self.shard.record.moves = Some(moves.moves);
            self.shard.record.searches = true;
            // Deletes that were requested before know nothing of the moves.
            self.note_left();
            self.begin_search();
        } else if has_news
            && self.read::<MoveSearch>(Family::State, row_keys::MOVE_SEARCH)?.is_some_and(|it| it.by_index)
        {
            // It may be in the middle of a group that has changed, and would mark that as searched.
            self.begin_search();
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn begin_search(&mut self) {
        let search = MoveSearch { by_index: self.shard.record.is_indexed == Some(true), ..MoveSearch::default() };
        self.put(Family::State, row_keys::MOVE_SEARCH.to_vec(), &search);
    }

    /// Returns the slots of a placement group that have moved, as far as the shard knows.
    pub(crate) fn moved_slots(&self, pg: PgId) -> Result<Vec<MovedSlot>, StateError> {
        Ok(self.moved_group(pg)?.slots)
    }

    /// The same with the group's generation then; 0 where the shard has not heard of any.
    fn moved_group(&self, pg: PgId) -> Result<MovedSlots, StateError> {
        let unknown = MovedSlots { slots: Vec::new(), generation: 0, is_searched: false, is_sealed: false };
        if self.shard.record.moves.is_none() && !self.shard.record.has_sealed {
            return Ok(unknown);
        }
        let mut group = self.read::<MovedSlots>(Family::State, &row_keys::moved_group(pg))?.unwrap_or(unknown);
        if self.shard.record.settled == self.shard.record.moves {
            group.slots.iter_mut().for_each(|slot| slot.from = None);
        }
        Ok(group)
    }

    /// Confirms that nothing is left to write since these moves. The earlier disks of slots may be taken away then: what is
    /// committed late by a map from before the moves is degraded from now on, or refused.
    pub(crate) fn settle_moves(&mut self, moves: u64) -> Outcome {
        let shard = &mut self.shard.record;
        let is_over = shard.moves.unwrap_or(0) == moves
            && !shard.searches
            && shard.unsettled.unwrap_or(0) == 0
            && shard.away.unwrap_or(0) == 0;
        if !is_over {
            return refuse(RefusalKind::StaleEpoch, "stripes still lack fragments since slots have moved");
        }
        shard.settled = Some(moves);
        Outcome::Done
    }

    /// Counts one row more that says what a stripe lacks.
    pub(crate) fn count_degraded(&mut self) {
        let shard = &mut self.shard.record;
        count_up(shard.degraded.get_or_insert(0), 1);
        // The entry that has ended the search can write more such rows, of the same time.
        if shard.searched == Some(self.now) {
            count_up(shard.unsettled.get_or_insert(0), 1);
        }
    }

    /// Counts one such row less, which was written at `at`.
    pub(crate) fn count_repaired(&mut self, at: HybridTime) {
        let shard = &mut self.shard.record;
        count_down(shard.degraded.get_or_insert(0), 1);
        if shard.searched.is_some_and(|searched| at <= searched) {
            count_down(shard.unsettled.get_or_insert(0), 1);
        }
    }

    /// Counts the lost stripes no more that go with a body. Nothing where there are none.
    pub(crate) fn forget_lost(&mut self, stripes: &[StripeRef]) -> Result<(), StateError> {
        if self.shard.record.lost.is_none() || self.shard.record.searches {
            return Ok(());
        }
        for stripe in stripes {
            if matches!(judge(stripe, &self.moved_slots(stripe.pg)?), Since::Lost) {
                let lost = self.shard.record.lost.unwrap_or(0).saturating_sub(1);
                self.shard.record.lost = Some(lost).filter(|lost| *lost > 0);
            }
        }
        Ok(())
    }

    /// No longer counts a stripe as lost if enough of its fragments have been copied back from a disk that has returned.
    pub(crate) fn forget_salvaged(&mut self, before: &StripeRef, after: &StripeRef) -> Result<(), StateError> {
        let is_counted = self.follows(RULES_REWRITES) && self.shard.record.lost.is_some();
        if is_counted && !matches!(judge(after, &self.moved_slots(after.pg)?), Since::Lost) {
            self.forget_lost(std::slice::from_ref(before))?;
        }
        Ok(())
    }

    /// Puts a lost stripe into the queue of repair, because fragments were copied back. One that was whole until it was lost is not
    /// in that queue, and only what is there can be filled in.
    pub(crate) fn queue_if_lost(&mut self, holder: Holder<'_>, id: StripeId) -> Result<(), StateError> {
        if !self.follows(RULES_REWRITES) || self.shard.record.lost.is_none() {
            return Ok(());
        }
        let Some(row) = self.get(holder.family(), &holder.row())? else { return Ok(()) };
        let body = body_in(holder, &row)?;
        let stripes = body.stripes();
        let Some(ordinal) = stripes.iter().position(|stripe| stripe.stripe == id) else { return Ok(()) };
        let stripe = &stripes[ordinal];
        if stripe.has_work() || !matches!(judge(stripe, &self.moved_slots(stripe.pg)?), Since::Lost) {
            return Ok(());
        }
        let offset = stripes[..ordinal].iter().map(StripeRef::object_bytes).fold(0, u64::saturating_add);
        let change = Change { ordinal: ordinal as u32, offset, before: stripe.clone(), after: stripe.clone() };
        self.record_change(holder, &holder.row(), change)
    }

    /// Returns a stripe after fragments have been placed, as bits, by a generation of its placement group. Those whose slots
    /// have moved since then are as the moves have left them. Unchanged where too few would be there.
    pub(crate) fn after_placing(
        &self,
        stripe: &StripeRef,
        placed: u32,
        generation: u32,
    ) -> Result<StripeRef, StateError> {
        let known = self.moved_group(stripe.pg)?;
        // The stripe may be of a later map than the shard has heard of: then any slot may have moved since.
        let is_unknown = generation < stripe.generation && known.generation < stripe.generation;
        let late = match is_unknown {
            true => u32::MAX,
            false => fragments_moved(&known.slots, &StripeRef { generation, ..stripe.clone() }),
        };
        let mut after = catch_up(stripe, &known.slots);
        let left = |bits: Option<u32>| bits.map(|bits| bits & !(placed & !late)).filter(|bits| *bits != 0);
        (after.missing, after.away) = (left(after.missing), left(after.away));
        Ok(if is_lost(&after) { stripe.clone() } else { after })
    }

    /// Returns a new body as its row must have it, where slots have moved since its stripes were written. Refuses one with a
    /// stripe that has no fragment to spare since then: its write would have waited for one more.
    pub(crate) fn since_moves(&self, body: &Body) -> Decided<Option<Body>> {
        let Body::Stripes(stripes) = body else { return Ok(Ok(None)) };
        if self.shard.record.moves.is_none() && !self.shard.record.has_sealed {
            return Ok(Ok(None));
        }
        let mut changed = None;
        for (position, stripe) in stripes.iter().enumerate() {
            let group = self.moved_group(stripe.pg)?;
            if group.is_sealed {
                let text = "its placement group was given up while it was written";
                return Ok(Err(refusal(RefusalKind::StaleEpoch, text)));
            }
            match judge(stripe, &group.slots) {
                Since::Whole => {}
                Since::Lacks(after) if after.missing == stripe.missing || !is_exposed(&after) => {
                    changed.get_or_insert_with(|| stripes.clone())[position] = after;
                }
                Since::Lacks(_) | Since::Lost => {
                    let text = "too few fragments are left: disks were given up or emptied while they were written";
                    return Ok(Err(refusal(RefusalKind::StaleEpoch, text)));
                }
            }
        }
        Ok(Ok(changed.map(Body::Stripes)))
    }

    /// Counts a stripe among those that lack fragments, that bear no further loss, and that have fragments away, as its
    /// reference changes.
    pub(crate) fn count_lacks(&mut self, before: Option<&StripeRef>, after: Option<&StripeRef>) {
        let count =
            |counter: &mut u64, is: fn(&StripeRef) -> bool| match (before.is_some_and(is), after.is_some_and(is)) {
                (false, true) => count_up(counter, 1),
                (true, false) => count_down(counter, 1),
                _ => {}
            };
        let shard = &mut self.shard.record;
        count(&mut shard.fill_ins, |stripe| stripe.missing.is_some_and(|missing| missing != 0));
        for (counter, is) in [(&mut shard.exposed, is_exposed as fn(&StripeRef) -> bool), (&mut shard.away, has_away)] {
            count(counter.get_or_insert(0), is);
            *counter = counter.filter(|count| *count > 0);
        }
    }

    /// Records the missing fragments of one row; returns those of its stripes that are lost.
    pub(super) fn queue_missing_in(
        &mut self,
        holder: Holder<'_>,
        stripes: &[StripeRef],
        row: &[u8],
    ) -> Result<Vec<(PgId, StripeId)>, StateError> {
        let (mut changes, mut lost, mut offset) = (Vec::new(), Vec::new(), 0u64);
        for (ordinal, stripe) in stripes.iter().enumerate() {
            match judge(stripe, &self.moved_slots(stripe.pg)?) {
                Since::Whole => {}
                Since::Lacks(after) => {
                    changes.push(Change { ordinal: ordinal as u32, offset, before: stripe.clone(), after });
                }
                Since::Lost => lost.push((stripe.pg, stripe.stripe)),
            }
            offset = offset.saturating_add(stripe.object_bytes());
        }
        if !changes.is_empty() {
            self.record_changes(holder, row, changes)?;
        }
        Ok(lost)
    }

    /// Records a damaged fragment as missing. Does nothing if its slot has moved since it was looked for, or if the
    /// stripe would lack more than its code bears: readers then still try all that may be there.
    pub(crate) fn mark_missing(&mut self, damaged: &MarkMissing) -> Result<Outcome, StateError> {
        let MarkMissing { owner, stripe: seen, index } = damaged;
        let holder = version_lookup::holder_of(self, owner)?;
        let family = holder.family();
        let Some(row) = self.get(family, &holder.row())? else { return Ok(Outcome::Changed(0)) };
        let Body::Stripes(stripes) = body_in(holder, &row)? else { return Ok(Outcome::Changed(0)) };
        let Some(ordinal) = stripes.iter().position(|stripe| stripe.stripe == seen.stripe) else {
            return Ok(Outcome::Changed(0));
        };
        let before = stripes[ordinal].clone();
        let is_in_place = before.generation == seen.generation
            && before.indexes().any(|stored| stored == *index)
            && !before.is_missing(*index)
            && !before.is_away(*index)
            && matches!(judge(&before, &self.moved_slots(before.pg)?), Since::Whole);
        let bit = 1u32.checked_shl(u32::from(*index)).unwrap_or(0);
        let after = StripeRef { missing: Some(before.missing.unwrap_or(0) | bit), ..before.clone() };
        if !is_in_place || is_lost(&after) {
            return Ok(Outcome::Changed(0));
        }
        let offset = stripes[..ordinal].iter().map(StripeRef::object_bytes).fold(0, u64::saturating_add);
        self.record_changes(holder, &row, vec![Change { ordinal: ordinal as u32, offset, before, after }])?;
        Ok(Outcome::Changed(1))
    }

    /// Writes the changed stripes into their row, and their missing fragments beside it.
    fn record_changes(&mut self, holder: Holder<'_>, row: &[u8], changes: Vec<Change>) -> Result<(), StateError> {
        let (family, tag) = match holder.part {
            None => (Family::Bodies, OBJECT_BODY_TAG),
            Some(_) => (Family::Parts, PART_BODY_TAG),
        };
        let new: BTreeMap<StripeId, &StripeRef> =
            changes.iter().map(|change| (change.after.stripe, &change.after)).collect();
        let rewritten = rewrite_stripes(row, tag, |stripe| match new.get(&stripe.stripe) {
            Some(after) => {
                *stripe = (*after).clone();
                true
            }
            None => false,
        });
        let place = holder.row();
        if let Some(row) = rewritten.map_err(rows::unreadable(family))? {
            self.batch.put(family, place.clone(), row);
        }
        for change in changes {
            self.record_change(holder, &place, change)?;
        }
        Ok(())
    }

    fn record_change(&mut self, holder: Holder<'_>, place: &[u8], change: Change) -> Result<(), StateError> {
        let Change { ordinal, offset, before, after } = change;
        self.count_lacks(Some(&before), Some(&after));
        let lacking = row_keys::fill_in(after.stripe, place);
        if let Some(mut row) = self.read_kept::<MissingFragments>(Family::FillIns, &lacking)? {
            row.record.stripe = after;
            self.batch.put(Family::FillIns, lacking, row.encode());
            return Ok(());
        }
        let row = MissingFragments { at: self.now, owner: owner(holder, ordinal, offset), stripe: after };
        self.put(Family::FillIns, lacking, &row);
        self.count_degraded();
        Ok(())
    }
}

/// Returns the body in the row of an object or a part.
fn body_in(holder: Holder<'_>, row: &[u8]) -> Result<Body, StateError> {
    Ok(match holder.part {
        None => rows::decode::<ObjectBody>(holder.family(), row)?.body,
        Some(_) => rows::decode::<PartRow>(holder.family(), row)?.body,
    })
}

/// Takes over from a known list of the same generation which earlier disks are no sources any more.
fn forget_ended(slots: &mut [MovedSlot], known: &[MovedSlot]) {
    let has_ended = |slot: &MovedSlot| {
        known.iter().any(|known| (known.slot, known.since) == (slot.slot, slot.since) && known.from.is_none())
    };
    slots.iter_mut().filter(|slot| has_ended(slot)).for_each(|slot| slot.from = None);
}
