//! The bytes of a pack. They are not encrypted a second time: the pack has no key.
//!
//! | offset   | bytes    | content                                                                       |
//! |----------|----------|-------------------------------------------------------------------------------|
//! | 0        | 8        | `PLNTPACK`                                                                    |
//! | 8        | 4        | n: the length of the table's record, little-endian                            |
//! | 12       | n        | [`PackTable`]                                                                 |
//! | 12 + n   | the rest | the entries in their order: each block of the object, followed by its seal    |

use super::{PackDigest, Place, packed_bytes};
use crate::ids::{BucketId, VersionId};
use crate::keys::encryption::{Envelope, KekVersion};
use crate::record;
use crate::stripe::StripeRef;
use crate::wire::{Wire, WireError};
use std::ops::Range;

const MAGIC: [u8; 8] = *b"PLNTPACK";

/// About how many bytes an entry takes in a table, beside its key.
pub const TABLE_ENTRY_BYTES: u64 = 360;

record! {
    /// A pack's table of contents.
    pub struct PackTable {
        /// As in [`PackFacts`](super::PackFacts).
        1 => bucket: BucketId,
        2 => home: BucketId,
        /// The KEK versions of the entries' envelopes, as the KMS has wrapped them.
        3 => keks: Vec<KekVersion>,
        /// In the order of their keys.
        4 => entries: Vec<TableEntry>,
    }
}

record! {
    /// One object in a table. The last four fields repeat the headers of its original fragments, for a scan of the disks.
    pub struct TableEntry {
        /// The key and the id under which its body's row is stored.
        1 => key: String,
        2 => id: Option<VersionId>,
        /// The place that this row named when the blocks were read.
        3 => place: Place,
        /// As in [`Member`](super::Member).
        4 => original: StripeRef,
        5 => digest: PackDigest,
        6 => envelope: Option<Box<Envelope>>,
        /// The position of the envelope's KEK in the table.
        7 => kek: Option<u16>,
        8 => is_compressed: bool,
        9 => made: Option<u64>,
    }
}

impl PackTable {
    /// Returns the bytes with which its pack begins.
    pub fn to_head(&self) -> Vec<u8> {
        let record = self.to_wire();
        [&MAGIC[..], &(record.len() as u32).to_le_bytes(), &record].concat()
    }

    /// Reads the table at the beginning of a pack. Returns it with its length in bytes.
    pub fn from_head(pack: &[u8]) -> Result<(PackTable, u64), WireError> {
        let rest = pack.strip_prefix(&MAGIC).ok_or(WireError::Malformed("the beginning of a pack"))?;
        let (length, rest) = rest.split_first_chunk().ok_or(WireError::Truncated)?;
        let record = rest.get(..u32::from_le_bytes(*length) as usize).ok_or(WireError::Truncated)?;
        let table = PackTable::decode(record)?;
        if table.entries.len() > super::PACK_ENTRIES_MAX {
            return Err(WireError::OutOfRange("entries"));
        }
        table.entries.iter().try_for_each(|entry| entry.original.check())?;
        Ok((table, (MAGIC.len() + length.len() + record.len()) as u64))
    }

    /// Returns each entry with its number and its bytes in the pack, given the length of the table.
    pub fn located(&self, table_bytes: u64) -> impl Iterator<Item = (u16, &TableEntry, Range<u64>)> {
        let mut end = table_bytes;
        (0..).zip(&self.entries).map(move |(number, entry)| {
            let start = end;
            end += packed_bytes(&entry.original);
            (number, entry, start..end)
        })
    }

    /// Returns the KEK version of an entry's envelope.
    pub fn kek_of(&self, entry: &TableEntry) -> Option<&KekVersion> {
        self.keks.get(usize::from(entry.kek?))
    }
}
