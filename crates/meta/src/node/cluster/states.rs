//! State changes of disks and nodes, as the system group's leader commits them. The leader also ends disk marks,
//! cordons and node denials when they expire.

use crate::node::voter::Inner;
use plinth_protocol::cluster::map::{ClusterMap, Feature, State};
use plinth_protocol::meta::{ClusterCommand, DecideState, Member, Outcome, Query, Reply, SetDiskState, SetNodeState};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM};
use std::time::Duration;

/// How long one change may take.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(5);

/// Commits a state; with its reason if all voters can read that.
pub(crate) async fn decide(inner: &Inner, member: Member, state: State, reason: &str) -> Result<(), Failure> {
    let command = match member {
        _ if inner.level() >= Feature::StateNotes.level() => {
            ClusterCommand::DecideState(DecideState { member, state, reason: reason.into() })
        }
        Member::Disk(disk) => {
            ClusterCommand::SetDiskState(SetDiskState { disk, state: Some(state), used_bytes: None, quarantined: None })
        }
        Member::Node(node) => ClusterCommand::SetNodeState(SetNodeState { node, state }),
    };
    match inner.command(GROUP_SYSTEM, command.into(), CHANGE_TIME_MAX).await? {
        Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
        _ => Ok(()),
    }
}

/// Proposes to end the marks that are due. Apply checks that again: a hint may come in between.
pub(crate) async fn end_ejections(inner: &Inner, map: &ClusterMap) {
    let Ok(system) = inner.group(GROUP_SYSTEM) else { return };
    for disk in map.disks.iter().filter(|disk| disk.ejection().is_some()) {
        let Ok(Reply::State(note)) = system.raft.shard().reader().query(&Query::State(Member::Disk(disk.disk))) else {
            continue;
        };
        let is_up = disk.state == State::Up && map.node(disk.node).is_some_and(|node| node.state == State::Up);
        if is_up && note.ejection.is_some_and(|ejection| system.proposer.now(None) < ejection.until) {
            continue;
        }
        match inner.command(GROUP_SYSTEM, ClusterCommand::EndEjection(disk.disk).into(), CHANGE_TIME_MAX).await {
            Ok(Outcome::Changed(1)) => {
                tracing::info!(event = "disk_readmitted", name = disk.name, "disk is no longer avoided")
            }
            Ok(_) => {}
            Err(failure) => return tracing::debug!(name = disk.name, %failure, "mark not ended yet; retrying"),
        }
    }
}

/// Proposes to end the cordons and denials that are due. Apply checks that again: a request may come in between.
pub(crate) async fn end_restrictions(inner: &Inner, map: &ClusterMap) {
    let Ok(system) = inner.group(GROUP_SYSTEM) else { return };
    for node in map.nodes.iter().map(|node| node.node) {
        let Ok(Reply::State(note)) = system.raft.shard().reader().query(&Query::State(Member::Node(node))) else {
            continue;
        };
        if ![note.cordon_ends, note.denial_ends].into_iter().flatten().any(|ends| ends <= system.proposer.now(None)) {
            continue;
        }
        match inner.command(GROUP_SYSTEM, ClusterCommand::EndRestrictions(node).into(), CHANGE_TIME_MAX).await {
            Ok(Outcome::Changed(1..)) => {
                tracing::info!(event = "restriction_ended", %node, "the time of a cordon or a denial is over")
            }
            Ok(_) => {}
            Err(failure) => return tracing::debug!(%node, %failure, "restriction not ended yet; retrying"),
        }
    }
}
