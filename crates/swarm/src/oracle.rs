//! The five oracles. None of them asks which features a run has, so they also judge features that come later.

pub(crate) mod claims;
pub(crate) mod data;
pub(crate) mod drives;
pub(crate) mod erasure;
pub(crate) mod in_place;
pub(crate) mod restores;
pub(crate) mod room;
pub(crate) mod way_out;
