//! The format of a pack, the repository file that holds data: sealed blobs, their index and a footer. Integers are
//! little-endian.
//!
//! | bytes | content |
//! | --- | --- |
//! | any | each blob, sealed with its number from 0 |
//! | 8 + 57 n + 16 | the index, sealed with the number 2^64 - 1 and bound to the footer: when it was written, and n slots |
//! | 4 | length of the sealed index |
//! | 16 | the pack's id |
//! | 8 | the start of the public key |
//! | 2 | the format, 1 |
//! | 8 | `PLINTHBP` |
//!
//! | bytes | a slot |
//! | --- | --- |
//! | 17 | the blob's key: 1 and the first half of a content's id, or 2 and a stripe's name, big-endian |
//! | 32 | SHA-256 of the blob |
//! | 4 | length in the pack, with the seal |
//! | 4 | length of the blob. If it is more than what is sealed, that is a zstd frame |

use super::error::{Damage, Result};
use super::keys::{FileKey, Keys, SEAL_BYTES, from_hex};
use super::signed::{FORMAT, OTHER_KEY, SEAL_FAILS, check_format};
use super::spill::Spill;
use super::target::{Stored, Target};
use crate::contents::BlobId;
use bytes::{Buf, BufMut, Bytes};
use plinth_iam::secret::sha256;
use plinth_sigv4::hex;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Semaphore;

pub(super) const PACKS: &str = "packs/";
/// Blobs of a pack.
pub(super) const SLOTS_MAX: usize = 1 << 16;
/// Bytes of a blob: more than the widest stripe has.
pub(super) const BLOB_BYTES_MAX: usize = 1 << 30;

const MAGIC: &[u8; 8] = b"PLINTHBP";
const FOOTER_BYTES: usize = 38;
pub(super) const SLOT_BYTES: usize = 57;
const INDEX_NUMBER: u64 = u64::MAX;
/// Bytes that are read from a pack's end in the hope that they hold its index.
const TAIL_BYTES: u64 = 4 << 10;
/// Bytes of indexes that are read at a time: four of the largest.
const READ_INDEX_BYTES_MAX: usize = 16 << 20;

pub(super) type PackId = [u8; 16];
/// A blob's id as the index has it.
pub(super) type BlobKey = [u8; KEY_BYTES];
pub(super) const KEY_BYTES: usize = 17;
/// A slot as this machine keeps it, with a checksum. Records sort by key, then by pack.
pub(super) type Record = [u8; RECORD_BYTES];
pub(super) const RECORD_BYTES: usize = 73;

/// The records of all packs whose indexes have been read.
pub(super) struct Indexes {
    records: Mutex<Spill>,
    /// Bytes of the indexes that are being read.
    room: Semaphore,
}

impl Indexes {
    /// Makes an empty one, which uses a folder once it is large.
    pub fn new(folder: &Path) -> Arc<Indexes> {
        Arc::new(Indexes { records: Mutex::new(Spill::new(folder)), room: Semaphore::new(READ_INDEX_BYTES_MAX) })
    }

    pub(super) fn records(&self) -> MutexGuard<'_, Spill> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn key_of(id: BlobId) -> BlobKey {
    let mut key = [1; 17];
    match id {
        BlobId::Content(id) => key[1..].copy_from_slice(&id[..16]),
        BlobId::Stripe(id) => {
            key[0] = 2;
            key[1..].copy_from_slice(&id.0.to_be_bytes());
        }
    }
    key
}

pub(super) fn is_content(key: &BlobKey) -> bool {
    key[0] == 1
}

/// Returns how messages name a blob.
pub(super) fn blob_text(key: &BlobKey) -> String {
    format!("{} {}", if is_content(key) { "blob" } else { "stripe" }, hex(&key[1..]))
}

pub(super) fn name_of(id: &PackId) -> String {
    format!("{PACKS}{}", hex(id))
}

pub(super) fn id_of(name: &str) -> Option<PackId> {
    from_hex(name.strip_prefix(PACKS)?)
}

/// Where a blob lies in its pack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Slot {
    pub key: BlobKey,
    pub number: u32,
    pub hash: [u8; 32],
    pub offset: u32,
    pub stored_bytes: u32,
    pub plain_bytes: u32,
}

impl Slot {
    pub(super) fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.stored_bytes)
    }

    /// Returns its record, with the position of its pack in a table.
    pub(super) fn record(&self, pack: u32) -> Record {
        let mut record = [0; RECORD_BYTES];
        let (fields, sum) = record.split_at_mut(RECORD_BYTES - 4);
        let mut out = &mut *fields;
        out.put_slice(&self.key);
        [pack, self.number, self.offset, self.stored_bytes, self.plain_bytes].iter().for_each(|it| out.put_u32(*it));
        out.put_slice(&self.hash);
        sum.copy_from_slice(&crc32fast::hash(fields).to_be_bytes());
        record
    }

    /// Reads a record that a spill has returned: the position of its pack, and the slot.
    pub(super) fn of_record(record: &Record, spill: &Spill) -> Result<(u32, Slot)> {
        let (mut fields, sum) = record.split_at(RECORD_BYTES - 4);
        if crc32fast::hash(fields).to_be_bytes() != sum {
            return Err(spill.failed("it is damaged; check that disk, and start the backup agent again"));
        }
        let (mut key, mut hash) = ([0; KEY_BYTES], [0; 32]);
        fields.copy_to_slice(&mut key);
        let [pack, number, offset, stored_bytes, plain_bytes] = std::array::from_fn(|_| fields.get_u32());
        fields.copy_to_slice(&mut hash);
        Ok((pack, Slot { key, number, hash, offset, stored_bytes, plain_bytes }))
    }
}

/// A pack that is being filled.
#[derive(Default)]
pub(super) struct OpenPack {
    pub bytes: Vec<u8>,
    pub slots: Vec<Slot>,
}

impl OpenPack {
    /// Adds a blob, or its zstd frame if that is shorter.
    pub fn add(&mut self, key: BlobKey, hash: [u8; 32], stored: &[u8], plain_bytes: usize) {
        let (offset, stored_bytes) = (self.bytes.len() as u32, (stored.len() + SEAL_BYTES) as u32);
        self.slots.push(Slot {
            key,
            number: self.slots.len() as u32,
            hash,
            offset,
            stored_bytes,
            plain_bytes: plain_bytes as u32,
        });
        self.bytes.extend_from_slice(stored);
        self.bytes.extend_from_slice(&[0; SEAL_BYTES]);
    }

    /// Seals the blobs and returns the file.
    pub fn close(mut self, keys: &Keys, id: &PackId, now_ms: u64) -> Vec<u8> {
        let key = keys.of_file(&name_of(id));
        let mut index = now_ms.to_le_bytes().to_vec();
        for (number, slot) in self.slots.iter().enumerate() {
            key.seal(number as u64, &[], &mut self.bytes[slot.offset as usize..][..slot.stored_bytes as usize]);
            for field in [&slot.key[..], &slot.hash, &slot.stored_bytes.to_le_bytes(), &slot.plain_bytes.to_le_bytes()]
            {
                index.extend_from_slice(field);
            }
        }
        let length = ((index.len() + SEAL_BYTES) as u32).to_le_bytes();
        let footer = [&length[..], id, &keys.public.0[..8], &FORMAT.to_le_bytes(), MAGIC].concat();
        self.bytes.extend(key.sealed(INDEX_NUMBER, &footer, &index));
        self.bytes.extend(footer);
        self.bytes
    }
}

/// A pack whose index has been read.
pub(super) struct Pack {
    pub id: PackId,
    pub file: Stored,
    pub created_ms: u64,
    /// How many blobs it has, and their bytes in it.
    pub count: usize,
    pub blobs_bytes: u64,
    /// Where the last one begins.
    pub last_offset: u32,
    /// Where its records are.
    index: (Arc<Indexes>, u64),
    key: FileKey,
}

/// Returns the length of the sealed index.
fn check_footer(keys: &Keys, id: &PackId, footer: &[u8; FOOTER_BYTES]) -> Result<usize, Damage> {
    if !footer.ends_with(MAGIC) {
        return Err(Damage::Truncated);
    }
    check_format([footer[28], footer[29]])?;
    if footer[20..28] != keys.public.0[..8] {
        return Err(OTHER_KEY);
    }
    if footer[4..20] != *id {
        return Err(Damage::Swapped);
    }
    let length = (&footer[..4]).get_u32_le() as usize;
    if length > 8 + SLOTS_MAX * SLOT_BYTES + SEAL_BYTES { Err(SEAL_FAILS) } else { Ok(length) }
}

impl Pack {
    /// Reads the index of one version of a pack.
    pub async fn load(
        target: &dyn Target,
        keys: &Keys,
        id: PackId,
        file: Stored,
        indexes: &Arc<Indexes>,
    ) -> Result<Pack> {
        let damaged = |damage: Damage| damage.of(&file.name);
        if file.bytes < FOOTER_BYTES as u64 {
            return Err(damaged(Damage::Truncated));
        }
        let mut tail = target.read(&file, file.bytes.saturating_sub(TAIL_BYTES)..file.bytes).await?;
        let footer = *tail.last_chunk().ok_or_else(|| damaged(Damage::Truncated))?;
        let end_bytes = check_footer(keys, &id, &footer).map_err(damaged)? + FOOTER_BYTES;
        let blobs_bytes = file.bytes.checked_sub(end_bytes as u64).ok_or_else(|| damaged(Damage::Truncated))?;
        let _room = indexes.room.acquire_many(end_bytes as u32).await.expect("the semaphore is never closed");
        if tail.len() < end_bytes {
            tail = target.read(&file, blobs_bytes..file.bytes).await?;
        }
        let key = keys.of_file(&file.name);
        let index = key.open(INDEX_NUMBER, &footer, tail[tail.len() - end_bytes..tail.len() - FOOTER_BYTES].to_vec());
        let index = index.ok_or_else(|| damaged(SEAL_FAILS))?;
        let (created, rest) = index.split_first_chunk().ok_or_else(|| damaged(SEAL_FAILS))?;
        let (mut records, mut offset, mut last_offset) = (Vec::with_capacity(rest.len() / SLOT_BYTES), 0, 0);
        for (number, slot) in (0..).zip(rest.as_chunks::<SLOT_BYTES>().0) {
            let mut fields = &slot[..];
            let (mut key, mut hash) = ([0; 17], [0; 32]);
            fields.copy_to_slice(&mut key);
            fields.copy_to_slice(&mut hash);
            let (stored_bytes, plain_bytes) = (fields.get_u32_le(), fields.get_u32_le());
            last_offset = offset as u32;
            records.push(Slot { key, number, hash, offset: last_offset, stored_bytes, plain_bytes }.record(0));
            offset += u64::from(stored_bytes);
        }
        if offset != blobs_bytes {
            return Err(damaged(Damage::Truncated));
        }
        let start = indexes.records().append(records.as_flattened())?;
        let (created_ms, count) = (u64::from_le_bytes(*created), records.len());
        Ok(Pack { id, created_ms, file, count, blobs_bytes, last_offset, index: (indexes.clone(), start), key })
    }

    /// Returns its slots, in the order of their numbers.
    pub fn slots(&self) -> Result<Vec<Slot>> {
        let spill = self.index.0.records();
        let records = spill.read(self.index.1, self.count * RECORD_BYTES)?;
        records.as_chunks().0.iter().map(|record| Ok(Slot::of_record(record, &spill)?.1)).collect()
    }

    /// Opens the bytes of a slot.
    pub fn open(&self, slot: &Slot, stored: Vec<u8>) -> Result<Bytes> {
        let opened = self.key.open(slot.number.into(), &[], stored).ok_or_else(|| SEAL_FAILS.of(&self.file.name))?;
        let plain_bytes = slot.plain_bytes as usize;
        if opened.len() == plain_bytes {
            return Ok(opened.into());
        }
        let plain = zstd::bulk::decompress(&opened, plain_bytes).ok().filter(|plain| plain.len() == plain_bytes);
        plain.map(Into::into).ok_or_else(|| Damage::Corrupt("a blob can't be decompressed").of(&self.file.name))
    }

    /// Opens a slot of the whole file, and checks the blob's hash as well as its seal.
    pub fn open_checked(&self, slot: &Slot, file: &[u8]) -> Result<Bytes> {
        let blob = self.open(slot, file[slot.offset as usize..][..slot.stored_bytes as usize].to_vec())?;
        if sha256(&blob) == slot.hash {
            Ok(blob)
        } else {
            Err(Damage::Corrupt("a blob has another hash").of(&self.file.name))
        }
    }
}
