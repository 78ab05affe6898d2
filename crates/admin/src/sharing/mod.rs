//! Labels of buckets, shares between accounts and open data, and the operations on them.

pub mod answers;
pub(crate) mod labels;
pub(crate) mod open_data;
mod places;
pub mod requests;
pub(crate) mod shares;
