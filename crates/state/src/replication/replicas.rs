//! The receiving side of bucket replication: stores incoming replicas, and refuses the writes that a failover forbids.
//!
//! A replica keeps the id and the time of its source, so it takes the right place among the versions of its key
//! whenever it arrives. Receiving it twice changes nothing.

use crate::StateError;
use crate::events::Subject;
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::object::stripe_holder::Holder;
use crate::object::version_lookup::{self, Version};
use crate::object::versions::Succession;
use crate::store::row_keys;
use crate::store::{Family, View};
use plinth_protocol::bucket::{BucketRules, Versioning};
use plinth_protocol::events::EventKind;
use plinth_protocol::meta::{
    ChangeObject, Command, ObjectChange, ObjectCommand, Outcome, PutObject, RULES_SITE_CHECKS, Refusal, RefusalKind,
    RetentionChange,
};
use plinth_protocol::object::lock::{LegalHold, ObjectLock};
use plinth_protocol::object::versions::Removal;
use plinth_protocol::object::{Etag, ObjectRow, Tags};
use plinth_protocol::replication::*;
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, HybridTime, RequestId};

/// How many neighbouring times are tried for a replica whose own one is taken.
const PLACES_MAX: u64 = 1024;

/// Changes the rules of a bucket, whose revision is about to rise, or refuses to.
pub(crate) fn change_rules(rules: &mut BucketRules, change: &ReplicationChange) -> Result<(), Refusal> {
    let wrong = |text: &str| Err(refusal(RefusalKind::WrongBucketState, text));
    let (due, revision) = (rules.resync.unwrap_or_default(), rules.revision.saturating_add(1));
    let site = rules.site_rule().cloned();
    // A resync that the site has begun while it was active must still find its moved-in versions.
    let own_only = rules.is_site_standby() && rules.resync.is_none_or(|due| due.own_only);
    match change {
        ReplicationChange::Configure(_) | ReplicationChange::Stand(_) | ReplicationChange::Join(_)
            if rules.versioning != Some(Versioning::Enabled) =>
        {
            return wrong("Versioning must be enabled on a bucket that replicates.");
        }
        ReplicationChange::Configure(new) => {
            let mut new = new.clone();
            // A restore brings the rule of a pair that this cluster is no part of.
            new.rules.retain(|rule| !rule.destination.is_site());
            let existing = new.rules.iter().any(|rule| rule.enabled && rule.existing == Some(true))
                || (site.is_some() && due.existing);
            rules.resync = (existing || due.all || due.since.is_some()).then_some(Resync { revision, existing, ..due });
            new.rules.extend(site);
            rules.replication = Some(Box::new(new));
        }
        ReplicationChange::Remove if site.is_some() => {
            rules.replication.iter_mut().for_each(|all| all.rules.retain(|rule| rule.destination.is_site()));
        }
        ReplicationChange::Join(join) => join_site(rules, join, revision),
        ReplicationChange::NewTwin(_) if site.is_none() => return wrong("The bucket belongs to no pair of sites."),
        ReplicationChange::Twin(twin) => rules.twin = Some(*twin),
        ReplicationChange::NewTwin(twin) => {
            // What was sent to an earlier bucket at the other site has gone with it.
            let all_for_site = due.all_for_site || rules.twin.is_some_and(|old| old.peer_id.is_some());
            rules.resync = Some(Resync { revision, existing: true, all_for_site, own_only, ..due });
            rules.twin = Some(*twin);
        }
        ReplicationChange::Mark(step) if step.from != rules.rewind || step.to.is_some() && !rules.is_site_standby() => {
            return Err(refusal(RefusalKind::PreconditionFailed, "the bucket's return has gone on meanwhile"));
        }
        ReplicationChange::Mark(step) => rules.rewind = step.to,
        ReplicationChange::Leave if site.is_none() => {}
        ReplicationChange::Leave => leave_site(rules),
        ReplicationChange::Stand(_) if site.is_some() => {
            return wrong("The bucket belongs to a pair of sites: see plinth site status.");
        }
        ReplicationChange::Remove => (rules.replication, rules.resync) = (None, None),
        ReplicationChange::Resync(_) if rules.replication.is_none() => return wrong("The bucket does not replicate."),
        ReplicationChange::Resync(more) => {
            let since = due.since.into_iter().chain(more.since).min();
            let existing = due.existing || more.existing;
            rules.resync = Some(Resync {
                revision,
                existing,
                since,
                all: due.all || more.all,
                own_only: own_only && rules.twin.is_some(),
                ..due
            });
            rules.twin.iter_mut().for_each(|twin| twin.is_compared = false);
        }
        ReplicationChange::Accept(senders) => rules.senders = Some(Box::new(senders.clone())),
        ReplicationChange::Resynced(done) => rules.resync = rules.resync.filter(|due| due.revision != *done),
        ReplicationChange::Stand((old, new)) => {
            if *old != rules.standing() || new.generation < old.generation {
                return Err(refusal(
                    RefusalKind::PreconditionFailed,
                    "the bucket has had another failover or failback",
                ));
            }
            rules.standing = Some(Box::new(new.clone()));
        }
    }
    Ok(())
}

/// Gives a bucket the rule for the other site, and the site's standing.
fn join_site(rules: &mut BucketRules, join: &SiteBucket, revision: u64) {
    if !join.is_empty && rules.site_rule().is_none_or(|rule| rule.destination != join.destination) {
        let own_only = join.is_standby && rules.twin.is_some();
        rules.resync = Some(Resync { revision, existing: true, own_only, ..rules.resync.unwrap_or_default() });
    }
    if rules.site_rule().is_none_or(|rule| rule.destination != join.destination) {
        // What an earlier pair has compared does not count.
        rules.twin = rules.twin.map(|twin| Twin { peer_id: None, is_compared: false, ..twin });
    }
    let generation = rules.standing().generation.max(join.generation);
    rules.standing = Some(Box::new(Standing { generation, is_standby: join.is_standby, heir: None, since: None }));
    let (bucket, account) = (join.destination.bucket.clone(), join.account.clone());
    let alone = Replication { bucket, account, role: String::new(), rules: Vec::new(), is_checked: true };
    let all = &mut rules.replication.get_or_insert(Box::new(alone)).rules;
    all.retain(|rule| !rule.destination.is_site());
    all.push(join.rule());
}

fn leave_site(rules: &mut BucketRules) {
    // A replica that is still on its way must not reach tables whose unsent commits were just allowed to stay.
    if rules.rewind.take().is_some() {
        rules.standing.iter_mut().for_each(|standing| standing.generation = standing.generation.saturating_add(1));
    }
    rules.replication.iter_mut().for_each(|all| all.rules.retain(|rule| !rule.destination.is_site()));
    rules.standing.iter_mut().for_each(|standing| standing.is_standby = false);
    rules.twin.iter_mut().for_each(|twin| twin.is_compared = false);
    if rules.replication.take_if(|all| all.rules.is_empty()).is_some() {
        rules.resync = None;
    }
}

/// Returns whether a change that another location has made wins. Of two at one time, both locations choose the same.
fn wins(theirs: (Option<HybridTime>, &impl Wire), ours: (Option<HybridTime>, &impl Wire)) -> bool {
    theirs.0.is_some() && (theirs.0, theirs.1.to_wire()) > (ours.0, ours.1.to_wire())
}

/// Gives a new row what it has as a replica.
pub(crate) fn adopt(row: &mut ObjectRow, replica: Option<&Replica>) {
    row.replicated = replica.map(|replica| {
        Box::new(Replicated { origin: Some(replica.origin.clone()), changed: replica.changed, copies: Vec::new() })
    });
}

impl<V: View> Apply<'_, V> {
    /// Refuses what the standing of its bucket does not allow. A Complete is judged by its upload.
    pub(crate) fn check_standing(&mut self, command: &Command) -> Decided<()> {
        let (bucket, replica) = match command {
            Command::Object(ObjectCommand::PutObject(put)) => (put.bucket, put.replica.as_deref()),
            Command::Object(ObjectCommand::CreateUpload(create)) => (create.bucket, create.replica.as_deref()),
            Command::Object(ObjectCommand::DeleteObject(delete)) => (delete.bucket, delete.replica.as_deref()),
            Command::Object(ObjectCommand::ChangeObject(ChangeObject { bucket, change, .. })) => match change {
                ObjectChange::Replica(state) => (*bucket, Some(&state.replica)),
                _ => (*bucket, None),
            },
            _ => return Ok(Ok(())),
        };
        let allowed = self.check_writer(bucket, replica)?;
        Ok(allowed.and_then(|()| replica.map_or(Ok(()), |replica| self.check_calendar(replica))))
    }

    /// Refuses a replica whose date would get a stamp below those of earlier versions. Its sender tries again after a 503.
    fn check_calendar(&self, replica: &Replica) -> Result<(), Refusal> {
        let text = match replica.offset_ms {
            None => return Ok(()),
            Some(_) if self.shard.record.false_jump_ms() > 0 => {
                "this cluster's time is ahead, and waits for plinth clock correct"
            }
            Some(offset_ms) if offset_ms != self.calendar().offset_ms() => {
                "this cluster's time has just been corrected"
            }
            Some(_) => return Ok(()),
        };
        Err(refusal(RefusalKind::StaleEpoch, text))
    }

    /// Refuses a client on a standby, and a replica that is fenced, comes before a rewind has ended, or is from the future.
    pub(crate) fn check_writer(&mut self, bucket: BucketId, replica: Option<&Replica>) -> Decided<()> {
        let rules = self.rules(bucket)?;
        let Some(replica) = replica else {
            let refused = rules.refuses_clients().then(|| refusal(RefusalKind::Standby, "it takes only replicas"));
            return Ok(refused.map_or(Ok(()), Err));
        };
        let (generation, ChangeTimes { tags, retention, legal_hold }) = (rules.standing().generation, replica.changed);
        let latest = Some(replica.origin.time).max(tags).max(retention).max(legal_hold);
        Ok(Err(match self.bucket(bucket)? {
            Err(refusal) => refusal,
            Ok(_) if rules.versioning != Some(Versioning::Enabled) => {
                refusal(RefusalKind::WrongBucketState, "Versioning must be enabled on a bucket that takes replicas.")
            }
            // The site has stopped its writes while this one was on its way, and the other site would never get it.
            Ok(_) if replica.is_from_outside && rules.is_site_standby() => {
                refusal(RefusalKind::Standby, "it takes only the replicas of the other site")
            }
            Ok(_) if replica.generation < generation => {
                refusal(RefusalKind::StaleGeneration, format!("the bucket is in generation {generation}"))
            }
            Ok(_) if rules.is_rewinding() => refusal(RefusalKind::Standby, "its unsent changes are being judged"),
            Ok(_) => match latest > Some(self.now.after(SOURCE_AHEAD_MS_MAX)) {
                true => refusal(RefusalKind::SourceInFuture, "the source's time is in the future"),
                false => return Ok(Ok(())),
            },
        }))
    }

    /// Returns the version that a replica is, if the key has it already. Refuses one that it has had.
    pub(crate) fn known_replica(&self, bucket: BucketId, key: &str, replica: &Replica) -> Decided<Option<Version>> {
        Ok(match version_lookup::indexed(self, bucket, key, replica.version)? {
            Some(entry) if entry.gone => Err(refusal(RefusalKind::VersionDeleted, "the version was deleted here")),
            Some(_) => Ok(version_lookup::find(self, bucket, key, Some(replica.version))?),
            // A `null` version that comes back has the id that its replica was given.
            None if self.follows(RULES_SITE_CHECKS) => Ok(self.find_replicated(bucket, key, replica.version)?),
            None => Ok(None),
        })
    }

    /// Works out what a new version, which may be a replica, would do to a key that has this current object.
    pub(crate) fn succession_of(
        &mut self,
        bucket: BucketId,
        key: &str,
        current: Option<ObjectRow>,
        replica: Option<&Replica>,
    ) -> Decided<Succession> {
        let Some(replica) = replica else { return self.succession(bucket, key, current).map(Ok) };
        if let Err(refusal) = self.known_replica(bucket, key, replica)? {
            return Ok(Err(refusal));
        }
        let Some(modified) = self.place_of(bucket, key, current.as_ref(), replica)? else {
            return Ok(Err(refusal(RefusalKind::LimitExceeded, "the key has too many versions of that time")));
        };
        let latest = version_lookup::find(self, bucket, key, None)?.map(|latest| latest.row.modified);
        Ok(Ok(Succession::at(modified, current, latest > Some(modified))))
    }

    /// Returns the time under which a replica stands: its own, unless another version of the key has that.
    ///
    /// Then it goes after those that it beats by (time, location, id). If there is no room before one that beats it, it
    /// goes before them all. So every location has the same latest version.
    fn place_of(
        &self,
        bucket: BucketId,
        key: &str,
        current: Option<&ObjectRow>,
        replica: &Replica,
    ) -> Result<Option<HybridTime>, StateError> {
        let at = |time: HybridTime| match current.filter(|row| row.modified == time) {
            Some(row) => Ok(Some(row.clone())),
            None => self.read::<ObjectRow>(Family::Versions, &row_keys::history(bucket, key, time)),
        };
        let own = replica.origin.time.0;
        for time in (own..own.saturating_add(PLACES_MAX)).map(HybridTime) {
            let Some(other) = at(time)? else { return Ok(Some(time)) };
            let origin = other.replicated.as_ref().and_then(|all| all.origin.clone());
            let origin = origin.unwrap_or(Origin { time: other.modified, location: replica.here.clone() });
            if (&origin, other.version_id()) > (&replica.origin, replica.version) {
                break;
            }
        }
        for time in (own.saturating_sub(PLACES_MAX)..own).rev().map(HybridTime) {
            if at(time)?.is_none() {
                return Ok(Some(time));
            }
        }
        Ok(None)
    }

    /// Returns the lock that a replica names, without a retention that has ended on its way.
    pub(crate) fn running_lock(&self, lock: Option<&ObjectLock>) -> Option<Box<ObjectLock>> {
        let retention = lock?.retention.filter(|retention| retention.until_ms > self.earliest_date_ms());
        Some(Box::new(ObjectLock { retention, ..*lock? })).filter(|lock| **lock != ObjectLock::default())
    }

    /// Publishes a replica, unless the key has it or has had it.
    pub(crate) fn put_replica(
        &mut self,
        request: RequestId,
        put: &PutObject,
        replica: &Replica,
        current: Option<ObjectRow>,
    ) -> Result<Outcome, StateError> {
        let holder = Holder { bucket: put.bucket, key: &put.key, part: None, id: Some(replica.version) };
        let known = match self.known_replica(put.bucket, &put.key, replica)? {
            Ok(Some(known)) => known,
            Ok(None) => {
                let lock = self.running_lock(put.lock.as_deref());
                let put = PutObject { lock, version: Some(replica.version), ..put.clone() };
                return self.write_object(request, &put, current);
            }
            Err(refusal) => return self.refuse_body(holder, &put.body.body, refusal),
        };
        if known.row.request != request {
            self.refuse_body(holder, &put.body.body, refusal(RefusalKind::AlreadyExists, "the key has the version"))?;
        }
        let lock = put.lock.as_deref().copied().unwrap_or_default();
        self.merge(put.bucket, &put.key, known, replica, (&put.tags, lock))
    }

    /// Makes the replica of a delete marker.
    pub(crate) fn mark_replica(
        &mut self,
        request: RequestId,
        bucket: BucketId,
        key: &str,
        replica: &Replica,
    ) -> Result<Outcome, StateError> {
        if let Some(known) = decided!(self.known_replica(bucket, key, replica)) {
            return Ok(Outcome::Removed(Removal { version: replica.version, marker: known.row.marker }));
        }
        let current = self.read(Family::Objects, &row_keys::object(bucket, key))?;
        let succession = decided!(self.succession_of(bucket, key, current, Some(replica)));
        let row = ObjectRow::new(0, Etag { md5: [0; 16], parts: None }, succession.modified, request);
        let mut row = ObjectRow { marker: true, version: Some(replica.version), ..row };
        adopt(&mut row, Some(replica));
        decided!(self.announce(bucket, key, EventKind::MarkerCreated, Subject::Removed(row.version)));
        Ok(Outcome::Removed(decided!(self.put_marker(bucket, key, succession, row, false))))
    }

    /// Takes over the changes of tags and lock that a version has had in another location.
    pub(crate) fn change_replica(
        &mut self,
        change: &ChangeObject,
        state: &ReplicaState,
    ) -> Result<Outcome, StateError> {
        match decided!(self.known_replica(change.bucket, &change.key, &state.replica)) {
            Some(known) if self.drop_lost_replica(change.bucket, &change.key, &known, state)? => {
                Ok(refuse(RefusalKind::NoSuchVersion, "the version was damaged here"))
            }
            Some(known) => self.merge(change.bucket, &change.key, known, &state.replica, (&state.tags, state.lock)),
            None => Ok(refuse(RefusalKind::NoSuchVersion, "the key has no such version")),
        }
    }

    /// Deletes a standby's version that has lost stripes, so that the active site sends it again. Returns whether it has.
    /// A locked version stays.
    fn drop_lost_replica(
        &mut self,
        bucket: BucketId,
        key: &str,
        version: &Version,
        state: &ReplicaState,
    ) -> Result<bool, StateError> {
        let is_lost = self.is_following(bucket)?
            && match &state.lost_entry {
                Some(entry) => self.is_in_entry(bucket, key, &version.row, entry)?,
                None => self.has_lost_stripes(bucket, key, &version.row)?,
            };
        if !is_lost || self.remove(bucket, key, version.clone(), false)?.is_err() {
            return Ok(false);
        }
        self.admit_again(bucket, key, version.row.replica_id()).map(|()| true)
    }

    /// Keeps the later of two changes, of each kind. A retention is no easier to shorten than for a client.
    fn merge(
        &mut self,
        bucket: BucketId,
        key: &str,
        mut version: Version,
        replica: &Replica,
        (tags, theirs): (&Tags, ObjectLock),
    ) -> Result<Outcome, StateError> {
        let (row, then) = (&mut version.row, replica.changed);
        let before = row.replicated.as_ref().map(|all| all.changed).unwrap_or_default();
        let (mut changed, mut lock) = (before, row.lock.as_deref().copied().unwrap_or_default());
        let (has_other_tags, retention_before) = (row.tags != *tags, lock.retention);
        if wins((then.tags, tags), (before.tags, &row.tags)) {
            (row.tags, changed.tags) = (tags.clone(), then.tags);
            row.amended = if has_other_tags { self.amendment_time() } else { row.amended };
        }
        let mut refused = None;
        if wins((then.legal_hold, &theirs.legal_hold), (before.legal_hold, &lock.legal_hold)) {
            let is_lifted = lock.legal_hold == Some(LegalHold::On) && theirs.legal_hold != lock.legal_hold;
            if is_lifted && self.rules(bucket)?.is_site_standby() {
                refused = Some(refusal(RefusalKind::ObjectLocked, "a standby site lifts no legal hold"));
            } else {
                (lock.legal_hold, changed.legal_hold) = (theirs.legal_hold, then.legal_hold);
            }
        }
        if wins((then.retention, &theirs.retention), (before.retention, &lock.retention)) {
            let retention = self.running_lock(Some(&theirs)).and_then(|lock| lock.retention);
            let change = RetentionChange { retention, bypass: replica.bypass };
            match self.change_retention(lock, &change) {
                Ok(new) => (lock, changed.retention) = (new, then.retention),
                Err(refusal) => refused = refused.or(Some(refusal)),
            }
        }
        // A standby takes the tags and the stricter part of a lock, although it refuses the weaker part.
        if !self.is_following(bucket)?
            && let Some(refusal) = refused
        {
            return Ok(Outcome::Refused(refusal));
        }
        let new_lock = (lock.retention.is_some() || lock.legal_hold.is_some()).then(|| Box::new(lock));
        if new_lock.is_some() {
            decided!(self.check_lock_enabled(bucket));
        }
        if row.marker {
            return Ok(refuse(RefusalKind::DeleteMarker, "it is a delete marker"));
        }
        if changed != before {
            self.note_partial_change(bucket, key, row, lock)?;
        }
        row.lock = new_lock;
        let tagged = if row.tags.is_empty() { EventKind::TagsDeleted } else { EventKind::TagsPut };
        let events = [
            (has_other_tags && row.tags == *tags, tagged),
            (lock.retention != retention_before, EventKind::RetentionPut),
        ];
        for (_, kind) in events.into_iter().filter(|(happened, _)| *happened && replica.announces) {
            decided!(self.announce(bucket, key, kind, Subject::Object(row)));
        }
        if changed != ChangeTimes::default() {
            row.replicated.get_or_insert_default().changed = changed;
            if changed != before {
                self.queue_merged_change(bucket, key, row, lock == theirs)?;
            }
            // The source never had these tags with this lock, and may fail before it has listed that as a gap.
            if changed != before && refused.is_some() {
                self.note_key(bucket, key)?;
            }
            let (family, place) = version.place(bucket, key);
            self.put(family, place, &version.row);
        }
        Ok(refused.map_or(Outcome::Object(version.row), Outcome::Refused))
    }

    /// Queues a version for the other site of a pair after another location has changed it. The caller writes the row.
    fn queue_merged_change(
        &mut self,
        bucket: BucketId,
        key: &str,
        row: &mut ObjectRow,
        has_same_lock: bool,
    ) -> Result<(), StateError> {
        let Some(site) = self.site_queue(bucket)? else { return Ok(()) };
        let to = match row.copy_for(&site.name.destination).map(|copy| copy.lane) {
            // A weakened lock equals the active site's again. The next review compares the version, and ends its gap.
            Some(Lane::Stricter) if site.is_standby && has_same_lock => Lane::Old,
            _ if site.is_standby => return Ok(()),
            // The change is one of `move-in`, or of a cluster that replicates into the bucket.
            None | Some(Lane::Done | Lane::Stricter | Lane::Failed) => Lane::New,
            Some(_) => return Ok(()),
        };
        self.move_copy(&site.name, key, row, to, None)
    }
}
