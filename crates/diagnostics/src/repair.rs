//! The redundancy of stripes, and the progress of the scrub.

pub mod redundancy;
pub mod scrub;
