//! The rules for repair: damage records, moved slots, the index of stripes, narrow stripes, repacking and repair tokens.

pub(crate) mod damage;
pub(crate) mod empty_groups;
pub(crate) mod moves;
pub(crate) mod narrow;
pub mod rebuilt;
pub(crate) mod renamed;
pub(crate) mod repack;
pub(crate) mod search;
pub(crate) mod stripe_index;
pub(crate) mod tokens;
