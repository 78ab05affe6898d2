//! `plinth site`: a pair of clusters, of which one follows the other's accounts.

pub mod answers;
pub mod changes;
pub(crate) mod drill;
pub(crate) mod moves;
pub(crate) mod pairing;
pub mod requests;
pub(crate) mod status;
