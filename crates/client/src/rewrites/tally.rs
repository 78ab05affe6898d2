//! A gateway's last survey of the cluster, and its count of the rewrites that it has admitted since.

use super::purpose::Purpose;
use super::survey::{Admitted, Rewrite, Survey};
use super::wait::Wait;
use plinth_env::Backoff;
use plinth_protocol::storage::IoClass;
use plinth_protocol::{Failure, GroupId};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// Rewrites that may fail in a row before the next ones wait. Single ones fail when clients change their objects.
const FAILURES_MAX: u32 = 8;
/// The pauses after further failures.
const FAILURE_BACKOFF: Backoff = Backoff { first_ms: 1_000, max_ms: 30_000 };

/// An admitted rewrite.
#[derive(Debug, Clone, Copy)]
pub(super) struct Charge {
    number: u64,
    pub(super) rewrite: Rewrite,
    /// What it counts for until a survey shows it.
    written_bytes: u64,
    replaced_bytes: u64,
    /// How many shards there were when its own was chosen.
    shards: usize,
    pub(super) admitted: Instant,
}

/// The rewrites of one purpose that have failed in a row.
struct Streak {
    count: u32,
    last: String,
    at: Instant,
}

/// What a gateway knows of its rewrites.
#[derive(Default)]
pub(crate) struct Tally {
    /// The last survey or its failure, and until when that holds.
    pub(super) survey: Option<(Result<Arc<Survey>, Wait>, Instant)>,
    /// The rewrites that are in flight, by their numbers.
    in_flight: BTreeMap<u64, Charge>,
    /// The rewrites that have ended since that survey began, and since the newest one did, which may be in flight.
    pub(super) ended: Admitted,
    pub(super) ended_lately: Admitted,
    next_number: u64,
    streaks: BTreeMap<Purpose, Streak>,
}

impl Admitted {
    fn add(&mut self, charge: &Charge) {
        let written = self.written.entry(charge.rewrite.pool).or_default();
        *written = written.saturating_add(charge.written_bytes);
        let replaced = self.replaced.entry(charge.rewrite.group).or_default();
        *replaced = replaced.saturating_add(charge.replaced_bytes);
    }
}

impl Tally {
    /// Returns what a survey may not show. A rewrite from before a split may end in the new shard, so it counts for `group` too.
    fn admitted(&self, survey: &Survey, group: GroupId) -> Admitted {
        let mut all = self.ended.clone();
        for charge in self.in_flight.values() {
            all.add(charge);
            if charge.shards < survey.shards && charge.rewrite.group != group {
                all.add(&Charge { rewrite: Rewrite { group, ..charge.rewrite }, written_bytes: 0, ..*charge });
            }
        }
        all
    }

    /// Returns the wait after rewrites of a purpose have kept failing.
    fn backoff(&self, purpose: Purpose) -> Option<Wait> {
        let Streak { count, last, at } = self.streaks.get(&purpose)?;
        let pause = FAILURE_BACKOFF.pause(count.checked_sub(FAILURES_MAX)?);
        (at.elapsed() < pause).then(|| Wait::Retry(last.clone()))
    }

    /// Admits a rewrite whose shard was chosen from so many.
    pub(super) fn charge(
        &mut self,
        survey: &Survey,
        rewrite: Rewrite,
        shards: usize,
    ) -> Result<(Charge, IoClass), Wait> {
        self.backoff(rewrite.purpose).map_or(Ok(()), Err)?;
        let io_class = survey.judge(rewrite, &self.admitted(survey, rewrite.group))?;
        self.next_number += 1;
        let (written_bytes, replaced_bytes) = (survey.written_bytes(rewrite), survey.replaced_bytes(rewrite));
        let charge = Charge {
            number: self.next_number,
            rewrite,
            written_bytes,
            replaced_bytes,
            shards,
            admitted: Instant::now(),
        };
        self.in_flight.insert(charge.number, charge);
        Ok((charge, io_class))
    }

    pub(super) fn release(&mut self, charge: &Charge) {
        self.in_flight.remove(&charge.number);
        self.ended.add(charge);
        self.ended_lately.add(charge);
    }

    pub(super) fn note_outcome(&mut self, purpose: Purpose, failure: Option<&Failure>) {
        let count = self.streaks.remove(&purpose).map_or(0, |streak| streak.count).saturating_add(1);
        if let Some(failure) = failure {
            self.streaks.insert(purpose, Streak { count, last: failure.text.clone(), at: Instant::now() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::FailureKind;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn rewrites_that_keep_failing_are_admitted_ever_later_until_one_succeeds() {
        let mut tally = Tally::default();
        let failure = Failure::new(FailureKind::Full, "the disk is full");
        let mut pauses = Vec::new();
        for _ in 0..FAILURES_MAX + 6 {
            tally.note_outcome(Purpose::Reseal, Some(&failure));
            assert_eq!(tally.backoff(Purpose::Repack), None);
            let began = Instant::now();
            while let Some(wait) = tally.backoff(Purpose::Reseal) {
                assert!(wait.to_string().ends_with("the disk is full"));
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            pauses.push(began.elapsed().as_secs());
        }
        assert_eq!(pauses, [0, 0, 0, 0, 0, 0, 0, 1, 2, 4, 8, 16, 30, 30]);
        tally.note_outcome(Purpose::Reseal, None);
        tally.note_outcome(Purpose::Reseal, Some(&failure));
        assert_eq!(tally.backoff(Purpose::Reseal), None);
    }
}
