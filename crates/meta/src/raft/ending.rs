//! `Ending`: withdraws the calls into a replica that is being closed. Openraft would log an error for each of them, although
//! nothing is wrong.

use super::words::stopped;
use openraft::errors::Fatal;
use plinth_protocol::Failure;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

/// Whether a replica has been told to end. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Ending(Arc<AtomicBool>);

impl Ending {
    /// Withdraws all calls, also later ones. Openraft's shutdown must follow: that wakes the callers.
    pub(super) fn begin(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// Awaits a call into openraft, or fails as a stopped replica does.
    pub(super) async fn guard<T>(&self, mut call: impl Future<Output = T> + Unpin) -> Result<T, Failure> {
        std::future::poll_fn(|context| match self.0.load(Ordering::Acquire) {
            true => Poll::Ready(Err(stopped(&Fatal::Stopped))),
            false => std::pin::Pin::new(&mut call).poll(context).map(Ok),
        })
        .await
    }
}
