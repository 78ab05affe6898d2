//! Appending to an object: PutObject with `x-amz-write-offset-bytes`. The body becomes one more part of the object.

use http::{HeaderValue, Response, StatusCode};
use plinth_client::DataKey;
use plinth_protocol::UploadId;
use plinth_protocol::meta::{AppendObject, Expectation, ExpectationKind, ObjectCommand, ObjectView, Outcome};
use plinth_protocol::object::{Body as Place, ChecksumAlgorithm, Content, ObjectRow, PART_NUMBER_MAX, PartRow};

use super::copy::{Source, transfer};
use super::multipart::part_row;
use super::object_view::{check_own_data, envelope_of};
use super::properties::Properties;
use super::put::receive;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::granted_store::{GRANTED_BUCKET, GRANTED_KEY, Piece};
use crate::http::conditions;
use crate::http::payload::{Claims, content_length};
use crate::http::reply::{self, Body};
use crate::object::checksum::BodyDigest;
use crate::object::encryption::{self, RequestedEncryption};
use crate::object::stored;
use crate::object::token::{TokenScope, add_record};
use crate::ops::answer::{decided, put_checksum, put_etag, put_replayed, unexpected};
use crate::ops::keys::sealed;
use crate::request_trace::Stage;

/// The header that makes a PUT an append.
pub(crate) const OFFSET_HEADER: &str = "x-amz-write-offset-bytes";

/// Appends. The caller must be allowed to read the object, since the answer depends on its content.
pub(crate) async fn append(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let offset = offset(call)?;
    let expectation = conditions::write_expectation(call.head, false)?;
    let (Properties { acl, tags, lock, class: named_class }, headers) =
        (Properties::read(call)?, stored::read(call.head)?);
    if lock.is_some() || call.bucket()?.rules().versioning.is_some() {
        return Code::InvalidBucketState.fail("A bucket with versioning takes no appends.");
    }
    if offset > 0 && (!headers.user.is_empty() || !tags.is_empty()) {
        return Code::InvalidRequest.fail("An append to an existing object cannot set metadata or tags.");
    }
    let claims = Claims::read(call.head, call.verified.presigned)?;
    // The offset is a condition: a repetition without a token would fail by it.
    let condition = Expectation { kind: ExpectationKind::Present, etag: None };
    let token = TokenScope::read(call.head, call.verified, call.operation, Some(&condition))?;
    let named = RequestedEncryption::read(call.head)?;
    let source = |(grant, view)| Source { grant, view, named: None, customer: named.customer.clone() };
    let mut object = call.access.readable(call.head.key()).await?.map(source);
    object.iter().try_for_each(|object| check_own_data(&object.view))?;
    let data_key = match &object {
        Some(object) => sealed::next_key(call, &named, envelope_of(&object.view)).await?,
        None => sealed::new_key(call, call.grant()?, &named).await?,
    };
    // Parts in clear may stay before the new one.
    let stays_clear =
        object.as_ref().is_some_and(|it| it.view.row.upload.is_some() && it.view.row.encryption.is_none());
    let base = object.as_ref().map(|object| (object.view.row.request, object.view.row.modified));
    if object.as_ref().map_or(0, |object| object.view.row.size_bytes) != offset {
        // Only the shard knows whether this is the repetition of the append that has made it longer.
        token.as_ref().ok_or(Code::InvalidWriteOffset)?;
        object = None;
    }
    let row = object.as_ref().map(|object| &object.view.row);
    let own = row.and_then(|row| row.checksum.as_ref()).map(|checksum| checksum.algorithm);
    let algorithm = own.or(claims.algorithm()).unwrap_or(ChecksumAlgorithm::Crc64Nvme);
    let (upload, number) = next_part(call, object.as_ref().map(|object| &object.view))?;
    let home = row.filter(|row| row.upload.is_some()).map(|row| row.home_key(call.head.key()));
    let class = row.map(|row| row.class).unwrap_or_default();
    if named_class != Default::default() && (offset == 0 || row.is_some_and(|row| row.class != named_class)) {
        return Code::InvalidRequest.fail("An append cannot set the storage class.");
    }
    let piece = Piece::Appended { home, upload, number, class };
    let (digest, content) = receive(call, piece, &claims, algorithm, data_key.clone(), token.is_some()).await?;
    let head = match object.as_ref().filter(|object| object.view.row.upload.is_none() && offset > 0) {
        Some(plain) => Some(first_part(call, plain, &named, upload, algorithm).await?),
        None => None,
    };
    let part = own_part(&digest, content, data_key.as_ref());
    let token = token.map(|token| {
        token.complete(|hash| {
            sealed::add_to(hash, &token, data_key.as_ref(), named.customer.as_ref());
            hash.field(OFFSET_HEADER.as_bytes()).field(&offset.to_le_bytes()).field(&digest.md5);
            add_record(hash, &expectation);
        })
    });
    let (bucket, key) = (GRANTED_BUCKET, GRANTED_KEY);
    let command =
        AppendObject { bucket, key, offset, base, upload, head, number, part, expectation, headers, acl, tags };
    let outcome = call.store.commit(call.grant()?, ObjectCommand::AppendObject(Box::new(command)), token).await?;
    call.trace.end(Stage::Commit);
    let (Outcome::Object(row), replayed) = decided(outcome)? else { return Err(unexpected("Object")) };
    let mut response = answer(&row, replayed);
    let envelope = data_key.as_ref().map(DataKey::envelope).filter(|_| !stays_clear);
    encryption::put_headers(response.headers_mut(), envelope, named.customer.as_ref());
    Ok(response)
}

fn answer(row: &ObjectRow, replayed: bool) -> Response<Body> {
    let mut response = reply::empty(StatusCode::OK);
    put_etag(response.headers_mut(), &row.etag);
    if let Some(checksum) = &row.checksum {
        put_checksum(response.headers_mut(), checksum);
    }
    response.headers_mut().insert("x-amz-object-size", HeaderValue::from(row.size_bytes));
    put_replayed(&mut response, replayed);
    response
}

/// Returns the row of a part with a DEK of its own. A shard can't extend a sealed checksum, so it has none of those.
fn own_part(digest: &BodyDigest, content: Content, key: Option<&DataKey>) -> PartRow {
    let mut kept = sealed::kept(digest, key);
    kept.checksum.take_if(|_| sealed::hides(key));
    part_row(kept, content, None)
}

fn offset(call: &Call<'_>) -> S3Result<u64> {
    let text = call.head.header(OFFSET_HEADER)?.unwrap_or_default();
    let offset = text.parse().map_err(|_| S3Error::argument(OFFSET_HEADER, &text, "The offset is not a number."))?;
    if content_length(call.head, call.verified.payload)? == 0 {
        return Code::InvalidArgument.fail("Request body cannot be empty when 'write offset' is specified.");
    }
    Ok(offset)
}

/// Returns the part that the body becomes.
fn next_part(call: &Call<'_>, object: Option<&ObjectView>) -> S3Result<(UploadId, u16)> {
    let body = object.and_then(|view| view.body.as_ref()).map(|body| &body.body);
    match (object.and_then(|view| view.row.upload), body) {
        (Some(upload), Some(Place::Parts(spans))) => match spans.last().map_or(0, |last| last.number) {
            last if last < PART_NUMBER_MAX => Ok((upload, last + 1)),
            _ => Err(Code::TooManyParts.into()),
        },
        _ => Ok((call.store.draw_upload(), 1 + u16::from(object.is_some_and(|view| view.row.size_bytes > 0)))),
    }
}

/// Copies a plain object as the first part of the one that replaces it: fragments name the part that they belong to.
async fn first_part(
    call: &Call<'_>,
    plain: &Source,
    named: &RequestedEncryption,
    upload: UploadId,
    algorithm: ChecksumAlgorithm,
) -> S3Result<PartRow> {
    let size_bytes = plain.view.row.size_bytes;
    let sums = plain.sums(&call.inner.hasher, size_bytes, algorithm);
    let meter = call.trace.meter.as_ref().map(|meter| meter.for_copy(size_bytes));
    let key = sealed::next_key(call, named, envelope_of(&plain.view)).await?;
    let piece = (Piece::Appended { home: None, upload, number: 1, class: plain.view.row.class }, key.clone());
    let (digest, content) = transfer(&call.store, plain, 0..size_bytes, call.grant()?, piece, sums, meter).await?;
    Ok(own_part(&digest, content, key.as_ref()))
}
