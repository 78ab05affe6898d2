//! The format of a repository's signed files: chain links, manifests and KEK files. Integers are little-endian.
//!
//! | bytes | content |
//! | --- | --- |
//! | 8 | `PLINTHBS` |
//! | 2 | the format: 1. In a link or a manifest: 2 if it has a backup of a range of shards, and 3 if one has a corrected time |
//! | 32 | the public key |
//! | 32 | SHA-256 of the file's name |
//! | 4 | length of the record |
//! | length | a record (`plinth_protocol::wire`) |
//! | 64 | Ed25519 signature of all bytes before it |

use super::error::{Damage, Result};
use super::keys::{Keys, PublicKey};
use plinth_iam::secret::sha256;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::wire::Wire;

const MAGIC: &[u8; 8] = b"PLINTHBS";
const HEAD_BYTES: usize = 78;
const SIGNATURE_BYTES: usize = 64;

/// The format of a repository's files.
pub(super) const FORMAT: u16 = 1;
/// The format of the links and manifests that have a backup of a range. The layout is the same. Release 0.4.0 can't read
/// their records, and without this number it would call them corrupt and advise the operator to skip them.
const FORMAT_WITH_RANGES: u16 = 2;
/// The same for those that have a calendar, which release 0.5.0 can't read.
const FORMAT_WITH_CALENDAR: u16 = 3;

/// Returns the format that the record of a backup needs.
pub(super) fn format_of(has_range: bool, calendar: &Calendar) -> u16 {
    match has_range {
        _ if calendar.offset_ms() > 0 => FORMAT_WITH_CALENDAR,
        true => FORMAT_WITH_RANGES,
        false => FORMAT,
    }
}

pub(super) const OTHER_KEY: Damage = Damage::Foreign("it was written with another backup key");
pub(super) const NO_RECORD: Damage = Damage::Corrupt("its record can't be read");
pub(super) const SEAL_FAILS: Damage = Damage::Corrupt("a seal does not open");

pub(super) fn check_format(bytes: [u8; 2]) -> Result<(), Damage> {
    match u16::from_le_bytes(bytes) {
        FORMAT => Ok(()),
        older @ ..FORMAT => Err(Damage::OlderFormat(older)),
        newer => Err(Damage::NewerFormat(newer)),
    }
}

pub(super) fn sign(keys: &Keys, name: &str, record: &impl Wire, format: u16) -> Vec<u8> {
    let record = record.to_wire();
    let length = (record.len() as u32).to_le_bytes();
    let mut file =
        [&MAGIC[..], &format.to_le_bytes(), &keys.public.0, &sha256(name.as_bytes()), &length, &record].concat();
    file.extend(keys.sign(&file));
    file
}

pub(super) fn open<T: Wire>(key: &PublicKey, name: &str, file: &[u8]) -> Result<T> {
    check(key, name, file).and_then(|record| T::decode(record).map_err(|_| NO_RECORD)).map_err(|damage| damage.of(name))
}

fn check<'a>(key: &PublicKey, name: &str, file: &'a [u8]) -> Result<&'a [u8], Damage> {
    if !file.starts_with(&MAGIC[..file.len().min(MAGIC.len())]) {
        return Err(Damage::Corrupt("it does not begin like a signed file"));
    }
    let head: &[u8; HEAD_BYTES] = file.first_chunk().ok_or(Damage::Truncated)?;
    let format = [head[8], head[9]];
    if ![FORMAT_WITH_RANGES, FORMAT_WITH_CALENDAR].contains(&u16::from_le_bytes(format)) {
        check_format(format)?;
    }
    let length = u32::from_le_bytes([head[74], head[75], head[76], head[77]]) as usize;
    if file.len() != HEAD_BYTES + length + SIGNATURE_BYTES {
        return Err(Damage::Truncated);
    }
    let (message, signature) = file.split_at(HEAD_BYTES + length);
    if head[10..42] != key.0 {
        return Err(OTHER_KEY);
    }
    if !key.verifies(message, signature) {
        return Err(Damage::Corrupt("its signature is wrong"));
    }
    if head[42..74] != sha256(name.as_bytes()) {
        return Err(Damage::Swapped);
    }
    Ok(&message[HEAD_BYTES..])
}
