//! Carries out the transitions that one page of versions has come to.

use crate::controls::time_of;
use crate::repair::repack::check_target;
use crate::runner::Progress;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use plinth_client::Client;
use plinth_protocol::bucket::lifecycle::{LifecycleCursor, Transition};
use plinth_protocol::{Failure, FailureKind};
use std::sync::{Mutex, PoisonError};
use tokio::time::Instant;

/// Bytes that move in a second, unless an operator sets another rate for the job.
const RATE_BYTES: u64 = 100 << 20;
/// Versions that move at a time.
const IN_FLIGHT_MAX: usize = 4;

/// Moves versions, each given with its size, and counts them. One that fails waits for the next job.
pub(super) async fn run(client: &Client, due: &[(Transition, u64)], cursor: &mut LifecycleCursor, progress: &Progress) {
    let next_piece = Mutex::new(Instant::now());
    let pace = |bytes| {
        let mut at = next_piece.lock().unwrap_or_else(PoisonError::into_inner);
        *at += time_of(bytes, progress.rate().unwrap_or(RATE_BYTES));
        tokio::time::sleep_until(*at)
    };
    let add = |count: &mut Option<u64>, more: u64| *count = Some(count.unwrap_or(0).saturating_add(more));
    let (mut waiting, mut running) = (due.iter(), FuturesUnordered::new());
    loop {
        for one in waiting.by_ref().take(IN_FLIGHT_MAX - running.len()) {
            running.push(async move { (one, move_version(client, &one.0, pace).await) });
        }
        match running.next().await {
            None => return,
            Some(((_, bytes), Ok(true))) => {
                add(&mut cursor.moved, 1);
                add(&mut cursor.moved_bytes, *bytes);
            }
            // It has changed, and is judged anew.
            Some((_, Ok(false))) => {}
            Some(((transition, _), Err(failure))) => {
                let (bucket, key) = (transition.bucket, &transition.version.key);
                tracing::info!(event = "transition_failed", %bucket, key, %failure, "a version keeps its class for now");
                add(&mut cursor.unmoved, 1);
            }
        }
    }
}

async fn move_version<F: Future<Output = ()>>(
    client: &Client,
    transition: &Transition,
    pace: impl Fn(u64) -> F,
) -> Result<bool, Failure> {
    let map = client.map();
    let unmapped = || Failure::new(FailureKind::Invalid, format!("{} has no pool", transition.class.name()));
    let pool = map.pools().mapping(transition.class).ok_or_else(unmapped)?.pool;
    check_target(&map, pool)?;
    client.transition(transition, pool, pace).await
}
