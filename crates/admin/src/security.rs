//! Accountability: the audit trail, operators as persons, and the evidence for an assessor.

pub mod access;
pub mod audit;
pub mod authorities;
pub mod compliance;
pub(crate) mod signed;
