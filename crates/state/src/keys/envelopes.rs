//! An object shard's part in key rotation and crypto-shredding. It finds and replaces envelopes (wrapped data keys),
//! counts a bucket's contents for a shred, and enforces the bucket's minimum KEK version and its frozen or
//! shredded state (`gate`).
//!
//! Minimum version and gate have a row of their own, which stays when the bucket is closed, and may be written before
//! it is opened. The row of an open bucket has a copy of both, so that commits need no extra read.

use crate::StateError;
use crate::bucket::{point_in_time, snapshots};
use crate::machine::apply::{Apply, Decided, refusal, refuse};
use crate::object::lock;
use crate::store::row_keys;
use crate::store::rows::{self, BucketKeysRow, Kept};
use crate::store::{Cursor, Family, KeyRange, View};
use bytes::Bytes;
use plinth_protocol::BucketId;
use plinth_protocol::bucket::snapshots::{Derivation, OriginKind};
use plinth_protocol::keys::destruction::{Gate, SetGate, Survey, SurveyPage, SurveyQuery};
use plinth_protocol::keys::encryption::{Envelope, MinKekVersion};
use plinth_protocol::keys::rotation::{
    ENVELOPES_MAX, EnvelopesPage, EnvelopesQuery, Rewrap, Rewrapped, RowKind, RowPlace,
};
use plinth_protocol::meta::{
    Command, ImportCommand, JobCommand, ObjectChange, ObjectCommand, Outcome, RefusalKind, Step,
};
use plinth_protocol::object::{ObjectBody, ObjectRow, PartRow, UploadRow};
use plinth_protocol::wire::Record;

/// Most rows that one page reads; few in unit tests.
const PAGE_ROWS_MAX: usize = if cfg!(test) { 2 } else { 5_000 };
/// Most bytes of them, but for the last one.
const PAGE_BYTES_MAX: usize = 8 << 20;
/// Most bytes of the rows of one page's envelopes, but for the last one: replacing an envelope rewrites its row.
const REWRITTEN_BYTES_MAX: usize = 512 << 10;

fn table(kind: RowKind, bucket: BucketId) -> (Family, KeyRange) {
    let range = row_keys::prefix(bucket, "");
    match kind {
        RowKind::Upload => (Family::Uploads, range),
        RowKind::Part => (Family::Parts, range),
        RowKind::Body => (Family::Bodies, range),
        RowKind::Object => (Family::Objects, range),
        RowKind::History => (Family::Versions, KeyRange::of_prefix(&row_keys::in_history(&range.start))),
    }
}

/// Shows one page of a bucket's rows, kind after kind, for as long as `visit` wants more. Returns where the next one starts.
fn walk<V: View>(
    view: &V,
    bucket: BucketId,
    kinds: [RowKind; 3],
    after: Option<&RowPlace>,
    mut visit: impl FnMut(RowKind, &[u8], &[u8]) -> Result<bool, StateError>,
) -> Result<Option<RowPlace>, StateError> {
    let (mut count, mut bytes) = (0, 0);
    for kind in kinds.into_iter().filter(|kind| after.is_none_or(|after| after.kind <= *kind)) {
        let (family, mut range) = table(kind, bucket);
        if let Some(after) = after.filter(|after| after.kind == kind && range.contains(&after.row)) {
            range.start = [&after.row[..], &[0]].concat();
        }
        let mut cursor = view.cursor(family, &range)?;
        while let Some((place, row)) = cursor.item() {
            (count, bytes) = (count + 1, bytes + row.len());
            if !visit(kind, place, row)? || count == PAGE_ROWS_MAX || bytes >= PAGE_BYTES_MAX {
                return Ok(Some(RowPlace { kind, row: Bytes::copy_from_slice(place) }));
            }
            cursor.step()?;
        }
    }
    Ok(None)
}

/// Answers [`EnvelopesQuery`].
pub(crate) fn below<V: View>(view: &V, query: &EnvelopesQuery) -> Result<EnvelopesPage, StateError> {
    let (mut found, mut bodies, mut bytes) = (Vec::new(), 0, 0);
    let kinds = [RowKind::Upload, RowKind::Part, RowKind::Body];
    let next = walk(view, query.bucket, kinds, query.after.as_ref(), |kind, place, row| {
        let envelope = match kind {
            RowKind::Upload => rows::decode::<UploadRow>(Family::Uploads, row)?.envelope,
            RowKind::Part => rows::decode::<PartRow>(Family::Parts, row)?.envelope,
            _ => rows::decode::<ObjectBody>(Family::Bodies, row)?.envelope,
        };
        bodies += u64::from(kind == RowKind::Body);
        if let Some(envelope) = envelope.filter(|envelope| envelope.kek < query.below) {
            bytes += place.len() + row.len();
            found.push((RowPlace { kind, row: Bytes::copy_from_slice(place) }, *envelope));
        }
        Ok(found.len() < ENVELOPES_MAX && bytes < REWRITTEN_BYTES_MAX)
    })?;
    Ok(EnvelopesPage { rows: found, bodies, next })
}

/// Answers [`SurveyQuery`]. Rows move between objects and history, so only the count of a frozen bucket is exact.
pub(crate) fn survey<V: View>(view: &V, query: &SurveyQuery) -> Result<SurveyPage, StateError> {
    // An attached snapshot or clone has the data of another bucket: a clone until it is filled, and then by its links.
    let shows = |derived: Derivation| {
        derived.moment.is_some() && (derived.origin.kind == OriginKind::Snapshot || !derived.is_ready)
    };
    let is_shared = snapshots::has_snapshots(view, query.bucket)?
        || point_in_time::derivation(view, query.bucket)?.is_some_and(shows);
    let mut survey = Survey { is_shared, ..Survey::default() };
    let kinds = [RowKind::Part, RowKind::Object, RowKind::History];
    let next = walk(view, query.bucket, kinds, query.after.as_ref(), |kind, place, row| {
        let (family, _) = table(kind, query.bucket);
        let mut found = Survey::default();
        if kind == RowKind::Part {
            let part: PartRow = rows::decode(family, row)?;
            found.in_clear = u64::from(part.size_bytes > 0 && part.body.is_sealed_with(None));
        } else {
            let row: ObjectRow = rows::decode(family, row)?;
            let is_locked = row.lock.as_deref().map(|lock| lock::still_protects(view, lock)).transpose()?;
            (found.objects, found.bytes) = (u64::from(!row.marker), row.size_bytes);
            found.locked = u64::from(is_locked == Some(true));
            found.in_clear = u64::from(row.size_bytes > 0 && row.encryption.is_none() && row.link.is_none());
            found.is_shared = row.home_bucket(query.bucket) != query.bucket;
        }
        if found.locked + found.in_clear > 0 && survey.example.is_none() {
            let place = if kind == RowKind::History { row_keys::untagged(place) } else { place };
            found.example = Some(row_keys::parse(place).map_err(rows::unreadable(family))?.key);
        }
        survey.add(found);
        Ok(true)
    })?;
    Ok(SurveyPage { survey, next })
}

/// Returns the bucket whose objects a command changes, and whether a shredded one allows it.
fn changed_bucket(command: &Command) -> Option<(BucketId, bool)> {
    Some(match command {
        Command::Object(command) => match command {
            ObjectCommand::PutObject(put) => (put.bucket, false),
            ObjectCommand::CreateUpload(create) => (create.bucket, false),
            ObjectCommand::PutPart(put) => (put.bucket, false),
            ObjectCommand::CompleteUpload(complete) => (complete.bucket, false),
            ObjectCommand::AppendObject(append) => (append.bucket, false),
            ObjectCommand::ReplaceMetadata(replace) => (replace.bucket, false),
            ObjectCommand::DeleteObject(delete) => (delete.bucket, true),
            ObjectCommand::AbortUpload(abort) => (abort.bucket, true),
            ObjectCommand::SetObjectAcl(set) => (set.bucket, true),
            ObjectCommand::ChangeObject(change) => (change.bucket, matches!(change.change, ObjectChange::Tags(_))),
            ObjectCommand::Transact(all) => (all.bucket, all.steps.iter().all(|step| matches!(step, Step::Delete(_)))),
        },
        Command::Import(ImportCommand::Import(import)) => (import.bucket, false),
        Command::Import(ImportCommand::ImportPart(import)) => (import.bucket, false),
        Command::Job(JobCommand::Expire(expire)) => (expire.bucket, true),
        Command::Job(JobCommand::Transition(transition)) => (transition.bucket, true),
        Command::Job(JobCommand::Reseal(reseal)) => (reseal.bucket, false),
        Command::Job(JobCommand::FillClone(clone)) => (*clone, false),
        Command::Job(JobCommand::RecoverKeys(recover)) => (recover.moment.bucket, false),
        _ => return None,
    })
}

impl<V: View> Apply<'_, V> {
    /// Returns the minimum version and the gate of a bucket.
    pub(crate) fn bucket_keys(&self, bucket: BucketId) -> Result<BucketKeysRow, StateError> {
        Ok(self.read(Family::State, &row_keys::bucket_keys(bucket))?.unwrap_or_default())
    }

    fn set_bucket_keys(&mut self, bucket: BucketId, row: &BucketKeysRow) -> Result<Outcome, StateError> {
        self.put(Family::State, row_keys::bucket_keys(bucket), row);
        if let Ok(open) = self.bucket(bucket)? {
            (open.record.min_kek_version, open.record.gate) = (row.min_version, row.gate);
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn raise_min_kek_version(&mut self, minimum: &MinKekVersion) -> Result<Outcome, StateError> {
        let known = self.bucket_keys(minimum.bucket)?;
        self.set_bucket_keys(
            minimum.bucket,
            &BucketKeysRow { min_version: known.min_version.max(Some(minimum.version)), ..known },
        )
    }

    pub(super) fn forget_min_kek_version(&mut self, bucket: BucketId) -> Result<(), StateError> {
        let known = self.bucket_keys(bucket)?;
        self.set_bucket_keys(bucket, &BucketKeysRow { min_version: None, ..known }).map(drop)
    }

    pub(crate) fn set_gate(&mut self, set: &SetGate) -> Result<Outcome, StateError> {
        let known = self.bucket_keys(set.bucket)?;
        if known.gate == Some(Gate::Shredded) || set.step < known.step {
            return Ok(match known.gate == set.gate {
                true => Outcome::Done,
                false => refuse(RefusalKind::StaleAttempt, "a later step of a shred has been here"),
            });
        }
        self.set_bucket_keys(set.bucket, &BucketKeysRow { gate: set.gate, step: set.step, ..known })
    }

    /// Refuses a command that the gate of its bucket does not allow, or that would write to a snapshot.
    pub(crate) fn check_gate(&mut self, command: &Command) -> Decided<()> {
        let Some((bucket, is_allowed)) = changed_bucket(command) else { return Ok(Ok(())) };
        Ok(match self.bucket(bucket)?.ok().and_then(|row| row.record.gate) {
            Some(Gate::Frozen) => Err(refusal(RefusalKind::BucketFrozen, "the bucket is being checked for a shred")),
            Some(Gate::Shredded) if !is_allowed => Err(refusal(RefusalKind::NoSuchKek, "the bucket was shredded")),
            _ if matches!(command, Command::Job(JobCommand::FillClone(_))) => Ok(()),
            _ => self.check_writable(bucket)?,
        })
    }

    pub(crate) fn rewrap(&mut self, rewrap: &Rewrap) -> Result<Outcome, StateError> {
        if self.bucket_keys(rewrap.bucket)?.min_version > Some(rewrap.version) {
            return Ok(refuse(RefusalKind::KekTooOld, "a later rotation has raised the floor"));
        }
        let mut changed = 0;
        for row in &rewrap.rows {
            changed += u64::from(match row.place.kind {
                RowKind::Upload => self.replace_envelope(rewrap, row, |upload: &mut UploadRow| &mut upload.envelope)?,
                RowKind::Part => self.replace_envelope(rewrap, row, |part: &mut PartRow| &mut part.envelope)?,
                RowKind::Body => self.replace_envelope(rewrap, row, |body: &mut ObjectBody| &mut body.envelope)?,
                RowKind::Object | RowKind::History => false,
            });
        }
        Ok(Outcome::Changed(changed))
    }

    fn replace_envelope<T: Record>(
        &mut self,
        rewrap: &Rewrap,
        Rewrapped { place, old, wrapped }: &Rewrapped,
        envelope_of: fn(&mut T) -> &mut Option<Box<Envelope>>,
    ) -> Result<bool, StateError> {
        let (family, range) = table(place.kind, rewrap.bucket);
        if !range.contains(&place.row) || old.kek >= rewrap.version {
            return Ok(false);
        }
        let Some(mut row): Option<Kept<T>> = self.read_kept(family, &place.row)? else { return Ok(false) };
        let Some(envelope) = envelope_of(&mut row.record).as_deref_mut().filter(|envelope| **envelope == *old) else {
            return Ok(false);
        };
        (envelope.kek, envelope.wrapped) = (rewrap.version, *wrapped);
        self.batch.put(family, place.row.to_vec(), row.encode());
        Ok(true)
    }
}
