//! Draining of disks in the system group: marks disks as leaving at an operator's request, and retires them once they
//! are empty.
//!
//! A leaving disk takes no new fragments, and its slots go to other disks (`replacement`). The shards queue its
//! fragments for copying (`moves`). When no shard has anything left to write, each confirms that by `SettleMoves`. Only
//! then does the system group get `EndMoves`, and retire the disk. The repair of a lost disk ends in the same way.

use crate::StateError;
use crate::machine::apply::{Apply, decided, refuse};
use crate::store::row_keys;
use crate::store::rows::Kept;
use crate::store::{Family, KeyRange, View};
use plinth_protocol::DiskId;
use plinth_protocol::cluster::map::{DiskRecord, PlacementGroup, State};
use plinth_protocol::meta::{Outcome, RefusalKind, SetLeaving};
use plinth_protocol::wire::Record;
use std::collections::BTreeSet;

/// A row and its key.
type KeptRow<T> = (Vec<u8>, Kept<T>);

impl<V: View> Apply<'_, V> {
    /// Has disks be emptied, or takes them back. A disk that is gone for good stays so.
    pub(crate) fn set_leaving(&mut self, set: &SetLeaving) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let mut changed = Vec::new();
        for disk in &set.disks {
            let key = row_keys::disk(*disk);
            let Some(mut row) = self.read_kept::<DiskRecord>(Family::Registry, &key)? else {
                return Ok(refuse(RefusalKind::NoSuchDisk, format!("disk {disk} is not registered")));
            };
            if row.record.state == State::Retired {
                return Ok(refuse(RefusalKind::Invalid, format!("disk {disk} is retired for good")));
            }
            let before = row.record.clone();
            if std::mem::replace(&mut row.record.leaving, set.leaving) != set.leaving {
                changed.push((key, before, row));
            }
        }
        if !changed.is_empty() {
            for (key, before, row) in changed {
                self.rewrite(key, &row);
                self.note_disk_state(Some(&before), &row.record)?;
            }
            self.bump_epoch(header);
        }
        Ok(Outcome::Done)
    }

    /// Takes note that nothing is left to write since the moves up to this one: the present disks have all fragments of their
    /// slots, and emptied disks are retired. Refused where slots have moved since.
    pub(crate) fn end_moves(&mut self, moves: u64) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let groups = self.registered_rows::<PlacementGroup>(row_keys::registry::PG)?;
        let generations = groups.iter().map(|(_, pg)| u64::from(pg.record.generation.saturating_sub(1)));
        if generations.chain(header.record.removed_moves).fold(0, u64::saturating_add) != moves {
            return Ok(refuse(RefusalKind::StaleEpoch, "slots have moved meanwhile"));
        }
        let members: BTreeSet<DiskId> = groups.iter().flat_map(|(_, pg)| pg.record.disks.iter().copied()).collect();
        let mut is_changed = false;
        for (key, mut pg) in groups {
            if pg.record.moved.iter().any(|moved| !moved.settled) {
                super::replacement::settle(&mut pg.record.moved);
                self.rewrite(key, &pg);
                is_changed = true;
            }
        }
        for (key, mut disk) in self.registered_rows::<DiskRecord>(row_keys::registry::DISK)? {
            let is_done = disk.record.leaving && !members.contains(&disk.record.disk);
            if is_done && disk.record.state != State::Retired {
                let before = disk.record.clone();
                // A failing disk is a dead drive: it stays a warning until an operator retires it.
                (disk.record.state, disk.record.leaving) =
                    if before.is_failing() { (State::Failed, false) } else { (State::Retired, true) };
                self.rewrite(key, &disk);
                self.note_disk_state(Some(&before), &disk.record)?;
                is_changed = true;
            }
        }
        if is_changed {
            self.bump_epoch(header);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn registered_rows<T: Record>(&self, tag: u8) -> Result<Vec<KeptRow<T>>, StateError> {
        let found = self.scan(Family::Registry, &KeyRange::of_prefix(&[tag]), usize::MAX)?;
        found.into_iter().map(|(key, row)| Ok((key.to_vec(), Kept::decode(Family::Registry, &row)?))).collect()
    }
}
