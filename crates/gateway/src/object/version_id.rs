//! Version ids as clients see them: `null`, or 32 hexadecimal digits.

use http::{HeaderName, HeaderValue};
use plinth_protocol::VersionId;

use crate::error::{S3Error, S3Result};
use crate::http::head::Head;

/// The header that names the version which a request has read, made or deleted.
pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-amz-version-id");
/// The header that says that it is a delete marker.
pub(crate) const MARKER_HEADER: HeaderName = HeaderName::from_static("x-amz-delete-marker");

/// Reads the id in an argument. Each id has one spelling, so that no other gets past a policy.
///
/// # Errors
/// `InvalidArgument`.
pub(crate) fn parse(argument: &str, text: &str) -> S3Result<VersionId> {
    let id = u128::from_str_radix(text, 16).map_or(VersionId::NULL, VersionId);
    if show(id) == text { Ok(id) } else { Err(invalid(argument, text)) }
}

/// Returns the answer to an id that no version can have.
pub(crate) fn invalid(argument: &str, text: &str) -> S3Error {
    S3Error::argument(
        argument,
        text,
        if text.is_empty() { "Version id cannot be the empty string" } else { "Invalid version id specified" },
    )
}

/// Reads the parameter `versionId`.
pub(crate) fn named(head: &Head) -> S3Result<Option<VersionId>> {
    head.query.get("versionId").map(|text| parse("versionId", text)).transpose()
}

/// Writes an id.
pub(crate) fn show(id: VersionId) -> String {
    if id == VersionId::NULL { "null".into() } else { id.to_string() }
}

/// Writes an id for a header.
pub(crate) fn value(id: VersionId) -> HeaderValue {
    HeaderValue::try_from(show(id)).expect("digits are a valid header value")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_one_spelling() {
        for id in [VersionId::NULL, VersionId(0xab), VersionId(u128::MAX)] {
            assert_eq!(parse("versionId", &show(id)).expect("its own"), id);
        }
        let upper = show(VersionId(0xab)).to_uppercase();
        for text in ["", "NULL", "ab", &upper, &"0".repeat(32), &format!("+{}", "1".repeat(31))] {
            assert!(parse("versionId", text).is_err(), "{text}");
        }
    }
}
