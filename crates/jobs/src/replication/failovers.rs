//! Detects the failovers and failbacks of other locations, and requests the resync job for existing versions.
//!
//! Each destination of a bucket is asked for its failover generation, even while there is nothing to send. If that
//! generation is higher than the bucket's own, the bucket becomes a standby, unless the destination has handed the
//! writes to this location.

use super::target::{META_TIMEOUT, Target};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use plinth_client::Client;
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::meta::{BucketsQuery, CreateJob, DAILY_IDLE_MS_MIN, JobCommand, JobKind, Outcome};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::replication::{Peer, ReplicationChange, Standing};
use plinth_protocol::{Failure, GROUP_SYSTEM};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Least pause between two rounds.
const ROUND_EVERY: Duration = Duration::from_secs(2);
/// What each bucket that was read adds to it.
const PAUSE_PER_BUCKET: Duration = Duration::from_millis(2);
/// Buckets that are read at a time.
const BUCKETS_AT_A_TIME: u32 = 100;
/// Questions to one target at a time.
const PROBES_AT_A_TIME: usize = 25;
/// A generation is about the seconds since 1970. One that is further ahead could never be overtaken.
const GENERATION_AHEAD_MAX: u64 = 24 * 60 * 60;

pub(super) async fn run(client: &Client, targets: &[Arc<Target>], location: &str) {
    while !targets.is_empty() {
        let buckets = round(client, targets, location).await.unwrap_or(0);
        tokio::time::sleep(client.jitter(ROUND_EVERY + PAUSE_PER_BUCKET * buckets)).await;
    }
}

/// Returns how many buckets there are.
async fn round(client: &Client, targets: &[Arc<Target>], location: &str) -> Result<u32, Failure> {
    let mut query = BucketsQuery { prefix: String::new(), after: None, limit: BUCKETS_AT_A_TIME, account: None };
    let (mut count, mut is_ordered) = (0u32, false);
    loop {
        let page = client.buckets(query.clone()).await?;
        let rows: Vec<&BucketRow> = page.buckets.iter().filter(|row| row.state == BucketState::Active).collect();
        if !is_ordered && rows.iter().any(|row| row.rules().resync.is_some()) {
            let (by, reason, idle_ms) = ("a gateway".into(), "a bucket asks for it".into(), Some(DAILY_IDLE_MS_MIN));
            let create = JobCommand::CreateJob(CreateJob { kind: JobKind::Resync, by, reason, idle_ms, cursor: None });
            // It is refused while there is one.
            is_ordered = client.mutate(GROUP_SYSTEM, create.into(), None, Instant::now() + META_TIMEOUT).await.is_ok();
        }
        join_all(targets.iter().map(|target| ask_all(client, target, location, &rows))).await;
        count = count.saturating_add(rows.len() as u32);
        query.after = page.buckets.last().filter(|_| page.more).map(|row| row.name.clone());
        if query.after.is_none() {
            return Ok(count);
        }
    }
}

async fn ask_all(client: &Client, target: &Target, location: &str, rows: &[&BucketRow]) {
    let mut asked = Vec::new();
    for row in rows {
        for to in row.rules().replication.iter().flat_map(|all| all.destinations()) {
            if to.target == target.name && target.buckets.allows(&row.owner, &to.bucket) {
                asked.push(ask(client, target, location, row, &to.bucket));
            }
        }
    }
    stream::iter(asked).buffer_unordered(PROBES_AT_A_TIME).count().await;
}

async fn ask(client: &Client, target: &Target, location: &str, row: &BucketRow, bucket: &str) {
    let Ok(Some(peer)) = target.probe(bucket).await else { return };
    let (old, now) = (row.rules().standing(), client.group_time(GROUP_SYSTEM).unwrap_or_else(|| client.now()));
    let Some(new) = follow(&old, &peer, location, client.calendar().date_ms(now) / 1000) else { return };
    let (generation, is_standby) = (new.generation, new.is_standby);
    let change = BucketChange::Replication(ReplicationChange::Stand((old, new)));
    if let Ok(Outcome::Bucket(_)) = client.configure_bucket(row, change).await {
        let (bucket, name) = (&row.name, &target.name);
        tracing::warn!(event = "generation_followed", bucket, name, generation, is_standby, "a destination is ahead");
    }
}

/// Returns the standing that a bucket must take because of what a destination says.
fn follow(own: &Standing, peer: &Peer, location: &str, now_s: u64) -> Option<Standing> {
    let is_standby = peer.heir.as_deref() != Some(location);
    let is_later = peer.generation > own.generation && peer.generation <= now_s + GENERATION_AHEAD_MAX;
    is_later.then_some(Standing { generation: peer.generation, is_standby, heir: None, since: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_generation_makes_a_standby_of_all_but_the_heir() {
        let own = Standing { generation: 5, ..Standing::default() };
        let is_standby = |generation, heir: Option<&str>| {
            let peer = Peer { location: "south".into(), generation, heir: heir.map(str::to_owned) };
            follow(&own, &peer, "north", 100).map(|new| new.is_standby)
        };
        assert_eq!([is_standby(6, None), is_standby(6, Some("west"))], [Some(true); 2]);
        assert_eq!(is_standby(6, Some("north")), Some(false));
        assert_eq!([is_standby(5, None), is_standby(4, Some("north")), is_standby(u64::MAX, None)], [None; 3]);
    }
}
