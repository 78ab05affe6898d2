//! The rules for bucket replication: the sender's queues, and the receiver's replicas.

pub(crate) mod copy_queues;
mod key_notes;
pub(crate) mod key_steps;
pub(crate) mod replicas;
