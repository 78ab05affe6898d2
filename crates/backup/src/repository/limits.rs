//! The limits of a repository, and how close it is to them.
//!
//! The agent keeps a listing of all packs, the list of backups and a whole manifest in memory, so these are bounded. Only the
//! writers of backups and copies enforce the bounds. Restores, verifications and prunes ignore them: a full repository must
//! still give its data back, and must be able to shrink.

use plinth_protocol::backup::archive::REPOSITORY_WARNING_PERCENT;
use std::fmt;

/// Most packs that backups add to a repository: 67 TB at the default size.
pub const PACKS_MAX: u64 = 4_000_000;
/// Largest manifest in bytes.
pub const MANIFEST_BYTES_MAX: u64 = 64 << 20;
/// Largest list of backups in bytes. A link of the chain has at most 64 MiB, and holds the rest of the state too.
const LIST_BYTES_MAX: u64 = 63 << 20;
/// The bytes that the id of a condemned pack takes in a link.
pub(super) const CONDEMNED_ID_BYTES: u64 = 17;
/// The size at which a pack is closed by default, in bytes.
pub const PACK_BYTES_DEFAULT: usize = 16 << 20;
/// The largest size at which a pack can be closed, in bytes.
pub const PACK_BYTES_MAX: usize = 256 << 20;
/// Backups leave one part in so many of a file system free, but at most so many bytes, because a prune must write too.
const RESERVE_PARTS: u64 = 20;
const RESERVE_BYTES_MAX: u64 = 1 << 30;

/// The size of the storage that holds a target, and what is left of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// Its capacity.
    pub total_bytes: u64,
    /// What can still be written.
    pub free_bytes: u64,
}

impl Room {
    /// Returns the free bytes that backups and copies may take.
    pub(super) fn bytes_for_backups(self) -> u64 {
        self.free_bytes.saturating_sub((self.total_bytes / RESERVE_PARTS).min(RESERVE_BYTES_MAX))
    }
}

/// The limits that a repository's writers enforce. Tests lower them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Most files in the folder of packs. Every version counts, and so do unused packs that are not yet removed.
    pub packs_max: u64,
    /// Largest manifest in bytes.
    pub manifest_bytes_max: u64,
    /// Largest list of backups in bytes.
    pub list_bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { packs_max: PACKS_MAX, manifest_bytes_max: MANIFEST_BYTES_MAX, list_bytes_max: LIST_BYTES_MAX }
    }
}

/// A limit that a backup would pass, with its value. It is displayed with advice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// The number of packs.
    Packs(u64),
    /// The size of the manifest.
    ManifestBytes(u64),
    /// The size of the list of backups.
    ListBytes(u64),
    /// The space of the file system.
    Space,
}

impl Limit {
    fn advice(self) -> &'static str {
        match self {
            Limit::Packs(_) => {
                "Free space with plinth backup prune. If the backups that you keep need it all, move to a repository with larger \
                 volumes (plinth explain E2068), or divide the shards among more agents"
            }
            Limit::ManifestBytes(_) => {
                "A manifest grows with the objects, the volumes and the changes of one backup, so pruning does not help. If a \
                 full backup (plinth backup create --full) is not much smaller, divide the shards among more agents"
            }
            Limit::ListBytes(_) => "Keep fewer backups: plinth backup prune",
            Limit::Space => {
                "Free space with plinth backup prune. That frees nothing of the last full backup or of the changes since: if \
                 those fill it, enlarge the file system, or see plinth explain E2068"
            }
        }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Limit::Packs(max) => write!(f, "it has reached its limit of {max} volumes")?,
            Limit::ManifestBytes(max) => write!(f, "the manifest of this backup would have more than {max} bytes")?,
            Limit::ListBytes(max) => write!(f, "its list of backups has reached the limit of {max} bytes")?,
            Limit::Space => write!(f, "its file system has no space left for backups")?,
        }
        write!(f, ". Its backups can still be restored. {}", self.advice())
    }
}

/// What a repository has taken of its file system, and what it can still take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// The bytes of its packs.
    pub used_bytes: u64,
    /// The bytes that backups may add.
    pub left_bytes: u64,
}

/// How close a repository is to its limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fullness {
    /// The files in its folder of packs.
    pub packs: u64,
    /// The size of the newest manifest. It is the limit if a manifest was refused, and 0 if another limit was reached.
    pub manifest_bytes: u64,
    /// The size of the list of backups. It is 0 if a pack was refused.
    pub list_bytes: u64,
    /// The limits on these three.
    pub limits: Limits,
    /// Absent if the target does not tell its size.
    pub space: Option<Space>,
}

impl Fullness {
    /// The percentage of a limit from which operators are warned.
    pub const WARNING_PERCENT: u8 = REPOSITORY_WARNING_PERCENT;

    /// Returns the limit that is nearest, and the percentage of it that is used, at most 100.
    fn nearest(&self) -> (Limit, u8) {
        let percent = |used: u64, max: u64| (used.saturating_mul(100) / max.max(1)).min(100) as u8;
        let Limits { packs_max, manifest_bytes_max, list_bytes_max } = self.limits;
        let of_space = self.space.map_or(0, |it| percent(it.used_bytes, it.used_bytes + it.left_bytes));
        let shares = [
            (Limit::Space, of_space),
            (Limit::ListBytes(list_bytes_max), percent(self.list_bytes, list_bytes_max)),
            (Limit::ManifestBytes(manifest_bytes_max), percent(self.manifest_bytes, manifest_bytes_max)),
            (Limit::Packs(packs_max), percent(self.packs, packs_max)),
        ];
        shares.into_iter().max_by_key(|(_, percent)| *percent).expect("there are limits")
    }

    /// Returns the percentage of the nearest limit that is used, at most 100.
    pub fn percent(&self) -> u8 {
        self.nearest().1
    }

    /// Returns a warning with advice, from [`Fullness::WARNING_PERCENT`] on.
    pub fn warning(&self) -> Option<String> {
        let (limit, percent) = self.nearest();
        let used = match limit {
            Limit::Packs(max) => format!("it has {} of at most {max} volumes", self.packs),
            Limit::ManifestBytes(max) => {
                format!("its newest manifest has {} of at most {max} bytes", self.manifest_bytes)
            }
            Limit::ListBytes(max) => format!("its list of backups has {} of at most {max} bytes", self.list_bytes),
            Limit::Space => {
                format!("its file system has {} bytes left for backups", self.space.map_or(0, |it| it.left_bytes))
            }
        };
        let text = format!("The repository is {percent} % full: {used}. Backups stop at 100 %. {}.", limit.advice());
        (percent >= Fullness::WARNING_PERCENT).then_some(text)
    }
}
