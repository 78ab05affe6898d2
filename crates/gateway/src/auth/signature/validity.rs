//! The time limits of signatures of both versions, and the errors for requests outside them.

use crate::error::{Code, S3Error};
use crate::http::dates::Seconds;

/// Largest difference between a header-signed request's time and ours.
pub(super) const SKEW_S_MAX: i64 = 15 * 60;
/// Longest life of a presigned URL: 7 days.
pub(super) const PRESIGNED_S_MAX: i64 = 604_800;

pub(super) fn iso(at: Seconds) -> String {
    String::from_utf8_lossy(&at.xml()).into_owned()
}

pub(super) fn expired(at: Seconds, now: Seconds) -> S3Error {
    Code::AccessDenied.with("Request has expired").element("Expires", iso(at)).element("ServerTime", iso(now))
}

pub(super) fn skewed(at: Seconds, now: Seconds) -> S3Error {
    S3Error::from(Code::RequestTimeTooSkewed)
        .element("RequestTime", at.amz())
        .element("ServerTime", iso(now))
        .element("MaxAllowedSkewMilliseconds", (SKEW_S_MAX * 1000).to_string())
}
