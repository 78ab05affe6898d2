//! The ranges of shards, and the commands that split one.
//!
//! A key's *place* is its bucket's *home* and the key itself. The home of a snapshot or clone is the bucket that it descends
//! from, so that all rows which share a version lie in one shard. Any other bucket is its own home.

use super::map::{ClusterMap, ShardRecord, ShardStart};
use super::membership::Recovery;
use super::sets::{EndMove, MetaSet, PlanMove};
use crate::ids::{BucketId, GroupId, PgId};
use crate::{choice, record};

pub use super::map::Split;

/// Most shards of a cluster. Each is a database and a few threads on every node of its set.
pub const SHARDS_MAX: usize = 512;
/// Most shards that a split or a move leaves on one set. Each costs every node of the set a database, a thread and heartbeats.
pub const SET_SHARDS_MAX: usize = 128;

record! {
    /// The places that a shard owns.
    pub struct ShardRange {
        1 => start: ShardStart,
        /// The first place after it; absent for the last shard.
        2 => end: Option<ShardStart>,
        /// The shard that it was split from.
        3 => parent: Option<GroupId>,
        /// The last shard that was split from it.
        4 => child: Option<GroupId>,
    }
}

record! {
    /// A request for a split.
    pub struct PlanSplit {
        /// A snapshot or clone stands for its home.
        1 => at: ShardStart,
        2 => reason: String,
    }
}

choice! {
    /// Where an operator wants a shard to be split.
    pub enum SplitRequest {
        /// Where both halves have about as many objects.
        1 => Middle(GroupId),
        2 => At(ShardStart),
    }
}

choice! {
    /// A step of a split, a move, or the removal of placement groups. Only metadata nodes send them.
    pub enum ShardCommand {
        /// Tells a shard of the founding map its range. It refuses other keys from then on.
        720 => LearnRange(ShardRange),
        /// Has the system group record a split and number the new shard; the outcome is `Split`.
        721 => Plan(PlanSplit),
        /// Splits the shard. It needs a log entry of its own, since each replica copies its rows before that entry.
        722 => Split(Split),
        /// Enters the new shard into the map, once it has a leader.
        723 => Publish(Split),
        /// Removes a bounded number of the rows that belong to the other half.
        724 => Trim,
        /// Gives a further set its nodes, and has its shards move to them.
        725 => SetNodes(MetaSet),
        /// Has the system group record where a shard is to live.
        726 => PlanMove(PlanMove),
        /// Enters the shard's new voters into the map.
        727 => EndMove(EndMove),
        /// Tells the system group that a further set goes on from one node.
        728 => RecoverSet(Recovery),
        /// Has a shard remove the other half's rows, in a step that looks at no more rows than this.
        729 => TrimRows(u32),
        /// Has a shard refuse new stripes in those of these closed placement groups in which it has none.
        740 => SealGroups(Vec<PgId>),
        /// Has the system group remove placement groups that all shards have sealed.
        741 => RemoveGroups(Vec<PgId>),
    }
}

impl ShardStart {
    /// Returns it as a pair, which has the order of places.
    pub fn place(&self) -> (BucketId, &str) {
        (self.bucket, &self.key)
    }
}

impl ShardRange {
    /// Returns whether it has every place.
    pub fn is_whole(&self) -> bool {
        self.start.place() == (BucketId(0), "") && self.end.is_none()
    }

    /// Returns whether it has a place.
    pub fn contains(&self, place: (BucketId, &str)) -> bool {
        self.start.place() <= place && self.end.as_ref().is_none_or(|end| place < end.place())
    }

    /// Returns whether a split at a place leaves two halves.
    pub fn splits_at(&self, at: &ShardStart) -> bool {
        self.start != *at && self.contains(at.place())
    }

    /// Returns whether it has any key of a home.
    pub fn meets(&self, home: BucketId) -> bool {
        self.start.bucket == home || self.contains((home, ""))
    }

    /// Returns whether it has some keys of a home, and another shard has others.
    pub fn cuts(&self, home: BucketId) -> bool {
        self.end.iter().chain([&self.start]).any(|bound| bound.bucket == home && !bound.key.is_empty())
    }
}

impl ClusterMap {
    /// Returns the shard that owns a key of a home, where the map has any.
    pub fn shard(&self, home: BucketId, key: &str) -> Option<&ShardRecord> {
        self.shards[..self.shards.partition_point(|shard| shard.start.place() <= (home, key))].last()
    }

    /// Returns whether a bucket's id may lead to another shard than its home does.
    pub fn has_cuts(&self) -> bool {
        self.shards.iter().any(|shard| shard.parent.is_some() || !shard.start.key.is_empty())
    }
}

/// Returns those that have keys of a home, out of all shards in the order of their ranges.
pub fn holding(shards: &[ShardRecord], home: BucketId) -> &[ShardRecord] {
    let first = shards.partition_point(|shard| shard.start.place() <= (home, "")).saturating_sub(1);
    &shards[first..shards.partition_point(|shard| shard.start.bucket <= home)]
}

/// Returns the range of a shard, given all shards in the order of their ranges.
pub fn range_of(shards: &[ShardRecord], group: GroupId) -> Option<ShardRange> {
    let position = shards.iter().position(|shard| shard.group == group)?;
    let child = shards.iter().filter(|shard| shard.parent == Some(group)).map(|shard| shard.group).max();
    let (own, end) = (&shards[position], shards.get(position + 1).map(|next| next.start.clone()));
    Some(ShardRange { start: own.start.clone(), end, parent: own.parent, child })
}
