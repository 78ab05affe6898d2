//! Creates and releases bucket snapshots and clones, and protects the versions that they show from deletion.
//!
//! The system group knows which bucket was made from which, and deletes no parent. The shard does not rely on that,
//! because it gets the bucket's rules through gateways. Only an operator attaches or releases a snapshot. Until the
//! release, the shard closes neither the snapshot nor its source, and destroys no version that the snapshot shows.

use super::point_in_time::{self, derivation};
use super::quotas::Change;
use crate::StateError;
use crate::machine::apply::{Apply, Decided, count_down, count_up, decided, refusal, refuse};
use crate::object::version_lookup::{self, Rows};
use crate::store::row_keys;
use crate::store::rows::{self, BucketName, LinkCount};
use crate::store::{Family, KeyRange, View};
use plinth_protocol::bucket::snapshots::{Derivation, Moment, Origin, OriginKind, STEP_KEYS_MAX};
use plinth_protocol::bucket::{BucketChange, BucketRules, DocumentKind};
use plinth_protocol::cluster::ranges::ShardRange;
use plinth_protocol::meta::{CreateBucket, ObjectQuery, Outcome, RULES_SPLIT_SAFE, Refusal, RefusalKind};
use plinth_protocol::object::{BucketRow, BucketState, ObjectRow};
use plinth_protocol::{BucketId, GroupId, HybridTime, VersionId};

/// Most keys of one commit; few in unit tests.
pub(crate) const KEYS_AT_A_TIME: u32 = if cfg!(test) { 2 } else { STEP_KEYS_MAX };
/// How far a snapshot's time is ahead of its commit's. Writes of one key in one entry get later times than the entry.
const LEAD_MS: u64 = 1;
/// Most versions that a deletion passes over because they have arrived after a snapshot. Beyond them it is refused.
const LATE_VERSIONS_MAX: usize = 32;

const UNFIT_PARENT: &str = "a snapshot needs versioning, and a clone needs a snapshot";

fn wrong(text: impl Into<String>) -> Refusal {
    refusal(RefusalKind::WrongBucketState, text)
}

/// Refuses a configuration that makes no sense for a snapshot.
pub(crate) fn check_change(rules: &BucketRules, change: &BucketChange) -> Result<(), Refusal> {
    use DocumentKind::{Cors, Logging, Tags, Website};
    let is_for_readers = match change {
        BucketChange::PutDocument(document) => matches!(document.name.kind, Tags | Cors | Website | Logging),
        BucketChange::DeleteDocument(_) => true,
        _ => false,
    };
    if rules.is_snapshot() && !is_for_readers {
        return Err(refusal(RefusalKind::ReadOnlyBucket, "the bucket is a snapshot"));
    }
    Ok(())
}

/// Returns whether a shard has a snapshot of a bucket.
pub(crate) fn has_snapshots(rows: &impl Rows, bucket: BucketId) -> Result<bool, StateError> {
    Ok(!rows.first(Family::State, &row_keys::snapshots_from(bucket, HybridTime(0)), 1)?.is_empty())
}

/// Returns the snapshots that show nothing, among those of which a shard with this range has keys.
pub(crate) fn incomplete<V: View>(view: &V, range: Option<&ShardRange>) -> Result<Vec<BucketId>, StateError> {
    let (Some(range), mut found) = (range, Vec::new()) else { return Ok(Vec::new()) };
    for (place, row) in view.first(Family::State, &KeyRange::of_prefix(&[row_keys::DERIVATION]), usize::MAX)? {
        let Derivation { origin, is_ready, .. } = rows::decode(Family::State, &row)?;
        if origin.kind == OriginKind::Snapshot && !is_ready && range.meets(crate::ranges::home(view, origin.parent)?) {
            found.push(row_keys::parse_open_bucket(&place).map_err(rows::unreadable(Family::State))?);
        }
    }
    Ok(found)
}

/// Returns whether a snapshot shows a version, or a recovered version links to it.
pub(crate) fn is_shared<V: View>(view: &V, group: GroupId, query: &ObjectQuery) -> Result<bool, StateError> {
    let Some(found) = version_lookup::find(view, query.bucket, &query.key, query.version)? else { return Ok(false) };
    // The check writes nothing, and needs neither a log index nor a time.
    Ok(Apply::begin(view, group, 0, HybridTime(0))?.check_unused(query.bucket, &query.key, &found.row)?.is_err())
}

/// The system group.
impl<V: View> Apply<'_, V> {
    /// Refuses a new bucket that can't be made from its parent.
    pub(crate) fn check_parent(&self, create: &CreateBucket, origin: Origin) -> Decided<()> {
        let parent = self.bucket_row(origin.parent)?.map(|row| row.record);
        Ok(parent.and_then(|parent| match origin.kind {
            _ if parent.state != BucketState::Active => Err(wrong("the bucket is being created or deleted")),
            _ if parent.owner != create.owner => Err(wrong("the bucket belongs to another account")),
            OriginKind::Snapshot if parent.rules().versioning.is_none() => {
                Err(wrong(format!("{} has no versioning, and a snapshot consists of versions", parent.name)))
            }
            OriginKind::Clone if !parent.rules().is_snapshot() => {
                Err(wrong(format!("{} is no snapshot: make one with plinth bucket snapshot create", parent.name)))
            }
            _ => Ok(()),
        }))
    }

    /// Refuses to delete a bucket that another one was made from.
    pub(crate) fn check_childless(&self, row: &BucketRow) -> Decided<()> {
        let children = self.scan(Family::Registry, &row_keys::children(row.bucket), 1)?;
        let Some((_, child)) = children.first() else { return Ok(Ok(())) };
        let BucketName { name } = rows::decode(Family::Registry, child)?;
        let kind = if row.rules().is_snapshot() { "clone" } else { "snapshot" };
        Ok(Err(wrong(format!("The bucket has the {kind} {name}, which must be deleted first."))))
    }
}

/// Object shards.
impl<V: View> Apply<'_, V> {
    pub(super) fn derived(&self, bucket: BucketId) -> Decided<Derivation> {
        let absent = || refusal(RefusalKind::NoSuchBucket, "there is no such snapshot or clone");
        Ok(derivation(self, bucket)?.ok_or_else(absent))
    }

    pub(super) fn keep_derived(&mut self, bucket: BucketId, derived: Derivation) -> Outcome {
        self.put(Family::State, row_keys::derivation(bucket), &derived);
        Outcome::Derived(Box::new(derived))
    }

    /// Takes note of a snapshot or clone that has been opened. It serves nothing until it is attached. A clone whose deletion has
    /// found objects in another shard goes on as it was.
    pub(crate) fn begin_derived(&mut self, bucket: BucketId, origin: Origin) -> Result<(), StateError> {
        let closed: Option<Derivation> = self.read(Family::State, &row_keys::closed_derivation(bucket))?;
        let mut derived = Derivation { origin, moment: None, clones: 0, after: None, linked: 0, is_ready: false };
        if let Some(closed) = closed.filter(|closed| closed.moment.is_some())
            && let Some(mut snapshot) = derivation(self, origin.parent)?.filter(|it| it.moment == closed.moment)
        {
            count_up(&mut snapshot.clones, 1);
            self.keep_derived(origin.parent, snapshot);
            derived = closed;
        }
        self.keep_derived(bucket, derived);
        Ok(())
    }

    /// Takes a snapshot, or binds a clone to its snapshot.
    pub(crate) fn attach_bucket(&mut self, bucket: BucketId) -> Result<Outcome, StateError> {
        let mut derived = decided!(self.derived(bucket));
        let parent = derived.origin.parent;
        if derived.moment.is_some() {
            return Ok(Outcome::Derived(Box::new(derived)));
        }
        decided!(self.check_attachable(bucket, parent));
        if derived.origin.kind == OriginKind::Snapshot {
            if self.is_cut(bucket)? {
                return Ok(refuse(RefusalKind::StaleEpoch, "other shards have keys of the bucket too"));
            }
            let at = decided!(self.next_snapshot_time(parent));
            return self.attach_snapshot(bucket, derived, at);
        }
        let Some(mut snapshot) = derivation(self, parent)?.filter(|it| it.origin.kind == OriginKind::Snapshot) else {
            return Ok(Outcome::Refused(wrong(UNFIT_PARENT)));
        };
        derived.moment = snapshot.moment;
        count_up(&mut snapshot.clones, 1);
        self.keep_derived(parent, snapshot);
        Ok(self.keep_derived(bucket, derived))
    }

    /// Refuses to attach a bucket while it or its parent is gated, or the parent is not complete.
    pub(super) fn check_attachable(&mut self, bucket: BucketId, parent: BucketId) -> Decided<()> {
        for id in [parent, bucket] {
            match self.bucket(id)?.map(|row| row.record.gate) {
                Ok(None) => {}
                Ok(Some(_)) => return Ok(Err(wrong("the bucket is shredded, or is being checked for that"))),
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
        let is_ready = derivation(self, parent)?.is_none_or(|parent| parent.is_ready);
        Ok(if is_ready { Ok(()) } else { Err(wrong("the bucket that it is made from is not complete")) })
    }

    /// Returns the earliest time that a new snapshot of a bucket can have.
    pub(super) fn next_snapshot_time(&mut self, source: BucketId) -> Decided<HybridTime> {
        let is_snapshot = derivation(self, source)?.is_some_and(|it| it.origin.kind == OriginKind::Snapshot);
        if is_snapshot || self.rules(source)?.versioning.is_none() {
            return Ok(Err(wrong(UNFIT_PARENT)));
        }
        let now = self.now;
        Ok(self.bucket(source)?.map(|row| now.max(row.record.snapshot_at.unwrap_or(now)).after(LEAD_MS)))
    }

    pub(super) fn attach_snapshot(
        &mut self,
        bucket: BucketId,
        derived: Derivation,
        at: HybridTime,
    ) -> Result<Outcome, StateError> {
        let source = derived.origin.parent;
        decided!(self.bucket(source)).record.snapshot_at = Some(at);
        let moment = self.moment(source, at)?;
        self.put(Family::State, row_keys::snapshot(source, at), &moment);
        Ok(self.keep_derived(bucket, Derivation { moment: Some(moment), is_ready: true, ..derived }))
    }

    /// Ends a snapshot: what only it has kept may be deleted from now on.
    pub(crate) fn release_snapshot(&mut self, bucket: BucketId) -> Result<Outcome, StateError> {
        let derived = decided!(self.derived(bucket));
        if derived.origin.kind != OriginKind::Snapshot || derived.clones > 0 {
            return Ok(Outcome::Refused(wrong("only a snapshot without clones can be deleted")));
        }
        if let Some(moment) = derived.moment {
            self.batch.delete(Family::State, row_keys::snapshot(moment.bucket, moment.at));
        }
        Ok(self.keep_derived(bucket, Derivation { moment: None, is_ready: false, ..derived }))
    }

    /// Gives a clone its next rows. Where it stands is in its own row, so anybody may ask at any time.
    pub(crate) fn fill_clone(&mut self, bucket: BucketId) -> Result<Outcome, StateError> {
        let mut clone = decided!(self.derived(bucket));
        let Some(moment) = clone.moment else { return Ok(refuse(RefusalKind::BucketNotReady, "it is not attached")) };
        if clone.is_ready {
            return Ok(Outcome::Derived(Box::new(clone)));
        }
        // The walk sees the rows before this entry, which lack what it has written before a snapshot.
        if derivation(self.view, bucket)?.is_none_or(|before| before.moment != clone.moment) {
            return Ok(Outcome::Derived(Box::new(clone)));
        }
        let mut walk = point_in_time::walk(
            self.view,
            moment,
            "",
            clone.after.as_ref().map(|key| row_keys::after(moment.bucket, key)),
        )?;
        for _ in 0..KEYS_AT_A_TIME {
            let Some((key, row)) = walk.next()? else { break };
            if let Some(row) = row {
                // An operator has requested it, and half a clone would be of no use.
                let _ = self.charge(bucket, Change::of_object(None, Some(row.size_bytes)).unchecked())?;
                self.count_object(bucket, 1, row.size_bytes, count_up)?;
                self.count_class(bucket, row.class, row.size_bytes)?;
                self.put(Family::Objects, row_keys::object(bucket, &key), &point_in_time::linked(moment.bucket, &row));
                count_up(&mut clone.linked, 1);
            }
            clone.after = Some(key);
        }
        if walk.has_ended() {
            (clone.after, clone.is_ready) = (None, true);
        }
        Ok(self.keep_derived(bucket, clone))
    }

    /// Refuses a change of the objects of a snapshot, or of a clone that is not filled yet.
    pub(crate) fn check_writable(&mut self, bucket: BucketId) -> Decided<()> {
        Ok(match self.rules(bucket)?.origin.map(|origin| origin.kind) {
            Some(OriginKind::Snapshot) => Err(refusal(RefusalKind::ReadOnlyBucket, "the bucket is a snapshot")),
            Some(OriginKind::Clone) if !derivation(self, bucket)?.is_some_and(|clone| clone.is_ready) => {
                Err(refusal(RefusalKind::BucketNotReady, "the clone is not complete"))
            }
            _ => Ok(()),
        })
    }

    /// Forgets the origin of an empty bucket that is being closed, unless it is a snapshot or has one.
    pub(crate) fn end_derived(&mut self, bucket: BucketId) -> Decided<()> {
        let mut derived = derivation(self, bucket)?;
        // A split copies snapshots into both halves, and only a half with keys of the bucket is told of their release.
        if let Some(snapshot) = derived.as_mut().filter(|it| it.origin.kind == OriginKind::Snapshot)
            && self.follows(RULES_SPLIT_SAFE)
            && !self.meets(bucket)?
            && let Some(moment) = snapshot.moment.take()
        {
            self.batch.delete(Family::State, row_keys::snapshot(moment.bucket, moment.at));
        }
        if has_snapshots(self, bucket)?
            || derived.as_ref().is_some_and(|it| it.origin.kind == OriginKind::Snapshot && it.moment.is_some())
        {
            return Ok(Err(refusal(RefusalKind::BucketNotEmpty, "only an operator deletes a snapshot")));
        }
        let Some(derived) = derived else { return Ok(Ok(())) };
        if let Some(mut snapshot) = derivation(self, derived.origin.parent)?.filter(|_| derived.moment.is_some()) {
            count_down(&mut snapshot.clones, 1);
            self.keep_derived(derived.origin.parent, snapshot);
        }
        self.batch.delete(Family::State, row_keys::derivation(bucket));
        if self.shard.record.range.is_some() {
            self.put(Family::State, row_keys::closed_derivation(bucket), &derived);
        }
        Ok(Ok(()))
    }

    /// Returns the earliest time that a new version of a bucket may have: no snapshot shows it.
    pub(crate) fn after_snapshots(&mut self, bucket: BucketId) -> Result<HybridTime, StateError> {
        let newest = self.bucket(bucket)?.ok().and_then(|row| row.record.snapshot_at);
        Ok(newest.map_or(HybridTime(0), HybridTime::next))
    }

    /// Returns what names a bucket at a time that has come.
    pub(crate) fn moment(&mut self, bucket: BucketId, at: HybridTime) -> Result<Moment, StateError> {
        let ahead = self.bucket(bucket)?.ok().and_then(|row| row.record.ahead).filter(|ahead| *ahead > at);
        Ok(Moment { bucket, at, reach: ahead })
    }

    /// Returns a new version as it is stored, if its time does not say which snapshots show it: it is from before one,
    /// or in the future.
    pub(crate) fn arrival(&mut self, bucket: BucketId, row: &ObjectRow) -> Result<Option<ObjectRow>, StateError> {
        // The sender of a replica chooses its time. It must not rewrite the past for a recovery or a lifecycle rule.
        let is_replica = row.replicated.as_ref().is_some_and(|all| all.origin.is_some());
        let earliest = self.after_snapshots(bucket)?.max(if is_replica { self.now } else { HybridTime(0) });
        let mut arrived = Some(earliest).filter(|earliest| row.modified < *earliest);
        // What is written behind such a replica has a time in the future too.
        let present = earliest.max(self.now);
        if row.modified > present.after(LEAD_MS) {
            arrived = Some(present);
            if let Ok(usage) = self.bucket(bucket)? {
                usage.record.ahead = usage.record.ahead.max(Some(row.modified));
            }
        }
        Ok((arrived != row.arrived).then(|| ObjectRow { arrived, ..row.clone() }))
    }

    /// Refuses to let a version be destroyed that a snapshot shows or a recovered version links to.
    pub(crate) fn check_unused(&mut self, bucket: BucketId, key: &str, row: &ObjectRow) -> Decided<()> {
        let used = |text: &str| Ok(Err(refusal(RefusalKind::VersionInUse, text)));
        if self.rules(bucket)?.versioning.is_none() {
            return Ok(Ok(()));
        }
        if self.get(Family::State, &row_keys::link_count(bucket, key, row.version_id()))?.is_some() {
            return used("A newer version, which a recovery has made, shares the data of this one. Delete that first.");
        }
        if self.after_snapshots(bucket)? <= row.shown_from() {
            return Ok(Ok(()));
        }
        // If the first snapshot since does not show it, it shows a newer one, and so do all later snapshots.
        let first = self.scan(Family::State, &row_keys::snapshots_from(bucket, row.shown_from()), 1)?;
        let Some((_, moment)) = first.first() else { return Ok(Ok(())) };
        let shown = point_in_time::latest_at(self, rows::decode(Family::State, moment)?, key, LATE_VERSIONS_MAX)?;
        let before = row_keys::history(bucket, key, HybridTime(row.modified.0.saturating_sub(1)));
        let older = KeyRange { start: before, ..row_keys::history_of(bucket, key) };
        // A marker that hides nothing is not needed.
        if shown.is_none_or(|shown| shown.modified == row.modified)
            && (!row.marker || !self.scan(Family::Versions, &older, 1)?.is_empty())
        {
            return used("The version belongs to a snapshot of the bucket.");
        }
        Ok(Ok(()))
    }

    /// Returns whether the `null` version of a key must outlive a write, although versioning is suspended.
    pub(crate) fn keeps_null(&mut self, bucket: BucketId, key: &str) -> Result<bool, StateError> {
        let Some(null) = version_lookup::find(self, bucket, key, Some(VersionId::NULL))? else {
            return Ok(false);
        };
        Ok(self.check_unused(bucket, key, &null.row)?.is_err())
    }

    /// Counts a row among those that link to a version of their own bucket, or takes it out. Snapshots keep the others.
    pub(crate) fn count_link(
        &mut self,
        bucket: BucketId,
        key: &str,
        row: &ObjectRow,
        count: fn(&mut u64, u64),
    ) -> Result<(), StateError> {
        let Some(link) = row.link.as_deref().filter(|link| link.bucket == bucket) else { return Ok(()) };
        let place = row_keys::link_count(bucket, key, link.version);
        let mut links = self.read::<LinkCount>(Family::State, &place)?.map_or(0, |row| row.links);
        count(&mut links, 1);
        match links {
            0 => self.batch.delete(Family::State, place),
            links => self.put(Family::State, place, &LinkCount { links }),
        }
        Ok(())
    }
}
