//! The S3 operations on encryption settings, and the encryption steps of other operations.

pub(crate) mod encryption;
pub(crate) mod sealed;
pub(crate) mod sealed_parts;
