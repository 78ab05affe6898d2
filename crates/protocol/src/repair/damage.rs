//! Damage records: the fragments that were found damaged or absent, and the marks of the disks that had them.
//!
//! A shard keeps one record for each stripe with such fragments, whether the stripe can be rebuilt or not. Redundancy
//! is computed from these records and the states of disks. A disk's marks say that it may have damage which no record
//! shows yet.

use crate::cluster::map::DiskMark;
use crate::ids::{DiskId, NodeId, StripeId};
use crate::record;
use crate::stripe::{Owner, StripeRef};

pub use crate::storage::Verification;

/// The reason of a census that the cluster requests because a disk is marked [`DiskMark::Incomplete`].
pub const CENSUS_REASON: &str = "a disk has lost fragments that it can't name";

record! {
    /// A fragment that is damaged on its disk, or absent from it.
    #[derive(Copy)]
    pub struct BadFragment {
        1 => index: u8,
        2 => disk: DiskId,
    }
}

/// Returns the indexes of bad fragments as bits.
pub fn bits_of(bad: &[BadFragment]) -> u32 {
    bad.iter().fold(0, |bits, one| bits | 1u32.checked_shl(one.index.into()).unwrap_or(0))
}

record! {
    /// The result of asking a stripe's disks for their fragments. It replaces the stripe's damage record.
    pub struct RecordDamage {
        1 => owner: Owner,
        /// The stripe as its row had it before the disks were asked. Nothing is recorded if the row has changed since.
        2 => stripe: StripeRef,
        /// In ascending order of the indexes.
        3 => bad: Vec<BadFragment>,
        /// Bit i: the disk of fragment i did not answer, so the record keeps its entry for that fragment.
        4 => unknown: u32,
    }
}

record! {
    /// Gives up the repair of a lost stripe. Its damage record then lists all that it lacks, and no move of slots waits for it.
    pub struct WriteOff {
        /// Here `bad` also has the fragments that the row knows as missing.
        1 => found: RecordDamage,
        /// The generation of the placement group by which the disks were asked.
        2 => generation: u32,
    }
}

record! {
    /// The damage record of one stripe.
    pub struct StripeDamage {
        1 => stripe: StripeId,
        2 => bad: Vec<BadFragment>,
    }
}

record! {
    /// Sets or removes one of the marks that tell of a disk's damage.
    pub struct MarkDisk {
        1 => disk: DiskId,
        2 => mark: DiskMark,
        3 => is_set: bool,
        /// The disk's node, if that is the sender. Only that node may mark the disk as failing.
        4 => node: Option<NodeId>,
        /// Why the disk is failing, or which drive was erased.
        5 => reason: String,
    }
}

record! {
    /// A request to declare a disk lost, from an operator who has read all rows and found no stripe that needs the
    /// disk.
    pub struct ReplaceUnneeded {
        1 => disk: DiskId,
        /// The other disks that the check treated as unavailable. The request is refused if any further disk has
        /// stopped serving.
        2 => without: Vec<DiskId>,
    }
}
