//! Follows the splits of shards between two backups, or during one.
//!
//! A new shard inherits its parent's archive with the same numbers, so its history is the parent's up to the split. A backup that
//! has the parent up to a mark before the split continues both from there. A restore takes from each only the keys of its range.

use crate::contents::GroupContents;
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::cluster::map::ShardRecord;
use plinth_protocol::cluster::ranges::range_of;
use plinth_protocol::{GROUP_SYSTEM, GroupId};
use std::collections::BTreeSet;

/// Returns the system group and the shards of a range, in the order of their ids.
pub(super) fn within(shards: &[ShardRecord], span: &ShardSpan) -> Vec<GroupId> {
    let inside = shards.iter().filter(|shard| span.has_shard(shard)).map(|shard| shard.group);
    Vec::from_iter(BTreeSet::from_iter(inside.chain([GROUP_SYSTEM])))
}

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
    let is_partial = shards.iter().any(|shard| !groups.contains(&shard.group));
    let of = |&group: &GroupId| {
        let range = range_of(shards, group).filter(|_| has_split || is_partial);
        Some(GroupContents { group, range, ..history(known, shards, group)?.clone() })
    };
    groups.iter().map(of).collect()
}
