//! The system group's record of each disk's last start and last change of state. It detects old images and copies of
//! disks.
//!
//! Each disk counts its own starts. An old image of a disk presents a count that the group has already seen, or a log
//! that ends before a position that the disk had reached. So does the second of two copies to register. Such a disk
//! lacks fragments that the cluster relies on, and has some that were deleted, so it is refused like an old voter
//! (`voter_registry`). These records are not in the cluster map: they change often, and only operators read them.

use super::replacement::is_lost;
use crate::StateError;
use crate::machine::apply::{Apply, refuse};
use crate::store::row_keys;
use crate::store::rows::Kept;
use crate::store::{Family, View};
use plinth_protocol::cluster::map::{DiskMark, DiskRecord, Feature};
use plinth_protocol::meta::{DiskBoot, DiskHistory, Member, Outcome, RefusalKind};
use plinth_protocol::repair::damage::MarkDisk;
use plinth_protocol::{DiskId, NodeId};

impl<V: View> Apply<'_, V> {
    fn disk_history(&self, disk: DiskId) -> Result<Kept<DiskHistory>, StateError> {
        let row = self.read_kept(Family::Registry, &row_keys::disk_history(disk))?;
        Ok(row.unwrap_or_else(|| Kept::new(DiskHistory { boot: None, since: None, restarted: None })))
    }

    /// Takes note of a start of a disk, or of how far its log has got since. Of a disk that no start is known of, any
    /// is taken: it is new, or was founded before starts were recorded.
    pub(crate) fn record_disk(&mut self, boot: &DiskBoot) -> Result<Outcome, StateError> {
        if self.get(Family::Registry, &row_keys::node(boot.node))?.is_none() {
            return Ok(refuse(RefusalKind::NoSuchNode, format!("{} is not registered", boot.node)));
        }
        let mut row = self.disk_history(boot.disk)?;
        let known = row.record.boot.as_ref();
        let registered: Option<DiskRecord> = self.read(Family::Registry, &row_keys::disk(boot.disk))?;
        if let Some(why) = known.and_then(|known| outdated(known, boot)) {
            // Its next start has a higher count. Only a file on the disk keeps that from being taken, and writing it can fail.
            if registered.is_some_and(|disk| disk.node == boot.node && !is_lost(&disk)) {
                self.doubt_disk(boot.disk)?;
            }
            return Ok(refuse(RefusalKind::OutdatedDisk, why));
        }
        if let Some(disk) = registered.filter(|disk| disk.node != boot.node) {
            return Ok(refuse(RefusalKind::ForeignDisk, format!("it is {}, a disk of another node", disk.name)));
        }
        // Reports of one start may overtake each other.
        let told = known.filter(|known| is_same_start(known, boot)).map_or(0, |known| known.floor);
        let now = Some(DiskBoot { floor: boot.floor.max(told), ..boot.clone() });
        if known.is_some_and(|known| !is_same_start(known, boot)) && self.has_feature(Feature::DiskRestarts)? {
            row.record.restarted = Some(self.now);
        }
        if row.record.boot.as_ref().is_some_and(|known| may_hide_setback(known, boot)) {
            self.doubt_disk(boot.disk)?;
        }
        if row.record.boot != now {
            row.record.boot = now;
            self.rewrite(row_keys::disk_history(boot.disk), &row);
        }
        Ok(Outcome::Done)
    }

    /// Has a census check the disks of a node that has appeared at another address. Nothing else tells a node that was moved from
    /// a copy that was made while it ran.
    pub(crate) fn doubt_disks_of(&mut self, node: NodeId) -> Result<(), StateError> {
        for disk in self.registered::<DiskRecord>(row_keys::registry::DISK)? {
            // A disk that has never started holds nothing yet.
            if disk.node == node && !is_lost(&disk) && self.disk_history(disk.disk)?.record.boot.is_some() {
                self.doubt_disk(disk.disk)?;
            }
        }
        Ok(())
    }

    fn doubt_disk(&mut self, disk: DiskId) -> Result<(), StateError> {
        if self.has_feature(Feature::DoubtedDisks)? {
            self.mark_disk(&MarkDisk {
                disk,
                mark: DiskMark::Incomplete,
                is_set: true,
                node: None,
                reason: String::new(),
            })?;
        }
        Ok(())
    }

    /// Takes note of the time where a disk's state has changed.
    pub(crate) fn note_disk_state(&mut self, before: Option<&DiskRecord>, now: &DiskRecord) -> Result<(), StateError> {
        let is_same = before.is_some_and(|before| (before.state, before.leaving) == (now.state, now.leaving));
        // Voters of an older version keep no such rows, and all replicas must have the same.
        if is_same || !self.has_feature(Feature::DiskHistory)? {
            return Ok(());
        }
        let mut row = self.disk_history(now.disk)?;
        row.record.since = Some(self.now);
        self.rewrite(row_keys::disk_history(now.disk), &row);
        self.note_change(Member::Disk(now.disk), super::states::disk_reason(before, now))
    }
}

fn is_same_start(known: &DiskBoot, boot: &DiskBoot) -> bool {
    (known.incarnation, known.boot, known.session) == (boot.incarnation, boot.boot, boot.session)
}

/// Returns whether starts that the group has not heard of may have lifted the end of an old image's log above the known one.
fn may_hide_setback(known: &DiskBoot, boot: &DiskBoot) -> bool {
    let unheard = boot.boot.saturating_sub(known.boot).saturating_sub(1);
    let skipped = unheard.saturating_mul(DiskBoot::SEQUENCES_SKIPPED);
    known.incarnation == boot.incarnation && unheard > 0 && boot.floor < known.floor.saturating_add(skipped)
}

/// Says why a disk is not the one whose last start is known, where that is so.
fn outdated(known: &DiskBoot, boot: &DiskBoot) -> Option<String> {
    if known.incarnation != boot.incarnation {
        let is_older = boot.incarnation < known.incarnation;
        return is_older
            .then(|| format!("it is {}, and {} is known: an old image", boot.incarnation, known.incarnation));
    }
    if is_same_start(known, boot) {
        return None;
    }
    if boot.boot <= known.boot {
        let (own, last) = (boot.boot, known.boot);
        return Some(format!("its start {own} is not newer than start {last}, which is known: an old image or a copy"));
    }
    (boot.floor < known.floor)
        .then(|| format!("its log ends at {}, and had reached {}: an old image", boot.floor, known.floor))
}
