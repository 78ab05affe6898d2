//! The replication queues of an object shard: versions that wait in the outbox to be copied to another location.
//!
//! | key in the outbox                                                              | row         |
//! |--------------------------------------------------------------------------------|-------------|
//! | 228, bucket id 8, target, 00, bucket at the target, 00                         | `CopyQueue` |
//! | 229, the same, lane 1, time of entry 8, key of the object, its version's time 8 | `CopyEntry` |
//!
//! Numbers are big-endian. A version's row records the lane and time of each of its queue entries, so they are found
//! without a search. An entry holds no object data: the sender reads the version when it sends it. A deferred entry
//! keeps its original time, so that it counts towards the lag, and the deferred versions of a key keep their order.
//!
//! A table's commits, and the delete markers that must not overtake them, have a *held* lane each. The sender decides when
//! those go. Commits stand in the order in which they were written, also after a retry or a resync.
//!
//! The queue for the other site of a pair also has lanes of keys, which `key_notes.rs` describes.

use crate::machine::apply::{Apply, Decided, count_down, count_up, decided, refusal, refuse};
use crate::machine::paging::{Taken, each_row, read};
use crate::object::version_lookup::{self, Version};
use crate::store::{Family, KeyRange, View};
use crate::store::{row_keys, rows};
use crate::{StateError, events};
use bytes::Bytes;
use plinth_protocol::bucket::BucketRules;
use plinth_protocol::events::{QUEUE_LEASE_MS, QueueError, QueueLease};
use plinth_protocol::meta::{
    LIST_ENTRIES_MAX, ObjectChange, Outcome, RULES_REWRITES, RULES_SITE_CHECKS, RULES_SPLIT_SAFE, RefusalKind,
};
use plinth_protocol::object::ObjectRow;
use plinth_protocol::replication::*;
use plinth_protocol::wire::WireError;
use plinth_protocol::{BucketId, HybridTime};

/// What the keys of queues begin with.
pub(crate) const QUEUE: u8 = 228;
/// What the keys of entries begin with.
pub(crate) const ENTRY: u8 = 229;
/// The time of entry in the lanes that have one entry for each key.
pub(super) const UNTIMED: HybridTime = HybridTime(0);
/// Most delete markers in a row that the rewrite of their key takes out of their held lane.
const RELEASED_MARKERS_MAX: usize = 16;

pub(super) fn name_key(tag: u8, name: &CopyQueueName) -> Vec<u8> {
    let Destination { target, bucket } = &name.destination;
    [&[tag][..], &name.bucket.0.to_be_bytes(), target.as_bytes(), &[0], bucket.as_bytes(), &[0]].concat()
}

fn lane_key(name: &CopyQueueName, lane: Lane) -> Vec<u8> {
    [&name_key(ENTRY, name)[..], &[lane as u8]].concat()
}

/// Returns the part of a lane from a time on. Deleted rows before it would slow a read down.
pub(super) fn lane_from(name: &CopyQueueName, lane: Lane, since: HybridTime) -> KeyRange {
    let prefix = lane_key(name, lane);
    KeyRange { start: [&prefix[..], &since.0.to_be_bytes()].concat(), ..KeyRange::of_prefix(&prefix) }
}

pub(super) fn entry_key(name: &CopyQueueName, copy: &RemoteCopy, key: &str, row: &ObjectRow) -> Vec<u8> {
    let start = lane_from(name, copy.lane, copy.since).start;
    [&start[..], &row_keys::object(name.bucket, key), &row.modified.0.to_be_bytes()].concat()
}

fn time_of(name: &CopyQueueName, place: &[u8]) -> Option<HybridTime> {
    let bytes = place.get(lane_key(name, Lane::New).len()..)?.first_chunk()?;
    Some(HybridTime(u64::from_be_bytes(*bytes)))
}

/// The key of an entry, taken apart.
pub(crate) struct EntryKey {
    /// Where the queue's name ends, and where the key of the object begins.
    lane: usize,
    pub place: usize,
}

pub(crate) fn parse_entry(key: &[u8]) -> Result<EntryKey, WireError> {
    let mut ends = key.iter().enumerate().skip(1 + size_of::<u64>()).filter(|(_, byte)| **byte == 0);
    let lane = ends.nth(1).ok_or(WireError::Truncated)?.0 + 1;
    let place = lane + 1 + size_of::<u64>();
    if place <= key.len() { Ok(EntryKey { lane, place }) } else { Err(WireError::Truncated) }
}

fn is_abandoned(rules: &BucketRules, name: &CopyQueueName) -> bool {
    rules.replication.as_ref().is_none_or(|all| all.rules.iter().all(|rule| rule.destination != name.destination))
}

/// Returns whether a result is about a change of a version's tags or lock, and a later change has followed.
fn is_changed_since(row: &ObjectRow, result: &CopyResult) -> bool {
    result.changed != ChangeTimes::default() && row.replicated.as_ref().is_some_and(|all| all.changed != result.changed)
}

/// Returns whether lifecycle rules must leave a version alone: it waits for a destination, has failed there, or is hidden
/// after a failover.
pub(crate) fn is_queued(row: &ObjectRow) -> bool {
    let is_kept = |copy: &RemoteCopy| Lane::UNSENT.contains(&copy.lane) || copy.lane == Lane::Hidden;
    row.replicated.as_ref().is_some_and(|all| all.copies.iter().any(is_kept))
}

impl<V: View> Apply<'_, V> {
    /// Returns whether a key is a table's commit by the shard's rules.
    fn is_commit(&self, key: &str) -> bool {
        match self.follows(RULES_SITE_CHECKS) {
            true => is_table_commit(key) && (self.follows(RULES_REWRITES) || !is_tag(key)),
            false => is_delta_or_iceberg_commit(key),
        }
    }

    /// Notes the times of an entry that its lane has just counted.
    fn note_entry(&self, holds: &mut Holds, lane: Lane, entry: &CopyEntry) {
        holds.latest = Some(self.now);
        holds.has_commits |= self.is_commit(&entry.key);
        let is_held = lane == Lane::Commits || lane == Lane::Trailing && self.follows(RULES_SITE_CHECKS);
        if lane == Lane::Old || is_held && entry.from == Some(Lane::Old) {
            holds.requeued = Some(self.now);
        }
        if lane == Lane::Commits && holds.commits.versions == 1 {
            holds.commits_since = Some(self.now);
        }
    }

    /// Queues a new version, and returns its row if that changes. A replica goes no further than to a standby site, so nothing
    /// runs in a circle.
    pub(crate) fn queue_new(
        &mut self,
        bucket: BucketId,
        key: &str,
        row: &ObjectRow,
    ) -> Result<Option<ObjectRow>, StateError> {
        let rules = self.rules(bucket)?;
        let Some(replication) = rules.replication.as_deref() else { return Ok(None) };
        if row.is_replica() {
            if rules.is_site_standby() {
                return Ok(None);
            }
            let mut row = row.clone();
            self.queue_for_site(bucket, key, &mut row)?;
            return Ok(Some(row));
        }
        let mut row = ObjectRow { replicated: None, ..row.clone() };
        for rule in replication.rules_for(key, &row) {
            let name = CopyQueueName { bucket, destination: rule.destination.clone() };
            self.queue_copy(&name, key, &mut row, Lane::New)?;
        }
        Ok(Some(row))
    }

    /// Queues a version that other destinations don't get for the other site of a pair. The caller writes the row.
    pub(crate) fn queue_for_site(
        &mut self,
        bucket: BucketId,
        key: &str,
        row: &mut ObjectRow,
    ) -> Result<(), StateError> {
        let Some(site) = self.site_queue(bucket)? else { return Ok(()) };
        self.queue_copy(&site.name, key, row, Lane::New)
    }

    /// Queues a version as a new or an old one, or in the held lane that its key asks for. The caller writes the row.
    pub(super) fn queue_copy(
        &mut self,
        name: &CopyQueueName,
        key: &str,
        row: &mut ObjectRow,
        from: Lane,
    ) -> Result<(), StateError> {
        // A site puts a late version in its place, so later versions of its key may overtake a held marker.
        let may_be_overtaken = row.marker && name.destination.is_site() && self.follows(RULES_REWRITES);
        let lane = match from {
            _ if !self.follows(RULES_SPLIT_SAFE) => from,
            // A purge must follow the catalog that drops its table, and the catalog waits for the lane of commits.
            _ if may_be_overtaken && is_purgeable_commit(key) => Lane::Trailing,
            _ if self.is_commit(key) => Lane::Commits,
            _ if key == CATALOG_KEY => Lane::Trailing,
            Lane::New if row.marker => Lane::Trailing,
            // An old marker may lie between files.
            Lane::Old if may_be_overtaken => Lane::Trailing,
            _ => from,
        };
        let (mut copy, mut entry) = self.leave_lane(name, key, row, lane)?;
        if lane != from {
            (entry.from, entry.queued) = (Some(from), Some(self.now));
        } else if lane == Lane::New && self.release_markers(name, key)? {
            entry.queued = Some(self.now);
        }
        if lane == Lane::Commits {
            copy.since = row.modified.min(self.now);
        }
        self.enter_lane(name, row, copy, &entry)
    }

    /// Moves the held delete markers of a key that is being rewritten among the new versions. Returns whether it had any.
    ///
    /// The new file must follow them, commits wait for the file, and held markers wait for commits: that would be a circle.
    /// The markers keep their times, so that the lag stays true.
    fn release_markers(&mut self, name: &CopyQueueName, key: &str) -> Result<bool, StateError> {
        if !self.follows(RULES_SPLIT_SAFE) || self.copy_queue(name)?.is_none_or(|it| it.holds().trailing.versions == 0)
        {
            return Ok(false);
        }
        let mut has_released = false;
        for (_, row) in self.scan(Family::Versions, &row_keys::history_of(name.bucket, key), RELEASED_MARKERS_MAX)? {
            let mut row: ObjectRow = rows::decode(Family::Versions, &row)?;
            let held = row.copy_for(&name.destination).filter(|copy| copy.lane == Lane::Trailing);
            let Some(copy) = held.cloned() else { continue };
            let place = entry_key(name, &copy, key, &row);
            let Some(entry) = self.read::<CopyEntry>(Family::Outbox, &place)? else { continue };
            self.uncount_entry(name, Lane::Trailing, place, &entry)?;
            let entry = CopyEntry { from: None, queued: Some(self.now), ..entry };
            self.enter_lane(name, &mut row, RemoteCopy { lane: Lane::New, ..copy }, &entry)?;
            self.rewrite_version(name.bucket, key, &Version { row, is_current: false });
            has_released = true;
        }
        Ok(has_released)
    }

    /// Notes that a client has changed the tags or the lock of a version, and queues it again. The caller writes the row.
    pub(crate) fn queue_change(
        &mut self,
        bucket: BucketId,
        key: &str,
        row: &mut ObjectRow,
        change: &ObjectChange,
    ) -> Result<(), StateError> {
        let Some(replicated) = row.replicated.as_deref_mut() else { return Ok(()) };
        let time = match change {
            ObjectChange::Tags(_) => &mut replicated.changed.tags,
            ObjectChange::Retention(_) => &mut replicated.changed.retention,
            ObjectChange::LegalHold(_) => &mut replicated.changed.legal_hold,
            ObjectChange::Envelope(_) | ObjectChange::Replica(_) => return Ok(()),
        };
        *time = Some(self.now).max(time.map(HybridTime::next));
        let rules = self.rules(bucket)?;
        let Some(replication) = rules.replication.as_deref() else { return Ok(()) };
        let selecting = replication.rules_for(key, row);
        let checks_keys = self.follows(RULES_SITE_CHECKS);
        let is_checked = |destination: &Destination| checks_keys && destination.is_site();
        for destination in replication.destinations() {
            let wants =
                |rule: &&ReplicationRule| rule.destination == *destination && rule.replica_changes == Some(true);
            let lane = row.copy_for(destination).map(|copy| copy.lane);
            let is_due = match row.is_replica() {
                _ if lane == Some(Lane::Stricter) => true,
                // The other site has refused a weaker lock, and takes other changes all the same.
                _ if lane == Some(Lane::Failed) && is_checked(destination) && !row.is_unsent(destination) => true,
                true => lane.is_none_or(|lane| lane == Lane::Done) && selecting.iter().any(wants),
                // Also if its new tags no longer match: the replica would keep the old ones.
                false => lane == Some(Lane::Done),
            };
            if is_due {
                self.move_copy(&CopyQueueName { bucket, destination: destination.clone() }, key, row, Lane::New, None)?;
            }
        }
        Ok(())
    }

    /// Removes the entries of a version that is destroyed.
    pub(crate) fn unqueue(&mut self, bucket: BucketId, key: &str, row: &ObjectRow) -> Result<(), StateError> {
        for copy in row.replicated.iter().flat_map(|all| &all.copies) {
            let name = CopyQueueName { bucket, destination: copy.destination.clone() };
            self.remove_entry(&name, copy.lane, entry_key(&name, copy, key, row))?;
        }
        Ok(())
    }

    /// Moves a version to the end of a lane. The caller writes the row.
    pub(super) fn move_copy(
        &mut self,
        name: &CopyQueueName,
        key: &str,
        row: &mut ObjectRow,
        lane: Lane,
        reason: Option<String>,
    ) -> Result<(), StateError> {
        let (copy, entry) = self.leave_lane(name, key, row, lane)?;
        self.enter_lane(name, row, copy, &CopyEntry { reason, ..entry })
    }

    /// Removes the entry of a version, and returns the place and the entry that it would have at the end of a lane.
    fn leave_lane(
        &mut self,
        name: &CopyQueueName,
        key: &str,
        row: &ObjectRow,
        lane: Lane,
    ) -> Result<(RemoteCopy, CopyEntry), StateError> {
        let old = row.copy_for(&name.destination).cloned();
        if let Some(old) = &old {
            self.remove_entry(name, old.lane, entry_key(name, old, key, row))?;
        }
        let (destination, stored) = (name.destination.clone(), old.and_then(|old| old.stored));
        let copy = RemoteCopy { destination, lane, since: self.now, stored };
        let rules = self.rules(name.bucket)?;
        let generation = rules.standing.as_ref().map_or(0, |standing| standing.generation);
        let (version, size_bytes) = (row.version_id(), row.size_bytes);
        let (tries, reason, from, queued) = Default::default();
        Ok((copy, CopyEntry { key: key.to_owned(), version, size_bytes, generation, tries, reason, from, queued }))
    }

    /// Gives a version that has no entry a place, and an entry if that lane has any. The caller writes the row.
    fn enter_lane(
        &mut self,
        name: &CopyQueueName,
        row: &mut ObjectRow,
        copy: RemoteCopy,
        entry: &CopyEntry,
    ) -> Result<(), StateError> {
        let rules = self.rules(name.bucket)?;
        if let Some(replication) = rules.replication.as_deref().filter(|_| copy.lane.is_queued()) {
            let mut queue = self.copy_queue(name)?.unwrap_or_else(|| CopyQueue::new(name.clone(), replication));
            let count = queue.lane(copy.lane);
            count_up(&mut count.versions, 1);
            count_up(&mut count.bytes, entry.size_bytes);
            count.since = Some(count.since.map_or(copy.since, |since| since.min(copy.since)));
            if self.follows(RULES_SPLIT_SAFE) {
                self.note_entry(queue.holds.get_or_insert_default(), copy.lane, entry);
            }
            self.put(Family::Outbox, entry_key(name, &copy, &entry.key, row), entry);
            self.put(Family::Outbox, name_key(QUEUE, name), &queue);
        }
        let copies = &mut row.replicated.get_or_insert_default().copies;
        copies.retain(|other| other.destination != name.destination);
        copies.push(copy);
        Ok(())
    }

    /// Takes a version that waits out of the way of the others, or fails it. The caller writes the row.
    fn defer_copy(
        &mut self,
        name: &CopyQueueName,
        key: &str,
        row: &mut ObjectRow,
        end: &CopyEnd,
    ) -> Result<(), StateError> {
        let Some(copy) = row.copy_for(&name.destination).cloned() else { return Ok(()) };
        let (place, reason) = (entry_key(name, &copy, key, row), end.error().map(str::to_owned));
        let entry = self.read::<CopyEntry>(Family::Outbox, &place)?.map(|entry| {
            let tries = entry.tries + u32::from(matches!(end, CopyEnd::Error(_)));
            CopyEntry { tries, reason: reason.clone(), from: entry.from.or(Some(copy.lane)), ..entry }
        });
        match entry.filter(|entry| entry.tries < COPY_TRIES_MAX) {
            None => self.move_copy(name, key, row, Lane::Failed, reason)?,
            Some(entry) if copy.lane == Lane::Deferred => self.put(Family::Outbox, place, &entry),
            Some(entry) => {
                self.remove_entry(name, copy.lane, place)?;
                self.enter_lane(name, row, RemoteCopy { lane: Lane::Deferred, ..copy }, &entry)?;
            }
        }
        Ok(())
    }

    pub(super) fn copy_queue(&self, name: &CopyQueueName) -> Result<Option<CopyQueue>, StateError> {
        self.read(Family::Outbox, &name_key(QUEUE, name))
    }

    /// Removes an entry if it exists. A row that was restored from a backup may name one that does not.
    pub(super) fn remove_entry(&mut self, name: &CopyQueueName, lane: Lane, place: Vec<u8>) -> Result<(), StateError> {
        let entry: Option<CopyEntry> = if lane.is_queued() { self.read(Family::Outbox, &place)? } else { None };
        entry.map_or(Ok(()), |entry| self.uncount_entry(name, lane, place, &entry))
    }

    /// Removes an entry that the other half of a split has.
    pub(crate) fn remove_foreign_copy(&mut self, place: Vec<u8>, row: &[u8]) -> Result<(), StateError> {
        let at = parse_entry(&place).map_err(rows::unreadable(Family::Outbox))?.lane;
        let lane = Lane::try_from(place[at]).map_err(rows::unreadable(Family::Outbox))?;
        match self.read::<CopyQueue>(Family::Outbox, &[&[QUEUE], &place[1..at]].concat())? {
            Some(queue) => self.uncount_entry(&queue.name, lane, place, &rows::decode(Family::Outbox, row)?)?,
            None => self.batch.delete(Family::Outbox, place),
        }
        Ok(())
    }

    /// Frees the queues of a new shard: the holders of their leases report to the shard that it is split from.
    pub(crate) fn leave_copy_leases(&mut self) -> Result<(), StateError> {
        for (key, row) in self.scan(Family::Outbox, &KeyRange::of_prefix(&[QUEUE]), usize::MAX)? {
            self.put(Family::Outbox, key, &CopyQueue { lease: None, done: 0, ..rows::decode(Family::Outbox, &row)? });
        }
        Ok(())
    }

    fn uncount_entry(
        &mut self,
        name: &CopyQueueName,
        lane: Lane,
        place: Vec<u8>,
        entry: &CopyEntry,
    ) -> Result<(), StateError> {
        let since = time_of(name, &place);
        self.batch.delete(Family::Outbox, place);
        let Some(mut queue) = self.copy_queue(name)? else { return Ok(()) };
        let count = queue.lane(lane);
        count_down(&mut count.versions, 1);
        count_down(&mut count.bytes, entry.size_bytes);
        if count.versions == 0 {
            count.since = None;
        } else if let Some(since) = since.filter(|time| since == count.since && *time != UNTIMED) {
            let first = self.scan(Family::Outbox, &lane_from(name, lane, since), 1)?;
            count.since = first.first().and_then(|(place, _)| time_of(name, place));
        }
        self.put(Family::Outbox, name_key(QUEUE, name), &queue);
        Ok(())
    }

    pub(super) fn rewrite_version(&mut self, bucket: BucketId, key: &str, version: &Version) {
        let (family, place) = version.place(bucket, key);
        self.put(family, place, &version.row);
    }

    pub(crate) fn queue_copies(&mut self, command: &QueueCopies) -> Result<Outcome, StateError> {
        let bucket = command.bucket;
        decided!(self.bucket(bucket));
        let rules = self.rules(bucket)?;
        if rules.revision < command.revision {
            return Ok(refuse(RefusalKind::StaleEpoch, "the shard does not know the bucket's configuration yet"));
        }
        let Some((replication, due)) = rules.replication.as_deref().zip(rules.resync) else {
            return Ok(Outcome::Changed(0));
        };
        let mut queued = 0;
        for (key, id) in command.versions.iter().take(COPIES_MAX) {
            let Some(mut version) = version_lookup::find(self, bucket, key, Some(*id))? else { continue };
            let before = queued;
            for rule in replication.rules_for(key, &version.row) {
                let name = CopyQueueName { bucket, destination: rule.destination.clone() };
                if rule.destination.is_site() && self.follows(RULES_SITE_CHECKS) {
                    queued += u64::from(self.resync_for_site(&name, &due, key, &mut version.row)?);
                } else if is_asked_for(&due, rule, &version.row) {
                    self.queue_copy(&name, key, &mut version.row, Lane::Old)?;
                    queued += 1;
                }
            }
            if queued > before {
                self.rewrite_version(bucket, key, &version);
            }
        }
        Ok(Outcome::Changed(queued))
    }

    /// Gives a version what earlier pairs have recorded of it. Returns whether the row has changed.
    ///
    /// A hidden version stays hidden. A version that the other site once had does not count as unsent: if that site lacks it now, it
    /// has deleted it, and a failback must not bring it back unnoticed. A source knows that only of the same twin as before, and
    /// still offers the version again.
    fn carry_over(
        &mut self,
        name: &CopyQueueName,
        due: &Resync,
        key: &str,
        row: &mut ObjectRow,
    ) -> Result<bool, StateError> {
        let present = row.copy_for(&name.destination).map(|copy| (copy.lane, copy.stored.is_some()));
        if !self.follows(RULES_REWRITES)
            || present.is_some_and(|(lane, is_stored)| is_stored || !Lane::PENDING.contains(&lane))
        {
            return Ok(false);
        }
        let rules = self.rules(name.bucket)?;
        let is_same_twin =
            rules.twin.is_some_and(|it| !it.is_compared && it.peer_id.is_some() && it.peer_id == rules.earlier_twin);
        let copies = row.replicated.iter().flat_map(|all| &all.copies);
        let earlier =
            Vec::from_iter(copies.filter(|it| it.destination.is_site() && it.destination != name.destination));
        // A replica that was never queued for a site has come from one, unless it has arrived between the pairs.
        let was_shared = earlier.iter().any(|copy| copy.stored.is_some()) || earlier.is_empty() && row.is_replica();
        let lane = match earlier.last().map(|copy| copy.lane) {
            Some(Lane::Hidden) if present.is_none() => {
                return self.move_copy(name, key, row, Lane::Hidden, None).map(|()| true);
            }
            _ if !was_shared || row.is_hiding_marker() => return Ok(false),
            _ if due.own_only && !row.is_replica() => Lane::Done,
            _ if !due.own_only && is_same_twin => Lane::Old,
            _ => return Ok(false),
        };
        match lane {
            Lane::Done => self.move_copy(name, key, row, lane, None)?,
            _ => self.queue_copy(name, key, row, lane)?,
        }
        let copies = row.replicated.iter_mut().flat_map(|all| &mut all.copies);
        copies.filter(|copy| copy.destination == name.destination).for_each(|copy| copy.stored = Some(String::new()));
        Ok(true)
    }

    /// Does a resync's work on one version for the other site. Returns whether the row has changed.
    fn resync_for_site(
        &mut self,
        name: &CopyQueueName,
        due: &Resync,
        key: &str,
        row: &mut ObjectRow,
    ) -> Result<bool, StateError> {
        let has_carried = self.carry_over(name, due, key, row)?;
        let wants_all = due.all || due.all_for_site;
        let rules = self.rules(name.bucket)?;
        // A standby's replicas come from the other site, and after the comparison so do all that were never queued.
        let skips_replicas = due.own_only || rules.twin.is_some_and(|twin| twin.is_compared);
        // Nothing has queued the changes of tags and locks that were made while the sites were not paired.
        let is_changed = row.replicated.as_ref().is_some_and(|all| all.changed != ChangeTimes::default());
        let may_differ = is_changed && due.existing && rules.twin.is_none_or(|twin| !twin.is_compared);
        let is_due = match row.copy_for(&name.destination).map(|copy| copy.lane) {
            // Below feature level 20 nothing has counted the versions that were given up or hidden.
            Some(Lane::GivenUp) => {
                let is_hidden = !row.marker && (self.is_commit(key) || key == CATALOG_KEY);
                let lane = if is_hidden { Lane::Hidden } else { given_up_lane(row, &name.destination) };
                return self.move_copy(name, key, row, lane, None).map(|()| true);
            }
            None | Some(Lane::Done) if may_differ && !self.has_lost_stripes(name.bucket, key, row)? => true,
            None => !skips_replicas || !row.is_replica() || due.own_only && row.is_hiding_marker(),
            _ if due.own_only => false,
            // The standby drops a damaged replica when it is offered again, so the original must be whole.
            Some(Lane::Done | Lane::Stricter) => wants_all && !self.has_lost_stripes(name.bucket, key, row)?,
            Some(Lane::Abandoned) => due.all,
            Some(_) => false,
        };
        if is_due {
            self.queue_copy(name, key, row, Lane::Old)?;
        }
        Ok(is_due || has_carried)
    }

    pub(crate) fn change_copies(&mut self, command: &ChangeCopies) -> Result<Outcome, StateError> {
        let name = &command.queue;
        let Some(mut queue) = self.copy_queue(name)? else {
            return Ok(refuse(RefusalKind::NoSuchQueue, format!("nothing is replicated to {}", name.destination)));
        };
        let is_abandoned = is_abandoned(&*self.rules(name.bucket)?, name);
        if is_abandoned != (command.change == CopyChange::Clear) {
            return Ok(refuse(RefusalKind::JobConflict, "the bucket's destinations have changed"));
        }
        match &command.change {
            CopyChange::Lease(node) if queue.is_free(*node, self.now) => {
                queue.lease =
                    Some(QueueLease { node: *node, fence: self.index, until: self.now.after(QUEUE_LEASE_MS) });
                self.put(Family::Outbox, name_key(QUEUE, name), &queue);
            }
            CopyChange::Lease(_) => return Ok(refuse(RefusalKind::JobConflict, "the queue is not free")),
            CopyChange::Report(report) => decided!(self.take_results(queue.clone(), report)),
            CopyChange::Retry(before) => self.empty_lane(&mut queue, Lane::Failed, *before, Some(Lane::Old))?,
            CopyChange::GiveUp(before) => self.empty_lane(&mut queue, Lane::Failed, *before, Some(Lane::GivenUp))?,
            CopyChange::Clear => {
                let lanes = Vec::from_iter(Lane::ALL.iter().copied().filter(|lane| lane.is_queued()));
                // Earlier releases leave the counters of deferred versions in the outcome.
                if lanes[..3].iter().all(|lane| queue.count(*lane).since.is_none()) {
                    queue.deferred.get_or_insert_default();
                }
                match lanes.into_iter().find(|lane| queue.count(*lane).since.is_some()) {
                    Some(lane) => self.empty_lane(&mut queue, lane, HybridTime(u64::MAX), None)?,
                    // The trim still counts entries out of it.
                    None if self.shard.record.trim.is_some() => {
                        return Ok(refuse(RefusalKind::JobConflict, "the shard is being trimmed"));
                    }
                    None => self.batch.delete(Family::Outbox, name_key(QUEUE, name)),
                }
            }
        }
        Ok(Outcome::CopyQueue(Box::new(self.copy_queue(name)?.unwrap_or(queue))))
    }

    fn take_results(&mut self, mut queue: CopyQueue, report: &CopyReport) -> Decided<()> {
        let Some(lease) = queue.lease.clone().filter(|lease| lease.fence == report.fence) else {
            return Ok(Err(refusal(RefusalKind::JobConflict, "the lease has ended")));
        };
        let stored = report.results.iter().filter(|result| matches!(result.end, CopyEnd::Stored(_))).count();
        count_up(&mut queue.done, stored as u64);
        let before = queue.error.take();
        queue.lease = Some(QueueLease { until: self.now.after(QUEUE_LEASE_MS), ..lease });
        match &report.error {
            // Another gateway may reach the target.
            Some(reason) => (queue.error, queue.lease) = (Some(events::next_error(before, reason, self.now)), None),
            None => {
                // It tells operators why versions are deferred, and holds nothing up.
                let reason = report.results.iter().find_map(|result| result.end.error());
                let new = reason.map(|reason| QueueError { reason: reason.into(), tries: 0, retry_at: self.now });
                queue.error = new.or(before);
            }
        }
        self.put(Family::Outbox, name_key(QUEUE, &queue.name), &queue);
        // From the last, so that the first entry of a lane is seldom looked for.
        for result in report.results.iter().take(COPIES_MAX).rev() {
            self.take_result(&queue.name, result)?;
        }
        let Some(mut queue) = self.copy_queue(&queue.name)? else { return Ok(Ok(())) };
        let has_recovered = !queue.is_pending() || report.results.iter().any(|result| result.end.is_final());
        if has_recovered && report.error.is_none() && queue.error.is_some() {
            let is_deferring = queue.deferred().versions > 0;
            queue.error = queue.error.filter(|_| is_deferring).map(|error| QueueError { tries: 0, ..error });
            self.put(Family::Outbox, name_key(QUEUE, &queue.name), &queue);
        }
        Ok(Ok(()))
    }

    fn is_checked_site(&self, name: &CopyQueueName) -> bool {
        name.destination.is_site() && self.follows(RULES_SITE_CHECKS)
    }

    fn take_result(&mut self, name: &CopyQueueName, result: &CopyResult) -> Result<(), StateError> {
        let key = &result.key;
        let Some(mut version) = version_lookup::find(self, name.bucket, key, Some(result.version))? else {
            return Ok(());
        };
        let (row, settles) = (&mut version.row, matches!(result.end, CopyEnd::Kept | CopyEnd::Discarded));
        let Some(lane) = row.copy_for(&name.destination).map(|copy| copy.lane) else { return Ok(()) };
        let is_open = Lane::UNSENT.contains(&lane) || !self.follows(RULES_SITE_CHECKS);
        if !(settles && is_open || Lane::PENDING.contains(&lane)) {
            return Ok(());
        }
        match &result.end {
            CopyEnd::Stored(id) => {
                let replicated = row.replicated.get_or_insert_default();
                let own = replicated.copies.iter_mut().filter(|copy| copy.destination == name.destination);
                own.for_each(|copy| copy.stored = Some(id.clone()));
                if replicated.changed == result.changed {
                    self.move_copy(name, key, row, Lane::Done, None)?;
                }
            }
            // Held markers stay in their lane, where the standby looks for those that hide the active site's objects. Under the newest
            // rules, old markers are held too, and only as old ones do they keep the standby from being called complete.
            CopyEnd::Kept
                if row.marker
                    && lane != Lane::Old
                    && self.follows(RULES_SITE_CHECKS)
                    && !self.follows(RULES_REWRITES) =>
            {
                self.queue_copy(name, key, row, Lane::New)?
            }
            CopyEnd::Kept => self.queue_copy(name, key, row, Lane::Old)?,
            CopyEnd::Discarded => self.move_copy(name, key, row, Lane::GivenUp, None)?,
            // A standby takes a version's tags although it refuses a weaker lock, so a later change must still be sent.
            CopyEnd::Refused(_) if is_changed_since(row, result) && self.is_checked_site(name) => {}
            CopyEnd::Refused(reason) => self.move_copy(name, key, row, Lane::Failed, Some(reason.clone()))?,
            CopyEnd::Error(_) | CopyEnd::Later(_) | CopyEnd::Behind => self.defer_copy(name, key, row, &result.end)?,
        }
        self.rewrite_version(name.bucket, key, &version);
        if matches!(result.end, CopyEnd::Stored(_)) && !version.is_current && !version.row.marker {
            self.note_late_object(name, key)?;
        }
        Ok(())
    }

    /// Moves the first entries of a lane to another one; without one, their versions forget the destination.
    fn empty_lane(
        &mut self,
        queue: &mut CopyQueue,
        lane: Lane,
        before: HybridTime,
        to: Option<Lane>,
    ) -> Result<(), StateError> {
        let Some(since) = queue.lane(lane).since.filter(|since| *since < before) else { return Ok(()) };
        let name = &queue.name;
        let range = KeyRange { end: Some(lane_from(name, lane, before).start), ..lane_from(name, lane, since) };
        for (place, entry) in self.scan(Family::Outbox, &range, COPIES_MAX)?.into_iter().rev() {
            let entry: CopyEntry = rows::decode(Family::Outbox, &entry)?;
            // The table has gone on without it at the destination.
            let is_left_over = self.follows(RULES_SPLIT_SAFE) && entry.is_fenced() && self.is_commit(&entry.key);
            let CopyEntry { key, version, reason, .. } = entry;
            self.remove_entry(name, lane, place)?;
            let Some(mut version) = version_lookup::find(self, name.bucket, &key, Some(version))? else { continue };
            match (to, version.row.replicated.as_deref_mut()) {
                (Some(Lane::Old), _) if is_left_over => {
                    self.move_copy(name, &key, &mut version.row, Lane::Failed, reason)?
                }
                (Some(Lane::Old), _) => self.queue_copy(name, &key, &mut version.row, Lane::Old)?,
                (Some(Lane::GivenUp), _) if name.destination.is_site() && self.follows(RULES_SITE_CHECKS) => {
                    let lane = given_up_lane(&version.row, &name.destination);
                    self.move_copy(name, &key, &mut version.row, lane, reason)?;
                    // Its tags may have changed while the refused change was on its way.
                    if lane == Lane::Stricter {
                        self.note_key(name.bucket, &key)?;
                    }
                }
                (Some(lane), _) => self.move_copy(name, &key, &mut version.row, lane, None)?,
                (None, Some(all)) => {
                    let is_remembered = name.destination.is_site() && self.follows(RULES_REWRITES);
                    all.copies.retain_mut(|copy| {
                        copy.destination != name.destination || is_remembered && outlive_queue(copy)
                    });
                }
                (None, None) => {}
            }
            self.rewrite_version(name.bucket, &key, &version);
        }
        Ok(())
    }
}

/// Prepares a version's record for the end of its pair's queue. Returns whether a later pair needs the record, which it does if
/// the version is hidden or has arrived.
fn outlive_queue(copy: &mut RemoteCopy) -> bool {
    if copy.stored.is_some() && copy.lane != Lane::Hidden {
        copy.lane = Lane::Done;
    }
    matches!(copy.lane, Lane::Done | Lane::Hidden)
}

/// Returns the lane that keeps counting a version which is given up for the other site.
fn given_up_lane(row: &ObjectRow, site: &Destination) -> Lane {
    if row.is_unsent(site) { Lane::Abandoned } else { Lane::Stricter }
}

/// Returns whether a resync wants a version that a rule selects. What has failed is left to an operator's retry.
fn is_asked_for(due: &Resync, rule: &ReplicationRule, row: &ObjectRow) -> bool {
    let (lane, changed) = match row.replicated.as_deref() {
        Some(all) => (all.copy(&rule.destination).map(|copy| copy.lane), all.changed),
        None => (None, ChangeTimes::default()),
    };
    let is_since = |time: Option<HybridTime>| due.since.is_some() && time >= due.since;
    let last_change = changed.tags.max(changed.retention).max(changed.legal_hold);
    match lane {
        Some(Lane::Done) => due.all,
        Some(_) => false,
        None if rule.destination.is_site() && due.existing => true,
        None if row.is_replica() => due.all || rule.replica_changes == Some(true) && is_since(last_change),
        None => due.all || due.existing && rule.existing == Some(true) || is_since(Some(row.modified)),
    }
}

/// Answers with a page of the shard's queues.
pub(crate) fn queues<V: View>(view: &V, query: &CopyQueuesQuery) -> Result<CopyQueuesPage, StateError> {
    let mut range = KeyRange::of_prefix(&[QUEUE]);
    if let Some(after) = &query.after {
        range.start = [&name_key(QUEUE, after)[..], &[0]].concat();
    }
    let mut queues = Vec::new();
    let more = each_row(view, Family::Outbox, &range, LIST_ENTRIES_MAX, |_, row| {
        let queue: CopyQueue = rows::decode(Family::Outbox, row)?;
        let rules: Option<BucketRules> = read(view, Family::State, &row_keys::bucket_rules(queue.name.bucket))?;
        let rules = rules.unwrap_or_default();
        let holds = queue.holds.map(|holds| Holds { is_resyncing: rules.resync.is_some(), ..holds });
        queues.push(CopyQueue { is_abandoned: is_abandoned(&rules, &queue.name), holds, ..queue });
        Ok(Taken::Line)
    })?;
    Ok(CopyQueuesPage { queues, more })
}

/// Answers with a page of a lane.
pub(crate) fn entries<V: View>(view: &V, query: &CopiesQuery) -> Result<CopiesPage, StateError> {
    let mut page = CopiesPage { entries: Vec::new(), last: None };
    let queue: Option<CopyQueue> = read(view, Family::Outbox, &name_key(QUEUE, &query.queue))?;
    let Some(since) = queue.and_then(|queue| queue.count(query.lane).since) else { return Ok(page) };
    let mut range = lane_from(&query.queue, query.lane, since);
    if let Some(after) = query.after.as_ref().filter(|after| range.contains(after)) {
        range.start = [&after[..], &[0]].concat();
    }
    each_row(view, Family::Outbox, &range, COPIES_MAX as u32, |place, row| {
        page.entries.push(rows::decode(Family::Outbox, row)?);
        page.last = Some(Bytes::copy_from_slice(place));
        Ok(Taken::Line)
    })?;
    Ok(page)
}
