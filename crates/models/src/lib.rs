//! Models of Plinth's own protocols, small enough for a model checker to visit every reachable state.
//!
//! Each model defines its protocol: the state of its participants, the possible events, and the promised properties.
//! Its rules are listed as `Guard`s. `tests/proofs.rs` proves the properties, then removes each rule in turn and
//! requires a counterexample, so that no rule is redundant and no property is vacuous.
//!
//! | model | protocol | state of the code |
//! |---|---|---|
//! | [`late_retry`] | retries that come after their outcome was forgotten | built; replayed in `meta` and in the simulator |
//! | [`bucket_saga`] | creation and deletion of buckets | built; replayed in `meta` and in the simulator |
//! | [`old_copies`] | old copies are deleted while their slot may return | built |
//! | [`slot_move`] | slots move away from disks that are lost or emptied, while stripes are written | built; replayed in the simulator |
//! | [`garbage`] | when a stripe may be destroyed | built, but with a safe point for each shard; replayed in the simulator |
//! | [`shard_split`] | a shard splits between two keys | not built |
//! | [`packs`] | small objects switch to packs, whose entries are released | built |
//!
//! Start with [`explorer`], which visits the states. DESIGN.md says what the models have found, and what they leave out.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod bucket_saga;
pub mod explorer;
pub mod garbage;
pub mod late_retry;
pub mod old_copies;
pub mod packs;
pub mod shard_split;
pub mod slot_move;

pub use explorer::{Protocol, explore};
