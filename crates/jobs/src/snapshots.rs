//! The jobs that fill a clone and recover a bucket to a point in time. The shard decides each step; the job only
//! requests the next one.

mod tables;

use crate::runner::{Next, Progress, Step, Worker};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_client::Client;
use plinth_protocol::HybridTime;
use plinth_protocol::bucket::snapshots::{RecoverKeys, RecoveryCounts, RecoveryState};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::keys::erasure::Selector;
use plinth_protocol::meta::{JOB_TEXT_BYTES_MAX, JobKind, Refusal, RefusalKind};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, Failure, FailureKind};

/// Returns a refusal as the runner takes it: it waits for a queue of events or the check of a shred, and ends otherwise.
fn failure(refusal: Refusal) -> Failure {
    use RefusalKind::{BucketFrozen, Expired, IssuedInFuture, QueueFull};
    let passes = matches!(refusal.kind, QueueFull | BucketFrozen | Expired | IssuedInFuture);
    Failure::new(if passes { FailureKind::Busy } else { FailureKind::Invalid }, refusal.text)
}

/// Fills a clone. The cursor is its id.
pub struct CloneWorker;

impl Worker for CloneWorker {
    fn kind(&self) -> JobKind {
        JobKind::Clone
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let cursor = cursor.unwrap_or_default();
            let clone = client.fill_clone(BucketId::decode(&cursor)?).await?.map_err(failure)?;
            progress.tell(clone.linked, clone.is_ready.then_some(clone.linked), "objects");
            let next = match clone.is_ready {
                true => Next::Done(format!("the clone has {} objects", clone.linked)),
                false => Next::GoOn(cursor),
            };
            Ok(Step { bytes: 0, next })
        })
    }
}

/// Recovers a bucket to a time. The cursor is a [`RecoveryState`] with the counts so far.
pub struct RecoverWorker;

impl Worker for RecoverWorker {
    fn kind(&self) -> JobKind {
        JobKind::Recover
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let before = RecoveryState::decode(&cursor.unwrap_or_default())?;
            let mut request =
                before.next.ok_or_else(|| Failure::new(FailureKind::Invalid, "the job names no bucket"))?;
            let is_dry_run = request.is_dry_run;
            if client.map().has(Feature::CountedErasures) {
                request.erased = erased(client, &request).await?;
            }
            let mut state = client.recover_keys(request.clone()).await?.map_err(failure)?;
            state.counts = state.counts.plus(before.counts);
            state.are_tables_checked = before.are_tables_checked;
            let keys = state.counts.keys();
            progress.tell(keys, state.next.is_none().then_some(keys), "keys");
            let next = match state.next {
                Some(_) => Next::GoOn(state.to_bytes()),
                None => {
                    let text = result(state.counts, is_dry_run);
                    let room_bytes = JOB_TEXT_BYTES_MAX.saturating_sub(text.len());
                    let warning = tables::warning(client, &request, &state, room_bytes).await?;
                    if warning.is_empty() { Next::Done(text) } else { Next::Partial(text + &warning) }
                }
            };
            Ok(Step { bytes: 0, next })
        })
    }
}

/// Most bytes of erased keys that one commit of a recovery names.
const ERASED_BYTES_MAX: usize = 256 << 10;

/// Returns the selectors under which a recovery may meet versions that an erasure had to leave, each with that one's end.
async fn erased(client: &Client, request: &RecoverKeys) -> Result<Vec<(Selector, HybridTime)>, Failure> {
    let all = client.erased_but_kept(request.moment.bucket, &request.prefix).await?;
    let fits = all.to_wire().len() <= ERASED_BYTES_MAX;
    fits.then_some(all)
        .ok_or_else(|| Failure::new(FailureKind::Invalid, "too many erased keys: recover one --prefix at a time"))
}

fn result(RecoveryCounts { restored, marked, unchanged, newer, erased }: RecoveryCounts, is_dry_run: bool) -> String {
    let erased = erased.map(|count| format!(", {count} erased and left")).unwrap_or_default();
    let lead = if is_dry_run { "dry run, nothing was changed: " } else { "" };
    format!(
        "{lead}{restored} keys restored, {marked} hidden by a delete marker, {unchanged} unchanged, {newer} written since and left"
    ) + &erased
}
