//! Notes the keys of a paired bucket that may differ at the other site, although no version of them waits to be sent.
//!
//! The notes are entries in five lanes of the queue for that site. Their keys have the layout of all entries:
//!
//! | lane                           | time of entry             | last 8 bytes                          |
//! |--------------------------------|---------------------------|---------------------------------------|
//! | `Unchecked`                    | when the key has changed  | the low half of the entry's version id |
//! | `Doubted`, `Surplus`, `Erased` | 0                         | 0                                     |
//! | `Bases`                        | 0                         | 0                                     |
//!
//! Unchecked keys are in the order of time, because they count as lag. The other lanes have one entry for each key, because
//! they are gaps with a count, and must be found when the key is written again. `queued` has the time of every note. A base
//! says nothing of its key: it has a table's digest in place of a version id (`plinth_protocol::site::rewind`).

use super::copy_queues::{QUEUE, UNTIMED, lane_from, name_key};
use crate::StateError;
use crate::machine::apply::{Apply, count_up};
use crate::object::version_lookup;
use crate::store::{Family, View, row_keys};
use plinth_protocol::meta::{Command, Outcome, RULES_REWRITES, RULES_SITE_CHECKS, RefusalKind, RetentionChange};
use plinth_protocol::object::ObjectRow;
use plinth_protocol::object::lock::{LegalHold, ObjectLock};
use plinth_protocol::object::versions::Expiry;
use plinth_protocol::replication::{CATALOG_KEY, CopyEntry, CopyQueue, CopyQueueName, Lane};
use plinth_protocol::{BucketId, HybridTime, VersionId};

/// A bucket's queue for the other site.
pub(crate) struct SiteQueue {
    pub name: CopyQueueName,
    /// The bucket takes no writes of clients here.
    pub is_standby: bool,
}

fn note_key(name: &CopyQueueName, lane: Lane, entry: &CopyEntry) -> Vec<u8> {
    let is_timed = lane == Lane::Unchecked;
    let since = entry.queued.filter(|_| is_timed).unwrap_or(UNTIMED);
    let suffix = if is_timed { entry.version.0 as u64 } else { 0 };
    [&lane_from(name, lane, since).start[..], &row_keys::object(name.bucket, &entry.key), &suffix.to_be_bytes()]
        .concat()
}

fn note(key: &str, version: VersionId, time: HybridTime) -> CopyEntry {
    let queued = Some(time);
    CopyEntry { key: key.into(), version, size_bytes: 0, generation: 0, tries: 0, reason: None, from: None, queued }
}

impl<V: View> Apply<'_, V> {
    /// Returns a bucket's queue for the other site, if it belongs to a pair and the shard takes notes.
    pub(crate) fn site_queue(&mut self, bucket: BucketId) -> Result<Option<SiteQueue>, StateError> {
        let rules = self.rules(bucket)?;
        let Some(rule) = rules.site_rule().filter(|_| self.follows(RULES_SITE_CHECKS)) else { return Ok(None) };
        let name = CopyQueueName { bucket, destination: rule.destination.clone() };
        Ok(Some(SiteQueue { name, is_standby: rules.is_site_standby() }))
    }

    /// Returns whether a bucket follows the other site. Its replicas are then copies of versions that the other site has
    /// admitted already, so no default and no quota applies to them.
    pub(crate) fn is_following(&mut self, bucket: BucketId) -> Result<bool, StateError> {
        Ok(self.follows(RULES_SITE_CHECKS) && self.rules(bucket)?.is_site_standby())
    }

    /// Returns whether the other site still serves a version, because it lacks the one that has replaced it here. Between two
    /// pairs, that counts only for the catalog, whose shared version tells which tables this site has dropped.
    pub(crate) fn is_served_by_peer(
        &mut self,
        bucket: BucketId,
        expiry: &Expiry,
        row: &ObjectRow,
    ) -> Result<bool, StateError> {
        let Some(time) = expiry.successor.filter(|_| self.follows(RULES_REWRITES)) else { return Ok(false) };
        let site = self.site_queue(bucket)?.map(|it| it.name.destination);
        if site.is_none() && (expiry.key != CATALOG_KEY || self.rules(bucket)?.twin.is_none()) {
            return Ok(false);
        }
        // Until its resync has ended, a new pair does not know which versions an earlier one has sent.
        if site.is_some() && self.rules(bucket)?.resync.is_some() {
            return Ok(true);
        }
        let successor: Option<ObjectRow> =
            match self.read(Family::Versions, &row_keys::history(bucket, &expiry.key, time))? {
                None => self.read(Family::Objects, &row_keys::object(bucket, &expiry.key))?,
                noncurrent => noncurrent,
            };
        let is_shared = |row: &ObjectRow| match &site {
            Some(site) => !row.is_unsent(site),
            None => {
                let mut copies = row.replicated.iter().flat_map(|all| &all.copies);
                row.is_replica() || copies.any(|copy| copy.destination.is_site() && copy.stored.is_some())
            }
        };
        Ok(is_shared(row) && successor.is_some_and(|it| !is_shared(&it)))
    }

    /// Notes that the latest version of a key has changed, and that no queued version says so.
    pub(crate) fn note_key(&mut self, bucket: BucketId, key: &str) -> Result<(), StateError> {
        let Some(site) = self.site_queue(bucket)? else { return Ok(()) };
        let lane = if site.is_standby { Lane::Doubted } else { Lane::Unchecked };
        self.put_note(&site.name, lane, key, VersionId::NULL)
    }

    /// Notes a key at the active site before its tags or its lock change, if the standby refuses a part of the new state. The
    /// standby takes the other part, and then has a combination that this site never had. The note is a gap from now on, and
    /// stays until a lane counts the refusal. `row` still has the old lock, and `lock` is the new one.
    pub(crate) fn note_partial_change(
        &mut self,
        bucket: BucketId,
        key: &str,
        row: &ObjectRow,
        lock: ObjectLock,
    ) -> Result<(), StateError> {
        let Some(SiteQueue { name, is_standby: false }) = self.site_queue(bucket)? else { return Ok(()) };
        let before = row.lock.as_deref().copied().unwrap_or_default();
        let is_lifted = before.legal_hold == Some(LegalHold::On) && lock.legal_hold != before.legal_hold;
        let is_shortened = lock.retention != before.retention
            && self.change_retention(before, &RetentionChange { retention: lock.retention, bypass: false }).is_err();
        // The change takes the version out of the lane that has counted an earlier refusal.
        let was_refused = row.copy_for(&name.destination).is_some_and(|copy| {
            matches!(copy.lane, Lane::Failed | Lane::Stricter) && !row.is_unsent(&name.destination)
        });
        if is_lifted || is_shortened || was_refused {
            self.put_note(&name, Lane::Doubted, key, VersionId::NULL)?;
        }
        Ok(())
    }

    /// Notes the removal of a version, if the other site may now answer otherwise. `has_changed`: a GET here does.
    pub(crate) fn note_removal(
        &mut self,
        site: &SiteQueue,
        key: &str,
        removed: &ObjectRow,
        has_changed: bool,
    ) -> Result<(), StateError> {
        let name = &site.name;
        // The other site still has the state from before an unsent version, and may get that version after all.
        let unsent = removed.copy_for(&name.destination).filter(|_| removed.is_unsent(&name.destination));
        if !has_changed && unsent.is_none() {
            return Ok(());
        }
        if site.is_standby {
            self.drop_note(name, Lane::Surplus, key)?;
            return self.put_note(name, Lane::Doubted, key, VersionId::NULL);
        }
        // The note takes over the lag of the version.
        let since = unsent.filter(|_| removed.is_pending(&name.destination)).map_or(self.now, |copy| copy.since);
        let version = unsent.map_or(VersionId::NULL, |_| removed.replica_id());
        self.put_entry(name, Lane::Unchecked, &note(key, version, since))
    }

    /// Notes a key whose noncurrent object has just been sent, if the delete marker above it is not on its way. A lifecycle rule at
    /// the other site may have removed that marker while it hid nothing, and the object is then current there.
    pub(super) fn note_late_object(&mut self, name: &CopyQueueName, key: &str) -> Result<(), StateError> {
        if !name.destination.is_site() || !self.follows(RULES_REWRITES) || self.is_following(name.bucket)? {
            return Ok(());
        }
        match version_lookup::find(self, name.bucket, key, None)? {
            Some(latest) if latest.row.marker && !latest.row.is_pending(&name.destination) => {
                self.put_note(name, Lane::Doubted, key, VersionId::NULL)
            }
            _ => Ok(()),
        }
    }

    /// Updates a standby's notes of a key for which a replica has arrived. A late one has not become the latest version.
    pub(crate) fn note_arrival(&mut self, bucket: BucketId, key: &str, is_late: bool) -> Result<(), StateError> {
        let Some(SiteQueue { name, is_standby: true }) = self.site_queue(bucket)? else { return Ok(()) };
        if is_late {
            return self.put_note(&name, Lane::Doubted, key, VersionId::NULL);
        }
        let lanes = self.copy_queue(&name)?.and_then(|queue| queue.site).unwrap_or_default();
        // The surplus versions are noncurrent now, and that is no gap.
        if lanes.surplus.versions > 0 {
            self.drop_note(&name, Lane::Surplus, key)?;
        }
        if lanes.erased.versions > 0 && self.drop_note(&name, Lane::Erased, key)? {
            self.put_note(&name, Lane::Doubted, key, VersionId::NULL)?;
        }
        Ok(())
    }

    /// Notes the key of a replica that a standby has refused because it was deleted here. The sender counts it as sent.
    pub(crate) fn note_refusal(&mut self, command: &Command, outcome: &Outcome) -> Result<(), StateError> {
        if !matches!(outcome, Outcome::Refused(refusal) if refusal.kind == RefusalKind::VersionDeleted) {
            return Ok(());
        }
        let mut keys = Vec::new();
        command.each_key(|bucket, key| keys.push((bucket, key)));
        for (bucket, key) in keys {
            if self.is_following(bucket)? {
                self.note_key(bucket, key)?;
            }
        }
        Ok(())
    }

    /// Adds a note of the present time to a lane of keys.
    pub(super) fn put_note(
        &mut self,
        name: &CopyQueueName,
        lane: Lane,
        key: &str,
        version: VersionId,
    ) -> Result<(), StateError> {
        self.put_entry(name, lane, &note(key, version, self.now))
    }

    /// Stores a table's base under the key of one of its commits.
    pub(super) fn put_base(
        &mut self,
        name: &CopyQueueName,
        key: &str,
        (digest, covers): (VersionId, HybridTime),
    ) -> Result<(), StateError> {
        self.put_entry(name, Lane::Bases, &note(key, digest, covers))
    }

    fn put_entry(&mut self, name: &CopyQueueName, lane: Lane, entry: &CopyEntry) -> Result<(), StateError> {
        let rules = self.rules(name.bucket)?;
        let Some(replication) = rules.replication.as_deref() else { return Ok(()) };
        let mut queue = self.copy_queue(name)?.unwrap_or_else(|| CopyQueue::new(name.clone(), replication));
        let place = note_key(name, lane, entry);
        if self.get(Family::Outbox, &place)?.is_none() {
            let since = entry.queued.filter(|_| lane == Lane::Unchecked).unwrap_or(UNTIMED);
            let count = queue.lane(lane);
            count_up(&mut count.versions, 1);
            count.since = Some(count.since.map_or(since, |first| first.min(since)));
        }
        if lane == Lane::Unchecked {
            // A table's later commits wait for the note, as they do for a file.
            queue.holds.get_or_insert_default().latest = Some(self.now);
        }
        if lane == Lane::Surplus {
            queue.site.get_or_insert_default().surplus_at = Some(self.now);
        }
        self.put(Family::Outbox, place, entry);
        self.put(Family::Outbox, name_key(QUEUE, name), &queue);
        Ok(())
    }

    /// Returns a key's note in a lane that has one for each key.
    pub(super) fn note_of(&self, name: &CopyQueueName, lane: Lane, key: &str) -> Result<Option<CopyEntry>, StateError> {
        self.read(Family::Outbox, &note_key(name, lane, &note(key, VersionId::NULL, UNTIMED)))
    }

    /// Removes a key's note from such a lane. Returns whether it had one.
    pub(super) fn drop_note(&mut self, name: &CopyQueueName, lane: Lane, key: &str) -> Result<bool, StateError> {
        let Some(entry) = self.note_of(name, lane, key)? else { return Ok(false) };
        self.remove_entry(name, lane, note_key(name, lane, &entry)).map(|()| true)
    }

    /// Removes a note from any lane of keys, unless a later one has replaced it.
    pub(super) fn forget_note(
        &mut self,
        name: &CopyQueueName,
        lane: Lane,
        entry: &CopyEntry,
    ) -> Result<(), StateError> {
        let place = note_key(name, lane, entry);
        let is_of_keys = matches!(lane, Lane::Unchecked | Lane::Doubted | Lane::Surplus | Lane::Erased | Lane::Bases);
        if is_of_keys && self.read::<CopyEntry>(Family::Outbox, &place)?.as_ref() == Some(entry) {
            self.remove_entry(name, lane, place)?;
        }
        Ok(())
    }
}
