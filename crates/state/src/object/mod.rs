//! The rules for objects, their versions and multipart uploads, and the listings of them.

pub(crate) mod append;
pub(crate) mod discards;
pub(crate) mod expiry;
pub(crate) mod listing;
pub(crate) mod lock;
pub(crate) mod multipart_hashes;
pub(crate) mod objects;
pub(crate) mod stripe_holder;
pub(crate) mod transaction;
pub(crate) mod uploads;
pub(crate) mod version_listing;
pub(crate) mod version_lookup;
pub(crate) mod versions;
