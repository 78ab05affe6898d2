//! The watch of the system group's leader over the backup grants in all shards. It finishes revocations that have missed a
//! shard, and drops an agent that holds too much over all of them: each shard knows only its own part.

use futures_util::future::join_all;
use plinth_client::Client;
use plinth_meta::MetaNode;
use plinth_protocol::backup::archive::{ArchiveCommand, Grant, GrantLimits, Grants};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::{Failure, GROUP_SYSTEM, GroupId};
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two rounds, and how long a group may take to answer.
const ROUND_EVERY: Duration = Duration::from_secs(5);
/// While no group has a grant, the shards are asked only in one round of so many.
const IDLE_ROUNDS: u64 = 12;

/// Watches for ever.
pub(crate) async fn watch(meta: &MetaNode, client: &Client) {
    let mut is_idle = false;
    for count in 0u64.. {
        tokio::time::sleep(ROUND_EVERY).await;
        if meta.leads(GROUP_SYSTEM) && client.map().has(Feature::WatchedGrants) {
            let ended = round(client, is_idle && count % IDLE_ROUNDS > 0).await;
            is_idle = ended.inspect_err(|failure| tracing::debug!(%failure, "grants are looked at again")) == Ok(true);
        }
    }
}

/// Returns whether all groups are known to have no grant.
async fn round(client: &Client, was_idle: bool) -> Result<bool, Failure> {
    let ask = |group| client.grants(group, Instant::now() + ROUND_EVERY);
    if was_idle && ask(GROUP_SYSTEM).await?.rows.is_empty() {
        return Ok(true);
    }
    let groups = Vec::from_iter(client.each_shard());
    let answers = join_all(groups.iter().copied().map(ask)).await;
    let shards = Vec::from_iter(groups.iter().zip(answers).filter_map(|(group, it)| Some((*group, it.ok()?))));
    // After the shards: a new grant reaches the system group first.
    let system = ask(GROUP_SYSTEM).await?;
    for (group, command) in due(&system, &shards, GrantLimits::default_hold_bytes(&client.map())) {
        client.change_archive(group, command).await?;
    }
    Ok(system.rows.is_empty() && shards.len() == groups.len())
}

fn due(system: &Grants, shards: &[(GroupId, Grants)], bytes_max: u64) -> Vec<(GroupId, ArchiveCommand)> {
    let copies =
        || shards.iter().flat_map(|(group, all)| all.rows.iter().map(move |row| (*group, all.archive.totals, row)));
    let revoked = copies().filter(|(.., row)| system.rows.iter().all(|known| known.grant.domain != row.grant.domain));
    let mut due = Vec::from_iter(revoked.map(|(group, _, row)| (group, ArchiveCommand::RevokeGrant(row.grant.domain))));
    for Grant { domain, limits, .. } in system.rows.iter().map(|row| &row.grant) {
        let held = copies().filter(|(.., row)| row.grant.domain == *domain).filter_map(|(group, totals, row)| {
            Some((group, totals.deleted_bytes.saturating_sub(row.following?.totals.deleted_bytes)))
        });
        // Older grants don't record that their limit was chosen, but no default is that large.
        let is_chosen = limits.is_hold_chosen || limits.hold_bytes > bytes_max;
        if !is_chosen && held.clone().map(|(_, bytes)| bytes).fold(0, u64::saturating_add) > bytes_max {
            due.extend(held.map(|(group, _)| (group, ArchiveCommand::DropAgent((*domain, bytes_max)))));
        }
    }
    due
}
