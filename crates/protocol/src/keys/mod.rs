//! Records of key management: wrapped keys, their rotation and destruction, and re-encryption.

pub mod destruction;
pub mod encryption;
pub mod erasure;
pub mod reseal;
pub mod rotation;
pub(crate) mod selector;
