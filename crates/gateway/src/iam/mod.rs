//! The IAM and STS APIs, which share the S3 endpoint.

mod audit;
pub(crate) mod large_forms;
pub(crate) mod query_protocol;
pub(crate) mod sts;
mod usage;
