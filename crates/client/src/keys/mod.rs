//! Encryption in the client: leases of key-encryption keys (KEKs), data keys, and re-encryption.

pub(crate) mod bucket_encryption;
mod cipher;
mod erasures;
pub(crate) mod kek_cache;
pub(crate) mod keks;
pub(crate) mod reseal;
pub(crate) mod sealing;
