//! The tasks that find and repair damage in a voter's own replicas.

pub(crate) mod damaged;
pub(crate) mod recovery;
pub(crate) mod replica_health;
pub(crate) mod scrub;
pub(crate) mod scrubbed;
