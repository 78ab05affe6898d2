//! Adds and removes the versions and delete markers of an object key. `version_lookup.rs` describes where their rows are
//! stored.

use super::stripe_holder::Holder;
use super::version_lookup::{self, Version};
use crate::StateError;
use crate::bucket::quotas::Change;
use crate::machine::apply::{Apply, Decided, count_down, count_up, refusal};
use crate::store::rows::{GoneVersion, VersionRow};
use crate::store::{Family, KeyRange, View};
use crate::store::{row_keys, rows};
use plinth_protocol::bucket::Versioning;
use plinth_protocol::meta::RefusalKind;
use plinth_protocol::object::versions::Removal;
use plinth_protocol::object::{Etag, Home, ObjectBody, ObjectRow};
use plinth_protocol::replication::TOMBSTONE_MS;
use plinth_protocol::{BucketId, HybridTime, RequestId, VersionId};

/// What a new latest version does to those that its key has.
pub(crate) struct Succession {
    /// The current object, if it becomes a noncurrent version.
    pub kept: Option<ObjectRow>,
    /// The version that is destroyed.
    pub destroyed: Option<Version>,
    /// The time of the new one.
    pub modified: HybridTime,
    /// The new one is a replica that is older than the latest: it goes into the history, and displaces nothing.
    is_late: bool,
    /// The new one is queued for the destinations that its bucket's rules name. What a restore writes is not, except
    /// for a standby site.
    pub replicates: bool,
}

impl Succession {
    /// Returns that of a replica in a bucket with versioning enabled.
    pub(crate) fn at(modified: HybridTime, current: Option<ObjectRow>, is_late: bool) -> Self {
        Succession { kept: current.filter(|_| !is_late), destroyed: None, modified, is_late, replicates: true }
    }

    /// Returns what a new version of this size means for quotas. A marker counts as an empty object.
    pub(crate) fn change(&self, size_bytes: u64) -> Change {
        Change::of_object(self.destroyed.as_ref().map(|version| &version.row), Some(size_bytes))
    }
}

fn index_row(row: &ObjectRow) -> VersionRow {
    VersionRow { modified: row.modified, stripes: version_lookup::has_stripes(row), gone: false }
}

impl<V: View> Apply<'_, V> {
    /// Works out what a new version would do to a key that has this current object.
    pub(crate) fn succession(
        &mut self,
        bucket: BucketId,
        key: &str,
        current: Option<ObjectRow>,
    ) -> Result<Succession, StateError> {
        let Some(versioning) = self.rules(bucket)?.versioning else {
            return Ok(Succession {
                kept: None,
                destroyed: current.map(Version::current),
                modified: self.now,
                is_late: false,
                replicates: true,
            });
        };
        let latest = match &current {
            Some(row) => Some(row.modified),
            None => version_lookup::newest(self, bucket, key)?.map(|row| row.modified),
        };
        // All commands of an entry have one time.
        let modified = latest.map_or(self.now, |latest| self.now.max(latest.next())).max(self.after_snapshots(bucket)?);
        let destroyed = match versioning {
            Versioning::Enabled => None,
            Versioning::Suspended if self.keeps_null(bucket, key)? => None,
            Versioning::Suspended => version_lookup::find(self, bucket, key, Some(VersionId::NULL))?,
        };
        let kept = current.filter(|_| destroyed.as_ref().is_none_or(|null| !null.is_current));
        Ok(Succession { kept, destroyed, modified, is_late: false, replicates: true })
    }

    /// Gives a new row the id that its sender has drawn, if its bucket needs one.
    pub(crate) fn identify(
        &mut self,
        bucket: BucketId,
        key: &str,
        row: &mut ObjectRow,
        id: Option<VersionId>,
    ) -> Decided<()> {
        let rules = self.rules(bucket)?;
        let needs_id = match rules.versioning {
            None => rules.atomic,
            Some(Versioning::Enabled) => true,
            Some(Versioning::Suspended) => self.keeps_null(bucket, key)?,
        };
        if !needs_id {
            return Ok(Ok(()));
        }
        let Some(id) = id.filter(|id| *id != VersionId::NULL) else {
            return Ok(Err(refusal(RefusalKind::Invalid, "the bucket needs version ids: upgrade the gateway")));
        };
        if version_lookup::has_id(self, bucket, key, id)? {
            return Ok(Err(refusal(RefusalKind::Invalid, "the version id is taken")));
        }
        match rules.atomic {
            true => row.home = Some(Box::new(Home { key: None, id })),
            false => row.version = Some(id),
        }
        Ok(Ok(()))
    }

    /// Makes an object its key's current one. All checks have passed.
    pub(crate) fn publish(
        &mut self,
        bucket: BucketId,
        key: &str,
        succession: Succession,
        row: &ObjectRow,
        body: &ObjectBody,
    ) -> Result<(), StateError> {
        self.publish_row(bucket, key, succession, row)?;
        self.put(Family::Bodies, Holder::of_object(bucket, key, row).row(), body);
        Ok(())
    }

    /// As [`Apply::publish`], but for the body. A row with a link has none.
    pub(crate) fn publish_row(
        &mut self,
        bucket: BucketId,
        key: &str,
        succession: Succession,
        row: &ObjectRow,
    ) -> Result<(), StateError> {
        let is_late = succession.is_late;
        let queued = if succession.replicates { self.queue_new(bucket, key, row)? } else { None };
        let row = queued.as_ref().unwrap_or(row);
        if row.is_replica() {
            self.note_arrival(bucket, key, is_late)?;
        }
        self.make_way(bucket, key, succession)?;
        self.count_object(bucket, 1, row.size_bytes, count_up)?;
        self.count_class(bucket, row.class, row.size_bytes)?;
        let place = Holder::of_object(bucket, key, row).row();
        if row.body_id().is_some() {
            self.put(Family::Versions, row_keys::index(&place), &index_row(row));
        } else if self.rules(bucket)?.versioning.is_some() {
            // The position of an earlier `null` version is not this one's.
            self.batch.delete(Family::Versions, row_keys::index(&place));
        }
        if is_late {
            return self.put_history(bucket, key, row);
        }
        let late = self.arrival(bucket, row)?;
        self.put(Family::Objects, row_keys::object(bucket, key), late.as_ref().unwrap_or(row));
        Ok(())
    }

    /// Makes a delete marker the latest version of a key in a bucket with versioning.
    pub(crate) fn mark(
        &mut self,
        bucket: BucketId,
        key: &str,
        current: Option<ObjectRow>,
        request: RequestId,
    ) -> Decided<Removal> {
        self.mark_as(bucket, key, current, request, true)
    }

    /// The same. As in S3, the markers that lifecycle rules make are not replicated, except to a standby site.
    pub(crate) fn mark_as(
        &mut self,
        bucket: BucketId,
        key: &str,
        current: Option<ObjectRow>,
        request: RequestId,
        replicates: bool,
    ) -> Decided<Removal> {
        let succession = self.succession(bucket, key, current)?;
        let etag = Etag { md5: [0; 16], parts: None };
        let mut row = ObjectRow { marker: true, ..ObjectRow::new(0, etag, succession.modified, request) };
        // No fragment names a marker, so nobody has to draw its id beforehand.
        if let Err(refusal) = self.identify(bucket, key, &mut row, Some(VersionId(request.0)))? {
            return Ok(Err(refusal));
        }
        self.put_marker(bucket, key, succession, row, replicates)
    }

    /// Adds a delete marker that has its id.
    pub(crate) fn put_marker(
        &mut self,
        bucket: BucketId,
        key: &str,
        succession: Succession,
        mut row: ObjectRow,
        replicates: bool,
    ) -> Decided<Removal> {
        // Whoever is over a quota can still delete an object, but not mark keys that have none.
        let change = if succession.kept.is_some() { succession.change(0).unchecked() } else { succession.change(0) };
        if let Err(refusal) = self.charge(bucket, change)? {
            return Ok(Err(refusal));
        }
        if row.is_replica() {
            self.note_arrival(bucket, key, succession.is_late)?;
        }
        if !succession.is_late {
            self.make_way(bucket, key, succession)?;
            self.batch.delete(Family::Objects, row_keys::object(bucket, key));
        }
        if replicates || row.is_replica() {
            row = self.queue_new(bucket, key, &row)?.unwrap_or(row);
        } else if self.is_following(bucket)? {
            self.note_key(bucket, key)?;
        } else {
            self.queue_for_site(bucket, key, &mut row)?;
        }
        self.put_history(bucket, key, &row)?;
        self.count_marker(bucket, count_up)?;
        Ok(Ok(Removal { version: row.version_id(), marker: true }))
    }

    /// Puts a delete marker over a key's current object. No quota refuses the marker, and no queue gets it.
    pub(crate) fn cover(
        &mut self,
        bucket: BucketId,
        key: &str,
        current: ObjectRow,
        marker: &ObjectRow,
    ) -> Result<(), StateError> {
        let _ = self.charge(bucket, Change::of_object(None, Some(0)).unchecked())?;
        self.move_to_history(bucket, key, &current);
        self.batch.delete(Family::Objects, row_keys::object(bucket, key));
        self.put_history(bucket, key, marker)?;
        self.count_marker(bucket, count_up)
    }

    /// Replaces the row of a version by one with an earlier time, which no other version of the key has.
    pub(crate) fn retime(
        &mut self,
        bucket: BucketId,
        key: &str,
        old: &Version,
        new: &ObjectRow,
    ) -> Result<(), StateError> {
        let (family, place) = old.place(bucket, key);
        self.batch.delete(family, place);
        self.move_to_history(bucket, key, new);
        if old.is_current { self.promote(bucket, key) } else { Ok(()) }
    }

    /// Destroys one version for good, unless it is locked or in use. The one before it may become current.
    pub(crate) fn remove(&mut self, bucket: BucketId, key: &str, version: Version, bypass: bool) -> Decided<()> {
        let Some(site) = self.site_queue(bucket)? else { return self.remove_unnoted(bucket, key, version, bypass) };
        let row = version.row.clone();
        let place = row_keys::object(bucket, key);
        let served_before = self.get(Family::Objects, &place)?;
        let removed = self.remove_unnoted(bucket, key, version, bypass)?;
        if removed.is_ok() {
            let has_changed = self.get(Family::Objects, &place)? != served_before;
            self.note_removal(&site, key, &row, has_changed)?;
        }
        Ok(removed)
    }

    /// As [`Apply::remove`], but without a note for the other site of a pair.
    pub(crate) fn remove_unnoted(
        &mut self,
        bucket: BucketId,
        key: &str,
        mut version: Version,
        bypass: bool,
    ) -> Decided<()> {
        if let Err(refusal) = self.unlock(&mut version.row, bypass) {
            return Ok(Err(refusal));
        }
        if let Err(refusal) = self.check_unused(bucket, key, &version.row)? {
            return Ok(Err(refusal));
        }
        if let Err(refusal) = self.charge(bucket, Change::of_object(Some(&version.row), None))? {
            return Ok(Err(refusal));
        }
        let is_latest = version.is_current
            || version_lookup::find(self, bucket, key, None)?.is_some_and(|latest| latest.row == version.row);
        self.destroy(bucket, key, &version)?;
        // Another location may send it once more.
        if version.row.replicated.is_some() && version.row.version.is_some() {
            self.keep_position(bucket, key, &version.row, self.now.after(TOMBSTONE_MS));
        } else if !is_latest {
            self.keep_position(bucket, key, &version.row, self.now);
        }
        if is_latest && self.rules(bucket)?.versioning.is_some() {
            self.promote(bucket, key)?;
        }
        Ok(Ok(()))
    }

    /// Leaves the key without a current object, but for the row, which the caller replaces or removes.
    pub(crate) fn make_way(&mut self, bucket: BucketId, key: &str, succession: Succession) -> Result<(), StateError> {
        if let Some(version) = &succession.destroyed {
            self.destroy(bucket, key, version)?;
        }
        if let Some(row) = &succession.kept {
            self.move_to_history(bucket, key, row);
        }
        Ok(())
    }

    /// Adds a new version or marker to the history of a key.
    pub(crate) fn put_history(&mut self, bucket: BucketId, key: &str, row: &ObjectRow) -> Result<(), StateError> {
        let late = self.arrival(bucket, row)?;
        self.move_to_history(bucket, key, late.as_ref().unwrap_or(row));
        Ok(())
    }

    fn move_to_history(&mut self, bucket: BucketId, key: &str, row: &ObjectRow) {
        self.put(Family::Versions, row_keys::history(bucket, key, row.modified), row);
        self.put(Family::Versions, row_keys::index(&row_keys::body(bucket, key, row.version)), &index_row(row));
    }

    /// Makes the newest version in the history of a key current, unless it is a marker.
    fn promote(&mut self, bucket: BucketId, key: &str) -> Result<(), StateError> {
        let Some(row) = version_lookup::newest(self, bucket, key)?.filter(|row| !row.marker) else { return Ok(()) };
        self.batch.delete(Family::Versions, row_keys::history(bucket, key, row.modified));
        if row.version.is_none() {
            self.batch.delete(Family::Versions, row_keys::index(&row_keys::object(bucket, key)));
        }
        self.put(Family::Objects, row_keys::object(bucket, key), &row);
        Ok(())
    }

    /// Removes the rows of a version, takes it out of the counters and queues its stripes.
    pub(crate) fn destroy(&mut self, bucket: BucketId, key: &str, version: &Version) -> Result<(), StateError> {
        let (row, (family, place)) = (&version.row, version.place(bucket, key));
        let holder = Holder::of_object(bucket, key, row);
        self.batch.delete(family, place);
        self.unqueue(bucket, key, row)?;
        if !version.is_current || holder.id.is_some() {
            self.batch.delete(Family::Versions, row_keys::index(&holder.row()));
        }
        if row.marker {
            return self.count_marker(bucket, count_down);
        }
        self.count_object(bucket, 1, row.size_bytes, count_down)?;
        self.count_class(bucket, row.class, row.size_bytes.wrapping_neg())?;
        if row.link.is_some() {
            return self.count_link(bucket, key, row, count_down);
        }
        let lock = row.lock.as_deref().copied();
        if let Some(upload) = row.upload {
            self.displacing(Some(row.made()), lock, |apply| apply.drop_parts(bucket, holder.key, upload))?;
        } else if let Some(body) = self.read::<ObjectBody>(Family::Bodies, &holder.row())? {
            self.displacing(Some(row.made()), lock, |apply| apply.free(holder, &body.body))?;
        }
        self.batch.delete(Family::Bodies, holder.row());
        Ok(())
    }

    /// Remembers where a deleted version stood, until the safe point has passed a time: a listing may go on after it. One that
    /// goes on after a deleted latest version needs no help.
    pub(crate) fn keep_position(&mut self, bucket: BucketId, key: &str, row: &ObjectRow, until: HybridTime) {
        let body = row_keys::body(bucket, key, row.version);
        self.put(Family::Versions, row_keys::gone(until, &body), &GoneVersion { modified: row.modified });
        self.put(
            Family::Versions,
            row_keys::index(&body),
            &VersionRow { stripes: false, gone: true, ..index_row(row) },
        );
    }

    /// Forgets at most `limit` positions from before a time; returns how many.
    pub(crate) fn forget_positions(&mut self, before: HybridTime, limit: usize) -> Result<usize, StateError> {
        let passed = KeyRange { start: row_keys::gone(HybridTime(0), &[]), end: Some(row_keys::gone(before, &[])) };
        let passed = self.scan(Family::Versions, &passed, limit)?;
        for (place, row) in &passed {
            let GoneVersion { modified } = rows::decode(Family::Versions, row)?;
            let index = row_keys::index(row_keys::parse_gone(place).map_err(rows::unreadable(Family::Versions))?);
            // A key can have one `null` version after the other.
            if self.read(Family::Versions, &index)? == Some(VersionRow { modified, stripes: false, gone: true }) {
                self.batch.delete(Family::Versions, index);
            }
            self.batch.delete(Family::Versions, place.clone());
        }
        Ok(passed.len())
    }

    /// Changes the counters of a bucket and of the shard.
    pub(crate) fn count_object(
        &mut self,
        bucket: BucketId,
        objects: u64,
        bytes: u64,
        count: fn(&mut u64, u64),
    ) -> Result<(), StateError> {
        if let Ok(usage) = self.bucket(bucket)? {
            count(&mut usage.record.objects, objects);
            count(&mut usage.record.bytes, bytes);
        }
        count(&mut self.shard.record.objects, objects);
        count(&mut self.shard.record.object_bytes, bytes);
        Ok(())
    }

    pub(crate) fn count_marker(&mut self, bucket: BucketId, count: fn(&mut u64, u64)) -> Result<(), StateError> {
        if let Ok(usage) = self.bucket(bucket)? {
            count(usage.record.markers.get_or_insert(0), 1);
        }
        Ok(())
    }
}
