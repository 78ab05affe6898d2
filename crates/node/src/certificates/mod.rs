//! A node's certificates and their renewal, the admission of new nodes, and the checks of peers.

pub(crate) mod approvers;
pub mod https;
pub mod identity;
pub mod membership;
pub mod peers;
pub mod renewal;
pub mod signers;
