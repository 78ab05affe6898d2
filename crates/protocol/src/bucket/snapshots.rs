//! Records of bucket snapshots, clones, and point-in-time recovery.
//!
//! A snapshot is a bucket without rows: its shard answers from the versions that its source had at one time. A clone is an
//! ordinary bucket whose first rows [`Link`] to those versions. A recovery adds versions that link to older ones of their
//! key. A row with a link has no body, so that each stripe and each DEK still has one owner.

use crate::ids::{BucketId, HybridTime, VersionId};
use crate::{numbered, record};

/// Most keys that one commit of a clone or a recovery looks at.
pub const STEP_KEYS_MAX: u32 = 200;

numbered! {
    /// The kinds of bucket that are derived from another bucket.
    pub enum OriginKind {
        /// It shows its parent as it was, and takes no writes.
        Snapshot = 1,
        /// It begins with the objects of its parent, which is a snapshot.
        Clone = 2,
    }
}

record! {
    /// The parent of a snapshot or a clone. Both buckets have the same owner and the same shard.
    #[derive(Copy)]
    pub struct Origin {
        1 => kind: OriginKind,
        2 => parent: BucketId,
    }
}

record! {
    /// The version of the same key that owns the bytes of a row. It has no link itself.
    #[derive(Copy)]
    pub struct Link {
        1 => bucket: BucketId,
        2 => version: VersionId,
    }
}

record! {
    /// A bucket as it was at one time of its shard.
    #[derive(Copy)]
    pub struct Moment {
        1 => bucket: BucketId,
        2 => at: HybridTime,
        /// Present if versions with later times had arrived by then: none of them has a time beyond this.
        3 => reach: Option<HybridTime>,
    }
}

record! {
    /// A shard's record of a snapshot or a clone.
    pub struct Derivation {
        1 => origin: Origin,
        /// The moment that a snapshot shows, or that a clone started from. Absent before the bucket is attached, and
        /// once a snapshot is released.
        2 => moment: Option<Moment>,
        /// Of a snapshot: the clones that are attached to it.
        3 => clones: u64,
        /// Of a clone: the last key that has been filled in, until all are.
        4 => after: Option<String>,
        /// Of a clone: the objects that have been filled in.
        5 => linked: u64,
        /// Whether requests are served.
        6 => is_ready: bool,
    }
}

record! {
    /// Gives the next keys of a bucket the state that they had at a time, by a new version or a delete marker. The outcome
    /// is `Recovered`. Refused as `WrongBucketState` unless versioning is enabled.
    pub struct RecoverKeys {
        1 => moment: Moment,
        2 => prefix: String,
        /// The last key that has been looked at.
        3 => after: Option<String>,
        /// A key that has been written since this time is left unchanged. Absent: the commit only returns its time.
        4 => began: Option<HybridTime>,
        /// Only count.
        5 => is_dry_run: bool,
        /// The first key of the shard in which it goes on, until it has looked at a key there.
        6 => from: Option<String>,
        /// Keys whose versions up to a time were erased, but had to stay. The job names them anew for each commit.
        7 -> erased: Vec<(crate::keys::selector::Selector, HybridTime)>,
    }
}

impl RecoverKeys {
    /// Returns a key of the shard in which the recovery goes on.
    pub fn position(&self) -> &str {
        self.after.iter().chain(&self.from).map(String::as_str).fold(&self.prefix, Ord::max)
    }
}

/// Longest pause of a bucket's writes for a snapshot, in milliseconds. It lasts that long only if the command is interrupted.
pub const SNAPSHOT_PAUSE_MS: u64 = 3_000;

record! {
    /// A step of a snapshot of a bucket that several shards hold.
    pub struct SnapshotRound {
        1 => snapshot: BucketId,
        /// Drawn for each try.
        2 => round: u128,
        /// In the second step: the snapshot's time.
        3 => at: Option<HybridTime>,
    }
}

record! {
    /// Counts of the keys that a recovery has visited, by result.
    #[derive(Default, Copy)]
    pub struct RecoveryCounts {
        /// They have an older version as their current one again.
        1 => restored: u64,
        /// They had no object at the time, and have got a delete marker.
        2 => marked: u64,
        /// They were as at the time.
        3 => unchanged: u64,
        /// They have been written since the recovery began.
        4 => newer: u64,
        /// Their version of that time was erased, so they are left as they are.
        5 -> erased: Option<u64>,
    }
}

impl RecoveryCounts {
    /// Returns the counts of both.
    #[must_use]
    pub fn plus(self, other: RecoveryCounts) -> Self {
        RecoveryCounts {
            restored: self.restored.saturating_add(other.restored),
            marked: self.marked.saturating_add(other.marked),
            unchanged: self.unchanged.saturating_add(other.unchanged),
            newer: self.newer.saturating_add(other.newer),
            erased: self.erased.into_iter().chain(other.erased).reduce(u64::saturating_add),
        }
    }

    /// Returns how many keys have been looked at.
    pub fn keys(self) -> u64 {
        [self.restored, self.marked, self.unchanged, self.newer, self.erased.unwrap_or(0)]
            .into_iter()
            .fold(0, u64::saturating_add)
    }
}

record! {
    /// The progress of a recovery: the cursor of its job, and the outcome of one commit.
    pub struct RecoveryState {
        /// The next commit; absent after the last one.
        1 => next: Option<RecoverKeys>,
        2 => counts: RecoveryCounts,
        /// In the cursor of a job: its operator has checked that the tables will be whole.
        3 -> are_tables_checked: bool,
    }
}

/// Begins the part of a recovery's result that names the tables which it may have left unreadable. Below feature
/// level 20, these words are the only sign.
pub const TABLES_UNCHECKED: &str = "WARNING: these Iceberg tables may be unreadable now";
