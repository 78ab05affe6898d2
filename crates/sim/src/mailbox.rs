//! Delivers calls between simulated machines. A task of the called machine answers each call, so that the call ends if
//! that machine crashes.

use plinth_protocol::{Failure, FailureKind};
use plinth_transport::{BoxFuture, Request, Response, Service};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// A call with the time that it has left: every machine has its own monotonic clock.
struct Letter {
    request: Request,
    left: Duration,
    answer: oneshot::Sender<Result<Response, Failure>>,
}

/// Stands in the network for a machine's service.
pub(crate) struct Mailbox {
    letters: mpsc::UnboundedSender<Letter>,
}

impl Mailbox {
    /// Has the calling machine answer what comes, until it crashes.
    pub(crate) fn open(service: Arc<dyn Service>) -> Mailbox {
        let (letters, mut inbox) = mpsc::unbounded_channel::<Letter>();
        tokio::spawn(async move {
            while let Some(Letter { mut request, left, mut answer }) = inbox.recv().await {
                request.deadline = Instant::now() + left;
                let serving = service.serve(request);
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        // A caller that has gone cancels its call.
                        () = answer.closed() => {}
                        // ... or has gone in this moment.
                        answered = serving => drop(answer.send(answered)),
                    }
                });
            }
        });
        Mailbox { letters }
    }
}

impl Service for Mailbox {
    fn serve(&self, request: Request) -> BoxFuture<'static, Result<Response, Failure>> {
        let left = request.deadline.saturating_duration_since(Instant::now());
        let (answer, answered) = oneshot::channel();
        let sent = self.letters.send(Letter { request, left, answer });
        Box::pin(async move {
            sent.map_err(|_| Failure::new(FailureKind::Unavailable, "the machine is down"))?;
            let gone = |_| Err(Failure::new(FailureKind::Unknown, "the machine went down during the call"));
            answered.await.unwrap_or_else(gone)
        })
    }
}
