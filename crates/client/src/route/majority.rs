//! Detects that a gateway is cut off from the majority of the metadata nodes, and then fails the waiting requests
//! early.
//!
//! An election does not count as being cut off: no leader answers, but a majority of the voters does, so requests wait
//! for the election to end.

use crate::client::{Client, Inner};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, Method};
use plinth_transport::Call;
use std::future::Future;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Silence of the system group's leader, in milliseconds, after which the voters are pinged. The map is asked for more often.
const PING_AFTER_MS: u64 = 900;
/// How long a voter may take to answer a ping.
const PING_TIME_MAX: Duration = Duration::from_millis(1_200);
/// The shortest silence, in milliseconds, after which the client counts as cut off.
const CUT_OFF_AFTER_MS: u64 = 2_000;
/// How often the watcher, and a request that waits, look again.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How long a client that is cut off still waits for the metadata.
pub(crate) const META_PATIENCE: Duration = Duration::from_millis(250);
/// How long it still waits for a stripe. An upload whose disks answer goes on: the majority may be back before its commit.
pub(crate) const STRIPE_PATIENCE: Duration = Duration::from_secs(2);

impl Client {
    /// Has requests fail within 3 s while this client reaches no majority of the metadata nodes, instead of at their deadlines.
    pub fn fail_fast_without_majority(&self) {
        if !self.inner.majority.is_watched.swap(true, Relaxed) {
            tokio::spawn(watch(Arc::downgrade(&self.inner)));
        }
    }

    /// Notes that the leader of the system group has confirmed its majority.
    pub(crate) fn note_majority(&self) {
        self.inner.majority.answered_ms.store(self.inner.uptime.ms(), Relaxed);
        self.inner.majority.is_cut_off.store(false, Relaxed);
    }

    /// Awaits some work. Fails with `kind` once it has taken longer than `patience` and the client is cut off.
    pub(crate) async fn unless_cut_off<T>(
        &self,
        patience: Duration,
        kind: FailureKind,
        mut work: impl Future<Output = Result<T, Failure>> + Unpin,
    ) -> Result<T, Failure> {
        if !self.inner.majority.is_watched.load(Relaxed) {
            return work.await;
        }
        let mut wait = patience;
        loop {
            match tokio::time::timeout(wait, &mut work).await {
                Ok(done) => return done,
                Err(_) if self.inner.majority.is_cut_off.load(Relaxed) => {
                    return Err(Failure::new(kind, "no majority of the metadata nodes can be reached"));
                }
                Err(_) => wait = LOOK_EVERY,
            }
        }
    }

    fn silence_ms(&self) -> u64 {
        self.inner.uptime.ms().saturating_sub(self.inner.majority.answered_ms.load(Relaxed))
    }

    async fn reaches_majority(&self) -> bool {
        let view = self.view();
        let voters = view.voters(GROUP_SYSTEM);
        let mut pings = FuturesUnordered::new();
        for peer in voters.iter().filter_map(|voter| self.find_peer(&view, *voter)) {
            let call =
                Call { method: Method::Ping, header: Default::default(), payload: vec![], deadline: PING_TIME_MAX };
            pings.push(async move { self.inner.link.call(&peer, call).await });
        }
        let mut answers = 0;
        while let Some(answer) = pings.next().await {
            // A refusal is an answer too: requests should go on to report its reason.
            let is_silent = answer.is_err_and(|it| matches!(it.kind, FailureKind::Unavailable | FailureKind::Unknown));
            answers += usize::from(!is_silent);
            if answers > voters.len() / 2 {
                return true;
            }
        }
        false
    }
}

/// Pings the voters whenever the leader is silent, until the last clone of the client is gone.
async fn watch(inner: Weak<Inner>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(client) = inner.upgrade().map(Client::own) else { return };
        if client.silence_ms() >= PING_AFTER_MS {
            let is_cut_off = !client.reaches_majority().await && client.silence_ms() >= CUT_OFF_AFTER_MS;
            client.inner.majority.is_cut_off.store(is_cut_off, Relaxed);
        }
    }
}
