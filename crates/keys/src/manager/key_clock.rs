//! Advances the key clock, the replicated clock that measures the waiting periods before keys are destroyed.

use super::steps::Steps;
use plinth_protocol::keys::destruction::{KeyTick, TICK_MS_MAX};
use plinth_protocol::meta::KeyCommand;
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two ticks.
const TICK_EVERY: Duration = Duration::from_millis(TICK_MS_MAX / 2);

pub(super) async fn run(steps: &Steps) {
    // Only the time between two ticks of this node counts: another leader may have counted any other.
    let mut last: Option<Instant> = None;
    loop {
        if !steps.pause().await {
            last = None;
        } else if last.is_none_or(|last| last.elapsed() >= steps.real(TICK_EVERY)) {
            let (now, speed) = (Instant::now(), steps.speed);
            let elapsed_ms = last.map_or(0, |last| (now - last).as_millis() as u64);
            last = steps.decide(KeyCommand::TickKeys(KeyTick { elapsed_ms, speed })).await.ok().map(|_| now);
        }
    }
}
