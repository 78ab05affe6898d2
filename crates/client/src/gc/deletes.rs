//! Executes deferred deletes: removes the fragments of deleted stripes from their disks.
//!
//! A delete's row is removed once all its disks have acknowledged. Otherwise it is parked in the queue of a disk that
//! has not. Every step is idempotent.

use super::old_copies::NewCopies;
use crate::client::Client;
use crate::cluster::view::{ClusterView, Location};
use crate::read::check_stripe;
use bytes::Bytes;
use futures_util::future::join_all;
use plinth_env::{InjectedFault, RarePath, injected, reached};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{Command, DueDelete, FinishDeletes, JobCommand, Outcome, ParkDeletes};
use plinth_protocol::storage::DELETE_FRAGMENTS_MAX;
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::{DiskId, Failure, FailureKind, FragmentId, GroupId, PgId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long one request to a group may take.
const META_TIMEOUT: Duration = Duration::from_secs(10);

impl Client {
    pub(super) fn silent_disks(&self) -> MutexGuard<'_, BTreeSet<DiskId>> {
        self.inner.silent_disks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether deletes wait for a disk: it is down, or has failed one and not answered since.
    pub fn blocks_deletes(&self, disk: DiskId) -> bool {
        let is_silent = |location: &Location| !location.readable || self.silent_disks().contains(&disk);
        self.view().location(disk).is_some_and(|location| !location.declared_lost && is_silent(location))
    }

    /// Asks the disks that have failed a delete whether they are back. Nothing else waits for such a disk.
    pub async fn probe_silent_disks(&self) {
        let (view, silent) = (self.view(), self.silent_disks().clone());
        let serving = silent.iter().filter_map(|disk| view.location(*disk)).filter(|location| location.readable);
        let serving: Vec<&Arc<Location>> = serving.collect();
        let answers =
            join_all(serving.iter().map(|location| self.delete_fragments(location, Vec::new(), Vec::new()))).await;
        for (location, _) in serving.iter().zip(answers).filter(|(_, answer)| answer.is_ok()) {
            self.silent_disks().remove(&location.disk);
        }
    }

    /// Deletes the fragments of a page of rows. Returns how many rows have left their queue, done or parked.
    pub async fn delete_page(&self, group: GroupId, mut rows: Vec<DueDelete>) -> Result<usize, Failure> {
        // A row that names an entry of a pack is finished only after the pack's shard has released the entry.
        let unconfirmed = self.release_entries(Vec::from_iter(rows.iter().filter_map(|row| row.release.clone()))).await;
        rows.retain(|row| row.release.as_ref().is_none_or(|release| !unconfirmed.contains(&release.at.pack)));
        let view = self.view();
        let mut by_disk: BTreeMap<DiskId, (&Location, Vec<FragmentId>)> = BTreeMap::new();
        // Disks that are not sent the deletes of this page, or do not acknowledge them.
        let mut silent = BTreeSet::new();
        let mut awaited: Vec<(Bytes, BTreeSet<DiskId>)> = Vec::new();
        for (row, new_copies) in rows.iter().zip(self.find_new_copies(&view, &rows).await) {
            if let NewCopies::Unknown(disk) = new_copies {
                silent.insert(disk);
                awaited.push((row.row.clone(), BTreeSet::from([disk])));
            }
            if new_copies != NewCopies::Confirmed {
                continue;
            }
            let (mut doomed, is_all) = doomed(&view, row);
            // Disks that were declared lost are gone for good, and their fragments with them.
            doomed.retain(|(location, _)| !location.declared_lost);
            if let Some(owner) = &row.condemned
                && self.is_of_another(owner, &doomed, &mut silent).await
            {
                doomed.clear();
            }
            if is_all {
                awaited.push((row.row.clone(), doomed.iter().map(|(location, _)| location.disk).collect()));
            }
            for (location, fragment) in doomed {
                by_disk.entry(location.disk).or_insert_with(|| (location, Vec::new())).1.push(fragment);
            }
        }
        silent.extend(by_disk.keys().filter(|disk| self.blocks_deletes(**disk)));
        by_disk.retain(|disk, _| !silent.contains(disk));
        let answers = join_all(by_disk.values().map(|(location, fragments)| {
            self.delete_on(location, fragments, view.generations_of_copies(&rows, location.disk))
        }))
        .await;
        silent.extend(by_disk.keys().zip(answers).filter(|(_, is_done)| !is_done).map(|(disk, _)| *disk));
        let mut by_obstacle: BTreeMap<Option<DiskId>, Vec<Bytes>> = BTreeMap::new();
        for (row, disks) in awaited {
            by_obstacle.entry(disks.intersection(&silent).next().copied()).or_default().push(row);
        }
        let mut left = 0;
        for (obstacle, rows) in by_obstacle {
            left += self.finish_or_park(group, obstacle, rows).await?;
        }
        Ok(left)
    }

    /// Deletes fragments of one disk; returns whether it has acknowledged all.
    async fn delete_on(&self, location: &Location, fragments: &[FragmentId], generations: Vec<(PgId, u32)>) -> bool {
        for batch in fragments.chunks(DELETE_FRAGMENTS_MAX) {
            match self.delete_fragments(location, batch.to_vec(), generations.clone()).await {
                Ok(found) => self.inner.counters.fragments_deleted.add(u64::from(found)),
                Err(failure) => {
                    tracing::debug!(disk = %location.disk, %failure, "delete not acknowledged");
                    // After a conflict over old copies the disk takes other deletes.
                    if failure.kind != FailureKind::Conflict {
                        self.silent_disks().insert(location.disk);
                    }
                    return false;
                }
            }
        }
        true
    }

    async fn finish_or_park(
        &self,
        group: GroupId,
        obstacle: Option<DiskId>,
        rows: Vec<Bytes>,
    ) -> Result<usize, Failure> {
        let count = rows.len();
        let command = match obstacle {
            None => JobCommand::FinishDeletes(FinishDeletes { rows }),
            Some(disk) if self.has_feature(Feature::ParkedDeletes) => {
                JobCommand::ParkDeletes(ParkDeletes { disk, rows })
            }
            Some(_) => return Ok(0),
        };
        match self.mutate(group, Command::Job(command), None, Instant::now() + META_TIMEOUT).await? {
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            Outcome::Changed(parked) => Ok(count.min(parked as usize)),
            _ => {
                reached(RarePath::StripeDeleted);
                self.inner.counters.deletes_finished.add(count as u64);
                Ok(count)
            }
        }
    }

    /// Returns whether a fragment of a condemned stripe names another owner than whoever had it condemned. Then the shard
    /// has looked at the wrong rows. Disks that do not tell are added to `silent`.
    async fn is_of_another(
        &self,
        owner: &Owner,
        doomed: &[(&Arc<Location>, FragmentId)],
        silent: &mut BTreeSet<DiskId>,
    ) -> bool {
        for (location, fragment) in doomed {
            if self.blocks_deletes(location.disk) {
                silent.insert(location.disk);
                continue;
            }
            match self.fragment_header(location, *fragment).await {
                Ok(Some(header)) => {
                    if !header.owner.is_some_and(|own| is_covered_by(own, owner)) {
                        let (event, stripe) = ("condemned_stripe_needed", fragment.stripe);
                        tracing::error!(event, %stripe, "a stripe was condemned under a wrong owner: it is kept");
                        return true;
                    }
                }
                Ok(None) => {}
                // Nobody can read it, whoever its owner is.
                Err(failure) if failure.kind == FailureKind::Corrupt => {}
                Err(_) => {
                    self.silent_disks().insert(location.disk);
                    silent.insert(location.disk);
                }
            }
        }
        false
    }
}

/// Returns whether the shard has looked at the row of a fragment's owner when it condemned the stripe under `condemned`.
///
/// A gateway gives every object a version id, but a fragment that repair has written has none if its row has none. The shard
/// always looks at the key's row without an id, and also at the version that is named.
fn is_covered_by(own: Owner, condemned: &Owner) -> bool {
    let version = own.version.or(condemned.version);
    Owner { ordinal: condemned.ordinal, offset: condemned.offset, version, ..own } == *condemned
}

/// Returns whether a fragment's slot has gone to another disk since its stripe was written. Nothing moves an orphan along, and
/// the map forgets the slot's earlier disk, as it forgets a group that has only orphans, or that a recovery has missed.
fn has_moved(view: &ClusterView, stripe: &StripeRef, index: u8) -> bool {
    let Some(group) = view.map.pg(stripe.pg) else { return true };
    group.moved.iter().any(|moved| moved.slot as usize == stripe.slot(index) && moved.since > stripe.generation)
}

/// Returns the fragments that a row has deleted, each with its disk, and whether these are all of them.
fn doomed<'a>(view: &'a ClusterView, row: &DueDelete) -> (Vec<(&'a Arc<Location>, FragmentId)>, bool) {
    if let Some(failure) = row.stripes.iter().find_map(|stripe| check_stripe(stripe).err()) {
        tracing::error!(%failure, "delete names an impossible stripe: kept");
        return (Vec::new(), false);
    }
    let (mut doomed, mut is_all) = (Vec::new(), true);
    for stripe in &row.stripes {
        if let Some(left) = row.copies.as_ref().filter(|_| !injected(InjectedFault::DeleteMovedStripe)) {
            let copies = view.left_copies(stripe, left);
            is_all &= copies.is_some();
            doomed.extend(copies.into_iter().flatten());
            continue;
        }
        for index in stripe.indexes() {
            let is_anywhere =
                view.map.has_removed(stripe.pg) || row.condemned.is_some() && has_moved(view, stripe, index);
            let places = if is_anywhere { Some(view.all_places()) } else { view.fragment_places(stripe, index) };
            let Some(places) = places else {
                tracing::warn!(stripe = %stripe.stripe, pg = %stripe.pg, "delete names no known disk: kept");
                is_all = false;
                continue;
            };
            doomed.extend(places.into_iter().map(|location| (location, stripe.fragment(index))));
        }
    }
    (doomed, is_all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::{BucketId, VersionId};

    #[test]
    fn a_fragment_without_a_version_id_is_covered_by_any_version_of_its_key() {
        let owner = |key: &str, version: Option<u128>| Owner {
            bucket: BucketId(1),
            key: key.into(),
            upload: None,
            part: None,
            ordinal: 0,
            offset: 0,
            version: version.map(VersionId),
        };
        assert!(is_covered_by(owner("a", None), &owner("a", Some(1))));
        assert!(is_covered_by(owner("a", Some(1)), &owner("a", Some(1))));
        assert!(!is_covered_by(owner("a", Some(1)), &owner("a", None)));
        assert!(!is_covered_by(owner("a", Some(1)), &owner("a", Some(2))));
        assert!(!is_covered_by(owner("b", None), &owner("a", Some(1))));
    }
}
