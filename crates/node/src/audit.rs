//! A node's part in the audit trail: its own stream of records, and the state of the work on it.
//!
//! The [`keeper`] signs checkpoints and removes what is safe elsewhere, the [`archiver`] of a gateway stores segments, and
//! [`syslog`] sends a copy to a SIEM.

pub mod archiver;
pub mod keeper;
pub mod settings;
pub mod syslog;
mod trail;

pub use trail::Audit;
