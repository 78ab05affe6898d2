//! The entry that splits a shard. Each replica applies it twice: to a copy of its rows, which becomes the new shard, and then to
//! its own rows. Whatever is not named here stays as it is in both, such as remembered requests, the fence and the archive.

use super::home;
use crate::StateError;
use crate::machine::apply::{Apply, refuse};
use crate::store::rows::{self, OpenBucketRow, UsageOffset};
use crate::store::{Family, KeyRange, View, row_keys};
use plinth_protocol::bucket::snapshots::Derivation;
use plinth_protocol::cluster::ranges::{ShardCommand, ShardRange, Split};
use plinth_protocol::meta::{Command, Mutation, Outcome, RefusalKind};

/// Returns the split that an entry consists of.
pub(crate) fn of_entry(mutations: &[Mutation]) -> Option<&Split> {
    match mutations {
        [Mutation { command: Command::Shard(ShardCommand::Split(split)), .. }] => Some(split),
        _ => None,
    }
}

impl<V: View> Apply<'_, V> {
    /// Takes the range of a shard of the founding map. Only a split changes it afterwards.
    pub(crate) fn learn_range(&mut self, range: &ShardRange) -> Outcome {
        self.shard.record.range.get_or_insert_with(|| Box::new(ShardRange { child: None, ..range.clone() }));
        Outcome::Done
    }

    /// Makes these rows one half of a split: the right one if they are the new shard's.
    pub(crate) fn split(&mut self, split: &Split) -> Result<Outcome, StateError> {
        let Some(whole) = self.shard.record.range.clone().filter(|range| range.splits_at(&split.at)) else {
            return Ok(refuse(RefusalKind::WrongShard, "the place is not inside the shard's range"));
        };
        let is_right = self.group == split.child;
        let range = match is_right {
            true => ShardRange { start: split.at.clone(), end: whole.end, parent: Some(split.parent), child: None },
            false => ShardRange { end: Some(split.at.clone()), child: Some(split.child), ..*whole },
        };
        self.divide_buckets(split, &range, is_right)?;
        if is_right {
            self.leave_events(split.parent)?;
            self.leave_copy_leases()?;
            self.leave_class_bytes()?;
            self.leave_held_bytes()?;
            self.batch.delete(Family::State, row_keys::TRAIL.to_vec());
        }
        self.forget_pack_counts();
        let shard = &mut self.shard.record;
        (shard.range, shard.trim) = (Some(Box::new(range)), Some(Box::default()));
        // Only a search counts lost stripes, and nothing says which half has those that are counted.
        if shard.searches || shard.lost.is_some() {
            shard.searches = true;
            self.begin_search();
        }
        Ok(Outcome::Done)
    }

    /// Sees to it that what is counted of each bucket is counted once.
    fn divide_buckets(&mut self, split: &Split, range: &ShardRange, is_right: bool) -> Result<(), StateError> {
        for (place, row) in self.scan(Family::State, &KeyRange::of_prefix(row_keys::OPEN_BUCKETS), usize::MAX)? {
            let bucket = row_keys::parse_open_bucket(&place).map_err(rows::unreadable(Family::State))?;
            let (row, home): (OpenBucketRow, _) = (rows::decode(Family::State, &row)?, home(self, bucket)?);
            if !range.meets(home) {
                self.release_to_other_shard(bucket)?;
            } else if home == split.at.bucket && !split.at.key.is_empty() {
                self.forget_room(bucket)?;
                if is_right {
                    let offset = UsageOffset::default().minus(row.objects, row.bytes, row.markers.unwrap_or(0));
                    self.put(Family::State, row_keys::usage_offset(bucket), &offset);
                    if let Some(derived) = self.read::<Derivation>(Family::State, &row_keys::derivation(bucket))? {
                        self.put(Family::State, row_keys::derivation(bucket), &Derivation { linked: 0, ..derived });
                    }
                }
            }
        }
        Ok(())
    }
}

impl UsageOffset {
    fn minus(self, objects: u64, bytes: u64, markers: u64) -> Self {
        self.plus(objects.wrapping_neg(), bytes.wrapping_neg(), markers.wrapping_neg())
    }

    pub(crate) fn plus(self, objects: u64, bytes: u64, markers: u64) -> Self {
        UsageOffset {
            objects: self.objects.wrapping_add(objects),
            bytes: self.bytes.wrapping_add(bytes),
            markers: self.markers.wrapping_add(markers),
        }
    }
}
