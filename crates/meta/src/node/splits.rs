//! Carries splits of shards out. No voter keeps anything about one in memory: each step follows from the rows.
//!
//! 1. An operator or the shard's leader (`wishes.rs`) has the system group record a plan.
//! 2. The shard's leader sees the plan in its own replica of the system group, and commits `Split`.
//! 3. Each replica makes one of the new shard (`raft/child.rs`) and opens it. The voter that leads the parent stands for election.
//! 4. The new shard's leader has the system group enter it into the map. Its keys are served again from here on.
//! 5. Both leaders trim.

pub(super) mod children;
pub(crate) mod load;
mod wishes;

use super::questions::{self, Middle, Question};
use super::voter::{Inner, OpenGroup};
use crate::mutex::lock;
use crate::raft::message::RaftCall;
use plinth_protocol::cluster::map::{Feature, ShardRecord};
use plinth_protocol::cluster::ranges::{PlanSplit, ShardCommand, ShardRange, Split, SplitRequest, range_of};
use plinth_protocol::meta::{Outcome, RefusalKind};
use plinth_protocol::replication::outside_commit_folder;
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId};
use plinth_transport::Peer;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two looks of a shard's leader, and between two steps while there is work.
const LOOK_EVERY: Duration = Duration::from_millis(250);
const STEP_PAUSE: Duration = Duration::from_millis(10);
/// The pace of a trim. Requests wait behind a step, so short steps keep their latency low. A busy shard gets to fewer steps, and
/// longer ones then keep the pace.
const TRIM_ROWS_PER_MS: u32 = 25;
/// For how long a new replica looks as often as if there were work: it may be elected, and its keys wait for the map.
const YOUTH: Duration = Duration::from_secs(3);
/// How long a command may take.
pub(super) const COMMAND_MAX: Duration = Duration::from_secs(10);

/// Returns whether a message may open an empty replica of a group.
///
/// A replica that a split is about to make here must not be forestalled: an empty one would need a copy of all rows. But a voter
/// that has passed the split by a snapshot of the parent makes none, and the new shard may need its vote.
pub(super) fn may_open(inner: &Inner, group: GroupId, call: RaftCall) -> bool {
    let is_data = matches!(call, RaftCall::Append | RaftCall::SnapshotBegin);
    let open = inner.open_groups();
    let ranges: Vec<ShardRange> = open.iter().filter_map(|it| it.raft.shard().reader().part().ok()?.range).collect();
    if ranges.is_empty() && lock(&inner.absent).is_empty() {
        return is_data;
    }
    let start = inner.own_shards().iter().find_map(|shard| match &shard.split {
        Some(split) if split.child == group => Some(split.at.clone()),
        _ => (shard.group == group).then(|| shard.start.clone()),
    });
    if ranges.is_empty() && start.is_none() {
        return is_data;
    }
    let is_passed = start.is_some_and(|start| !ranges.iter().any(|range| range.contains(start.place())));
    is_passed && (is_data || matches!(call, RaftCall::Vote | RaftCall::PreVote))
}

/// Does what the leader of a shard has to do for splits, for as long as the replica lives.
pub(super) async fn tend(node: Weak<Inner>, group: GroupId) {
    let (opened, mut wishes, mut is_busy) = (Instant::now(), wishes::Wishes::default(), true);
    let mut looked = opened;
    loop {
        tokio::time::sleep(if is_busy { STEP_PAUSE } else { LOOK_EVERY }).await;
        let since_last = std::mem::replace(&mut looked, Instant::now()).elapsed();
        let Some(inner) = node.upgrade() else { return };
        let Ok(open) = inner.group(group) else { continue };
        let is_split_off = || open.raft.shard().reader().part().is_ok_and(|part| part.is_trimming);
        is_busy = opened.elapsed() < YOUTH && is_split_off();
        if open.raft.is_leader() && open.raft.shard().damage().is_none() && inner.level() >= Feature::Splits.level() {
            match step(&inner, &open, &mut wishes, since_last).await {
                Ok(has_worked) => is_busy = has_worked,
                Err(failure) => tracing::debug!(%group, %failure, "a step of a split failed; retrying"),
            }
        }
    }
}

/// Takes the next step; returns whether there was one.
async fn step(
    inner: &Arc<Inner>,
    open: &OpenGroup,
    wishes: &mut wishes::Wishes,
    since_last: Duration,
) -> Result<bool, Failure> {
    let (group, part, shards) = (open.raft.group, open.raft.shard().reader().part()?, inner.own_shards());
    let Some(range) = part.range else {
        let founded = range_of(&shards, group).filter(|range| range.parent.is_none());
        let Some(range) = founded else { return Ok(false) };
        // After a recovery from one voter the map may have splits that the shard has lost. It does them again.
        let founding: Vec<ShardRecord> = shards.iter().filter(|shard| shard.parent.is_none()).cloned().collect();
        let range = range_of(&founding, group).unwrap_or(range);
        return inner.command(group, ShardCommand::LearnRange(range).into(), COMMAND_MAX).await.map(|_| true);
    };
    if let Some(parent) = range.parent.filter(|_| shards.iter().all(|shard| shard.group != group)) {
        tell_system(inner, ShardCommand::Publish(Split { parent, child: group, at: range.start })).await?;
        return Ok(true);
    }
    let command = match due_split(&shards, group, &range) {
        Some(split) => ShardCommand::Split(split),
        None if part.is_trimming && inner.level() < Feature::ShortTrims.level() => ShardCommand::Trim,
        None if part.is_trimming => {
            ShardCommand::TrimRows(since_last.clamp(STEP_PAUSE, LOOK_EVERY).as_millis() as u32 * TRIM_ROWS_PER_MS)
        }
        None => {
            if let Some(plan) = wishes.due(inner, open, range).await? {
                tell_system(inner, ShardCommand::Plan(plan.clone())).await?;
                tracing::info!(event = "shard_splits", %group, reason = plan.reason, "a shard is split");
            }
            return Ok(false);
        }
    };
    inner.command(group, command.into(), COMMAND_MAX).await.map(|_| true)
}

/// Returns the first split that the map has for a shard, and that the shard has not done.
fn due_split(shards: &[ShardRecord], parent: GroupId, range: &ShardRange) -> Option<Split> {
    let entered = shards.iter().filter(|shard| shard.parent == Some(parent));
    let entered = entered.map(|shard| Split { parent, child: shard.group, at: shard.start.clone() });
    let planned =
        shards.iter().filter(|shard| shard.group == parent).filter_map(|shard| shard.split.as_deref().cloned());
    entered.chain(planned).filter(|split| range.splits_at(&split.at)).min_by_key(|split| split.child)
}

/// Has the leader of the system group decide a step of a split or a move.
pub(super) async fn tell_system(inner: &Arc<Inner>, command: ShardCommand) -> Result<(), Failure> {
    let leader = inner.group(GROUP_SYSTEM)?.raft.moment().leader;
    let node = leader.ok_or_else(|| Failure::new(FailureKind::Unavailable, "the system group has no leader"))?;
    if node == inner.config.node {
        return decide(inner, command).await.map(drop);
    }
    let peer = Peer { node, incarnation: None, address: inner.voter_registry.address(node).unwrap_or_default() };
    inner.wires.call(&peer, GROUP_SYSTEM, RaftCall::Shard, command.to_bytes(), Vec::new(), COMMAND_MAX).await.map(drop)
}

/// Commits a step of a split or a move, as the leader of the system group.
pub(super) async fn decide(inner: &Inner, command: ShardCommand) -> Result<Outcome, Failure> {
    // A new shard inherits its parent's members, and a move copies those of a set. So neither is planned while a
    // voter is being added or removed.
    let busy =
        |_| Failure::new(FailureKind::Conflict, "a metadata node is being added or removed: try again afterwards");
    let is_plan = matches!(command, ShardCommand::Plan(_) | ShardCommand::PlanMove(_));
    let _alone = is_plan.then(|| inner.voters.try_lock()).transpose().map_err(busy)?;
    match inner.command(GROUP_SYSTEM, command.into(), COMMAND_MAX).await? {
        Outcome::Refused(refusal) if refusal.kind == RefusalKind::NoSuchBucket => {
            Err(Failure::new(FailureKind::NotFound, refusal.text))
        }
        Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
        outcome => Ok(outcome),
    }
}

/// Plans the split that an operator asks for.
pub(super) async fn plan(inner: &Arc<Inner>, request: SplitRequest) -> Result<Box<Split>, Failure> {
    let map = inner.cluster_map().await?;
    let at = match request {
        SplitRequest::At(mut at) => {
            at.key = outside_commit_folder(&at.key).to_owned();
            at
        }
        SplitRequest::Middle(group) => {
            let absent = || Failure::new(FailureKind::NotFound, format!("{group} is no shard; see plinth shard list"));
            let range = range_of(&map.shards, group).ok_or_else(absent)?;
            let text =
                format!("{group} has too few keys to be halved, or one atomic bucket. Name a place: --bucket, --key");
            let middle = match map.sets.is_empty() {
                true => wishes::middle(inner, &*inner.group(group)?, range).await?,
                false => questions::ask::<Middle>(inner, group, Question::Middle(range)).await?.at,
            };
            middle.ok_or_else(|| Failure::new(FailureKind::Conflict, text))?
        }
    };
    match decide(inner, ShardCommand::Plan(PlanSplit { at, reason: String::new() })).await? {
        Outcome::Split(split) => Ok(split),
        _ => Err(Failure::new(FailureKind::Internal, "a plan was answered without its split")),
    }
}

/// Waits until every planned shard is in the map. The caller holds the lock on the voters, so no further one is planned.
pub(super) async fn await_planned(inner: &Inner) -> Result<plinth_protocol::cluster::map::ClusterMap, Failure> {
    let end = Instant::now() + COMMAND_MAX;
    loop {
        let map = inner.cluster_map().await?;
        match map.shards.iter().find(|shard| shard.split.is_some()) {
            None => return Ok(map),
            Some(shard) if Instant::now() >= end => {
                let text = format!("{} is being split. Nothing was changed; see plinth shard list", shard.group);
                return Err(Failure::new(FailureKind::Conflict, text));
            }
            Some(_) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
}
