//! The system group's records of restores, and what they tell: the copies that an erasure or a shred must name, and the
//! controls that are not in force again.

use crate::StateError;
use crate::cluster::registry::has_feature;
use crate::keys::{destruction, keks};
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::object::version_lookup::Rows;
use crate::store::rows::{self, MapHeader};
use crate::store::{Family, KeyRange, View, row_keys};
use plinth_protocol::backup::joint::{JointRestore, RangeReport};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::keys::erasure::{ErasureRow, Remnant, RemnantKind};
use plinth_protocol::meta::{Control, Outcome, RESTORES_MAX, RefusalKind, RestoreRow, UNSETTLED_MAX};
use plinth_protocol::object::BucketRow;
use plinth_protocol::{ClusterId, Epoch, HybridTime};
use std::collections::BTreeSet;

/// By how much the epoch of a successor exceeds that of its source, which may have gone on after its last backup.
const EPOCHS_SKIPPED: u64 = 1_000_000_000;

fn restores(rows: &impl Rows) -> Result<Vec<RestoreRow>, StateError> {
    let found = rows.first(Family::Registry, &KeyRange::of_prefix(&[row_keys::registry::RESTORE]), RESTORES_MAX)?;
    found.iter().map(|(_, row)| rows::decode(Family::Registry, row)).collect()
}

fn header(rows: &impl Rows) -> Result<Option<MapHeader>, StateError> {
    rows.record(Family::Registry, &row_keys::header())
}

fn bucket(rows: &impl Rows, name: &str) -> Result<Option<BucketRow>, StateError> {
    rows.record(Family::Registry, &row_keys::bucket_name(name))
}

/// Returns the remembered restores, each with only those controls that are not in force again.
pub(crate) fn with_open_controls(rows: &impl Rows) -> Result<Vec<RestoreRow>, StateError> {
    let mut all = restores(rows)?;
    for restore in &mut all {
        for control in std::mem::take(&mut restore.unsettled) {
            if restore.ended.is_none() || is_open(rows, &control, restore)? {
                restore.unsettled.push(control);
            }
        }
    }
    Ok(all)
}

fn is_open(rows: &impl Rows, control: &Control, restore: &RestoreRow) -> Result<bool, StateError> {
    let security = || header(rows).map(|header| header.and_then(|it| it.security).unwrap_or_default());
    Ok(match control {
        Control::Roles => !security()?.has_roles,
        Control::Profile(level) => security()?.profile < Some(*level),
        Control::Veto(name) => destruction::destructions(rows)?.vetoes.iter().all(|veto| veto.name != *name),
        // The last range may have arrived after all.
        Control::MissingKeys(_) => restore.joint.as_ref().is_some_and(|joint| !joint.missing().is_empty()),
        Control::Shred(name) => match bucket(rows, name)?.filter(|row| Some(row.created) <= restore.ended) {
            Some(row) => keks::ring(rows, KekScope::Bucket(row.bucket))?
                .is_some_and(|it| it.shred.is_none() && !it.is_destroyed()),
            None => false,
        },
    })
}

/// The remembered restores in the order of their beginnings.
#[derive(Default)]
pub(crate) struct History {
    own: Option<ClusterId>,
    restores: Vec<RestoreRow>,
}

impl History {
    /// Reads it. It is empty while some voters would name no restored copies.
    pub(crate) fn read(rows: &impl Rows) -> Result<History, StateError> {
        if !has_feature(rows, Feature::RestoredControls)? {
            return Ok(History::default());
        }
        let mut restores = restores(rows)?;
        restores.retain(|row| !row.is_announcement);
        restores.sort_by_key(|row| row.began);
        Ok(History { own: header(rows)?.map(|header| header.cluster), restores })
    }

    /// Names the other clusters whose backups have data of a bucket that was made at this time.
    pub(crate) fn predecessors(&self, account: &str, bucket: &str, made: HybridTime) -> BTreeSet<String> {
        let foreign = self.restores.iter().filter(|row| Some(row.source) != self.own && row.may_write(account, bucket));
        // The earlier ones among them have filled the bucket in a predecessor.
        let is_restored = foreign.clone().any(|row| row.ended.is_none_or(|ended| ended >= made));
        foreign.filter(|_| is_restored).map(|row| format!("cluster-{}", row.source)).collect()
    }

    /// Adds the copies that restores have made or come from. A restore may follow the erasure, so each reading does this.
    pub(crate) fn note_copies(&self, rows: &impl Rows, erasure: &mut ErasureRow) -> Result<(), StateError> {
        let Some(deleted) = erasure.deleted.filter(|_| !self.restores.is_empty()) else { return Ok(()) };
        let ErasureRow { account, buckets, ordered, findings, .. } = erasure;
        let mut holders = BTreeSet::from_iter(buckets.iter().map(|of| &*of.name));
        for of in &*buckets {
            let made = bucket(rows, &of.name)?.map(|row| row.created).filter(|made| *made <= deleted);
            for name in made.iter().flat_map(|made| self.predecessors(account, &of.name, *made)) {
                let why = "the bucket was restored from the backups of that cluster: they and its disks have the data";
                findings.note_backup(name, why, has_feature(rows, Feature::BackupRanges)?);
            }
        }
        for restore in self.restores.iter().filter(|row| row.at < deleted && row.erased_until < Some(ordered.at)) {
            let targets = match restore.bucket_names() {
                Some((source, target)) => Vec::from_iter(holders.contains(source).then_some(target)),
                None => holders.iter().copied().filter(|name| restore.may_write(account, name)).collect(),
            };
            for target in targets {
                holders.insert(target);
                let name = match restore.ended.is_some_and(|ended| ended < ordered.at) {
                    true if buckets.iter().any(|of| of.name == target) => continue,
                    true => target.to_owned(),
                    // A confirmation must not cover the next such restore.
                    false => format!("{target}@{}", restore.began.millis()),
                };
                if bucket(rows, target)?.is_some() {
                    let why = "a restore has written older versions there: erase the keys in that bucket, then confirm";
                    findings.note(Remnant::new(RemnantKind::Restored, name, why));
                }
            }
        }
        Ok(())
    }
}

/// Adds what a further agent knows to the record of a joint restore. Its repository may end later than the others.
fn join(row: &mut RestoreRow, new: &RestoreRow) {
    let Some(offered) = new.joint.as_deref() else { return };
    let joint = row.joint.get_or_insert_with(|| {
        let JointRestore { needed, agents, .. } = offered.clone();
        Box::new(JointRestore { needed, agents, ..JointRestore::default() })
    });
    if offered.last_erasure.map(|last| last.ordered) > joint.last_erasure.map(|last| last.ordered) {
        joint.last_erasure = offered.last_erasure;
    }
    for control in &new.unsettled {
        if row.unsettled.len() < UNSETTLED_MAX && !row.unsettled.contains(control) {
            row.unsettled.push(control.clone());
        }
    }
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn begin_restore(&mut self, new: &RestoreRow) -> Result<Outcome, StateError> {
        let known = restores(self)?;
        let same = known.iter().find(|row| row.id == new.id);
        if let Some(unfinished) = same.filter(|row| row.ended.is_none()) {
            let mut row = unfinished.clone();
            // An agent that asks for another time writes nothing, so it must not change a joint restore.
            if row.at == new.at || row.joint.is_none() && new.joint.is_none() {
                row.erased_until = row.erased_until.min(new.erased_until);
                row.is_opened |= new.is_opened;
                join(&mut row, new);
            }
            if row != *unfinished {
                self.put(Family::Registry, row_keys::restore(row.id), &row);
            }
            return Ok(Outcome::Restore(Box::new(row)));
        }
        // The other agents are done, and would never join the restore that this one began.
        let is_late = new.joint.is_some() && new.began.0 > 0 && same.is_some_and(|row| row.ended >= Some(new.began));
        if is_late && self.has_feature(Feature::LateJoins)? {
            let text = "the joint restore has ended before this agent could join it. This agent has written nothing";
            return Ok(refuse(RefusalKind::JobConflict, text));
        }
        if known.iter().any(|row| row.excludes(new)) {
            return Ok(refuse(RefusalKind::AlreadyExists, "a joint restore from other backups is unfinished"));
        }
        if let Some(epoch) = new.succeeds {
            let mut header = decided!(self.header());
            if header.record.cluster == new.source || known.iter().any(|row| row.succeeds.is_some()) {
                return Ok(refuse(RefusalKind::AlreadyExists, "only a new cluster takes the place of another one"));
            }
            header.record.epoch = header.record.epoch.max(Epoch(epoch.0.saturating_add(EPOCHS_SKIPPED)));
            self.bump_epoch(header);
        }
        if let Some(earlier) = same
            && self.has_feature(Feature::RestoredControls)?
        {
            self.keep_past_restore(earlier)?;
        }
        // The command has begun before it checked the backup. A later try must spare what clients have written since.
        let is_guarded = new.directory.is_some() && self.has_feature(Feature::GuardedRestores)?;
        let began = if is_guarded { new.began.min(self.now) } else { self.now };
        let mut row = RestoreRow { began, ended: None, joint: None, ..new.clone() };
        join(&mut row, new);
        self.keep_restore(&row)?;
        Ok(Outcome::Restore(Box::new(row)))
    }

    pub(crate) fn report_range(&mut self, report: &RangeReport) -> Result<Outcome, StateError> {
        let key = row_keys::restore(report.restore);
        let found: Option<RestoreRow> = self.read(Family::Registry, &key)?;
        let Some(mut row) = found.filter(|row| row.began == report.began && row.joint.is_some()) else {
            return Ok(refuse(RefusalKind::NoSuchJob, "the joint restore has ended, and another one has begun"));
        };
        if let (Some(joint), None) = (&mut row.joint, row.ended) {
            joint.handle_report(report);
            self.put(Family::Registry, key, &row);
        }
        Ok(Outcome::Restore(Box::new(row)))
    }

    /// Stores a record, in the place of the oldest if there is no room.
    fn keep_restore(&mut self, new: &RestoreRow) -> Result<(), StateError> {
        let known = restores(self)?;
        let others = known.iter().filter(|row| row.id != new.id);
        let oldest =
            others.clone().filter(|row| row.succeeds.is_none()).min_by_key(|it| (it.ended.is_none(), it.began));
        if let Some(oldest) = oldest.filter(|_| others.count() >= RESTORES_MAX) {
            self.batch.delete(Family::Registry, row_keys::restore(oldest.id));
        }
        self.put(Family::Registry, row_keys::restore(new.id), new);
        Ok(())
    }

    /// Stores a record for the [`History`] alone, under an id that no request has.
    fn keep_past_restore(&mut self, row: &RestoreRow) -> Result<(), StateError> {
        let (id, ended) = (row.id.wrapping_add(row.began.0.into()), row.ended.or(Some(self.now)));
        self.keep_restore(&RestoreRow { id, ended, succeeds: None, unsettled: Vec::new(), joint: None, ..row.clone() })
    }

    /// Returns the unfinished restore of a whole cluster.
    pub(crate) fn cluster_restore(&self) -> Decided<RestoreRow> {
        let found = restores(self)?.into_iter().find(|row| row.is_of_cluster() && row.ended.is_none());
        Ok(found.ok_or_else(|| refusal(RefusalKind::NoSuchJob, "no cluster is being restored")))
    }

    pub(crate) fn import_restore(&mut self, row: &RestoreRow) -> Result<Outcome, StateError> {
        decided!(self.cluster_restore());
        self.keep_past_restore(row).map(|()| Outcome::Done)
    }

    /// Ends a restore, or deletes an announcement, which has written nothing to remember.
    pub(crate) fn end_restore(&mut self, id: u128) -> Result<Outcome, StateError> {
        let now = self.now;
        let key = row_keys::restore(id);
        if self.read::<RestoreRow>(Family::Registry, &key)?.is_some_and(|row| row.is_announcement) {
            self.batch.delete(Family::Registry, key);
            return Ok(Outcome::Done);
        }
        self.edit_restore(id, |row| {
            row.ended = row.ended.or(Some(now));
            if let Some(joint) = &mut row.joint {
                joint.end();
            }
        })
    }

    pub(crate) fn settle_restore(&mut self, id: u128) -> Result<Outcome, StateError> {
        self.edit_restore(id, |row| row.unsettled.clear())
    }

    fn edit_restore(&mut self, id: u128, edit: impl FnOnce(&mut RestoreRow)) -> Result<Outcome, StateError> {
        if let Some(mut row) = self.read(Family::Registry, &row_keys::restore(id))? {
            edit(&mut row);
            self.put(Family::Registry, row_keys::restore(id), &row);
        }
        Ok(Outcome::Done)
    }
}
