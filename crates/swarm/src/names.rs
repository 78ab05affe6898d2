//! The names of the buckets and keys that have a part of their own in a run.

/// The bucket that every run has. It holds the ballast.
pub(crate) const PLAIN: &str = "plain";
/// The bucket with versions and locks.
pub(crate) const KEPT: &str = "kept";
/// The bucket whose versioning is switched on for each snapshot, and suspended again. Only its current objects are followed.
pub(crate) const MIXED: &str = "mixed";
/// The bucket for appends and renames.
pub(crate) const LAKE: &str = "lake";
/// The key whose objects are encrypted with the client's own key (SSE-C).
pub(crate) const CUSTOMER_KEY: &str = "own";
/// What the keys of the ballast begin with. Only bulk loads change them.
pub(crate) const BALLAST: &str = "ballast/";

pub(crate) fn is_ballast(key: &str) -> bool {
    key.starts_with(BALLAST)
}
