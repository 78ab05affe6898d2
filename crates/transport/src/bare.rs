//! Bare payloads: encrypted fragments that travel between a connection's TLS records, and are not encrypted a second time.
//!
//! This module decides which payloads may travel so, and authenticates them. Each has a GMAC (AES-256-GCM without
//! plaintext, NIST SP 800-38D), whose tag travels inside TLS. Each direction of a connection has its own random key, which
//! its sender names in the hello. The nonce counts the direction's bare payloads, so one that is repeated, left out or
//! moved fails as a changed one does. A payload that its caller authenticates itself
//! ([`Link::call_unchecked`](crate::Link::call_unchecked)) has no tag, and is not counted.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use bytes::Bytes;
use plinth_wire::Method;
use plinth_wire::frame::{BLOCK_BYTES, FRAME_BYTES, SEAL_BYTES, TRAILER_BYTES};
use plinth_wire::wire::{Wire, WireError};
use zeroize::Zeroizing;

/// Bytes of a tag.
pub const TAG_BYTES: usize = 16;
/// Smallest bare payload. Smaller ones cost less in TLS, where many share a system call.
pub const BARE_BYTES_MIN: usize = 16 << 10;
/// Largest header of a frame with a bare payload: it shares one TLS record with prefix and tag.
pub const BARE_HEADER_BYTES_MAX: usize = 8 << 10;

/// The key of one direction's bare payloads.
#[derive(Clone, PartialEq, Eq)]
pub struct BareKey(Zeroizing<[u8; 32]>);

impl BareKey {
    pub(crate) fn random() -> Self {
        let mut key = Zeroizing::new([0; 32]);
        aws_lc_rs::rand::fill(&mut key[..]).expect("TLS has drawn from the same source");
        BareKey(key)
    }
}

impl std::fmt::Debug for BareKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BareKey")
    }
}

impl Wire for BareKey {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn decode(input: &[u8]) -> Result<Self, WireError> {
        Ok(BareKey(Zeroizing::new(Wire::decode(input)?)))
    }
}

/// Makes or checks the tags of one direction's bare payloads, in their order.
pub(crate) struct Tags {
    key: LessSafeKey,
    count: u64,
}

impl Tags {
    pub(crate) fn new(key: &BareKey) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, &key.0[..]).expect("the key has 256 bits");
        Tags { key: LessSafeKey::new(key), count: 0 }
    }

    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.count.to_le_bytes());
        self.count += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    /// Returns the tag of the next payload.
    pub(crate) fn make(&mut self, payload: &[u8]) -> [u8; TAG_BYTES] {
        let nonce = self.next_nonce();
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(payload), &mut []);
        tag.expect("payloads are far below GCM's limit").as_ref().try_into().expect("GCM's tags have 16 bytes")
    }

    /// Returns whether the next payload has this tag.
    pub(crate) fn check(&mut self, payload: &[u8], mut tag: [u8; TAG_BYTES]) -> bool {
        let nonce = self.next_nonce();
        self.key.open_in_place(nonce, Aad::from(payload), &mut tag).is_ok()
    }
}

/// Returns whether the payload of a call or of its answer may be bare: frames of a fragment, every one of them sealed.
///
/// The stored bytes decide, and no caller can ask for it. A frame that is not encrypted has zeros for a seal, and so has
/// the parity of such frames. Disks verify a frame's checksum before they send it, so a damaged seal does not get here.
pub(crate) fn may_be_bare(method: Method, header: &[u8], payload: &[Bytes]) -> bool {
    let [frames] = payload else { return false };
    let is_sealed = |frame: &[u8]| frame[..frame.len() - TRAILER_BYTES].last_chunk() != Some(&[0; SEAL_BYTES]);
    matches!(method, Method::Storage | Method::Repair)
        && header.len() <= BARE_HEADER_BYTES_MAX
        && frames.len() >= BARE_BYTES_MIN
        && frames.len().is_multiple_of(BLOCK_BYTES)
        && frames.chunks(FRAME_BYTES).all(is_sealed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_fits_one_payload_at_one_place_under_one_key() {
        let key = BareKey::random();
        let mut sender = Tags::new(&key);
        let (first, again, second) = (sender.make(b"first"), sender.make(b"first"), sender.make(b"second"));
        let mut receiver = Tags::new(&key);
        assert!(
            receiver.check(b"first", first) && receiver.check(b"first", again) && receiver.check(b"second", second)
        );
        assert!(!Tags::new(&key).check(b"firsT", first));
        assert!(!Tags::new(&key).check(b"first", again));
        assert!(!Tags::new(&BareKey::random()).check(b"first", first));
    }
}
