//! Read access to the metadata rows of a running replica, for the invariants.

use crate::{World, rows};
use plinth_protocol::cluster::map::{DiskRecord, PlacementGroup, ShardRecord};
use plinth_protocol::cluster::ranges::ShardRange;
use plinth_protocol::packs::PACKS;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::wire::Wire;
use plinth_protocol::{DiskId, FragmentId, GROUP_SYSTEM, GroupId, NodeId, Role, StripeId, WriterId};
use plinth_state::store::row_keys;
use plinth_state::store::rows::{AppliedRow, DeferredDelete, MissingFragments, ShardRow};
use plinth_state::store::{DumpedRow, dump};
use plinth_state::{Cursor, Family, KeyRange, MemoryStore, Store, View};
use std::collections::{BTreeMap, BTreeSet};

/// A running replica of a group.
pub(crate) struct Replica {
    pub(crate) node: NodeId,
    pub(crate) group: GroupId,
    rows: MemoryStore,
}

impl Replica {
    /// Returns how far the replica has applied its log; nothing where it has applied nothing.
    pub(crate) fn applied(&self) -> Option<AppliedRow> {
        self.row(Family::State, row_keys::APPLIED)
    }

    /// Returns one row, where there is one.
    pub(crate) fn row<T: Wire>(&self, family: Family, key: &[u8]) -> Option<T> {
        rows::row(&self.rows, family, key)
    }

    /// Returns all rows, by family and key.
    pub(crate) fn dump(&self) -> Vec<DumpedRow> {
        dump(&self.rows.view()).expect("rows in memory can be read")
    }

    /// Returns the fence, the counters and the range.
    pub(crate) fn shard(&self) -> Option<ShardRow> {
        self.row(Family::State, row_keys::SHARD)
    }

    /// Returns the shards in the order of their ranges, of a replica of the system group.
    pub(crate) fn shards(&self) -> Vec<ShardRecord> {
        let all = rows::records(&self.rows, Family::Registry, &KeyRange::of_prefix(&[row_keys::registry::SHARD]));
        let mut shards: Vec<ShardRecord> = all.into_iter().map(|(_, shard)| shard).collect();
        shards.sort_by(|one, other| one.start.place().cmp(&other.start.place()));
        shards
    }

    /// Returns a copy that shows only the rows of a range.
    pub(crate) fn confined(&self, range: ShardRange) -> Replica {
        let rows = MemoryStore::new();
        let mut batch = plinth_state::Batch::new();
        self.dump().into_iter().for_each(|(family, key, row)| batch.put(family, key, row));
        rows.write(&batch).and_then(|()| plinth_state::confine(&rows, range)).expect("rows in memory can be written");
        Replica { node: self.node, group: self.group, rows }
    }

    /// Returns a row that lies outside a range.
    pub(crate) fn foreign_row(&self, range: ShardRange) -> Option<DumpedRow> {
        let confined = self.confined(range);
        let own = rows::own(&confined.rows);
        self.dump().into_iter().find(|(family, key, _)| own.get(*family, key).is_ok_and(|row| row.is_none()))
    }

    /// Returns the keys of one family.
    pub(crate) fn keys(&self, family: Family) -> Vec<Vec<u8>> {
        let view = rows::own(&self.rows);
        let mut cursor = view.cursor(family, &KeyRange::default()).expect("rows in memory can be read");
        let mut keys = Vec::new();
        while let Some((key, _)) = cursor.item() {
            keys.push(key.to_vec());
            cursor.step().expect("rows in memory can be read");
        }
        keys
    }

    /// Returns the records of one family by their keys.
    pub(crate) fn family<T: Wire>(&self, family: Family) -> Vec<(Vec<u8>, T)> {
        rows::records(&self.rows, family, &KeyRange::default())
    }

    /// Returns those whose keys begin with a prefix.
    pub(crate) fn rows_from<T: Wire>(&self, family: Family, prefix: &[u8]) -> Vec<(Vec<u8>, T)> {
        rows::records(&self.rows, family, &KeyRange::of_prefix(prefix))
    }

    /// Returns the jobs, of a replica of the system group.
    pub(crate) fn jobs(&self) -> Vec<plinth_protocol::meta::JobRow> {
        let range = KeyRange::of_prefix(&[row_keys::registry::JOB]);
        rows::records(&self.rows, Family::Registry, &range).into_iter().map(|(_, job)| job).collect()
    }

    /// Returns the moves of slots in the placement groups that have left the map, of a replica of the system group.
    pub(crate) fn removed_moves(&self) -> Option<u64> {
        self.row::<plinth_state::store::rows::MapHeader>(Family::Registry, &row_keys::header())?.removed_moves
    }

    /// Returns the placement groups, of a replica of the system group.
    pub(crate) fn placement_groups(&self) -> Vec<PlacementGroup> {
        let range = KeyRange::of_prefix(&[row_keys::registry::PG]);
        rows::records(&self.rows, Family::Registry, &range).into_iter().map(|(_, group)| group).collect()
    }

    /// Returns whether the rows name the fragments that stripes lack since so many moves of slots; other groups than
    /// shards have none.
    pub(crate) fn has_learned(&self, moves: u64) -> bool {
        let row: Option<ShardRow> = self.row(Family::State, row_keys::SHARD);
        self.group == GROUP_SYSTEM
            || row.map_or(0, |row| if row.searches { 0 } else { row.moves.unwrap_or(0) }) >= moves
    }

    /// Returns the stripes that objects and parts refer to.
    pub(crate) fn live_stripes(&self) -> Vec<StripeRef> {
        rows::live_stripes(&self.rows)
    }

    /// Returns the stripes of objects, without those of open uploads.
    pub(crate) fn object_stripes(&self) -> Vec<StripeRef> {
        rows::object_stripes(&self.rows)
    }

    /// Returns the deferred deletes by their rows' keys.
    pub(crate) fn deletes(&self) -> BTreeMap<Vec<u8>, DeferredDelete> {
        self.family(Family::Deletes).into_iter().collect()
    }

    /// Returns the stripes that lack fragments.
    pub(crate) fn degraded(&self) -> Vec<MissingFragments> {
        self.family(Family::FillIns).into_iter().map(|(_, row)| row).collect()
    }
}

/// What the rows of all shards claim.
pub(crate) struct Claims {
    /// Writers below it can commit in no shard.
    pub(crate) fence: WriterId,
    /// The stripes of objects, parts and deferred deletes.
    pub(crate) stripes: BTreeSet<StripeId>,
}

impl World {
    /// Returns what the rows of all shards claim now.
    pub(crate) fn claims(&self) -> Claims {
        let mut shards = self.foremost();
        shards.remove(&GROUP_SYSTEM);
        let fences = shards.values().map(|shard| Some(shard.row::<ShardRow>(Family::State, row_keys::SHARD)?.fence));
        let deleted = shards.values().flat_map(Replica::deletes).flat_map(|(_, row)| row.stripes);
        let stripes = shards.values().flat_map(Replica::live_stripes).chain(deleted);
        Claims {
            fence: fences.min().flatten().unwrap_or(WriterId(0)),
            stripes: stripes.map(|stripe| stripe.stripe).collect(),
        }
    }

    /// Returns the fragments on all drives, damaged ones apart, as a power cut at this moment would leave them.
    pub fn stored_fragments(&self) -> BTreeSet<(DiskId, FragmentId)> {
        let mut stored = BTreeSet::new();
        for disk in
            self.nodes_with(Role::Storage).into_iter().flat_map(|node| self.disks_after_power_cut(node)).flatten()
        {
            let (id, sound) = (disk.engine.stat().disk, disk.engine.entries().filter(|entry| !entry.quarantined));
            stored.extend(sound.map(|entry| (id, entry.fragment)));
        }
        stored
    }

    /// Returns whether some drive is within so many bytes of its write stop.
    pub fn has_full_drive(&self, margin_bytes: u64) -> bool {
        let disks = self.nodes_with(Role::Storage).into_iter().flat_map(|node| self.disks_after_power_cut(node));
        let mut stats = disks.flatten().map(|disk| disk.engine.stat());
        stats.any(|stat| stat.write_stop_bytes.is_some_and(|stop| stat.used_bytes + margin_bytes >= stop))
    }

    /// Returns the stripes that objects, parts and packs refer to.
    pub fn live_stripes(&self) -> Vec<StripeRef> {
        self.foremost().values().flat_map(Replica::live_stripes).collect()
    }

    /// Returns the stripes of the packs that no object names.
    pub fn unused_pack_stripes(&self) -> BTreeSet<StripeId> {
        let shards = self.foremost();
        let stripes_at = |place: rows::Place| {
            let stripes = shards.values().flat_map(|shard| rows::stripes_at(&shard.rows, &place));
            BTreeSet::from_iter(stripes.map(|stripe| stripe.stripe))
        };
        let named = BTreeSet::from_iter(shards.values().flat_map(|shard| rows::named_packs(&shard.rows)));
        let used = BTreeSet::from_iter(named.iter().flat_map(|pack| stripes_at(rows::Place::object(PACKS, pack))));
        &stripes_at(rows::Place::bucket(PACKS)) - &used
    }

    /// Returns the stripes of deleted data that wait for garbage collection.
    pub fn doomed_stripes(&self) -> Vec<StripeRef> {
        self.foremost()
            .values()
            .flat_map(|replica| replica.deletes().into_values())
            .flat_map(|row| row.stripes)
            .collect()
    }

    /// Returns all running replicas.
    pub(crate) fn replicas(&self) -> Vec<Replica> {
        let of_machine = self.machines.iter().flat_map(|(node, machine)| {
            machine.rows().into_iter().filter_map(|(folder, rows)| {
                let group = folder.file_name()?.to_str()?.parse().ok()?;
                Some(Replica { node: *node, group: GroupId(group), rows })
            })
        });
        of_machine.collect()
    }

    /// Returns whether the system group has retired the disk of a node.
    pub(crate) fn is_retired(&self, node: NodeId) -> bool {
        let foremost = self.foremost();
        let mut own = self.map.disks.iter().filter(|disk| disk.node == node);
        own.all(|disk| {
            let row = foremost
                .get(&GROUP_SYSTEM)
                .and_then(|replica| replica.row(Family::Registry, &row_keys::disk(disk.disk)));
            row.is_some_and(|record: DiskRecord| record.state == plinth_protocol::cluster::map::State::Retired)
        })
    }

    /// Returns of each group the replica that has applied most.
    pub(crate) fn foremost(&self) -> BTreeMap<GroupId, Replica> {
        let mut foremost: BTreeMap<GroupId, Replica> = BTreeMap::new();
        let applied = |replica: &Replica| replica.applied().map_or(0, |applied| applied.position.index);
        // A recovered set may have an old replica of a shard that has since moved to another set. Nothing reads that.
        let map = self.has_recovered.then(|| self.current_map()).flatten();
        let has_left = |replica: &Replica| {
            let Some((map, set)) = map.as_ref().and_then(|map| Some((map, map.set_of(replica.node)?))) else {
                return false;
            };
            map.shards.iter().any(|it| it.group == replica.group && it.set() != set && it.destination() != set)
        };
        for replica in self.replicas().into_iter().filter(|replica| !has_left(replica)) {
            let is_ahead = foremost.get(&replica.group).is_none_or(|known| applied(known) < applied(&replica));
            if is_ahead {
                foremost.insert(replica.group, replica);
            }
        }
        // A further set keeps the replicas of shards whose split a recovery has missed. Nothing reads those.
        if let Some(shards) = foremost.get(&GROUP_SYSTEM).filter(|_| self.has_recovered).map(Replica::shards) {
            let is_known = |group: GroupId| {
                shards.iter().any(|it| it.group == group || it.split.as_ref().is_some_and(|split| split.child == group))
            };
            foremost.retain(|group, _| *group == GROUP_SYSTEM || is_known(*group));
        }
        foremost
    }
}
