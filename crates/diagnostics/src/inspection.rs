//! The facts that a node reports about itself.

pub mod facts;
