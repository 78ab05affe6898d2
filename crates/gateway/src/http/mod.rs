//! HTTP below the S3 operations: connections, request heads, bodies and responses.

pub(crate) mod chunked;
pub(crate) mod conditions;
pub(crate) mod dates;
pub(crate) mod guard;
pub(crate) mod head;
pub(crate) mod pace;
pub(crate) mod payload;
pub(crate) mod pieces;
pub(crate) mod proxies;
pub(crate) mod range;
pub(crate) mod reply;
pub(crate) mod server;
mod spelling;
