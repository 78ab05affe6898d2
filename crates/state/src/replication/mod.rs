//! The rules for bucket replication: the sender's queues, and the receiver's replicas.

pub(crate) mod copy_queues;
pub(crate) mod replicas;
