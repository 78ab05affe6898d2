//! The rules for garbage collection: the queues of deleted stripes, and the safe point that delays their destruction.

pub(crate) mod condemned;
pub(crate) mod deletes;
pub(crate) mod queues;
pub(crate) mod safe_point;
