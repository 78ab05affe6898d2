//! Parses `x-amz-copy-source`, the source of a copy. Authorisation, policy conditions and the copy itself all use this
//! one parser.

use crate::error::{S3Error, S3Result};
use crate::http::head::decode;

/// The object that a copy reads.
#[derive(Debug)]
pub(crate) struct CopySource {
    pub bucket: String,
    pub key: String,
    /// A valid id, where the client named one.
    pub version: Option<String>,
}

/// Reads `x-amz-copy-source`: the leading `/` is optional, `?versionId=` is split off literally, the
/// rest is decoded once, with `+` as a space (Y1).
///
/// # Errors
/// `InvalidArgument`; `NotImplemented` for an access-point ARN.
pub(crate) fn parse_source(text: &str) -> S3Result<CopySource> {
    let bad = || {
        S3Error::argument(
            "x-amz-copy-source",
            text,
            "Copy Source must mention the source bucket and key: sourcebucket/sourcekey",
        )
    };
    if text.starts_with("arn:") {
        return Err(S3Error::not_implemented("An access-point ARN in x-amz-copy-source"));
    }
    let (path, version) = match text.rsplit_once("?versionId=") {
        Some((path, version)) => (path, Some(version)),
        None => (text, None),
    };
    version.map(|text| crate::object::version_id::parse("x-amz-copy-source", text)).transpose()?;
    let decoded = decode(path, true).map_err(|_| bad())?;
    let decoded = decoded.strip_prefix('/').unwrap_or(&decoded);
    match decoded.split_once('/') {
        Some((bucket, key)) if !bucket.is_empty() && !key.is_empty() => {
            Ok(CopySource { bucket: bucket.to_owned(), key: key.to_owned(), version: version.map(str::to_owned) })
        }
        _ => Err(bad()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Code;
    use proptest::prelude::*;

    fn source_of(text: &str) -> (String, String) {
        let target = parse_source(text).expect("valid");
        (target.bucket, target.key)
    }

    #[test]
    fn y1_sources_are_decoded_once() {
        let pair = |bucket: &str, key: &str| (bucket.to_owned(), key.to_owned());
        assert_eq!(source_of("/b/k"), pair("b", "k"));
        assert_eq!(source_of("b/k"), pair("b", "k"));
        assert_eq!(source_of("b/a%2Bb+c%20d%252F"), pair("b", "a+b c d%2F"));
        assert_eq!(source_of("b%2Fk"), pair("b", "k"));
        assert_eq!(source_of("b/k?versionId=null"), pair("b", "k"));
        assert_eq!(source_of("b/k%3FversionId=x"), pair("b", "k?versionId=x"));
        assert_eq!(source_of("b//k"), pair("b", "/k"));
        for bad in ["", "b", "/b/", "//k", "b/k?versionId=abc", "b/%zz"] {
            assert_eq!(parse_source(bad).expect_err(bad).code(), Code::InvalidArgument);
        }
        let arn = parse_source("arn:aws:s3:us-east-1:1:accesspoint/a/object/k").expect_err("refused");
        assert_eq!(arn.code(), Code::NotImplemented);
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(256))]

        #[test]
        fn any_source_parses_or_fails_cleanly(text in ".{0,60}") {
            let _ = parse_source(&text);
        }
    }
}
