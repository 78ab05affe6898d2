//! The stored format of the wrapped secrets of access keys and session keys in the IAM directory.
//!
//! | bytes | what |
//! | --- | --- |
//! | 4 | the version of the KEK of the secrets, big-endian. Absent for version 0, which is `security.wrapping_key` |
//! | a multiple of 8 | the secret, wrapped by AES-256-KWP |

use crate::hidden::Hidden;
use crate::iam::{Entity, EntityKey};
use crate::record;
use bytes::Bytes;

/// Most entities whose secrets one command replaces.
pub const NEW_SECRETS_MAX: usize = 200;

/// The version of a secret that an operator sends to a metadata node, which wraps it before the commit. It is wrapped
/// under a key of zeros, so only TLS protects it, and it is never stored.
pub const VERSION_IN_TRANSIT: u32 = u32::MAX;

/// Splits a wrapped secret into its KEK version and the wrapped bytes.
pub fn split_version(wrapped: &[u8]) -> (u32, &[u8]) {
    match wrapped.split_first_chunk() {
        Some((version, rest)) if rest.len().is_multiple_of(8) => (u32::from_be_bytes(*version), rest),
        _ => (0, wrapped),
    }
}

/// Prefixes wrapped bytes with their KEK version.
pub fn join_version(version: u32, wrapped: Bytes) -> Bytes {
    if version == 0 { wrapped } else { [&version.to_be_bytes(), &wrapped[..]].concat().into() }
}

impl Entity {
    /// Returns its wrapped secrets.
    pub fn secrets(&self) -> Vec<Hidden<Bytes>> {
        match self {
            Entity::Key(key) => vec![key.wrapped_secret.clone()],
            Entity::SessionKey(key) => vec![key.wrapped_private_key.clone(), key.wrapped_seed.clone()],
            Entity::Site(site) => vec![site.wrapped_secret.clone()],
            _ => Vec::new(),
        }
    }

    /// Returns the entity's wrapped secrets, to change them.
    pub fn secrets_mut(&mut self) -> Vec<&mut Hidden<Bytes>> {
        match self {
            Entity::Key(key) => vec![&mut key.wrapped_secret],
            Entity::SessionKey(key) => vec![&mut key.wrapped_private_key, &mut key.wrapped_seed],
            Entity::Site(site) => vec![&mut site.wrapped_secret],
            _ => Vec::new(),
        }
    }
}

record! {
    /// The secrets of an entity under the newest version of their KEK.
    pub struct NewSecrets {
        1 => key: EntityKey,
        /// Nothing happens unless the entity has these.
        2 => old: Vec<Hidden<Bytes>>,
        3 => new: Vec<Hidden<Bytes>>,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_without_a_version_is_of_version_0() {
        let wrapped = Bytes::from_static(&[9; 48]);
        assert_eq!(join_version(0, wrapped.clone()), wrapped);
        assert_eq!(join_version(258, wrapped.clone())[..5], [0, 0, 1, 2, 9]);
        for version in [0, 1, u32::MAX] {
            assert_eq!(split_version(&join_version(version, wrapped.clone())), (version, &wrapped[..]));
        }
    }
}
