//! Wrapped keys, as fragment headers and object rows store them: the envelope of a data key (DEK), and the version of
//! the key-encryption key (KEK) that wraps it.

use crate::ids::HybridTime;
use crate::wire::WireError;
use crate::{numbered, record};
use bytes::Bytes;

/// Bytes of a DEK or a KEK.
pub const KEY_BYTES: usize = 32;
/// Bytes of a key that is wrapped by AES-256-KWP (RFC 5649).
pub const WRAPPED_KEY_BYTES: usize = KEY_BYTES + 8;
/// Longest key id of SSE-KMS in bytes.
pub const KMS_KEY_ID_BYTES_MAX: usize = 512;
/// Longest encryption context of SSE-KMS in bytes.
pub const KMS_CONTEXT_BYTES_MAX: usize = 2048;

numbered! {
    /// The kinds of server-side encryption of S3.
    pub enum Encryption {
        /// SSE-S3: the bucket's KEK wraps the DEK.
        S3 = 1,
        /// SSE-KMS: the DEK is wrapped by a key that is derived from the bucket's KEK, a key id and a context.
        Kms = 2,
        /// SSE-C: as SSE-S3, but the blocks open only with the DEK and the customer's key together.
        Customer = 3,
    }
}

record! {
    /// A wrapped DEK.
    pub struct Envelope {
        /// The version of the bucket's KEK, from 1.
        1 => kek: u32,
        2 => wrapped: [u8; WRAPPED_KEY_BYTES],
        /// A random name of the DEK, repeated in all data that is sealed with it. It stays when the DEK is rewrapped.
        3 => key: u64,
        4 => kms: Option<Box<KmsChoice>>,
        /// Of SSE-C: 16 bytes of salt, then 16 of their MAC under the customer's key.
        5 => customer: Option<[u8; 32]>,
        /// ETags are keyed and checksums are sealed, because the digest of a short plaintext reveals the plaintext.
        6 => hides_digests: bool,
    }
}

impl Envelope {
    /// Returns its kind.
    pub fn encryption(&self) -> Encryption {
        match (&self.customer, &self.kms) {
            (Some(_), _) => Encryption::Customer,
            (None, Some(_)) => Encryption::Kms,
            (None, None) => Encryption::S3,
        }
    }

    /// Validates the fields that need no key.
    pub fn check(&self) -> Result<(), WireError> {
        let fits =
            |kms: &KmsChoice| kms.key_id.len() <= KMS_KEY_ID_BYTES_MAX && kms.context.len() <= KMS_CONTEXT_BYTES_MAX;
        let is_sound = self.kek > 0 && self.kms.as_deref().is_none_or(|kms| fits(kms) && self.customer.is_none());
        is_sound.then_some(()).ok_or(WireError::OutOfRange("envelope"))
    }
}

record! {
    /// The SSE-KMS parameters of a request.
    pub struct KmsChoice {
        1 => key_id: String,
        /// JSON, as it came; empty if there is none.
        2 => context: String,
        /// Only stored and returned: every object is under a key of its bucket anyway.
        3 => bucket_key: bool,
    }
}

record! {
    /// A key in a KMS.
    pub struct KmsKey {
        /// The name of the provider in the configuration of metadata nodes.
        1 => provider: String,
        2 => name: String,
        /// The key wraps only one KEK version, so destroying the key destroys that version in every snapshot.
        3 => is_own: bool,
    }
}

record! {
    /// One version of a KEK.
    pub struct KekVersion {
        /// Counts from 1.
        1 => number: u32,
        2 => kms_key: KmsKey,
        3 => wrapped: Bytes,
        /// Stamped by the system group.
        4 => created: HybridTime,
    }
}
