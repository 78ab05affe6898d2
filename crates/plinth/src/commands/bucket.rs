//! The commands for buckets, their snapshots and their quotas.

use super::invocation::commands;
use super::tables::RecoverBucketWithTables;
use plinth_admin::bucket::requests::{
    ClearQuota, CloneSnapshot, CreateBucket, CreateSnapshot, DeleteBucket, DeleteSnapshot, ListBuckets, ListQuotas,
    ListSnapshots, RediscoverBuckets, SetQuota, ShowBucket, ShowQuota,
};

commands! {
    /// Bucket commands.
    pub enum BucketCommand {
        /// Lists buckets with objects and bytes.
        ///
        /// Example: plinth bucket list --output csv
        List(ListBuckets),
        /// Creates a private bucket. Its objects and further settings go through S3.
        ///
        /// Example: plinth bucket create lake --account sales --versioning
        Create(CreateBucket),
        /// Shows a bucket's owner, size and versioning.
        ///
        /// Example: plinth bucket show lake
        Show(ShowBucket),
        /// Deletes an empty bucket, with its settings and unfinished uploads.
        ///
        /// Example: plinth bucket delete lake
        Delete(DeleteBucket),
        /// Snapshots: read-only buckets that show another one as it was.
        #[command(subcommand)]
        Snapshot(SnapshotCommand),
        /// Creates a writable bucket with the objects of a snapshot. No data is copied.
        ///
        /// Example: plinth bucket clone sales-2026-03 sales-test --wait
        Clone(CloneSnapshot),
        /// Returns the keys of a bucket to their state at an earlier time, by adding new versions. Nothing is
        /// destroyed.
        ///
        /// Example: plinth bucket recover sales --at 2026-03-01T12:00:00Z --dry-run
        Recover(RecoverBucketWithTables),
        /// After `raft recover`: brings back the buckets, snapshots and clones that only some shards remember.
        ///
        /// Until then they keep their space. Those that have lost their names get new ones, made from their ids.
        ///
        /// Example: plinth bucket rediscover
        Rediscover(RediscoverBuckets),
    }

    /// Snapshot commands.
    pub enum SnapshotCommand {
        /// Creates a read-only bucket that shows a versioned bucket as it is now. Nothing is copied.
        ///
        /// Example: plinth bucket snapshot create sales sales-2026-03
        Create(CreateSnapshot),
        /// Lists snapshots with their times and clones.
        ///
        /// Example: plinth bucket snapshot list sales
        List(ListSnapshots),
        /// Deletes a snapshot that has no clones. The versions that it shows stay in their bucket.
        ///
        /// Example: plinth bucket snapshot delete sales-2026-03
        Delete(DeleteSnapshot),
    }

    /// Quota commands.
    pub enum QuotaCommand {
        /// Sets limits of an account or a bucket, and waits until the quotas are in force. `none` removes a limit.
        ///
        /// Example: plinth quota set --account sales --bytes 20TiB --requests-per-second 2000
        Set(SetQuota),
        /// Shows the limits and the usage of an account or a bucket, and by how much its quota can be exceeded.
        ///
        /// Example: plinth quota show --bucket logs
        Show(ShowQuota),
        /// Lists the accounts and buckets that have limits, with their usage.
        ///
        /// Example: plinth quota list
        List(ListQuotas),
        /// Removes the limits of an account or a bucket. The buckets of an account keep their own.
        ///
        /// Example: plinth quota delete --account sales
        #[command(name = "delete", visible_alias = "clear")]
        Clear(ClearQuota),
    }
}
