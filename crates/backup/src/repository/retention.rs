//! The rules that say which backups a prune keeps, and which ones are copied.
//!
//! Several agents restore a cluster only at a time that all of them have. They agree by the calendar: each keeps the backups
//! that restore the start of a day, a week or a month in UTC, so no agent needs to ask another. Only when one has stopped do the
//! others need to know, because its last times would leave their retention.

use super::chain::{BackupId, Summary, calendar_of};
use crate::coverage::last_whole_ms;
use plinth_protocol::HybridTime;
use plinth_protocol::backup::span::SpanName;
use plinth_protocol::object::lock::DAY_MS;
use plinth_remote::date_text;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The days after which the calendar repeats itself.
const CALENDAR_DAYS: u64 = 146_097;

/// Returns the first day of the period that a day lies in. Days are counted from 1970.
type Period = fn(u64) -> u64;

/// Which backups a prune keeps: those that any rule keeps, the newest one, and those that are locked. A kept backup also
/// keeps [those from before its handovers](Summary::before_handovers), so that its times can be restored in all shards.
///
/// Times are those of the backup agent's clock, in UTC. Periods without a backup don't count. Of the backups of a range, each
/// period also keeps those that restore its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keep {
    /// So many of the newest.
    pub last: usize,
    /// Those that are younger.
    pub within: Duration,
    /// The newest one of each of so many days.
    pub daily: usize,
    /// The same for weeks, which begin on Monday.
    pub weekly: usize,
    /// The same for months.
    pub monthly: usize,
    /// For backups of ranges: those that restore the last multiple of this time, unless it is zero. Copies have it in common.
    pub step: Duration,
    /// For backups of ranges: the date at which the backups of the slowest other agent end. Those that restore it are kept, and so
    /// are those of the steps before it, which that agent has copied.
    pub slowest_ms: Option<u64>,
    /// Packs that no backup has used yet are kept for so long: a writer may be at work, or resume.
    pub unfinished: Duration,
    /// Rewrites or removes every pack that has a blob which no kept backup uses, so that erased data leaves the repository.
    /// That includes the packs of unfinished backups. It also removes the KEK versions that no kept backup uses.
    pub purges: bool,
    /// The length of a day. The simulator shortens it.
    pub day_ms: u64,
}

impl Default for Keep {
    fn default() -> Self {
        let unfinished = Duration::from_millis(7 * DAY_MS);
        Keep {
            last: 1,
            within: Duration::ZERO,
            daily: 0,
            weekly: 0,
            monthly: 0,
            step: Duration::ZERO,
            slowest_ms: None,
            unfinished,
            purges: false,
            day_ms: DAY_MS,
        }
    }
}

impl Keep {
    /// Returns why each backup is kept, if it is. They are given oldest first.
    pub fn reasons(&self, backups: &[Summary], now_ms: u64) -> Vec<Option<&'static str>> {
        let periods: [(&str, usize, Period); 3] = [
            ("daily", self.daily, |day| day),
            ("weekly", self.weekly, week_start),
            ("monthly", self.monthly, month_start),
        ];
        let start_ms = |period: Period, ms: u64| period(ms / self.day_ms) * self.day_ms;
        let mut seen: [BTreeSet<u64>; 3] = Default::default();
        let ranged = Ranged::of(backups);
        let step_ms = self.step.as_millis() as u64;
        let at_steps = |ranged: &Ranged| ranged.at_starts(usize::from(step_ms > 0), |ms| ms - ms % step_ms);
        let mut common = at_steps(&ranged);
        if let Some(end_ms) = self.slowest_ms {
            common.extend(ranged.restoring(end_ms));
            common.extend(at_steps(&ranged.until(end_ms)));
        }
        common
            .extend(periods.iter().flat_map(|(_, count, period)| ranged.at_starts(*count, |ms| start_ms(*period, ms))));
        let mut reasons = Vec::new();
        // The ranges of the kept backups, by the start of their full backup.
        let mut ranges: BTreeMap<HybridTime, Vec<Option<SpanName>>> = BTreeMap::new();
        for (newer, backup) in backups.iter().rev().enumerate() {
            let age = Duration::from_millis(now_ms.saturating_sub(backup.created_ms));
            let mut reason = (newer < self.last.max(1)).then_some("last").or((age < self.within).then_some("within"));
            for ((name, count, period), seen) in periods.iter().zip(&mut seen) {
                if seen.len() < *count && seen.insert(start_ms(*period, backup.created_ms)) {
                    reason = reason.or(Some(name));
                }
            }
            reason = reason.or(common.contains(&(backups.len() - 1 - newer)).then_some("common time"));
            reason = reason.or((backup.lock_ms > Some(now_ms)).then_some("locked"));
            let later = ranges.entry(backup.earliest).or_default();
            if !later.contains(&backup.shards) {
                reason = reason.or((!later.is_empty()).then_some("handover"));
                later.extend(reason.map(|_| backup.shards));
            }
            reasons.push(reason);
        }
        reasons.reverse();
        reasons
    }

    /// Returns whether the rules drop times of a range, and keep none that other agents keep by the calendar.
    pub fn drops_common_times(&self, backups: &[Summary], now_ms: u64) -> bool {
        let judged = backups.iter().zip(self.reasons(backups, now_ms));
        let kept = Vec::from_iter(judged.filter_map(|(backup, reason)| reason.map(|_| backup.clone())));
        let oldest_ms = |backups: &[Summary]| {
            Ranged::of(backups)
                .0
                .iter()
                .filter(|(_, shards, _)| shards.is_some())
                .map(|(.., dates)| *dates.start())
                .min()
        };
        let has_midnight = !Ranged::of(&kept).at_starts(1, |ms| ms - ms % self.day_ms).is_empty();
        self.step.is_zero() && !has_midnight && oldest_ms(&kept) > oldest_ms(backups)
    }

    /// Returns the backups that a rule wants, whatever their locks, oldest first.
    pub fn wanted<'a>(&self, backups: impl IntoIterator<Item = &'a Summary>, now_ms: u64) -> Vec<BackupId> {
        let unlocked = Vec::from_iter(backups.into_iter().map(|backup| Summary { lock_ms: None, ..backup.clone() }));
        let judged = unlocked.iter().zip(self.reasons(&unlocked, now_ms));
        judged.filter_map(|(backup, reason)| reason.map(|_| backup.id)).collect()
    }
}

fn week_start(day: u64) -> u64 {
    // 1970 began on a Thursday.
    day.saturating_sub((day + 3) % 7)
}

fn month_start(day: u64) -> u64 {
    let of_month: u64 = date_text(day % CALENDAR_DAYS * DAY_MS)[8..10].parse().unwrap_or(1);
    day.saturating_sub(of_month.saturating_sub(1))
}

/// Each backup's position, its shards if it has only a range, and the dates that it restores.
///
/// Only backups of ranges are chosen. The others count too, so that a range which the agent no longer has ages.
struct Ranged(Vec<(usize, Option<SpanName>, RangeInclusive<u64>)>);

impl Ranged {
    fn of(backups: &[Summary]) -> Ranged {
        let calendar = calendar_of(backups);
        let dates = |it: &Summary| calendar.date_ms(it.earliest)..=last_whole_ms(calendar.date(it.latest));
        Ranged(backups.iter().enumerate().map(|(at, it)| (at, it.shards, dates(it))).collect())
    }

    /// Returns the same backups without their later dates.
    fn until(&self, end_ms: u64) -> Ranged {
        let earlier = self.0.iter().filter(|(.., dates)| *dates.start() <= end_ms);
        Ranged(earlier.map(|(at, shards, dates)| (*at, *shards, *dates.start()..=end_ms.min(*dates.end()))).collect())
    }

    /// Returns the oldest backup of each range that restores a date.
    fn restoring(&self, date_ms: u64) -> Vec<usize> {
        let mut ranges = Vec::new();
        let mut positions = Vec::new();
        for (position, shards, _) in self.0.iter().filter(|(.., dates)| dates.contains(&date_ms)) {
            if shards.is_some() && !ranges.contains(shards) {
                ranges.push(*shards);
                positions.push(*position);
            }
        }
        positions
    }

    /// Returns the oldest backup of each range that restores the start of a period, for the last periods that have one.
    ///
    /// It takes one start more than `count`, because another agent may not have passed the newest one yet.
    fn at_starts(&self, count: usize, start_of: impl Fn(u64) -> u64) -> BTreeSet<usize> {
        let mut chosen = BTreeSet::new();
        let mut left = if count == 0 { 0 } else { count.saturating_add(1) };
        let mut before_ms = u64::MAX;
        while left > 0 {
            let earlier = self.0.iter().filter(|(.., dates)| *dates.start() < before_ms);
            let Some(last_ms) = earlier.map(|(.., dates)| (before_ms - 1).min(*dates.end())).max() else { break };
            before_ms = start_of(last_ms);
            left -= usize::from(self.0.iter().any(|(.., dates)| dates.contains(&before_ms)));
            chosen.extend(self.restoring(before_ms));
        }
        chosen
    }
}
