//! Applies the commands of S3 multipart uploads in an object shard: creates an upload, records its parts, and completes
//! or aborts it.
//!
//! Part rows are keyed by upload, and stay there when the upload becomes an object: Complete writes the object's two
//! rows and moves no data. An upload can have 10,000 parts, and the work of one log entry is bounded.

use super::objects::{Stored, check_expectation, same_etag};
use super::stripe_holder::Holder;
use super::{multipart_hashes, version_lookup};
use crate::StateError;
use crate::bucket::quotas::Change;
use crate::events::Subject;
use crate::machine::apply::{Apply, Decided, count_down, count_up, decided, refusal, refuse};
use crate::store::{Family, KeyRange, View};
use crate::store::{row_keys, rows};
use bytes::Bytes;
use plinth_protocol::events::EventKind;
use plinth_protocol::frame::SEAL_BYTES;
use plinth_protocol::keys::encryption::Envelope;
use plinth_protocol::meta::{
    AbortUpload, CompletePart, CompleteUpload, CreateUpload, Outcome, PutPart, RULES_STRICT, Refusal, RefusalKind,
};
use plinth_protocol::object::checksum;
use plinth_protocol::object::{
    Body, Checksum, ChecksumAlgorithm, ChecksumKind, Etag, OBJECT_BYTES_MAX, ObjectBody, ObjectRow, PART_NUMBER_MAX,
    PartRow, PartSpan, UploadRow, check_key,
};
use plinth_protocol::replication::Replica;
use plinth_protocol::wire::{Fields, Record, Wire, WireError};
use plinth_protocol::{BucketId, RequestId, UploadId, VersionId};
use std::collections::BTreeMap;

/// Smallest part but the last, in bytes (S3).
pub(crate) const PART_BYTES_MIN: u64 = 5 << 20;

fn no_such_upload() -> Outcome {
    refuse(RefusalKind::NoSuchUpload, "the upload was completed, aborted, or never was")
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn create_upload(&mut self, request: RequestId, create: &CreateUpload) -> Result<Outcome, StateError> {
        decided!(self.bucket(create.bucket));
        if check_key(&create.key).is_err() {
            return Ok(refuse(RefusalKind::Invalid, "a key has 1 to 1,024 bytes"));
        }
        let kind = match (create.algorithm, create.kind) {
            (Some(algorithm), asked) => match checksum::kind_of(algorithm, asked) {
                Some(kind) => Some(kind),
                None => {
                    return Ok(refuse(RefusalKind::InvalidChecksum, "algorithm and checksum type do not go together"));
                }
            },
            (None, Some(_)) => return Ok(refuse(RefusalKind::InvalidChecksum, "a checksum type without algorithm")),
            (None, None) => None,
        };
        let taken = || Ok(refuse(RefusalKind::AlreadyExists, "the upload id is taken"));
        if let Some(replica) = &create.replica {
            return self.create_replica_upload(request, create, replica, kind);
        }
        if let Some(open) = self.open_upload(create.bucket, &create.key, create.upload)? {
            return if open.request == request { Ok(Outcome::Done) } else { taken() };
        }
        // Rows of an upload of this id wait to be taken apart, or are those of the object that it became.
        if self.follows(RULES_STRICT) && self.has_rows(create.bucket, &create.key, create.upload)? {
            return taken();
        }
        self.begin_upload(request, create, kind)
    }

    /// Opens the upload of a replica. One that an earlier try has left goes on, with the tags and the lock of now.
    fn create_replica_upload(
        &mut self,
        request: RequestId,
        create: &CreateUpload,
        replica: &Replica,
        kind: Option<ChecksumKind>,
    ) -> Result<Outcome, StateError> {
        let (bucket, key) = (create.bucket, &create.key);
        let lock = self.running_lock(create.lock.as_deref());
        let is_known = decided!(self.known_replica(bucket, key, replica)).is_some();
        match self.open_upload(bucket, key, create.upload)? {
            Some(open) if open.replica.is_some() && !is_known => {
                decided!(self.check_new_lock(bucket, lock.as_deref()));
                let row = UploadRow { tags: create.tags.clone(), lock, replica: create.replica.clone(), ..open };
                self.put(Family::Uploads, row_keys::upload(bucket, key, create.upload), &row);
                Ok(Outcome::Done)
            }
            _ if is_known || self.has_rows(bucket, key, create.upload)? => {
                Ok(refuse(RefusalKind::SourceChanged, "the id of the version is in use"))
            }
            _ => self.begin_upload(request, &CreateUpload { lock, ..create.clone() }, kind),
        }
    }

    fn begin_upload(
        &mut self,
        request: RequestId,
        create: &CreateUpload,
        kind: Option<ChecksumKind>,
    ) -> Result<Outcome, StateError> {
        let key = row_keys::upload(create.bucket, &create.key, create.upload);
        decided!(self.check_new_lock(create.bucket, create.lock.as_deref()));
        let opened = decided!(self.bucket(create.bucket)).record.opened;
        let row = UploadRow {
            counted: None,
            initiated: self.now.max(opened),
            headers: create.headers.clone(),
            algorithm: create.algorithm,
            kind,
            request,
            acl: create.acl.clone(),
            initiator: create.initiator.clone(),
            tags: create.tags.clone(),
            lock: create.lock.clone(),
            envelope: create.envelope.clone(),
            replica: create.replica.clone(),
            class: create.class,
        };
        self.put(Family::Uploads, key, &row);
        count_up(&mut self.shard.record.uploads, 1);
        Ok(Outcome::Done)
    }

    /// Returns whether anything of the key has this upload id.
    pub(crate) fn has_rows(&self, bucket: BucketId, key: &str, upload: UploadId) -> Result<bool, StateError> {
        Ok(version_lookup::finished(self, bucket, key, upload)?.is_some()
            || self.get(Family::Uploads, &row_keys::upload(bucket, key, upload))?.is_some()
            || self.is_discarded(bucket, key, upload)?)
    }

    pub(crate) fn put_part(&mut self, request: RequestId, put: &PutPart) -> Result<Outcome, StateError> {
        decided!(self.bucket(put.bucket));
        if put.number == 0 || put.number > PART_NUMBER_MAX {
            return Ok(refuse(RefusalKind::Invalid, "part numbers are 1 to 10,000"));
        }
        let Some(upload) = self.open_upload(put.bucket, &put.key, put.upload)? else {
            return Ok(no_such_upload());
        };
        if let Err(refusal) = check_part(&upload, &put.part) {
            return Ok(Outcome::Refused(refusal));
        }
        if let Err(refusal) =
            self.check_stored(Stored::of_part(&put.part, upload.envelope.as_deref()), put.part.size_bytes)
        {
            return Ok(Outcome::Refused(refusal));
        }
        let moved = decided!(self.since_moves(&put.part.body));
        let holder = Holder::of_part(put.bucket, &put.key, put.upload, put.number);
        let key = holder.row();
        let old: Option<PartRow> = self.read(Family::Parts, &key)?;
        // A late copy of the same request: its stripes are the ones referred to, not garbage.
        if let Some(own) = old.as_ref().filter(|old| old.request == request) {
            return Ok(Outcome::Part(own.clone()));
        }
        if let Err(refusal) = self.charge_part(put.bucket, &put.key, put.upload, old.as_ref(), put.part.size_bytes)? {
            return self.refuse_body(holder, &put.part.body, refusal);
        }
        if let Some(old) = old {
            self.free(holder, &old.body)?;
        }
        let mut row = PartRow { modified: self.now, request, ..put.part.clone() };
        row.body = moved.unwrap_or(row.body);
        self.put(Family::Parts, key, &row);
        self.track_stripes(holder, &row.body);
        Ok(Outcome::Part(row))
    }

    pub(crate) fn abort_upload(&mut self, abort: &AbortUpload) -> Result<Outcome, StateError> {
        decided!(self.bucket(abort.bucket));
        let Some(upload) = self.open_upload(abort.bucket, &abort.key, abort.upload)? else {
            return Ok(no_such_upload());
        };
        decided!(self.charge_end(abort.bucket, &upload, Change::default()));
        self.drop_upload(abort.bucket, &abort.key, abort.upload)?;
        Ok(Outcome::Done)
    }

    /// Removes an open upload with its parts.
    pub(crate) fn drop_upload(&mut self, bucket: BucketId, key: &str, upload: UploadId) -> Result<(), StateError> {
        self.drop_parts(bucket, key, upload)?;
        self.batch.delete(Family::Uploads, row_keys::upload(bucket, key, upload));
        count_down(&mut self.shard.record.uploads, 1);
        Ok(())
    }

    /// Returns the row of an open upload. One from before its bucket was opened last has been dropped with the
    /// bucket, also where its row still waits to be taken apart.
    pub(crate) fn open_upload(
        &mut self,
        bucket: BucketId,
        key: &str,
        upload: UploadId,
    ) -> Result<Option<UploadRow>, StateError> {
        let opened = self.bucket(bucket)?.ok().map(|row| row.record.opened);
        let row: Option<UploadRow> = self.read(Family::Uploads, &row_keys::upload(bucket, key, upload))?;
        Ok(row.filter(|row| opened.is_some_and(|opened| row.initiated >= opened)))
    }

    pub(crate) fn complete_upload(
        &mut self,
        request: RequestId,
        complete: &CompleteUpload,
    ) -> Result<Outcome, StateError> {
        decided!(self.bucket(complete.bucket));
        let key = row_keys::upload(complete.bucket, &complete.key, complete.upload);
        let list = multipart_hashes::list_hash(complete);
        let Some(upload) = self.open_upload(complete.bucket, &complete.key, complete.upload)? else {
            // M5: the same list gets the same answer, another one none.
            let first = self.remembered(row_keys::OutcomeKind::Upload, complete.upload.0)?;
            // The list of an encrypted upload is remembered without its checksums.
            let is_bare = |first: &rows::Remembered| {
                matches!(&first.outcome, Outcome::Object(row) if row.encryption.is_some())
                    && first.parameters == Some(multipart_hashes::list_hash(&without_checksums(complete)))
            };
            let same = self.valid(&first).filter(|first| first.parameters == Some(list) || is_bare(first));
            return Ok(same.map_or_else(no_such_upload, |first| first.outcome.clone()));
        };
        let (listed, unlisted) = decided!(self.listed_parts(complete));
        let replica = upload.replica.as_deref();
        decided!(self.check_writer(complete.bucket, replica));
        let size_bytes = decided!(Ok::<_, StateError>(check_sizes(&listed, complete.size_bytes)));
        let checksum = match object_checksum(&upload, complete, &listed) {
            Ok(checksum) => checksum,
            Err(refusal) => return Ok(Outcome::Refused(refusal)),
        };
        let old: Option<ObjectRow> = self.read(Family::Objects, &row_keys::object(complete.bucket, &complete.key))?;
        let current: Option<&Etag> = old.as_ref().map(|row| &row.etag);
        if let Err(refusal) = check_expectation(complete.expectation.as_ref(), current) {
            return Ok(Outcome::Refused(refusal));
        }
        let succession = decided!(self.succession_of(complete.bucket, &complete.key, old, replica));
        let etag = multipart_hashes::etag(listed.iter().map(|part| &part.row.md5));
        let mut row = ObjectRow {
            checksum,
            upload: Some(complete.upload),
            acl: upload.acl.clone(),
            tags: upload.tags.clone(),
            class: upload.class,
            encryption: upload.envelope.as_deref().map(Envelope::encryption),
            lock: self.written_lock(complete.bucket, upload.lock.as_deref())?,
            ..ObjectRow::new(size_bytes, etag, succession.modified, request)
        };
        crate::replication::replicas::adopt(&mut row, replica);
        decided!(self.identify(complete.bucket, &complete.key, &mut row, Some(VersionId(complete.upload.0))));
        decided!(self.announce(complete.bucket, &complete.key, EventKind::Complete, Subject::Object(&row)));
        decided!(self.charge_end(complete.bucket, &upload, succession.change(size_bytes)));
        // A gateway can't tell whether a finished upload has hidden its checksums, so a repetition comes without them.
        let list =
            if upload.envelope.is_some() { multipart_hashes::list_hash(&without_checksums(complete)) } else { list };
        let body = ObjectBody {
            headers: upload.headers,
            body: Body::Parts(spans(&listed)),
            envelope: upload.envelope,
            compression: None,
        };
        self.publish(complete.bucket, &complete.key, succession, &row, &body)?;
        self.drop_unlisted(complete.bucket, &complete.key, complete.upload, &unlisted)?;
        self.batch.delete(Family::Uploads, key);
        count_down(&mut self.shard.record.uploads, 1);
        let outcome = Outcome::Object(row);
        self.remember_upload(complete.upload, list, &outcome)?;
        Ok(outcome)
    }

    /// Finds the parts that a Complete names, in its order (M3), and the numbers of the others.
    fn listed_parts(&mut self, complete: &CompleteUpload) -> Decided<(Vec<Listed>, Vec<u16>)> {
        if complete.parts.is_empty() {
            return Ok(Err(refusal(RefusalKind::InvalidPart, "no parts are named")));
        }
        if !complete.parts.is_sorted_by(|one, next| one.number < next.number) {
            return Ok(Err(refusal(RefusalKind::InvalidPartOrder, "part numbers do not ascend")));
        }
        let (mut rows, mut unlisted) = (BTreeMap::new(), Vec::new());
        let range = KeyRange::of_prefix(&row_keys::upload(complete.bucket, &complete.key, complete.upload));
        self.each(Family::Parts, &range, |place, row| {
            let number = row_keys::parse_part_number(place).map_err(rows::unreadable(Family::Parts))?;
            match complete.parts.binary_search_by_key(&number, |part| part.number) {
                Ok(_) => drop(rows.insert(number, PartHead::decode(row).map_err(rows::unreadable(Family::Parts))?)),
                Err(_) => unlisted.push(number),
            }
            Ok(true)
        })?;
        self.parts_read += rows.len() + unlisted.len();
        let mut find = |part: &CompletePart| {
            let invalid = |text: &str| refusal(RefusalKind::InvalidPart, format!("part {}: {text}", part.number));
            let row = rows.remove(&part.number).ok_or_else(|| invalid("never uploaded"))?;
            if !same_etag(&part.etag, &Etag { md5: row.md5, parts: None }) {
                return Err(invalid("has another ETag"));
            }
            let stored = row.checksum.as_ref().map(|checksum| &checksum.value);
            if part.checksum.as_ref().is_some_and(|stated| Some(stated) != stored) {
                return Err(invalid("has another checksum"));
            }
            Ok(Listed { number: part.number, row })
        };
        let listed: Result<Vec<Listed>, Refusal> = complete.parts.iter().map(&mut find).collect();
        Ok(listed.map(|listed| (listed, unlisted)))
    }
}

/// What a Complete needs of a part's row: all but where its bytes are, which may be thousands of stripes.
pub(crate) struct PartHead {
    pub size_bytes: u64,
    pub md5: [u8; 16],
    checksum: Option<Checksum>,
}

impl PartHead {
    pub(crate) fn decode(row: &[u8]) -> Result<Self, WireError> {
        let (mut size_bytes, mut md5, mut checksum) = (None, None, None);
        let mut fields = Fields::new(rows::fields(row)?);
        while let Some(field) = fields.next()? {
            match field.tag {
                1 => size_bytes = Some(u64::decode(field.value)?),
                2 => md5 = Some(<[u8; 16]>::decode(field.value)?),
                4 => checksum = Some(Checksum::decode(field.value)?),
                tag if !field.ignorable && !PartRow::TAGS.contains(&tag) => return Err(WireError::UnknownField(tag)),
                _ => {}
            }
        }
        let size_bytes = size_bytes.ok_or(WireError::MissingField(1))?;
        Ok(PartHead { size_bytes, md5: md5.ok_or(WireError::MissingField(2))?, checksum })
    }
}

/// A part that a Complete names, and its row.
struct Listed {
    number: u16,
    row: PartHead,
}

fn without_checksums(complete: &CompleteUpload) -> CompleteUpload {
    let parts = complete.parts.iter().map(|part| CompletePart { checksum: None, ..part.clone() }).collect();
    CompleteUpload { parts, ..complete.clone() }
}

/// Returns whether the checksums of an upload are sealed, so that only gateways can judge them.
fn hides_digests(upload: &UploadRow) -> bool {
    upload.envelope.as_ref().is_some_and(|envelope| envelope.hides_digests)
}

fn check_part(upload: &UploadRow, part: &PartRow) -> Result<(), Refusal> {
    let invalid = |text: &str| Err(refusal(RefusalKind::InvalidChecksum, text));
    let seal_bytes = if hides_digests(upload) { SEAL_BYTES } else { 0 };
    match (&part.checksum, upload.algorithm) {
        (None, Some(_)) => invalid("the upload wants a checksum with every part"),
        (Some(given), Some(wanted)) if given.algorithm != wanted => {
            invalid("the upload has another checksum algorithm")
        }
        (Some(given), _) if given.value.len() != checksum::value_bytes(given.algorithm) + seal_bytes => {
            invalid("the checksum has a wrong length")
        }
        _ => Ok(()),
    }
}

/// Judges part sizes (M1) and returns the object's.
fn check_sizes(listed: &[Listed], stated: Option<u64>) -> Result<u64, Refusal> {
    let front = listed.split_last().map_or(&[][..], |(_, front)| front);
    if let Some(small) = front.iter().find(|part| part.row.size_bytes < PART_BYTES_MIN) {
        return Err(refusal(RefusalKind::PartTooSmall, format!("part {} is below 5 MiB", small.number)));
    }
    let size = listed.iter().map(|part| part.row.size_bytes).fold(0, u64::saturating_add);
    if size > OBJECT_BYTES_MAX {
        return Err(refusal(RefusalKind::ObjectTooLarge, "an object has at most 48.8 TiB"));
    }
    if stated.is_some_and(|stated| stated != size) {
        return Err(refusal(RefusalKind::SizeMismatch, format!("the parts hold {size} bytes")));
    }
    Ok(size)
}

/// Works out the object's checksum, and compares it with what the client states (K2, K3).
fn object_checksum(
    upload: &UploadRow,
    complete: &CompleteUpload,
    listed: &[Listed],
) -> Result<Option<Checksum>, Refusal> {
    let invalid = |text: &str| Err(refusal(RefusalKind::InvalidChecksum, text));
    if hides_digests(upload) {
        return Ok(complete.checksum.clone());
    }
    let Some((algorithm, kind)) = effective_algorithm(upload, listed) else {
        if complete.checksum.is_some() {
            return invalid("the parts were uploaded without such a checksum");
        }
        return Ok(None);
    };
    let named = || complete.parts.iter().all(|part| part.checksum.is_some());
    if upload.algorithm.is_some() && kind == ChecksumKind::Composite && !named() {
        return invalid("every part's checksum must be named");
    }
    let values: Option<Vec<(u64, &[u8])>> = listed
        .iter()
        .map(|part| part.row.checksum.as_ref().map(|checksum| (part.row.size_bytes, &checksum.value[..])))
        .collect();
    let Some(values) = values else {
        return invalid("a part was uploaded without checksum");
    };
    let sum = checksum::of_parts(algorithm, kind, &values);
    match &complete.checksum {
        Some(stated) if stated.algorithm != algorithm => invalid("the upload has another checksum algorithm"),
        Some(stated) if !agrees(stated, &sum) => {
            Err(refusal(RefusalKind::BadDigest, "the stated checksum is not that of the parts"))
        }
        _ => Ok(Some(sum)),
    }
}

fn agrees(stated: &Checksum, sum: &Checksum) -> bool {
    stated.kind == sum.kind && stated.value == sum.value && stated.parts.is_none_or(|parts| Some(parts) == sum.parts)
}

/// Returns the algorithm and kind of the object's checksum: the upload's, or CRC-64/NVME where the
/// upload names none and every part carries it.
fn effective_algorithm(upload: &UploadRow, listed: &[Listed]) -> Option<(ChecksumAlgorithm, ChecksumKind)> {
    if let Some(algorithm) = upload.algorithm {
        return checksum::kind_of(algorithm, upload.kind).map(|kind| (algorithm, kind));
    }
    let plain = |part: &Listed| {
        part.row.checksum.as_ref().is_some_and(|checksum| checksum.algorithm == ChecksumAlgorithm::Crc64Nvme)
    };
    listed.iter().all(plain).then_some((ChecksumAlgorithm::Crc64Nvme, ChecksumKind::FullObject))
}

fn spans(listed: &[Listed]) -> Vec<PartSpan> {
    let value = |part: &Listed| part.row.checksum.as_ref().map(|checksum| Bytes::clone(&checksum.value));
    listed
        .iter()
        .map(|part| PartSpan { number: part.number, size_bytes: part.row.size_bytes, checksum: value(part), md5: None })
        .collect()
}
