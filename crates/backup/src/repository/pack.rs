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
use super::target::{Stored, Target};
use crate::contents::BlobId;
use bytes::{Buf, Bytes};
use plinth_iam::secret::sha256;
use plinth_sigv4::hex;
use std::ops::Range;

pub(super) const PACKS: &str = "packs/";
/// Blobs of a pack.
pub(super) const SLOTS_MAX: usize = 1 << 16;
/// Bytes of a blob: more than the widest stripe has.
pub(super) const BLOB_BYTES_MAX: usize = 1 << 30;

const MAGIC: &[u8; 8] = b"PLINTHBP";
const FOOTER_BYTES: usize = 38;
const SLOT_BYTES: usize = 57;
const INDEX_NUMBER: u64 = u64::MAX;
/// Bytes that are read from a pack's end in the hope that they hold its index.
const TAIL_BYTES: u64 = 4 << 10;

pub(super) type PackId = [u8; 16];
/// A blob's id as the index has it.
pub(super) type BlobKey = [u8; 17];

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
    pub hash: [u8; 32],
    pub offset: u32,
    pub stored_bytes: u32,
    pub plain_bytes: u32,
}

impl Slot {
    pub(super) fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.stored_bytes)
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
        self.slots.push(Slot { key, hash, offset, stored_bytes, plain_bytes: plain_bytes as u32 });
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
    pub slots: Vec<Slot>,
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
    pub async fn load(target: &dyn Target, keys: &Keys, id: PackId, file: Stored) -> Result<Pack> {
        let damaged = |damage: Damage| damage.of(&file.name);
        if file.bytes < FOOTER_BYTES as u64 {
            return Err(damaged(Damage::Truncated));
        }
        let mut tail = target.read(&file, file.bytes.saturating_sub(TAIL_BYTES)..file.bytes).await?;
        let footer = *tail.last_chunk().ok_or_else(|| damaged(Damage::Truncated))?;
        let end_bytes = check_footer(keys, &id, &footer).map_err(damaged)? + FOOTER_BYTES;
        let blobs_bytes = file.bytes.checked_sub(end_bytes as u64).ok_or_else(|| damaged(Damage::Truncated))?;
        if tail.len() < end_bytes {
            tail = target.read(&file, blobs_bytes..file.bytes).await?;
        }
        let key = keys.of_file(&file.name);
        let index = key.open(INDEX_NUMBER, &footer, tail[tail.len() - end_bytes..tail.len() - FOOTER_BYTES].to_vec());
        let index = index.ok_or_else(|| damaged(SEAL_FAILS))?;
        let (created, rest) = index.split_first_chunk().ok_or_else(|| damaged(SEAL_FAILS))?;
        let (mut slots, mut offset) = (Vec::with_capacity(rest.len() / SLOT_BYTES), 0);
        for mut fields in rest.chunks_exact(SLOT_BYTES) {
            let (mut key, mut hash) = ([0; 17], [0; 32]);
            fields.copy_to_slice(&mut key);
            fields.copy_to_slice(&mut hash);
            let (stored_bytes, plain_bytes) = (fields.get_u32_le(), fields.get_u32_le());
            slots.push(Slot { key, hash, offset: offset as u32, stored_bytes, plain_bytes });
            offset += u64::from(stored_bytes);
        }
        if offset != blobs_bytes {
            return Err(damaged(Damage::Truncated));
        }
        Ok(Pack { id, created_ms: u64::from_le_bytes(*created), file, slots, key })
    }

    /// Opens the bytes of a slot.
    pub fn open(&self, number: usize, stored: Vec<u8>) -> Result<Bytes> {
        let opened = self.key.open(number as u64, &[], stored).ok_or_else(|| SEAL_FAILS.of(&self.file.name))?;
        let plain_bytes = self.slots[number].plain_bytes as usize;
        if opened.len() == plain_bytes {
            return Ok(opened.into());
        }
        let plain = zstd::bulk::decompress(&opened, plain_bytes).ok().filter(|plain| plain.len() == plain_bytes);
        plain.map(Into::into).ok_or_else(|| Damage::Corrupt("a blob can't be decompressed").of(&self.file.name))
    }

    /// Opens a slot of the whole file, and checks the blob's hash as well as its seal.
    pub fn open_checked(&self, number: usize, file: &[u8]) -> Result<Bytes> {
        let slot = &self.slots[number];
        let blob = self.open(number, file[slot.offset as usize..][..slot.stored_bytes as usize].to_vec())?;
        if sha256(&blob) == slot.hash {
            Ok(blob)
        } else {
            Err(Damage::Corrupt("a blob has another hash").of(&self.file.name))
        }
    }
}
