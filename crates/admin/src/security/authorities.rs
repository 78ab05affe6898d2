//! The cluster's CAs: what they are, and the steps of their replacement.

pub mod answers;
pub mod requests;
pub mod rotation;
