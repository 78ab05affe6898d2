//! The records of packs. A pack holds the sealed blocks of many small objects, its *members*, in one stripe.
//!
//! docs/internals/packs.md explains the protocol. This file has the rows, `requests` the commands and queries, `table`
//! the bytes of a pack, and `counts` what operators see.

mod counts;
mod packable;
mod requests;
mod table;

pub use counts::*;
pub use requests::*;
pub use table::*;

use crate::cluster::pools::PoolId;
use crate::frame::{FRAME_PAYLOAD_BYTES, SEAL_BYTES};
use crate::ids::{BucketId, HybridTime, StripeId};
use crate::stripe::{Owner, StripeRef};
use crate::{choice, record};
use bytes::Bytes;
use std::ops::Range;

/// The bucket id under which the rows of packs are stored. No bucket has it, so no listing, quota or policy meets a pack.
pub const PACKS: BucketId = BucketId(u64::from_be_bytes(*b"_packs\0\0"));
/// The name under which operators see that id.
pub const PACKS_NAME: &str = "_packs";
/// Length of a pack's key: 12 hexadecimal digits of its time in milliseconds, and 20 random ones.
pub const PACK_KEY_BYTES: usize = 32;
/// Largest object that is packed, in stored bytes.
pub const MEMBER_BYTES_MAX: u64 = 1 << 20;
/// Most entries of one pack.
pub const PACK_ENTRIES_MAX: usize = 4096;
/// Days after its first release at which a pack is rewritten, however little of it is released.
pub const REWRITE_AFTER_DAYS: u64 = 90;

/// The first half of a SHA-256.
pub type PackDigest = [u8; 16];

record! {
    /// One entry of a pack.
    pub struct PackEntry {
        /// The pack's key.
        1 => pack: String,
        2 => entry: u16,
    }
}

choice! {
    /// Where the blocks of a small object are. No row returns to a place that it has left.
    pub enum Place {
        /// In a stripe of its own.
        1 => Stripe(StripeId),
        2 => Entry(PackEntry),
    }
}

record! {
    /// The body of an object that is stored in a pack.
    pub struct Member {
        1 => at: PackEntry,
        /// The offset of its first block in the pack.
        2 => offset: u64,
        /// The stripe that the object had before it was first packed. Its fragments are gone. It gives the size and the
        /// sealing of the blocks, and backups store them under its name.
        3 => original: StripeRef,
        /// The digest of its blocks and seals, by which readers without a key detect altered bytes.
        4 => digest: PackDigest,
        5 => pool: PoolId,
        /// Copies of the references to those of the pack's stripes that hold its blocks. Nothing updates them when the pack
        /// is repaired or moved, so a reader that fails with them asks for the pack's row.
        6 => hint: Vec<StripeRef>,
        /// The offset of the first of those stripes in the pack.
        7 => hint_offset: u64,
    }
}

impl Member {
    /// Returns the bytes of the pack that hold its blocks and their seals.
    pub fn range(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(packed_bytes(&self.original))
    }

    /// Returns the release of its entry.
    pub fn release(&self) -> Release {
        Release { at: self.at.clone(), bytes: packed_bytes(&self.original) }
    }
}

record! {
    /// States that no row names an entry of a pack any more.
    pub struct Release {
        1 => at: PackEntry,
        /// The bytes that the entry takes in the pack.
        2 => bytes: u64,
    }
}

record! {
    /// What never changes about a pack.
    pub struct PackFacts {
        /// The bucket of its members.
        1 => bucket: BucketId,
        /// The bucket by whose id their keys are placed in shards.
        2 => home: BucketId,
        /// The least and the greatest key among them. If the table is lost, a scan of this range finds the members.
        3 => first_key: String,
        4 => last_key: String,
        5 => pool: PoolId,
        6 => entries: u16,
        /// The length of its table, which is the offset of the first entry.
        7 => table_bytes: u64,
        8 => table_digest: PackDigest,
    }
}

record! {
    /// The circumstances in which all entries of a pack were last switched.
    #[derive(Copy)]
    pub struct Switched {
        /// The pack's first stripe. After a repack it has another one, and the members need new hints.
        1 => stripe: StripeId,
        /// The latest [`PackCounts::since`] of all shards before the switch. A later one means that a shard was recovered,
        /// and may have lost switches or releases.
        2 => since: HybridTime,
    }
}

record! {
    /// The row of a pack. Its stripes are in a body's row under the same key.
    pub struct PackRow {
        1 => facts: PackFacts,
        2 => created: HybridTime,
        /// Bit i, from the lowest bit of the first byte: entry i is released.
        3 => released: Bytes,
        4 => released_bytes: u64,
        5 => first_release: Option<HybridTime>,
        6 => switched: Option<Switched>,
    }
}

impl PackRow {
    /// Returns whether an entry is released.
    pub fn is_released(&self, entry: u16) -> bool {
        self.released.get(usize::from(entry / 8)).is_some_and(|byte| byte >> (entry % 8) & 1 == 1)
    }
}

record! {
    /// A pack with its present stripes.
    pub struct PackView {
        1 => key: String,
        2 => row: PackRow,
        3 => stripes: Vec<StripeRef>,
    }
}

impl PackView {
    /// Returns a key that sorts after this pack's, and before that of any later pack.
    pub fn next_key(&self) -> String {
        format!("{}+", self.key)
    }

    /// Returns the bytes of all its entries, released or not.
    pub fn entry_bytes(&self) -> u64 {
        let all = self.stripes.iter().map(|stripe| stripe.payload_bytes).fold(0, u64::saturating_add);
        all.saturating_sub(self.row.facts.table_bytes)
    }
}

/// Returns the owner that the fragments of a pack name.
pub fn pack_owner(key: &str) -> Owner {
    Owner { bucket: PACKS, key: key.into(), upload: None, part: None, ordinal: 0, offset: 0, version: None }
}

/// Returns the bytes that the blocks of a sealed stripe take in a pack, each followed by its seal.
pub fn packed_bytes(stripe: &StripeRef) -> u64 {
    let blocks = stripe.payload_bytes.div_ceil(FRAME_PAYLOAD_BYTES as u64);
    stripe.payload_bytes.saturating_add(blocks * SEAL_BYTES as u64)
}
