//! A handle for a spawned task that cancels the task when it is dropped.

use plinth_protocol::{Failure, FailureKind};
use plinth_transport::trace;
use std::future::Future;
use tokio::task::JoinHandle;

/// A task of its own, whose work goes on while nobody polls it; dropped, it is cancelled.
pub(crate) struct Task<T>(JoinHandle<Result<T, Failure>>);

impl<T: Send + 'static> Task<T> {
    pub(crate) fn spawn(work: impl Future<Output = Result<T, Failure>> + Send + 'static) -> Self {
        Task(tokio::spawn(trace::within(trace::current(), work)))
    }

    /// Waits for the work's outcome.
    pub(crate) async fn done(mut self) -> Result<T, Failure> {
        let gone = |_| Err(Failure::new(FailureKind::Internal, "a task ended before it was done"));
        (&mut self.0).await.unwrap_or_else(gone)
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
