//! Damage records: the fragments that were found damaged or absent, and the marks of the disks that had them.
//!
//! A shard keeps one record for each such stripe, whether the stripe can be rebuilt or not. Redundancy is counted from these
//! records together with the states of disks. A disk's marks say that it may have damage which no record shows yet.

use crate::ids::{DiskId, NodeId, StripeId};
use crate::map::DiskMark;
use crate::record;
use crate::stripe::{Owner, StripeRef};

/// The reason of a census that the cluster orders because a disk is marked [`DiskMark::Incomplete`].
pub const CENSUS_REASON: &str = "a disk has lost fragments that it can't name";

record! {
    /// A fragment that a disk should have, and has damaged or not at all.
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
        /// Bit i: the disk of fragment i did not answer, so the record keeps what it says of that fragment.
        4 => unknown: u32,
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
        /// The disk's node, if that is the sender. Only it may call a disk failing.
        4 => node: Option<NodeId>,
        /// Why the disk is failing.
        5 => reason: String,
    }
}

record! {
    /// How far a disk is with a verification at full speed.
    pub struct Verification {
        1 => is_running: bool,
        /// Fragments that the disk has quarantined since its start.
        2 => found: u64,
    }
}

record! {
    /// An order to give a disk up, from an operator who has read all rows and found no stripe that needs it.
    pub struct ReplaceUnneeded {
        1 => disk: DiskId,
        /// The other disks that were not counted on. The order is refused if any further disk has stopped serving.
        2 => without: Vec<DiskId>,
    }
}
