//! What the pack job needs beside the admission that all rewrites share. The runner repeats a step that waits, and shows the
//! reason in the job's row.

use crate::bucket_scan::shard_stat;
use plinth_client::Client;
use plinth_client::rewrites::{Permit, Rewriter, Wait};
use plinth_protocol::meta::WAITS_FOR;
use plinth_protocol::packs::{PackFacts, PackView};
use plinth_protocol::{Failure, FailureKind, GroupId, HybridTime};
use std::collections::BTreeMap;

fn wait_for(what: &str) -> Failure {
    Failure::new(FailureKind::Unavailable, format!("{WAITS_FOR}{what}"))
}

/// Returns the latest time at which a shard has begun to count, which a recovery advances.
pub(super) async fn latest_count(client: &Client) -> Result<HybridTime, Failure> {
    let mut latest = HybridTime(0);
    for group in client.each_shard() {
        let mut stat = shard_stat(client, group).await?;
        if let Some(wait) = Wait::after_recovery([&stat]) {
            return Err(wait.into());
        }
        if stat.packs.is_none() {
            client.count_small_objects(group).await?;
            stat = shard_stat(client, group).await?;
        }
        latest = latest.max(stat.packs.ok_or_else(|| wait_for("a shard to count its objects"))?.since);
    }
    Ok(latest)
}

/// Fails unless the metadata takes the row of a new pack, and all agents could back its members up.
pub(super) async fn check_new_pack(client: &Client) -> Result<(), Failure> {
    if client.is_growth_refused() {
        return Err(wait_for("room on the metadata nodes"));
    }
    check_agents_read_packs(client).await
}

async fn check_agents_read_packs(client: &Client) -> Result<(), Failure> {
    let deadline = tokio::time::Instant::now() + crate::bucket_scan::META_TIMEOUT;
    let grants = client.grants(plinth_protocol::GROUP_SYSTEM, deadline).await?;
    match grants.rows.iter().find(|row| row.prevents_packs()) {
        Some(row) => Err(wait_for(&format!("a backup by {} with a program that reads packs", row.grant.name))),
        None => Ok(()),
    }
}

/// Returns the permits to switch the objects of a pack.
pub(super) async fn admit_switch<'a>(
    client: &Client,
    switching: &'a Rewriter<'a>,
    pack: &PackView,
) -> Result<Vec<Permit<'a>>, Failure> {
    check_agents_read_packs(client).await?;
    let mut permits = Vec::new();
    for (group, bytes) in replaced_bytes(client, pack).await? {
        permits.push(switching.admit(group, pack.row.facts.pool, bytes).await?);
    }
    Ok(permits)
}

/// Returns the bytes that the switch of a pack replaces in each shard.
async fn replaced_bytes(client: &Client, pack: &PackView) -> Result<BTreeMap<GroupId, u64>, Failure> {
    let PackFacts { home, first_key, last_key, table_bytes, .. } = &pack.row.facts;
    let first = client.group_of(*home, first_key);
    // A repeated switch only renews the hints of the members.
    if pack.row.switched.is_some() {
        return Ok(BTreeMap::from([(first, 0)]));
    }
    let has_agents = client.rewrite_survey().await?.backlogs().is_some();
    if has_agents
        && first != client.group_of(*home, last_key)
        && let Ok(table) = client.read_table(pack).await
    {
        let mut replaced = BTreeMap::new();
        for (_, entry, range) in table.located(*table_bytes) {
            *replaced.entry(client.group_of(*home, &entry.key)).or_default() += range.end - range.start;
        }
        return Ok(replaced);
    }
    Ok(BTreeMap::from([(first, pack.entry_bytes())]))
}
