//! Pools, and the storage classes that are mapped to them.
//!
//! A pool is a set of disks with a code of its own. A placement group lies within one pool, and a slot never leaves it.
//! The pool `default` has no record: it has the map's code, and every disk and group that names no other pool.

use crate::ids::DiskId;
use crate::object::class::StorageClass;
use crate::storage::DeviceClass;
use crate::stripe::{Code, FRAGMENT_BYTES_MAX, MATRIX_VANDERMONDE, WIDTH_MAX};
use crate::wire::{Wire, WireError};
use crate::{choice, record};

/// Most pools beside the default one.
pub const POOLS_MAX: usize = 15;
/// Longest name of a pool, in bytes.
pub const POOL_NAME_BYTES_MAX: usize = 32;
/// Most disks that one command assigns.
pub const ASSIGNED_DISKS_MAX: usize = 1000;
/// The name of [`PoolId::DEFAULT`].
pub const DEFAULT_POOL: &str = "default";
/// Objects up to this size are one data fragment, unless their pool says otherwise. Larger ones are split over up to k.
pub const SPLIT_BYTES: u32 = 256 << 10;
/// Objects up to this size count as small, unless an operator names another size.
pub const SMALL_OBJECT_BYTES: u64 = 256 << 10;

/// A pool's number. That of the default pool is not written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PoolId(pub u32);

impl PoolId {
    /// The pool that every cluster has.
    pub const DEFAULT: PoolId = PoolId(0);
}

impl Wire for PoolId {
    const MAY_BE_EMPTY: bool = false;

    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }
    fn decode(input: &[u8]) -> Result<Self, WireError> {
        u32::decode(input).map(PoolId)
    }
    fn is_absent(&self) -> bool {
        *self == PoolId::DEFAULT
    }
    fn absent() -> Option<Self> {
        Some(PoolId::DEFAULT)
    }
}

record! {
    /// How a pool cuts new objects into fragments.
    #[derive(Copy)]
    pub struct Striping {
        1 => code: Code,
        /// Largest fragment on disk in bytes.
        2 => fragment_bytes_max: u32,
        /// Largest object that is one data fragment, in bytes.
        3 => split_bytes: u32,
    }
}

record! {
    /// A pool other than the default one.
    pub struct PoolRecord {
        /// The system group chooses it.
        1 => pool: PoolId,
        2 => name: String,
        /// New disks of this class join the pool.
        3 => device: Option<DeviceClass>,
        4 => striping: Striping,
    }
}

record! {
    /// The pool of a class's small objects.
    #[derive(Copy)]
    pub struct SmallObjects {
        1 => pool: PoolId,
        /// Largest such object in bytes.
        2 => bytes_max: u64,
    }
}

record! {
    /// Where new objects of a storage class go.
    #[derive(Copy)]
    pub struct ClassRecord {
        1 => class: StorageClass,
        2 => pool: PoolId,
        /// Used while that pool can take them.
        3 => small: Option<SmallObjects>,
    }
}

record! {
    /// The pools and storage classes of a cluster.
    #[derive(Default)]
    pub struct Pools {
        1 => pools: Vec<PoolRecord>,
        2 => classes: Vec<ClassRecord>,
        /// Whether the daily job packs the small objects of all pools.
        3 => packs_daily: bool,
    }
}

impl Pools {
    /// Those of a cluster that has made none.
    pub const NONE: Pools = Pools { pools: Vec::new(), classes: Vec::new(), packs_daily: false };

    /// Returns the ids of all pools, the default one first.
    pub fn ids(&self) -> impl Iterator<Item = PoolId> + '_ {
        std::iter::once(PoolId::DEFAULT).chain(self.pools.iter().map(|record| record.pool))
    }

    /// Returns a pool's record. The default pool has none.
    pub fn get(&self, pool: PoolId) -> Option<&PoolRecord> {
        self.pools.iter().find(|record| record.pool == pool)
    }

    /// Returns a pool's name.
    pub fn name(&self, pool: PoolId) -> &str {
        self.get(pool).map_or(DEFAULT_POOL, |record| &record.name)
    }

    /// Returns the pool of a name.
    pub fn named(&self, name: &str) -> Option<PoolId> {
        self.ids().find(|pool| self.name(*pool) == name)
    }

    /// Returns the option that names a pool in `plinth layout plan`, with a space before it.
    pub fn option(&self, pool: PoolId) -> String {
        self.get(pool).map(|record| format!(" --pool {}", record.name)).unwrap_or_default()
    }

    /// Returns the pool that a new disk joins.
    pub fn of_new_disk(&self, class: Option<DeviceClass>) -> PoolId {
        self.pools.iter().find(|it| class.is_some() && it.device == class).map_or(PoolId::DEFAULT, |it| it.pool)
    }

    /// Returns where a class goes; none if the cluster does not offer it. `STANDARD` is always offered.
    pub fn mapping(&self, class: StorageClass) -> Option<ClassRecord> {
        let unmapped = (class == StorageClass::Standard).then_some(STANDARD);
        self.classes.iter().find(|record| record.class == class).copied().or(unmapped)
    }

    /// As [`Pools::mapping`], for objects that have their class already: without a mapping they go where `STANDARD` does.
    pub fn mapping_or_standard(&self, class: StorageClass) -> ClassRecord {
        self.mapping(class).or(self.mapping(StorageClass::Standard)).unwrap_or(STANDARD)
    }

    /// Returns the mappings of all classes that the cluster offers.
    pub fn mappings(&self) -> impl Iterator<Item = ClassRecord> + '_ {
        StorageClass::ALL.into_iter().filter_map(|class| self.mapping(class))
    }
}

const STANDARD: ClassRecord = ClassRecord { class: StorageClass::Standard, pool: PoolId::DEFAULT, small: None };

impl ClassRecord {
    /// Returns the pools that the class uses.
    pub fn pools(&self) -> impl Iterator<Item = PoolId> + use<> {
        std::iter::once(self.pool).chain(self.small.map(|small| small.pool))
    }
}

choice! {
    /// An operator's change of the pools.
    pub enum PoolChange {
        1 => Create(PoolRecord),
        /// Refused for disks that are in a placement group.
        2 => Assign((PoolId, Vec<DiskId>)),
        /// Refused for a pool that has placement groups or a class. Its disks go to the default pool.
        3 => Remove(String),
        /// Refused while the class's main pool has no open placement group.
        4 => Map(ClassRecord),
        /// The class is no longer offered. `STANDARD` returns to the default pool.
        5 => Unmap(StorageClass),
        /// Switches the daily packing of small objects on or off.
        6 => StartDailyPacking,
        7 => StopDailyPacking,
    }
}

impl PoolChange {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        let wrong = match self {
            PoolChange::Create(PoolRecord { name, striping, .. }) => {
                let Striping { code, fragment_bytes_max, split_bytes } = *striping;
                let fragments = crate::frame::FRAME_BYTES..=FRAGMENT_BYTES_MAX;
                [
                    (!is_pool_name(name), "name"),
                    (code.k == 0 || code.width() > WIDTH_MAX || code.matrix != MATRIX_VANDERMONDE, "code"),
                    (!fragments.contains(&(fragment_bytes_max as usize)), "fragment_bytes_max"),
                    (split_bytes > fragment_bytes_max, "split_bytes"),
                ]
                .into_iter()
                .find_map(|(is_wrong, field)| is_wrong.then_some(field))
            }
            PoolChange::Assign((_, disks)) => (disks.len() > ASSIGNED_DISKS_MAX).then_some("disks"),
            PoolChange::Remove(name) => (!is_pool_name(name)).then_some("name"),
            PoolChange::Map(_) | PoolChange::Unmap(_) => None,
            PoolChange::StartDailyPacking | PoolChange::StopDailyPacking => None,
        };
        wrong.map_or(Ok(()), |field| Err(WireError::OutOfRange(field)))
    }
}

/// Returns whether a text may name a pool: a lower-case letter, then those, digits and dashes.
pub fn is_pool_name(text: &str) -> bool {
    text.len() <= POOL_NAME_BYTES_MAX
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
}
