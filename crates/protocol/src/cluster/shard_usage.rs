//! Adds up what shards hold, although both halves of a split have some rows for a while.

use crate::bucket::quotas::not_negative;
use crate::ids::BucketId;
use crate::meta::{BucketUsage, ShardStat};
use std::collections::BTreeMap;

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
