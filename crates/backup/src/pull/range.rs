//! Decides which shards a backup has: the range of the agent's grant, and the shards that the agent is still handing
//! over to others.

use super::groups;
use super::outcome::{Progress, PullError, unexpected};
use super::rows::{QUERY_TIME_MAX, ask};
use futures_util::future::try_join_all;
use plinth_client::Client;
use plinth_protocol::backup::archive::GrantRow;
use plinth_protocol::backup::joint::AgentRange;
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::cluster::map::ShardRecord;
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId, Role};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Pause between two looks at a shard that is removing the other half of a split.
const TRIM_PAUSE: Duration = Duration::from_millis(250);

/// Returns a group's copy of the agent's grant, if it has one.
pub(super) async fn own_row(client: &Client, group: GroupId) -> Result<Option<GrantRow>, Failure> {
    let grants = client.grants(group, Instant::now() + QUERY_TIME_MAX).await?;
    Ok(grants.rows.into_iter().find(|row| row.grant.domain == client.config().node))
}

/// Returns the failure for a group that lacks the agent's grant.
pub(super) fn no_grant(group: GroupId) -> Failure {
    Failure::new(FailureKind::Denied, format!("{group} has no such grant: run plinth backup grant again"))
}

/// Returns the shards of the next backup. `saved` is the range of the last one.
pub(super) async fn choose(client: &Client, saved: Option<&ShardSpan>) -> Result<ShardSpan, PullError> {
    let rows = client.grants(GROUP_SYSTEM, Instant::now() + QUERY_TIME_MAX).await?.rows;
    let own = rows.iter().find(|row| row.grant.domain == client.config().node).ok_or_else(|| no_grant(GROUP_SYSTEM))?;
    if own.grant.shards.is_none() {
        return Ok(ShardSpan::WHOLE);
    }
    // The grants may name a shard that was split off a moment ago.
    client.refresh_map().await?;
    let map = client.map();
    let granted = own.span(&map.shards).ok_or_else(|| unexpected("Grants, with an unknown shard"))?;
    let is_handing_over = own.handing_over(&rows, &map.shards).is_some_and(|pending| !pending.is_empty());
    let Some(saved) = saved.filter(|_| is_handing_over) else { return Ok(granted) };
    let Ok([both]) = <[ShardSpan; 1]>::try_from(ShardSpan::union([saved, &granted])) else { return Ok(granted) };
    // An earlier handover may have ended since the last backup. Its shards lack the grant, and the range stops at them.
    let has_grant = async |shard: &ShardRecord| match both.has_shard(shard) && !granted.has_shard(shard) {
        true => Ok::<_, Failure>(own_row(client, shard.group).await?.is_some()),
        false => Ok(granted.has_shard(shard)),
    };
    let usable = try_join_all(Vec::from_iter(map.shards.iter().map(has_grant))).await?;
    let around = runs(&map.shards, &usable).into_iter().map(|(span, _)| span).find(|span| span.includes(&granted));
    Ok(around.unwrap_or(granted))
}

/// Returns the longest possible ranges of chosen shards, each with its number of shards. `chosen` has a flag for each shard.
pub(super) fn runs(shards: &[ShardRecord], chosen: &[bool]) -> Vec<(ShardSpan, usize)> {
    let mut runs = Vec::new();
    let mut start = 0;
    for alike in chosen.chunk_by(|one, next| one == next) {
        let end = start + alike.len();
        runs.extend(alike[0].then(|| (ShardSpan::of_positions(shards, start..end), alike.len())));
        start = end;
    }
    runs
}

/// Returns the name and the range of every backup agent, so that a restore can say which agents have a bucket. The list
/// is empty if no agent has a range.
pub(super) async fn of_all_agents(client: &Client) -> Result<Vec<AgentRange>, PullError> {
    let rows = client.grants(GROUP_SYSTEM, Instant::now() + QUERY_TIME_MAX).await?.rows;
    if rows.iter().all(|row| row.grant.shards.is_none()) {
        return Ok(Vec::new());
    }
    client.refresh_map().await?;
    let map = client.map();
    let agents = rows.into_iter().filter(|row| row.grant.role == Role::Backup);
    Ok(agents.filter_map(|row| Some(AgentRange { shards: row.span(&map.shards)?, name: row.grant.name })).collect())
}

/// Waits until no shard of a partial range has rows of the other half of a split. That half may belong to another
/// agent, and nothing would keep the stripes of those rows for this one.
pub(super) async fn await_trims(
    client: &Client,
    span: &ShardSpan,
    progress: &watch::Sender<Progress>,
) -> Result<(), PullError> {
    let mut clean = vec![GROUP_SYSTEM];
    // A shard that is split off meanwhile inherits such rows, so the map is read again after each answer.
    let next =
        |clean: &[GroupId]| groups::within(&client.map().shards, span).into_iter().find(|it| !clean.contains(it));
    while let Some(group) = next(&clean).filter(|_| !span.is_whole()) {
        let Reply::ShardStat(stat) = ask(client, group, Query::ShardStat).await? else {
            return Err(unexpected("ShardStat"));
        };
        progress.send_modify(|done| done.trimming = stat.trimmed.map(|_| group));
        match stat.trimmed {
            Some(_) => tokio::time::sleep(TRIM_PAUSE).await,
            None => clean.push(group),
        }
    }
    Ok(())
}
