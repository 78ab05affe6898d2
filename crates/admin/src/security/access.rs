//! Operators as persons: their roles, the proposals that need a second person, and the review of who has access.

pub mod answers;
pub mod operators;
pub mod requests;
pub mod review;
pub mod terms;
