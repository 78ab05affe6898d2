//! The system group's registry: stores the cluster map row by row, and the records of writers and voters.
//!
//! Every change of the map bumps its epoch in the same batch; a command that changes nothing
//! leaves the epoch alone, so that equal epochs always mean equal maps, but for the statistics of disks (`map_changes`).

use crate::StateError;
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::object::version_lookup::Rows;
use crate::store::row_keys;
use crate::store::rows::{self, Kept, MapHeader, NodeRow, WriterRow};
use crate::store::{Family, KeyRange, View};
use plinth_protocol::cluster::map::{
    DiskRecord, FEATURE_LEVEL, Feature, NodeRecord, PlacementGroup, ShardRecord, State,
};
use plinth_protocol::meta::{
    ADDRESS_BYTES_MAX, ChangePlacement, Founding, Member, NodeAddress, Outcome, Refusal, RefusalKind, RegisterNode,
    SetDiskState, SetNodeState, SetVoters, VoterRecord,
};
use plinth_protocol::wire::{Record, Wire};
use plinth_protocol::{Epoch, GROUP_SYSTEM, Incarnation, NodeId, WriterId};
use std::collections::BTreeSet;

/// Writer ids are 48 bits wide.
const WRITERS_MAX: u64 = 1 << 48;

fn not_founded() -> Refusal {
    refusal(RefusalKind::Invalid, "the cluster has not been founded")
}

/// Whether a text is `<host>:<port>` and short enough to keep.
fn is_address(text: &str) -> bool {
    let parts =
        text.rsplit_once(':').filter(|(host, _)| !host.is_empty() && host.bytes().all(|b| b.is_ascii_graphic()));
    text.len() <= ADDRESS_BYTES_MAX && parts.is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0))
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn header(&self) -> Decided<Kept<MapHeader>> {
        let header = self.read_kept(Family::Registry, &row_keys::header())?;
        Ok(header.ok_or_else(not_founded))
    }

    /// Returns whether the cluster's level has a feature.
    pub(crate) fn has_feature(&self, feature: Feature) -> Result<bool, StateError> {
        has_feature(self, feature)
    }

    /// Raises the cluster's feature level; what follows in the log may be what it covers.
    pub(crate) fn raise_feature_level(&mut self, level: u32) -> Result<Outcome, StateError> {
        let mut header = decided!(self.header());
        if level > FEATURE_LEVEL {
            return Ok(refuse(RefusalKind::Invalid, format!("feature level {level} is not known here")));
        }
        if header.record.feature_level < level {
            if header.record.feature_level < Feature::Iam.level() && level >= Feature::Iam.level() {
                self.found_directory(None)?;
            }
            header.record.feature_level = level;
            if let Some(security) = &mut header.record.security {
                security.is_strict = level >= Feature::StrictAccess.level();
            }
            self.bump_epoch(header);
        }
        Ok(Outcome::Done)
    }

    fn put_header(&mut self, header: &Kept<MapHeader>) {
        self.batch.put(Family::Registry, row_keys::header(), header.encode());
    }

    pub(crate) fn bump_epoch(&mut self, mut header: Kept<MapHeader>) {
        header.record.epoch = Epoch(header.record.epoch.0.saturating_add(1));
        self.put_header(&header);
    }

    /// Reads all records under one tag of the registry.
    pub(crate) fn registered<T: Wire>(&self, tag: u8) -> Result<Vec<T>, StateError> {
        let rows = self.scan(Family::Registry, &KeyRange::of_prefix(&[tag]), usize::MAX)?;
        rows.into_iter().map(|(_, row)| rows::decode(Family::Registry, &row)).collect()
    }

    pub(crate) fn rewrite<T: Record + PartialEq>(&mut self, key: Vec<u8>, row: &Kept<T>) {
        self.batch.put(Family::Registry, key, row.encode());
    }

    pub(crate) fn found(&mut self, founding: &Founding) -> Result<Outcome, StateError> {
        if self.header()?.is_ok() {
            return Ok(refuse(RefusalKind::AlreadyFounded, "the cluster has been founded already"));
        }
        let map = &founding.map;
        let last = map.nodes.iter().map(|node| node.node.0).max().unwrap_or(0);
        let header = MapHeader {
            cluster: map.cluster,
            epoch: map.epoch.max(Epoch(1)),
            code: map.code,
            fragment_bytes_max: map.fragment_bytes_max,
            name: map.name.clone(),
            voters: map.voters.clone(),
            feature_level: map.feature_level,
            next_node: NodeId(last.saturating_add(1)),
            next_writer: WriterId(1),
            denied: map.denied_nodes.clone(),
            revoked: Vec::new(),
            next_pg: map.next_pg,
            guards_replicas: map.guards_replicas,
            security: map.security.clone(),
            pools: map.pools.clone(),
            sets: map.sets.clone(),
            removed_moves: map.removed_moves,
            calendar: Default::default(),
        };
        if map.has(Feature::CorrectedTime) {
            self.remember_founding();
        }
        self.put_header(&Kept::new(header));
        for node in &map.nodes {
            let row = NodeRow { node: NodeRecord { public_key: None, ..node.clone() }, public_key: node.public_key };
            self.put(Family::Registry, row_keys::node(node.node), &row);
        }
        for disk in &map.disks {
            self.put(Family::Registry, row_keys::disk(disk.disk), disk);
        }
        for pg in &map.pgs {
            self.put(Family::Registry, row_keys::pg(pg.pg), pg);
        }
        for shard in &map.shards {
            self.put(Family::Registry, row_keys::shard(shard.group), shard);
        }
        for key in &founding.keys {
            self.put(Family::Registry, row_keys::access_key(&key.id), key);
        }
        if map.has(Feature::Iam) {
            self.found_directory(founding.keys_end_ms)?;
        }
        for certificate in &founding.certificates {
            self.put(Family::Registry, row_keys::certificate(certificate.serial), certificate);
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn register_writer(&mut self, node: NodeId) -> Result<Outcome, StateError> {
        let mut header = decided!(self.header());
        if self.get(Family::Registry, &row_keys::node(node))?.is_none()
            && self.grant_of(node, &[plinth_protocol::Role::Restore])?.is_err()
        {
            return Ok(refuse(RefusalKind::NoSuchNode, format!("{node} is not registered")));
        }
        let writer = header.record.next_writer;
        // 48 bits of writers last for millions of years.
        if writer.0 >= WRITERS_MAX {
            return Ok(refuse(RefusalKind::Invalid, "all writer ids have been handed out"));
        }
        header.record.next_writer = WriterId(writer.0 + 1);
        self.put_header(&header);
        self.put(Family::Registry, row_keys::writer(writer), &WriterRow { node, at: self.now });
        Ok(Outcome::Writer(writer))
    }

    pub(crate) fn register_node(&mut self, register: &RegisterNode) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let taken = |row: &NodeRow| row.node.name == register.node.name && row.node.node != register.node.node;
        if self.registered::<NodeRow>(row_keys::registry::NODE)?.iter().any(taken) {
            return Ok(refuse(RefusalKind::AlreadyExists, "another node has this name"));
        }
        if register.node.node == NodeId(0) {
            self.add_node(header, register)
        } else {
            self.renew_node(header, register)
        }
    }

    fn add_node(&mut self, mut header: Kept<MapHeader>, register: &RegisterNode) -> Result<Outcome, StateError> {
        let id = header.record.next_node;
        let Some(next) = id.0.checked_add(1) else {
            return Ok(refuse(RefusalKind::Invalid, "all node ids have been handed out"));
        };
        header.record.next_node = NodeId(next);
        let node = NodeRecord {
            node: id,
            incarnation: Incarnation(1),
            state: State::Up,
            public_key: None,
            ..register.node.clone()
        };
        self.put(
            Family::Registry,
            row_keys::node(id),
            &NodeRow { node: node.clone(), public_key: register.public_key },
        );
        self.note_change(Member::Node(id), "it joined")?;
        self.bump_epoch(header);
        Ok(Outcome::Node(node))
    }

    fn renew_node(&mut self, header: Kept<MapHeader>, register: &RegisterNode) -> Result<Outcome, StateError> {
        let id = register.node.node;
        let Some(mut row) = self.read_kept::<NodeRow>(Family::Registry, &row_keys::node(id))? else {
            return Ok(refuse(RefusalKind::NoSuchNode, format!("{id} is not registered")));
        };
        let known = &row.record.node;
        if known.state == State::Retired {
            return Ok(refuse(RefusalKind::NoSuchNode, format!("{id} is retired for good")));
        }
        // Draining is an operator's request and outlives a restart.
        let state = if known.state == State::Draining { State::Draining } else { State::Up };
        let incarnation = Incarnation(known.incarnation.0.saturating_add(1));
        let node = NodeRecord { incarnation, state, public_key: None, ..register.node.clone() };
        row.record.node = node.clone();
        row.record.public_key = register.public_key.or(row.record.public_key);
        self.rewrite(row_keys::node(id), &row);
        self.note_change(Member::Node(id), "it joined again")?;
        self.bump_epoch(header);
        Ok(Outcome::Node(node))
    }

    /// Takes over where a node says that it is. An address that another node has is taken over too: whoever is
    /// there proves who it is, and nodes that change places can't both be first.
    pub(crate) fn announce_address(&mut self, announced: &NodeAddress) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let key = row_keys::node(announced.node);
        let Some(mut row) = self.read_kept::<NodeRow>(Family::Registry, &key)? else {
            return Ok(refuse(RefusalKind::NoSuchNode, format!("{} is not registered", announced.node)));
        };
        if row.record.node.state == State::Retired {
            return Ok(refuse(RefusalKind::NoSuchNode, format!("{} is retired for good", announced.node)));
        }
        if !is_address(&announced.address) {
            return Ok(refuse(RefusalKind::Invalid, "an address is HOST:PORT"));
        }
        if row.record.node.address != announced.address {
            row.record.node.address = announced.address.clone();
            self.rewrite(key, &row);
            self.bump_epoch(header);
            self.doubt_disks_of(announced.node)?;
        }
        Ok(Outcome::Node(row.record.node))
    }

    pub(crate) fn register_disk(&mut self, disk: &DiskRecord) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        if self.get(Family::Registry, &row_keys::node(disk.node))?.is_none() {
            return Ok(refuse(RefusalKind::NoSuchNode, format!("{} is not registered", disk.node)));
        }
        let key = row_keys::disk(disk.disk);
        let Some(mut row) = self.read_kept::<DiskRecord>(Family::Registry, &key)? else {
            let pool = header.record.pools.as_ref().map(|pools| pools.of_new_disk(disk.class)).unwrap_or_default();
            self.put(Family::Registry, key, &DiskRecord { marks: self.first_marks(disk.node)?, pool, ..disk.clone() });
            self.note_disk_state(None, disk)?;
            self.bump_epoch(header);
            return Ok(Outcome::Done);
        };
        let known = row.record.clone();
        if disk.incarnation < known.incarnation {
            let text =
                format!("the disk is known as {}, {} is a copy or an old image", known.incarnation, disk.incarnation);
            return Ok(refuse(RefusalKind::AlreadyExists, text));
        }
        let returns = disk.incarnation > known.incarnation || matches!(known.state, State::Suspect | State::Down);
        let state = if returns { State::Up } else { known.state };
        let used_bytes = disk.used_bytes.or(known.used_bytes);
        let quarantined = disk.quarantined.or(known.quarantined);
        let write_stop_bytes = disk.write_stop_bytes.or(known.write_stop_bytes);
        // An operator's request outlives restarts; another disk under this id is not meant by it.
        let leaving = known.leaving && disk.incarnation == known.incarnation;
        row.record = DiskRecord { state, used_bytes, quarantined, write_stop_bytes, leaving, ..disk.clone() };
        // Marks and pools are not for the node to set.
        (row.record.pool, row.record.class) = (known.pool, disk.class.or(known.class));
        row.record.marks.clone_from(&known.marks);
        if row.record != known {
            self.rewrite(key, &row);
            self.note_disk_state(Some(&known), &row.record)?;
            self.bump_epoch_for(header, known, row.record);
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn set_node_state(&mut self, set: &SetNodeState) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let key = row_keys::node(set.node);
        let Some(mut row) = self.read_kept::<NodeRow>(Family::Registry, &key)? else {
            return Ok(refuse(RefusalKind::NoSuchNode, format!("{} is not registered", set.node)));
        };
        if row.record.node.state != set.state {
            row.record.node.state = set.state;
            // All other states come with a reason of their own (`decide_state`).
            self.note_change(
                Member::Node(set.node),
                if set.state == State::Down { "it said that it stops" } else { "" },
            )?;
            self.rewrite(key, &row);
            self.bump_epoch(header);
        }
        Ok(Outcome::Node(row.record.node))
    }

    pub(crate) fn set_disk_state(&mut self, set: &SetDiskState) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let key = row_keys::disk(set.disk);
        let Some(mut row) = self.read_kept::<DiskRecord>(Family::Registry, &key)? else {
            return Ok(refuse(RefusalKind::NoSuchDisk, format!("disk {} is not registered", set.disk)));
        };
        let disk = &mut row.record;
        let before = disk.clone();
        disk.state = set.state.unwrap_or(disk.state);
        if let Some(used) = set.used_bytes {
            let quarantined = set.quarantined.or(disk.quarantined);
            if disk.misleads(used, quarantined.unwrap_or(0)) {
                (disk.used_bytes, disk.quarantined) = (Some(used), quarantined);
            }
        }
        if row.record != before {
            self.rewrite(key, &row);
            self.note_disk_state(Some(&before), &row.record)?;
            self.bump_epoch_for(header, before, row.record);
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn change_placement(&mut self, change: &ChangePlacement) -> Result<Outcome, StateError> {
        let mut header = decided!(self.header());
        decided!(self.check_planned_on(change, header.record.epoch));
        let mut named = BTreeSet::new();
        for pg in &change.add {
            if !named.insert(pg.pg) {
                return Ok(refuse(RefusalKind::AlreadyExists, format!("{} is given twice", pg.pg)));
            }
            decided!(self.check_pg(pg));
            let is_old = header.record.removed_moves.is_some() && Some(pg.pg) < header.record.next_pg;
            if is_old && self.get(Family::Registry, &row_keys::pg(pg.pg))?.is_none() {
                return Ok(refuse(RefusalKind::StaleEpoch, format!("{} has left the map", pg.pg)));
            }
        }
        let mut closing = Vec::new();
        for id in &change.close {
            match self.read_kept::<PlacementGroup>(Family::Registry, &row_keys::pg(*id))? {
                Some(row) if !named.contains(id) => closing.push(row),
                _ => return Ok(refuse(RefusalKind::Invalid, format!("{id} can't be closed: it is new or unknown"))),
            }
        }
        for pg in &change.add {
            self.put(Family::Registry, row_keys::pg(pg.pg), pg);
        }
        for mut row in closing {
            row.record.closed = true;
            self.rewrite(row_keys::pg(row.record.pg), &row);
        }
        let MapHeader { pools, code, .. } = &mut header.record;
        let own = pools.iter_mut().flat_map(|all| &mut all.pools).find(|record| record.pool == change.pool());
        let code = own.map_or(code, |record| &mut record.striping.code);
        *code = change.code.unwrap_or(*code);
        self.bump_epoch(header);
        Ok(Outcome::Done)
    }

    /// Checks a new placement group, or a new generation of a known one.
    fn check_pg(&self, pg: &PlacementGroup) -> Decided<()> {
        let distinct: BTreeSet<_> = pg.disks.iter().collect();
        if pg.disks.len() != pg.code.width() || distinct.len() != pg.disks.len() {
            return Ok(Err(refusal(
                RefusalKind::Invalid,
                format!("{} needs {} different disks", pg.pg, pg.code.width()),
            )));
        }
        for disk in &pg.disks {
            let Some(record) = self.read::<DiskRecord>(Family::Registry, &row_keys::disk(*disk))? else {
                return Ok(Err(refusal(RefusalKind::NoSuchDisk, format!("disk {disk} is not registered"))));
            };
            if record.pool != pg.pool {
                return Ok(Err(refusal(RefusalKind::StaleEpoch, format!("{} is in another pool", record.name))));
            }
        }
        let known: Option<PlacementGroup> = self.read(Family::Registry, &row_keys::pg(pg.pg))?;
        if known
            .is_some_and(|known| known.generation >= pg.generation || (known.code, known.pool) != (pg.code, pg.pool))
        {
            return Ok(Err(refusal(RefusalKind::AlreadyExists, format!("{} exists in this generation", pg.pg))));
        }
        Ok(Ok(()))
    }

    pub(crate) fn set_voters(&mut self, set: &SetVoters) -> Result<Outcome, StateError> {
        let mut header = decided!(self.header());
        let shard = &set.shard;
        if shard.group == GROUP_SYSTEM {
            if header.record.voters != shard.voters {
                header.record.voters = shard.voters.clone();
                self.bump_epoch(header);
            }
            return Ok(Outcome::Done);
        }
        let key = row_keys::shard(shard.group);
        let known = self.read_kept::<ShardRecord>(Family::Registry, &key)?;
        let mut row = known.clone().unwrap_or_else(|| Kept::new(shard.clone()));
        // A split may have been planned or entered since the sender read the map.
        (row.record.start, row.record.voters) = (shard.start.clone(), shard.voters.clone());
        if known.as_ref() != Some(&row) {
            self.rewrite(key, &row);
            self.bump_epoch(header);
        }
        Ok(Outcome::Done)
    }

    /// Records a voter's promise. Another log id means a wiped voter; a boot that is not newer or
    /// a floor that went back means an old image. In one and the same boot only a risen floor is news.
    pub(crate) fn record_voter(&mut self, voter: &VoterRecord) -> Result<Outcome, StateError> {
        let refused = |text: String| Ok(refuse(RefusalKind::VoterRefused, text));
        let key = row_keys::voter(voter.node);
        let Some(mut row) = self.read_kept::<VoterRecord>(Family::Registry, &key)? else {
            self.put(Family::Registry, key, voter);
            return Ok(Outcome::Done);
        };
        let known = &row.record;
        if voter.log != known.log {
            return refused(format!("the log of {} is another one: wiped?", voter.node));
        }
        if voter.floor < known.floor {
            return refused(format!("{} has lost log records: {} of {}", voter.node, voter.floor, known.floor));
        }
        if voter.boot < known.boot || (voter.boot == known.boot && voter.floor == known.floor) {
            return refused(format!("boot {} of {} is not newer than {}", voter.boot, voter.node, known.boot));
        }
        row.record = voter.clone();
        self.rewrite(key, &row);
        Ok(Outcome::Done)
    }
}

/// Returns whether the rows of the system group are at a level that has a feature.
pub(crate) fn has_feature(rows: &impl Rows, feature: Feature) -> Result<bool, StateError> {
    let header: Option<MapHeader> = rows.record(Family::Registry, &row_keys::header())?;
    Ok(header.is_some_and(|header| header.feature_level >= feature.level()))
}
