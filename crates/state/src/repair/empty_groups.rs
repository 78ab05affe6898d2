//! Takes closed placement groups out of the map once nothing refers to them, so that a cluster can shrink.
//!
//! A gateway with an old map may still write to such a group. So each shard first *seals* it, if its index has no stripe there, and
//! refuses new ones from then on. The system group removes a group that all shards have sealed, and in which none has a deferred
//! delete: readers and backups may need those stripes.

use super::stripe_index;
use crate::StateError;
use crate::machine::apply::{Apply, decided};
use crate::machine::paging::read;
use crate::store::rows::{self, DeferredDelete, MovedSlots, ShardRow};
use crate::store::{Cursor, Family, KeyRange, View, row_keys};
use plinth_protocol::PgId;
use plinth_protocol::cluster::map::PlacementGroup;
use plinth_protocol::meta::Outcome;
use std::collections::BTreeSet;

/// Returns whether a shard can tell that it has no stripe in a group. After a recovery it may lack rows.
fn can_tell(shard: &ShardRow) -> bool {
    shard.is_indexed == Some(true) && shard.recovered.is_none() && shard.unchecked_recovery_ms.is_none()
}

/// Returns those of these groups that no row of a shard refers to, and that it has sealed if that is asked.
pub(crate) fn unused<V: View>(view: &V, groups: &[PgId], sealed: bool) -> Result<Vec<PgId>, StateError> {
    let mut unused = BTreeSet::new();
    if read::<V, ShardRow>(view, Family::State, row_keys::SHARD)?.is_some_and(|shard| can_tell(&shard)) {
        for pg in groups {
            let row: Option<MovedSlots> = read(view, Family::State, &row_keys::moved_group(*pg))?;
            let is_empty = view.cursor(Family::Registry, &stripe_index::of_group(*pg))?.item().is_none();
            if is_empty && (!sealed || row.is_some_and(|row| row.is_sealed)) {
                unused.insert(*pg);
            }
        }
    }
    let mut deletes = view.cursor(Family::Deletes, &KeyRange::default())?;
    while let Some((_, row)) = deletes.item().filter(|_| !unused.is_empty()) {
        for stripe in rows::decode::<DeferredDelete>(Family::Deletes, row)?.stripes {
            unused.remove(&stripe.pg);
        }
        deletes.step()?;
    }
    Ok(unused.into_iter().collect())
}

impl<V: View> Apply<'_, V> {
    /// Seals those of these groups in which the shard has no stripe. Answers with their number.
    pub(crate) fn seal_groups(&mut self, groups: &[PgId]) -> Result<Outcome, StateError> {
        let mut sealed = 0;
        for pg in if can_tell(&self.shard.record) { groups } else { &[] } {
            let mut is_empty = true;
            self.each(Family::Registry, &stripe_index::of_group(*pg), |_, _| {
                is_empty = false;
                Ok(false)
            })?;
            if is_empty {
                let row = MovedSlots { slots: Vec::new(), generation: 0, is_searched: true, is_sealed: true };
                self.put(Family::State, row_keys::moved_group(*pg), &row);
                (self.shard.record.has_sealed, sealed) = (true, sealed + 1);
            }
        }
        Ok(Outcome::Changed(sealed))
    }

    /// Removes closed groups from the map. Answers with their number.
    pub(crate) fn remove_groups(&mut self, groups: &[PgId]) -> Result<Outcome, StateError> {
        let (mut header, mut removed) = (decided!(self.header()), 0);
        let map = &mut header.record;
        for id in if self.shard.record.recovered.is_none() { groups } else { &[] } {
            let known = self.read::<PlacementGroup>(Family::Registry, &row_keys::pg(*id))?;
            let Some(pg) = known.filter(|pg| pg.closed) else { continue };
            self.batch.delete(Family::Registry, row_keys::pg(*id));
            // Neither its number nor a count of moves may come again.
            map.next_pg = map.next_pg.max(Some(PgId(id.0.saturating_add(1))));
            let moves = map.removed_moves.unwrap_or(0).saturating_add(pg.generation.saturating_sub(1).into());
            (map.removed_moves, removed) = (Some(moves), removed + 1);
        }
        if removed > 0 {
            self.bump_epoch(header);
        }
        Ok(Outcome::Changed(removed))
    }
}
