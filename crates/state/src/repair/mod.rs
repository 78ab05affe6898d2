//! The rules for repair: damage records, moved slots, repacking and repair tokens.

pub(crate) mod damage;
pub(crate) mod moves;
pub mod rebuilt;
pub(crate) mod repack;
pub(crate) mod tokens;
