//! Changes the members of a further set, as the leader of the system group. The set's shards follow by moves.

use crate::node::splits::{await_planned, decide};
use crate::node::voter::Inner;
use crate::raft::message::{Change, Learner};
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord, State};
use plinth_protocol::cluster::ranges::ShardCommand;
use plinth_protocol::cluster::sets::{MetaSet, SET_NODES_MAX, SET_NODES_MIN};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, NodeId};
use std::time::Duration;
use tokio::time::Instant;

/// How long the shards of a set may take to let a node go, and the pause between two looks.
const RELEASE_MAX: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(100);

fn conflict<T>(text: String) -> Result<T, Failure> {
    Err(Failure::new(FailureKind::Conflict, text))
}

fn is_up(inner: &Inner, map: &ClusterMap, node: NodeId) -> bool {
    map.node(node).is_some_and(|record| record.state == State::Up) && inner.voter_registry.refusal_of(node).is_none()
}

/// Returns whether a node may be sent a shard.
pub(super) fn is_fit(inner: &Inner, map: &ClusterMap, node: NodeId) -> bool {
    let room = &inner.wires.room;
    is_up(inner, map, node) && !if node == inner.config.node { room.is_short() } else { room.is_peer_short(node) }
}

fn nodes_of(map: &ClusterMap, number: u32) -> Vec<NodeId> {
    map.sets.iter().filter(|set| set.number == number).flat_map(|set| set.nodes.clone()).collect()
}

/// Makes a node a learner of the system group, and then a member of a set. The caller holds the lock on the voters.
pub(crate) async fn join(inner: &Inner, map: &ClusterMap, record: &NodeRecord, number: u32) -> Result<String, Failure> {
    let (node, name, mut nodes) = (record.node, &record.name, nodes_of(map, number));
    if nodes.len() >= SET_NODES_MAX {
        return conflict(format!("a set has at most {SET_NODES_MAX} nodes. Nothing was changed"));
    }
    let neighbour = nodes.iter().filter_map(|other| map.node(*other)).find(|other| other.domain == record.domain);
    let warning = neighbour.map(|other| format!(". It shares the failure domain {} with {}", other.domain, other.name));
    nodes.push(node);
    nodes.sort();
    let (system, count) = (inner.group(GROUP_SYSTEM)?, nodes.len());
    let joined = async {
        system.raft.change(Change::AddLearner(Learner { node, address: record.address.clone() })).await?;
        decide(inner, ShardCommand::SetNodes(MetaSet { number, nodes })).await
    };
    match joined.await {
        Ok(_) => {}
        // The set may have it. The next leader is asked again.
        Err(failure) if matches!(failure.kind, FailureKind::NotLeader | FailureKind::Unknown) => return Err(failure),
        Err(failure) => {
            system.raft.change(Change::Remove(node)).await?;
            return conflict(format!("{name} was not added: {}; nothing was changed", failure.text));
        }
    }
    let next = match map.shards.iter().filter(|shard| shard.destination() == number).count() {
        0 if count < SET_NODES_MIN => format!("it takes shards once it has {SET_NODES_MIN}"),
        0 => "it takes shards as they grow, or by plinth shard move".to_owned(),
        shards => format!("{name} copies {shards} shards now, see plinth shard list"),
    };
    let size = if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") };
    Ok(format!("{name} belongs to set {number}, which has {size}: {next}{}", warning.unwrap_or_default()))
}

/// Takes a node out of its further set, if it has one, and waits until no shard there counts on it. It stays a learner of the
/// system group meanwhile, since it may lead such a shard. The caller holds the lock on the voters.
pub(crate) async fn release(inner: &Inner, node: NodeId) -> Result<(), Failure> {
    let (map, name) = (await_planned(inner).await?, inner.voter_registry.name(node));
    if let Some(set) = map.sets.iter().find(|set| set.nodes.contains(&node)) {
        let (number, count) = (set.number, set.nodes.len());
        let nodes: Vec<NodeId> = set.nodes.iter().copied().filter(|other| *other != node).collect();
        let up = |nodes: &[NodeId]| nodes.iter().filter(|other| is_up(inner, &map, **other)).count();
        let has_shards = map.shards.iter().any(|shard| shard.set() == number);
        if has_shards && up(&set.nodes) * 2 <= count {
            return conflict(format!("set {number} has no majority: bring its nodes back, or see plinth raft recover"));
        }
        if has_shards && !nodes.is_empty() && up(&nodes) * 2 <= nodes.len() {
            let (left, up) = (nodes.len(), up(&nodes));
            return conflict(format!("of the {left} nodes of set {number} that would be left only {up} are up"));
        }
        decide(inner, ShardCommand::SetNodes(MetaSet { number, nodes })).await?;
    } else if map.voters.contains(&node) {
        return Ok(());
    }
    let end = Instant::now() + RELEASE_MAX;
    loop {
        let shards = inner.cluster_map().await?.shards;
        match shards.iter().find(|shard| shard.moving.is_some() && shard.hosts().any(|host| host == node)) {
            None => return Ok(()),
            Some(shard) if Instant::now() >= end => {
                let text = format!("{name} still takes part in {}, which moves", shard.group);
                return conflict(format!("{text}: see plinth shard list, and repeat this afterwards"));
            }
            Some(_) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
}
