//! The cluster map: nodes, disks, placement groups, shards, under one epoch.

use super::pools::{PoolId, Pools, SPLIT_BYTES, Striping};
use crate::access::Security;
use crate::ids::{BucketId, ClusterId, DiskId, Epoch, GroupId, Incarnation, NodeId, PgId};
use crate::rpc::Role;
use crate::storage::DeviceClass;
use crate::stripe::{Code, StripeRef, WIDTH_MAX};
use crate::{numbered, record};
use std::borrow::Cow;
use std::collections::BTreeSet;

pub use super::feature::{FEATURE_LEVEL, Feature};
pub use crate::storage::WRITE_STOP_PERCENT;

numbered! {
    /// The state of a node or a disk. Only the system group changes it.
    pub enum State {
        /// Serves.
        Up = 1,
        /// Silent for seconds, or nobody listens at its address: avoided for new stripes.
        Suspect = 2,
        /// Known not to serve.
        Down = 3,
        /// Declared lost: its contents are to be rebuilt elsewhere.
        Failed = 4,
        /// Being emptied.
        Draining = 5,
        /// Emptied and gone for good.
        Retired = 6,
    }
}

numbered! {
    /// A reason to give a disk no new stripes while any placement group can do without it. The disk's fragments still
    /// count.
    pub enum DiskMark {
        /// Requests to it stall. It is read last.
        Slow = 1,
        /// Requests to it fail, although its node answers. It is read last.
        Suspect = 2,
        /// An operator has cordoned its node.
        Cordoned = 3,
        /// The disk has found damage that the shards may not have recorded yet.
        Damaged = 4,
        /// The disk may lack fragments that only a census can identify.
        Incomplete = 5,
        /// The disk's damage exceeds the limit, or its files are gone. It takes no writes, and is drained.
        Failing = 6,
        /// The disk has left, and the key slots of its encrypted drive are erased.
        Erased = 7,
    }
}

impl DiskMark {
    /// Returns whether the mark is that of a slow or suspect disk, which ends by itself.
    pub const fn is_ejection(self) -> bool {
        matches!(self, DiskMark::Slow | DiskMark::Suspect)
    }
}

record! {
    /// A node as group 0 knows it.
    pub struct NodeRecord {
        1 => node: NodeId,
        /// A name for people: letters, digits, `-`; unique in the cluster.
        2 => name: String,
        3 => roles: Vec<Role>,
        /// Host and port of the node-to-node socket.
        4 => address: String,
        5 => incarnation: Incarnation,
        6 => state: State,
        /// The failure domain, by default the node's own name.
        7 => domain: String,
        8 -> version: Option<String>,
        /// SHA-256 of the public key in the node's certificate, once it is known: no other certificate is accepted.
        16 -> public_key: Option<[u8; 32]>,
    }
}

record! {
    /// A disk as group 0 knows it.
    pub struct DiskRecord {
        1 => disk: DiskId,
        2 => node: NodeId,
        3 => incarnation: Incarnation,
        4 => state: State,
        /// Name for people: `<node>/d<number>`.
        5 => name: String,
        6 => size_bytes: u64,
        7 -> used_bytes: Option<u64>,
        /// The count of quarantined damage on the disk, as last reported.
        8 -> quarantined: Option<u64>,
        /// The used bytes at which the disk stops taking new objects. On a disk with few segments this is below the
        /// usual share of its size, because some segments are kept free for compaction.
        9 -> write_stop_bytes: Option<u64>,
        /// The disk is being drained at an operator's request: it takes nothing new, and becomes `Retired` once none of
        /// its data is needed. This is separate from the state, since a draining disk may be silent for a while like
        /// any other.
        10 -> leaving: bool,
        /// Why it is avoided although it serves, in ascending order.
        36 -> marks: Vec<DiskMark>,
        /// Absent until its node has reported it.
        37 -> class: Option<DeviceClass>,
        /// The system group sets it, whatever a node says.
        38 => pool: PoolId,
    }
}

/// A change of a disk's used bytes is reported to the system group once it reaches the disk's size divided by this
/// number.
pub const USED_BYTES_STEPS: u64 = 100;

impl DiskRecord {
    /// Returns the mark of a disk that is slow or suspect.
    pub fn ejection(&self) -> Option<DiskMark> {
        self.marks.iter().copied().find(|mark| mark.is_ejection())
    }

    /// Returns whether the disk refuses all writes because of its damage.
    pub fn is_failing(&self) -> bool {
        self.marks.contains(&DiskMark::Failing)
    }

    /// Returns whether the disk may have damage that no shard has recorded yet.
    pub fn has_uncounted_damage(&self) -> bool {
        self.marks.iter().any(|mark| matches!(mark, DiskMark::Damaged | DiskMark::Incomplete))
    }

    /// Returns the used bytes at which the disk stops taking new objects.
    pub fn write_stop(&self) -> u64 {
        self.write_stop_bytes.unwrap_or(self.size_bytes / 100 * WRITE_STOP_PERCENT)
    }

    /// Returns whether the disk takes one more fragment of this size, by the figures here.
    pub fn takes(&self, fragment_bytes: u32) -> bool {
        self.used_bytes.unwrap_or(0).saturating_add(u64::from(fragment_bytes)) <= self.write_stop()
    }

    /// Returns whether newer figures differ enough to update the map: used bytes by a hundredth of the disk or by half
    /// of their value, or any change of damage. So the figures are never far off, and updates are few.
    pub fn misleads(&self, used_bytes: u64, quarantined: u64) -> bool {
        let is_half_off = |shown: u64, now: u64| shown != now && shown.abs_diff(now) >= shown.max(now).div_ceil(2);
        let used = self.used_bytes.is_none_or(|shown| {
            let step = (self.size_bytes / USED_BYTES_STEPS).max(1);
            shown.abs_diff(used_bytes) >= step || is_half_off(shown, used_bytes)
        });
        used || self.quarantined.unwrap_or(0) != quarantined
    }
}

record! {
    /// A slot of a placement group that has moved to another disk.
    pub struct MovedSlot {
        1 => slot: u32,
        /// The first generation of the group in which new fragments of the slot go to the new disk.
        2 => since: u32,
        /// The previous disk, if it is being drained: fragments of earlier generations stay there until they are
        /// copied. None: the disk was declared lost, and those fragments with it.
        3 -> from: Option<DiskId>,
        /// Whether all stripes have their fragment of the slot on the next disk by now.
        4 -> settled: bool,
    }
}

/// Most slot moves that a placement group records: three for each slot.
pub const GROUP_MOVES_MAX: usize = 3 * WIDTH_MAX;

/// The location of a fragment, as far as moves of its slot decide it. The stripe's reference says whether the fragment
/// is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FragmentPlace {
    /// On the present disk of its slot.
    Present,
    /// On the disk that the slot had before.
    Earlier(DiskId),
    /// Lost with the disk that the slot had before.
    Lost,
}

/// Returns where a fragment of a stripe is, given the moved slots of its placement group.
pub fn place_fragment(slots: &[MovedSlot], stripe: &StripeRef, index: u8) -> FragmentPlace {
    let slot = stripe.slot(index);
    let mut moves = slots.iter().filter(|moved| moved.slot as usize == slot);
    let moved = match stripe.is_away(index) {
        true => return moves.find_map(|moved| moved.from).map_or(FragmentPlace::Lost, FragmentPlace::Earlier),
        // Of several moves, the first one after the stripe was written took the slot from the disk that has the fragment.
        false => moves.filter(|moved| moved.since > stripe.generation).min_by_key(|moved| moved.since),
    };
    match moved {
        None => FragmentPlace::Present,
        Some(moved) => moved.from.map_or(FragmentPlace::Lost, FragmentPlace::Earlier),
    }
}

/// Returns the fragments of a stripe, as bits, whose slots have moved since a generation of its placement group.
pub fn fragments_moved(slots: &[MovedSlot], stripe: &StripeRef) -> u32 {
    let is_moved = |index: &u8| {
        let slot = stripe.slot(*index);
        slots.iter().any(|moved| moved.slot as usize == slot && moved.since > stripe.generation)
    };
    stripe.indexes().filter(is_moved).fold(0, |bits, index| bits | 1 << index)
}

record! {
    /// A placement group: an explicit list of k+m disks, in distinct failure domains where there are enough.
    pub struct PlacementGroup {
        1 => pg: PgId,
        /// Counts up whenever a slot moves, and skips ahead in a recovery from one voter.
        2 => generation: u32,
        3 => code: Code,
        /// One disk a slot, k+m of them.
        4 => disks: Vec<DiskId>,
        /// Takes no new stripes any more: replaced by newer groups.
        5 => closed: bool,
        /// Slots that have moved. Each has its last move, and also an earlier one whose disk is still being drained.
        6 -> moved: Vec<MovedSlot>,
        7 => pool: PoolId,
    }
}

impl PlacementGroup {
    /// Returns whether a slot's current disk has the slot's fragments of all stripes: no move of the slot is under way.
    pub fn is_settled(&self, slot: usize) -> bool {
        !self.moved.iter().any(|moved| moved.slot as usize == slot && !moved.settled)
    }

    /// Returns whether a slot's fragments of all stripes can be read, given the disks that serve. While the slot moves,
    /// its fragments are split between two disks, so both must serve. Fragments that are still missing after a disk was
    /// lost can't be read at all.
    pub fn is_readable(&self, slot: usize, serves: impl Fn(DiskId) -> bool) -> bool {
        let mut under_way = self.moved.iter().filter(|moved| moved.slot as usize == slot && !moved.settled);
        under_way.all(|moved| moved.from.is_some_and(&serves)) && self.disks.get(slot).copied().is_some_and(serves)
    }
}

record! {
    /// A split: the places from `at` on go to a new shard.
    pub struct Split {
        1 => parent: GroupId,
        2 => child: GroupId,
        3 => at: ShardStart,
    }
}

record! {
    /// A shard: the Raft group that owns a range of (bucket, key).
    pub struct ShardRecord {
        1 => group: GroupId,
        /// First (bucket, key) of the range; the range ends where the next shard's begins.
        2 => start: ShardStart,
        3 => voters: Vec<NodeId>,
        /// The shard that it was split from; absent in those of the founding map.
        4 -> parent: Option<GroupId>,
        /// A split of it whose new shard is not in the map yet.
        5 -> split: Option<Box<Split>>,
        /// The set of metadata nodes that it lives on; absent for the first one.
        6 -> set: Option<u32>,
        /// A move that has not ended. Until then `voters` may be out of date.
        7 -> moving: Option<Box<ShardMove>>,
    }
}

record! {
    /// Metadata nodes that hold the same shards.
    pub struct MetaSet {
        1 => number: u32,
        2 => nodes: Vec<NodeId>,
    }
}

record! {
    /// A move of a shard to another set, or to the new members of its own.
    pub struct ShardMove {
        /// The epoch at which it was planned. No other move of the shard has it.
        1 => planned: Epoch,
        2 => to: MetaSet,
    }
}

record! {
    /// The first bucket and key that a shard owns.
    pub struct ShardStart {
        1 => bucket: BucketId,
        2 => key: String,
    }
}

record! {
    /// The cluster map: all that a client needs to locate shards and fragments.
    pub struct ClusterMap {
        1 => cluster: ClusterId,
        2 => epoch: Epoch,
        3 => nodes: Vec<NodeRecord>,
        4 => disks: Vec<DiskRecord>,
        5 => pgs: Vec<PlacementGroup>,
        6 => shards: Vec<ShardRecord>,
        /// The code of new stripes in the default pool.
        7 => code: Code,
        /// Largest fragment on disk in bytes, a multiple of the frame.
        8 => fragment_bytes_max: u32,
        /// Name for people.
        9 => name: String,
        /// The voters of the system group.
        10 => voters: Vec<NodeId>,
        /// The feature level: every voter knows it ([`FEATURE_LEVEL`]).
        11 => feature_level: u32,
        /// The deny list: nodes that all other nodes refuse.
        16 -> denied_nodes: Vec<NodeId>,
        /// Serial numbers of revoked certificates.
        17 -> revoked_certificates: Vec<u128>,
        /// New placement groups are numbered from here on, or from the highest number.
        18 -> next_pg: Option<PgId>,
        /// A bucket takes replicas only once an operator has named their senders. Set in clusters founded at level 11 or later.
        25 -> guards_replicas: bool,
        /// Absent until one is made: see [`ClusterMap::security`].
        26 -> security: Option<Box<Security>>,
        /// Absent until one is made: see [`ClusterMap::pools`].
        27 => pools: Option<Box<Pools>>,
        /// The sets of metadata nodes beside the first one: see [`ClusterMap::all_sets`].
        28 -> sets: Vec<MetaSet>,
        /// The moves of slots in the placement groups that have left the map.
        29 -> removed_moves: Option<u64>,
        /// Gives the dates of the cluster's stamps.
        30 -> calendar: super::calendar::Calendar,
    }
}

impl ClusterMap {
    /// Returns a map without nodes, disks or shards, under epoch 0. A client has it until it has learned a map, and other maps
    /// are built from it with the syntax for struct updates.
    pub fn empty() -> ClusterMap {
        ClusterMap {
            cluster: ClusterId(0),
            epoch: Epoch(0),
            nodes: Vec::new(),
            disks: Vec::new(),
            pgs: Vec::new(),
            shards: Vec::new(),
            code: Code::new(1, 0),
            fragment_bytes_max: 0,
            name: String::new(),
            voters: Vec::new(),
            feature_level: 0,
            denied_nodes: Vec::new(),
            revoked_certificates: Vec::new(),
            next_pg: None,
            guards_replicas: false,
            security: None,
            pools: None,
            sets: Vec::new(),
            removed_moves: None,
            calendar: Default::default(),
        }
    }

    /// Returns the first gateway that is up.
    pub fn first_gateway(&self) -> Option<NodeId> {
        self.nodes.iter().find(|it| it.roles.contains(&Role::Gateway) && it.state == State::Up).map(|it| it.node)
    }

    /// Returns the security settings.
    pub fn security(&self) -> &Security {
        static NONE: Security = Security::NONE;
        self.security.as_deref().unwrap_or(&NONE)
    }

    /// Returns the removed nodes whose signers are still trusted. Whoever has such a node's folder can create certificates.
    pub fn removed_signers(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.iter().filter(|node| node.state == State::Retired && self.has_signer(node.node))
    }

    /// Returns whether a node has a signer that is trusted. That lasts until a replacement of it is done.
    pub fn has_signer(&self, node: NodeId) -> bool {
        let generations = self.security().authorities.iter().flat_map(|all| all.generations());
        generations.flat_map(|it| &it.signers).any(|row| row.node == node)
    }

    /// Returns the pools and storage classes.
    pub fn pools(&self) -> &Pools {
        static NONE: Pools = Pools::NONE;
        self.pools.as_deref().unwrap_or(&NONE)
    }

    /// Returns how a pool cuts new objects into fragments.
    pub fn striping(&self, pool: PoolId) -> Striping {
        let own = Striping { code: self.code, fragment_bytes_max: self.fragment_bytes_max, split_bytes: SPLIT_BYTES };
        self.pools().get(pool).map_or(own, |record| record.striping)
    }

    /// Returns the pool that holds the first of some stripes.
    pub fn pool_of(&self, stripes: &[StripeRef]) -> Option<PoolId> {
        Some(self.pg(stripes.first()?.pg)?.pool)
    }

    /// Returns whether any disk is known to rotate.
    pub fn has_rotating_disks(&self) -> bool {
        self.disks.iter().any(|disk| disk.class == Some(DeviceClass::Hdd))
    }

    /// Returns whether a placement group takes new stripes.
    pub fn is_open(&self, pg: &PlacementGroup) -> bool {
        !pg.closed && pg.code == self.striping(pg.pool).code
    }

    /// Returns one pool as if it were the whole cluster: its disks, their nodes, its placement groups and its code. Planners
    /// work on that, so they never mix pools.
    pub fn of_pool(&self, pool: PoolId) -> Cow<'_, ClusterMap> {
        if self.pools().pools.is_empty() {
            return Cow::Borrowed(self);
        }
        let (mut map, Striping { code, fragment_bytes_max, .. }) = (self.clone(), self.striping(pool));
        (map.code, map.fragment_bytes_max, map.next_pg) = (code, fragment_bytes_max, Some(self.first_free_pg()));
        map.disks.retain(|disk| disk.pool == pool);
        map.pgs.retain(|pg| pg.pool == pool);
        let holders: BTreeSet<NodeId> = map.disks.iter().map(|disk| disk.node).collect();
        map.nodes.retain(|node| holders.contains(&node.node));
        Cow::Owned(map)
    }

    /// Returns the number of the next new placement group.
    pub fn first_free_pg(&self) -> PgId {
        let known = self.pgs.iter().map(|pg| pg.pg.0.saturating_add(1)).max().unwrap_or(0);
        PgId(known.max(self.next_pg.map_or(0, |next| next.0)))
    }
}

impl ClusterMap {
    /// Returns whether the cluster's level has a feature.
    pub fn has(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }

    /// Returns the node with this id.
    pub fn node(&self, node: NodeId) -> Option<&NodeRecord> {
        self.nodes.iter().find(|record| record.node == node)
    }

    /// Returns the disk with this id.
    pub fn disk(&self, disk: DiskId) -> Option<&DiskRecord> {
        self.disks.iter().find(|record| record.disk == disk)
    }

    /// Returns the placement group with this id.
    pub fn pg(&self, pg: PgId) -> Option<&PlacementGroup> {
        match self.pgs.get(pg.0 as usize) {
            Some(record) if record.pg == pg => Some(record),
            _ => self.pgs.iter().find(|record| record.pg == pg),
        }
    }

    /// Returns the number of placement groups in which a disk has a slot, or has fragments that are still to be copied.
    pub fn groups_of(&self, disk: DiskId) -> usize {
        let has_part =
            |pg: &&PlacementGroup| pg.disks.contains(&disk) || pg.moved.iter().any(|moved| moved.from == Some(disk));
        self.pgs.iter().filter(has_part).count()
    }

    /// Whether a slot has left a disk that stays in the cluster: its old copies must be deleted before the moves end.
    pub fn has_copies_to_delete(&self) -> bool {
        let stays = |disk: &DiskRecord| !disk.leaving && !matches!(disk.state, State::Failed | State::Retired);
        let sources: BTreeSet<_> = self.pgs.iter().flat_map(|pg| &pg.moved).filter_map(|moved| moved.from).collect();
        self.disks.iter().filter(|disk| sources.contains(&disk.disk)).any(stays)
    }

    /// Returns the total number of slot moves over all placement groups. It only grows.
    pub fn slot_moves(&self) -> u64 {
        self.pgs.iter().map(|pg| u64::from(pg.generation.saturating_sub(1))).chain(self.removed_moves).sum()
    }

    /// Returns whether a placement group has left the map. One that is newer than the map has not.
    pub fn has_removed(&self, pg: PgId) -> bool {
        self.removed_moves.is_some() && Some(pg) < self.next_pg && self.pg(pg).is_none()
    }
}
