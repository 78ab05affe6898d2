//! Tracks which voters' drives finish no writes, and decides who may take over from a leader whose drive is stalled.
//!
//! Every reply of a voter says how long ago its drive was last slow. A stalled leader hands over at once to a voter whose drive has
//! been sound for a while. It turns to one that has stalled lately only if its own stall lasts, so that drives which all falter now
//! and then don't pass the leadership round.

use crate::mutex::lock;
use plinth_journal::StallDetector;
use plinth_protocol::NodeId;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// For how long a voter is avoided as a leader after a stall.
const REMEMBERED: Duration = Duration::from_secs(10 * 60);
/// A voter whose probe has waited for so long takes no leadership. Where all drives hang together, the others know that before
/// the leader hands over, and the leader goes on answering reads.
const DOUBT_AFTER: Duration = Duration::from_secs(1);
/// After so long a stall, a leader hands over to a voter that has not stalled lately.
const HAND_OVER_AFTER: Duration = Duration::from_secs(4);
/// After so long a stall, it hands over to any voter whose drive works now.
const HAND_OVER_TO_ANY_AFTER: Duration = Duration::from_secs(7);

/// What a voter knows of its own drive and of its peers'.
#[derive(Default)]
pub(crate) struct Stalls {
    known: Mutex<Known>,
    /// Whether `known` has anything, so that messages of healthy voters take no lock.
    is_any_known: AtomicBool,
}

#[derive(Default)]
struct Known {
    own: Option<Duration>,
    is_doubtful: bool,
    /// When this voter's drive was last seen stalled.
    last_own: Option<Instant>,
    /// What peers have last said: how many milliseconds ago.
    peers: BTreeMap<NodeId, u64>,
}

impl Stalls {
    /// Takes what the detector knows of this voter's drive.
    pub(crate) fn note_own(&self, now: Instant, detector: &StallDetector) {
        let mut known = lock(&self.known);
        match (known.own, detector.stall()) {
            (None, Some(_)) => tracing::warn!(event = "log_stalled", "the drive of the Raft log finishes no writes"),
            (Some(_), None) => tracing::info!(event = "log_resumed", "the drive of the Raft log finishes writes again"),
            _ => {}
        }
        known.own = detector.stall();
        known.is_doubtful = known.own.is_some() || detector.waiting() >= DOUBT_AFTER;
        known.last_own = known.own.map(|_| now).or(known.last_own).filter(|at| now - *at < REMEMBERED);
        self.note_any(&known);
    }

    /// Takes what a peer's reply says of its drive.
    pub(crate) fn note_peer(&self, peer: NodeId, ago_ms: Option<u64>) {
        if ago_ms.is_none() && !self.is_any_known.load(Ordering::Acquire) {
            return;
        }
        let mut known = lock(&self.known);
        known.peers.remove(&peer);
        known.peers.extend(ago_ms.map(|ms| (peer, ms)));
        self.note_any(&known);
    }

    fn note_any(&self, known: &Known) {
        let is_any = known.is_doubtful || known.last_own.is_some() || !known.peers.is_empty();
        self.is_any_known.store(is_any, Ordering::Release);
    }

    /// Returns for how long this voter's drive has been stalled, if it is.
    pub(crate) fn own(&self) -> Option<Duration> {
        self.is_any_known.load(Ordering::Acquire).then(|| lock(&self.known).own).flatten()
    }

    /// Returns what this voter's replies say: 0 while its drive is slow, then the milliseconds since a stall, and at last nothing.
    pub(crate) fn own_ago_ms(&self) -> Option<u64> {
        let known = self.is_any_known.load(Ordering::Acquire).then(|| lock(&self.known))?;
        match known.is_doubtful {
            true => Some(0),
            false => known.last_own.map(|at| at.elapsed().as_millis().max(1) as u64),
        }
    }

    /// Returns whether a peer's drive is slow, or has stalled lately.
    pub(crate) fn is_peer_unsteady(&self, peer: NodeId) -> bool {
        lock(&self.known).peers.contains_key(&peer)
    }

    /// Returns whether a peer's drive is slow now.
    pub(crate) fn is_peer_slow(&self, peer: NodeId) -> bool {
        lock(&self.known).peers.get(&peer) == Some(&0)
    }

    /// Returns whether this voter's stall is a reason to hand its groups to a peer.
    pub(crate) fn prefers(&self, peer: NodeId) -> bool {
        let known = lock(&self.known);
        match known.peers.get(&peer) {
            None => known.own >= Some(HAND_OVER_AFTER),
            Some(0) => false,
            Some(_) => known.own >= Some(HAND_OVER_TO_ANY_AFTER),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_journal::STALL_CHECK_EVERY;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_voter_prefers_steady_peers_first_and_is_remembered() {
        let stalls = Stalls::default();
        let mut detector = StallDetector::default();
        let mut pass = async |seconds: u32, is_working: bool| {
            for look in 0..seconds * 2 {
                tokio::time::advance(STALL_CHECK_EVERY).await;
                detector.handle_look(if is_working { u64::from(look) + 1 } else { 0 });
                stalls.note_own(Instant::now(), &detector);
            }
            [1, 2, 3].map(|peer| stalls.prefers(NodeId(peer)))
        };
        stalls.note_peer(NodeId(2), Some(60_000));
        stalls.note_peer(NodeId(3), Some(0));
        assert_eq!(pass(5, false).await, [false, false, false]);
        assert_eq!(stalls.own_ago_ms(), Some(0));
        assert_eq!(pass(1, false).await, [true, false, false]);
        assert_eq!(pass(3, false).await, [true, true, false]);
        assert_eq!(pass(60, true).await, [false, false, false]);
        assert!(stalls.own().is_none() && stalls.own_ago_ms() > Some(50_000));
        pass(600, true).await;
        assert_eq!(stalls.own_ago_ms(), None);
    }
}
