//! Removes the rows that a split has given to the other half, a bounded number for each command.
//!
//! It counts them down, so that counters stay sums of rows. It queues no stripe for deletion and tells no backup: the rows live on
//! in the other half. Small queues come first, since `plinth status` counts them in both halves until then.

use super::own_rows::judge;
use super::owners::bucket_of;
use crate::machine::apply::{Apply, Row, count_down, count_up};
use crate::replication::copy_queues;
use crate::store::row_keys::{self, registry};
use crate::store::rows::{self, DeferredDelete, MissingFragments, NarrowRow, TrimWalk, UsageOffset};
use crate::store::{Cursor, Family, KeyRange, View};
use crate::{StateError, audit, events};
use plinth_protocol::cluster::ranges::ShardRange;
use plinth_protocol::meta::Outcome;
use plinth_protocol::object::{ObjectRow, UploadRow};
use plinth_protocol::{BucketId, StripeId};
use std::collections::BTreeMap;

/// Most rows that one command looks at; few in unit tests, so that a trim takes several.
pub(crate) const ROWS_MAX: usize = if cfg!(test) { 3 } else { 2_000 };
/// Bytes of those rows, but for the last one.
const BYTES_MAX: usize = 2 << 20;

/// The families in their order, each with the first byte of the keys if only some are meant. A stage's number is part of the
/// format.
const STAGES: &[(Family, Option<u8>)] = &[
    (Family::FillIns, None),
    (Family::State, None),
    (Family::Uploads, None),
    (Family::Outbox, Some(copy_queues::ENTRY)),
    (Family::Deletes, None),
    (Family::Objects, None),
    (Family::Versions, None),
    (Family::Bodies, None),
    (Family::Parts, None),
    (Family::Registry, Some(registry::STRIPE_INDEX)),
    (Family::Outbox, Some(events::EVENT)),
    (Family::Outbox, Some(audit::RECORD)),
];

impl<V: View> Apply<'_, V> {
    pub(crate) fn trim_range(&mut self, rows_max: u32) -> Result<Outcome, StateError> {
        let shard = &self.shard.record;
        let Some((mut walk, range)) = shard.trim.clone().zip(shard.range.clone()) else { return Ok(Outcome::Done) };
        let (mut room, mut gone) = ((ROWS_MAX.min(rows_max as usize), BYTES_MAX), BTreeMap::new());
        while let Some(&(family, tag)) = STAGES.get(usize::from(walk.stage)).filter(|_| room.0 > 0 && room.1 > 0) {
            for (key, row) in self.next_foreign(&range, (family, tag), &mut walk, &mut room)? {
                self.remove_foreign(family, key, &row, &mut gone)?;
                count_up(&mut walk.removed, 1);
            }
        }
        for (bucket, part) in gone {
            self.uncount_trimmed(bucket, &part)?;
            if self.is_cut(bucket)? {
                let offset: UsageOffset =
                    self.read(Family::State, &row_keys::usage_offset(bucket))?.unwrap_or_default();
                let offset = offset.plus(part.objects, part.bytes, part.markers);
                self.put(Family::State, row_keys::usage_offset(bucket), &offset);
            }
        }
        self.shard.record.trim = Some(walk).filter(|walk| usize::from(walk.stage) < STAGES.len());
        Ok(Outcome::Done)
    }

    /// Walks on within one stage, and returns the rows that are not the shard's own. No other command changes those, so the
    /// rows before the entry tell.
    fn next_foreign(
        &self,
        range: &ShardRange,
        (family, tag): (Family, Option<u8>),
        walk: &mut TrimWalk,
        (rows_left, bytes_left): &mut (usize, usize),
    ) -> Result<Vec<Row>, StateError> {
        let mut keys = tag.map_or_else(KeyRange::default, |tag| KeyRange::of_prefix(&[tag]));
        keys.start = walk.from.as_ref().map_or(keys.start, |from| from.to_vec());
        let (mut cursor, mut span, mut found) = (self.view.cursor_with_hidden(family, &keys)?, None, Vec::new());
        while let Some((key, row)) = cursor.item() {
            if *rows_left == 0 || *bytes_left == 0 {
                walk.from = Some(key.to_vec().into());
                return Ok(found);
            }
            (*rows_left, *bytes_left) = (*rows_left - 1, bytes_left.saturating_sub(row.len()));
            let verdict = judge(self.view, range, &mut span, (family, key, row), true)?;
            let is_own = match tag {
                Some(events::EVENT) => self.is_in_its_queue(key)?,
                Some(audit::RECORD) => self.is_in_own_stream(key)?,
                _ => verdict.is_own,
            };
            if !is_own {
                found.push((key.to_vec(), row.to_vec()));
            }
            match verdict.border {
                Some(border) => cursor.seek(&border)?,
                None => cursor.step()?,
            }
        }
        (walk.stage, walk.from) = (walk.stage + 1, None);
        Ok(found)
    }

    /// Removes a row, and takes it out of the counters. Versions are added to `gone`, by bucket.
    fn remove_foreign(
        &mut self,
        family: Family,
        key: Vec<u8>,
        row: &[u8],
        gone: &mut BTreeMap<BucketId, UsageOffset>,
    ) -> Result<(), StateError> {
        let bucket = |head: usize| bucket_of(&key[head..]).map_err(rows::unreadable(family));
        match (family, key[0]) {
            (Family::Objects, _) | (Family::Versions, row_keys::HISTORY) => {
                let version: ObjectRow = rows::decode(family, row)?;
                let sum = gone.entry(bucket(usize::from(family == Family::Versions))?).or_default();
                *sum = if version.marker { sum.plus(0, 0, 1) } else { sum.plus(1, version.size_bytes, 0) };
            }
            (Family::Uploads, _) => {
                self.uncount_trimmed_parts(bucket(0)?, &rows::decode::<UploadRow>(family, row)?)?;
                count_down(&mut self.shard.record.uploads, 1);
            }
            (Family::FillIns, _) => {
                let MissingFragments { at, stripe, .. } = rows::decode(family, row)?;
                self.count_lacks(Some(&stripe), None);
                self.count_repaired(at);
            }
            (Family::Deletes, _) => return self.forget_delete(&key, &rows::decode::<DeferredDelete>(family, row)?),
            (Family::State, row_keys::DAMAGE) => {
                let stripe = row_keys::parse_upload(row_keys::untagged(&key)).map_err(rows::unreadable(family))?;
                self.replace_damage(StripeId(stripe.0), Some(rows::decode(family, row)?), None);
            }
            (Family::State, row_keys::NARROW) => self.uncount_narrow(rows::decode::<NarrowRow>(family, row)?.bytes),
            (Family::State, row_keys::HOLD) => {
                self.shard.record.safe_point.iter_mut().for_each(|point| count_down(&mut point.holds, 1));
            }
            (Family::State, tag) if tag == row_keys::DISCARDED_UPLOADS[0] => count_down(self.discards(), 1),
            (Family::Outbox, copy_queues::ENTRY) => return self.remove_foreign_copy(key, row),
            // A later command of this entry may use the key for a row of its own.
            (Family::Outbox, _) => {
                self.batch.delete(family, key);
                return Ok(());
            }
            _ => {}
        }
        self.unarchived_deletes.push((family, key));
        Ok(())
    }
}
