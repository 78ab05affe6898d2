//! The headers and documents that describe an object, which several operations read and write.

pub(crate) mod checksum;
pub(crate) mod class;
pub(crate) mod copy_source;
pub(crate) mod encryption;
pub(crate) mod lock;
pub(crate) mod stored;
pub(crate) mod tags;
pub(crate) mod token;
pub(crate) mod version_id;
