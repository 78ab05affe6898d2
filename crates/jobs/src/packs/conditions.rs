//! The conditions that the pack job waits for. Each fails with `Unavailable`, so the runner repeats the step, and shows the
//! reason in the job's row if it lasts.

use crate::bucket_scan::{META_TIMEOUT, shard_stat};
use crate::repair::repack::check_target;
use plinth_client::Client;
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::{JobKind, JobState, JobsQuery, Query, Reply};
use plinth_protocol::packs::PackFacts;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, HybridTime};
use std::collections::BTreeSet;
use tokio::time::Instant;

fn wait_for(what: &str) -> Failure {
    Failure::new(FailureKind::Unavailable, format!("it waits for {what}"))
}

/// Returns the latest time at which a shard has begun to count, which a recovery advances.
pub(super) async fn latest_count(client: &Client) -> Result<HybridTime, Failure> {
    let mut latest = HybridTime(0);
    for group in client.each_shard() {
        let mut stat = shard_stat(client, group).await?;
        if stat.recovered.is_some() {
            return Err(wait_for("the confirmation of a recovery: plinth clock confirm"));
        }
        if stat.packs.is_none() {
            client.count_small_objects(group).await?;
            stat = shard_stat(client, group).await?;
        }
        latest = latest.max(stat.packs.ok_or_else(|| wait_for("a shard to count its objects"))?.since);
    }
    Ok(latest)
}

/// Fails unless a pack may be written. The stripes that it replaces go only later, so packing needs room first.
pub(super) async fn before_writing(client: &Client, pool: PoolId) -> Result<(), Failure> {
    check_target(&client.map(), pool)?;
    if client.is_growth_refused() {
        return Err(wait_for("room on the metadata nodes"));
    }
    let jobs = client.query(GROUP_SYSTEM, Query::Jobs(JobsQuery::new(false)), Instant::now() + META_TIMEOUT).await?;
    let Reply::Jobs(list) = jobs else { return Err(Failure::new(FailureKind::Internal, "unexpected answer: Jobs")) };
    if list.jobs.iter().any(|job| job.kind == JobKind::Garbage && job.state == JobState::Paused) {
        return Err(wait_for("garbage collection, which is paused: plinth gc resume"));
    }
    check_agents_read_packs(client).await
}

async fn check_agents_read_packs(client: &Client) -> Result<(), Failure> {
    let grants = client.grants(GROUP_SYSTEM, Instant::now() + META_TIMEOUT).await?;
    match grants.rows.iter().find(|row| row.prevents_packs()) {
        Some(row) => Err(wait_for(&format!("a backup by {} with a program that reads packs", row.grant.name))),
        None => Ok(()),
    }
}

/// Fails unless the objects of a pack may be switched.
///
/// A shard drops a backup agent that holds back too many deleted bytes or changed rows. A switch adds to both, so it leaves
/// half of each limit to clients.
pub(super) async fn before_switching(client: &Client, pack: &PackFacts) -> Result<(), Failure> {
    check_agents_read_packs(client).await?;
    for group in BTreeSet::from([&pack.first_key, &pack.last_key].map(|key| client.group_of(pack.home, key))) {
        let grants = client.grants(group, Instant::now() + META_TIMEOUT).await?;
        let now = grants.archive.totals;
        for row in &grants.rows {
            let Some(copied) = row.following.map(|following| following.totals) else { continue };
            if now.deleted_bytes.saturating_sub(copied.deleted_bytes) > row.grant.limits.hold_bytes / 2
                || now.archived_bytes.saturating_sub(copied.archived_bytes) > row.grant.limits.archive_bytes / 2
            {
                let name = &row.grant.name;
                return Err(wait_for(&format!("the next backup by {name}, which holds back the replaced stripes")));
            }
        }
    }
    Ok(())
}
