//! The counts of a shard, and their sums over shards. Both halves of a split have some rows for a while.

use crate::bucket::quotas::not_negative;
use crate::cluster::membership::Recovery;
use crate::ids::{BucketId, GroupId, WriterId};
use crate::record;
use std::collections::BTreeMap;

record! {
    /// Counts and sizes of one shard.
    pub struct ShardStat {
        1 => objects: u64,
        2 => object_bytes: u64,
        3 => uploads: u64,
        4 => deferred_deletes: u64,
        5 => fill_ins: u64,
        6 => fence: WriterId,
        7 => buckets: Vec<(BucketId, BucketUsage)>,
        /// Dropped uploads and buckets whose rows await background removal; none = 0.
        8 -> discards: Option<u64>,
        /// Milliseconds by which expiry is delayed because of an unconfirmed jump of time.
        20 -> expiry_held_ms: Option<u64>,
        /// Stripes that miss as many fragments as their code tolerates: they would not survive another loss.
        21 -> exposed: Option<u64>,
        /// Stripes that have lost more fragments than that.
        22 -> lost: Option<u64>,
        /// The moves of slots whose effect is in these counts, out of
        /// [`ClusterMap::slot_moves`](crate::cluster::map::ClusterMap::slot_moves).
        23 -> moves: Option<u64>,
        /// Stripes with fragments on disks that are being emptied.
        24 -> away: Option<u64>,
        /// Stripes that have lacked fragments on their current disks since before the last search.
        25 -> unsettled: Option<u64>,
        /// Whether pending deletes concern disks that slots have left.
        26 -> leftovers: Option<bool>,
        /// An unconfirmed recovery. While it is present, no deleted data is destroyed.
        30 -> recovered: Option<Recovery>,
        /// Condemned stripes. Each has a deferred delete, which is counted there too.
        40 -> condemned: Option<u64>,
        /// Stripes with damage records, and those of them that had too few fragments when the record was written.
        41 -> damaged: Option<u64>,
        42 -> damaged_lost: Option<u64>,
        /// The state of the index of stripes; absent until it is begun.
        43 -> index: Option<IndexState>,
        /// The rows of the other half that it has removed, while it does so after a split.
        44 -> trimmed: Option<u64>,
        /// What [`usage_of`] adds to the buckets that it shares with other shards.
        45 -> offsets: Vec<(BucketId, BucketUsage)>,
        /// The shard itself, once a scrub has found that its index of stripes differs from its rows.
        46 -> wrong_index: Option<GroupId>,
        /// Snapshots that are being created or deleted here, or whose command has ended half-way.
        47 -> incomplete_snapshots: Vec<BucketId>,
        /// What waits to be widened; absent if nothing does.
        48 -> narrow: Option<NarrowCount>,
        /// Absent until the shard has begun to count its small objects.
        49 -> packs: Option<crate::packs::PackCounts>,
        /// The time of a recovery that no census has checked, in milliseconds. The shard may not know of some rewrites, so
        /// a stripe without a row may be the last copy of an object.
        50 -> unchecked_recovery_ms: Option<u64>,
        /// The longest gaps in the group's log, oldest first.
        51 -> gaps: Vec<super::calendar::LogGap>,
        /// The offset of the calendar that the group knows; absent if that has no corrections.
        52 -> offset_ms: Option<u64>,
    }
}

record! {
    /// The objects and parts that have narrow stripes.
    #[derive(Copy, Default)]
    pub struct NarrowCount {
        1 => rows: u64,
        /// Their bytes without parity. Widening rewrites all of them.
        2 => bytes: u64,
    }
}

record! {
    /// How far a shard's index of stripes is.
    #[derive(Copy)]
    pub struct IndexState {
        1 => is_complete: bool,
        /// Until then: the objects and parts that have been gone through.
        2 => rows: u64,
    }
}

record! {
    /// Objects and bytes of one bucket, noncurrent versions among them.
    pub struct BucketUsage {
        1 => objects: u64,
        2 => bytes: u64,
    }
}

/// Returns what each bucket holds in these shards together. Rows that both halves of a split still have count once.
pub fn usage_of<'a>(shards: impl IntoIterator<Item = &'a ShardStat>) -> BTreeMap<BucketId, BucketUsage> {
    let (mut sums, mut offsets) = (BTreeMap::new(), Vec::new());
    for shard in shards {
        for (bucket, part) in &shard.buckets {
            let sum = sums.entry(*bucket).or_insert(BucketUsage { objects: 0, bytes: 0 });
            (sum.objects, sum.bytes) = (sum.objects.saturating_add(part.objects), sum.bytes.saturating_add(part.bytes));
        }
        offsets.extend(&shard.offsets);
    }
    for (bucket, offset) in &offsets {
        let sum = sums.entry(*bucket).or_insert(BucketUsage { objects: 0, bytes: 0 });
        (sum.objects, sum.bytes) = (sum.objects.wrapping_add(offset.objects), sum.bytes.wrapping_add(offset.bytes));
    }
    for (bucket, _) in &offsets {
        sums.entry(*bucket)
            .and_modify(|sum| (sum.objects, sum.bytes) = (not_negative(sum.objects), not_negative(sum.bytes)));
    }
    sums
}

/// Returns what these shards hold together, as [`usage_of`] counts it.
pub fn total_of(shards: &[ShardStat]) -> BucketUsage {
    let sum = |own: fn(&ShardStat) -> u64, of: fn(&BucketUsage) -> u64| {
        let counted = shards.iter().map(own).fold(0, u64::saturating_add);
        let offset = shards.iter().flat_map(|shard| &shard.offsets).map(|(_, it)| of(it)).fold(0, u64::wrapping_add);
        counted.saturating_add_signed(offset.cast_signed())
    };
    BucketUsage { objects: sum(|it| it.objects, |it| it.objects), bytes: sum(|it| it.object_bytes, |it| it.bytes) }
}
