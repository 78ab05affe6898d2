//! The keys that derive from the backup key: HKDF-Expand with SHA-256 (RFC 5869), whose info is a label, a zero and a salt.
//!
//! | label | salt | key |
//! | --- | --- | --- |
//! | `plinth backup signing` | none | the seed of the Ed25519 key |
//! | `plinth backup recipient` | none | the X25519 key that the source seals KEKs to |
//! | `plinth backup content` | a blob's SHA-256 | not a key: the blob's id |
//! | `plinth backup file` | the file's name, which has at least 128 random bits | AES-256-GCM for that file |
//!
//! A nonce is the number of the sealed part in its file, in 8 bytes, little-endian, and 4 zeros.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use data_encoding::HEXLOWER;
use plinth_iam::kms::SecretKey;
use plinth_iam::recipient::RecipientKey;
use std::fmt;
use zeroize::Zeroizing;

/// Bytes that sealing adds.
pub(super) const SEAL_BYTES: usize = 16;

/// What verifies a repository's signatures. It opens nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublicKey(pub [u8; 32]);

impl PublicKey {
    /// Returns the public key of a backup key.
    pub fn of(key: &SecretKey) -> Self {
        Keys::new(key).public
    }

    /// Reads 64 hexadecimal digits.
    pub fn parse(text: &str) -> Option<Self> {
        from_hex(text).map(PublicKey)
    }

    pub(super) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, &self.0).verify(message, signature).is_ok()
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&plinth_sigv4::hex(&self.0))
    }
}

/// Returns the public key that a source seals KEKs to for the holder of a backup key.
pub fn recipient_of(key: &SecretKey) -> [u8; 32] {
    Keys::new(key).recipient().public
}

/// Reads exactly so many bytes in lower-case hexadecimal.
pub fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    (text.len() == 2 * N && HEXLOWER.decode_mut(text.as_bytes(), &mut bytes).is_ok()).then_some(bytes)
}

pub(super) struct Keys {
    root: hmac::Key,
    signing: Ed25519KeyPair,
    pub public: PublicKey,
}

fn derive(root: &hmac::Key, label: &str, salt: &[u8]) -> Zeroizing<[u8; 32]> {
    let tag = hmac::sign(root, &[label.as_bytes(), &[0], salt, &[1]].concat());
    Zeroizing::new(tag.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

impl Keys {
    pub(super) fn new(key: &SecretKey) -> Self {
        let root = hmac::Key::new(hmac::HMAC_SHA256, key.expose());
        let seed = derive(&root, "plinth backup signing", &[]);
        let signing = Ed25519KeyPair::from_seed_unchecked(&*seed).expect("any 32 bytes are a seed");
        let public = PublicKey(signing.public_key().as_ref().try_into().expect("Ed25519 has keys of 32 bytes"));
        Keys { root, signing, public }
    }

    pub(super) fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.signing.sign(message).as_ref().to_vec()
    }

    pub(super) fn recipient(&self) -> RecipientKey {
        RecipientKey::new(&derive(&self.root, "plinth backup recipient", &[]))
    }

    pub(super) fn content_id(&self, hash: &[u8; 32]) -> [u8; 32] {
        *derive(&self.root, "plinth backup content", hash)
    }

    pub(super) fn of_file(&self, name: &str) -> FileKey {
        let key = derive(&self.root, "plinth backup file", name.as_bytes());
        FileKey(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &*key).expect("the length is that of AES-256")))
    }
}

/// Seals the parts of one file, each number once.
pub(super) struct FileKey(LessSafeKey);

fn nonce(number: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

impl FileKey {
    /// Seals a part in place. Its last bytes are the room for the seal.
    pub fn seal(&self, number: u64, bound: &[u8], part: &mut [u8]) {
        let (plain, room) = part.split_at_mut(part.len() - SEAL_BYTES);
        let seal = self.0.seal_in_place_separate_tag(nonce(number), Aad::from(bound), plain);
        room.copy_from_slice(seal.expect("a part is far shorter than GCM allows").as_ref());
    }

    pub(super) fn sealed(&self, number: u64, bound: &[u8], plain: &[u8]) -> Vec<u8> {
        let mut part = [plain, &[0; SEAL_BYTES]].concat();
        self.seal(number, bound, &mut part);
        part
    }

    pub(super) fn open(&self, number: u64, bound: &[u8], mut part: Vec<u8>) -> Option<Vec<u8>> {
        let bytes = self.0.open_in_place(nonce(number), Aad::from(bound), &mut part).ok()?.len();
        part.truncate(bytes);
        Some(part)
    }
}
