//! The S3 operations that copy objects: CopyObject and UploadPartCopy, which follow the same rules. Copies are
//! physical: the bytes are read, verified and written again, so two keys never share stripes. Only an object that is copied
//! onto itself with new metadata may keep its own.

use http::{HeaderName, HeaderValue, Response};
use plinth_client::DataKey;
use plinth_iam::Grant;
use plinth_iam::policy::Action;
use plinth_protocol::VersionId;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{
    ClientToken, ObjectCommand, ObjectView, Outcome, PutObject, PutPart, RefusalKind, ReplaceMetadata, WriteKind,
};
use plinth_protocol::object::{
    Checksum, ChecksumAlgorithm, Content, Etag, KEY_BYTES_MAX, ObjectBody, ObjectRow, StoredHeaders,
};
use std::ops::Range;

use super::multipart::{open_upload, part_number, part_row, upload_id, version_of};
use super::object_view::envelope_of;
use super::properties::Properties;
use crate::auth::s3_condition_keys::Stated;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::fairness::Meter;
use crate::granted_store::{GRANTED_BUCKET, GRANTED_KEY, Piece, Store};
use crate::hashing::Hasher;
use crate::http::conditions::{self, Verdict};
use crate::http::dates::Seconds;
use crate::http::head::Head;
use crate::http::payload::content_length;
use crate::http::range;
use crate::http::reply::Body;
use crate::object::checksum::{self, BodyDigest, BodySums, part_algorithm};
use crate::object::copy_source::parse_source;
use crate::object::encryption::{self, Customer, RequestedEncryption};
use crate::object::stored;
use crate::object::token::{FieldHash, TokenScope, add_record};
use crate::object::version_id;
use crate::ops::answer::{decided, put_future_version, read_version, unexpected};
use crate::ops::bucket::lifecycle::ExpirationRules;
use crate::ops::keep_alive::{Done, answer_when_done};
use crate::ops::keys::sealed;
use crate::request_trace::Stage;
use crate::xml::Writer;

/// Largest source of a copy.
pub(crate) const COPY_BYTES_MAX: u64 = 5 << 30;

/// An object that the caller may read.
pub(crate) struct Source {
    pub grant: Grant,
    pub view: ObjectView,
    /// Its version, if the request names one.
    pub named: Option<String>,
    /// Its key of SSE-C, which has been checked.
    pub customer: Option<Customer>,
}

impl Source {
    /// Starts the digests of a copy of so many of its bytes. A whole plain object has them in its row, unless they are hidden.
    pub fn sums(&self, hasher: &Hasher, length: u64, algorithm: ChecksumAlgorithm) -> BodySums {
        let row = &self.view.row;
        let is_hidden = envelope_of(&self.view).is_some_and(|envelope| envelope.hides_digests);
        if length == row.size_bytes && row.etag.parts.is_none() && !is_hidden {
            BodySums::known(row.etag.md5, row.checksum.as_ref(), algorithm)
        } else {
            BodySums::new(hasher.body(length), Some(algorithm), None)
        }
    }

    /// Adds the source's name to the parameters of a client token.
    fn add_to(&self, hash: &mut FieldHash) {
        let bucket = self.grant.bucket().map_or(0, |row| row.bucket.0);
        hash.field(&bucket.to_le_bytes()).field(self.grant.key().unwrap_or_default().as_bytes());
    }

    /// Returns the header that tells which version is copied, if the source's bucket has versions.
    fn version_header(&self) -> Option<(HeaderName, HeaderValue)> {
        let id = read_version(self.grant.bucket()?, &self.view.row)?;
        Some((HeaderName::from_static("x-amz-copy-source-version-id"), version_id::value(id)))
    }
}

/// Finds the source: the same authorisation as any read, then its conditions (Y2).
async fn source(call: &mut Call<'_>) -> S3Result<Source> {
    if content_length(call.head, call.verified.payload).is_ok_and(|length| length > 0) {
        return Code::InvalidRequest.fail("A copy takes its bytes from its source, and must have no body.");
    }
    let named = parse_source(&call.head.header("x-amz-copy-source")?.ok_or(Code::InvalidArgument)?)?;
    if named.key.len() > KEY_BYTES_MAX {
        return Err(Code::KeyTooLongError.into());
    }
    let customer = Customer::of_source(call.head)?;
    let found = call.access.source(&named).await;
    let (source, error) = ((&*named.bucket, &*named.key), found.as_ref().err());
    call.trace.audit(|record| record.handle_other("GetObject", source, named.version.as_deref(), error));
    let (grant, view) = found?;
    call.note_source(&grant, view.row.class);
    call.note_ancestors(&grant).await?;
    sealed::check_read(call, envelope_of(&view), customer.as_ref())?;
    match conditions::judge_read(
        call.head,
        "x-amz-copy-source-",
        &view.row,
        &call.store.calendar(),
        call.access.now_ms(),
    )? {
        Verdict::Proceed => {}
        // A copy is no read: what would be "not modified" there is a failed condition here.
        Verdict::NotModified(condition) | Verdict::Failed(condition) => {
            return Err(conditions::failed(&format!("x-amz-copy-source-{condition}")));
        }
    }
    call.trace.end(Stage::Row);
    Ok(Source { grant, view, named: named.version, customer })
}

/// Reads a range of an object and writes it for another key, or for a part.
pub(crate) async fn transfer(
    store: &Store,
    source: &Source,
    bytes: Range<u64>,
    target: &Grant,
    (piece, key): (Piece<'_>, Option<DataKey>),
    mut sums: BodySums,
    mut meter: Option<Meter>,
) -> S3Result<(BodyDigest, Content)> {
    let length = bytes.end - bytes.start;
    // An append copies the object that it replaces, which adds nothing.
    if !matches!(piece, Piece::Appended { .. }) {
        store.check_quotas(target, piece, length).await?;
    }
    let mut writer = store.write(target, piece, length, key).await?;
    let source_key = store.key_of(&source.grant, &source.view, source.customer.as_ref()).await?;
    let mut reader = store.open(&source.grant, &source.view, bytes, source_key)?;
    while let Some(piece) = reader.next().await {
        let piece = piece.map_err(super::get::read_failure)?;
        sums.update(&piece).await;
        super::put::write_paced(&mut writer, &mut meter, &piece, length).await?;
    }
    let (digest, md5) = sums.finish();
    if digest.size_bytes != length {
        let cause = format!("source of a copy came short: {} of {length} bytes", digest.size_bytes);
        return Err(S3Error::from(Code::InternalError).because(cause));
    }
    let (md5, place) = md5.finish_beside(writer.finish()).await;
    Ok((digest.with_md5(md5), place?))
}

/// CopyObject.
pub(crate) async fn copy_object(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let expectation = conditions::write_expectation(call.head, false)?;
    let directive = call.head.header("x-amz-metadata-directive")?;
    let replaces = directive.as_deref() == Some("REPLACE");
    let given = stored::read(call.head)?;
    let token = TokenScope::read(call.head, call.verified, call.operation, expectation.as_ref())?;
    let named = RequestedEncryption::read(call.head)?;
    let (source, outlook) = (source(call).await?, ExpirationRules::of(call).await?);
    let properties = properties(call, &source).await?;
    let row = &source.view.row;
    if row.size_bytes > COPY_BYTES_MAX {
        return Code::InvalidRequest
            .fail("The specified copy source is larger than the maximum allowable size for a copy source: 5368709120");
    }
    let algorithm = copy_algorithm(call, row)?;
    let grant = call.grant()?.clone();
    let id = |grant: &Grant| grant.bucket().map(|row| row.bucket);
    let is_self = id(&source.grant) == id(&grant) && source.grant.key() == grant.key();
    // A bucket's default counts as named, and so does the end of SSE-C.
    let has_default = call.bucket()?.documents.contains(&DocumentKind::Encryption);
    let encrypts_anew = named.kind.is_some() || has_default || source.customer.is_some();
    // Copying a version onto its key is how it is made current again.
    if is_self && source.named.is_none() && !replaces && !encrypts_anew && !names_a_change(call.head) {
        return Code::InvalidRequest.fail("This copy request is illegal because it is trying to copy an object to itself without changing the object's metadata, storage class, website redirect location or encryption attributes.");
    }
    let headers = match (replaces, &source.view.body) {
        (true, _) => given,
        (false, Some(body)) => stored::copied(&body.headers, given),
        (false, None) => StoredHeaders { standard: Vec::new(), user: Vec::new() },
    };
    let sums = source.sums(&call.inner.hasher, row.size_bytes, algorithm);
    let meter = call.trace.meter.as_ref().map(|meter| meter.for_copy(row.size_bytes));
    let (version, copied) = (call.store.draw_version(), source.version_header());
    let (key, customer) = (sealed::new_key(call, &grant, &named).await?, named.customer.clone());
    let is_edit = is_self && replaces && source.named.is_none() && call.store.has_feature(Feature::CopiesInPlace);
    let copy = Copy { outlook, grant, version, properties, headers, expectation, key: key.clone(), customer, is_edit };
    // A repetition answers with the version of the first try.
    let expected = version.filter(|_| token.is_none());
    let store = call.store.clone();
    let work = async move {
        if let Some(done) = copy.run_in_place(&store, &source, algorithm, token.as_ref()).await? {
            return Ok(done);
        }
        copy.run(&store, &source, sums, meter, token.as_ref()).await
    };
    let mut response = answer_when_done(call, expected, Box::pin(work)).await?;
    response.headers_mut().extend(copied);
    encryption::put_new_headers(response.headers_mut(), key.as_ref().map(DataKey::envelope), named.customer.as_ref());
    Ok(response)
}

/// Returns the properties of a copy. It never gets the source's lock, and its tags unless the request replaces them (Y3).
async fn properties(call: &mut Call<'_>, source: &Source) -> S3Result<Properties> {
    let mut properties = Properties::read(call)?;
    if call.head.header("x-amz-tagging-directive")?.as_deref() == Some("REPLACE") {
        return Ok(properties);
    }
    let row = &source.view.row;
    if row.tags.is_empty() && properties.tags.is_empty() {
        return Ok(properties);
    }
    // Policies judge the tags that the copy really gets.
    properties.tags = row.tags.clone();
    let lock = properties.lock.as_deref().copied().unwrap_or_default();
    call.authorise_stated(Stated { tags: row.tags.clone(), lock }).await?;
    let may_copy =
        call.access.allows_on_other(&source.grant, Action::GetObjectTagging, source.named.as_deref(), Some(row))
            && call.access.also_allows(call.grant()?, Action::PutObjectTagging, None);
    if may_copy || row.tags.is_empty() { Ok(properties) } else { Err(Code::AccessDenied.into()) }
}

/// Returns whether a copy names a property of the new object. Naming one counts as a change, also where it is what the
/// object has (Y3).
fn names_a_change(head: &Head) -> bool {
    let named =
        ["x-amz-storage-class", "x-amz-checksum-algorithm", "x-amz-object-lock-mode", "x-amz-object-lock-legal-hold"];
    named.iter().any(|name| head.has(name))
        || head.has(stored::REDIRECT_LOCATION)
        || head.header("x-amz-tagging-directive").is_ok_and(|directive| directive.as_deref() == Some("REPLACE"))
}

/// The algorithm of a copy: the one asked for, else the source's own (Y3).
fn copy_algorithm(call: &Call<'_>, row: &ObjectRow) -> S3Result<ChecksumAlgorithm> {
    match call.head.header("x-amz-checksum-algorithm")? {
        Some(text) => checksum::parse_algorithm(&text),
        None => Ok(row.checksum.as_ref().map_or(ChecksumAlgorithm::Crc64Nvme, |checksum| checksum.algorithm)),
    }
}

/// A copy that has been judged.
struct Copy {
    outlook: ExpirationRules,
    grant: Grant,
    version: Option<VersionId>,
    properties: Properties,
    headers: StoredHeaders,
    expectation: Option<plinth_protocol::meta::Expectation>,
    key: Option<DataKey>,
    customer: Option<Customer>,
    /// It gives its own source new metadata, in a cluster that can do so in place.
    is_edit: bool,
}

impl Copy {
    /// Commits only the new metadata, if a rewrite would change nothing else. Returns nothing if the bytes must be copied.
    async fn run_in_place(
        &self,
        store: &Store,
        source: &Source,
        algorithm: ChecksumAlgorithm,
        token: Option<&TokenScope>,
    ) -> S3Result<Option<Done>> {
        let (row, class) = (&source.view.row, self.properties.class);
        let Some(body) = source.view.body.as_ref().filter(|_| self.is_edit) else { return Ok(None) };
        // A multipart object has no stripes but those of its parts, and its copy has another ETag (E2).
        let Some(first) = body.body.stripes().first() else { return Ok(None) };
        let Some(kept) = row.checksum.as_ref().filter(|kept| kept.algorithm == algorithm) else { return Ok(None) };
        let may_stay = self.grant.bucket().is_some_and(|bucket| bucket.rules().versioning.is_none())
            && row.link.is_none()
            && self.properties.lock.is_none()
            && sealed::protects_alike(body.envelope.as_deref(), self.key.as_ref());
        if !may_stay || !store.stores_alike(&self.grant, class, body, row.size_bytes).await? {
            return Ok(None);
        }
        let hiding = body.envelope.as_deref().filter(|envelope| envelope.hides_digests);
        let key = store.open_key(&source.grant, hiding, source.customer.as_ref()).await?;
        let checksum = sealed::opened(kept, key.as_ref())?;
        let command = ObjectCommand::ReplaceMetadata(ReplaceMetadata {
            bucket: GRANTED_BUCKET,
            key: GRANTED_KEY,
            request: row.request,
            stripe: first.stripe,
            envelope: body.envelope.clone(),
            expectation: self.expectation.clone(),
            headers: self.headers.clone(),
            acl: self.properties.acl.clone(),
            tags: self.properties.tags.clone(),
            class,
        });
        let token = token.map(|token| self.complete(token, source, &row.etag.md5));
        match store.commit(&self.grant, command, token).await? {
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::SourceChanged => Ok(None),
            outcome => answer(outcome, sealed::hides(key.as_ref()).then_some(&checksum), &self.outlook).map(Some),
        }
    }

    /// Completes a client token. Its parameters are the same in place and with a rewrite, since a retry may take the other way.
    fn complete(&self, token: &TokenScope, source: &Source, md5: &[u8; 16]) -> ClientToken {
        token.complete(|hash| {
            sealed::add_to(hash, token, self.key.as_ref(), self.customer.as_ref());
            source.add_to(hash);
            // Only a rewrite learns an MD5 that is hidden.
            if !(self.is_edit && sealed::hides(self.key.as_ref())) {
                hash.field(md5);
            }
            add_record(hash, &self.headers);
            self.properties.add_to(hash);
            if let Some(expectation) = &self.expectation {
                add_record(hash, expectation);
            }
        })
    }

    /// Reads the bytes and writes them again.
    async fn run(
        self,
        store: &Store,
        source: &Source,
        sums: BodySums,
        meter: Option<Meter>,
        token: Option<&TokenScope>,
    ) -> S3Result<Done> {
        let size_bytes = source.view.row.size_bytes;
        let piece = (Piece::Object(self.version, self.properties.class), self.key.clone());
        let (digest, content) = transfer(store, source, 0..size_bytes, &self.grant, piece, sums, meter).await?;
        let token = token.map(|token| self.complete(token, source, &digest.md5));
        let kept = sealed::kept(&digest, self.key.as_ref());
        let put = PutObject {
            bucket: GRANTED_BUCKET,
            key: GRANTED_KEY,
            size_bytes,
            // A copy is one plain object, also of a multipart source (E2).
            etag: Etag { md5: kept.md5, parts: None },
            checksum: kept.checksum,
            body: ObjectBody::new(self.headers, content),
            expectation: self.expectation,
            acl: self.properties.acl,
            version: self.version,
            tags: self.properties.tags,
            lock: self.properties.lock,
            via: Some(WriteKind::Copy),
            replica: None,
            class: self.properties.class,
        };
        let command = ObjectCommand::PutObject(put);
        let outcome = store.commit(&self.grant, command, token).await?;
        answer(outcome, digest.checksum.as_ref().filter(|_| sealed::hides(self.key.as_ref())), &self.outlook)
    }
}

/// Makes the response to CopyObject. `hidden` is the checksum, if the row has it only sealed.
fn answer(outcome: Outcome, hidden: Option<&Checksum>, outlook: &ExpirationRules) -> S3Result<Done> {
    let (Outcome::Object(row), replayed) = decided(outcome)? else { return Err(unexpected("Object")) };
    let mut xml = Writer::document(400);
    write_result(
        &mut xml,
        "CopyObjectResult",
        &row.etag,
        Seconds::of_stamp(row.modified, &outlook.calendar),
        hidden.or(row.checksum.as_ref()),
    );
    Ok(Done::of_object(xml, replayed, &row, outlook))
}

fn write_result(xml: &mut Writer, root: &str, etag: &Etag, modified: Seconds, checksum: Option<&Checksum>) {
    xml.root(root);
    xml.etag("ETag", etag);
    xml.plain("LastModified", &modified.xml());
    if let Some(checksum) = checksum {
        xml.text(checksum::element_name(checksum.algorithm), &checksum::show(checksum));
        xml.plain("ChecksumType", checksum::kind_name(checksum.kind).as_bytes());
    }
    xml.close(root);
}

/// UploadPartCopy.
pub(crate) async fn upload_part_copy(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let (upload, number) = (upload_id(call.head)?, part_number(call.head)?);
    let token = TokenScope::read(call.head, call.verified, call.operation, None)?;
    let named = RequestedEncryption::read(call.head)?;
    let source = source(call).await?;
    let open = open_upload(call, upload).await?;
    let (key, envelope) = (sealed::part_key(call, &open, &named).await?, open.envelope.clone());
    let (algorithm, shows_checksum) = (part_algorithm(&open), open.algorithm.is_some());
    let size = source.view.row.size_bytes;
    let bytes = match call.head.header("x-amz-copy-source-range")? {
        Some(text) => range::parse_copy_source(&text, size)?,
        None => 0..size,
    };
    if bytes.end - bytes.start > COPY_BYTES_MAX {
        return Code::InvalidRequest
            .fail("The specified copy source is larger than the maximum allowable size for a copy source: 5368709120");
    }
    let (store, grant) = (call.store.clone(), call.grant()?.clone());
    let sums = source.sums(&call.inner.hasher, bytes.end - bytes.start, algorithm);
    let meter = call.trace.meter.as_ref().map(|meter| meter.for_copy(bytes.end - bytes.start));
    let copied = source.version_header();
    let work = async move {
        let piece = (Piece::Part(upload, number, open.class), key.clone());
        let (digest, content) = transfer(&store, &source, bytes, &grant, piece, sums, meter).await?;
        let part = part_row(sealed::kept(&digest, key.as_ref()), content, Some(&open));
        let token = token.map(|token| {
            token.complete(|hash| {
                hash.field(&upload.0.to_le_bytes()).field(&number.to_le_bytes()).field(&part.md5);
                source.add_to(hash);
            })
        });
        let put = PutPart { bucket: GRANTED_BUCKET, key: GRANTED_KEY, upload, number, part };
        let command = ObjectCommand::PutPart(put);
        let outcome = store.commit(&grant, command, token).await?;
        let (Outcome::Part(row), replayed) = decided(outcome)? else { return Err(unexpected("Part")) };
        let mut xml = Writer::document(400);
        let etag = Etag { md5: row.md5, parts: None };
        write_result(
            &mut xml,
            "CopyPartResult",
            &etag,
            Seconds::of_stamp(row.modified, &store.calendar()),
            digest.checksum.as_ref().filter(|_| shows_checksum),
        );
        Ok(Done::new(xml, replayed, None))
    };
    let mut response = answer_when_done(call, None, Box::pin(work)).await?;
    response.headers_mut().extend(copied);
    encryption::put_headers(response.headers_mut(), envelope.as_deref(), named.customer.as_ref());
    put_future_version(response.headers_mut(), call.bucket()?, version_of(upload));
    Ok(response)
}
