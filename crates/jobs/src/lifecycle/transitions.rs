//! Carries out the transitions that one page of versions has come to.

use crate::runner::Progress;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use plinth_client::Client;
use plinth_client::rewrites::{Purpose, Rewriter};
use plinth_protocol::bucket::lifecycle::{LifecycleCursor, Transition};
use plinth_protocol::meta::{JOB_TEXT_BYTES_MAX, WAITS_FOR};
use plinth_protocol::{Failure, FailureKind};

/// Versions that move at a time.
const IN_FLIGHT_MAX: usize = 4;

/// Moves versions, each given with its size, and counts them. One that fails or is not admitted waits for the next
/// job, because expiries free room and must not wait behind it.
pub(super) async fn run(client: &Client, due: &[(Transition, u64)], cursor: &mut LifecycleCursor, progress: &Progress) {
    let rewriter = &Rewriter::new(client, Purpose::Transition, progress);
    let add = |count: &mut Option<u64>, more: u64| *count = Some(count.unwrap_or(0).saturating_add(more));
    let (mut waiting, mut running) = (due.iter(), FuturesUnordered::new());
    loop {
        for one in waiting.by_ref().take(IN_FLIGHT_MAX - running.len()) {
            running.push(async move { (one, move_version(client, rewriter, &one.0).await) });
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
                if let Some(what) = failure.text.strip_prefix(WAITS_FOR) {
                    cursor.awaited = Some(what[..what.floor_char_boundary(JOB_TEXT_BYTES_MAX)].into());
                }
            }
        }
    }
}

async fn move_version(client: &Client, rewriter: &Rewriter<'_>, transition: &Transition) -> Result<bool, Failure> {
    let map = client.map();
    let unmapped = || Failure::new(FailureKind::Invalid, format!("{} has no pool", transition.class.name()));
    let pool = map.pools().mapping(transition.class).ok_or_else(unmapped)?.pool;
    client.transition(rewriter, transition, pool).await
}
