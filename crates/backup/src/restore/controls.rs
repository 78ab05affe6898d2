//! The controls in a restore. Every restore honours erasures. That of a cluster also brings them back with the vetoes, and
//! records the controls that only people may put in force again.

use super::erased::{Erased, Known};
use super::prepared::Restore;
use super::request::Scope;
use super::source::as_loss;
use super::target_cluster::{accepted, commit};
use crate::replay::{Replayed, Scratch};
use crate::repository::Manifest;
use crate::restore_error::Result;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::keys::destruction::{ShredRow, ShredState, Veto};
use plinth_protocol::keys::erasure::ErasureRow;
use plinth_protocol::keys::rotation::KeyTarget;
use plinth_protocol::meta::{Control, ImportCommand, KeyCommand, Outcome, RefusalKind, UNSETTLED_MAX};
use plinth_protocol::{BucketId, GROUP_SYSTEM};
use plinth_state::store::kinds::not_restored;
use plinth_state::store::row_keys::registry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Restore {
    /// A drill's sample is no cluster that anybody uses.
    pub(super) fn takes_controls(&self) -> bool {
        matches!(self.request.scope, Scope::Cluster { .. }) && self.request.sample_seed.is_none()
    }

    /// Returns the newest backup, if it ends after the restored time.
    async fn later_backup(&self) -> Result<Option<Manifest>> {
        let Some(newest) = self.repository.summaries().await?.pop().filter(|it| it.latest > self.at) else {
            return Ok(None);
        };
        Ok(Some(self.repository.backup(newest.id).await?))
    }

    /// Returns the system group's rows at the end of such a backup.
    async fn later_rows(&self, newest: Result<Option<Manifest>>, scratch: &Scratch) -> Result<Option<Replayed>> {
        let Some(newest) = newest? else { return Ok(None) };
        let reader = self.repository.reader(&newest).await?;
        Replayed::of_system(&reader, &newest, newest.contents.latest, scratch).await.map(Some)
    }

    pub(super) async fn plan_controls(&mut self, scratch: &Scratch) -> Result<()> {
        let newest = match self.later_backup().await {
            // To go without the newest manifest, the operator must name a backup or skip the damaged ones.
            Err(error) if self.request.backup.is_none() => return Err(error),
            newest => newest,
        };
        // An older backup is the remedy for a damaged one, so that must not stand in its way.
        let later = as_loss(self.later_rows(newest, scratch).await)?.unwrap_or_else(|why| {
            self.forecast.notes.push(format!("erasures that only the newest backup knows are NOT honoured: {why}"));
            None
        });
        let source = self.source.clone();
        let last = later.as_ref().unwrap_or(&source.rows);
        self.plan_erasures(last).await?;
        let remaining = BTreeSet::from_iter(last.buckets()?.into_iter().map(|row| row.bucket));
        for plan in &mut self.buckets {
            plan.is_deleted_since = !remaining.contains(&plan.source.bucket);
        }
        self.forecast.not_restored = match self.request.scope {
            Scope::Cluster { .. } => not_restored(|kind| kind.cluster_restore),
            _ => not_restored(|kind| kind.bucket_restore),
        };
        if self.takes_controls() {
            self.plan_unsettled(last)?;
        }
        if !self.target.map().has(Feature::RestoredControls) {
            (self.record.erased_until, self.record.unsettled) = Default::default();
            let text = "erasures and vetoes are not restored: the target's upgrade is not finalized";
            self.forecast.notes.extend(self.takes_controls().then(|| text.into()));
        }
        Ok(())
    }

    async fn plan_erasures(&mut self, last: &Replayed) -> Result<()> {
        let named = |row: ErasureRow| ((row.ordered.at, row.id), row);
        let then = BTreeMap::from_iter(self.source.rows.registered(registry::ERASURE)?.into_iter().map(named));
        let mut all = BTreeMap::from_iter(last.registered(registry::ERASURE)?.into_iter().map(named));
        let last_saved = all.keys().last().map(|(at, _)| *at);
        // The target of a cluster's restore has only those that an earlier try has brought.
        if self.target.map().has(Feature::Erasures) && !matches!(self.request.scope, Scope::Cluster { .. }) {
            all.extend(self.target.erasures(false).await?.into_iter().map(named));
        }
        let known = |(name, row): (_, ErasureRow)| {
            let then = then.get(&name).map(|it| it.place.clone()).unwrap_or_default();
            Arc::new(Known { then, ordered_ms: self.calendar.date_ms(row.ordered.at), row })
        };
        self.erasures = all.into_iter().map(known).collect();
        // The agents compare these times, and another cluster's erasures say nothing about what they know of the source's.
        let is_foreign = self.record.joint.is_some() && self.target.map().cluster != self.record.source;
        let last_known = if is_foreign { last_saved } else { self.erasures.last().map(|known| known.row.ordered.at) };
        self.offer_last_erasure(last_known);
        self.record.erased_until = last_known.filter(|_| !self.request.includes_erased);
        let honoured = if self.request.includes_erased { &[] } else { &self.erasures[..] };
        let rows = BTreeMap::from_iter(self.source.rows.buckets()?.into_iter().map(|row| (row.bucket, row)));
        for plan in &mut self.buckets {
            let line = std::iter::successors(Some(&plan.source), |child| rows.get(&child.rules().origin?.parent));
            plan.selection.erased = Arc::new(Erased::of(&Vec::from_iter(line.take(rows.len())), honoured));
        }
        Ok(())
    }

    fn plan_unsettled(&mut self, last: &Replayed) -> Result<()> {
        let mut open = Vec::new();
        if let Some(controls) = &self.backup.contents.controls {
            let map = self.target.map();
            open.extend((controls.has_roles && !map.security().has_roles).then_some(Control::Roles));
            open.extend(controls.profile.filter(|level| map.security().profile < Some(*level)).map(Control::Profile));
            open.extend(
                controls.vetoes.iter().filter(|it| it.placed.at > self.at).map(|it| Control::Veto(it.name.clone())),
            );
        } else {
            self.forecast
                .notes
                .push("the backup is too old to record roles, a profile or vetoes: set up again what there was".into());
        }
        let shreds: Vec<ShredRow> = last.registered(registry::SHRED)?;
        let ordered = shreds.iter().filter(|it| !matches!(it.state, ShredState::Cancelled | ShredState::Refused));
        let back =
            ordered.flat_map(|it| &it.buckets).filter(|of| self.buckets.iter().any(|it| it.source.bucket == of.bucket));
        open.extend(back.map(|of| Control::Shred(of.name.clone())));
        self.forecast.notes.extend(open.iter().map(|control| format!("NOT IN FORCE after the restore: {control}")));
        open.truncate(UNSETTLED_MAX);
        self.record.unsettled = open;
        Ok(())
    }

    /// Brings back a cluster's vetoes, its erasures, and the records of its restores. `ids` has each bucket's new id.
    pub(super) async fn restore_controls(&self, ids: &BTreeMap<BucketId, BucketId>) -> Result<()> {
        if !(self.takes_controls() && self.target.map().has(Feature::RestoredControls)) {
            return Ok(());
        }
        let new_id = |old: BucketId| ids.get(&old).copied().unwrap_or(old);
        for veto in self.backup.contents.controls.iter().flat_map(|it| &it.vetoes).filter(|it| it.placed.at <= self.at)
        {
            let target = if let KeyTarget::Bucket(old) = veto.target {
                KeyTarget::Bucket(new_id(old))
            } else {
                veto.target.clone()
            };
            match commit(&self.target, GROUP_SYSTEM, KeyCommand::PlaceVeto(Veto { target, ..veto.clone() })).await? {
                Outcome::Refused(refusal) if refusal.kind != RefusalKind::AlreadyExists => return Err(refusal.into()),
                _ => {}
            }
        }
        for row in self.source.rows.registered(registry::RESTORE)? {
            accepted(commit(&self.target, GROUP_SYSTEM, ImportCommand::ImportRestore(row)).await?)?;
        }
        for known in &self.erasures {
            let mut row = known.row.clone();
            match row.deleted {
                // It would delete again what the operator has asked for.
                None if self.request.includes_erased => continue,
                None => row.place = known.then.clone(),
                Some(_) => {}
            }
            row.buckets.iter_mut().for_each(|of| of.bucket = new_id(of.bucket));
            accepted(commit(&self.target, GROUP_SYSTEM, ImportCommand::ImportErasure(Box::new(row))).await?)?;
        }
        Ok(())
    }
}
