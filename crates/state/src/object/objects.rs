//! Applies the commands for a single object: put, delete, and changes of its ACL, tags and other attributes.

use super::stripe_holder::Holder;
use super::version_lookup::{self, Version};
use crate::StateError;
use crate::events::Subject;
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::store::row_keys;
use crate::store::{Family, View};
use plinth_protocol::events::EventKind;
use plinth_protocol::keys::encryption::Envelope;
use plinth_protocol::meta::{
    ChangeObject, DeleteObject, Expectation, ExpectationKind, ObjectChange, Outcome, PutObject, RULES_REWRITES,
    RULES_STRICT, Refusal, RefusalKind, ReplaceMetadata, SetObjectAcl, WriteKind,
};
use plinth_protocol::object::versions::Removal;
use plinth_protocol::object::{
    Body, Compression, Etag, INLINE_ROW_BYTES_MAX, ObjectBody, ObjectRow, PartRow, check_key,
};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{HybridTime, RequestId};

/// Evaluates a condition (`If-Match`, `If-None-Match`) against the current ETag, as docs/s3.md specifies.
pub(crate) fn check_expectation(expectation: Option<&Expectation>, current: Option<&Etag>) -> Result<(), Refusal> {
    let Some(expectation) = expectation else {
        return Ok(());
    };
    let missing = || Err(refusal(RefusalKind::NoSuchKey, "the condition wants the key to exist"));
    let failed = |text: &str| Err(refusal(RefusalKind::PreconditionFailed, text));
    match (expectation.kind, current) {
        (ExpectationKind::Absent, None) | (ExpectationKind::Present, Some(_)) => Ok(()),
        (ExpectationKind::Absent, Some(_)) => failed("the key exists"),
        (ExpectationKind::Present | ExpectationKind::Matches, None) => missing(),
        (ExpectationKind::Matches, Some(etag)) => {
            let wanted = expectation.etag.as_deref().unwrap_or_default();
            if same_etag(wanted, etag) { Ok(()) } else { failed("the ETag differs") }
        }
    }
}

/// Compares an ETag as a client writes it, with quotes or without (E3).
pub(crate) fn same_etag(text: &str, etag: &Etag) -> bool {
    text.trim_matches('"').eq_ignore_ascii_case(&etag.to_string())
}

/// Bytes that are about to be stored, with the envelope that will be theirs.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub body: &'a Body,
    pub compression: Option<&'a Compression>,
    pub envelope: Option<&'a Envelope>,
}

impl<'a> Stored<'a> {
    pub(crate) fn of_object(body: &'a ObjectBody) -> Self {
        Stored { body: &body.body, compression: body.compression.as_deref(), envelope: body.envelope.as_deref() }
    }

    /// Returns those of a part of an upload that has the envelope `shared`.
    pub(crate) fn of_part(part: &'a PartRow, shared: Option<&'a Envelope>) -> Self {
        let envelope = part.envelope.as_deref().or(shared);
        Stored { body: &part.body, compression: part.compression.as_deref(), envelope }
    }
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn put_object(&mut self, request: RequestId, put: &PutObject) -> Result<Outcome, StateError> {
        decided!(self.bucket(put.bucket));
        if check_key(&put.key).is_err() {
            return Ok(refuse(RefusalKind::Invalid, "a key has 1 to 1,024 bytes"));
        }
        let current = self.read(Family::Objects, &row_keys::object(put.bucket, &put.key))?;
        // A late copy of the same request: its stripes are the ones referred to, not garbage.
        match current {
            Some(own @ ObjectRow { request: made_by, .. }) if made_by == request => Ok(self
                .check_stored(Stored::of_object(&put.body), put.size_bytes)
                .map_or_else(Outcome::Refused, |()| Outcome::Object(own))),
            current => match &put.replica {
                Some(replica) => self.put_replica(request, put, replica, current),
                None => self.write_object(request, put, current),
            },
        }
    }

    /// Publishes an object under a key that has this current one.
    pub(crate) fn write_object(
        &mut self,
        request: RequestId,
        put: &PutObject,
        current: Option<ObjectRow>,
    ) -> Result<Outcome, StateError> {
        let PutObject { bucket, ref key, .. } = *put;
        let checked = self.check_stored(Stored::of_object(&put.body), put.size_bytes);
        let etag = current.as_ref().map(|row| &row.etag);
        if let Err(refusal) = checked.and_then(|()| check_expectation(put.expectation.as_ref(), etag)) {
            return Ok(Outcome::Refused(refusal));
        }
        decided!(self.check_new_lock(bucket, put.lock.as_deref()));
        let moved = decided!(self.since_moves(&put.body.body));
        let moved = moved.map(|body| ObjectBody { body, ..put.body.clone() });
        let body = moved.as_ref().unwrap_or(&put.body);
        let succession = decided!(self.succession_of(bucket, key, current, put.replica.as_deref()));
        let mut row = ObjectRow {
            checksum: put.checksum.clone(),
            acl: put.acl.clone(),
            tags: put.tags.clone(),
            class: put.class,
            encryption: body.envelope.as_deref().map(Envelope::encryption),
            lock: self.written_lock(bucket, put.lock.as_deref())?,
            ..ObjectRow::new(put.size_bytes, put.etag.clone(), succession.modified, request)
        };
        crate::replication::replicas::adopt(&mut row, put.replica.as_deref());
        decided!(self.identify(bucket, key, &mut row, put.version));
        let holder = Holder::of_object(bucket, key, &row);
        let kind = match put.via {
            None | Some(WriteKind::CatalogCleanup) => EventKind::Put,
            Some(WriteKind::Copy) => EventKind::Copy,
            Some(WriteKind::Post) => EventKind::Post,
        };
        if let Err(refusal) = self.announce(bucket, key, kind, Subject::Object(&row))? {
            return self.refuse_body(holder, &put.body.body, refusal);
        }
        let change = succession.change(put.size_bytes);
        let change = if put.via == Some(WriteKind::CatalogCleanup) { change.unchecked() } else { change };
        if let Err(refusal) = self.charge(bucket, change)? {
            return self.refuse_body(holder, &put.body.body, refusal);
        }
        self.publish(bucket, key, succession, &row, body)?;
        self.track_stripes(holder, &body.body);
        Ok(Outcome::Object(row))
    }

    /// Copies an object onto itself. Its body stays in the row that its fragments name, so the stripes keep their one owner.
    pub(crate) fn replace_metadata(
        &mut self,
        request: RequestId,
        new: &ReplaceMetadata,
    ) -> Result<Outcome, StateError> {
        let ReplaceMetadata { bucket, ref key, .. } = *new;
        decided!(self.bucket(bucket));
        let current: Option<ObjectRow> = self.read(Family::Objects, &row_keys::object(bucket, key))?;
        // A late copy of the same request.
        if let Some(own) = current.as_ref().filter(|row| row.request == request) {
            return Ok(Outcome::Object(own.clone()));
        }
        if let Err(refusal) = check_expectation(new.expectation.as_ref(), current.as_ref().map(|row| &row.etag)) {
            return Ok(Outcome::Refused(refusal));
        }
        let changed = || Ok(refuse(RefusalKind::SourceChanged, "the object can't keep its stripes"));
        // Locks, snapshots and replication all need versioning, and a link has no body.
        let has_versions = self.rules(bucket)?.versioning.is_some();
        let Some(old) = current.filter(|row| row.request == new.request && row.link.is_none() && !has_versions) else {
            return changed();
        };
        let place = Holder::of_object(bucket, key, &old).row();
        let is_judged = |body: &ObjectBody| {
            body.envelope == new.envelope && body.body.stripes().first().is_some_and(|it| it.stripe == new.stripe)
        };
        let Some(body) = self.read::<ObjectBody>(Family::Bodies, &place)?.filter(is_judged) else { return changed() };
        let row = ObjectRow {
            modified: self.now,
            // Readers hold the stripes by this time.
            made: Some(old.made()),
            request,
            acl: new.acl.clone(),
            tags: new.tags.clone(),
            class: new.class,
            ..old.clone()
        };
        decided!(self.announce(bucket, key, EventKind::Copy, Subject::Object(&row)));
        self.count_class(bucket, old.class, old.size_bytes.wrapping_neg())?;
        self.count_class(bucket, row.class, row.size_bytes)?;
        self.put(Family::Objects, row_keys::object(bucket, key), &row);
        self.put(Family::Bodies, place, &ObjectBody { headers: new.headers.clone(), ..body });
        Ok(Outcome::Object(row))
    }

    pub(crate) fn delete_object(&mut self, request: RequestId, delete: &DeleteObject) -> Result<Outcome, StateError> {
        let DeleteObject { bucket, ref key, .. } = *delete;
        decided!(self.bucket(bucket));
        if let Some(replica) = &delete.replica {
            return self.mark_replica(request, bucket, key, replica);
        }
        let found = match delete.version {
            Some(id) => version_lookup::find(self, bucket, key, Some(id))?,
            None => self.read(Family::Objects, &row_keys::object(bucket, key))?.map(Version::current),
        };
        let etag = found.as_ref().and_then(Version::object).map(|row| &row.etag);
        if let Err(refusal) = check_expectation(delete.expectation.as_ref(), etag) {
            return Ok(Outcome::Refused(refusal));
        }
        if delete.version.is_none() && self.rules(bucket)?.versioning.is_some() {
            decided!(self.check_outbox(bucket, key, EventKind::MarkerCreated));
            let removal = decided!(self.mark(bucket, key, found.map(|current| current.row), request));
            self.raise(bucket, key, EventKind::MarkerCreated, Subject::Removed(Some(removal.version)))?;
            return Ok(Outcome::Removed(removal));
        }
        let outcome = match delete.version {
            Some(version) => {
                Outcome::Removed(Removal { version, marker: found.as_ref().is_some_and(|it| it.row.marker) })
            }
            None => Outcome::Deleted(found.is_some()),
        };
        if let Some(version) = found {
            decided!(self.announce(bucket, key, EventKind::Deleted, Subject::Removed(version.row.version)));
            decided!(self.remove(bucket, key, version, delete.bypass));
        }
        Ok(outcome)
    }

    pub(crate) fn set_object_acl(&mut self, set: &SetObjectAcl) -> Result<Outcome, StateError> {
        decided!(self.bucket(set.bucket));
        let found = version_lookup::find(self, set.bucket, &set.key, set.version_id)?;
        let Some(found) = found.filter(|it| !it.row.marker && it.row.request == set.version && it.row.acl == set.old)
        else {
            return Ok(refuse(RefusalKind::PreconditionFailed, "the object or its ACL has changed"));
        };
        decided!(self.announce(set.bucket, &set.key, EventKind::AclPut, Subject::Object(&found.row)));
        let (family, place) = found.place(set.bucket, &set.key);
        self.put(family, place, &ObjectRow { acl: set.new.clone(), amended: self.amendment_time(), ..found.row });
        Ok(Outcome::Done)
    }

    /// Returns what [`ObjectRow::amended`] becomes when the row's tags or ACL change.
    pub(crate) fn amendment_time(&self) -> Option<HybridTime> {
        self.follows(RULES_REWRITES).then_some(self.now)
    }

    pub(crate) fn change_object(&mut self, change: &ChangeObject) -> Result<Outcome, StateError> {
        decided!(self.bucket(change.bucket));
        if let ObjectChange::Replica(state) = &change.change {
            return self.change_replica(change, state);
        }
        if matches!(change.change, ObjectChange::Retention(_) | ObjectChange::LegalHold(_)) {
            decided!(self.check_lock_enabled(change.bucket));
        }
        let found = decided!(self.changeable(change));
        let kind = match &change.change {
            ObjectChange::Tags(tags) if tags.is_empty() => Some(EventKind::TagsDeleted),
            ObjectChange::Tags(_) => Some(EventKind::TagsPut),
            ObjectChange::Retention(_) => Some(EventKind::RetentionPut),
            ObjectChange::LegalHold(_) | ObjectChange::Envelope(_) | ObjectChange::Replica(_) => None,
        };
        if let Some(kind) = kind {
            decided!(self.announce(change.bucket, &change.key, kind, Subject::Object(&found.row)));
        }
        let ((family, place), mut row) = (found.place(change.bucket, &change.key), found.row);
        let mut lock = row.lock.as_deref().copied().unwrap_or_default();
        match &change.change {
            ObjectChange::Tags(tags) => (row.tags, row.amended) = (tags.clone(), self.amendment_time()),
            ObjectChange::Envelope(new) => decided!(self.change_envelope(change, &mut row, new)),
            ObjectChange::LegalHold(hold) => lock.legal_hold = Some(*hold),
            ObjectChange::Retention(new) => lock = decided!(Ok::<_, StateError>(self.change_retention(lock, new))),
            ObjectChange::Replica(_) => {}
        }
        if !matches!(change.change, ObjectChange::Envelope(_)) {
            self.note_partial_change(change.bucket, &change.key, &row, lock)?;
        }
        self.queue_change(change.bucket, &change.key, &mut row, &change.change)?;
        row.lock = (lock.retention.is_some() || lock.legal_hold.is_some()).then(|| Box::new(lock));
        self.put(family, place, &row);
        Ok(Outcome::Object(row))
    }

    /// Has the body of a version keep its DEK in another envelope.
    fn change_envelope(&mut self, change: &ChangeObject, row: &mut ObjectRow, new: &Envelope) -> Decided<()> {
        if let Err(refusal) = self.unlock(row, false) {
            return Ok(Err(refusal));
        }
        let place = Holder::of_object(change.bucket, &change.key, row).row();
        let is_same =
            |old: &Envelope| (old.key, old.customer, old.hides_digests) == (new.key, new.customer, new.hides_digests);
        let body: Option<ObjectBody> = self.read(Family::Bodies, &place)?;
        let Some(body) = body.filter(|body| body.envelope.as_deref().is_some_and(is_same)) else {
            return Ok(Err(refusal(RefusalKind::PreconditionFailed, "the object has another DEK")));
        };
        self.put(Family::Bodies, place, &ObjectBody { envelope: Some(Box::new(new.clone())), ..body });
        row.encryption = Some(new.encryption());
        Ok(Ok(()))
    }

    fn changeable(&self, change: &ChangeObject) -> Decided<Version> {
        Ok(match version_lookup::find(self, change.bucket, &change.key, change.version)? {
            None if change.version.is_some() => Err(refusal(RefusalKind::NoSuchVersion, "the key has no such version")),
            None => Err(refusal(RefusalKind::NoSuchKey, "the key has no object")),
            Some(found) if found.row.marker => Err(refusal(RefusalKind::DeleteMarker, "it is a delete marker")),
            Some(found) if change.request.is_some_and(|request| request != found.row.request) => {
                Err(refusal(RefusalKind::PreconditionFailed, "the object has been replaced"))
            }
            Some(found) => Ok(found),
        })
    }

    /// Queues the stripes of a write that a quota or a full queue refuses. As orphans they would take their space for weeks.
    pub(crate) fn refuse_body(&mut self, holder: Holder<'_>, body: &Body, why: Refusal) -> Result<Outcome, StateError> {
        // A write that only lacks room in this shard comes again.
        if let Body::Stripes(stripes) = body
            && why.kind != RefusalKind::TryAgain
        {
            if self.since_moves(body)? != Ok(None) {
                self.note_left();
            }
            self.doom(holder, stripes.iter().filter(|stripe| stripe.pack_offset.is_none()).cloned());
        }
        Ok(Outcome::Refused(why))
    }

    /// As [`Apply::check_body`], for an object or part of `size_bytes`; and that its envelope opens all of it.
    pub(crate) fn check_stored(&self, stored: Stored<'_>, size_bytes: u64) -> Result<(), Refusal> {
        let invalid = |text: String| refusal(RefusalKind::Invalid, text);
        if !stored.body.is_sealed_with(stored.envelope.map(|envelope| envelope.key)) {
            return Err(invalid("the bytes are not sealed as their envelope says".into()));
        }
        let stored_bytes = stored.compression.map_or(Ok(size_bytes), |frames| frames.stored_bytes(size_bytes));
        self.check_body(stored.body, stored_bytes.map_err(|error| invalid(error.to_string()))?)
    }

    /// Checks that a body is possible for its size and that its writers are not fenced.
    pub(crate) fn check_body(&self, body: &Body, size_bytes: u64) -> Result<(), Refusal> {
        let invalid = |text: &str| Err(refusal(RefusalKind::Invalid, text));
        if self.follows(RULES_STRICT)
            && let Err(error) = body.check(size_bytes)
        {
            return invalid(&format!("the body is impossible: {error}"));
        }
        match body {
            Body::Inline(bytes) if bytes.len() > INLINE_ROW_BYTES_MAX => invalid("too many bytes for a row"),
            Body::Inline(bytes) if bytes.len() as u64 != size_bytes => invalid("size and inline bytes differ"),
            Body::Inline(_) => Ok(()),
            Body::Sealed(_) => body.check(size_bytes).or_else(|error| invalid(&error.to_string())),
            Body::Parts(_) => invalid("parts come from CompleteUpload alone"),
            Body::Packed(_) => invalid("members of packs come from a switch alone"),
            Body::Stripes(stripes) => {
                let sound = |stripe: &StripeRef| stripe.pack_offset.is_some() || stripe.fragment_payload_bytes > 0;
                if !stripes.iter().all(sound) {
                    return invalid("a stripe without payload");
                }
                let packed = stripes.iter().any(|stripe| stripe.pack_offset.is_some());
                let held: u64 = stripes.iter().map(StripeRef::object_bytes).fold(0, u64::saturating_add);
                if !packed && held != size_bytes {
                    return invalid("size and stripes differ");
                }
                stripes.iter().try_for_each(|stripe| self.check_fence(stripe.stripe.writer()))
            }
        }
    }
}
