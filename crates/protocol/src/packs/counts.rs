//! A shard's counts of its small objects and packs, from which operators see what packing saves and what waits.

use super::{TABLE_ENTRY_BYTES, packed_bytes};
use crate::frame::{BLOCK_BYTES, fragment_bytes};
use crate::ids::HybridTime;
use crate::record;
use crate::stripe::{Code, StripeRef};

record! {
    /// A number of objects or packs, with their sizes.
    #[derive(Copy, Default)]
    pub struct Tally {
        1 => count: u64,
        /// Their stored bytes, without parity.
        2 => bytes: u64,
        /// What they take on disks as stripes of their own, with parity, padding and headers.
        3 => disk_bytes: u64,
    }
}

record! {
    /// The counts of one shard. They begin anew after a split and after a recovery.
    #[derive(Copy)]
    pub struct PackCounts {
        /// When the shard first counted, or first counted again after a recovery.
        1 => since: HybridTime,
        /// Whether all rows are counted.
        2 => is_complete: bool,
        /// The objects that can be packed and are not, and about how many bytes on disks packing them would free.
        3 => unpacked: Tally,
        4 => freeable_bytes: u64,
        /// The objects that are packed.
        5 => members: Tally,
        6 => packs: Tally,
        /// The bytes of those packs that are released, without parity.
        7 => released_bytes: u64,
        /// The packs whose entries have not all been switched yet.
        8 => unswitched: u64,
    }
}

impl PackCounts {
    /// Returns the counts before any row is counted.
    pub fn new(since: HybridTime) -> Self {
        PackCounts {
            since,
            is_complete: false,
            unpacked: Tally::default(),
            freeable_bytes: 0,
            members: Tally::default(),
            packs: Tally::default(),
            released_bytes: 0,
            unswitched: 0,
        }
    }
}

/// Returns what a fragment of so many bytes takes on its disk, where its header has a block of its own.
pub fn fragment_disk_bytes(frames_bytes: usize) -> u64 {
    (frames_bytes + BLOCK_BYTES) as u64
}

/// Returns what the fragments of a stripe take on their disks.
pub fn disk_bytes(stripe: &StripeRef) -> u64 {
    stripe.indexes().map(|index| fragment_disk_bytes(fragment_bytes(stripe.fragment_payload(index)))).sum()
}

/// Estimates what an entry of so many bytes takes on the disks as part of a full pack.
pub fn entry_disk_bytes(bytes: u64, code: Code) -> u64 {
    (bytes + TABLE_ENTRY_BYTES) * code.width() as u64 / u64::from(code.k.max(1))
}

/// Estimates the bytes on disks that packing a small object's stripe would free.
pub fn freeable_bytes(stripe: &StripeRef) -> u64 {
    disk_bytes(stripe).saturating_sub(entry_disk_bytes(packed_bytes(stripe), stripe.code))
}
