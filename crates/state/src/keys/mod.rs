//! The rules for key management: versions of key-encryption keys (KEKs), their rotation and destruction, and shreds.

pub(crate) mod destruction;
pub(crate) mod envelopes;
pub(crate) mod erasures;
pub(crate) mod keks;
pub(crate) mod reseal;
pub(crate) mod shreds;
