//! The cluster view: the cluster map, indexed by what the data path looks up, with the health of each disk; and the
//! choice of a placement group for a new stripe.

use crate::cluster::health::DiskHealth;
use crate::rng::SharedRng;
use plinth_protocol::cluster::map::{ClusterMap, Feature, FragmentPlace, PlacementGroup, State, place_fragment};
use plinth_protocol::cluster::map_changes::MapCursor;
use plinth_protocol::cluster::pools::{PoolId, SmallObjects};
use plinth_protocol::meta::{DueDelete, LeftCopies, Query};
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{DiskId, FragmentId, GROUP_SYSTEM, GroupId, Incarnation, NodeId, PgId};
use plinth_transport::Peer;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// How many placement groups are looked at to find two without a bad disk.
const DRAWS_MAX: usize = 8;

/// Where a fragment lives: a disk, its node and its health.
pub(crate) struct Location {
    pub(crate) disk: DiskId,
    pub(crate) incarnation: Incarnation,
    pub(crate) peer: Arc<Peer>,
    pub(crate) class: DeviceClass,
    /// Whether group 0 has both disk and node as serving.
    pub(crate) up: bool,
    /// Whether reads are worth a try: group 0 has neither disk nor node as not serving.
    pub(crate) readable: bool,
    /// Whether group 0 has declared the disk lost, with all that it held.
    pub(crate) declared_lost: bool,
    /// Whether group 0 has it as slow or suspect: it is read last.
    pub(crate) ejected: bool,
    /// Whether it refuses all writes because of its damage.
    pub(crate) failing: bool,
    /// Whether it is ejected, cordoned or damaged: new stripes go elsewhere if they can.
    marked: bool,
    /// Whether the map has it below its write stop.
    has_room: bool,
    pub(crate) health: Arc<DiskHealth>,
}

impl Location {
    /// Returns whether a write to the disk would fail for another reason than its load or its free space.
    pub(crate) fn is_unreachable(&self) -> bool {
        !self.readable || self.failing || self.health.is_unreachable()
    }
}

/// The map under one epoch, indexed.
pub(crate) struct ClusterView {
    pub(crate) map: Arc<ClusterMap>,
    /// The map's revision; 0 if the cluster has told none.
    pub(crate) revision: u64,
    locations: HashMap<DiskId, Arc<Location>>,
    peers: HashMap<NodeId, Arc<Peer>>,
    /// For each pool, the positions in `map.pgs` of the groups that take new stripes, each with the sum of free bytes
    /// of the groups up to and including it.
    open: BTreeMap<PoolId, Vec<(usize, u64)>>,
    has_rotating_disks: bool,
}

impl ClusterView {
    /// Indexes a map. The health of disks that the previous view knows is kept.
    pub(crate) fn new(map: ClusterMap, before: Option<&ClusterView>) -> Self {
        let peers = map.nodes.iter().map(|node| {
            let peer = Peer { node: node.node, incarnation: Some(node.incarnation), address: node.address.clone() };
            (node.node, Arc::new(peer))
        });
        let peers: HashMap<NodeId, Arc<Peer>> = peers.collect();
        let mut locations = HashMap::with_capacity(map.disks.len());
        for disk in &map.disks {
            let Some(peer) = peers.get(&disk.node) else { continue };
            let node_state = map.node(disk.node).map_or(State::Retired, |node| node.state);
            let silent = |state| matches!(state, State::Down | State::Failed | State::Retired);
            let known = before.and_then(|view| view.locations.get(&disk.disk));
            let same = known.filter(|location| location.incarnation == disk.incarnation);
            let location = Location {
                disk: disk.disk,
                incarnation: disk.incarnation,
                peer: peer.clone(),
                class: disk.class.unwrap_or(DeviceClass::Nvme),
                has_room: disk.takes(map.striping(disk.pool).fragment_bytes_max),
                up: node_state == State::Up && disk.state == State::Up,
                readable: !silent(node_state) && !silent(disk.state),
                declared_lost: matches!(disk.state, State::Failed | State::Retired),
                ejected: disk.ejection().is_some(),
                failing: disk.is_failing(),
                marked: !disk.marks.is_empty(),
                health: same.map_or_else(Arc::default, |location| location.health.clone()),
            };
            locations.insert(disk.disk, Arc::new(location));
        }
        let (has_rotating_disks, open) = (map.has_rotating_disks(), BTreeMap::new());
        let mut view = ClusterView { map: Arc::new(map), revision: 0, locations, peers, open, has_rotating_disks };
        view.open = view.weigh();
        view
    }

    /// Lists the open groups of each pool with the running sum of their free bytes.
    fn weigh(&self) -> BTreeMap<PoolId, Vec<(usize, u64)>> {
        let free: HashMap<DiskId, u64> = self
            .map
            .disks
            .iter()
            .map(|disk| (disk.disk, disk.size_bytes.saturating_sub(disk.used_bytes.unwrap_or(0))))
            .collect();
        let mut open: BTreeMap<PoolId, Vec<(usize, u64)>> = BTreeMap::new();
        for (position, pg) in self.map.pgs.iter().enumerate() {
            let usable = self.map.is_open(pg) && pg.disks.len() == pg.code.width();
            if usable && pg.disks.iter().all(|disk| self.locations.contains_key(disk)) {
                // In whole MiB and at least one, so that full groups can still be drawn as a last resort.
                let room = pg.disks.iter().map(|disk| free[disk] >> 20).min().unwrap_or(0);
                let groups = open.entry(pg.pool).or_default();
                groups.push((position, groups.last().map_or(0, |(_, sum)| *sum).saturating_add(room.max(1))));
            }
        }
        open
    }

    /// Returns the question for what has changed since this map.
    pub(crate) fn map_query(&self) -> Query {
        match self.map.feature_level {
            level if (1..Feature::MapChanges.level()).contains(&level) => Query::Map(Some(self.map.epoch)),
            _ => Query::MapChanges(MapCursor { revision: self.revision, after: None }),
        }
    }

    /// Returns the class of the slowest disk that a stripe may lie on.
    pub(crate) fn class_of(&self, stripe: &StripeRef) -> DeviceClass {
        let pg = self.has_rotating_disks.then(|| self.map.pg(stripe.pg)).flatten();
        let classes = pg.iter().flat_map(|pg| &pg.disks).filter_map(|disk| Some(self.locations.get(disk)?.class));
        classes.max().unwrap_or(DeviceClass::Nvme)
    }

    /// Returns the pool for a new object of a class. Small ones go to their own pool while a group of it is sound and
    /// has room.
    pub(crate) fn choose_pool(&self, class: StorageClass, bytes: Option<u64>, rng: &SharedRng, now_ms: u64) -> PoolId {
        let mapping = self.map.pools().mapping_or_standard(class);
        let takes = |small: &SmallObjects| {
            bytes.is_some_and(|bytes| bytes <= small.bytes_max)
                && self
                    .draw_sound(small.pool, rng, now_ms, &[])
                    .any(|pg| pg.disks.iter().all(|it| self.locations[it].has_room))
        };
        mapping.small.filter(takes).map_or(mapping.pool, |small| small.pool)
    }

    /// Returns how often disks have failed or stalled.
    pub(crate) fn strikes(&self) -> u64 {
        self.locations.values().map(|it| u64::from(it.health.struck.load(std::sync::atomic::Ordering::Relaxed))).sum()
    }

    /// Returns a disk.
    pub(crate) fn location(&self, disk: DiskId) -> Option<&Arc<Location>> {
        self.locations.get(&disk)
    }

    /// Returns where a fragment of a stripe belongs by the current map.
    pub(crate) fn fragment_place(&self, stripe: &StripeRef, index: u8) -> Option<&Arc<Location>> {
        let disk = self.map.pg(stripe.pg)?.disks.get(stripe.slot(index))?;
        self.locations.get(disk)
    }

    /// Returns where a fragment of a stripe is by the current map: on the disk before, where its slot has moved since the
    /// stripe was written and that disk is being emptied. None where it was lost with that disk.
    pub(crate) fn fragment_location(&self, stripe: &StripeRef, index: u8) -> Option<&Arc<Location>> {
        let moved = &self.map.pg(stripe.pg)?.moved;
        if moved.is_empty() && stripe.away.is_none() {
            return self.fragment_place(stripe, index);
        }
        match place_fragment(moved, stripe, index) {
            FragmentPlace::Present => self.fragment_place(stripe, index),
            // Also where it has failed since: it may still be read when nothing else can.
            FragmentPlace::Earlier(disk) => self.locations.get(&disk),
            FragmentPlace::Lost => None,
        }
    }

    /// Returns every disk that may have a fragment of a stripe: that of its slot, and the one before while it is being
    /// emptied. None where the map does not know the disk of the slot.
    pub(crate) fn fragment_places(&self, stripe: &StripeRef, index: u8) -> Option<Vec<&Arc<Location>>> {
        let place = self.fragment_place(stripe, index)?;
        let of_slot = self.map.pg(stripe.pg)?.moved.iter().filter(|moved| moved.slot as usize == stripe.slot(index));
        let earlier = of_slot.filter_map(|moved| self.locations.get(moved.from.as_ref()?));
        Some(std::iter::once(place).chain(earlier).collect())
    }

    /// Returns every disk in service.
    pub(crate) fn all_places(&self) -> Vec<&Arc<Location>> {
        let serving = self.map.disks.iter().filter(|disk| !matches!(disk.state, State::Failed | State::Retired));
        serving.filter_map(|disk| self.locations.get(&disk.disk)).collect()
    }

    /// Returns the copies that slots have left behind on a disk. What belongs there by now is none of them: its slot
    /// has returned, and may be leaving again. None where this map is older than the copies.
    pub(crate) fn left_copies(
        &self,
        stripe: &StripeRef,
        left: &LeftCopies,
    ) -> Option<Vec<(&Arc<Location>, FragmentId)>> {
        let pg = self.map.pg(stripe.pg).filter(|pg| pg.generation >= stripe.generation)?;
        let location = self.locations.get(&left.disk)?;
        let is_left = |index: &u8| {
            let mut later = pg.moved.iter().filter(|moved| moved.since > stripe.generation);
            left.fragments & 1 << *index != 0
                && !later.any(|moved| moved.slot as usize == stripe.slot(*index) && moved.from == Some(left.disk))
                && pg.disks.get(stripe.slot(*index)).is_some_and(|disk| *disk != left.disk)
        };
        Some(stripe.indexes().filter(is_left).map(|index| (location, stripe.fragment(index))).collect())
    }

    /// Returns the placement groups of the old copies that rows name on a disk, each with its generation in this map.
    pub(crate) fn generations_of_copies(&self, rows: &[DueDelete], disk: DiskId) -> Vec<(PgId, u32)> {
        let rows = rows.iter().filter(|row| row.copies.as_ref().is_some_and(|left| left.disk == disk));
        let groups = rows.flat_map(|row| &row.stripes).filter_map(|stripe| self.map.pg(stripe.pg));
        groups.map(|pg| (pg.pg, pg.generation)).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns how to reach a node.
    pub(crate) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.get(&node).cloned()
    }

    /// Returns the nodes that may lead a group.
    pub(crate) fn voters(&self, group: GroupId) -> std::borrow::Cow<'_, [NodeId]> {
        if group == GROUP_SYSTEM {
            return (&self.map.voters).into();
        }
        match self.map.shards.iter().find(|shard| shard.group == group) {
            Some(shard) if shard.moving.is_none() => (&shard.voters).into(),
            shard => shard.into_iter().flat_map(|shard| shard.hosts()).collect(),
        }
    }

    /// Returns the object shards' groups, each once.
    pub(crate) fn shard_groups(&self) -> BTreeSet<GroupId> {
        self.map.shards.iter().map(|shard| shard.group).collect()
    }

    /// Chooses a placement group for a new stripe: two drawn by free space, then the one whose
    /// busiest disk is least loaded. Groups with disks that are down, struck, full or in `shunned`
    /// are taken only where no other exists, those with the fewest such disks first.
    pub(crate) fn choose_pg(
        &self,
        pool: PoolId,
        rng: &SharedRng,
        now_ms: u64,
        shunned: &[DiskId],
    ) -> Option<&PlacementGroup> {
        let mut sound = self.draw_sound(pool, rng, now_ms, shunned);
        match (sound.next(), sound.next()) {
            (None, _) => self.choose_among_all(self.open.get(&pool)?, rng, now_ms, shunned),
            (Some(only), None) => Some(only),
            (Some(one), Some(other)) => Some(if self.load(one) <= self.load(other) { one } else { other }),
        }
    }

    /// Draws open groups of a pool by their free space, and yields those without a bad disk.
    fn draw_sound<'a, 'b>(
        &'a self,
        pool: PoolId,
        rng: &'b SharedRng,
        now_ms: u64,
        shunned: &'b [DiskId],
    ) -> impl Iterator<Item = &'a PlacementGroup> + use<'a, 'b> {
        let open = self.open.get(&pool).map_or(&[][..], Vec::as_slice);
        let drawn = (0..DRAWS_MAX).filter_map(move |_| {
            let draw = rng.below(open.last()?.1);
            Some(&self.map.pgs[open[open.partition_point(|&(_, sum)| sum <= draw)].0])
        });
        drawn.filter(move |pg| self.bad_disks(pg, now_ms, shunned) == (0, 0, 0))
    }

    /// Looks at every open group, from a random one on, for the fewest bad disks and then the least load.
    fn choose_among_all(
        &self,
        open: &[(usize, u64)],
        rng: &SharedRng,
        now_ms: u64,
        shunned: &[DiskId],
    ) -> Option<&PlacementGroup> {
        let (before, from) = open.split_at(rng.below(open.len() as u64) as usize);
        let groups = from.iter().chain(before).map(|&(position, _)| &self.map.pgs[position]);
        groups.min_by_key(|pg| (self.bad_disks(pg, now_ms, shunned), self.load(pg)))
    }

    /// Counts the disks that may fail a write, those of them that surely would, and those that are only marked. A disk that was
    /// full may have room again, and a mark never makes a group lose to one that can't be written.
    fn bad_disks(&self, pg: &PlacementGroup, now_ms: u64, shunned: &[DiskId]) -> (usize, usize, usize) {
        pg.disks.iter().fold((0, 0, 0), |(bad, surely_bad, marked), disk| {
            let location = &self.locations[disk];
            let is_surely_bad = shunned.contains(disk) || !location.up || location.failing;
            let is_bad = is_surely_bad || !location.health.takes_stripes(now_ms);
            (bad + usize::from(is_bad), surely_bad + usize::from(is_surely_bad), marked + usize::from(location.marked))
        })
    }

    fn load(&self, pg: &PlacementGroup) -> u64 {
        pg.disks.iter().map(|disk| self.locations[disk].health.load()).max().unwrap_or(0)
    }
}
