//! The operators' view of the repair queue and the census, and the operations on them.

pub mod answers;
pub(crate) mod census;
pub(crate) mod corrupt;
pub mod requests;
pub(crate) mod stripes;
