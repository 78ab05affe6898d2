//! The task by which the system group's leader finds closed placement groups that have become empty, and removes them.
//! `state/repair/empty_groups.rs` says why that is safe.

use crate::node::questions::{self, Groups, Question, Unused};
use crate::node::splits::COMMAND_MAX;
use crate::node::voter::Inner;
use plinth_protocol::cluster::map::{ClusterMap, Feature};
use plinth_protocol::cluster::ranges::ShardCommand;
use plinth_protocol::meta::{MOVED_GROUPS_MAX, Outcome};
use plinth_protocol::{Failure, GROUP_SYSTEM, PgId};
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::Instant;

/// Looks in the time for which a closed group stays, and the bounds of the pause between two.
const LOOKS_PER_STAY: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// After a look the leader rests at least so many times as long as the look took.
const REST_FACTOR: u32 = 10;

/// Removes empty groups whenever this node leads the system group, for as long as it lives.
pub(crate) async fn run(node: Weak<Inner>) {
    let (mut closed_since, mut pause) = (BTreeMap::new(), PAUSE_MIN);
    loop {
        tokio::time::sleep(pause).await;
        let Some(inner) = node.upgrade() else { return };
        let (stay, now) = (Duration::from_millis(inner.config.limits.closed_ms), Instant::now());
        let leads = inner.group(GROUP_SYSTEM).is_ok_and(|open| open.raft.is_leader());
        if leads
            && inner.level() >= Feature::GroupRemoval.level()
            && let Ok(map) = inner.cluster_map().await
        {
            let closed = map.pgs.iter().filter(|pg| pg.closed);
            closed_since = closed.map(|pg| (pg.pg, closed_since.get(&pg.pg).copied().unwrap_or(now))).collect();
            let due = closed_since.iter().filter(|(_, since)| now - **since >= stay).map(|(pg, _)| *pg);
            if let Err(failure) = remove(&inner, &map, due.collect()).await {
                tracing::debug!(%failure, "empty placement groups not removed yet; retrying");
            }
        }
        pause = (stay / LOOKS_PER_STAY).clamp(PAUSE_MIN, PAUSE_MAX).max(now.elapsed() * REST_FACTOR);
    }
}

async fn remove(inner: &Inner, map: &ClusterMap, closed: Vec<PgId>) -> Result<(), Failure> {
    for part in confirmed(inner, map, closed, Question::Unused).await?.chunks(MOVED_GROUPS_MAX) {
        let sealed = confirmed(inner, map, part.to_vec(), Question::Seal).await?;
        if !sealed.is_empty()
            && let Outcome::Changed(count @ 1..) =
                inner.command(GROUP_SYSTEM, ShardCommand::RemoveGroups(sealed).into(), COMMAND_MAX).await?
        {
            tracing::info!(event = "groups_removed", count, "empty placement groups have left the map");
        }
    }
    Ok(())
}

/// Returns the groups that every shard confirms.
async fn confirmed(
    inner: &Inner,
    map: &ClusterMap,
    mut ids: Vec<PgId>,
    question: fn(Groups) -> Question,
) -> Result<Vec<PgId>, Failure> {
    for shard in &map.shards {
        if ids.is_empty() {
            break;
        }
        let unused: Unused = questions::ask(inner, shard.group, question(Groups { ids })).await?;
        ids = if super::settling::is_ahead(unused.child, map) { Vec::new() } else { unused.ids };
    }
    Ok(ids)
}
