//! The continuous work beside the pack job: it has the shards count their small objects, requests the daily job, and removes
//! packs that were lost before their switch. Only the first gateway that is up does it.

use crate::bucket_scan::shard_stat;
use crate::first_gateway::await_turn;
use crate::schedule::{daily_pause, request_if_due_today};
use plinth_client::Client;
use plinth_protocol::Failure;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::JobKind;
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two looks at the map, for shards that have to count anew.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Longest time for which all shards are taken for counted while the map does not change.
const COUNTED_MAX: Duration = Duration::from_secs(60);
/// Pause between two commands that count rows, which leaves the shard to clients.
const COUNT_PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn run(client: &Client, day_ms: u64) {
    // When all shards were last found counted, and by which map. Splits and recoveries reset counts, and both change the map.
    let mut counted: Option<(Instant, _)> = None;
    loop {
        await_turn(client, Feature::Packs, LOOK_EVERY).await;
        let epoch = client.map().epoch;
        if counted.is_some_and(|(at, known)| known == epoch && at.elapsed() < daily_pause(day_ms).min(COUNTED_MAX)) {
            continue;
        }
        match look(client, day_ms).await {
            Ok(()) => counted = Some((Instant::now(), epoch)),
            Err(failure) => tracing::debug!(%failure, "small objects are counted later"),
        }
    }
}

async fn look(client: &Client, day_ms: u64) -> Result<(), Failure> {
    let mut has_packs = false;
    let mut may_have_lost_pack = false;
    for group in client.each_shard() {
        let stat = shard_stat(client, group).await?;
        let mut counts = stat.packs;
        if !counts.is_some_and(|counts| counts.is_complete) {
            while client.count_small_objects(group).await? {
                tokio::time::sleep(COUNT_PAUSE).await;
            }
            counts = shard_stat(client, group).await?.packs;
        }
        has_packs |= counts.is_some_and(|counts| counts.packs.count > 0);
        let has_lost_stripes = stat.lost.max(stat.damaged_lost) > Some(0);
        may_have_lost_pack |= has_lost_stripes && counts.is_some_and(|counts| counts.unswitched > 0);
    }
    if may_have_lost_pack {
        super::lost::abandon_unswitched(client).await?;
    }
    // Packs with deleted members are rewritten whatever the setting is.
    if has_packs || client.map().pools().packs_daily {
        request_if_due_today(client, JobKind::Pack, day_ms, async { Ok(true) }).await?;
    }
    Ok(())
}
