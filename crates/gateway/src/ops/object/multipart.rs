//! The S3 operations that create a multipart upload, add parts to it, and complete or abort it.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use plinth_client::DataKey;
use plinth_iam::policy::Action;
use plinth_protocol::meta::{AbortUpload, CompletePart, CompleteUpload, CreateUpload, ObjectCommand, Outcome, PutPart};
use plinth_protocol::object::{
    Checksum, ChecksumAlgorithm, ChecksumKind, Content, Etag, ObjectRow, PART_NUMBER_MAX, PartRow, UploadRow,
};
use plinth_protocol::{HybridTime, RequestId, UploadId, VersionId};

use super::object_view::envelope_of;
use super::properties::Properties;
use super::put::receive;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::granted_store::{GRANTED_BUCKET, GRANTED_KEY, Piece};
use crate::http::conditions;
use crate::http::head::Head;
use crate::http::payload::Claims;
use crate::http::reply::{self, Body};
use crate::object::checksum::{self, ALGORITHMS, BodyDigest, part_algorithm};
use crate::object::encryption::{self, RequestedEncryption};
use crate::object::stored;
use crate::object::token::{TokenScope, add_record};
use crate::ops::answer::{decided, put_checksum, put_etag, put_future_version, put_replayed, unexpected};
use crate::ops::bucket::lifecycle::ExpirationRules;
use crate::ops::keep_alive::{Done, answer_when_done};
use crate::ops::keys::{sealed, sealed_parts};
use crate::ops::replication::replicas;
use crate::request_trace::Stage;
use crate::support::{COMPLETE, check_document};
use crate::xml::{Element, Writer, XmlLimits, parse};

/// Reads `uploadId`: anything that we did not hand out is no upload.
pub(crate) fn upload_id(head: &Head) -> S3Result<UploadId> {
    Ok(head.upload_id().ok_or(Code::NoSuchUpload)?)
}

/// Reads `partNumber`, 1 to 10,000.
pub(crate) fn part_number(head: &Head) -> S3Result<u16> {
    let text = head.query.get("partNumber").unwrap_or_default();
    match text.parse::<u16>() {
        Ok(number @ 1..=PART_NUMBER_MAX) => Ok(number),
        _ => {
            Err(S3Error::argument("partNumber", text, "Part number must be an integer between 1 and 10000, inclusive"))
        }
    }
}

/// Reads an open upload.
///
/// # Errors
/// `NoSuchUpload`.
pub(crate) async fn open_upload(call: &mut Call<'_>, upload: UploadId) -> S3Result<UploadRow> {
    let row = call.store.upload(call.grant()?, upload).await;
    call.trace.end(Stage::Row);
    // Its parts will have the id and the time of a replica.
    if row.as_ref().is_ok_and(|row| row.replica.is_some()) && call.head.method != http::Method::GET {
        Box::pin(replicas::check_sender(call)).await?;
    }
    row
}

/// Returns the version that an upload becomes in a bucket with versioning.
pub(crate) fn version_of(upload: UploadId) -> Option<VersionId> {
    Some(VersionId(upload.0))
}

/// Reads the algorithm and the type of an upload's checksum.
fn named_checksum(head: &Head) -> S3Result<(Option<ChecksumAlgorithm>, Option<ChecksumKind>)> {
    let algorithm =
        head.header("x-amz-checksum-algorithm")?.map(|text| checksum::parse_algorithm(&text)).transpose()?;
    let kind = head.header("x-amz-checksum-type")?.map(|text| checksum::parse_kind(&text)).transpose()?;
    match (algorithm, kind) {
        (Some(algorithm), kind) => Ok((Some(algorithm), Some(checksum::multipart_kind(algorithm, kind)?))),
        (None, Some(_)) => Code::InvalidRequest
            .fail("The x-amz-checksum-type header can only be used with the x-amz-checksum-algorithm header."),
        (None, None) => Ok((None, None)),
    }
}

/// CreateMultipartUpload: metadata and checksum algorithm are fixed here (M7).
pub(crate) async fn create(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let (Properties { acl, tags, lock, class }, initiator) =
        (Properties::read(call)?, call.access.initiator(call.bucket()?));
    let headers = stored::read(call.head)?;
    let (algorithm, kind) = named_checksum(call.head)?;
    let token = TokenScope::read(call.head, call.verified, call.operation, None)?;
    let outlook = ExpirationRules::of(call).await?;
    let replica = replicas::read(call, Action::ReplicateObject).await?;
    let given =
        replica.as_ref().map(|replica| UploadId(replica.version.0)).or(token.as_ref().map(TokenScope::upload_id));
    let upload = given.unwrap_or_else(|| call.store.draw_upload());
    let named = RequestedEncryption::read(call.head)?;
    let (key, customer) = (sealed::new_key(call, call.grant()?, &named).await?, named.customer.as_ref());
    let create = CreateUpload {
        bucket: GRANTED_BUCKET,
        key: GRANTED_KEY,
        upload,
        headers,
        algorithm,
        kind,
        acl,
        initiator,
        tags,
        lock,
        envelope: key.as_ref().map(|key| Box::new(key.envelope().clone())),
        replica,
        class,
    };
    let bucket = call.bucket()?.bucket;
    let token = token.map(|token| {
        token.complete(|hash| {
            sealed::add_to(hash, &token, key.as_ref(), customer);
            add_record(
                hash,
                &CreateUpload { bucket, key: call.head.key().to_owned(), envelope: None, ..create.clone() },
            );
        })
    });
    let outcome = call.store.commit(call.grant()?, ObjectCommand::CreateUpload(create), token).await?;
    call.trace.end(Stage::Commit);
    let (_, replayed) = decided(outcome)?;
    let mut xml = Writer::document(400);
    xml.root("InitiateMultipartUploadResult");
    xml.text("Bucket", call.head.bucket());
    xml.text("Key", call.head.key());
    xml.text("UploadId", &upload.to_string());
    xml.close("InitiateMultipartUploadResult");
    let mut response = reply::xml(xml);
    put_future_version(response.headers_mut(), call.bucket()?, version_of(upload));
    encryption::put_new_headers(response.headers_mut(), key.as_ref().map(DataKey::envelope), customer);
    outlook.put_abort(response.headers_mut(), HybridTime::from_millis(call.access.now_ms()));
    if let (Some(algorithm), Some(kind)) = (algorithm, kind) {
        let out = response.headers_mut();
        out.insert("x-amz-checksum-algorithm", HeaderValue::from_static(checksum::value_name(algorithm)));
        out.insert("x-amz-checksum-type", HeaderValue::from_static(checksum::kind_name(kind)));
    }
    put_replayed(&mut response, replayed);
    Ok(response)
}

/// Returns the row of a part whose bytes are stored; the shard stamps it.
pub(crate) fn part_row(digest: BodyDigest, content: Content, upload: Option<&UploadRow>) -> PartRow {
    PartRow {
        size_bytes: digest.size_bytes,
        md5: digest.md5,
        modified: HybridTime(0),
        checksum: digest.checksum,
        body: content.body,
        request: RequestId(0),
        envelope: content.envelope.filter(|_| upload.is_none_or(|upload| upload.envelope.is_none())),
        compression: content.compression,
    }
}

/// UploadPart.
pub(crate) async fn upload_part(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let (upload, number) = (upload_id(call.head)?, part_number(call.head)?);
    let claims = Claims::read(call.head, call.verified.presigned)?;
    let token = TokenScope::read(call.head, call.verified, call.operation, None)?;
    let named = RequestedEncryption::read(call.head)?;
    let open = open_upload(call, upload).await?;
    let algorithm = part_algorithm(&open);
    if open.algorithm.is_some() && claims.algorithm().is_some_and(|claimed| claimed != algorithm) {
        return Code::InvalidRequest.fail(format!(
            "Checksum Type mismatch occurred, expected checksum Type: {}",
            checksum::value_name(algorithm)
        ));
    }
    let key = sealed::part_key(call, &open, &named).await?;
    let (digest, content) =
        receive(call, Piece::Part(upload, number, open.class), &claims, algorithm, key.clone(), token.is_some())
            .await?;
    let part = part_row(sealed::kept(&digest, key.as_ref()), content, Some(&open));
    let token = token.map(|token| {
        token.complete(|hash| {
            hash.field(&upload.0.to_le_bytes()).field(&number.to_le_bytes()).field(&part.md5);
        })
    });
    let put = PutPart { bucket: GRANTED_BUCKET, key: GRANTED_KEY, upload, number, part };
    let command = ObjectCommand::PutPart(put);
    let outcome = call.store.commit(call.grant()?, command, token).await?;
    call.trace.end(Stage::Commit);
    let (Outcome::Part(row), replayed) = decided(outcome)? else { return Err(unexpected("Part")) };
    let mut response = reply::empty(StatusCode::OK);
    put_etag(response.headers_mut(), &Etag { md5: row.md5, parts: None });
    put_future_version(response.headers_mut(), call.bucket()?, version_of(upload));
    encryption::put_headers(response.headers_mut(), open.envelope.as_deref(), named.customer.as_ref());
    // Clients list what they are told. One that has asked for no checksum may complete without its key.
    let is_shown = named.customer.is_none() || open.algorithm.or(claims.algorithm()) == Some(algorithm);
    if let Some(checksum) = digest.checksum.as_ref().filter(|_| is_shown) {
        put_checksum(response.headers_mut(), checksum);
        // Types belong to objects, not to parts.
        response.headers_mut().remove("x-amz-checksum-type");
    }
    put_replayed(&mut response, replayed);
    Ok(response)
}

/// AbortMultipartUpload (M6).
pub(crate) async fn abort(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let upload = upload_id(call.head)?;
    let token = TokenScope::read(call.head, call.verified, call.operation, None)?;
    let token = token.map(|token| {
        token.complete(|hash| {
            hash.field(&upload.0.to_le_bytes());
        })
    });
    let abort = ObjectCommand::AbortUpload(AbortUpload { bucket: GRANTED_BUCKET, key: GRANTED_KEY, upload });
    let outcome = call.store.commit(call.grant()?, abort, token).await?;
    call.trace.end(Stage::Commit);
    let (_, replayed) = decided(outcome)?;
    let mut response = reply::empty(StatusCode::NO_CONTENT);
    put_replayed(&mut response, replayed);
    Ok(response)
}

/// One part as the document lists it.
#[derive(Debug)]
pub(crate) struct Listed {
    pub part: CompletePart,
    algorithm: Option<ChecksumAlgorithm>,
}

fn read_document(body: &[u8]) -> S3Result<Vec<Listed>> {
    let root = parse(body, XmlLimits::LARGE)?;
    check_document(&root, &COMPLETE)?;
    read_parts(&root)
}

/// Reads the `Part` children of an element (M3).
pub(crate) fn read_parts(parent: &Element) -> S3Result<Vec<Listed>> {
    let parts =
        parent.children.iter().filter(|child| child.name == "Part").map(read_part).collect::<S3Result<Vec<_>>>()?;
    if parts.is_empty() || parts.len() > usize::from(PART_NUMBER_MAX) {
        return Err(S3Error::wrong_element("Part"));
    }
    if !parts.windows(2).all(|pair| pair[0].part.number < pair[1].part.number) {
        return Err(Code::InvalidPartOrder.into());
    }
    Ok(parts)
}

fn read_part(element: &Element) -> S3Result<Listed> {
    let number = element.child_text("PartNumber")?.ok_or_else(|| S3Error::wrong_element("PartNumber"))?.trim();
    let number = number.parse().ok().filter(|number| (1..=PART_NUMBER_MAX).contains(number)).ok_or_else(|| {
        S3Error::argument("PartNumber", number, "PartNumber must be an integer between 1 and 10000, inclusive")
    })?;
    let etag =
        element.child_text("ETag")?.ok_or_else(|| S3Error::wrong_element("ETag"))?.trim().trim_matches('"').to_owned();
    let mut found: Option<(ChecksumAlgorithm, Bytes)> = None;
    for algorithm in ALGORITHMS {
        // Encoders that write every field leave the unused ones empty.
        let text = element.child_text(checksum::element_name(algorithm))?;
        let Some(text) = text.filter(|text| !text.is_empty()) else { continue };
        let (value, _) = checksum::parse_value(algorithm, text.trim()).map_err(|_| {
            S3Error::argument(checksum::element_name(algorithm), "", "The checksum of a part cannot be read.")
        })?;
        if found.replace((algorithm, value)).is_some() {
            return Err(S3Error::argument(checksum::element_name(algorithm), "", "A part carries several checksums."));
        }
    }
    let (algorithm, checksum) = found.unzip();
    Ok(Listed { part: CompletePart { number, etag, checksum }, algorithm })
}

/// The checksum of the whole object as the client states it.
fn stated_checksum(head: &Head) -> S3Result<Option<(ChecksumAlgorithm, Bytes, Option<u16>)>> {
    let mut found = None;
    for algorithm in ALGORITHMS {
        let Some(text) = head.header(checksum::header_name(algorithm))? else { continue };
        let (value, parts) = checksum::parse_value(algorithm, &text)?;
        if found.replace((algorithm, value, parts)).is_some() {
            return Code::InvalidRequest
                .fail("Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed.");
        }
    }
    Ok(found)
}

/// CompleteMultipartUpload.
pub(crate) async fn complete(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let upload = upload_id(call.head)?;
    let expectation = conditions::write_expectation(call.head, false)?;
    let size_bytes = match call.head.header("x-amz-mp-object-size")? {
        Some(text) => Some(
            text.parse::<u64>()
                .map_err(|_| Code::InvalidRequest.with("x-amz-mp-object-size is not a number of bytes."))?,
        ),
        None => None,
    };
    let stated = stated_checksum(call.head)?;
    let asked = call.head.header("x-amz-checksum-type")?.map(|text| checksum::parse_kind(&text)).transpose()?;
    let token = TokenScope::read(call.head, call.verified, call.operation, expectation.as_ref())?;
    let named = RequestedEncryption::read(call.head)?;
    // The checksum headers speak of the object, not of this document.
    let claims = Claims::read_md5(call.head)?;
    let body = call.document(&claims, XmlLimits::LARGE).await?;
    let listed = read_document(&body)?;
    // A finished upload is gone: the shard then knows a repeated Complete by its list (M5).
    let open = match open_upload(call, upload).await {
        Ok(open) => Some(open),
        Err(error) if error.code() == Code::NoSuchUpload => None,
        Err(error) => return Err(error),
    };
    let checksum = agree(open.as_ref(), &listed, stated, asked)?;
    let mut complete = CompleteUpload {
        bucket: GRANTED_BUCKET,
        key: GRANTED_KEY,
        upload,
        parts: listed.into_iter().map(|listed| listed.part).collect(),
        expectation,
        size_bytes,
        checksum,
    };
    let bucket = call.bucket()?.bucket;
    let token = token.map(|token| {
        token.complete(|hash| {
            // A repetition can't tell whether the upload has hidden its checksums.
            if call.store.can_encrypt() && sealed_parts::has_checksums(&complete) {
                token.add_secret(hash);
            }
            add_record(hash, &CompleteUpload { bucket, key: call.head.key().to_owned(), ..complete.clone() });
        })
    });
    let (sum, headers) = match &open {
        Some(open) => of_open(call, open, &named, &mut complete).await?,
        None => of_completed(call, &named, &mut complete).await?,
    };
    let (location, outlook) = (location(call.head), ExpirationRules::of(call).await?);
    let (name, key) = (call.head.bucket().to_owned(), call.head.key().to_owned());
    let (store, grant) = (call.store.clone(), call.grant()?.clone());
    let work = async move {
        let command = ObjectCommand::CompleteUpload(complete);
        let outcome = store.commit(&grant, command, token).await?;
        let (Outcome::Object(row), replayed) = decided(outcome)? else { return Err(unexpected("Object")) };
        let is_plain =
            |kept: &&Checksum| kept.value.len() == plinth_protocol::object::checksum::value_bytes(kept.algorithm);
        let checksum = row.checksum.as_ref().filter(is_plain).or(sum.as_ref());
        Ok(Done::of_object(write_result(&location, &name, &key, &row, checksum), replayed, &row, &outlook))
    };
    let answer = answer_when_done(call, version_of(upload), Box::pin(work)).await;
    call.trace.end(Stage::Commit);
    let mut response = answer?;
    response.headers_mut().extend(headers);
    Ok(response)
}

/// What the answer to a Complete tells of encryption: the object's checksum if its row has it sealed, and headers.
type Told = (Option<Checksum>, HeaderMap);

/// Prepares the Complete of an open upload for its shard.
async fn of_open(
    call: &Call<'_>,
    open: &UploadRow,
    named: &RequestedEncryption,
    complete: &mut CompleteUpload,
) -> S3Result<Told> {
    open.replica.iter().try_for_each(|_| replicas::demand(call, Action::ReplicateObject))?;
    sealed::check_upload(open, named, false)?;
    let (customer, mut headers) = (named.customer.as_ref(), HeaderMap::new());
    encryption::put_headers(&mut headers, open.envelope.as_deref(), customer);
    Ok((sealed_parts::seal(&call.store, call.grant()?, open, customer, complete).await?, headers))
}

/// Prepares one that may be a repetition. Its checksums reach the shard only if they are known not to be hidden.
async fn of_completed(call: &Call<'_>, named: &RequestedEncryption, complete: &mut CompleteUpload) -> S3Result<Told> {
    let mut headers = HeaderMap::new();
    if !call.store.can_encrypt() {
        return Ok((None, headers));
    }
    let view = call.store.completed(call.grant()?, complete.upload).await?;
    let (envelope, customer) = (view.as_ref().and_then(envelope_of), named.customer.as_ref());
    if view.is_none() || envelope.is_some() {
        sealed_parts::strip(complete);
    }
    let may_read = encryption::check_reader(envelope, customer).is_ok();
    let Some(view) = view.as_ref().filter(|_| may_read) else { return Ok((None, headers)) };
    encryption::put_headers(&mut headers, envelope, customer);
    let key = sealed::checksum_key(call, envelope, customer).await?;
    Ok((view.row.checksum.as_ref().map(|kept| sealed::opened(kept, key.as_ref())).transpose()?, headers))
}

/// Judges the checksums of a Complete against its upload (K3), and returns the object's as stated.
fn agree(
    open: Option<&UploadRow>,
    listed: &[Listed],
    stated: Option<(ChecksumAlgorithm, Bytes, Option<u16>)>,
    asked: Option<ChecksumKind>,
) -> S3Result<Option<Checksum>> {
    let algorithm = open.map(part_algorithm);
    let kind = open.map(|open| open.kind.unwrap_or(ChecksumKind::FullObject));
    if let Some(algorithm) = algorithm
        && listed.iter().filter_map(|listed| listed.algorithm).any(|other| other != algorithm)
    {
        return Code::BadDigest.fail("The checksum of a part is of another algorithm than the upload's.");
    }
    if let (Some(asked), Some(kind)) = (asked, kind)
        && asked != kind
    {
        return Code::BadDigest.fail(format!(
            "The upload was created using the {} checksum mode. The complete request must use the same checksum mode.",
            checksum::kind_name(kind)
        ));
    }
    let Some((stated, value, parts)) = stated else { return Ok(None) };
    if algorithm.is_some_and(|algorithm| algorithm != stated) {
        return Code::InvalidRequest.fail("The stated checksum is of another algorithm than the upload's.");
    }
    let kind =
        kind.or(asked).unwrap_or(if parts.is_some() { ChecksumKind::Composite } else { ChecksumKind::FullObject });
    Ok(Some(Checksum { algorithm: stated, kind, value, parts }))
}

fn location(head: &Head) -> String {
    format!("{}://{}{}", head.scheme(), head.host(), head.raw_path)
}

fn write_result(location: &str, bucket: &str, key: &str, row: &ObjectRow, checksum: Option<&Checksum>) -> Writer {
    let mut xml = Writer::document(600);
    xml.root("CompleteMultipartUploadResult");
    xml.text("Location", location);
    xml.text("Bucket", bucket);
    xml.text("Key", key);
    xml.etag("ETag", &row.etag);
    if let Some(checksum) = checksum {
        xml.text(checksum::element_name(checksum.algorithm), &checksum::show(checksum));
        xml.plain("ChecksumType", checksum::kind_name(checksum.kind).as_bytes());
    }
    xml.close("CompleteMultipartUploadResult");
    xml
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn m3_part_lists_must_ascend_and_not_be_empty() {
        let list = |numbers: &[u16]| {
            let parts: String = numbers
                .iter()
                .map(|number| format!("<Part><PartNumber>{number}</PartNumber><ETag>&quot;a&quot;</ETag></Part>"))
                .collect();
            read_document(format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>").as_bytes())
        };
        assert_eq!(list(&[1, 5, 7]).expect("gaps are allowed")[1].part.etag, "a");
        assert_eq!(list(&[]).expect_err("empty").code(), Code::MalformedXML);
        assert_eq!(list(&[2, 1]).expect_err("descends").code(), Code::InvalidPartOrder);
        assert_eq!(list(&[1, 1]).expect_err("repeats").code(), Code::InvalidPartOrder);
        assert_eq!(list(&[0]).expect_err("zero").code(), Code::InvalidArgument);
        assert_eq!(list(&[10_001]).expect_err("large").code(), Code::InvalidArgument);
    }

    #[test]
    fn ten_thousand_parts_with_checksums_fit_the_limits() {
        let parts: String = (1..=10_000)
            .map(|number| {
                format!("<Part><PartNumber>{number}</PartNumber><ETag>a</ETag><ChecksumCRC32>AAAAAA==</ChecksumCRC32></Part>")
            })
            .collect();
        let body = format!("<CompleteMultipartUpload xmlns='u'>{parts}</CompleteMultipartUpload>");
        assert_eq!(read_document(body.as_bytes()).expect("fits").len(), 10_000);
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(256))]

        #[test]
        fn any_part_list_is_read_or_refused_cleanly(noise in "(<CompleteMultipartUpload>|<Part>|<PartNumber>1</PartNumber>|<ETag>a</ETag>|</Part>|</CompleteMultipartUpload>|<x/>|&){0,12}") {
            let _ = read_document(noise.as_bytes());
        }
    }
}
