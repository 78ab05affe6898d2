//! Applies `SettleKeys`: the steps that make a key answer alike at both sites of a pair.
//!
//! The other site is not trusted, so no step destroys a version on its word. `Follow` removes only delete markers, and records
//! a gap for anything more. `Accept` deletes what such a gap has recorded. `Hide` moves a version down in its key's history.

use super::copy_queues::entry_key;
use crate::StateError;
use crate::machine::apply::{Apply, decided, refuse};
use crate::object::version_lookup::{self, Version};
use crate::store::{Family, View, row_keys, rows};
use plinth_protocol::meta::{Outcome, RULES_REWRITES, RefusalKind};
use plinth_protocol::object::lock::LegalHold;
use plinth_protocol::object::{Etag, ObjectRow};
use plinth_protocol::replication::{CopyEntry, CopyQueueName, Lane, Origin, Replicated, TOMBSTONE_MS};
use plinth_protocol::site::keys::*;
use plinth_protocol::{BucketId, HybridTime, RequestId, VersionId};

/// Most versions that one command removes or moves.
pub(crate) const MOVES_MAX: usize = 256;
/// Most versions of a key that are read to find out whether only delete markers are in the way.
const LOOKED_AT_MAX: usize = 64;
/// How many times are tried for a version that moves down.
const PLACES_MAX: u64 = 1024;

/// The work on one key.
struct Key<'a> {
    queue: &'a CopyQueueName,
    bucket: BucketId,
    name: &'a str,
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn settle_keys(&mut self, command: &SettleKeys) -> Result<Outcome, StateError> {
        let bucket = command.bucket;
        decided!(self.bucket(bucket));
        let Some(site) = self.site_queue(bucket)? else {
            return Ok(refuse(RefusalKind::StaleEpoch, "the shard does not know the pair or its feature level yet"));
        };
        // Until a resync has queued the versions that only this site has, they would look like surplus.
        let rules = self.rules(bucket)?;
        let follows = site.is_standby && rules.resync.is_none() && !rules.is_rewinding();
        // A gateway that has missed the end of a return must not take the new writes of clients for unsent ones.
        let is_closed = rules.refuses_clients() || !self.follows(RULES_REWRITES);
        let mut moves_left = MOVES_MAX;
        let mut results = Vec::with_capacity(command.steps.len());
        for step in &command.steps {
            let key = Key { queue: &site.name, bucket, name: &step.key };
            let done = |()| KeyResult::Done;
            results.push(match &step.action {
                KeyAction::Doubt => self.put_note(key.queue, Lane::Doubted, key.name, VersionId::NULL).map(done)?,
                KeyAction::Forget((lane, entry)) if entry.key == step.key => {
                    self.forget_note(key.queue, *lane, entry).map(done)?
                }
                KeyAction::Follow(follow) if follows => self.follow_key(&key, follow, &mut moves_left)?,
                KeyAction::Accept(until) if follows => self.accept_removal(&key, *until, &mut moves_left)?,
                KeyAction::Resend(id) | KeyAction::Restate(id) | KeyAction::NoteStricter(id) => {
                    self.requeue(&key, *id, &step.action).map(done)?
                }
                KeyAction::Hide((id, below)) if is_closed => self.hide(&key, *id, *below)?,
                KeyAction::RemoveMarker(id) if is_closed => self.remove_marker(&key, *id)?,
                KeyAction::StoreBase(base) if is_closed => self.put_base(key.queue, key.name, *base).map(done)?,
                KeyAction::Forget(_)
                | KeyAction::Follow(_)
                | KeyAction::Accept(_)
                | KeyAction::Hide(_)
                | KeyAction::RemoveMarker(_)
                | KeyAction::StoreBase(_) => KeyResult::Again,
            });
        }
        Ok(Outcome::Settled(results))
    }

    /// Returns a version by the id that its replica has.
    pub(super) fn find_replicated(
        &self,
        bucket: BucketId,
        key: &str,
        id: VersionId,
    ) -> Result<Option<Version>, StateError> {
        if let Some(found) = version_lookup::find(self, bucket, key, Some(id))? {
            return Ok(Some(found));
        }
        Ok(version_lookup::find(self, bucket, key, Some(VersionId::NULL))?.filter(|null| null.row.replica_id() == id))
    }

    fn latest(&self, key: &Key<'_>) -> Result<Option<Version>, StateError> {
        version_lookup::find(self, key.bucket, key.name, None)
    }

    /// Returns whether a version waits for the failback. An unsent delete marker does not: a table of the other site may name
    /// the file that it hides.
    fn is_kept_unsent(&self, key: &Key<'_>, row: &ObjectRow) -> bool {
        row.is_unsent(&key.queue.destination) && !(row.marker && self.follows(RULES_REWRITES))
    }

    /// Removes a delete marker that the other site lacks.
    fn remove_marker(&mut self, key: &Key<'_>, id: VersionId) -> Result<KeyResult, StateError> {
        let found = version_lookup::find(self, key.bucket, key.name, Some(id))?;
        let Some(marker) = found.filter(|it| it.row.marker && it.row.is_unsent(&key.queue.destination)) else {
            return Ok(KeyResult::Done);
        };
        Ok(self.remove(key.bucket, key.name, marker, false)?.map_or(KeyResult::Blocked, |()| KeyResult::Done))
    }

    /// Makes a standby's key answer as the active site's does, or records why it does not.
    fn follow_key(
        &mut self,
        key: &Key<'_>,
        follow: &FollowKey,
        moves_left: &mut usize,
    ) -> Result<KeyResult, StateError> {
        if let Some(id) = follow.deleted {
            self.refuse_from_now_on(key, id)?;
        }
        if follow.is_listed {
            return self.record_gap(key, None);
        }
        let Some(KeyState { seen, latest: wanted, is_erased }) = follow.state else { return Ok(KeyResult::Done) };
        let own = self.latest(key)?.map(|latest| latest.row);
        // A version that has arrived since may be newer than what the active site has read.
        if own.as_ref().map(ObjectRow::replica_id) != seen {
            return Ok(KeyResult::Again);
        }
        let served = own.as_ref().filter(|row| !row.marker).map(ObjectRow::replica_id);
        let wanted_object = wanted.filter(|it| !it.marker).map(|it| it.version);
        // An unsent version is a gap of its own, and wins after the failback.
        let is_ahead = own
            .as_ref()
            .is_some_and(|row| self.is_kept_unsent(key, row) && wanted.is_none_or(|it| it.time < row.origin_time()));
        if served == wanted_object || is_ahead {
            return self.record_gap(key, None);
        }
        let wanted = match wanted {
            None => None,
            Some(wanted) => match self.find_replicated(key.bucket, key.name, wanted.version)? {
                Some(found) => Some(found.row),
                None if is_erased && !wanted.marker => {
                    return self.record_gap(key, Some((Lane::Erased, wanted.version)));
                }
                None => return self.admit_again(key.bucket, key.name, wanted.version).map(|()| KeyResult::Lacks),
            },
        };
        let surplus = Some((Lane::Surplus, wanted.as_ref().map_or(VersionId::NULL, ObjectRow::replica_id)));
        // A delete marker over a surplus version stays: without it the standby would serve deleted data.
        if self.has_surplus_object(key, wanted.as_ref())? {
            return self.record_gap(key, surplus);
        }
        match self.uncover(key, wanted.as_ref(), None, moves_left)? {
            KeyResult::Done => self.record_gap(key, None),
            KeyResult::Blocked => self.record_gap(key, surplus),
            other => Ok(other),
        }
    }

    /// Replaces a standby's notes of a key by one in a lane of gaps, or by none.
    fn record_gap(&mut self, key: &Key<'_>, gap: Option<(Lane, VersionId)>) -> Result<KeyResult, StateError> {
        for lane in [Lane::Doubted, Lane::Surplus, Lane::Erased] {
            match gap.filter(|(own, _)| *own == lane) {
                None => drop(self.drop_note(key.queue, lane, key.name)?),
                // An equal note keeps its time, by which an operator may have accepted it.
                Some((_, id)) if self.note_of(key.queue, lane, key.name)?.is_some_and(|it| it.version == id) => {}
                Some((_, id)) => self.put_note(key.queue, lane, key.name, id)?,
            }
        }
        Ok(KeyResult::Done)
    }

    /// Returns whether an object that the active site has deleted lies above the version that it wants.
    fn has_surplus_object(&self, key: &Key<'_>, wanted: Option<&ObjectRow>) -> Result<bool, StateError> {
        let current: Option<ObjectRow> = self.read(Family::Objects, &row_keys::object(key.bucket, key.name))?;
        let mut newest_first = Vec::from_iter(current);
        for (_, row) in self.scan(Family::Versions, &row_keys::history_of(key.bucket, key.name), LOOKED_AT_MAX)? {
            newest_first.push(rows::decode(Family::Versions, &row)?);
        }
        let site = &key.queue.destination;
        let is_above =
            |row: &&ObjectRow| wanted.is_none_or(|it| row.modified > it.modified) && !self.is_kept_unsent(key, row);
        Ok(newest_first.iter().take_while(is_above).any(|row| !row.marker && !row.is_hidden(site)))
    }

    /// Deletes the surplus versions of a key, as its note has recorded them.
    fn accept_removal(
        &mut self,
        key: &Key<'_>,
        until: HybridTime,
        moves_left: &mut usize,
    ) -> Result<KeyResult, StateError> {
        let note = self.note_of(key.queue, Lane::Surplus, key.name)?.filter(|note| note.queued <= Some(until));
        let Some(CopyEntry { version, queued: recorded, .. }) = note else { return Ok(KeyResult::Done) };
        let wanted =
            if version == VersionId::NULL { None } else { self.find_replicated(key.bucket, key.name, version)? };
        // If the wanted version has gone meanwhile, nothing says where the surplus ends.
        if wanted.is_some() || version == VersionId::NULL {
            let result = self.uncover(key, wanted.as_ref().map(|it| &it.row), recorded, moves_left)?;
            if result != KeyResult::Done {
                return Ok(result);
            }
        }
        self.record_gap(key, Some((Lane::Doubted, VersionId::NULL)))
    }

    /// Takes versions off the top of a key until it answers with the wanted version, or as absent if that is no object.
    ///
    /// It deletes only objects that had arrived by the time `accepted`, and stops at an unsent object. An object that must
    /// stay stored is hidden.
    fn uncover(
        &mut self,
        key: &Key<'_>,
        wanted: Option<&ObjectRow>,
        accepted: Option<HybridTime>,
        moves_left: &mut usize,
    ) -> Result<KeyResult, StateError> {
        let site = &key.queue.destination;
        let wanted = wanted.filter(|row| !row.marker);
        while let Some(top) = self.latest(key)? {
            let is_reached = wanted.map_or(top.row.marker, |wanted| top.row.modified <= wanted.modified);
            let is_deletable = !top.row.is_hidden(site);
            let is_unaccepted = is_deletable && !top.row.marker && Some(top.row.shown_from()) > accepted;
            if is_reached || is_unaccepted || self.is_kept_unsent(key, &top.row) {
                break;
            }
            let Some(left) = moves_left.checked_sub(1) else { return Ok(KeyResult::Again) };
            *moves_left = left;
            if is_deletable && self.remove_unnoted(key.bucket, key.name, top.clone(), false)?.is_ok() {
                continue;
            }
            match wanted {
                None => self.put_hiding_marker(key, top.row)?,
                Some(wanted) if !top.row.marker && self.move_down(key, top, wanted.modified)? => {}
                Some(_) => return Ok(KeyResult::Blocked),
            }
        }
        Ok(KeyResult::Done)
    }

    /// Hides a version that the other site lacks, so that the other site's versions from a time on win.
    fn hide(&mut self, key: &Key<'_>, id: VersionId, below: HybridTime) -> Result<KeyResult, StateError> {
        let site = &key.queue.destination;
        let found = version_lookup::find(self, key.bucket, key.name, Some(id))?;
        let Some(version) = found.filter(|it| !it.row.marker && it.row.is_unsent(site)) else {
            return Ok(KeyResult::Done);
        };
        // The time just before `below` stays free for the delete marker.
        let limit = HybridTime(below.0.saturating_sub(1));
        if version.row.modified >= limit && !self.move_down(key, version, limit)? {
            return Ok(KeyResult::Blocked);
        }
        if let Some(mut version) = version_lookup::find(self, key.bucket, key.name, Some(id))? {
            self.move_copy(key.queue, key.name, &mut version.row, Lane::Hidden, None)?;
            self.rewrite_version(key.bucket, key.name, &version);
        }
        if let Some(top) = self.latest(key)?.filter(|top| top.is_current && top.row.is_hidden(site)) {
            self.put_hiding_marker(key, top.row)?;
        }
        self.note_key(key.bucket, key.name).map(|()| KeyResult::Done)
    }

    /// Puts a delete marker just above a key's current object. The marker is not sent.
    fn put_hiding_marker(&mut self, key: &Key<'_>, current: ObjectRow) -> Result<(), StateError> {
        let time = current.modified.next();
        // The index makes the id differ from that of an earlier marker over the same object.
        let id = !current.request.0 ^ u128::from(self.index);
        let origin = Origin { time, location: HIDING_LOCATION.into() };
        let marker = ObjectRow {
            marker: true,
            version: Some(VersionId(id)),
            replicated: Some(Box::new(Replicated { origin: Some(origin), ..Replicated::default() })),
            ..ObjectRow::new(0, Etag { md5: [0; 16], parts: None }, time, RequestId(id))
        };
        self.cover(key.bucket, key.name, current, &marker)
    }

    /// Gives a version the latest free time before `limit`. Returns false if a snapshot or a link depends on its place.
    fn move_down(&mut self, key: &Key<'_>, version: Version, limit: HybridTime) -> Result<bool, StateError> {
        if self.check_unused(key.bucket, key.name, &version.row)?.is_err() {
            return Ok(false);
        }
        let mut free = None;
        for time in (limit.0.saturating_sub(PLACES_MAX)..limit.0).rev().map(HybridTime) {
            if self.get(Family::Versions, &row_keys::history(key.bucket, key.name, time))?.is_none() {
                free = Some(time);
                break;
            }
        }
        let Some(modified) = free else { return Ok(false) };
        // Readers hold its stripes by the time when it was made, and recoveries go by the time when it was first shown.
        let old = &version.row;
        let new = ObjectRow { modified, made: Some(old.made()), arrived: Some(old.shown_from()), ..old.clone() };
        // The keys of its queue entries end with its time.
        for copy in old.replicated.iter().flat_map(|all| &all.copies) {
            let name = CopyQueueName { bucket: key.bucket, destination: copy.destination.clone() };
            let place = entry_key(&name, copy, key.name, old);
            if let Some(entry) = self.read::<CopyEntry>(Family::Outbox, &place)? {
                self.batch.delete(Family::Outbox, place);
                self.put(Family::Outbox, entry_key(&name, copy, key.name, &new), &entry);
            }
        }
        self.retime(key.bucket, key.name, &version, &new).map(|()| true)
    }

    /// Queues a version again, or records that its lock stays stricter at the standby.
    fn requeue(&mut self, key: &Key<'_>, id: VersionId, action: &KeyAction) -> Result<(), StateError> {
        let site = &key.queue.destination;
        let found = self.find_replicated(key.bucket, key.name, id)?.filter(|it| !it.row.is_pending(site));
        let Some(mut version) = found else { return Ok(()) };
        let row = &mut version.row;
        let lock = row.lock.as_deref().copied().unwrap_or_default();
        let is_resend = matches!(action, KeyAction::Resend(_));
        if matches!(action, KeyAction::Restate(_)) {
            let now = self.now;
            let renew = |time: &mut Option<HybridTime>| *time = Some(now).max(time.map(HybridTime::next));
            let changed = &mut row.replicated.get_or_insert_default().changed;
            renew(&mut changed.tags);
            if lock.retention.is_some_and(|it| it.until_ms > self.date_ms()) {
                renew(&mut changed.retention);
            }
            if lock.legal_hold == Some(LegalHold::On) {
                renew(&mut changed.legal_hold);
            }
        }
        match action {
            KeyAction::Resend(_) => self.queue_copy(key.queue, key.name, row, Lane::New)?,
            KeyAction::Restate(_) => self.move_copy(key.queue, key.name, row, Lane::New, None)?,
            _ => self.move_copy(key.queue, key.name, row, Lane::Stricter, None)?,
        }
        for copy in row.replicated.iter_mut().flat_map(|all| &mut all.copies).filter(|it| it.destination == *site) {
            copy.stored = (!is_resend).then(String::new);
        }
        self.rewrite_version(key.bucket, key.name, &version);
        Ok(())
    }

    /// Refuses a replica that has not arrived yet, as if it had been deleted here.
    fn refuse_from_now_on(&mut self, key: &Key<'_>, id: VersionId) -> Result<(), StateError> {
        if id != VersionId::NULL && version_lookup::indexed(self, key.bucket, key.name, id)?.is_none() {
            let row = ObjectRow::new(0, Etag { md5: [0; 16], parts: None }, self.now, RequestId(0));
            let row = ObjectRow { version: Some(id), ..row };
            self.keep_position(key.bucket, key.name, &row, self.now.after(TOMBSTONE_MS));
        }
        Ok(())
    }

    /// Lets the replica of a version in again that was deleted here.
    pub(super) fn admit_again(&mut self, bucket: BucketId, key: &str, id: VersionId) -> Result<(), StateError> {
        if version_lookup::indexed(self, bucket, key, id)?.is_some_and(|entry| entry.gone) {
            self.batch.delete(Family::Versions, row_keys::index(&row_keys::body(bucket, key, Some(id))));
        }
        Ok(())
    }
}
