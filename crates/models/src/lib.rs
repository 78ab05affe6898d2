//! Plinth's own protocols as models, small enough to visit every state that they can reach.
//!
//! Each model reads as the definition of its protocol: what its parts know, what can happen, and what is promised. Its
//! rules are listed as `Guard`s. `tests/proofs.rs` proves the promises, then leaves out one rule after the other and
//! wants a counterexample for each, so no rule is idle and no promise is empty.
//!
//! | model | protocol | state of the code |
//! |---|---|---|
//! | [`late_retry`] | retries that come after their outcome was forgotten | built; replayed in `meta` and in the simulator |
//! | [`bucket_saga`] | creation and deletion of buckets | built; replayed in `meta` |
//! | [`old_copies`] | old copies are deleted while their slot may return | built |
//! | [`slot_move`] | slots move away from disks that are lost or emptied, while stripes are written | built; replayed in the simulator |
//! | [`garbage`] | when a stripe may be destroyed | a design, deferred deletes apart |
//!
//! Start with [`explorer`], which visits the states. DESIGN.md says what the models have found, and what they leave out.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod bucket_saga;
pub mod explorer;
pub mod garbage;
pub mod late_retry;
pub mod old_copies;
pub mod slot_move;

pub use explorer::{Protocol, explore};
