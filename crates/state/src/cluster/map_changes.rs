//! Change tracking for the cluster map, so that readers fetch only the nodes, disks and placement groups that have
//! changed.
//!
//! From feature level 4 on, each entry of the system group ends by stamping the rows of the map that it has changed,
//! whichever command did so. Readers get the rows with a later revision than theirs. A change of placement is refused
//! only if a row that it concerns has a later epoch than its plan. A row has one stamp, so nothing needs trimming.

use crate::StateError;
use crate::machine::apply::{Apply, Decided, refusal};
use crate::store::row_keys::{self, registry};
use crate::store::rows::{self, Kept, MapHeader, MapRevision, MapStamp, NodeRow};
use crate::store::{Cursor, Family, KeyRange, View};
use bytes::Bytes;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, Feature, NodeRecord, PlacementGroup};
use plinth_protocol::cluster::map_changes::{MAP_PAGE_BYTES_MAX, MapCursor, MapPage};
use plinth_protocol::meta::{ChangePlacement, RefusalKind};
use plinth_protocol::wire::WireError;
use plinth_protocol::{Epoch, GROUP_SYSTEM};
use std::collections::BTreeSet;

/// Returns the keys of all nodes, disks and placement groups.
fn stamped() -> KeyRange {
    KeyRange { start: vec![registry::NODE], end: Some(vec![registry::PG + 1]) }
}

fn without_statistics(disk: DiskRecord) -> DiskRecord {
    DiskRecord { used_bytes: None, quarantined: None, ..disk }
}

impl<V: View> Apply<'_, V> {
    /// Begins a new epoch for a disk that has changed, unless only its statistics have.
    pub(crate) fn bump_epoch_for(&mut self, header: Kept<MapHeader>, before: DiskRecord, after: DiskRecord) {
        if header.record.feature_level < Feature::MapChanges.level()
            || without_statistics(before) != without_statistics(after)
        {
            self.bump_epoch(header);
        }
    }

    /// Stamps the rows of the map that this entry has changed.
    pub(crate) fn note_map_changes(&mut self) -> Result<(), StateError> {
        if self.group != GROUP_SYSTEM {
            return Ok(());
        }
        let (written, range) = (self.batch.family(Family::Registry), stamped());
        let changed: Vec<Vec<u8>> = written.keys().filter(|key| range.contains(key)).cloned().collect();
        if changed.is_empty() && !written.contains_key(&row_keys::header()) {
            return Ok(());
        }
        let epoch = match self.header()? {
            Ok(header) if header.record.feature_level >= Feature::MapChanges.level() => header.record.epoch,
            _ => return Ok(()),
        };
        // After a recovery it is higher than any that the lost voters have given out.
        let revision = self.index.saturating_add(self.shard.record.indexes_skipped.unwrap_or(0));
        let now = MapStamp { revision, epoch };
        // Pages can't tell that a row is gone, nor undo what only lost voters knew.
        let starts_over = changed.iter().any(|key| written[key].is_none())
            || self.shard.record.indexes_skipped != self.shard_before.indexes_skipped;
        let known: Option<MapRevision> = self.read(Family::Registry, &row_keys::map_revision())?;
        if known.is_some() {
            changed.iter().try_for_each(|key| self.stamp(key, &now))?;
        }
        let first = known.filter(|_| !starts_over).map_or(now, |known| known.first);
        self.put(Family::Registry, row_keys::map_revision(), &MapRevision { revision, first });
        Ok(())
    }

    fn stamp(&mut self, key: &[u8], now: &MapStamp) -> Result<(), StateError> {
        let before: Option<MapStamp> = self.read(Family::Registry, &row_keys::map_stamp(key))?;
        if let Some(before) = &before {
            self.batch.delete(Family::Registry, row_keys::map_change(before.revision, key));
            self.batch.delete(Family::Registry, row_keys::map_stamp(key));
        }
        if self.get(Family::Registry, key)?.is_some() {
            let epoch = if self.entry_changes(key)? { now.epoch } else { before.map_or(Epoch(0), |stamp| stamp.epoch) };
            let stamp = MapStamp { revision: now.revision, epoch };
            self.put(Family::Registry, row_keys::map_stamp(key), &stamp);
            self.put(Family::Registry, row_keys::map_change(now.revision, key), &stamp);
        }
        Ok(())
    }

    /// Whether this entry has changed a row so far, in more than statistics.
    fn entry_changes(&self, key: &[u8]) -> Result<bool, StateError> {
        let Some(after) = self.batch.get(Family::Registry, key) else { return Ok(false) };
        let disk = |row: &[u8]| rows::decode(Family::Registry, row).map(without_statistics);
        match (self.view.get(Family::Registry, key)?.as_deref(), after) {
            (Some(before), Some(after)) if key.first() == Some(&registry::DISK) => Ok(disk(before)? != disk(after)?),
            (before, after) => Ok(before != after),
        }
    }

    fn has_changed_since(&self, key: &[u8], epoch: Epoch) -> Result<bool, StateError> {
        let stamp: Option<MapStamp> = self.read(Family::Registry, &row_keys::map_stamp(key))?;
        Ok(stamp.is_some_and(|stamp| stamp.epoch > epoch) || self.entry_changes(key)?)
    }

    /// Refuses a change if its placement groups, their disks before and after, or the nodes of these are not as its planner
    /// saw them. The generation alone would not tell: it stays the same when a group is closed, or its moves end.
    pub(crate) fn check_planned_on(&self, change: &ChangePlacement, epoch: Epoch) -> Decided<()> {
        let planned_on = change.planned_on;
        if planned_on == epoch {
            return Ok(Ok(()));
        }
        let stale = |why: String| Ok(Err(refusal(RefusalKind::StaleEpoch, format!("planned on {planned_on}, {why}"))));
        let known: Option<MapRevision> = self.read(Family::Registry, &row_keys::map_revision())?;
        if !known.is_some_and(|known| (known.first.epoch..epoch).contains(&planned_on)) {
            return stale(format!("the map is at {epoch}"));
        }
        // Closing a group undoes nothing that has happened to it meanwhile.
        for pg in change.add.iter().map(|pg| pg.pg) {
            if self.has_changed_since(&row_keys::pg(pg), planned_on)? {
                return stale(format!("and {pg} has changed since"));
            }
        }
        let mut disks = BTreeSet::new();
        for after in &change.add {
            let before: Option<PlacementGroup> = self.read(Family::Registry, &row_keys::pg(after.pg))?;
            for pg in before.iter().chain([after]) {
                disks.extend(pg.disks.iter().copied().chain(pg.moved.iter().filter_map(|moved| moved.from)));
            }
        }
        for key in disks.into_iter().map(row_keys::disk) {
            let Some(disk) = self.read::<DiskRecord>(Family::Registry, &key)? else { continue };
            if self.has_changed_since(&key, planned_on)?
                || self.has_changed_since(&row_keys::node(disk.node), planned_on)?
            {
                return stale(format!("and {} or its node has changed since", disk.name));
            }
        }
        Ok(Ok(()))
    }
}

/// Fills a map without nodes, disks and placement groups with the next ones that a reader lacks.
pub(crate) fn page<V: View>(
    view: &V,
    known: &MapRevision,
    cursor: &MapCursor,
    part: ClusterMap,
) -> Result<MapPage, StateError> {
    let restarts = !(known.first.revision.max(1)..=known.revision).contains(&cursor.revision);
    let since = if restarts { known.revision } else { cursor.revision };
    let changes = KeyRange {
        start: row_keys::map_change(since.saturating_add(1), &[]),
        ..KeyRange::of_prefix(&[registry::MAP_CHANGE])
    };
    // The rows themselves sort before the list of changes, so one key tells how far a reader is in both.
    let start = match &cursor.after {
        _ if restarts => Vec::new(),
        Some(after) => [after, &[0][..]].concat(),
        None => changes.start.clone(),
    };
    let mut page = MapPage { part, restarts, next: MapCursor { revision: known.revision, after: None } };
    let mut bytes = 0;
    for mut range in [stamped(), changes] {
        range.start = range.start.max(start.clone());
        if !range.contains(&range.start) {
            continue;
        }
        let mut rows = view.cursor(Family::Registry, &range)?;
        while let Some((key, row)) = rows.item() {
            bytes += add_row(view, &mut page.part, key, row)?;
            if bytes >= MAP_PAGE_BYTES_MAX {
                page.next = MapCursor { revision: since, after: Some(Bytes::copy_from_slice(key)) };
                return Ok(page);
            }
            rows.step()?;
        }
    }
    Ok(page)
}

/// Adds the record that a row holds or lists; returns its size in bytes.
fn add_row<V: View>(view: &V, part: &mut ClusterMap, key: &[u8], row: &[u8]) -> Result<usize, StateError> {
    match key.first().copied() {
        Some(registry::NODE) => {
            let NodeRow { node, public_key } = rows::decode(Family::Registry, row)?;
            part.nodes.push(NodeRecord { public_key, ..node });
        }
        Some(registry::DISK) => part.disks.push(rows::decode(Family::Registry, row)?),
        Some(registry::PG) => part.pgs.push(rows::decode(Family::Registry, row)?),
        _ => {
            let key = row_keys::parse_map_change(key).map_err(rows::unreadable(Family::Registry))?;
            let row = view.get(Family::Registry, key)?.ok_or(WireError::Malformed("a change of the map has no row"));
            return add_row(view, part, key, &row.map_err(rows::unreadable(Family::Registry))?);
        }
    }
    Ok(row.len())
}
