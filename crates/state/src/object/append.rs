//! Appends to an object. The object is stored as a multipart object and gains one part; the rows of earlier parts do
//! not change.

use super::multipart_hashes;
use super::objects::{Stored, check_expectation};
use super::stripe_holder::Holder;
use super::uploads::PartHead;
use crate::StateError;
use crate::bucket::quotas::Change;
use crate::events::Subject;
use crate::machine::apply::{Apply, Decided, count_up, decided, refusal, refuse};
use crate::store::{Family, View};
use crate::store::{row_keys, rows};
use plinth_protocol::events::EventKind;
use plinth_protocol::keys::encryption::Envelope;
use plinth_protocol::meta::{AppendObject, Outcome, Refusal, RefusalKind};
use plinth_protocol::object::checksum;
use plinth_protocol::object::{
    Body, Checksum, ChecksumKind, OBJECT_BYTES_MAX, ObjectBody, ObjectRow, PartRow, PartSpan,
};
use plinth_protocol::{RequestId, VersionId};

/// Parts that are about to be stored, with their numbers.
type NewParts = Vec<(u16, PartRow)>;

fn span((number, part): &(u16, PartRow)) -> PartSpan {
    let checksum = part.checksum.as_ref().map(|checksum| checksum.value.clone());
    PartSpan { number: *number, size_bytes: part.size_bytes, checksum, md5: Some(part.md5) }
}

/// Returns the checksum of an object that has `spans` once a part is added; none unless the part has one that fits.
fn extended(whole: Option<&Checksum>, size_bytes: u64, part: &PartRow, spans: &[PartSpan]) -> Option<Checksum> {
    let (whole, added) = whole.zip(part.checksum.as_ref())?;
    let kind = checksum::kind_of(whole.algorithm, Some(whole.kind)).filter(|_| added.algorithm == whole.algorithm)?;
    let values: Vec<(u64, &[u8])> = match kind {
        ChecksumKind::FullObject => vec![(size_bytes, &whole.value), (part.size_bytes, &added.value)],
        ChecksumKind::Composite => {
            spans.iter().map(|span| Some((span.size_bytes, span.checksum.as_deref()?))).collect::<Option<_>>()?
        }
    };
    let fit = values.iter().all(|(_, value)| value.len() == checksum::value_bytes(whole.algorithm));
    fit.then(|| checksum::of_parts(whole.algorithm, kind, &values))
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn append_object(&mut self, request: RequestId, append: &AppendObject) -> Result<Outcome, StateError> {
        decided!(self.bucket(append.bucket));
        if self.rules(append.bucket)?.versioning.is_some() {
            return Ok(refuse(RefusalKind::WrongBucketState, "A bucket with versioning takes no appends."));
        }
        let current: Option<ObjectRow> = self.read(Family::Objects, &row_keys::object(append.bucket, &append.key))?;
        if let Err(refusal) = check_expectation(append.expectation.as_ref(), current.as_ref().map(|row| &row.etag)) {
            return Ok(Outcome::Refused(refusal));
        }
        if current.as_ref().is_some_and(|row| row.link.is_some()) {
            return Ok(refuse(RefusalKind::WrongBucketState, "The object shares its data with a snapshot."));
        }
        if current.as_ref().map_or(0, |row| row.size_bytes) != append.offset {
            return Ok(refuse(RefusalKind::WrongOffset, "the object has another size"));
        }
        if current.as_ref().map(|row| (row.request, row.modified)) != append.base {
            return Ok(refuse(RefusalKind::SourceChanged, "the object has been replaced"));
        }
        let Some(size_bytes) =
            append.offset.checked_add(append.part.size_bytes).filter(|size| *size <= OBJECT_BYTES_MAX)
        else {
            return Ok(refuse(RefusalKind::ObjectTooLarge, "an object has at most 48.8 TiB"));
        };
        let parts = decided!(self.new_parts(request, append));
        let outcome = match current {
            Some(row) if row.upload.is_some() => self.extend(request, append, row, size_bytes, parts),
            current => self.begin_parts(request, append, current, size_bytes, parts),
        }?;
        if let Outcome::Object(row) = &outcome {
            self.raise(append.bucket, &append.key, EventKind::Put, Subject::Object(row))?;
        }
        Ok(outcome)
    }

    fn new_parts(&mut self, request: RequestId, append: &AppendObject) -> Decided<NewParts> {
        let mut parts = NewParts::new();
        for (number, part) in append.head.iter().map(|head| (1, head)).chain([(append.number, &append.part)]) {
            if let Err(refusal) = self.check_stored(Stored::of_part(part, None), part.size_bytes) {
                return Ok(Err(refusal));
            }
            let body = match self.since_moves(&part.body)? {
                Ok(moved) => moved.unwrap_or_else(|| part.body.clone()),
                Err(refusal) => return Ok(Err(refusal)),
            };
            parts.push((number, PartRow { modified: self.now, request, body, ..part.clone() }));
        }
        Ok(Ok(parts))
    }

    /// Makes a multipart object in the place of a plain one, or of none.
    fn begin_parts(
        &mut self,
        request: RequestId,
        append: &AppendObject,
        current: Option<ObjectRow>,
        size_bytes: u64,
        parts: NewParts,
    ) -> Result<Outcome, StateError> {
        let AppendObject { bucket, ref key, upload, .. } = *append;
        let is_whole = append.head.as_ref().map_or(0, |head| head.size_bytes) == append.offset;
        if !is_whole || usize::from(append.number) != parts.len() || self.has_rows(bucket, key, upload)? {
            return Ok(refuse(RefusalKind::Invalid, "the parts do not make the object"));
        }
        let spans: Vec<PartSpan> = parts.iter().map(span).collect();
        let etag = multipart_hashes::etag(parts.iter().map(|(_, part)| &part.md5));
        let mut row = ObjectRow { upload: Some(upload), ..ObjectRow::new(size_bytes, etag, self.now, request) };
        row.checksum = match &append.head {
            Some(head) => extended(head.checksum.as_ref(), head.size_bytes, &append.part, &spans),
            None => append.part.checksum.clone(),
        };
        // Each appended part has its own DEK. The object's envelope tells its kind of encryption.
        let envelope = append.part.envelope.clone();
        if append.head.as_ref().is_some_and(|head| head.envelope.is_some() != envelope.is_some()) {
            return Ok(refuse(RefusalKind::Invalid, "only one of the parts is encrypted"));
        }
        row.encryption = envelope.as_deref().map(Envelope::encryption);
        let mut headers = append.headers.clone();
        (row.acl, row.tags) = (append.acl.clone(), append.tags.clone());
        if let Some(old) = &current {
            (row.acl, row.tags, row.class) = (old.acl.clone(), old.tags.clone(), old.class);
            let body: Option<ObjectBody> = self.read(Family::Bodies, &Holder::of_object(bucket, key, old).row())?;
            let kind = |envelope: &Option<Box<Envelope>>| envelope.as_ref().map(|it| it.kms.clone());
            // Neither the request nor the time of an object tells that it has been encrypted otherwise.
            if body.as_ref().is_some_and(|body| body.envelope.is_some() && kind(&body.envelope) != kind(&envelope)) {
                return Ok(refuse(RefusalKind::SourceChanged, "the object's encryption has changed"));
            }
            headers = body.map_or(headers, |body| body.headers);
        }
        decided!(self.identify(bucket, key, &mut row, Some(VersionId(upload.0))));
        let succession = self.succession(bucket, key, current)?;
        if let Err(refusal) = self.admit_append(append, succession.change(size_bytes))? {
            return self.refuse_parts(key, append, refusal);
        }
        let body = ObjectBody { headers, body: Body::Parts(spans), envelope, compression: None };
        self.publish(bucket, key, succession, &row, &body)?;
        self.put_parts(key, append, &parts);
        Ok(Outcome::Object(row))
    }

    /// Adds a part to a multipart object.
    fn extend(
        &mut self,
        request: RequestId,
        append: &AppendObject,
        old: ObjectRow,
        size_bytes: u64,
        parts: NewParts,
    ) -> Result<Outcome, StateError> {
        let holder = Holder::of_object(append.bucket, &append.key, &old);
        let Some(ObjectBody { headers, body: Body::Parts(mut spans), envelope, .. }) =
            self.read(Family::Bodies, &holder.row())?
        else {
            return Ok(refuse(RefusalKind::Invalid, "the object has no parts"));
        };
        let follows = spans.last().is_some_and(|last| last.number < append.number);
        if !follows || old.upload != Some(append.upload) || append.head.is_some() {
            return Ok(refuse(RefusalKind::Invalid, "the part does not follow those of the object"));
        }
        if envelope.is_some() && append.part.envelope.is_none() {
            return Ok(refuse(RefusalKind::SourceChanged, "the object has been encrypted"));
        }
        decided!(self.add_md5s(holder.key, append, &mut spans));
        if let Err(refusal) = self.admit_append(append, Change::of_object(Some(&old), Some(size_bytes)))? {
            return self.refuse_parts(holder.key, append, refusal);
        }
        spans.extend(parts.iter().map(span));
        let md5s: Vec<[u8; 16]> = spans.iter().filter_map(|span| span.md5).collect();
        let row = ObjectRow {
            size_bytes,
            etag: multipart_hashes::etag(md5s.iter()),
            checksum: extended(old.checksum.as_ref(), old.size_bytes, &append.part, &spans),
            modified: self.now,
            made: Some(old.made()),
            request,
            ..old.clone()
        };
        self.count_object(append.bucket, 0, append.part.size_bytes, count_up)?;
        self.count_class(append.bucket, row.class, append.part.size_bytes)?;
        self.put(Family::Objects, row_keys::object(append.bucket, &append.key), &row);
        self.put(
            Family::Bodies,
            holder.row(),
            &ObjectBody { headers, body: Body::Parts(spans), envelope, compression: None },
        );
        self.put_parts(holder.key, append, &parts);
        Ok(Outcome::Object(row))
    }

    /// Checks that the append's event has room, and charges its bytes.
    fn admit_append(&mut self, append: &AppendObject, change: Change) -> Decided<()> {
        match self.check_outbox(append.bucket, &append.key, EventKind::Put)? {
            Ok(()) => self.charge(append.bucket, change),
            full => Ok(full),
        }
    }

    /// Gives the spans of a completed upload the MD5s of their parts. Later appends need not read the parts again.
    fn add_md5s(&self, home: &str, append: &AppendObject, spans: &mut [PartSpan]) -> Decided<()> {
        // Parts that its Complete has left out may still have the new part's number, for a second or two.
        if self.is_discarded(append.bucket, home, append.upload)? {
            return Ok(Err(refusal(RefusalKind::SourceChanged, "the upload is still being taken apart")));
        }
        for span in spans.iter_mut().filter(|span| span.md5.is_none()) {
            let Some(row) =
                self.get(Family::Parts, &row_keys::part(append.bucket, home, append.upload, span.number))?
            else {
                return Ok(Err(refusal(RefusalKind::Invalid, "a part is missing")));
            };
            span.md5 = Some(PartHead::decode(&row).map_err(rows::unreadable(Family::Parts))?.md5);
        }
        Ok(Ok(()))
    }

    /// Queues the stripes of an append that a quota refuses.
    fn refuse_parts(&mut self, home: &str, append: &AppendObject, why: Refusal) -> Result<Outcome, StateError> {
        let holder = Holder::of_part(append.bucket, home, append.upload, append.number);
        if let Some(head) = &append.head {
            self.refuse_body(holder, &head.body, why.clone())?;
        }
        self.refuse_body(holder, &append.part.body, why)
    }

    fn put_parts(&mut self, home: &str, append: &AppendObject, parts: &NewParts) {
        for (number, part) in parts {
            let holder = Holder::of_part(append.bucket, home, append.upload, *number);
            self.put(Family::Parts, holder.row(), part);
            self.track_stripes(holder, &part.body);
        }
    }
}
