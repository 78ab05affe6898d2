//! Records the damage of a stripe: asks its disks for their fragments, and tells its shard which are damaged or absent.
//!
//! Reads, scrubs and censuses only name the suspect stripe. The reply of the fragment's own disk decides, so a stale
//! reference or a bad network link records no damage.

use crate::client::{Client, unexpected};
use crate::cluster::view::ClusterView;
use crate::read::check_stripe;
use futures_util::future::join_all;
use plinth_protocol::cluster::map::{DiskMark, Feature};
use plinth_protocol::meta::{
    ClusterCommand, Command, JobCommand, Outcome, Query, Reply, StripesPage, StripesPlace, StripesRow,
};
use plinth_protocol::repair::damage::{BadFragment, MarkDisk, RecordDamage, Verification, WriteOff};
use plinth_protocol::storage::{StorageAction, StorageReply};
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::{DiskId, Failure, FailureKind, GROUP_SYSTEM, GroupId, StripeId};
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long one request to a group may take.
const META_TIMEOUT: Duration = Duration::from_secs(10);
/// Most stripes that failed reads have examined at a time. The disks report the rest of the damage themselves.
const UNREADABLE_MAX: usize = 256;
/// How often a stripe is examined while its row changes, before the caller is told to try later.
const ROW_CHANGES_MAX: usize = 4;
/// How long further failed reads of a stripe cause no new examination.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(1);

/// What the disks have said of a stripe's fragments.
#[derive(Debug, Default)]
pub struct Examined {
    /// The fragments that are damaged or absent.
    pub bad: Vec<BadFragment>,
    /// The disks that don't know that they lack their fragment.
    unaware: Vec<DiskId>,
    /// Bit i: the disk of fragment i has not answered, or was not asked.
    unknown: u32,
}

impl Examined {
    /// Returns whether enough fragments may be left to rebuild the others.
    pub fn can_be_rebuilt(&self, stripe: &StripeRef) -> bool {
        self.bad.len() + stripe.missing.unwrap_or(0).count_ones() as usize <= usize::from(stripe.code.m)
    }
}

impl Client {
    /// Records the damage of a stripe, given as its row had it lately. Does nothing below feature level 11.
    pub async fn record_damage(&self, owner: &Owner, stripe: &StripeRef) -> Result<(), Failure> {
        if self.has_feature(Feature::DamageRecords) {
            self.record_current(owner, stripe.clone()).await?;
        }
        Ok(())
    }

    /// Records the damage of a stripe that a read has met. A disk that has lost a fragment without knowing it may have lost
    /// more, so it is marked for a census.
    pub(crate) async fn record_damage_of_read(&self, owner: &Owner, id: StripeId) -> Result<(), Failure> {
        if !self.has_feature(Feature::DamageRecords) {
            return Ok(());
        }
        let Some(stripe) = self.stripe_of(owner.clone(), id).await? else { return Ok(()) };
        for disk in self.record_current(owner, stripe).await? {
            self.mark_disk(disk, DiskMark::Incomplete, true).await?;
        }
        Ok(())
    }

    /// Examines a stripe and records the result. A shard ignores a result if the row has changed meanwhile, as it does when
    /// the slots of a failing disk move, so the stripe is then examined again. If the record has changed, returns the disks
    /// that don't know that they lack their fragment.
    async fn record_current(&self, owner: &Owner, mut stripe: StripeRef) -> Result<Vec<DiskId>, Failure> {
        for _ in 0..ROW_CHANGES_MAX {
            let examined = self.examine(&stripe).await?;
            if examined.bad.is_empty() {
                return Ok(Vec::new());
            }
            if self.record_examined(owner, &stripe, &examined).await? {
                return Ok(examined.unaware);
            }
            match self.stripe_of(owner.clone(), stripe.stripe).await? {
                Some(now) if now != stripe => stripe = now,
                _ => return Ok(Vec::new()),
            }
        }
        Err(Failure::new(FailureKind::Unavailable, "the stripe's row keeps changing"))
    }

    /// Checks the record of a row of [`Client::damaged_stripes`] against the disks, and corrects it.
    pub async fn check_damage(&self, row: &StripesRow, stripe: &StripeRef) -> Result<Examined, Failure> {
        let examined = self.examine(stripe).await?;
        let is_answered = |bad: &&BadFragment| examined.unknown >> bad.index & 1 == 0;
        let recorded = row.damage.iter().flat_map(|damage| &damage.bad);
        if !recorded.filter(is_answered).eq(&examined.bad) {
            self.record_examined(&row.owner(), stripe, &examined).await?;
        }
        Ok(examined)
    }

    /// Has the damage of a stripe recorded in the background, after a read of it has failed. Only the reader knows the owner
    /// if the headers of all fragments are gone.
    pub(crate) fn note_unreadable(&self, stripe: &StripeRef, failure: &Failure, owner: Owner) {
        let noted = self.inner.damaged.lock().unwrap_or_else(PoisonError::into_inner);
        let has_damage = matches!(failure.kind, FailureKind::Corrupt | FailureKind::NotFound)
            || stripe.indexes().any(|index| noted.contains_key(&stripe.fragment(index)));
        drop(noted);
        let (client, id) = (self.clone(), stripe.stripe);
        let mut under_way = self.inner.unreadable.lock().unwrap_or_else(PoisonError::into_inner);
        if has_damage && under_way.len() < UNREADABLE_MAX && under_way.insert(id) {
            tokio::spawn(async move {
                if let Err(failure) = client.record_damage_of_read(&owner, id).await {
                    tracing::info!(stripe = %id, %failure, "damage not recorded");
                }
                tokio::time::sleep(UNREADABLE_PAUSE).await;
                client.inner.unreadable.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
            });
        }
    }

    /// Returns a map that is at least as new as a stripe's row. An older one takes moved fragments for lost ones.
    pub(super) async fn view_for(&self, stripe: &StripeRef) -> Result<Arc<ClusterView>, Failure> {
        check_stripe(stripe)?;
        let is_newer = || self.map().pg(stripe.pg).is_none_or(|pg| pg.generation < stripe.generation);
        if is_newer() {
            self.refresh_map().await?;
        }
        if is_newer() {
            return Err(Failure::new(FailureKind::Unavailable, "the row is newer than the map"));
        }
        Ok(self.view())
    }

    /// Returns whether every fragment of a stripe is on a disk that answers. Damage that it finds is recorded.
    pub(crate) async fn is_whole(&self, owner: &Owner, stripe: &StripeRef) -> Result<bool, Failure> {
        let examined = self.examine(stripe).await?;
        if !examined.bad.is_empty() {
            self.record_examined(owner, stripe, &examined).await?;
        }
        let is_located = stripe.indexes().all(|index| self.view().fragment_location(stripe, index).is_some());
        Ok(is_located && examined.bad.is_empty() && examined.unknown == 0)
    }

    /// Asks for every fragment that the row counts on.
    pub(crate) async fn examine(&self, stripe: &StripeRef) -> Result<Examined, Failure> {
        if self.map().has_removed(stripe.pg) {
            // Only a row that has outlived a recovery names such a group. No disk has a slot in it.
            let bad = stripe.indexes().map(|index| BadFragment { index, disk: DiskId(0) });
            return Ok(Examined { bad: bad.collect(), ..Examined::default() });
        }
        let view = self.view_for(stripe).await?;
        let counted = stripe.indexes().filter(|index| !stripe.is_missing(*index));
        let located = counted.filter_map(|index| Some((index, view.fragment_location(stripe, index)?)));
        let asked = located.map(|(index, location)| async move {
            let header = match location.readable {
                true => self.fragment_header(location, stripe.fragment(index)).await.map_err(|failure| failure.kind),
                false => Err(FailureKind::Unavailable),
            };
            (BadFragment { index, disk: location.disk }, header.map(|header| header.is_some()))
        });
        // A damaged fragment that waits for repair stays in its record until it is written.
        let mut examined = Examined { unknown: stripe.missing.unwrap_or(0), ..Examined::default() };
        let asked = Vec::from_iter(asked);
        for (fragment, answer) in join_all(asked).await {
            match answer {
                Ok(true) => {}
                Ok(false) => {
                    examined.bad.push(fragment);
                    examined.unaware.push(fragment.disk);
                }
                Err(FailureKind::Corrupt) => examined.bad.push(fragment),
                Err(_) => examined.unknown |= 1 << fragment.index,
            }
        }
        Ok(examined)
    }

    /// Returns whether the record has changed.
    async fn record_examined(&self, owner: &Owner, stripe: &StripeRef, examined: &Examined) -> Result<bool, Failure> {
        let (bad, unknown) = (examined.bad.clone(), examined.unknown);
        let record =
            JobCommand::RecordDamage(RecordDamage { owner: owner.clone(), stripe: stripe.clone(), bad, unknown });
        let group = self.group_of(owner.bucket, &owner.key);
        match self.mutate(group, Command::Job(record), None, Instant::now() + META_TIMEOUT).await? {
            Outcome::Changed(count) => Ok(count > 0),
            _ => Err(unexpected("RecordDamage")),
        }
    }

    /// Gives up the repair of a stripe if its disks confirm that it is lost. Returns whether it did.
    pub async fn write_off(&self, owner: &Owner, stripe: &StripeRef) -> Result<bool, Failure> {
        let view = self.view_for(stripe).await?;
        let Some(pg) = view.map.pg(stripe.pg) else { return Ok(false) };
        let Examined { mut bad, unknown, .. } = self.examine(stripe).await?;
        let is_gone = |index: &u8| stripe.is_missing(*index) || view.fragment_location(stripe, *index).is_none();
        let at_its_place = |index| Some(BadFragment { index, disk: view.fragment_place(stripe, index)?.disk });
        bad.extend(stripe.indexes().filter(is_gone).filter_map(at_its_place));
        bad.sort_by_key(|bad| bad.index);
        bad.dedup_by_key(|bad| bad.index);
        if bad.len() <= usize::from(stripe.code.m) {
            return Ok(false);
        }
        let found = RecordDamage { owner: owner.clone(), stripe: stripe.clone(), bad, unknown };
        let command = JobCommand::WriteOff(WriteOff { found, generation: pg.generation });
        let group = self.group_of(owner.bucket, &owner.key);
        match self.mutate(group, Command::Job(command), None, Instant::now() + META_TIMEOUT).await? {
            Outcome::Changed(count) => Ok(count > 0),
            _ => Err(unexpected("WriteOff")),
        }
    }

    /// Returns a page of a shard's stripes that have damage records.
    pub async fn damaged_stripes(&self, group: GroupId, after: Option<StripesPlace>) -> Result<StripesPage, Failure> {
        match self.query(group, Query::DamagedStripes(after), Instant::now() + META_TIMEOUT).await? {
            Reply::Stripes(page) => Ok(page),
            _ => Err(unexpected("DamagedStripes")),
        }
    }

    /// Returns a page of a shard's rows that have narrow stripes, without the stripes.
    pub async fn narrow_rows(&self, group: GroupId, after: Option<StripesPlace>) -> Result<StripesPage, Failure> {
        match self.query(group, Query::NarrowRows(after), Instant::now() + META_TIMEOUT).await? {
            Reply::Stripes(page) => Ok(page),
            _ => Err(unexpected("NarrowRows")),
        }
    }

    /// Has a disk verify so many bytes at full speed; with 0, only asks how far it is.
    pub async fn verify_disk(&self, disk: DiskId, bytes: u64) -> Result<Verification, Failure> {
        match self.inquire(disk, StorageAction::Verify(bytes)).await? {
            StorageReply::Verification(verification) => Ok(verification),
            _ => Err(unexpected("Verify")),
        }
    }

    /// Sets or removes the mark `Damaged` or `Incomplete` of a disk.
    pub async fn mark_disk(&self, disk: DiskId, mark: DiskMark, is_set: bool) -> Result<(), Failure> {
        let command = ClusterCommand::MarkDisk(MarkDisk { disk, mark, is_set, node: None, reason: String::new() });
        match self.mutate(GROUP_SYSTEM, command.into(), None, Instant::now() + META_TIMEOUT).await? {
            Outcome::Changed(_) => Ok(()),
            _ => Err(unexpected("MarkDisk")),
        }
    }
}
