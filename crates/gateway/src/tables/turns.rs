//! Queues the changes of one index or one pointer within a gateway.
//!
//! Conditional writes keep those objects correct. The queue only keeps one gateway's requests from making each other fail.

use plinth_protocol::BucketId;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;

/// Longest wait for a turn. Admission bounds the number of requests that wait.
const WAIT_MAX: Duration = Duration::from_secs(20);

type Queue = tokio::sync::Mutex<()>;

/// The right to change an object next. It ends when it is dropped.
pub(super) struct Turn(#[allow(dead_code, reason = "it is only held")] OwnedMutexGuard<()>);

/// The queues of the objects that are being changed.
#[derive(Default)]
pub(crate) struct Turns(Mutex<HashMap<(BucketId, String), Weak<Queue>>>);

impl Turns {
    /// Waits until the earlier requests for a key are done. Returns nothing if that takes too long.
    pub(super) async fn wait(&self, bucket: BucketId, key: &str) -> Option<Turn> {
        let queue = {
            let mut queues = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            queues.retain(|_, queue| queue.strong_count() > 0);
            let known = queues.entry((bucket, key.to_owned())).or_default();
            let queue = known.upgrade().unwrap_or_default();
            *known = Arc::downgrade(&queue);
            queue
        };
        tokio::time::timeout(WAIT_MAX, queue.lock_owned()).await.ok().map(Turn)
    }
}
