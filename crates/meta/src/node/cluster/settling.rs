//! Confirms with the object shards that moved slots have all their fragments, before the cluster map relies on these
//! slots.
//!
//! The leader of the system group reads its own node's replicas of the shards. They hold only committed state, so a
//! lagging replica can delay a decision, but never cause an early one. For the shards of other sets it asks their leaders.

use crate::node::questions::{self, Question, Settled, Whole};
use crate::node::voter::Inner;
use plinth_protocol::cluster::map::{ClusterMap, Feature, ShardRecord};
use plinth_protocol::meta::{ClusterCommand, MOVED_GROUPS_MAX, Query, Reply};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId};
use plinth_state::repair::rebuilt::Rebuilt;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::Instant;

/// How long a command of the leader's own may take.
const COMMAND_MAX: Duration = Duration::from_secs(5);
/// How often the leader looks for slots that are rebuilt.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// After a look it rests at least so many times as long as the look took.
const REST_FACTOR: u32 = 10;

fn own_map(inner: &Inner) -> Result<ClusterMap, Failure> {
    match inner.group(GROUP_SYSTEM)?.raft.shard().reader().query(&Query::Map(None))? {
        Reply::Map(map) => Ok(map),
        _ => Err(Failure::new(FailureKind::Unavailable, "the shards are not known here yet")),
    }
}

/// Returns whether a shard has given keys to one that a map lacks. What has just been read of it then leaves those out.
pub(super) fn is_ahead(child: Option<GroupId>, map: &ClusterMap) -> bool {
    child.is_some_and(|child| map.shards.iter().all(|known| known.group != child))
}

fn is_elsewhere(inner: &Inner, map: &ClusterMap, shard: &ShardRecord) -> bool {
    !map.sets.is_empty() && (shard.moving.is_some() || !shard.voters.contains(&inner.config.node))
}

/// Fails with `Conflict` unless every shard confirms a gateway's word that these moves have ended.
pub(crate) async fn check_end(inner: &Inner, moves: u64) -> Result<(), Failure> {
    let map = own_map(inner)?;
    let has_copies = map.has_copies_to_delete();
    for shard in &map.shards {
        let group = shard.group;
        let state = match is_elsewhere(inner, &map, shard) {
            true => questions::ask(inner, group, Question::Settled(group)).await?,
            false => Settled::of(&inner.group(group)?.raft.shard().reader())?,
        };
        let is_settled = map.slot_moves() == moves && state.moves == Some(moves);
        if !is_settled || (has_copies && !state.is_clean) || is_ahead(state.child, &map) {
            return Err(Failure::new(FailureKind::Conflict, format!("{group} has not finished these moves of slots")));
        }
    }
    Ok(())
}

/// Settles rebuilt slots whenever this node leads the system group, for as long as it lives.
pub(crate) async fn run(node: Weak<Inner>) {
    let mut rest = LOOK_EVERY;
    loop {
        tokio::time::sleep(std::mem::replace(&mut rest, LOOK_EVERY)).await;
        let Some(inner) = node.upgrade() else { return };
        if inner.level() >= Feature::EarlySettling.level()
            && inner.group(GROUP_SYSTEM).is_ok_and(|open| open.raft.is_leader())
        {
            match settle_rebuilt(&inner).await {
                Ok(looked) => rest = rest.max(looked * REST_FACTOR),
                Err(failure) => tracing::debug!(%failure, "rebuilt slots not settled yet; retrying"),
            }
        }
    }
}

/// Returns how long it took to read the shards.
async fn settle_rebuilt(inner: &Inner) -> Result<Duration, Failure> {
    let (map, began) = (own_map(inner)?, Instant::now());
    let mut rebuilt = Rebuilt::of(&map);
    for shard in &map.shards {
        if rebuilt.is_empty() {
            break;
        }
        let child = if is_elsewhere(inner, &map, shard) {
            let whole: Whole = questions::ask(inner, shard.group, Question::Whole(shard.group)).await?;
            rebuilt.keep_only(&whole.slots);
            whole.child
        } else {
            let reader = inner.group(shard.group)?.raft.shard().reader();
            let read = reader.clone();
            let keep = move || Ok(read.keep_rebuilt(&mut rebuilt).map(|()| rebuilt));
            rebuilt = inner.wires.env.blocking(keep).await??;
            reader.child()
        };
        if is_ahead(child, &map) {
            return Ok(began.elapsed());
        }
    }
    let looked = began.elapsed();
    for part in rebuilt.slots().chunks(MOVED_GROUPS_MAX) {
        inner.command(GROUP_SYSTEM, ClusterCommand::SettleRebuilt(part.to_vec()).into(), COMMAND_MAX).await?;
    }
    Ok(looked)
}
