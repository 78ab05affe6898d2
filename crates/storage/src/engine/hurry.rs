//! A full-speed scrub: verifies the whole disk after a burst of damage, or a sample of it before a census.
//!
//! It is the ordinary scrub without its pauses. One read is in flight, and waiting requests still go first.

use super::Engine;
use super::request::Responder;
use plinth_wire::storage::Verification;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// So many damaged fragments within [`BURST_TIME`] are a burst. Rot comes singly; more has a common cause.
const BURST_FRAGMENTS: u64 = 4;
const BURST_TIME: Duration = Duration::from_secs(3600);

impl<T: Responder> Engine<T> {
    /// Has so many bytes verified at full speed; returns how far that is.
    pub(super) fn verify(&mut self, now: Instant, bytes: u64) -> Verification {
        if bytes > 0 {
            self.scrub.begin_hurry(now, bytes);
        }
        self.watch_for_burst(now);
        let is_running = self.scrub.hurry.is_some() && self.fenced.is_none();
        Verification { is_running, found: self.stats.fragments_damaged.load(Relaxed) }
    }

    /// Starts a verification of the whole disk if the damage found since the last call completes a burst.
    pub(super) fn watch_for_burst(&mut self, now: Instant) {
        let (found, burst) = (self.stats.fragments_damaged.load(Relaxed), &mut self.burst);
        if found == burst.seen {
            return;
        }
        if now >= burst.window_ends {
            (burst.before_window, burst.window_ends) = (burst.seen, now + BURST_TIME);
        }
        burst.seen = found;
        if self.scrub.is_hurrying_through_all() {
            burst.before_window = found;
        } else if found - burst.before_window >= BURST_FRAGMENTS {
            burst.before_window = found;
            tracing::warn!(event = "damage_burst", disk = %self.disk, "burst of damage: the whole disk is verified now");
            self.scrub.begin_hurry(now, u64::MAX);
        }
    }
}
