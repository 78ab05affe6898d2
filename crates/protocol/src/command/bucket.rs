//! Commands that create, configure and delete buckets. A bucket is created in the system group, opened in its shards,
//! then activated; deletion runs in reverse. Each change has a number, so that a late step of an earlier change is
//! refused.

use crate::bucket::quotas::{GrantRoom, ReturnRoom};
use crate::bucket::snapshots::SnapshotRound;
use crate::bucket::{BucketChange, BucketRules};
use crate::ids::{BucketId, HybridTime};
use crate::{choice, record};

choice! {
    /// A step of a bucket's creation, configuration or deletion.
    #[allow(clippy::large_enum_variant)]
    pub enum BucketCommand {
        /// Makes a shard accept the bucket. Idempotent.
        7 => OpenBucket(BucketId),
        /// Makes a shard refuse the bucket from now on; `Conflict` while it holds objects. Open uploads are aborted.
        8 => CloseBucket(BucketId),
        /// As `OpenBucket`, for a numbered change: refused where a later change has been seen.
        14 => OpenAttempt(BucketAttempt),
        /// As `CloseBucket`, for a numbered change; changes before it are refused from then on.
        15 => CloseAttempt(BucketAttempt),
        64 => CreateBucket(CreateBucket),
        65 => ActivateBucket(BucketId),
        66 => BeginDeleteBucket(BucketId),
        /// Takes a closing bucket back to active: its shard was not empty.
        67 => KeepBucket(BucketId),
        68 => RemoveBucket(BucketId),
        /// Makes a bucket visible that all shards have opened, if no later change has begun.
        82 => ActivateAttempt(BucketAttempt),
        /// Begins the deletion of an active bucket under a new number; the outcome is the row with that number. If a
        /// deletion is already under way, the outcome is the current row.
        83 => BeginDeleteAttempt(BucketId),
        /// Reverses a deletion, under a new number: a shard was not empty.
        84 => ReopenBucket(BucketAttempt),
        /// Removes a bucket that all shards have closed, if no later change has begun.
        85 => RemoveAttempt(BucketAttempt),
        /// Changes the configuration of an active bucket under a new revision; the outcome is its row, unsettled.
        250 => ConfigureBucket(ConfigureBucket),
        /// Gives a shard the rules of a bucket that is open in it, unless it knows later ones.
        251 => LearnRules(LearnRules),
        /// Records that the shards know a revision of the rules.
        252 => SettleRules(SettleRules),
        /// `OpenAttempt` and `LearnRules` in one commit, so that no object is written without the rules.
        253 => OpenWithRules(OpenWithRules),
        /// Makes the shard take a snapshot, or bind a clone to its snapshot. Idempotent; the outcome is `Derived`.
        400 => AttachBucket(BucketId),
        /// Makes the shard release a snapshot that has no clones, so that it can be closed; the outcome is `Derived`.
        401 => ReleaseSnapshot(BucketId),
        /// Pauses the writes of a bucket that several shards hold, for a snapshot. The outcome is `Derived`, with the earliest
        /// time that this shard can take.
        730 => PrepareSnapshot(SnapshotRound),
        /// Takes that snapshot and ends the pause; the outcome is `Derived`. Refused as `StaleEpoch` after the pause.
        731 => TakeSnapshot(SnapshotRound),
        /// Takes back room of the quota of a bucket that several shards hold; the outcome is `Room`.
        732 => ReturnRoom(ReturnRoom),
        /// Gives the shard some; the outcome is `Changed`, with 0 if another round has come between.
        733 => GrantRoom(GrantRoom),
        /// Holds up the writes of a bucket that several shards hold, until it is closed, or opened by a later change. Refused
        /// as `BucketNotEmpty` if the shard has a version of it.
        820 => PauseAttempt(BucketAttempt),
    }
}

record! {
    /// Creates a bucket under an id that the gateway drew.
    pub struct CreateBucket {
        1 => bucket: BucketId,
        2 => name: String,
        3 => owner: String,
        4 => location: Option<String>,
        /// The sender continues with `OpenAttempt` and `ActivateAttempt`, so the row gets a number.
        5 -> numbered: bool,
        /// Who may use the bucket, unless it is private. The bucket id in it is not read.
        44 => access: Option<crate::iam::BucketAccess>,
        /// The bucket's initial configuration.
        70 => changes: Vec<BucketChange>,
    }
}

record! {
    /// A numbered change of a bucket: a creation, a deletion, or a reversed deletion. The system group numbers changes
    /// in log order, so that a late step of an earlier change can be recognised.
    pub struct BucketAttempt {
        1 => bucket: BucketId,
        2 => attempt: u64,
    }
}

record! {
    /// A change of a bucket's configuration.
    pub struct ConfigureBucket {
        1 => bucket: BucketId,
        2 => change: BucketChange,
        /// Refused as `PreconditionFailed` unless the configuration has this revision. From feature level 11 on.
        3 => revision: Option<u64>,
        /// Present in a restore's change of a setting, from feature level 22 on. It is refused as `PreconditionFailed` if
        /// somebody else has changed that setting at this time or later.
        4 -> over: Option<HybridTime>,
    }
}

record! {
    /// The rules of a bucket, for a shard.
    pub struct LearnRules {
        1 => bucket: BucketId,
        2 => rules: BucketRules,
    }
}

record! {
    /// A revision of a bucket's rules that its shards know.
    pub struct SettleRules {
        1 => bucket: BucketId,
        2 => revision: u64,
    }
}

record! {
    /// The opening of a bucket that has rules.
    pub struct OpenWithRules {
        1 => change: BucketAttempt,
        2 => rules: BucketRules,
    }
}
