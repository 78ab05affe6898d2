//! The IAM and STS APIs, which share the S3 endpoint.

pub(crate) mod large_forms;
pub(crate) mod query_protocol;
pub(crate) mod sts;
mod usage;
