//! Moves shards between sets of metadata nodes. No node keeps anything about a move in memory: each step follows from the rows.
//!
//! 1. An operator or the system group's leader (`balance.rs`) has the system group record where the shard is to live.
//! 2. The shard's leader adds those nodes as learners, one by one. Each copies the rows (`replicas.rs`).
//! 3. It exchanges the voters in one joint change, and hands the shard to a new one.
//! 4. That one removes the old members, and has the system group end the move.
//! 5. The old nodes drop their replicas.

pub(super) mod balance;
pub(super) mod members;
pub(super) mod replicas;

use super::questions::{self, Question};
use super::splits::{COMMAND_MAX, decide, tell_system};
use super::voter::{Inner, OpenGroup};
use plinth_protocol::cluster::map::ShardRecord;
use plinth_protocol::cluster::ranges::ShardCommand;
use plinth_protocol::cluster::sets::{EndMove, FIRST_SET, PlanMove};
use plinth_protocol::meta::Recovery;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, NodeId};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Pause between two looks at the map, and between two steps while a shard moves.
const LOOK_EVERY: Duration = Duration::from_millis(500);
const STEP_PAUSE: Duration = Duration::from_millis(50);

/// Takes the steps of the moves of the shards that this node leads, for as long as it lives.
pub(super) async fn run(node: Weak<Inner>) {
    let mut is_busy = false;
    loop {
        tokio::time::sleep(if std::mem::take(&mut is_busy) { STEP_PAUSE } else { LOOK_EVERY }).await;
        let Some(inner) = node.upgrade() else { return };
        if inner.own_sets().len() < 2 {
            continue;
        }
        if let Err(failure) = tell_recovery(&inner).await {
            tracing::debug!(%failure, "the recovery of the set is not recorded yet; retrying");
        }
        let shards = inner.own_shards();
        let moving = shards.iter().filter(|shard| shard.moving.is_some());
        let led = moving.filter_map(|shard| inner.group(shard.group).ok()).filter(|open| open.raft.is_leader());
        let steps = led.map(|open| {
            let inner = &inner;
            async move {
                if let Ok(Err(failure)) = tokio::time::timeout(COMMAND_MAX, step(inner, &open)).await {
                    tracing::debug!(group = %open.raft.group, %failure, "a step of a move failed; retrying");
                }
            }
        });
        is_busy = !futures_util::future::join_all(steps).await.is_empty();
    }
}

/// Takes the next step of a shard's move.
///
/// The own replica of the system group may show a move that has been replaced, so its leader is asked. The shard's leader confirms
/// itself afterwards, in the same term: then no other one has acted on a later plan.
async fn step(inner: &Arc<Inner>, open: &OpenGroup) -> Result<(), Failure> {
    let (group, term) = (open.raft.group, open.raft.moment().term);
    let shard: ShardRecord = questions::ask(inner, GROUP_SYSTEM, Question::Record(group)).await?;
    open.raft.read_index().await?;
    let Some(moving) = shard.moving.filter(|_| open.raft.moment().term == term) else { return Ok(()) };
    if open.raft.step_towards(&moving.to.nodes).await? {
        tell_system(inner, ShardCommand::EndMove(EndMove { group, planned: moving.planned })).await?;
        tracing::info!(event = "shard_moved", %group, set = moving.to.number, "a shard has moved");
    }
    Ok(())
}

/// Tells the system group that this node's set goes on from it alone, while the map still has nodes that its recovery gave up.
async fn tell_recovery(inner: &Arc<Inner>) -> Result<(), Failure> {
    let node = inner.config.node;
    let own = inner.own_sets().into_iter().find(|set| set.number != FIRST_SET && set.nodes.contains(&node));
    let nodes = own.into_iter().flat_map(|set| set.nodes);
    let lost: Vec<NodeId> = nodes.filter(|other| inner.voter_registry.has_given_up(*other)).collect();
    if lost.is_empty() {
        return Ok(());
    }
    let held = inner.open_groups().into_iter().map(|open| open.raft.status());
    let groups = held.filter(|status| status.voters == [node]).map(|status| status.group).collect();
    let recovery = Recovery { node, lost, at_ms: (inner.config.env.clock)(), groups };
    tell_system(inner, ShardCommand::RecoverSet(recovery)).await
}

/// Plans the move that an operator asks for.
pub(super) async fn plan(inner: &Inner, plan: PlanMove) -> Result<String, Failure> {
    let (map, PlanMove { group, set, .. }) = (inner.cluster_map().await?, &plan);
    let absent = || Failure::new(FailureKind::NotFound, format!("{group} is no shard; see plinth shard list"));
    let shard = map.shards.iter().find(|shard| shard.group == *group).ok_or_else(absent)?;
    // A move to the shard's own set takes another one back, which a node that is away may have stalled.
    if !shard.concerns(*set)
        && let Some(to) = map.all_sets().into_iter().find(|to| to.number == *set)
        && let Some(node) = to.nodes.iter().find(|node| !members::is_fit(inner, &map, **node))
    {
        let name = inner.voter_registry.name(*node);
        let text = format!("{name} of set {set} is away or has no room. Nothing was changed; see plinth status");
        return Err(Failure::new(FailureKind::Conflict, text));
    }
    let text = format!("{group} moves to set {set}");
    decide(inner, ShardCommand::PlanMove(plan)).await.map(|_| text)
}
