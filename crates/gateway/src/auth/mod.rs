//! Authentication and authorisation of requests: signatures, policies and access control lists.

pub(crate) mod access;
pub(crate) mod acl;
pub(crate) mod behalf;
pub(crate) mod condition_keys;
pub(crate) mod s3_condition_keys;
pub(crate) mod signature;
pub(crate) mod throttle;
