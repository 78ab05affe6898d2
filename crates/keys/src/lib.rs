//! Key management on the metadata nodes: KMS providers, key leases, and the rotation and destruction of keys.
//!
//! A key in a key management service (KMS) wraps each bucket's key-encryption key (KEK), and the KEK wraps the data keys
//! of the bucket's objects. [`kms`] has the providers. The key [`service`] has the KMS unwrap KEKs, and leases them to
//! gateways. The key [`manager`] rotates and destroys KEKs, and carries out shreds. The rules that these must obey are
//! in the `keys` module of `plinth_state`.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod certificate;
pub mod erasure;
pub mod kms;
pub mod manager;
pub mod pending_leases;
pub mod queries;
pub mod requests;
pub mod secrets;
pub mod service;
