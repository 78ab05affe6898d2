//! The handover of shards from one backup agent to another.
//!
//! Suppose that an agent stopped copying shards as soon as an operator narrowed its range. Their new agent may need
//! days for its first backup, and nobody could restore the times in between. So the old agent keeps its copies of the
//! grant in those shards, and goes on backing them up until its backups reach into those of the new agents. The leader
//! of the system group then revokes the copies, and the old agent's next backup has only its own range.

use super::archive::{GrantRow, SavedPeriod};
use super::span::{ShardSpan, SpanName};
use crate::cluster::map::ShardRecord;

impl GrantRow {
    /// Returns the range of the grant, given all shards in the order of their keys. Returns `None` if the range names
    /// a shard that is not among them.
    pub fn span(&self, shards: &[ShardRecord]) -> Option<ShardSpan> {
        self.grant.shards.unwrap_or_default().resolve(shards).ok()
    }

    /// Returns what the agent's backups can restore, with the newest backup last. The row must be the system group's.
    pub fn periods(&self) -> Vec<SavedPeriod> {
        if let Some(report) = &self.repository {
            return report.periods.clone();
        }
        // An agent reports before it backs up a range. So a confirmation without a report is of the whole cluster.
        let confirmed = self.following.filter(|it| it.copied > it.since).map(|it| it.copied);
        Vec::from_iter(confirmed.map(|time| SavedPeriod { shards: SpanName::default(), earliest: time, latest: time }))
    }

    /// Returns the shards that the agent has to back up beside its range, because no other agent has taken them over
    /// yet. `rows` are all rows of the system group. Returns `None` if a range names a shard that is not in `shards`.
    pub fn handing_over(&self, rows: &[GrantRow], shards: &[ShardRecord]) -> Option<Vec<ShardSpan>> {
        let mut taken = vec![self.span(shards)?];
        let hands_over = self.following.is_some() && !self.grant.skips_handover;
        let Some(newest) = self.periods().pop().filter(|_| hands_over) else { return Some(Vec::new()) };
        let saved = newest.shards.resolve(shards).ok()?;
        // An agent that sends no reports may be too old to back up a range, so it keeps all its shards.
        if self.repository.is_some() && !taken[0].includes(&saved) {
            let others = rows.iter().filter(|row| row.grant.domain != self.grant.domain && row.following.is_some());
            taken.extend(others.filter_map(|other| {
                // A backup from before the other's range was changed may have shards that it has given up and got back since.
                // One from before this range was changed may be the last of an agent that has stopped.
                let is_current =
                    |period: &SavedPeriod| Some(period.latest) >= other.range_changed.max(self.range_changed);
                let period = other.periods().pop().filter(|it| it.earliest <= newest.latest && is_current(it))?;
                other.span(shards)?.intersection(&period.shards.resolve(shards).ok()?)
            }));
        }
        Some(saved.gaps(&taken))
    }
}
