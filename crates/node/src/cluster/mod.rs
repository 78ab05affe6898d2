//! A node's place in its cluster: the founding record, its registry entry, and its links to the voters.

pub mod announce;
pub mod connect;
pub mod founding;
pub mod registry;
pub mod twins;
pub mod voters;
