//! The usage that counts against quotas.

pub mod quota_usage;
