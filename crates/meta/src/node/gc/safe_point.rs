//! The leader's periodic task that advances a shard's safe point, the time before which deleted data may be destroyed.
//! `state/gc/safe_point.rs` applies the command.

use crate::node::voter::{Inner, OpenGroup};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{Command, GarbagePeriods, JobCommand, Outcome};
use plinth_state::KEPT_ROWS_MAX;
use std::time::Duration;
use tokio::time::Instant;

/// Steps in one retention period while something waits: deleted data is kept longer by one step at most.
const STEPS_PER_RETENTION: u64 = 16;
/// Longest pause between two steps.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long the command may take.
const COMMAND_MAX: Duration = Duration::from_secs(5);

/// When this node has last moved the safe point of a shard.
#[derive(Default)]
pub(crate) struct Steps {
    last: Option<Instant>,
}

impl Steps {
    /// Takes a step, if this node leads and one is due.
    pub(crate) async fn tend(&mut self, inner: &Inner, open: &OpenGroup) {
        if !open.raft.is_leader() || inner.level() < Feature::SafePoint.level() {
            return;
        }
        let (group, limits) = (open.raft.group, &inner.config.limits);
        let pause = match open.raft.shard().reader().background() {
            Ok(shard) if shard.has_garbage => Duration::from_millis(limits.retention_ms / STEPS_PER_RETENTION),
            _ => PAUSE_MAX,
        };
        if self.last.is_some_and(|last| last.elapsed() < pause.min(PAUSE_MAX)) {
            return;
        }
        let periods = GarbagePeriods { retention_ms: limits.retention_ms, condemned_ms: limits.condemned_ms };
        match inner.command(group, Command::Job(JobCommand::AdvanceSafePoint(periods)), COMMAND_MAX).await {
            Ok(Outcome::Changed(rows)) if rows >= KEPT_ROWS_MAX as u64 => self.last = None,
            Ok(_) => self.last = Some(Instant::now()),
            Err(failure) => tracing::debug!(%group, %failure, "safe point not moved yet; retrying"),
        }
    }
}
