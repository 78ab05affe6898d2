//! Finding the time to which something deleted is brought back.
//!
//! A bucket is empty when it is deleted, so the moment before that is of no use. What is wanted is the moment before the first
//! deletion that has followed the last write.

use crate::contents::Rows;
use crate::replay::{Keys, blobs, each_entry};
use crate::repository::{Manifest, Reader, Repository};
use crate::restore_error::{Result, damaged};
use futures_util::TryStreamExt;
use plinth_meta::state::{Family, keys, rows};
use plinth_protocol::archive::{ArchivedEntry, RowChange};
use plinth_protocol::object::{BucketRow, ObjectRow};
use plinth_protocol::{BucketId, GROUP_SYSTEM, HybridTime};

/// What one group's entries have done to some keys.
#[derive(Default)]
struct Fate {
    written: Option<HybridTime>,
    /// The first deletion after the last write.
    deleted: Option<HybridTime>,
}

impl Fate {
    fn handle_entry(&mut self, entry: &ArchivedEntry, bucket: BucketId, wanted: &Keys, since: HybridTime) {
        let (mut writes, mut deletes) = (false, false);
        for RowChange { family, key, value } in &entry.changes {
            let is_current = *family == Family::Objects as u8;
            let is_wanted = || keys::parse(key).is_ok_and(|it| it.bucket == bucket && wanted.contains(&it.key));
            if !(is_current || *family == Family::Bodies as u8) || !is_wanted() {
                continue;
            }
            // A row is written also when its tags change, or when it becomes current again.
            let is_new =
                |row| rows::decode::<ObjectRow>(Family::Objects, row).is_ok_and(|it| it.shown_from() >= entry.time);
            writes |= is_current && value.as_deref().is_some_and(is_new);
            deletes |= value.is_none();
        }
        if writes {
            *self = Fate { written: Some(entry.time), deleted: None };
        } else if deletes && entry.time > since {
            self.deleted.get_or_insert(entry.time);
        }
    }
}

/// Returns the last bucket of a name that a backup knows, and when it was deleted.
async fn last_bucket(reader: &Reader, backup: &Manifest, name: &str) -> Result<Option<(BucketId, Option<HybridTime>)>> {
    let Some(system) = backup.contents.groups.iter().find(|it| it.group == GROUP_SYSTEM) else { return Ok(None) };
    let (place, mut found) = (keys::bucket_name(name), None);
    let mut note = |changes: &[RowChange], time: Option<HybridTime>| {
        for change in changes.iter().filter(|it| it.family == Family::Registry as u8 && it.key == place) {
            found = match &change.value {
                Some(row) => {
                    let row = rows::decode::<BucketRow>(Family::Registry, row);
                    Some((row.map_err(|error| damaged(error.to_string()))?.bucket, None))
                }
                None => found.map(|(bucket, _)| (bucket, time)),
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

/// Returns the last time before the deletions that have followed the last write to some keys of a bucket; nothing if no
/// backup knows the bucket.
pub(super) async fn before_deletion(
    repository: &Repository,
    backups: &[Manifest],
    name: &str,
    wanted: &Keys,
) -> Result<Option<HybridTime>> {
    let (mut known, mut best, mut has_seen_deletion, mut read_from) = (None, None, false, HybridTime(u64::MAX));
    for backup in backups.iter().rev() {
        let (earliest, latest) = (backup.contents.earliest, backup.contents.latest);
        // A later backup has had the same changes.
        if earliest >= read_from {
            continue;
        }
        read_from = earliest;
        let reader = repository.reader(backup).await?;
        let found = last_bucket(&reader, backup, name).await?;
        let Some((bucket, removed)) = found.filter(|(id, _)| *known.get_or_insert(*id) == *id) else { continue };
        let mut fates = Vec::new();
        for shard in backup.contents.groups.iter().filter(|it| it.group != GROUP_SYSTEM) {
            let mut fate = Fate::default();
            each_entry(&reader, shard, latest, |entry| {
                fate.handle_entry(&entry, bucket, wanted, earliest);
                Ok(())
            })
            .await?;
            fates.push(fate);
        }
        let written = fates.iter().filter_map(|fate| fate.written).max();
        let deleted = fates.iter().filter_map(|fate| fate.deleted).min();
        if deleted.is_some() || !has_seen_deletion {
            let end = deleted.or(removed).map_or(latest, |time| HybridTime(time.0 - 1));
            best = Some(end.max(written.unwrap_or(end)));
        }
        has_seen_deletion |= deleted.is_some();
        if written.is_some() {
            break;
        }
    }
    Ok(best)
}
