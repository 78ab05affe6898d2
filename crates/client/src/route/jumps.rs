//! Finds the jumps of the cluster's time that a correction can take back, and the dates that are in doubt until then.

use crate::client::{Client, unexpected};
use plinth_protocol::cluster::calendar::{AHEAD_MS_MIN, LogGap, hours_text};
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::timers::IDLE_MS_MAX;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId, HybridTime};
use std::time::Duration;
use tokio::time::Instant;

/// How long a group may take to name its gaps.
const GAPS_TIMEOUT: Duration = Duration::from_secs(15);

impl Client {
    async fn log_gaps(&self, group: GroupId) -> Result<Vec<LogGap>, Failure> {
        match self.query(group, Query::ShardStat, Instant::now() + GAPS_TIMEOUT).await? {
            Reply::ShardStat(stat) => Ok(stat.gaps),
            _ => Err(unexpected("ShardStat")),
        }
    }

    /// Returns the system group's gaps, each cut down to the part in which no shard has an entry. A shard without such a gap was not
    /// there yet, or has missed the jump. If no shard has a short one, the system group was only idle.
    pub async fn time_jumps(&self) -> Result<Vec<LogGap>, Failure> {
        let mut of_shards = Vec::new();
        for group in self.each_shard() {
            of_shards.push(self.log_gaps(group).await?);
        }
        let narrow = |gap: LogGap| {
            // An older founding explains nothing: a correction there would move the dates of the cluster's whole history.
            let is_founding = gap.from_ms == 0 && Some(gap.to_ms) > self.voters_wall_ms();
            let is_shared = of_shards.iter().any(|others| gap.shared_with(others).is_some());
            let is_jump = gap.from_ms > 0 && (is_shared || gap.length_ms() > IDLE_MS_MAX);
            (is_founding || is_jump)
                .then(|| of_shards.iter().fold(gap, |gap, others| gap.shared_with(others).unwrap_or(gap)))
        };
        Ok(self.log_gaps(GROUP_SYSTEM).await?.into_iter().filter_map(narrow).collect())
    }

    /// Returns how far the cluster's date is ahead of a clock, or 0 if that is too little to report. The system group must have
    /// answered before.
    pub fn time_ahead_ms(&self, clock_ms: u64) -> u64 {
        let ahead_ms = self.group_date_ms(GROUP_SYSTEM).map(|date_ms| date_ms.saturating_sub(clock_ms));
        ahead_ms.filter(|ms| *ms >= AHEAD_MS_MIN).unwrap_or(0)
    }

    /// Checks a date that a person has named, if the cluster's time is ahead of the voters' clocks or of this machine's.
    ///
    /// Fails with `Conflict` if a correction would give the date another meaning. Returns a warning if none would.
    pub async fn check_named_date(&self, date: HybridTime) -> Result<Option<String>, Failure> {
        self.log_gaps(GROUP_SYSTEM).await?;
        let clock_ms = self.now().millis().min(self.voters_wall_ms().unwrap_or(u64::MAX));
        let ahead_ms = self.time_ahead_ms(clock_ms);
        // A date that has not come yet was read from the cluster.
        if ahead_ms == 0 || date.millis() > clock_ms.saturating_add(AHEAD_MS_MIN) {
            return Ok(None);
        }
        let lead = format!(
            "the cluster's time is {} ahead of the clock of its metadata nodes or of this machine",
            hours_text(ahead_ms)
        );
        let calendar = self.map().calendar.clone();
        if calendar.corrected(ahead_ms, &self.time_jumps().await?).stamp(date) == calendar.stamp(date) {
            return Ok(Some(format!(
                "{lead}. What was written since it ran ahead is dated later by as much: compare --at with the dates of the objects"
            )));
        }
        let text = format!(
            "{lead}, so this time would give an earlier state than it means. Set any wrong clocks, and run plinth clock correct first"
        );
        Err(Failure::new(FailureKind::Conflict, text))
    }
}
