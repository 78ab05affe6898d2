//! The operations that change several keys atomically: RenameObject, and the extension that commits changes of many
//! keys at once. Each is one Raft commit in an atomic bucket (docs/extensions.md).
//!
//! The gateway reads the source objects and checks their conditions, since their rows may affect authorisation. The
//! commit then succeeds only if the sources are still exactly those objects. It also evaluates the conditions of the
//! destinations.

use http::{Response, StatusCode};
use plinth_client::DataKey;
use plinth_iam::Grant;
use plinth_iam::policy::Action;
use plinth_protocol::meta::{
    Abort, ClientToken, CompleteUpload, CopyStep, DeleteObject, Expectation, ExpectationKind, Outcome, RefusalKind,
    RenameStep, STEPS_MAX, Step, StepResult, StepSource,
};
use plinth_protocol::object::{ChecksumAlgorithm, Etag, INLINE_BYTES_MAX, KEY_BYTES_MAX, ObjectRow};
use plinth_protocol::{HybridTime, RequestId, UploadId, VersionId};
use std::collections::BTreeSet;

use super::copy::{COPY_BYTES_MAX, Source, transfer};
use super::multipart::read_parts;
use super::object_acl;
use super::object_view::{TRIES_MAX, envelope_of};
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::fairness::Meter;
use crate::granted_store::{GRANTED_BUCKET, GrantedStep, Piece, Store};
use crate::hashing::Hasher;
use crate::http::conditions::{self, Verdict};
use crate::http::head::decode;
use crate::http::payload::Claims;
use crate::http::reply::{self, Body};
use crate::object::encryption;
use crate::object::token::{TokenScope, add_record};
use crate::ops::answer::{decided, put_replayed, unexpected};
use crate::ops::keep_alive::{Done, answer_when_done};
use crate::ops::keys::{sealed, sealed_parts};
use crate::request_trace::Stage;
use crate::support::{COMMIT, check_document};
use crate::xml::{Element, Writer, XmlLimits, parse};

const SOURCE_HEADER: &str = "x-amz-rename-source";
/// How many entries count as one request against an account's rates.
const ENTRIES_AT_ONCE: usize = 64;
/// Bytes of small copies that a commit carries in its command. Further ones go into stripes.
const INLINE_COPIES_BYTES_MAX: u64 = 256 << 10;

/// One change as the client has asked for it.
struct Entry {
    key: String,
    expectation: Option<Expectation>,
    kind: Kind,
}

enum Kind {
    Put(CompleteUpload),
    Copy(Named),
    Rename(Named),
    Delete,
}

/// The source of a copy or a rename.
struct Named {
    key: String,
    /// The ETag that it must have.
    etag: Option<String>,
}

/// Entries that have been authorised and judged, up to the first one whose source is not as it should be.
#[derive(Default)]
struct Plan {
    steps: Vec<GrantedStep>,
    /// The sources whose bytes are still to be copied, with the positions of their steps and their new DEKs.
    copies: Vec<(usize, Source, Option<DataKey>)>,
    /// Why the last step fails. It is sent all the same: an earlier one may fail first, and a repetition gets its first
    /// answer from the shard.
    failure: Option<S3Error>,
}

/// Gives each object that the entries name an audit record of its own.
fn record_entries(call: &mut Call<'_>, entries: &[Entry]) {
    let (bucket, own) = (call.head.bucket(), call.head.target.key.as_deref());
    call.trace.audit(|record| {
        for Entry { key, kind, .. } in entries {
            let (action, source) = match kind {
                Kind::Put(_) => ("PutObject", None),
                Kind::Copy(source) => ("PutObject", Some(("GetObject", source))),
                Kind::Rename(source) => ("PutObject", Some(("DeleteObject", source))),
                Kind::Delete => ("DeleteObject", None),
            };
            let target = (own != Some(key)).then_some((action, key));
            for (action, key) in target.into_iter().chain(source.map(|(action, source)| (action, &source.key))) {
                record.handle_other(action, (bucket, key), None, None);
            }
        }
    });
}

/// RenameObject.
pub(crate) async fn rename(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let text = call.head.header(SOURCE_HEADER)?.unwrap_or_default();
    let path = decode(&text, false).map_err(|_| S3Error::argument(SOURCE_HEADER, &text, "The source is not a key."))?;
    let path = path.strip_prefix('/').unwrap_or(&path);
    let from = path.strip_prefix(call.head.bucket()).and_then(|rest| rest.strip_prefix('/')).unwrap_or(path);
    let (source, expectation) =
        (Named { key: checked_key(from)?, etag: None }, conditions::write_expectation(call.head, false)?);
    let entries = [Entry { key: call.head.key().to_owned(), expectation, kind: Kind::Rename(source) }];
    record_entries(call, &entries);
    // Its source must exist, which is a condition: a repetition without a token would fail by it.
    let condition = Expectation { kind: ExpectationKind::Present, etag: None };
    let token = TokenScope::read(call.head, call.verified, call.operation, Some(&condition))?
        .map(|token| token.complete(|hash| add_record(hash.field(from.as_bytes()), &entries[0].expectation)));
    for _ in 0..TRIES_MAX {
        let plan = plan(call, &entries).await?;
        let committed = plan.commit(&call.store, token.clone()).await?;
        call.trace.end(Stage::Commit);
        match committed {
            Ok((_, replayed)) => {
                let mut response = reply::empty(StatusCode::OK);
                put_replayed(&mut response, replayed);
                return Ok(response);
            }
            // The source was replaced after it was read: its successor is judged instead.
            Err((_, error)) if error.code() == Code::ConditionalRequestConflict => {}
            Err((_, error)) => return Err(error),
        }
    }
    Err(Code::ConditionalRequestConflict.into())
}

/// The commit of many keys.
pub(crate) async fn commit(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    for name in ["x-plinth-commit-version", "x-amz-client-token"] {
        if !call.head.has(name) {
            return Code::InvalidRequest.fail(format!("Missing required header for this request: {name}"));
        }
    }
    call.demand_checksum()?;
    let token = TokenScope::read(call.head, call.verified, call.operation, None)?;
    let body = call.document(&Claims::read(call.head, call.verified.presigned)?, XmlLimits::LARGE).await?;
    let entries = read_document(&body)?;
    record_entries(call, &entries);
    call.reserve_answer(&body, entries.iter().map(|entry| &*entry.key))?;
    let lists_checksums = |entry: &Entry| matches!(&entry.kind, Kind::Put(put) if sealed_parts::has_checksums(put));
    let token = token.map(|token| {
        token.complete(|hash| {
            // Their uploads may hide them.
            if call.store.can_encrypt() && entries.iter().any(lists_checksums) {
                token.add_secret(hash);
            }
            hash.field(&body);
        })
    });
    if let Some(meter) = &mut call.trace.meter {
        meter.batch(entries.len(), ENTRIES_AT_ONCE).await;
    }
    let mut plan = plan(call, &entries).await?;
    let meters =
        plan.copies.iter().map(|(_, source, _)| Some(call.trace.meter.as_ref()?.for_copy(source.view.row.size_bytes)));
    let (store, hasher, meters) = (call.store.clone(), call.inner.hasher.clone(), meters.collect());
    let work = async move {
        plan.copy(&store, &hasher, meters).await?;
        match plan.commit(&store, token).await? {
            Ok((results, replayed)) => Ok(Done::new(write_result(&entries, &results), replayed, None)),
            Err((at, error)) => Err(naming(error, &entries, at)),
        }
    };
    let answer = answer_when_done(call, None, Box::pin(work)).await;
    call.trace.end(Stage::Commit);
    answer
}

/// Adds the position of an entry, from 1, and its key to an error.
fn naming(error: S3Error, entries: &[Entry], at: usize) -> S3Error {
    let error = error.element("Entry", (at + 1).to_string());
    match entries.get(at).filter(|_| !error.has_element("Key")) {
        Some(entry) => error.element("Key", &entry.key),
        None => error,
    }
}

async fn plan(call: &Call<'_>, entries: &[Entry]) -> S3Result<Plan> {
    let mut grants = Vec::with_capacity(entries.len());
    for (at, entry) in entries.iter().enumerate() {
        let action = if matches!(entry.kind, Kind::Delete) { Action::DeleteObject } else { Action::PutObject };
        let grant = call.access.each_key(action, &entry.key, None, entry.expectation.as_ref()).await;
        grants.push(grant.map_err(|error| naming(error, entries, at))?);
        // A decision can take a millisecond.
        tokio::task::yield_now().await;
    }
    if !call.access.bucket().is_some_and(|bucket| bucket.rules().atomic) {
        return Err(S3Error::not_implemented(&format!("{} in a bucket that is not atomic", call.operation.name())));
    }
    check_sources(entries)?;
    let mut plan = Plan::default();
    for (at, (entry, grant)) in entries.iter().zip(grants).enumerate() {
        plan.add(call, entry, grant).await.map_err(|error| naming(error, entries, at))?;
        if plan.failure.is_some() {
            break;
        }
    }
    if plan.copies.iter().map(|(_, source, _)| source.view.row.size_bytes).fold(0, u64::saturating_add) > COPY_BYTES_MAX
    {
        return Code::InvalidRequest.fail("The sources of a commit's copies can have 5 GiB together.");
    }
    Ok(plan)
}

/// Refuses a source that is its own destination, or that an earlier entry changes: it is judged before the commit.
fn check_sources(entries: &[Entry]) -> S3Result<()> {
    let mut changed = BTreeSet::new();
    for (at, entry) in entries.iter().enumerate() {
        changed.insert(&entry.key);
        let (Kind::Copy(source) | Kind::Rename(source)) = &entry.kind else { continue };
        if changed.contains(&source.key) {
            let text = "The source is the destination, or is changed by an earlier entry.";
            return Err(naming(Code::InvalidRequest.with(text), entries, at));
        }
        changed.extend(matches!(entry.kind, Kind::Rename(_)).then_some(&source.key));
    }
    Ok(())
}

/// The result of each step, and whether the commit was a replay; or the step that has failed, and why.
type Committed = Result<(Vec<StepResult>, bool), (usize, S3Error)>;

impl Plan {
    async fn add(&mut self, call: &Call<'_>, entry: &Entry, grant: Grant) -> S3Result<()> {
        let (key, expectation) = (entry.key.clone(), entry.expectation.clone());
        let (step, source) = match &entry.kind {
            Kind::Put(complete) => {
                let mut complete = CompleteUpload { key, expectation, ..complete.clone() };
                seal_checksums(&call.store, &grant, &mut complete).await?;
                (Step::Complete(complete), None)
            }
            Kind::Delete => (
                Step::Delete(DeleteObject {
                    bucket: GRANTED_BUCKET,
                    key,
                    expectation,
                    version: None,
                    bypass: false,
                    replica: None,
                }),
                None,
            ),
            Kind::Rename(named) => {
                let removal = call.access.each_key(Action::DeleteObject, &named.key, None, None).await?;
                let (source, _) = self.judge(call, entry, named, &grant).await?;
                let acl = object_acl::of_written(call, &grant)?;
                (Step::Rename(RenameStep { source, key, expectation, acl }), Some(removal))
            }
            Kind::Copy(named) => {
                let (source, found) = self.judge(call, entry, named, &grant).await?;
                let row = found.as_ref().map(|found| &found.view.row);
                let copy = CopyStep {
                    source,
                    key,
                    expectation,
                    version: call.store.draw_version().unwrap_or(VersionId::NULL),
                    body: None,
                    etag: row.map_or(Etag { md5: [0; 16], parts: None }, |row| row.etag.clone()),
                    checksum: row.and_then(|row| row.checksum.clone()),
                    acl: object_acl::of_written(call, &grant)?,
                    compression: None,
                    envelope: None,
                };
                let read = found.as_ref().map(|found| found.grant.clone());
                if let Some(found) = found {
                    sealed::check_read(call, envelope_of(&found.view), None)?;
                    let data_key = sealed::new_key(call, &grant, &encryption::RequestedEncryption::default()).await?;
                    self.copies.push((self.steps.len(), found, data_key));
                }
                (Step::Copy(copy), read)
            }
        };
        self.steps.push(GrantedStep { step, grant, source });
        Ok(())
    }

    /// Reads a source and judges its conditions. One that fails is named so that the shard refuses it.
    async fn judge(
        &mut self,
        call: &Call<'_>,
        entry: &Entry,
        named: &Named,
        target: &Grant,
    ) -> S3Result<(StepSource, Option<Source>)> {
        let mut source = StepSource { key: named.key.clone(), request: RequestId(0), modified: HybridTime(0) };
        let Some((grant, view)) = call.access.readable(&named.key).await? else {
            self.failure = Some(call.access.no_such_key(&named.key));
            return Ok((source, None));
        };
        let row = &view.row;
        call.access.check_may_take(target, entry.expectation.as_ref(), &named.key, &row.tags)?;
        if !row.tags.is_empty() && !call.access.allows_on_other(&grant, Action::GetObjectTagging, None, Some(row)) {
            return Err(Code::AccessDenied.into());
        }
        if let Some(condition) = failed_condition(call, named, row)? {
            self.failure = Some(conditions::failed(&condition));
            return Ok((source, None));
        }
        (source.request, source.modified) = (row.request, row.modified);
        Ok((source, Some(Source { grant, view, named: None, customer: None })))
    }

    /// Writes the bytes of the copies, one after the other.
    async fn copy(&mut self, store: &Store, hasher: &Hasher, meters: Vec<Option<Meter>>) -> S3Result<()> {
        let mut inline_bytes = 0;
        for ((at, source, key), meter) in self.copies.iter().zip(meters) {
            let GrantedStep { step: Step::Copy(copy), grant, .. } = &mut self.steps[*at] else { continue };
            let size_bytes = source.view.row.size_bytes;
            let algorithm = copy.checksum.as_ref().map_or(ChecksumAlgorithm::Crc64Nvme, |checksum| checksum.algorithm);
            let sums = source.sums(hasher, size_bytes, algorithm);
            inline_bytes += if size_bytes <= INLINE_BYTES_MAX as u64 { size_bytes } else { 0 };
            let has_room = inline_bytes <= INLINE_COPIES_BYTES_MAX;
            let piece = if has_room {
                Piece::Object(Some(copy.version), Default::default())
            } else {
                Piece::Striped(copy.version)
            };
            let piece = (piece, key.clone());
            let (digest, content) = transfer(store, source, 0..size_bytes, grant, piece, sums, meter).await?;
            (copy.body, copy.envelope, copy.compression) = (Some(content.body), content.envelope, content.compression);
            let kept = sealed::kept(&digest, key.as_ref());
            (copy.etag, copy.checksum) = (Etag { md5: kept.md5, parts: None }, kept.checksum);
        }
        Ok(())
    }

    async fn commit(self, store: &Store, token: Option<ClientToken>) -> S3Result<Committed> {
        let last = self.steps.len().saturating_sub(1);
        Ok(match decided(store.transact(self.steps, token).await?)? {
            (Outcome::Committed(results), replayed) => Ok((results, replayed)),
            (Outcome::Aborted(Abort { step, refusal }), replayed) => {
                let is_foreseen = step as usize == last && refusal.kind == RefusalKind::SourceChanged;
                let error = self.failure.filter(|_| is_foreseen).unwrap_or_else(|| refusal.into());
                Err((step as usize, if replayed { crate::ops::answer::replayed(error) } else { error }))
            }
            _ => return Err(unexpected("Committed")),
        })
    }
}

/// Keeps the checksums of a step from its shard if its upload hides them, or may have.
async fn seal_checksums(store: &Store, grant: &Grant, complete: &mut CompleteUpload) -> S3Result<()> {
    match store.upload(grant, complete.upload).await {
        Ok(open) => sealed_parts::seal(store, grant, &open, None, complete).await.map(drop),
        // The shard refuses the step, or knows the commit by its token.
        Err(error) if error.code() == Code::NoSuchUpload => {
            sealed_parts::strip(complete);
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Returns the condition of a source that does not hold: an entry's own, or one in the headers of a rename.
fn failed_condition(call: &Call<'_>, named: &Named, row: &ObjectRow) -> S3Result<Option<String>> {
    if named.etag.as_ref().is_some_and(|etag| !etag.eq_ignore_ascii_case(&row.etag.to_string())) {
        return Ok(Some("SourceIfMatch".into()));
    }
    Ok(
        match conditions::judge_read(
            call.head,
            "x-amz-rename-source-",
            row,
            &call.store.calendar(),
            call.access.now_ms(),
        )? {
            Verdict::Proceed => None,
            Verdict::NotModified(condition) | Verdict::Failed(condition) => {
                Some(format!("{SOURCE_HEADER}-{condition}"))
            }
        },
    )
}

fn checked_key(key: &str) -> S3Result<String> {
    match key.len() {
        0 => Code::InvalidArgument.fail("A key is missing or empty."),
        1..=KEY_BYTES_MAX => Ok(key.to_owned()),
        _ => Err(Code::KeyTooLongError.into()),
    }
}

fn read_document(body: &[u8]) -> S3Result<Vec<Entry>> {
    let root = parse(body, XmlLimits::LARGE)?;
    check_document(&root, &COMMIT)?;
    if !(1..=STEPS_MAX).contains(&root.children.len()) {
        return Err(S3Error::wrong_element("Commit"));
    }
    root.children.iter().map(read_entry).collect()
}

fn read_entry(element: &Element) -> S3Result<Entry> {
    let key = |name: &str| checked_key(element.child_text(name)?.unwrap_or_default());
    let expectation = match (element.child_text("IfMatch")?, element.child_text("IfNoneMatch")?.map(str::trim)) {
        (None, None) => None,
        (Some(etag), None) => Some(conditions::matching(etag)?),
        (None, Some("*")) => Some(Expectation { kind: ExpectationKind::Absent, etag: None }),
        _ => return Err(S3Error::not_implemented("IfNoneMatch with a value other than *, or together with IfMatch,")),
    };
    let named = || {
        let condition = element.child_text("SourceIfMatch")?.map(conditions::matching).transpose()?;
        Ok::<_, S3Error>(Named { key: key("Source")?, etag: condition.and_then(|condition| condition.etag) })
    };
    let kind = match element.name.as_str() {
        "Put" => {
            let upload = element.child_text("UploadId")?.ok_or_else(|| S3Error::wrong_element("UploadId"))?.trim();
            Kind::Put(CompleteUpload {
                bucket: GRANTED_BUCKET,
                key: String::new(),
                upload: u128::from_str_radix(upload, 16).map(UploadId).map_err(|_| Code::NoSuchUpload)?,
                parts: read_parts(element)?.into_iter().map(|listed| listed.part).collect(),
                expectation: None,
                size_bytes: None,
                checksum: None,
            })
        }
        "Copy" => Kind::Copy(named()?),
        "Rename" => Kind::Rename(named()?),
        _ => Kind::Delete,
    };
    Ok(Entry { key: key("Key")?, expectation, kind })
}

fn write_result(entries: &[Entry], results: &[StepResult]) -> Writer {
    let mut xml = Writer::document(200 + entries.len() * 120);
    xml.root("CommitResult");
    for (entry, result) in entries.iter().zip(results) {
        xml.open("Entry");
        xml.text("Key", &entry.key);
        if let Some(etag) = &result.etag {
            xml.etag("ETag", etag);
        }
        xml.close("Entry");
    }
    xml.close("CommitResult");
    xml
}
