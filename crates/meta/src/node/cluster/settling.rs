//! Confirms with the object shards that moved slots have all their fragments, before the cluster map relies on these
//! slots.
//!
//! The leader of the system group reads its own node's replicas of the shards. They hold only committed state, so a
//! lagging replica can delay a decision, but never cause an early one.

use crate::node::voter::Inner;
use plinth_protocol::cluster::map::{ClusterMap, Feature};
use plinth_protocol::meta::{ClusterCommand, Command, MOVED_GROUPS_MAX, Mutation, Query, Reply};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM};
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
fn is_ahead(shard: &plinth_state::Reader<plinth_state::Database>, map: &ClusterMap) -> bool {
    shard.child().is_some_and(|child| map.shards.iter().all(|known| known.group != child))
}

/// Fails with `Conflict` if a gateway says that moves have ended, and a shard does not confirm it.
pub(crate) fn check_end(inner: &Inner, mutation: &Mutation) -> Result<(), Failure> {
    let Command::Cluster(ClusterCommand::EndMoves(moves)) = mutation.command else { return Ok(()) };
    let map = own_map(inner)?;
    let has_copies = map.has_copies_to_delete();
    for group in map.shards.iter().map(|shard| shard.group) {
        let reader = inner.group(group)?.raft.shard().reader();
        // In this order: a shard that has settled leaves no more copies behind.
        let is_settled = map.slot_moves() == moves && reader.settled_moves()? == Some(moves);
        let is_clean =
            matches!(reader.query(&Query::ShardStat)?, Reply::ShardStat(stat) if stat.leftovers != Some(true));
        if !is_settled || (has_copies && !is_clean) || is_ahead(&reader, &map) {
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
        let reader = inner.group(shard.group)?.raft.shard().reader();
        let read = reader.clone();
        rebuilt = inner.wires.env.blocking(move || Ok(read.keep_rebuilt(&mut rebuilt).map(|()| rebuilt))).await??;
        if is_ahead(&reader, &map) {
            return Ok(began.elapsed());
        }
    }
    let looked = began.elapsed();
    for part in rebuilt.slots().chunks(MOVED_GROUPS_MAX) {
        inner.command(GROUP_SYSTEM, ClusterCommand::SettleRebuilt(part.to_vec()).into(), COMMAND_MAX).await?;
    }
    Ok(looked)
}
