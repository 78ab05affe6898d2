//! The commands for bucket replication.

use super::invocation::commands;
use plinth_admin::replication::requests::{
    AcceptSenders, FailBack, FailOver, ListReplication, ResyncBucket, RetryReplication, ShowReplication,
};

commands! {
    /// Commands for the replication of buckets.
    pub enum ReplicationCommand {
        /// Lists the lag and the backlog of each bucket and destination.
        ///
        /// Example: plinth replication list
        List(ListReplication),
        /// Shows whether a bucket takes writes, its backlogs, and the first versions that are deferred or have failed.
        ///
        /// Example: plinth replication show orders
        Show(ShowReplication),
        /// Names the principals from which a bucket here takes replicas, in place of those named before.
        ///
        /// Example: plinth replication accept orders --from arn:aws:iam::123456789012:user/hanoi
        Accept(AcceptSenders),
        /// Retries the versions that have failed. That includes versions from before a failover, except commits of
        /// tables.
        ///
        /// Example: plinth replication retry orders
        Retry(RetryReplication),
        /// Starts a job that queues all versions that the rules select, including replicas and versions that were sent
        /// before.
        ///
        /// Example: plinth replication resync orders
        Resync(ResyncBucket),
        /// Makes the bucket here the one that takes writes, and refuses what its old primary still sends.
        ///
        /// Example: plinth replication failover orders
        Failover(FailOver),
        /// Stops writes here, waits until nothing is left to send, and hands the writes to another location.
        ///
        /// Example: plinth replication failback orders --to hanoi
        Failback(FailBack),
    }
}
