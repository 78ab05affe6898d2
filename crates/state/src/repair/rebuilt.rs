//! Marks single slots of lost disks as fully rebuilt (settled), while other slot moves are still in progress.
//!
//! All moves end together, which may have to wait for a disk that is down. That disk can be declared lost only if
//! enough other slots are known to be complete. So the slot of a lost disk is settled separately, as soon as no stripe
//! misses a fragment in it.

use crate::StateError;
use crate::machine::apply::{Apply, decided};
use crate::store::row_keys;
use crate::store::rows::{self, MissingFragments, ShardRow};
use crate::store::{Cursor, Family, KeyRange, View};
use plinth_protocol::PgId;
use plinth_protocol::cluster::map::{ClusterMap, FragmentPlace, MovedSlot, PlacementGroup, place_fragment};
use plinth_protocol::meta::{Outcome, RebuiltSlots};
use plinth_protocol::stripe::StripeRef;
use std::collections::BTreeMap;

fn bit(slot: u32) -> u32 {
    1u32.checked_shl(slot).unwrap_or(0)
}

fn is_being_rebuilt(moved: &MovedSlot) -> bool {
    moved.from.is_none() && !moved.settled
}

/// The slots of a map that are being rebuilt, less those in which a shard has found a missing fragment.
pub struct Rebuilt {
    moves: u64,
    /// Each placement group with these slots as bits.
    groups: BTreeMap<PgId, (PlacementGroup, u32)>,
}

impl Rebuilt {
    /// Begins with all slots that are being rebuilt.
    pub fn of(map: &ClusterMap) -> Rebuilt {
        let entry = |pg: &PlacementGroup| {
            let slots =
                pg.moved.iter().filter(|moved| is_being_rebuilt(moved)).fold(0, |bits, moved| bits | bit(moved.slot));
            (slots != 0).then(|| (pg.pg, (pg.clone(), slots)))
        };
        Rebuilt { moves: map.slot_moves(), groups: map.pgs.iter().filter_map(entry).collect() }
    }

    /// Returns whether no slot is left that could be settled.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Reads degraded stripes until no slot is left. While there are many, that is after a few rows for each slot.
    pub(crate) fn check_shard<V: View>(&mut self, view: &V) -> Result<(), StateError> {
        let shard: Option<ShardRow> = crate::machine::paging::read(view, Family::State, row_keys::SHARD)?;
        if !shard.is_some_and(|shard| !shard.searches && shard.moves == Some(self.moves)) {
            self.groups.clear();
        }
        let mut cursor = view.cursor(Family::FillIns, &KeyRange::default())?;
        while let Some((_, row)) = cursor.item().filter(|_| !self.is_empty()) {
            self.check_stripe(&rows::decode::<MissingFragments>(Family::FillIns, row)?.stripe);
            cursor.step()?;
        }
        Ok(())
    }

    fn check_stripe(&mut self, stripe: &StripeRef) {
        let Some((pg, slots)) = self.groups.get_mut(&stripe.pg) else { return };
        for index in stripe.indexes() {
            // The row of a stripe that has lost too much stays as it was.
            if stripe.is_missing(index) || place_fragment(&pg.moved, stripe, index) == FragmentPlace::Lost {
                *slots &= !bit(stripe.slot(index) as u32);
            }
        }
        if *slots == 0 {
            self.groups.remove(&stripe.pg);
        }
    }

    /// Keeps the slots that a shard of another set has found whole, by its own map.
    pub fn keep_only(&mut self, whole: &[RebuiltSlots]) {
        let whole: BTreeMap<_, u32> = whole.iter().map(|it| ((it.pg, it.generation), it.slots)).collect();
        self.groups.retain(|_, (pg, slots)| {
            *slots &= whole.get(&(pg.pg, pg.generation)).copied().unwrap_or(0);
            *slots != 0
        });
    }

    /// Returns the slots that are left.
    pub fn slots(&self) -> Vec<RebuiltSlots> {
        self.groups
            .values()
            .map(|(pg, slots)| RebuiltSlots { pg: pg.pg, generation: pg.generation, slots: *slots })
            .collect()
    }
}

impl<V: View> Apply<'_, V> {
    /// Settles rebuilt slots in the groups that are still in the generation that was checked. Answers with their number.
    pub(crate) fn settle_rebuilt(&mut self, groups: &[RebuiltSlots]) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let mut changed = 0;
        for rebuilt in groups {
            let key = row_keys::pg(rebuilt.pg);
            let row = self.read_kept::<PlacementGroup>(Family::Registry, &key)?;
            let Some(mut row) = row.filter(|row| row.record.generation == rebuilt.generation) else { continue };
            let is_meant = |moved: &MovedSlot| is_being_rebuilt(moved) && rebuilt.slots & bit(moved.slot) != 0;
            if row.record.moved.iter().any(is_meant) {
                row.record.moved.iter_mut().for_each(|moved| moved.settled |= is_meant(moved));
                self.rewrite(key, &row);
                changed += 1;
            }
        }
        if changed > 0 {
            self.bump_epoch(header);
        }
        Ok(Outcome::Changed(changed))
    }
}
