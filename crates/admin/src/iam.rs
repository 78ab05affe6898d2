//! The operators' view of accounts and their users, groups, roles, policies and keys, and the operations on them.

pub(crate) mod accounts;
pub mod answers;
pub(crate) mod calls;
pub(crate) mod entities;
pub(crate) mod identities;
pub(crate) mod key_file;
pub(crate) mod keys;
pub(crate) mod lockouts;
pub mod requests;
pub(crate) mod session_keys;
pub(crate) mod simulation;
pub mod usage;
