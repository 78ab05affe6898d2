//! A keyed digest that takes the place of the MD5 where nobody would see that, at a fraction of its cost.
//!
//! A part's ETag must be the same when its upload is repeated, and must differ for other bytes, also if another writer chooses them.
//! A CRC would not do, since anybody can match a given one. So each block of the body gets a GMAC under a key of the object's, with
//! the block's number as its nonce, and the digest is a SHA-256 of these tags. Parts of one upload repeat the nonces. That is safe
//! because no tag ever leaves this module, and the digest is keyed once more before anybody sees it.

use super::Digest;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{Context, SHA256};
use plinth_iam::kms::SecretKey;

/// Bytes for each tag. Only a block that spans two pieces of the body is copied.
const BLOCK_BYTES: usize = 16 << 10;

/// The digest of a body that is still coming.
pub struct Keyed {
    tags: Tags,
    /// The beginning of a block whose rest has not come.
    tail: Vec<u8>,
}

struct Tags {
    key: LessSafeKey,
    count: u64,
    hash: Context,
}

impl Tags {
    fn add(&mut self, block: &[u8]) {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.count.to_le_bytes());
        self.count += 1;
        let tag = self.key.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::from(block), &mut []);
        self.hash.update(tag.expect("a block is far below GCM's limit").as_ref());
    }
}

impl Keyed {
    /// Begins a body.
    pub fn new(key: &SecretKey) -> Self {
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key.expose()).expect("the key has 256 bits"));
        Keyed { tags: Tags { key, count: 0, hash: Context::new(&SHA256) }, tail: Vec::new() }
    }

    /// Takes the next bytes.
    pub fn update(&mut self, mut bytes: &[u8]) {
        if !self.tail.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(BLOCK_BYTES - self.tail.len()));
            self.tail.extend_from_slice(now);
            if self.tail.len() < BLOCK_BYTES {
                return;
            }
            self.tags.add(&self.tail);
            self.tail.clear();
            bytes = later;
        }
        let (blocks, rest) = bytes.as_chunks::<BLOCK_BYTES>();
        blocks.iter().for_each(|block| self.tags.add(block));
        self.tail.extend_from_slice(rest);
    }

    /// Returns the digest of everything taken. A tag covers the length of its block, so the digest covers that of the body.
    pub fn finish(mut self) -> Digest {
        self.tags.add(&self.tail);
        *self.tags.hash.finish().as_ref().first_chunk().expect("SHA-256 is longer")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn digest(key: u8, bytes: &[u8], step: usize) -> Digest {
        let mut keyed = Keyed::new(&SecretKey::new(&Vec::from_iter(key..key + 32)).unwrap());
        bytes.chunks(step).for_each(|piece| keyed.update(piece));
        keyed.finish()
    }

    #[test]
    fn it_depends_on_the_key_and_the_bytes_but_not_on_their_pieces() {
        let body = Vec::from_iter((0..3 * BLOCK_BYTES + 5).map(|at| (at % 251) as u8));
        let whole = digest(1, &body, usize::MAX);
        for step in [1, 1000, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 2 * BLOCK_BYTES + 7] {
            assert_eq!(digest(1, &body, step), whole, "pieces of {step}");
        }
        let swapped = [&body[BLOCK_BYTES..2 * BLOCK_BYTES], &body[..BLOCK_BYTES], &body[2 * BLOCK_BYTES..]].concat();
        let mut all = vec![whole, digest(2, &body, 999), digest(1, &swapped, 999)];
        all.extend([0, 1, 2, BLOCK_BYTES, BLOCK_BYTES + 1].map(|length| digest(1, &vec![0; length], 999)));
        for at in [0, BLOCK_BYTES - 1, BLOCK_BYTES, body.len() - 1] {
            let mut changed = body.clone();
            changed[at] ^= 1;
            all.push(digest(1, &changed, 999));
        }
        assert_eq!(BTreeSet::from_iter(&all).len(), all.len());
    }
}
