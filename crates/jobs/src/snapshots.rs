//! The jobs that fill a clone and recover a bucket to a point in time. The shard decides each step; the job only
//! requests the next one.

use crate::runner::{Next, Progress, Step, Worker};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_client::Client;
use plinth_protocol::bucket::snapshots::{RecoveryCounts, RecoveryState};
use plinth_protocol::meta::{JobKind, Refusal, RefusalKind};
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
            let request = before.next.ok_or_else(|| Failure::new(FailureKind::Invalid, "the job names no bucket"))?;
            let is_dry_run = request.is_dry_run;
            let mut state = client.recover_keys(request).await?.map_err(failure)?;
            state.counts = state.counts.plus(before.counts);
            let keys = state.counts.keys();
            progress.tell(keys, state.next.is_none().then_some(keys), "keys");
            let next = match state.next {
                Some(_) => Next::GoOn(state.to_bytes()),
                None => Next::Done(result(state.counts, is_dry_run)),
            };
            Ok(Step { bytes: 0, next })
        })
    }
}

fn result(RecoveryCounts { restored, marked, unchanged, newer }: RecoveryCounts, is_dry_run: bool) -> String {
    let lead = if is_dry_run { "dry run, nothing was changed: " } else { "" };
    format!(
        "{lead}{restored} keys restored, {marked} hidden by a delete marker, {unchanged} unchanged, {newer} written since and left"
    )
}
