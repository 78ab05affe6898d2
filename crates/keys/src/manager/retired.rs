//! The periodic scan of all KEKs: destroys retired versions whose waiting period is over, and requests the rotation of
//! old KEKs.

use super::steps::{Steps, tell};
use crate::queries::{self, deadline};
use crate::service::KekError;
use plinth_protocol::keys::destruction::{Destructions, OldKeks};
use plinth_protocol::keys::encryption::{KekRing, KekScope, MinKekVersion};
use plinth_protocol::keys::rotation::{EnvelopesQuery, KeyTarget, RekeyCursor, RingsQuery};
use plinth_protocol::meta::{CreateJob, JobCommand, JobKind, KeyCommand, LIST_ENTRIES_MAX};
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, Failure, GROUP_SYSTEM};
use std::time::Duration;
use tokio::time::Instant;

/// The age at which a bucket's KEK is rotated without a request, in milliseconds.
pub const KEK_AGE_MS_MAX: u64 = 365 * DAY_MS;
/// Pause between two rounds.
const ROUND_EVERY: Duration = Duration::from_secs(10 * 60);

pub(super) async fn run(steps: &Steps) {
    let mut last: Option<Instant> = None;
    loop {
        if steps.pause().await && last.is_none_or(|last| last.elapsed() >= steps.real(ROUND_EVERY)) {
            tell("retired versions", round(steps).await);
            last = Some(Instant::now());
        }
    }
}

async fn round(steps: &Steps) -> Result<(), KekError> {
    let state = queries::destructions(&steps.client).await?;
    let now = state.clock.at.map_or(0, |at| at.millis());
    let is_old = |ring: &KekRing| ring.shred.is_none() && ring.age_ms(now) >= Some(KEK_AGE_MS_MAX / steps.speed);
    let (mut after, mut has_old) = (None, false);
    loop {
        let query = RingsQuery { target: KeyTarget::All, after, limit: LIST_ENTRIES_MAX };
        let page = queries::rings_page(&steps.client, query).await?;
        for ring in &page.rings {
            has_old |= is_old(ring);
            tell("retired versions", destroy_due(steps, ring, &state).await);
        }
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    if has_old {
        // Refused while another one runs, and for a day after one that an operator may have cancelled.
        let (by, reason) = ("the cluster".into(), "some KEKs are older than a year".into());
        let create = CreateJob { kind: JobKind::Rekey, by, reason, idle_ms: Some(DAY_MS), cursor: None };
        steps.meta.command(GROUP_SYSTEM, JobCommand::CreateJob(create).into(), deadline()).await?;
    }
    Ok(())
}

async fn destroy_due(steps: &Steps, ring: &KekRing, state: &Destructions) -> Result<(), KekError> {
    let Some(below) = ring.due(state).filter(|_| !ring.has_condemned()) else { return steps.destroy(ring).await };
    let old = OldKeks { scope: ring.scope, below };
    // A gateway can have the system group remove a bucket that is not empty, and an operator can forge a job's cursor.
    if let KekScope::Bucket(bucket) = ring.scope
        && is_needed(steps, ring, bucket, below).await?
    {
        tracing::error!(event = "kek_needed", bucket = ring.bucket, below, "rows need retired versions: they are kept");
        steps.decide(KeyCommand::RetireKeks(old)).await?;
        return rotate_again(steps, ring, bucket).await;
    }
    steps.decide(KeyCommand::CondemnKeks(old)).await?;
    steps.destroy(&steps.ring(ring.scope).await?).await
}

/// Orders a rotation for rows that have missed one, as after a recovery. Without it, an erasure would wait for ever.
async fn rotate_again(steps: &Steps, ring: &KekRing, bucket: BucketId) -> Result<(), KekError> {
    if ring.is_deleted || ring.shred.is_some() {
        return Ok(());
    }
    let cursor = Some(RekeyCursor::new(KeyTarget::Bucket(bucket), 0).to_bytes());
    let by = "the cluster".into();
    let reason = format!("rows of {} have missed a rotation", ring.bucket);
    // While another rotation runs this is refused, and is ordered again after the next waiting period.
    let create = CreateJob { kind: JobKind::Rekey, by, reason, idle_ms: None, cursor };
    steps.meta.command(GROUP_SYSTEM, JobCommand::CreateJob(create).into(), deadline()).await?;
    Ok(())
}

/// Returns whether any row has an envelope below a version. If none has, none will. An envelope whose version is destroyed
/// already, which a recovery can bring back, needs none of the others.
async fn is_needed(steps: &Steps, ring: &KekRing, bucket: BucketId, below: u32) -> Result<bool, Failure> {
    steps.tell_shards(bucket, KeyCommand::RaiseMinKekVersion(MinKekVersion { bucket, version: below })).await?;
    let mut last = None;
    while let Some(shard) = steps.client.next_shard_of(bucket, last).await? {
        last = Some(shard);
        let mut after = None;
        loop {
            let page = queries::envelopes(&steps.client, shard, EnvelopesQuery { bucket, below, after }).await?;
            if page.rows.iter().any(|(_, envelope)| ring.versions.iter().any(|it| it.number == envelope.kek)) {
                return Ok(true);
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
    }
    Ok(false)
}
