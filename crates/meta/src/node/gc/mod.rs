//! The tasks that make garbage collection safe: fencing of old writers, and the safe point.

pub(crate) mod fences;
pub(crate) mod safe_point;
