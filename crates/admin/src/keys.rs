//! The operators' view of the KMS, key rotation, shreds and erasures, and the operations on them.

pub mod answers;
pub(crate) mod erasures;
pub(crate) mod keks;
mod key_lists;
pub mod requests;
pub(crate) mod secrets;
pub(crate) mod shreds;
pub(crate) mod targets;
