//! The sources of credentials for a gateway: access keys, sessions, and OpenID Connect issuers.

pub mod issuers;
pub mod keyring;
