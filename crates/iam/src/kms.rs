//! The interface to a key management service (KMS). Keys that never leave the KMS wrap the keys that Plinth works with.

use crate::keys::BoxFuture;
use crate::secret::draw;
use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrapPadded};
use bytes::Bytes;
use plinth_protocol::keys::encryption::{KEY_BYTES, WRAPPED_KEY_BYTES};
use zeroize::Zeroizing;

/// A key of 256 bits. It is wiped when dropped, and has no way to be printed:
///
/// ```compile_fail
/// println!("{:?}", plinth_iam::kms::SecretKey::draw());
/// ```
#[derive(Clone)]
pub struct SecretKey(Zeroizing<[u8; KEY_BYTES]>);

/// Bytes are not a key, or a wrapped key does not open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadKey {
    /// The length is wrong.
    #[error("a key has {KEY_BYTES} bytes")]
    Length,
    /// So few different bytes are not random: zeros, or a pattern that somebody has typed.
    #[error("the key is not random")]
    NotRandom,
    /// Another key has wrapped it, or it has been changed.
    #[error("the key was not wrapped under this key")]
    Unwrap,
}

/// Fewest different bytes of a key. Fewer than one in 2^100 random keys has less.
const DIFFERENT_BYTES_MIN: u32 = 8;

impl SecretKey {
    /// Draws a key from the system's generator.
    pub fn draw() -> Self {
        SecretKey(Zeroizing::new(draw()))
    }

    /// Takes a key from outside.
    pub fn new(bytes: &[u8]) -> Result<Self, BadKey> {
        let key = Zeroizing::new(<[u8; KEY_BYTES]>::try_from(bytes).map_err(|_| BadKey::Length)?);
        let mut seen = [0u64; 4];
        key.iter().for_each(|byte| seen[usize::from(byte >> 6)] |= 1 << (byte & 63));
        let different: u32 = seen.iter().map(|bits| bits.count_ones()).sum();
        if different < DIFFERENT_BYTES_MIN { Err(BadKey::NotRandom) } else { Ok(SecretKey(key)) }
    }

    /// Returns its bytes.
    pub fn expose(&self) -> &[u8; KEY_BYTES] {
        &self.0
    }

    /// Wraps another key by AES-256-KWP (RFC 5649).
    pub fn wrap(&self, key: &SecretKey) -> [u8; WRAPPED_KEY_BYTES] {
        // The library wants room for a block of padding, which a key does not need.
        let mut out = [0; WRAPPED_KEY_BYTES + 8];
        let wrapped = self.kek().wrap_with_padding(key.expose(), &mut out).expect("the room is enough");
        (*wrapped).try_into().expect("wrapping adds eight bytes")
    }

    /// Unwraps a key.
    pub fn unwrap_key(&self, wrapped: &[u8]) -> Result<SecretKey, BadKey> {
        let mut out = Zeroizing::new([0; WRAPPED_KEY_BYTES]);
        SecretKey::new(self.kek().unwrap_with_padding(wrapped, &mut *out).map_err(|_| BadKey::Unwrap)?)
    }

    fn kek(&self) -> AesKek {
        AesKek::new(&AES_256, self.expose()).expect("the length is that of AES-256")
    }
}

/// Why a KMS has not done what it was asked for. The texts hold no secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KmsError {
    /// It does not answer, or refuses these credentials. Asking again may help.
    #[error("the KMS is not available: {0}")]
    Unavailable(String),
    /// It has no key of this name.
    #[error("the KMS has no key {0}")]
    NoSuchKey(String),
    /// What it was given or has answered is no wrapped key of that name.
    #[error(transparent)]
    BadKey(#[from] BadKey),
}

/// Keeps named AES-256 keys that can't be read. Names are letters, digits and hyphens. All metadata nodes of a cluster must
/// see the same keys.
pub trait Kms: Send + Sync + 'static {
    /// Makes a key, unless one has the name. It is durable when this returns.
    fn create<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), KmsError>>;

    /// Wraps a key under the named one.
    fn wrap<'a>(&'a self, name: &'a str, key: &'a SecretKey) -> BoxFuture<'a, Result<Bytes, KmsError>>;

    /// Unwraps what [`Kms::wrap`] has returned.
    fn unwrap_key<'a>(&'a self, name: &'a str, wrapped: &'a [u8]) -> BoxFuture<'a, Result<SecretKey, KmsError>>;

    /// Destroys a key for good. Succeeds if there is none of the name.
    fn destroy<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), KmsError>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_key_opens_only_whole_and_under_its_key() {
        let (kek, key) = (SecretKey::draw(), SecretKey::draw());
        let wrapped = kek.wrap(&key);
        assert_eq!(kek.unwrap_key(&wrapped).unwrap().expose(), key.expose());
        assert_eq!(key.unwrap_key(&wrapped).err(), Some(BadKey::Unwrap));
        for at in 0..wrapped.len() {
            let mut changed = wrapped;
            changed[at] ^= 1;
            assert!(kek.unwrap_key(&changed).is_err() && kek.unwrap_key(&wrapped[..at]).is_err());
        }
        assert!(kek.unwrap_key(&[wrapped, wrapped].concat()).is_err());
    }

    #[test]
    fn zeros_and_patterns_are_no_keys() {
        for pattern in [&[0][..], &[0xff], b"secret", b"changeme"] {
            let bytes: Vec<u8> = pattern.iter().copied().cycle().take(KEY_BYTES).collect();
            assert_eq!(SecretKey::new(&bytes).err(), Some(BadKey::NotRandom));
        }
        assert_eq!(SecretKey::new(&draw::<31>()).err(), Some(BadKey::Length));
    }
}
