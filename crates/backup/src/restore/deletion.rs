//! Finds the point in time from which a deleted bucket or deleted keys are restored.
//!
//! A bucket is empty when it is deleted, so the moment before its deletion is useless. The right moment is just before
//! the first deletion that followed the last write.

use crate::contents::{Contents, Rows};
use crate::replay::{Keys, blobs, each_entry};
use crate::repository::{Manifest, Reader, Repository, Summary};
use crate::restore_error::{Result, damaged};
use futures_util::TryStreamExt;
use plinth_protocol::backup::archive::{ArchivedEntry, RowChange};
use plinth_protocol::object::{BucketRow, ObjectRow};
use plinth_protocol::{BucketId, GROUP_SYSTEM, GroupId, HybridTime};
use plinth_state::Family;
use plinth_state::store::{row_keys, rows};
use std::collections::btree_map::{BTreeMap, Entry};

/// Most buckets of one name that are looked at.
const NAMESAKES_MAX: usize = 8;

/// What one entry has done to some keys. A large one is archived in pieces of the same time.
#[derive(Default, Clone, Copy)]
struct Effect {
    /// It has made a current object.
    makes: bool,
    /// It has written the row of a version or of a delete marker, which may have been there before.
    touches: bool,
    /// It has imported versions into the bucket. Those keep their old times.
    imports: bool,
    deletes: bool,
}

/// What one group's entries have done to some keys.
#[derive(Default)]
struct Fate {
    written: Option<HybridTime>,
    /// The first deletion after the last write.
    deleted: Option<HybridTime>,
    /// The entry that is being read.
    last: Option<(HybridTime, Effect)>,
}

impl Fate {
    /// Deletions count only after `since`.
    fn handle_entry(&mut self, entry: &ArchivedEntry, bucket: BucketId, wanted: &Keys, since: HybridTime) {
        let mut effect = self.last.filter(|(time, _)| *time == entry.time).map(|(_, it)| it).unwrap_or_default();
        let is_wanted =
            |place: &[u8]| row_keys::parse(place).is_ok_and(|it| it.bucket == bucket && wanted.contains(&it.key));
        let counters = row_keys::open_bucket(bucket);
        for RowChange { family, key, value } in &entry.changes {
            match (Family::ALL.get(usize::from(*family)), value) {
                (Some(Family::Objects), Some(row)) if is_wanted(key) => {
                    // A row is written also when its tags change, or when it becomes current again.
                    let row = rows::decode::<ObjectRow>(Family::Objects, row);
                    effect.makes |= row.is_ok_and(|row| row.shown_from() >= entry.time);
                    effect.touches = true;
                }
                (Some(Family::Versions), Some(_)) if key.first() == Some(&row_keys::HISTORY) => {
                    effect.touches |= is_wanted(row_keys::untagged(key));
                }
                (Some(Family::Objects | Family::Bodies), None) => {
                    effect.deletes |= entry.time > since && is_wanted(key)
                }
                (Some(Family::State), Some(row)) if *key == counters => {
                    let row = rows::decode::<rows::OpenBucketRow>(Family::State, row);
                    effect.imports |= row.is_ok_and(|row| row.imported_at == Some(entry.time));
                }
                _ => {}
            }
        }
        self.last = Some((entry.time, effect));
        if effect.makes || effect.touches && effect.imports {
            (self.written, self.deleted) = (Some(entry.time), None);
        } else if effect.deletes {
            self.deleted.get_or_insert(entry.time);
        }
    }
}

/// Returns the last bucket of a name that a backup knows, and when it was deleted. Those in `skipped` do not count.
async fn last_bucket(
    reader: &Reader,
    backup: &Manifest,
    name: &str,
    skipped: &[BucketId],
) -> Result<Option<(BucketId, Option<HybridTime>)>> {
    let Some(system) = backup.contents.groups.iter().find(|it| it.group == GROUP_SYSTEM) else { return Ok(None) };
    let (place, mut found) = (row_keys::bucket_name(name), None);
    let mut note = |changes: &[RowChange], time: Option<HybridTime>| {
        for change in changes.iter().filter(|it| it.family == Family::Registry as u8 && it.key == place) {
            found = match &change.value {
                Some(row) => {
                    let row = rows::decode::<BucketRow>(Family::Registry, row);
                    let bucket = row.map_err(|error| damaged(error.to_string()))?.bucket;
                    if skipped.contains(&bucket) { found } else { Some((bucket, None)) }
                }
                None => found.map(|(bucket, deleted): (_, Option<_>)| (bucket, deleted.or(time))),
            };
        }
        Ok(())
    };
    let mut pages = blobs::<Rows>(reader, &system.rows);
    while let Some(page) = pages.try_next().await? {
        note(&page.rows, None)?;
    }
    each_entry(reader, system, backup.contents.latest, |entry| note(&entry.changes, Some(entry.time))).await?;
    Ok(found.filter(|(_, deleted)| deleted.is_none_or(|deleted| deleted > backup.contents.earliest)))
}

/// What the backups say about some keys of a bucket.
#[derive(Clone, Copy)]
pub(super) struct History {
    pub(super) bucket: BucketId,
    /// The last time before the deletions that have followed the last write.
    pub(super) time: HybridTime,
    /// The last write in any shard.
    pub(super) written: Option<HybridTime>,
    /// The first deletion that has followed the last write of its own shard.
    pub(super) deleted: Option<HybridTime>,
}

impl History {
    /// Returns whether the keys were written or deleted in the times that the backups cover.
    pub(super) fn was_used(&self) -> bool {
        self.written.or(self.deleted).is_some()
    }

    /// Returns what one repository with the shards of several would have found.
    pub(super) fn of_all(all: &[History]) -> Option<History> {
        let bucket = all.iter().max_by_key(|it| (it.was_used(), it.bucket))?.bucket;
        let own = || all.iter().filter(|it| it.bucket == bucket);
        let written = own().filter_map(|it| it.written).max();
        let deleted = own().filter_map(|it| it.deleted).min();
        let end = own().filter(|it| it.deleted.is_some() == deleted.is_some()).map(|it| it.time).min()?;
        Some(History { bucket, time: end.max(written.unwrap_or(end)), written, deleted })
    }
}

/// Finds the last time before the deletions that have followed the last write to some keys of a bucket. Returns nothing if
/// no backup knows the bucket.
pub(super) async fn before_deletion(
    repository: &Repository,
    backups: &[Summary],
    name: &str,
    wanted: &Keys,
) -> Result<Option<History>> {
    // Whoever misses a bucket often makes it again first. So one in which nothing has happened gives way to the one before.
    let (mut skipped, mut newest) = (Vec::new(), None);
    while skipped.len() < NAMESAKES_MAX {
        let Some(history) = search(repository, backups, name, wanted, &skipped).await? else { break };
        if history.was_used() {
            return Ok(Some(history));
        }
        newest.get_or_insert(history);
        skipped.push(history.bucket);
    }
    Ok(newest)
}

/// The same for the bucket that had the name before another one, if anything was written or deleted in it.
pub(super) async fn before_namesake(
    repository: &Repository,
    backups: &[Summary],
    later: &BucketRow,
) -> Result<Option<HybridTime>> {
    if backups.iter().all(|backup| backup.earliest >= later.created) {
        return Ok(None);
    }
    let found = search(repository, backups, &later.name, &Keys::default(), &[later.bucket]).await?;
    Ok(found.filter(|it| it.was_used() && it.time < later.created).map(|it| it.time))
}

/// Adds what has happened to some keys in those shards of a backup that `fates` lacks.
async fn read_fates(
    reader: &Reader,
    backup: &Manifest,
    bucket: BucketId,
    wanted: &Keys,
    fates: &mut BTreeMap<GroupId, Fate>,
) -> Result<()> {
    let Contents { earliest, latest, .. } = backup.contents;
    for shard in backup.contents.groups.iter().filter(|it| it.group != GROUP_SYSTEM) {
        let Entry::Vacant(unread) = fates.entry(shard.group) else { continue };
        let fate = unread.insert(Fate::default());
        each_entry(reader, shard, latest, |entry| {
            fate.handle_entry(&entry, bucket, wanted, earliest);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Returns the history of some keys in the last bucket of a name that is not in `skipped`.
async fn search(
    repository: &Repository,
    backups: &[Summary],
    name: &str,
    wanted: &Keys,
    skipped: &[BucketId],
) -> Result<Option<History>> {
    let mut best: Option<History> = None;
    let mut read_from = HybridTime(u64::MAX);
    for summary in backups.iter().rev() {
        // A later backup has had the same changes.
        if summary.earliest >= read_from {
            continue;
        }
        read_from = summary.earliest;
        let backup = repository.backup(summary.id).await?;
        let reader = repository.reader(&backup).await?;
        let found = last_bucket(&reader, &backup, name, skipped).await?;
        let Some((bucket, removed)) = found.filter(|(id, _)| best.is_none_or(|best| best.bucket == *id)) else {
            continue;
        };
        let mut fates = BTreeMap::new();
        read_fates(&reader, &backup, bucket, wanted, &mut fates).await?;
        for wider in summary.before_handovers(backups) {
            let wider = repository.backup(wider.id).await?;
            read_fates(&repository.reader(&wider).await?, &wider, bucket, wanted, &mut fates).await?;
        }
        let written = fates.values().filter_map(|fate| fate.written).max();
        let deleted = fates.values().filter_map(|fate| fate.deleted).min();
        best = Some(match best.filter(|later| deleted.is_none() && later.was_used()) {
            Some(later) => History { written, ..later },
            None => {
                let end = deleted.or(removed).map_or(summary.latest, |time| HybridTime(time.0 - 1));
                History { bucket, time: end.max(written.unwrap_or(end)), written, deleted }
            }
        });
        if written.is_some() {
            break;
        }
    }
    Ok(best)
}
