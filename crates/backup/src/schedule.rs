//! The schedule of a backup agent: when it makes its next backup, and whether that is a full one.

use crate::pull::PullOptions;
use crate::repository::{Fullness, Repository};
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// Longest pause after a backup that has failed.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// How often an agent backs up.
#[derive(Debug, Clone, Copy)]
pub struct Schedule {
    /// How often a backup begins.
    pub every: Duration,
    /// How often it is a full one.
    pub full_every: Duration,
    /// How often a retention prunes, if there is one. A prune frees no data since the last full backup, so a repository that
    /// fills up gets a full one that often.
    pub prune_every: Option<Duration>,
    /// Most bytes a second that are read from the cluster.
    pub bytes_per_s: Option<u64>,
}

/// How one turn of a schedule has ended.
#[derive(Debug)]
pub enum Turn<E> {
    /// There is a new backup.
    Done,
    /// There is none, and a later turn may succeed.
    Failed,
    /// No later turn can succeed, for this reason.
    Final(E),
}

impl Schedule {
    /// Takes one turn after the other, until one fails for good.
    pub async fn run<E>(&self, mut take_turn: impl AsyncFnMut() -> Turn<E>) -> E {
        let mut turns = tokio::time::interval(self.every);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            turns.tick().await;
            match take_turn().await {
                Turn::Done => {}
                Turn::Failed => turns.reset_after(self.every.min(RETRY_PAUSE_MAX)),
                Turn::Final(error) => return error,
            }
        }
    }

    /// Returns the options of the backup that is due now.
    pub async fn next_backup(&self, repository: &Repository) -> PullOptions {
        // If this fails, so does the pull, which tells the source.
        let backups = repository.state().await.map(|state| state.backups).unwrap_or_default();
        let began_ms = backups.last().map(|newest| newest.calendar.date_ms(newest.earliest));
        let age_ms = began_ms.map_or(0, |began_ms| repository.now_ms().saturating_sub(began_ms));
        let is_filling = repository.fullness().is_some_and(|fullness| fullness.percent() >= Fullness::WARNING_PERCENT);
        let full_every = self.prune_every.filter(|_| is_filling).map_or(self.full_every, |it| it.min(self.full_every));
        let is_full = u128::from(age_ms) >= full_every.as_millis();
        PullOptions { is_full, bytes_per_s: self.bytes_per_s, keeps_listing: true, ..PullOptions::default() }
    }
}
