//! Functions that operations share to build responses: they turn a commit's outcome into a result or an S3 error, and
//! write an object's ETag, version and checksum headers.

use http::{HeaderMap, HeaderName, HeaderValue, Response, header};
use plinth_protocol::bucket::Versioning;
use plinth_protocol::meta::Outcome;
use plinth_protocol::object::{BucketRow, Checksum, Etag, ObjectRow};
use plinth_protocol::{Failure, FailureKind, VersionId};
use std::io::Write;

use crate::error::{S3Error, S3Result};
use crate::http::reply::Body;
use crate::object::checksum;
use crate::object::version_id;

/// Writes an ETag in quotes.
pub(super) fn etag_value(etag: &Etag) -> HeaderValue {
    // Quotes, 32 digits, a dash and the number of parts.
    let mut text = std::io::Cursor::new([0; 48]);
    write!(text, "\"{etag}\"").expect("there is room for every ETag");
    HeaderValue::from_bytes(&text.get_ref()[..text.position() as usize]).expect("digits in quotes are a valid value")
}

pub(super) fn put_etag(headers: &mut HeaderMap, etag: &Etag) {
    headers.insert(header::ETAG, etag_value(etag));
}

/// Names the version that a write has made, unless it is `null`.
pub(super) fn put_version(headers: &mut HeaderMap, version: Option<VersionId>) {
    if let Some(id) = version {
        headers.insert(version_id::HEADER, version_id::value(id));
    }
}

/// Names the version that a write will make, as far as the bucket's row tells.
pub(super) fn put_future_version(headers: &mut HeaderMap, bucket: &BucketRow, id: Option<VersionId>) {
    put_version(headers, id.filter(|_| bucket.rules().versioning == Some(Versioning::Enabled)));
}

/// Returns the version of an object that was read; `null` only in a bucket with versioning.
pub(super) fn read_version(bucket: &BucketRow, row: &ObjectRow) -> Option<VersionId> {
    row.version.or(bucket.rules().versioning.map(|_| VersionId::NULL))
}

pub(super) fn put_read_version(headers: &mut HeaderMap, bucket: &BucketRow, row: &ObjectRow) {
    put_version(headers, read_version(bucket, row));
}

/// Puts a checksum and its type into a response.
pub(super) fn put_checksum(headers: &mut HeaderMap, checksum: &Checksum) {
    let name = HeaderName::from_static(checksum::header_name(checksum.algorithm));
    let value = HeaderValue::try_from(checksum::show(checksum)).expect("base64 is a valid header value");
    headers.insert(name, value);
    headers.insert("x-amz-checksum-type", HeaderValue::from_static(checksum::kind_name(checksum.kind)));
}

/// The answer that a decided outcome allows: the outcome itself, or what it refuses. Whether it is
/// the first answer given again comes with it.
pub(super) fn decided(outcome: Outcome) -> S3Result<(Outcome, bool)> {
    match outcome {
        Outcome::Replayed(first) => match *first {
            Outcome::Refused(refusal) => Err(replayed(refusal.into())),
            first => Ok((first, true)),
        },
        Outcome::Refused(refusal) => Err(refusal.into()),
        outcome => Ok((outcome, false)),
    }
}

/// Marks an error as the first answer given again.
pub(super) fn replayed(error: S3Error) -> S3Error {
    error.header(HeaderName::from_static("x-plinth-replayed"), HeaderValue::from_static("true"))
}

pub(super) fn put_replayed(response: &mut Response<Body>, replayed: bool) {
    if replayed {
        response.headers_mut().insert("x-plinth-replayed", HeaderValue::from_static("true"));
    }
}

/// Makes the error for an answer that is not of the kind asked for.
pub(super) fn unexpected(what: &str) -> S3Error {
    Failure::new(FailureKind::Internal, format!("unexpected answer: {what}")).into()
}
