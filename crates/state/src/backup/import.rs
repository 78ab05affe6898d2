//! Applies the commands of a restore from backup: imports object versions with their original ids and times.

use crate::StateError;
use crate::bucket::quotas::Change;
use crate::machine::apply::{Apply, Decided, count_down, count_up, decided, refusal, refuse};
use crate::object::multipart_hashes;
use crate::object::objects::Stored;
use crate::object::stripe_holder::Holder;
use crate::object::uploads::PartHead;
use crate::object::version_lookup::{self, Version};
use crate::object::versions::Succession;
use crate::store::{Family, KeyRange, View};
use crate::store::{row_keys, rows};
use plinth_protocol::bucket::BucketRules;
use plinth_protocol::keys::encryption::Envelope;
use plinth_protocol::meta::{
    IMPORTS_MAX, Import, ImportPart, ImportTombstones, Imported, ImportedVersion, Outcome, RefusalKind, Tombstone,
};
use plinth_protocol::object::lock::ObjectLock;
use plinth_protocol::object::{Body, Etag, ObjectBody, ObjectRow, PartRow, PartSpan, StoredHeaders, UploadRow};
use plinth_protocol::replication::TOMBSTONE_MS;
use plinth_protocol::{BucketId, HybridTime, RequestId, UploadId, VersionId};

/// Where a version goes.
enum Place {
    /// It becomes its key's latest.
    Latest(Box<Succession>),
    /// Below the latest.
    History,
}

/// Returns whether a bucket with these rules can have the row.
fn fits(rules: &BucketRules, ImportedVersion { row, body, over, .. }: &ImportedVersion) -> bool {
    let has_versions = rules.versioning.is_some();
    // A new version is no replica, and a destination would need an entry in its queue.
    let may_be_replicated = has_versions && over.is_none();
    if row.link.is_some() || row.replicated.as_ref().is_some_and(|all| !may_be_replicated || !all.copies.is_empty()) {
        return false;
    }
    let is_named = match has_versions {
        true => row.version != Some(VersionId::NULL) && (over.is_none() || row.version.is_some()),
        false => row.version.is_none(),
    };
    let Some(body) = body else {
        let is_bare = row.size_bytes == 0 && row.upload.is_none() && row.lock.is_none() && row.home.is_none();
        return row.marker && is_named && is_bare && (has_versions || over.is_some());
    };
    let is_at_home = match row.home.as_deref() {
        Some(home) => rules.atomic && home.key.is_none() && home.id != VersionId::NULL,
        None => !rules.atomic,
    };
    // The parts of an object with an id are found by that id.
    let has_its_parts = row.upload.is_some() == matches!(body.body, Body::Parts(_))
        && row.upload.zip(row.body_id()).is_none_or(|(upload, id)| upload.0 == id.0);
    let is_lockable = row.lock.is_none() || rules.lock.is_some();
    let is_described = row.encryption == body.envelope.as_deref().map(Envelope::encryption);
    !row.marker && is_named && is_at_home && has_its_parts && is_lockable && is_described
}

fn dek(envelope: &Option<Box<Envelope>>) -> Option<u64> {
    envelope.as_ref().map(|envelope| envelope.key)
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn import(&mut self, import: &Import) -> Result<Outcome, StateError> {
        decided!(self.bucket(import.bucket));
        if import.versions.len() > IMPORTS_MAX {
            return Ok(refuse(RefusalKind::Invalid, "too many versions"));
        }
        for ImportedVersion { row, body, .. } in &import.versions {
            if let Some(body) = body.as_ref().filter(|body| !matches!(body.body, Body::Parts(_))) {
                decided!(Ok::<_, StateError>(self.check_stored(Stored::of_object(body), row.size_bytes)));
            }
        }
        let mut results = Vec::with_capacity(import.versions.len());
        for version in &import.versions {
            let result = self.import_version(import.bucket, version)?;
            if result != Imported::Written {
                self.discard_import(import.bucket, version)?;
            } else if !(version.row.marker && version.over.is_some()) {
                let now = self.now;
                decided!(self.bucket(import.bucket)).record.imported_at = Some(now);
            }
            results.push(result);
        }
        Ok(Outcome::Imported(results))
    }

    fn import_version(&mut self, bucket: BucketId, version: &ImportedVersion) -> Result<Imported, StateError> {
        let (rules, key) = (self.rules(bucket)?, &version.key);
        // A snapshot shows the versions of its time, and never changes.
        let is_in_snapshot = version.over.is_none()
            && version.row.modified < self.after_snapshots(bucket)?
            && crate::bucket::snapshots::has_snapshots(self, bucket)?;
        if is_in_snapshot || !fits(&rules, version) {
            return Ok(Imported::Unfit);
        }
        let Some(place) = self.imported_place(bucket, version, rules.versioning.is_some())? else {
            return Ok(Imported::Unneeded);
        };
        let mut row = version.row.clone();
        if let Place::Latest(succession) = &place {
            row.modified = succession.modified;
        }
        if self.is_taken(bucket, key, &row, &place)? {
            return Ok(Imported::Stale);
        }
        let is_current = matches!(place, Place::Latest(_)) && !row.marker;
        let Some(body) = &version.body else {
            self.queue_import(bucket, key, &mut row, &place)?;
            self.import_marker(bucket, key, &row, place, &rules)?;
            self.keep_arrival(bucket, key, Version { row, is_current });
            return Ok(Imported::Written);
        };
        let Ok(moved) = self.since_moves(&body.body)? else { return Ok(Imported::Stale) };
        let moved = moved.map(|moved| ObjectBody { body: moved, ..body.clone() });
        let body = moved.as_ref().unwrap_or(body);
        let change = match &place {
            Place::Latest(succession) => succession.change(row.size_bytes),
            Place::History => Change::of_object(None, Some(row.size_bytes)),
        };
        match (row.upload, &body.body) {
            (Some(id), Body::Parts(spans)) => {
                let Some(upload) = self.staged(bucket, id, version, body, spans)? else { return Ok(Imported::Stale) };
                let _ = self.charge_end(bucket, &upload, change.unchecked())?;
                self.batch.delete(Family::Uploads, row_keys::upload(bucket, key, id));
                count_down(&mut self.shard.record.uploads, 1);
            }
            _ => drop(self.charge(bucket, change.unchecked())?),
        }
        row.made = None;
        row.lock = self.imported_lock(bucket, version)?;
        self.queue_import(bucket, key, &mut row, &place)?;
        let holder = Holder::of_object(bucket, key, &row);
        match place {
            Place::Latest(succession) => self.publish(bucket, key, *succession, &row, body)?,
            Place::History => {
                self.count_object(bucket, 1, row.size_bytes, count_up)?;
                self.count_class(bucket, row.class, row.size_bytes)?;
                self.put_history(bucket, key, &row)?;
                self.put(Family::Bodies, holder.row(), body);
            }
        }
        self.track_stripes(holder, &body.body);
        self.keep_arrival(bucket, key, Version { row, is_current });
        Ok(Imported::Written)
    }

    /// Queues a version for the other site of a pair. That site may have it already, below versions that are gone here.
    fn queue_import(
        &mut self,
        bucket: BucketId,
        key: &str,
        row: &mut ObjectRow,
        place: &Place,
    ) -> Result<(), StateError> {
        self.queue_for_site(bucket, key, row)?;
        if matches!(place, Place::Latest(_)) { self.note_key(bucket, key) } else { Ok(()) }
    }

    /// Gives a replica that has just been stored the time of its first arrival back. Recoveries and lifecycle rules go by that.
    fn keep_arrival(&mut self, bucket: BucketId, key: &str, version: Version) {
        if version.row.replicated.as_ref().is_some_and(|all| all.origin.is_some()) {
            let (family, place) = version.place(bucket, key);
            self.put(family, place, &version.row);
        }
    }

    pub(crate) fn import_tombstones(&mut self, import: &ImportTombstones) -> Result<Outcome, StateError> {
        decided!(self.bucket(import.bucket));
        let has_versions = self.rules(import.bucket)?.versioning.is_some();
        for &Tombstone { ref key, version, modified, until } in import.tombstones.iter().take(IMPORTS_MAX) {
            let is_due = has_versions && version != VersionId::NULL && until > self.now;
            if is_due && version_lookup::indexed(self, import.bucket, key, version)?.is_none() {
                let row = ObjectRow::new(0, Etag { md5: [0; 16], parts: None }, modified, RequestId(0));
                let until = until.min(self.now.after(TOMBSTONE_MS));
                self.keep_position(import.bucket, key, &ObjectRow { version: Some(version), ..row }, until);
            }
        }
        Ok(Outcome::Done)
    }

    /// Returns where a version goes; nothing if its key does not need it.
    fn imported_place(
        &mut self,
        bucket: BucketId,
        ImportedVersion { key, row, over, .. }: &ImportedVersion,
        has_versions: bool,
    ) -> Result<Option<Place>, StateError> {
        let latest = version_lookup::find(self, bucket, key, None)?;
        let time = latest.as_ref().map(|latest| latest.row.modified);
        let current = latest.filter(|latest| latest.is_current).map(|latest| latest.row);
        let mut succession = Box::new(self.succession(bucket, key, current.clone())?);
        succession.replicates = false;
        if has_versions {
            // A write would destroy the `null` version while versioning is suspended.
            (succession.kept, succession.destroyed) = (current.clone(), None);
        }
        if over.is_none() || !has_versions {
            succession.modified = row.modified;
        }
        let Some(before) = *over else {
            let is_there = time.is_some() && version_lookup::find(self, bucket, key, Some(row.version_id()))?.is_some();
            return Ok(match time < Some(row.modified) {
                _ if is_there => None,
                true => Some(Place::Latest(succession)),
                false => Some(Place::History),
            });
        };
        let is_equal = current.as_ref().map_or(row.marker, |current| current.is_same_state(row));
        // The same write differs at most in its tags and its ACL. A tag on another write does not vouch for that write's bytes.
        let is_amended = current.is_some_and(|it| it.request == row.request && it.amended >= Some(before));
        // Only buckets with versions have object lock.
        Ok((!is_equal && !is_amended && time < Some(before)).then_some(Place::Latest(succession)))
    }

    /// Returns whether another version of the key has the row's id or time.
    fn is_taken(&self, bucket: BucketId, key: &str, row: &ObjectRow, place: &Place) -> Result<bool, StateError> {
        if let Some(id) = row.body_id()
            && version_lookup::has_id(self, bucket, key, id)?
        {
            return Ok(true);
        }
        let Place::History = place else { return Ok(false) };
        let current: Option<ObjectRow> = self.read(Family::Objects, &row_keys::object(bucket, key))?;
        Ok(current.is_some_and(|current| current.modified == row.modified)
            || self.get(Family::Versions, &row_keys::history(bucket, key, row.modified))?.is_some())
    }

    fn import_marker(
        &mut self,
        bucket: BucketId,
        key: &str,
        row: &ObjectRow,
        place: Place,
        rules: &BucketRules,
    ) -> Result<(), StateError> {
        let mut destroyed = None;
        if let Place::Latest(succession) = place {
            destroyed = succession.destroyed.as_ref().map(|version| version.row.clone());
            self.make_way(bucket, key, *succession)?;
            self.batch.delete(Family::Objects, row_keys::object(bucket, key));
        }
        let is_kept = rules.versioning.is_some();
        let _ = self.charge(bucket, Change::of_object(destroyed.as_ref(), is_kept.then_some(0)).unchecked())?;
        if is_kept {
            self.put_history(bucket, key, row)?;
            self.count_marker(bucket, count_up)?;
        }
        Ok(())
    }

    /// Returns the lock of a version. One that comes back keeps what it had; a new one is locked as any write is.
    fn imported_lock(
        &mut self,
        bucket: BucketId,
        ImportedVersion { row, over, .. }: &ImportedVersion,
    ) -> Result<Option<Box<ObjectLock>>, StateError> {
        let own = row.lock.as_deref().copied();
        if over.is_none() {
            return Ok(own.map(|lock| Box::new(ObjectLock { jumped_ms: self.confirmed_jumps(), ..lock })));
        }
        let retention = own.and_then(|lock| lock.retention).filter(|it| it.until_ms > self.earliest_date_ms());
        self.new_lock(bucket, Some(&ObjectLock { retention, ..own.unwrap_or_default() }))
    }

    /// Returns the open upload of an object, if it has exactly the object's parts. Tenants can change it like any other.
    fn staged(
        &mut self,
        bucket: BucketId,
        id: UploadId,
        ImportedVersion { key, row, parts, .. }: &ImportedVersion,
        body: &ObjectBody,
        spans: &[PartSpan],
    ) -> Result<Option<UploadRow>, StateError> {
        let upload = self.open_upload(bucket, key, id)?.filter(|upload| dek(&upload.envelope) == dek(&body.envelope));
        let (mut md5s, mut is_listed) = (Vec::new(), true);
        self.each(Family::Parts, &KeyRange::of_prefix(&row_keys::upload(bucket, key, id)), |place, part| {
            let number = row_keys::parse_part_number(place).map_err(rows::unreadable(Family::Parts))?;
            let part = PartHead::decode(part).map_err(rows::unreadable(Family::Parts))?;
            is_listed = spans.get(md5s.len()).is_some_and(|it| (it.number, it.size_bytes) == (number, part.size_bytes));
            md5s.push(part.md5);
            Ok(is_listed)
        })?;
        let size_bytes = spans.iter().map(|span| span.size_bytes).fold(0, u64::saturating_add);
        let is_whole = is_listed && md5s.len() == spans.len() && size_bytes == row.size_bytes;
        Ok(upload.filter(|_| is_whole && Some(multipart_hashes::etag(md5s.iter()).md5) == *parts))
    }

    /// Queues what was written for a version that is not taken. As orphans its stripes would take their space for weeks.
    fn discard_import(&mut self, bucket: BucketId, version: &ImportedVersion) -> Result<(), StateError> {
        let ImportedVersion { key, row, body: Some(body), .. } = version else { return Ok(()) };
        if let Some(id) = row.upload {
            return self.drop_staged(bucket, key, id);
        }
        let holder = Holder::of_object(bucket, key, row);
        let known: Option<ObjectBody> = self.read(Family::Bodies, &holder.row())?;
        // The same command under another request: its stripes are the ones referred to.
        if known.is_none_or(|known| !is_same_write(&known.body, &body.body)) {
            self.discard_rewritten(holder, &body.body)?;
        }
        Ok(())
    }

    fn drop_staged(&mut self, bucket: BucketId, key: &str, id: UploadId) -> Result<(), StateError> {
        let Some(upload) = self.open_upload(bucket, key, id)? else { return Ok(()) };
        let _ = self.charge_end(bucket, &upload, Change::default())?;
        self.drop_upload(bucket, key, id)
    }

    pub(crate) fn import_part(&mut self, request: RequestId, import: &ImportPart) -> Result<Outcome, StateError> {
        let ImportPart { bucket, ref key, upload, number, ref part, .. } = *import;
        decided!(self.bucket(bucket));
        let stored = Stored::of_part(part, import.envelope.as_deref());
        decided!(Ok::<_, StateError>(self.check_stored(stored, part.size_bytes)));
        let holder = Holder::of_part(bucket, key, upload, number);
        let old: Option<PartRow> = self.read(Family::Parts, &holder.row())?;
        if old.as_ref().is_some_and(|old| is_same_write(&old.body, &part.body)) {
            return Ok(Outcome::Done);
        }
        let moved = decided!(self.since_moves(&part.body));
        if let Err(refusal) = self.open_staged(request, import)? {
            return self.refuse_body(holder, &part.body, refusal);
        }
        self.count_part(bucket, key, upload, old.as_ref(), part.size_bytes)?;
        if let Some(old) = old {
            self.free(holder, &old.body)?;
        }
        let mut row = PartRow { modified: self.now, request, ..part.clone() };
        row.body = moved.unwrap_or(row.body);
        self.put(Family::Parts, holder.row(), &row);
        self.track_stripes(holder, &row.body);
        Ok(Outcome::Done)
    }

    fn open_staged(&mut self, request: RequestId, import: &ImportPart) -> Decided<()> {
        let ImportPart { bucket, ref key, upload, ref envelope, .. } = *import;
        let taken = || Ok(Err(refusal(RefusalKind::AlreadyExists, "the upload id is taken")));
        match self.open_upload(bucket, key, upload)? {
            Some(open) if dek(&open.envelope) == dek(envelope) => return Ok(Ok(())),
            // An earlier restore has left it. The next try finds the id free.
            Some(_) => return self.drop_staged(bucket, key, upload).and(taken()),
            None if self.has_rows(bucket, key, upload)? => return taken(),
            None => {}
        }
        let opened = self.bucket(bucket)?.map_or(HybridTime(0), |row| row.record.opened);
        let row = UploadRow {
            initiated: self.now.max(opened),
            headers: StoredHeaders { standard: Vec::new(), user: Vec::new() },
            algorithm: None,
            kind: None,
            request,
            acl: None,
            initiator: None,
            counted: None,
            tags: Vec::new(),
            lock: None,
            envelope: envelope.clone(),
            replica: None,
            class: Default::default(),
        };
        self.put(Family::Uploads, row_keys::upload(bucket, key, upload), &row);
        count_up(&mut self.shard.record.uploads, 1);
        Ok(Ok(()))
    }
}

/// Returns whether two bodies have a stripe of the same write.
fn is_same_write(one: &Body, other: &Body) -> bool {
    one.stored_stripes()
        .first()
        .zip(other.stored_stripes().first())
        .is_some_and(|(one, other)| one.stripe == other.stripe)
}
