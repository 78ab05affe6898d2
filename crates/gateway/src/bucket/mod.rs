//! The rules and configurations of buckets that the gateway itself applies: names, CORS, websites and access logs.

pub(crate) mod access_log;
pub(crate) mod cors;
pub(crate) mod reserved_names;
pub(crate) mod website;
