//! Rebalancing: moves existing data to disks that have less than their share. A rebalance job runs round after round; a
//! request from an older version's command line runs one round.

use super::lost_disks::{COMMAND_MAX, serves};
use crate::node::voter::Inner;
use plinth_protocol::cluster::map::{ClusterMap, Feature, MovedSlot, PlacementGroup, State};
use plinth_protocol::meta::{
    ChangePlacement, ClusterCommand, Command, JobCommand, JobEnd, JobKind, JobProgress, JobState, JobsQuery, LeaseJob,
    Outcome, Query, RebalanceRequest, Reply, ReportJob,
};
use plinth_protocol::{DiskId, Failure, FailureKind, GROUP_SYSTEM};
use plinth_state::cluster::rebalance::{Rebalance, plan, slot_bytes};
use plinth_state::cluster::replacement;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Most placement groups in one command.
const GROUPS_MAX: usize = 1_000;
/// Most commands for one order: a cluster may have 1,048,576 placement groups. What is left over is for the next order.
const CHANGES_MAX: usize = 100;

fn refuse(text: String) -> Result<String, Failure> {
    Err(Failure::new(FailureKind::Conflict, format!("{text}. Nothing was changed")))
}

/// Says why data can't be moved now, where that is so.
pub fn obstacle(map: &ClusterMap) -> Option<String> {
    if !map.has(Feature::SlotMoves) {
        return Some("some metadata nodes run an older version: upgrade them first".to_owned());
    }
    let waiting = replacement::waiting(map).count();
    if waiting > 0 {
        return Some(format!(
            "{waiting} placement groups wait for other disks in place of lost ones, or of ones that are being emptied: \
             see plinth status"
        ));
    }
    if let Some(disk) = map.disks.iter().find(|disk| !replacement::is_lost(disk) && !serves(map, disk)) {
        let name = &disk.name;
        return Some(format!("{name} does not serve: start its node, or declare it lost: plinth disk replace {name}"));
    }
    // The planner would give their disks no share.
    let has_disks = |node| map.disks.iter().any(|disk| disk.node == node && !replacement::is_lost(disk));
    if let Some(node) = map.nodes.iter().find(|node| node.state == State::Suspect && has_disks(node.node)) {
        return Some(format!("{} does not answer: see plinth node list", node.name));
    }
    let under_way: Vec<&MovedSlot> = map.pgs.iter().flat_map(|pg| &pg.moved).filter(|moved| !moved.settled).collect();
    let sources: BTreeSet<DiskId> = under_way.iter().filter_map(|moved| moved.from).collect();
    let names: Vec<&str> = sources.iter().filter_map(|disk| map.disk(*disk)).map(|disk| disk.name.as_str()).collect();
    match names[..] {
        [] if under_way.is_empty() => None,
        [] => Some("a lost disk's data is still being rebuilt: plinth status tells how much is left".to_owned()),
        _ => Some(format!(
            "data still moves away from {}: plinth job show relocation tells how much is left. The moves end when the \
             old copies are deleted, which is after the retention period of deleted data",
            names.join(", ")
        )),
    }
}

/// Returns about how many bytes move with the slots that these groups give away, by what the disks hold now.
fn bytes_to_move(map: &ClusterMap, groups: &[PlacementGroup]) -> u64 {
    let of_slot = slot_bytes(map);
    let sources = groups.iter().flat_map(|pg| pg.moved.iter().filter_map(|moved| moved.from));
    sources.filter_map(|disk| of_slot.get(&disk).copied()).fold(0, u64::saturating_add)
}

/// Moves data towards the shares of the disks, one slot of each placement group.
pub(crate) async fn rebalance(inner: &Arc<Inner>, request: &RebalanceRequest) -> Result<String, Failure> {
    let map = inner.cluster_map().await?;
    if let Some(why) = obstacle(&map) {
        return refuse(why);
    }
    let Rebalance { groups, moves } = plan(&map);
    if groups.is_empty() {
        return Ok("every disk has its share of the data, by its size: nothing was changed".to_owned());
    }
    let (count, mib) = (groups.len(), bytes_to_move(&map, &groups) >> 20);
    let later = moves.saturating_sub(count);
    let rest = match later {
        0 => String::new(),
        _ => format!(". {later} more slots have to move after that: repeat the command then"),
    };
    if request.dry_run {
        return Ok(format!(
            "would move {count} slots of placement groups with about {mib} MiB{rest}. Nothing was changed"
        ));
    }
    let moved = move_slots(inner, count).await?;
    let fewer =
        if moved < count { format!(", {moved} of them so far: the cluster has changed") } else { String::new() };
    Ok(format!(
        "{count} slots of placement groups move with about {mib} MiB{fewer}; plinth job show relocation tells how much \
         is left{rest}"
    ))
}

/// Begins the next round of a rebalance job once the last one has ended, and ends the job when nothing is left to move.
pub(crate) async fn tend(inner: &Arc<Inner>, seen: &ClusterMap) -> Result<(), Failure> {
    let jobs = inner.group(GROUP_SYSTEM)?.raft.shard().reader().query(&Query::Jobs(JobsQuery::new(false)))?;
    let Reply::Jobs(list) = jobs else { return Ok(()) };
    let job = list.jobs.iter().find(|job| job.kind == JobKind::Rebalance && job.state != JobState::Paused);
    let Some(job) = job.filter(|_| obstacle(seen).is_none()) else { return Ok(()) };
    let map = inner.cluster_map().await?;
    if obstacle(&map).is_some() {
        return Ok(());
    }
    // The lease ends at once: whoever leads does the next round.
    let take = JobCommand::LeaseJob(LeaseJob { job: job.id, node: inner.config.node, lease_ms: 0, part: None });
    let Outcome::Job(job) = inner.command(GROUP_SYSTEM, take.into(), COMMAND_MAX).await? else { return Ok(()) };
    let Rebalance { groups, moves } = plan(&map);
    let total = job.progress.and_then(|progress| progress.total).unwrap_or(0).max(moves as u64);
    let result = "every disk has its share of the data, as far as it has room";
    let report = ReportJob {
        failure: None,
        is_partial: false,
        job: job.id,
        fence: job.lease.map_or(0, |lease| lease.fence),
        lease_ms: 0,
        progress: Some(JobProgress { done: total - moves as u64, total: Some(total), unit: "slots".into() }),
        cursor: None,
        end: groups.is_empty().then(|| JobEnd::Done(result.into())),
        part: None,
    };
    inner.command(GROUP_SYSTEM, JobCommand::ReportJob(report).into(), COMMAND_MAX).await?;
    move_slots(inner, groups.len()).await.map(drop)
}

/// Commits so many moves, a bounded number at a time; returns how many were made. Groups whose slot moves already are
/// in no further plan.
async fn move_slots(inner: &Arc<Inner>, count: usize) -> Result<usize, Failure> {
    let mut moved = 0;
    for _ in 0..CHANGES_MAX {
        let map = inner.cluster_map().await?;
        let mut add = plan(&map).groups;
        add.truncate((count - moved).min(GROUPS_MAX));
        if add.is_empty() {
            break;
        }
        let groups = add.len();
        let change = ChangePlacement { planned_on: map.epoch, add, close: Vec::new(), code: None };
        let command = Command::Cluster(ClusterCommand::ChangePlacement(change));
        // Where the map has moved on in between, the next plan is for the new one.
        if !matches!(inner.command(GROUP_SYSTEM, command, COMMAND_MAX).await?, Outcome::Refused(_)) {
            moved += groups;
        }
    }
    Ok(moved)
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::cluster::map::{DiskRecord, NodeRecord};
    use plinth_protocol::stripe::Code;
    use plinth_protocol::{ClusterId, Epoch, Incarnation, NodeId, PgId, Role};

    fn map() -> ClusterMap {
        let node = |id| NodeRecord {
            node: NodeId(id),
            name: format!("s{id}"),
            roles: vec![Role::Storage],
            address: String::new(),
            incarnation: Incarnation(1),
            state: State::Up,
            domain: format!("s{id}"),
            version: None,
            public_key: None,
        };
        let disk = |id: u64| DiskRecord {
            disk: DiskId(id.into()),
            node: NodeId(id),
            incarnation: Incarnation(1),
            state: State::Up,
            name: format!("s{id}/d0"),
            size_bytes: 1 << 40,
            used_bytes: Some(6 << 30),
            quarantined: None,
            write_stop_bytes: None,
            leaving: false,
            marks: vec![],
            class: None,
            pool: Default::default(),
        };
        let pg = |number: u32| PlacementGroup {
            pg: PgId(number),
            generation: 1,
            code: Code::new(1, 1),
            disks: vec![DiskId(1), DiskId(2)],
            closed: false,
            moved: vec![],
            pool: Default::default(),
        };
        ClusterMap {
            cluster: ClusterId(1),
            epoch: Epoch(1),
            nodes: (1..=3).map(node).collect(),
            disks: (1..=3).map(disk).collect(),
            pgs: (0..3).map(pg).collect(),
            code: Code::new(1, 1),
            fragment_bytes_max: 1 << 20,
            name: "test".into(),
            feature_level: Feature::SlotMoves.level(),
            ..ClusterMap::empty()
        }
    }

    #[test]
    fn data_moves_only_in_a_cluster_that_is_whole_and_at_rest() {
        assert_eq!(obstacle(&map()), None);
        let refused = |change: fn(&mut ClusterMap), word: &str| {
            let mut map = map();
            change(&mut map);
            let why = obstacle(&map).unwrap_or_default();
            assert!(why.contains(word), "{why}");
        };
        refused(|map| map.feature_level = 2, "upgrade");
        refused(|map| map.disks[0].state = State::Failed, "3 placement groups wait");
        refused(|map| map.disks[1].leaving = true, "being emptied");
        refused(|map| map.nodes[2].state = State::Down, "s3/d0 does not serve");
        refused(|map| map.nodes[2].state = State::Suspect, "s3 does not answer");
        let move_slot = |map: &mut ClusterMap| {
            map.pgs[0].disks[1] = DiskId(3);
            map.pgs[0].moved = vec![MovedSlot { slot: 1, since: 2, from: Some(DiskId(2)), settled: false }];
        };
        refused(move_slot, "moves away from s2/d0");
        let rebuild_slot = |map: &mut ClusterMap| {
            map.pgs[0].moved = vec![MovedSlot { slot: 1, since: 2, from: None, settled: false }];
        };
        refused(rebuild_slot, "still being rebuilt");
    }

    #[test]
    fn the_amount_is_the_share_of_the_slots_in_what_their_disks_hold() {
        let map = map();
        let mut group = map.pgs[0].clone();
        group.moved = vec![MovedSlot { slot: 1, since: 2, from: Some(DiskId(2)), settled: false }];
        assert_eq!(bytes_to_move(&map, &[group.clone(), group]), 4 << 30);
    }
}
