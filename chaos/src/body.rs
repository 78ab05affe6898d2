//! Object bodies for the test load, each with a head that identifies its write. None is stored: the head is enough to
//! make all other bytes again.
//!
//! | offset | bytes | content                                           |
//! |--------|-------|---------------------------------------------------|
//! | 0      | 8     | magic `PLCHAOS1`                                  |
//! | 8      | 8     | the run                                           |
//! | 16     | 4     | the client                                        |
//! | 20     | 8     | the serial number of the client's write           |
//! | 28     | 4     | the length of the whole body                      |
//! | 32     |       | SplitMix64, seeded with the digest of these bytes |
//!
//! Numbers are little-endian.

use md5::{Digest, Md5};
use plinth_sigv4::{hex, sha256_hex};

const MAGIC: &[u8; 8] = b"PLCHAOS1";
/// The smallest body.
pub(crate) const HEAD_BYTES: u32 = 32;

/// One write of one client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Name {
    pub(crate) run: u64,
    pub(crate) client: u32,
    pub(crate) serial: u64,
    pub(crate) size: u32,
}

impl Name {
    pub(crate) fn body(&self) -> Vec<u8> {
        let size = self.size.max(HEAD_BYTES);
        let Name { run, client, serial, .. } = self;
        let mut body =
            [MAGIC, &run.to_le_bytes()[..], &client.to_le_bytes(), &serial.to_le_bytes(), &size.to_le_bytes()].concat();
        let mut state = Md5::digest(&body).iter().fold(0, |state: u64, byte| state << 8 | u64::from(*byte));
        while body.len() < size as usize {
            state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
            body.extend((mixed ^ mixed >> 31).to_le_bytes());
        }
        body.truncate(size as usize);
        body
    }

    fn of(body: &[u8]) -> Option<Name> {
        let (run, rest) = body.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (client, rest) = rest.split_first_chunk()?;
        let (serial, rest) = rest.split_first_chunk()?;
        Some(Name {
            run: u64::from_le_bytes(*run),
            client: u32::from_le_bytes(*client),
            serial: u64::from_le_bytes(*serial),
            size: u32::from_le_bytes(*rest.first_chunk()?),
        })
    }
}

/// Says what is wrong with a body that was read, if anything.
pub(crate) fn flaw(body: &[u8]) -> Option<String> {
    let Some(name) = Name::of(body) else { return Some(format!("{} bytes that name no write", body.len())) };
    let write = format!("write {} of client {}", name.serial, name.client);
    if name.size as usize != body.len() {
        return Some(format!("{} bytes of {write}, which had {}", body.len(), name.size));
    }
    let offset = name.body().iter().zip(body).position(|(written, read)| written != read)?;
    Some(format!("{write} with other bytes from offset {offset} on"))
}

/// How a history names an object.
#[derive(Debug, Clone)]
pub(crate) struct Object {
    pub(crate) etag: String,
    pub(crate) size: u64,
    pub(crate) sha: String,
}

impl Object {
    pub(crate) fn of(body: &[u8]) -> Object {
        Object { etag: hex(&Md5::digest(body)), size: body.len() as u64, sha: sha256_hex(body) }
    }

    /// The object that an upload in parts of this size makes.
    pub(crate) fn of_parts(body: &[u8], part_bytes: usize) -> Object {
        let digests: Vec<u8> = body.chunks(part_bytes).flat_map(|part| Md5::digest(part).to_vec()).collect();
        let etag = format!("{}-{}", hex(&Md5::digest(&digests)), body.len().div_ceil(part_bytes));
        Object { etag, size: body.len() as u64, sha: sha256_hex(body) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: Name = Name { run: 7, client: 3, serial: 41, size: 101 };

    #[test]
    fn a_body_names_its_write_and_any_changed_byte_is_noticed() {
        let body = NAME.body();
        assert_eq!((Name::of(&body), flaw(&body)), (Some(NAME), None));
        for offset in 0..body.len() {
            let mut changed = body.clone();
            changed[offset] ^= 1;
            assert!(flaw(&changed).is_some(), "offset {offset}");
            assert!(flaw(&body[..offset]).is_some(), "cut at {offset}");
        }
    }

    #[test]
    fn a_flaw_tells_the_write_and_the_offset() {
        let mut body = NAME.body();
        body[77] ^= 4;
        assert_eq!(flaw(&body).unwrap(), "write 41 of client 3 with other bytes from offset 77 on");
    }
}
