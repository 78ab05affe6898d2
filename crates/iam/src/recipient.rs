//! Public-key sealing of a key. Key-encryption keys (KEKs) are sent to a backup agent in this form, so that a thief of
//! the agent's grant cannot read them.
//!
//! The sender draws an X25519 key (RFC 7748). The key is wrapped by AES-256-KWP under HMAC-SHA-256, keyed with the shared
//! secret, of:
//!
//! | bytes | content |
//! | --- | --- |
//! | 16 | `plinth recipient` |
//! | 32 | the sender's public key |
//! | 32 | the recipient's public key |

use crate::kms::{BadKey, SecretKey};
use crate::secret::draw;
use aws_lc_rs::agreement::{PrivateKey, UnparsedPublicKey, X25519, agree};
use aws_lc_rs::hmac;
use plinth_protocol::backup::archive::SealedKek;
use zeroize::Zeroizing;

/// An X25519 key pair. It has no way to be printed.
pub struct RecipientKey {
    private: PrivateKey,
    /// What others seal to.
    pub public: [u8; 32],
}

impl RecipientKey {
    /// Makes the pair of 32 secret bytes.
    pub fn new(seed: &[u8; 32]) -> Self {
        let private = PrivateKey::from_private_key(&X25519, seed).expect("any 32 bytes are a key");
        let public = private.compute_public_key().expect("every private key has a public one");
        RecipientKey { public: public.as_ref().try_into().expect("X25519 has keys of 32 bytes"), private }
    }

    /// Opens what was sealed to it.
    pub fn open(&self, sealed: &SealedKek) -> Result<SecretKey, BadKey> {
        self.shared(&sealed.sender, [&sealed.sender, &self.public])?.unwrap_key(&sealed.wrapped)
    }

    fn shared(&self, other: &[u8; 32], [sender, recipient]: [&[u8; 32]; 2]) -> Result<SecretKey, BadKey> {
        let message = [&b"plinth recipient"[..], sender, recipient].concat();
        agree(&self.private, UnparsedPublicKey::new(&X25519, other), BadKey::NotRandom, |secret| {
            SecretKey::new(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), &message).as_ref())
        })
    }
}

/// Seals a key. Fails with `NotRandom` for a recipient whose shared secret everybody knows.
pub fn seal(recipient: &[u8; 32], key: &SecretKey) -> Result<SealedKek, BadKey> {
    let sender = RecipientKey::new(&Zeroizing::new(draw()));
    let wrapped = sender.shared(recipient, [&sender.public, recipient])?.wrap(key);
    Ok(SealedKek { sender: sender.public, wrapped })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_key_opens_only_for_its_recipient() {
        let (recipient, other, key) = (RecipientKey::new(&draw()), RecipientKey::new(&draw()), SecretKey::draw());
        let sealed = seal(&recipient.public, &key).unwrap();
        assert_eq!(recipient.open(&sealed).unwrap().expose(), key.expose());
        assert_eq!(other.open(&sealed).err(), Some(BadKey::Unwrap));
        assert!(recipient.open(&SealedKek { sender: other.public, ..sealed }).is_err());
        assert_eq!(seal(&[0; 32], &key).err(), Some(BadKey::NotRandom));
    }
}
