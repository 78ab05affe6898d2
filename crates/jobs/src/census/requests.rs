//! Requests the censuses that check a recovery.

use crate::bucket_scan::{shard_stat, time_ms};
use crate::first_gateway::await_turn;
use crate::schedule::request;
use plinth_client::Client;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{DAILY_IDLE_MS_MIN, JOB_IDLE_MS_MIN, JobKind};
use plinth_protocol::{Failure, GROUP_SYSTEM};
use std::time::Duration;
use tokio::time::Instant;

/// The reason of the censuses that gateways request after a recovery.
pub const RECOVERY_REASON: &str = "it checks what a recovery has missed";
/// Pause between two looks for a recovery, and the longest one while the map does not change.
const RECOVERY_LOOK_EVERY: Duration = Duration::from_secs(5);
const RECOVERY_LOOK_AGE_MAX: Duration = Duration::from_secs(60);
/// The pause between two censuses after a recovery, as one part in so many of the time since the recovery.
const RECOVERY_IDLE_PARTS: u64 = 4;

/// Requests censuses while a recovery is not checked. Only the first gateway that is up does so.
pub(super) async fn run_after_recoveries(client: &Client) {
    // When no shard was last found recovered, and by which map. A recovery changes the map.
    let mut looked = None;
    loop {
        await_turn(client, Feature::CheckedRecoveries, RECOVERY_LOOK_EVERY).await;
        let epoch = client.map().epoch;
        if looked.is_some_and(|(at, known): (Instant, _)| known == epoch && at.elapsed() < RECOVERY_LOOK_AGE_MAX) {
            continue;
        }
        match look_for_recovery(client).await {
            Ok(is_unchecked) => looked = (!is_unchecked).then(|| (Instant::now(), epoch)),
            Err(failure) => tracing::debug!(%failure, "whether a recovery needs a census is asked again"),
        }
    }
}

/// Requests a census if a recovery is not checked, and returns whether that is so.
async fn look_for_recovery(client: &Client) -> Result<bool, Failure> {
    let mut recovered_ms = None;
    for group in client.each_shard() {
        recovered_ms = recovered_ms.max(shard_stat(client, group).await?.unchecked_recovery_ms);
    }
    let Some(recovered_ms) = recovered_ms else { return Ok(false) };
    // What one census leaves unchecked often needs an operator, so the pauses between the further ones grow.
    let idle_ms = time_ms(client, GROUP_SYSTEM)?.saturating_sub(recovered_ms) / RECOVERY_IDLE_PARTS;
    let idle_ms = idle_ms.clamp(DAILY_IDLE_MS_MIN, JOB_IDLE_MS_MIN);
    request(client, JobKind::Census, RECOVERY_REASON, idle_ms).await.map(|()| true)
}
