//! Decides whether a backup can be incremental or must be full. The decision is a pure function of the last backup and
//! of the Raft groups' records of the backup agent.

use crate::contents::{Contents, GroupContents};
use plinth_protocol::backup::archive::GrantRow;
use plinth_protocol::backup::span::{ShardSpan, SpanBound};
use plinth_protocol::cluster::map::ShardRecord;
use plinth_protocol::{GROUP_SYSTEM, GroupId};

/// What a group knows of the domain.
pub(super) type Standing = (GroupId, GrantRow);

/// Where a backup starts.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// The archive has all changes since the last backup, in these shards: those that both backups have.
    Continue(ShardSpan),
    /// It has not, for this reason.
    Anew(String),
    /// The cluster must not be backed up into this repository, for this reason.
    Refuse(String),
}

/// Leaves out the shards that the agent has handed over since its last backup, and has been given again. They have kept no
/// archive for it, but that must not break the history of its other shards.
fn without_regranted(span: ShardSpan, groups: &[&Standing], shards: &[ShardRecord]) -> ShardSpan {
    // The map may have shards that were split off after `groups` were asked. They continue their parents.
    let is_known = |shard: &ShardRecord| {
        let row = groups.iter().find(|(group, _)| *group == shard.group);
        span.has_shard(shard) && row.is_none_or(|(_, row)| row.marked.is_some())
    };
    let runs = super::range::runs(shards, &Vec::from_iter(shards.iter().map(is_known)));
    runs.into_iter().max_by_key(|(_, count)| *count).map_or(span, |(longest, _)| longest)
}

/// Decides where a backup of a range starts. `groups` are the system group and the shards of that range.
pub(super) fn decide(last: &Contents, span: &ShardSpan, groups: &[Standing], shards: &[ShardRecord]) -> Start {
    // Shards that are new to the agent know nothing of the last backup.
    let saved = super::groups::within(shards, last.span());
    let groups = Vec::from_iter(groups.iter().filter(|(group, _)| saved.contains(group)));
    // A backup ends before the marks that it has made. Such a cluster would also use ids of stripes a second time.
    if let Some((group, _)) = groups.iter().find(|(_, row)| row.marked.is_some_and(|marked| marked <= last.latest)) {
        return Start::Refuse(format!(
            "{group} does not know of the last backup: the cluster has gone back in time, or another grant has made that \
             backup. Restore from this repository what is missing, and back up into a new one. If the cluster is sound, and \
             that backup was forged: plinth backup create --anew"
        ));
    }
    let Some(kept) = last.span().intersection(span).map(|both| without_regranted(both, &groups, shards)) else {
        return Start::Anew("the agent has other shards now".into());
    };
    let within_kept = super::groups::within(shards, &kept);
    let groups = Vec::from_iter(groups.into_iter().filter(|(group, _)| within_kept.contains(group)));
    // Before its split, such a shard has archived changes of keys outside the range, whose stripes nothing keeps.
    let is_new_shard = |bound: &SpanBound| {
        last.span().to.as_ref() != Some(bound) && last.groups.iter().all(|of| of.group != bound.group)
    };
    if kept.from.iter().chain(&kept.to).any(is_new_shard) {
        return Start::Anew("the range was narrowed to a shard that is newer than the last backup".into());
    }
    let exists = |of: &GroupContents| of.group == GROUP_SYSTEM || shards.iter().any(|shard| shard.group == of.group);
    let ids: Vec<GroupId> = groups.iter().map(|(group, _)| *group).collect();
    let known = super::groups::continued(&last.groups, shards, &ids);
    let Some(known) = known.filter(|_| last.groups.iter().all(exists)) else {
        return Start::Anew("the cluster has other groups now".into());
    };
    let gap = |(of, (group, row)): (&GroupContents, &Standing)| match (row.following, &row.dropped) {
        (Some(it), _) if it.since <= last.earliest && it.next_entry <= of.next_entry => None,
        (_, Some(dropped)) => Some(format!("{group} has dropped this agent: {}", dropped.reason)),
        _ => Some(format!("{group} has not kept its archive since the last backup")),
    };
    known.iter().zip(groups).find_map(gap).map_or(Start::Continue(kept), Start::Anew)
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::backup::archive::{ArchiveTotals, Attempts, Following, Grant, GrantLimits};
    use plinth_protocol::{ClusterId, HybridTime, NodeId, Role};

    /// Decides after a backup up to time 100 and entry 10.
    fn start(marked: Option<u64>, following: Option<(u64, u64)>) -> Start {
        let group = GroupContents { group: GroupId(0), rows: vec![], changes: vec![], next_entry: 10, range: None };
        let last = Contents {
            cluster: ClusterId(1),
            cluster_name: "c".into(),
            earliest: HybridTime(60),
            latest: HybridTime(100),
            groups: vec![group],
            keks: vec![],
            unreadable: vec![],
            epoch: None,
            location: None,
            controls: None,
            shards: None,
            agents: Vec::new(),
            calendar: Default::default(),
        };
        let follow = |(since, next_entry)| {
            let (since, totals) = (HybridTime(since), ArchiveTotals::default());
            Following { since, next_entry, totals, copied: since }
        };
        let row = GrantRow {
            grant: Grant {
                domain: NodeId(1),
                name: "d".into(),
                role: Role::Backup,
                limits: GrantLimits::default(),
                recipient: None,
                shards: None,
                skips_handover: false,
            },
            granted: HybridTime(1),
            following: following.map(follow),
            marked: marked.map(HybridTime),
            dropped: None,
            backups: Attempts::default(),
            drills: Attempts::default(),
            level: None,
            repository: None,
            range_changed: None,
        };
        decide(&last, &ShardSpan::WHOLE, &[(GroupId(0), row)], &[])
    }

    #[test]
    fn a_backup_continues_only_an_archive_without_a_gap() {
        assert_eq!(start(Some(101), Some((50, 10))), Start::Continue(ShardSpan::WHOLE));
        assert_eq!(
            start(Some(101), Some((50, 3))),
            Start::Continue(ShardSpan::WHOLE),
            "the last one was not confirmed"
        );
        for (marked, following) in
            [(Some(200), Some((50, 11))), (Some(200), Some((150, 10))), (Some(101), None), (None, None)]
        {
            assert!(matches!(start(marked, following), Start::Anew(_)), "{following:?}");
        }
    }

    #[test]
    fn an_old_image_of_the_cluster_is_refused() {
        assert!(matches!(start(Some(90), Some((50, 3))), Start::Refuse(why) if why.contains("back in time")));
    }
}
