//! Counts the keys that were deleted shortly before the time of a restore, to tell the operator that the restore leaves
//! them out.
//!
//! `before-deletes` goes back only to the last write. In a bucket that was written while it was being emptied, most deletions
//! are earlier than that.

use crate::replay::{Keys, each_entry};
use crate::repository::{Repository, Summary};
use crate::restore_error::Result;
use plinth_protocol::backup::archive::{ArchivedEntry, RowChange};
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::object::ObjectRow;
use plinth_protocol::{BucketId, GROUP_SYSTEM, HybridTime};
use plinth_remote::date_text;
use plinth_state::Family;
use plinth_state::store::{row_keys, rows};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// How far back deletions are looked for.
pub(super) const WINDOW_MS: u64 = 24 * 3600 * 1000;
/// Longest pause within one run of deletions.
const PAUSE_MS_MAX: u64 = 60_000;
/// Most keys that are counted.
const KEYS_MAX: usize = 4_000_000;

/// What was deleted, and not written again.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LeftOut {
    pub(super) keys: u64,
    /// The first and the last of these deletions.
    since_ms: u64,
    until_ms: u64,
    /// The largest run of them: its keys, and its start.
    run_keys: u64,
    run_ms: u64,
}

impl LeftOut {
    fn of(mut times_ms: Vec<u64>) -> Option<LeftOut> {
        times_ms.sort_unstable();
        let run = times_ms.chunk_by(|one, next| next - one <= PAUSE_MS_MAX).max_by_key(|run| run.len())?;
        Some(LeftOut {
            keys: times_ms.len() as u64,
            since_ms: times_ms[0],
            until_ms: *times_ms.last()?,
            run_keys: run.len() as u64,
            run_ms: run[0],
        })
    }

    /// Returns whether a run of the deletions may still have been going on at a time.
    pub(super) fn leads_up_to(&self, at: HybridTime) -> bool {
        at.millis().saturating_sub(self.until_ms) <= PAUSE_MS_MAX
    }

    /// Returns the millisecond before the largest run: `--at` takes all of the one that it names.
    pub(super) fn time_before(&self) -> HybridTime {
        HybridTime::from_millis(self.run_ms.saturating_sub(1))
    }

    /// Tells it to the operator of a restore to this time.
    pub(super) fn text(&self, at: HybridTime, calendar: &Calendar) -> String {
        let seconds = at.millis().saturating_sub(self.since_ms).div_ceil(1000).max(1);
        format!(
            "LEFT OUT: {} more keys, or versions of them, were deleted in the {seconds} s before this time. To get {} of them, \
             restore with --at {}, and with --as NAME or --keep-new to keep what was written later",
            self.keys,
            self.run_keys,
            date_text(calendar.date_ms(self.time_before()))
        )
    }
}

/// The time at which each key was deleted, by the hash of the key.
#[derive(Default)]
pub(super) struct Deletions {
    times_ms: BTreeMap<u64, u64>,
    /// The last entry that has made an object. What such an entry removes is replaced, not deleted.
    made_at: Option<HybridTime>,
}

impl Deletions {
    /// Adds those that another repository has. After a handover, both may have the same ones.
    pub(super) fn unite(&mut self, other: Deletions) {
        self.times_ms.extend(other.times_ms);
    }

    pub(super) fn left_out(self) -> Option<LeftOut> {
        LeftOut::of(self.times_ms.into_values().collect())
    }

    fn handle_entry(&mut self, entry: &ArchivedEntry, bucket: BucketId, wanted: &Keys) {
        let mut deleted = Vec::new();
        for RowChange { family, key, value } in &entry.changes {
            let Some(family @ (Family::Objects | Family::Bodies)) = Family::ALL.get(usize::from(*family)) else {
                continue;
            };
            let Some(place) = row_keys::parse(key).ok().filter(|it| it.bucket == bucket && wanted.contains(&it.key))
            else {
                continue;
            };
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&place.key);
            match value {
                None => deleted.push(hash),
                Some(row) if *family == Family::Objects => {
                    self.times_ms.remove(&hash);
                    if rows::decode::<ObjectRow>(Family::Objects, row).is_ok_and(|row| row.shown_from() >= entry.time) {
                        self.made_at = Some(entry.time);
                    }
                }
                Some(_) => {}
            }
        }
        if self.made_at != Some(entry.time) {
            for hash in deleted.into_iter().take(KEYS_MAX - self.times_ms.len()) {
                self.times_ms.entry(hash).or_insert(entry.time.millis());
            }
        }
    }
}

/// Returns what was deleted among some keys of a bucket in the day before a time, as far as the backups cover that.
pub(super) async fn deleted_before(
    repository: &Repository,
    backups: &[Summary],
    bucket: BucketId,
    wanted: &Keys,
    at: HybridTime,
) -> Result<Deletions> {
    let mut read_until = HybridTime::from_millis(at.millis().saturating_sub(WINDOW_MS));
    let mut deletions = Deletions::default();
    for (index, summary) in backups.iter().enumerate() {
        let since = read_until.max(summary.earliest);
        let until = at.min(summary.latest);
        let is_extended = backups.get(index + 1).is_some_and(|next| next.earliest <= summary.earliest);
        if since >= until || (until < at && is_extended) {
            continue;
        }
        let backup = repository.backup(summary.id).await?;
        let reader = repository.reader(&backup).await?;
        for shard in backup.contents.groups.iter().filter(|it| it.group != GROUP_SYSTEM) {
            each_entry(&reader, shard, until, |entry| {
                if entry.time > since {
                    deletions.handle_entry(&entry, bucket, wanted);
                }
                Ok(())
            })
            .await?;
        }
        read_until = until;
    }
    Ok(deletions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_that_is_offered_is_before_the_largest_run_of_deletions() {
        let found = LeftOut::of(vec![900_000, 5, 500_000, 440_000, 500_000]);
        assert_eq!(found, Some(LeftOut { keys: 5, since_ms: 5, until_ms: 900_000, run_keys: 3, run_ms: 440_000 }));
        assert_eq!(LeftOut::of(Vec::new()), None);
    }
}
