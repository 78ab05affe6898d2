//! The S3 operations that read an object: GetObject and HeadObject. They are one function, so that their headers cannot
//! differ.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use plinth_client::DataKey;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::meta::ObjectView;
use plinth_protocol::object::{Body as Place, Checksum, ChecksumKind, ObjectRow, PartSpan};
use plinth_protocol::{Failure, FailureKind};
use std::ops::Range;

use super::object_view::{envelope_of, object_view};
use super::properties;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::http::conditions::{self, Verdict};
use crate::http::dates::Seconds;
use crate::http::head::Head;
use crate::http::range::ByteRange;
use crate::http::reply::{self, Body};
use crate::object::encryption::{self, Customer};
use crate::object::stored;
use crate::ops::answer::{etag_value, put_checksum, put_etag, put_read_version};
use crate::ops::bucket::lifecycle::ExpirationRules;
use crate::ops::keys::sealed;
use crate::request_trace::Stage;
use crate::support::Operation;

/// Query parameters that replace a header of a successful answer.
const OVERRIDES: [(&str, HeaderName); 6] = [
    ("response-content-type", header::CONTENT_TYPE),
    ("response-content-language", header::CONTENT_LANGUAGE),
    ("response-expires", header::EXPIRES),
    ("response-cache-control", header::CACHE_CONTROL),
    ("response-content-disposition", header::CONTENT_DISPOSITION),
    ("response-content-encoding", header::CONTENT_ENCODING),
];

/// What of the object the answer shows.
struct Slice {
    bytes: Range<u64>,
    /// 206 with Content-Range.
    is_partial: bool,
    /// The part asked for, where it was one.
    part: Option<PartSlice>,
}

struct PartSlice {
    checksum: Option<Bytes>,
    /// Number of parts, where the object has any.
    count: Option<usize>,
}

/// GetObject and HeadObject.
pub(crate) async fn get_object(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    // Else anybody could make a public object appear as a page or a download of their choice.
    if call.access.account().is_none() && OVERRIDES.iter().any(|(name, _)| call.head.query.has(name)) {
        return Code::InvalidRequest
            .fail("Request specific response headers cannot be used for anonymous GET requests.");
    }
    let part = call.head.query.number("partNumber", 1, 10_000)?;
    let mut ranges = call.head.headers.get_all(header::RANGE).iter();
    // Several ranges, in one header or in several, count as none (R1).
    let range_header = match (ranges.next(), ranges.next()) {
        (Some(range), None) => range.to_str().ok(),
        _ => None,
    };
    if part.is_some() && range_header.is_some() {
        return Code::InvalidRequest.fail("Cannot specify both Range header and partNumber query parameter");
    }
    let customer = Customer::of_target(call.head)?;
    let outlook = ExpirationRules::of(call).await?;
    let mut failed: Option<(ObjectRow, Failure)> = None;
    loop {
        let view = object_view(call, true).await?;
        call.trace.set_class(view.row.class);
        if let Some((_, failure)) = failed.take_if(|(row, _)| *row == view.row) {
            return Err(read_failure(failure));
        }
        let (envelope, customer) = (envelope_of(&view), customer.as_ref());
        sealed::check_read(call, envelope, customer)?;
        judge(call, &view)?;
        let calendar = call.store.calendar();
        let slice = match part {
            Some(number) => part_slice(&view, number)?,
            None => range_slice(call.head, range_header, &view.row, &calendar)?,
        };
        let mut response = reply::empty(if slice.is_partial { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK });
        write_headers(call.head, &view, &slice, &calendar, response.headers_mut())?;
        put_read_version(response.headers_mut(), call.bucket()?, &view.row);
        properties::write_headers(call, &view.row, response.headers_mut())?;
        outlook.put_expiration(response.headers_mut(), &view.row);
        encryption::put_headers(response.headers_mut(), envelope, customer);
        let checksum = call.head.has("x-amz-checksum-mode").then(|| checksum_of(&view.row, &slice)).flatten();
        let is_head = call.operation == Operation::HeadObject;
        // A HEAD needs no KEK, unless it shows a sealed checksum.
        let is_needed = envelope.is_some_and(|envelope| !is_head || envelope.hides_digests && checksum.is_some());
        let key = if is_needed { call.store.key_of(call.grant()?, &view, customer).await? } else { None };
        if let Some(kept) = &checksum {
            put_checksum(response.headers_mut(), &sealed::opened(kept, key.as_ref())?);
        }
        if is_head {
            return Ok(response);
        }
        let row = view.row.clone();
        match open(call, view, slice.bytes, key).await {
            Ok(body) => {
                *response.body_mut() = body;
                return Ok(response);
            }
            // Replaced between its row and its bytes: what stands there now is read instead.
            Err(failure) if failed.is_none() && is_gone(&failure) => failed = Some((row, failure)),
            Err(failure) => return Err(read_failure(failure)),
        }
    }
}

/// Returns whether a read failed as it does when the object was replaced or deleted meanwhile.
fn is_gone(failure: &Failure) -> bool {
    matches!(failure.kind, FailureKind::Conflict | FailureKind::NotFound)
}

/// Decides the conditions of a read (C5).
pub(crate) fn judge(call: &Call<'_>, view: &ObjectView) -> S3Result<()> {
    let row = &view.row;
    let calendar = &call.store.calendar();
    match conditions::judge_read(call.head, "", row, calendar, call.access.now_ms())? {
        Verdict::Proceed => Ok(()),
        Verdict::Failed(condition) => Err(conditions::failed(condition)),
        Verdict::NotModified(_) => {
            let mut error = S3Error::from(Code::NotModified)
                .header(header::ETAG, etag_value(&row.etag))
                .header(header::LAST_MODIFIED, Seconds::of_stamp(row.modified, calendar).header());
            let mut shown = HeaderMap::new();
            view.body.iter().for_each(|body| stored::write(&body.headers, &mut shown));
            // A cache renews its copy's life from these (RFC 9110, section 15.4.5).
            for name in [header::CACHE_CONTROL, header::EXPIRES] {
                if let Some(value) = shown.remove(&name) {
                    error = error.header(name, value);
                }
            }
            Err(error)
        }
    }
}

fn range_slice(head: &Head, range: Option<&str>, row: &ObjectRow, calendar: &Calendar) -> S3Result<Slice> {
    let whole = Slice { bytes: 0..row.size_bytes, is_partial: false, part: None };
    let Some(range) = range.and_then(ByteRange::parse) else { return Ok(whole) };
    let if_range = head.header("if-range")?;
    // The tail of an empty object is all of it, and no Content-Range can say so.
    let is_empty_tail = row.size_bytes == 0 && matches!(range, ByteRange::Last(1..));
    if is_empty_tail || !conditions::range_still_holds(if_range.as_deref(), row, calendar) {
        return Ok(whole);
    }
    Ok(Slice { bytes: range.resolve(row.size_bytes)?, is_partial: true, part: None })
}

fn part_slice(view: &ObjectView, number: u64) -> S3Result<Slice> {
    let row = &view.row;
    let spans: Option<&[PartSpan]> = match view.body.as_ref().map(|body| &body.body) {
        Some(Place::Parts(spans)) => Some(spans),
        _ => None,
    };
    let beyond = || {
        let error = S3Error::from(Code::InvalidPartNumber).element("PartNumberRequested", number.to_string());
        error.element("ActualPartCount", spans.map_or(1, <[_]>::len).to_string())
    };
    let Some(spans) = spans else {
        // An object that was not multipart is its own part 1.
        if number != 1 {
            return Err(beyond());
        }
        let part = Some(PartSlice { checksum: None, count: None });
        return Ok(Slice { bytes: 0..row.size_bytes, is_partial: row.size_bytes > 0, part });
    };
    // Parts are counted as the object has them: gaps in the upload's numbers are gone.
    let at = usize::try_from(number - 1).unwrap_or(usize::MAX);
    let span = spans.get(at).ok_or_else(beyond)?;
    let start = spans[..at].iter().fold(0u64, |sum, span| sum.saturating_add(span.size_bytes));
    let part = PartSlice { checksum: span.checksum.clone(), count: Some(spans.len()) };
    Ok(Slice { bytes: start..start.saturating_add(span.size_bytes), is_partial: span.size_bytes > 0, part: Some(part) })
}

fn write_headers(
    head: &Head,
    view: &ObjectView,
    slice: &Slice,
    calendar: &Calendar,
    out: &mut HeaderMap,
) -> S3Result<()> {
    let row = &view.row;
    if let Some(body) = &view.body {
        stored::write(&body.headers, out);
    }
    put_etag(out, &row.etag);
    out.insert(header::LAST_MODIFIED, Seconds::of_stamp(row.modified, calendar).header());
    out.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    let length = slice.bytes.end - slice.bytes.start;
    out.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    if slice.is_partial {
        let range = format!("bytes {}-{}/{}", slice.bytes.start, slice.bytes.end - 1, row.size_bytes);
        out.insert(header::CONTENT_RANGE, HeaderValue::try_from(range).expect("digits are a valid header value"));
    }
    if let Some(count) = slice.part.as_ref().and_then(|part| part.count) {
        out.insert("x-amz-mp-parts-count", HeaderValue::from(count));
    }
    for (name, target) in &OVERRIDES {
        let Some(value) = head.query.get(name) else { continue };
        let parsed = HeaderValue::from_bytes(value.as_bytes());
        out.insert(target, parsed.map_err(|_| S3Error::argument(name, value, "The value is not a valid header."))?);
    }
    Ok(())
}

/// Returns the checksum of what is sent, as it is kept: the object's, or a part's; never one of a range (K4).
fn checksum_of(row: &ObjectRow, slice: &Slice) -> Option<Checksum> {
    let whole = row.checksum.as_ref()?;
    match slice.part.as_ref().map(|part| (&part.checksum, part.count)) {
        None => (!slice.is_partial).then(|| whole.clone()),
        Some((Some(value), _)) => {
            (whole.kind == ChecksumKind::Composite).then(|| Checksum { value: value.clone(), parts: None, ..*whole })
        }
        // A single-part object's part is the whole.
        Some((None, count)) => (count.is_none() && whole.kind == ChecksumKind::FullObject).then(|| whole.clone()),
    }
}

/// Opens the object up to its first bytes, so that a failure is still an S3 error; later ones break
/// the connection (X3).
async fn open(call: &mut Call<'_>, view: ObjectView, bytes: Range<u64>, key: Option<DataKey>) -> Result<Body, Failure> {
    let internal = |text: &str| Err(Failure::new(FailureKind::Internal, text));
    let length = bytes.end - bytes.start;
    if length == 0 {
        return Ok(Body::empty());
    }
    // Most small objects need no reader.
    let whole = match (view.body.as_ref().filter(|body| body.compression.is_none()).map(|body| &body.body), &key) {
        (Some(Place::Inline(whole)), None) => Some(whole.clone()),
        (Some(Place::Sealed(sealed)), Some(key)) => Some(key.open_row(None, sealed)?),
        _ => None,
    };
    if let Some(whole) = whole {
        if whole.len() as u64 != view.row.size_bytes {
            return internal("row and inline bytes differ");
        }
        return Ok(Body::whole(whole.slice(bytes.start as usize..bytes.end as usize)));
    }
    let Ok(grant) = call.grant() else { return internal("an object without a grant") };
    let mut reader = call.store.open(grant, &view, bytes, key)?;
    let first = reader.next().await;
    call.trace.end(Stage::FirstBytes);
    match first {
        Some(Ok(first)) if first.len() as u64 <= length => Ok(Body::stream(first, reader, length)),
        Some(Ok(_)) | None => internal("the object's length is not what its row says"),
        Some(Err(failure)) => Err(failure),
    }
}

/// A read that cannot be served now may be served later, whatever the reason.
pub(crate) fn read_failure(failure: Failure) -> S3Error {
    match failure.kind {
        FailureKind::Corrupt | FailureKind::NotFound => {
            S3Error::from(Code::InternalError).because(format!("object cannot be read: {failure}"))
        }
        // Replaced while it was read, or a disk that has moved on: the next try reads what is there.
        FailureKind::Conflict => Failure { kind: FailureKind::Unavailable, ..failure }.into(),
        _ => failure.into(),
    }
}
