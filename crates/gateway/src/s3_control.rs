//! S3 Control on the S3 endpoint: how its requests are recognised, and the form of its errors.
//!
//! Only the three operations on the tags of a bucket work (`ops/object/tagging.rs`). Terraform needs them for every bucket.

use http::HeaderMap;
use plinth_iam::arn::S3_PREFIX;

use crate::error::S3Error;
use crate::xml::Writer;

/// Names the account that owns the resource. No request of S3 itself has it.
pub(crate) const ACCOUNT_HEADER: &str = "x-amz-account-id";
/// The attribute of the root element of an answer.
pub(crate) const NAMESPACE: &str = "xmlns=\"http://awss3control.amazonaws.com/doc/2018-08-20/\"";

/// Returns the route of a request of S3 Control, still encoded. Nothing for other requests.
///
/// The host is not looked at, because SDKs put the account's id before it.
pub(crate) fn route<'a>(headers: &HeaderMap, raw_path: &'a str) -> Option<&'a str> {
    raw_path.strip_prefix("/v20180820/").filter(|_| headers.contains_key(ACCOUNT_HEADER))
}

/// Returns the bucket whose tags a decoded route names.
pub(crate) fn bucket(route: &str) -> Option<String> {
    route.strip_prefix("tags/")?.strip_prefix(S3_PREFIX).map(str::to_owned)
}

/// Writes an error as S3 Control does. SDKs find no code in the form of S3.
pub(crate) fn write_error(xml: &mut Writer, error: &S3Error, request_id: &str, host_id: &str) {
    xml.open("ErrorResponse");
    xml.open("Error");
    xml.text("Code", error.code().name());
    xml.text("Message", error.message());
    xml.close("Error");
    xml.text("RequestId", request_id);
    xml.text("HostId", host_id);
    xml.close("ErrorResponse");
}
