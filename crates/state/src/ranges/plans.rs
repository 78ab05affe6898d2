//! The system group's part in a split: it numbers the new shard before the split, and enters it into the map afterwards.
//!
//! So the map is never ahead of a shard, and whatever a shard's own range lacks is in a later map.

use super::DESCENT_MAX;
use crate::StateError;
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::object::version_lookup::Rows;
use crate::store::rows::BucketName;
use crate::store::{Family, View, row_keys};
use plinth_protocol::cluster::map::{Feature, ShardRecord, ShardStart};
use plinth_protocol::cluster::ranges::{PlanSplit, SET_SHARDS_MAX, SHARDS_MAX, Split};
use plinth_protocol::cluster::sets::MetaSet;
use plinth_protocol::meta::{Outcome, RefusalKind};
use plinth_protocol::object::BucketRow;
use plinth_protocol::packs::PACKS;
use plinth_protocol::{BucketId, GroupId};

/// Returns the row of a bucket's home, in the system group; nothing if there is no such bucket.
pub(crate) fn home_row(rows: &impl Rows, mut bucket: BucketId) -> Result<Option<BucketRow>, StateError> {
    for _ in 0..DESCENT_MAX {
        let Some(BucketName { name }) = rows.record(Family::Registry, &row_keys::bucket_id(bucket))? else { break };
        let row: Option<BucketRow> = rows.record(Family::Registry, &row_keys::bucket_name(&name))?;
        match row.as_ref().and_then(|row| row.rules().origin) {
            Some(origin) => bucket = origin.parent,
            None => return Ok(row),
        }
    }
    Ok(None)
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn plan_split(&mut self, plan: &PlanSplit) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let home = match home_row(self, plan.at.bucket)? {
            Some(home) if home.rules().atomic && !plan.at.key.is_empty() => {
                let text = format!("{} is atomic: its commits and renames need all its keys in one shard", home.name);
                return Ok(refuse(RefusalKind::WrongBucketState, text));
            }
            Some(home) => home.bucket,
            None if plan.at.bucket == PACKS && self.has_feature(Feature::Packs)? => PACKS,
            None => return Ok(refuse(RefusalKind::NoSuchBucket, "there is no such bucket")),
        };
        let at = ShardStart { bucket: home, key: plan.at.key.clone() };
        let shards: Vec<ShardRecord> = self.registered(row_keys::registry::SHARD)?;
        let before = shards.iter().filter(|shard| shard.start.place() <= at.place());
        let Some(parent) = before.max_by_key(|shard| shard.start.place()) else {
            return Ok(refuse(RefusalKind::Invalid, "no shard has this place"));
        };
        let planned = shards.iter().filter_map(|shard| Some(shard.split.as_ref()?.child));
        let groups: Vec<GroupId> = shards.iter().map(|shard| shard.group).chain(planned).collect();
        let group = parent.group;
        match &parent.split {
            Some(split) if split.at == at => return Ok(Outcome::Split(split.clone())),
            Some(_) => return Ok(refuse(RefusalKind::JobConflict, format!("{group} is being split already"))),
            None if parent.moving.is_some() && parent.start != at => {
                return Ok(refuse(RefusalKind::JobConflict, format!("{group} is moving: try again afterwards")));
            }
            None if parent.start == at => {
                return Ok(refuse(RefusalKind::AlreadyExists, format!("{group} begins there")));
            }
            None if groups.len() >= SHARDS_MAX => {
                return Ok(refuse(RefusalKind::LimitExceeded, format!("a cluster has at most {SHARDS_MAX} shards")));
            }
            None => decided!(self.check_room_in_set(parent.set())),
        }
        decided!(self.check_shards_known(&header.record.sets));
        let child = GroupId(groups.iter().map(|group| group.0).max().unwrap_or(0).saturating_add(1));
        let split = Box::new(Split { parent: group, child, at });
        self.edit_shard(group, |shard| shard.split = Some(split.clone()))?;
        self.bump_epoch(header);
        Ok(Outcome::Split(split))
    }

    /// Refuses a split or a move while a further set may have a shard whose split a recovery has missed.
    ///
    /// Until that shard enters itself into the map, its id looks free. It is then entered on its parent's set, so the parent must stay.
    pub(crate) fn check_shards_known(&self, sets: &[MetaSet]) -> Decided<()> {
        if self.shard.record.recovered.is_none() || sets.is_empty() || !self.has_feature(Feature::SkippedCounters)? {
            return Ok(Ok(()));
        }
        let text = "no shard is split or moved until the recovery of the metadata is confirmed: plinth clock confirm";
        Ok(Err(refusal(RefusalKind::JobConflict, text)))
    }

    /// Refuses a further shard to a set that has its most, planned ones included.
    pub(crate) fn check_room_in_set(&self, set: u32) -> Decided<()> {
        let shards: Vec<ShardRecord> = self.registered(row_keys::registry::SHARD)?;
        let count: usize =
            shards.iter().filter(|it| it.concerns(set)).map(|it| 1 + usize::from(it.split.is_some())).sum();
        if count < SET_SHARDS_MAX || !self.has_feature(Feature::SetLimit)? {
            return Ok(Ok(()));
        }
        let text = format!(
            "set {set} has {count} shards, and a set carries at most {SET_SHARDS_MAX}: add another one with \
             plinth raft add NODE --set NUMBER, and move shards there"
        );
        Ok(Err(refusal(RefusalKind::LimitExceeded, text)))
    }

    /// Enters a new shard. It needs no plan: the shard exists, and a recovery from one voter may have lost the plan.
    pub(crate) fn publish_split(&mut self, split: &Split) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        if self.get(Family::Registry, &row_keys::shard(split.child))?.is_some() {
            return Ok(Outcome::Done);
        }
        let Some(parent) = self.read::<ShardRecord>(Family::Registry, &row_keys::shard(split.parent))? else {
            return Ok(refuse(RefusalKind::StaleEpoch, format!("{} is not in the map yet", split.parent)));
        };
        self.edit_shard(split.parent, |shard| drop(shard.split.take_if(|planned| planned.child == split.child)))?;
        let (group, start) = (split.child, split.at.clone());
        let child = ShardRecord { group, start, parent: Some(split.parent), split: None, ..parent };
        self.put(Family::Registry, row_keys::shard(group), &child);
        self.bump_epoch(header);
        Ok(Outcome::Done)
    }

    pub(crate) fn edit_shard(&mut self, group: GroupId, edit: impl FnOnce(&mut ShardRecord)) -> Result<(), StateError> {
        if let Some(mut row) = self.read_kept::<ShardRecord>(Family::Registry, &row_keys::shard(group))? {
            edit(&mut row.record);
            self.rewrite(row_keys::shard(group), &row);
        }
        Ok(())
    }
}
