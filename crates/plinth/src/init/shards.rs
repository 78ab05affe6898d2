//! Divides the range of bucket ids equally among the object shards of a new cluster.
//!
//! Bucket ids are random 64-bit numbers, so each shard gets about as many buckets as the others.

use plinth_protocol::cluster::map::{ShardRecord, ShardStart};
use plinth_protocol::{BucketId, GroupId, NodeId};

/// Most object shards of a new cluster. They all have the same voters, and each is a Raft group with a database, a thread
/// and heartbeats of its own on every one of them: more shards than such a machine has processors cost more than they
/// bring. A new bucket takes a commit in each shard, one after another.
pub const SHARDS_MAX: u64 = 16;

/// Returns the records of so many shards, in the order of their ranges. The groups are numbered from 1: 0 is the system
/// group.
pub fn split(count: u64, voters: &[NodeId]) -> Vec<ShardRecord> {
    assert!((1..=SHARDS_MAX).contains(&count), "the command line takes 1 to {SHARDS_MAX} shards, not {count}");
    let start = |index: u64| ((u128::from(index) << 64) / u128::from(count)) as u64;
    let shard = |index| ShardRecord {
        group: GroupId(index + 1),
        start: ShardStart { bucket: BucketId(start(index)), key: String::new() },
        voters: voters.to_vec(),
        parent: None,
        split: None,
        set: None,
        moving: None,
    };
    (0..count).map(shard).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_cover_all_bucket_ids_in_order_and_in_equal_parts() {
        for count in 1..=SHARDS_MAX {
            let shards = split(count, &[NodeId(2), NodeId(3)]);
            let groups: Vec<u64> = shards.iter().map(|shard| shard.group.0).collect();
            assert_eq!(groups, (1..=count).collect::<Vec<_>>());
            assert!(shards.iter().all(|shard| shard.start.key.is_empty() && shard.voters == [NodeId(2), NodeId(3)]));
            let starts: Vec<u128> = shards.iter().map(|shard| u128::from(shard.start.bucket.0)).collect();
            assert_eq!(starts[0], 0, "the first id belongs to the first shard");
            let ends = starts.iter().skip(1).copied().chain([1 << 64]);
            for (start, end) in starts.iter().zip(ends) {
                let (ids, part) = (end - start, (1 << 64) / u128::from(count));
                assert!(ids == part || ids == part + 1, "of {count} shards one has {ids} ids, not {part}");
            }
        }
    }
}
