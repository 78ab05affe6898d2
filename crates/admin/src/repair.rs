//! The operators' view of the repair queue and the census, and the operations on them.

pub mod answers;
pub(crate) mod census;
pub(crate) mod corrupt;
pub mod redundancy;
pub mod requests;
pub mod scrub;
pub(crate) mod stripes;
