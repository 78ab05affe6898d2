//! The client's copy of the IAM directory, and the keys that wrap its secrets.

pub(crate) mod directory;
pub(crate) mod directory_copy;
pub(crate) mod secrets;
