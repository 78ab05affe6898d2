//! Follows the splits of shards between two backups, or during one.
//!
//! A new shard inherits its parent's archive with the same numbers, so its history is the parent's up to the split. A backup that
//! has the parent up to a mark before the split continues both from there. A restore takes from each only the keys of its range.

use crate::contents::GroupContents;
use plinth_protocol::GroupId;
use plinth_protocol::cluster::map::ShardRecord;
use plinth_protocol::cluster::ranges::range_of;

/// Returns what a backup has of a group, or else of the nearest shard that the group was split from.
pub(super) fn history<'a>(
    known: &'a [GroupContents],
    shards: &[ShardRecord],
    group: GroupId,
) -> Option<&'a GroupContents> {
    let parent = |group: &GroupId| shards.iter().find(|shard| shard.group == *group)?.parent;
    let mut line = std::iter::successors(Some(group), parent).take(shards.len() + 1);
    line.find_map(|group| known.iter().find(|of| of.group == group))
}

/// Returns the contents of each of some groups, from its history, with its present range; nothing if one has no history.
pub(super) fn continued(
    known: &[GroupContents],
    shards: &[ShardRecord],
    groups: &[GroupId],
) -> Option<Vec<GroupContents>> {
    let has_split = shards.iter().any(|shard| shard.parent.is_some());
    let of = |&group: &GroupId| {
        let range = range_of(shards, group).filter(|_| has_split);
        Some(GroupContents { group, range, ..history(known, shards, group)?.clone() })
    };
    groups.iter().map(of).collect()
}
