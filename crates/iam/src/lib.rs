//! Authentication and authorisation: credentials, identities and policies, without I/O.
//!
//! [`secret`] generates access keys and tokens, which their owners see once, and wraps secrets for storage in the
//! cluster. [`keys`] has the credential that a signature is checked with. A [`Directory`] holds all accounts with their
//! [`policy`] documents, and [`authorise`] uses it to decide whether a [`Principal`] gets a [`Grant`]. DESIGN.md gives
//! the reasons.

pub mod activity;
pub mod api;
pub mod arn;
pub mod authorisation;
pub mod directory;
pub mod keys;
pub mod kms;
mod managed;
pub mod oidc;
pub mod policy;
pub mod principal;
pub mod recipient;
pub mod secret;
pub mod session;
pub mod sts;

pub use authorisation::{Denial, Grant, ObjectAcl, Resource, authorise, explain};
pub use directory::Directory;
pub use keys::{Credential, KeyRing, StaticKeys};
pub use policy::Action;
pub use principal::Principal;
