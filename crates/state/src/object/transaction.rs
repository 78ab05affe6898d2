//! Transactions over several keys of an atomic bucket: all steps take effect in one commit, or none does.

use super::objects::check_expectation;
use super::stripe_holder::Holder;
use super::version_lookup::Version;
use crate::StateError;
use crate::bucket::quotas::Change;
use crate::events::Subject;
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::store::row_keys;
use crate::store::{Family, View};
use plinth_env::{InjectedFault, injected};
use plinth_protocol::events::EventKind;
use plinth_protocol::meta::{
    Abort, CopyStep, Outcome, PutObject, RefusalKind, RenameStep, Step, StepResult, StepSource, Transaction, WriteKind,
};
use plinth_protocol::object::{Body, Home, ObjectBody, ObjectRow, PART_NUMBER_MAX};
use plinth_protocol::{BucketId, RequestId};

impl<V: View> Apply<'_, V> {
    pub(crate) fn transact(&mut self, request: RequestId, transaction: &Transaction) -> Result<Outcome, StateError> {
        let Transaction { bucket, steps } = transaction;
        decided!(self.bucket(*bucket));
        if !self.rules(*bucket)?.atomic {
            return Ok(refuse(RefusalKind::Invalid, "the bucket is not atomic"));
        }
        // A single step that is refused has changed nothing.
        let savepoint = (steps.len() > 1).then(|| self.savepoint());
        let (mut results, parts_before) = (Vec::with_capacity(steps.len()), self.parts_read);
        for (step, next) in (0..).zip(steps) {
            let mut outcome = self.take_step(request, *bucket, next)?;
            if self.parts_read - parts_before > usize::from(PART_NUMBER_MAX) {
                outcome = refuse(RefusalKind::LimitExceeded, "The uploads have more than 10,000 parts together.");
            }
            match outcome {
                Outcome::Refused(refusal) => {
                    if let Some(savepoint) = savepoint.filter(|_| !injected(InjectedFault::CommitPartly)) {
                        self.roll_back(savepoint);
                    }
                    return Ok(Outcome::Aborted(Abort { step, refusal }));
                }
                Outcome::Object(row) => results.push(StepResult { etag: Some(row.etag) }),
                _ => results.push(StepResult { etag: None }),
            }
        }
        Ok(Outcome::Committed(results))
    }

    fn take_step(&mut self, request: RequestId, bucket: BucketId, step: &Step) -> Result<Outcome, StateError> {
        match step {
            Step::Complete(complete) if complete.bucket == bucket => {
                // The answer that a finished upload gives again would pass for an effect.
                if self.open_upload(bucket, &complete.key, complete.upload)?.is_none() {
                    return Ok(refuse(RefusalKind::NoSuchUpload, "the upload was completed, aborted, or never was"));
                }
                self.complete_upload(request, complete)
            }
            Step::Delete(delete) if delete.bucket == bucket => self.delete_object(request, delete),
            Step::Copy(copy) => self.copy(request, bucket, copy),
            Step::Rename(rename) => self.rename(request, bucket, rename),
            Step::Complete(_) | Step::Delete(_) => Ok(refuse(RefusalKind::Invalid, "a step is for another bucket")),
        }
    }

    fn source(&self, bucket: BucketId, source: &StepSource) -> Decided<ObjectRow> {
        Ok(match self.read::<ObjectRow>(Family::Objects, &row_keys::object(bucket, &source.key))? {
            Some(row) if row.request == source.request && row.modified == source.modified => Ok(row),
            Some(_) => Err(refusal(RefusalKind::SourceChanged, "the source has been replaced")),
            None => Err(refusal(RefusalKind::SourceChanged, "the source has gone")),
        })
    }

    fn copy(&mut self, request: RequestId, bucket: BucketId, copy: &CopyStep) -> Result<Outcome, StateError> {
        let source = decided!(self.source(bucket, &copy.source));
        let place = Holder::of_object(bucket, &copy.source.key, &source).row();
        let Some(old) = self.read::<ObjectBody>(Family::Bodies, &place)? else {
            return Ok(refuse(RefusalKind::Invalid, "the source has no body"));
        };
        let body = match (copy.body.clone(), &old.body) {
            (Some(body), _) => {
                ObjectBody { body, envelope: copy.envelope.clone(), compression: copy.compression.clone(), ..old }
            }
            // Two rows never refer to one stripe, or to one DEK.
            (None, Body::Inline(_)) if old.envelope.is_none() => old,
            (None, _) => return Ok(refuse(RefusalKind::Invalid, "the copy has no bytes")),
        };
        let put = PutObject {
            bucket,
            key: copy.key.clone(),
            size_bytes: source.size_bytes,
            etag: copy.etag.clone(),
            checksum: copy.checksum.clone(),
            body,
            expectation: copy.expectation.clone(),
            acl: copy.acl.clone(),
            version: Some(copy.version),
            tags: source.tags,
            lock: None,
            via: Some(WriteKind::Copy),
            replica: None,
            class: Default::default(),
        };
        let current = self.read(Family::Objects, &row_keys::object(bucket, &copy.key))?;
        self.write_object(request, &put, current)
    }

    fn rename(&mut self, request: RequestId, bucket: BucketId, rename: &RenameStep) -> Result<Outcome, StateError> {
        let (from, to) = (&rename.source.key, &rename.key);
        let source = decided!(self.source(bucket, &rename.source));
        let Some(id) = source.body_id().filter(|_| from != to) else {
            return Ok(refuse(RefusalKind::Invalid, "the object can't be given that key"));
        };
        let replaced: Option<ObjectRow> = self.read(Family::Objects, &row_keys::object(bucket, to))?;
        if let Err(refusal) = check_expectation(rename.expectation.as_ref(), replaced.as_ref().map(|row| &row.etag)) {
            return Ok(Outcome::Refused(refusal));
        }
        decided!(self.announce(bucket, to, EventKind::Copy, Subject::Object(&source)));
        decided!(self.announce(bucket, from, EventKind::Deleted, Subject::Removed(None)));
        decided!(self.charge(bucket, Change::of_object(replaced.as_ref(), None)));
        if let Some(replaced) = replaced {
            self.destroy(bucket, to, &Version::current(replaced))?;
        }
        let home = Home { key: Some(source.home_key(from)).filter(|home| home != to).map(str::to_owned), id };
        let (made, home) = (Some(source.made()), Some(Box::new(home)));
        let row = ObjectRow { modified: self.now, request, made, home, acl: rename.acl.clone(), ..source };
        self.batch.delete(Family::Objects, row_keys::object(bucket, from));
        self.put(Family::Objects, row_keys::object(bucket, to), &row);
        Ok(Outcome::Object(row))
    }
}
