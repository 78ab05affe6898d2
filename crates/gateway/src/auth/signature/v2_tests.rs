//! Tests of signature version 2: the examples that AWS publishes, and additions to a request after it was signed.

use super::super::{StaticKeys, Verified, Verifier};
use super::*;
use crate::support::{HEADERS, Level, OPERATIONS, OperationRow, PARAMETERS, route};
use http::{HeaderMap, HeaderValue, Method};
use std::sync::Arc;

const ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const DATE: &str = "Tue, 27 Mar 2007 19:36:42 +0000";
const NOW: Seconds = Seconds(1_175_024_202);

fn head(method: &str, uri: &str, headers: &[(&str, &str)]) -> Head {
    let pair = |(name, value): &(&str, &str)| (name.parse().unwrap(), HeaderValue::try_from(*value).unwrap());
    let (method, headers) = (Method::try_from(method).unwrap(), HeaderMap::from_iter(headers.iter().map(pair)));
    Head::read(method, &uri.parse().unwrap(), headers, &["s3.amazonaws.com".into()], false).unwrap()
}

fn verify_at(head: &Head, now: Seconds) -> S3Result<Verified> {
    let keys = Arc::new(StaticKeys::new([Credential::new(ACCESS_KEY, SECRET, "account")]));
    let verifier = Verifier::new("us-east-1".into(), false, keys).accepting_v2(true);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(verifier.verify(head, [127, 0, 0, 1].into(), now))
}

fn code(head: &Head) -> Option<Code> {
    verify_at(head, NOW).err().map(|error| error.code())
}

/// Returns the credentials of a link that signs these lines of headers, and this resource.
fn credentials(method: &str, expires: i64, rest: &str) -> String {
    let tag = Credential::new(ACCESS_KEY, SECRET, "account").sign_v2(&format!("{method}\n\n\n{expires}\n{rest}"));
    let signature = crate::http::head::encode(&BASE64.encode(tag), crate::http::head::is_unreserved);
    format!("AWSAccessKeyId={ACCESS_KEY}&Expires={expires}&Signature={signature}")
}

#[test]
fn the_published_request_verifies_in_both_styles_and_for_fifteen_minutes() {
    let authorization = format!("AWS {ACCESS_KEY}:bWq2s1WEIj+Ydj0vQ697zp+IXMU=");
    let get = |host, path| head("GET", path, &[("host", host), ("date", DATE), ("authorization", &authorization)]);
    let in_host = get("johnsmith.s3.amazonaws.com", "/photos/puppy.jpg");
    assert!(verify_at(&in_host, NOW).unwrap().is_v2);
    assert_eq!(code(&get("s3.amazonaws.com", "/johnsmith/photos/puppy.jpg")), None);
    assert_eq!(code(&get("other.s3.amazonaws.com", "/johnsmith/photos/puppy.jpg")), Some(Code::SignatureDoesNotMatch));
    let late = verify_at(&in_host, Seconds(NOW.0 + SKEW_S_MAX + 1));
    assert_eq!(late.err().unwrap().code(), Code::RequestTimeTooSkewed);
    let before_1970 = [("date", "Fri, 07 Jul 1950 21:53:04 GMT"), ("authorization", &authorization)];
    assert_eq!(code(&head("GET", "/johnsmith/photos/puppy.jpg", &before_1970)), Some(Code::AccessDenied));
}

#[test]
fn s11_a_link_works_for_at_most_seven_days_and_counts_as_that_old() {
    let link = |seconds| head("GET", &format!("/b/k?{}", credentials("GET", NOW.0 + seconds, "/b/k")), &[]);
    for (seconds, works) in [(-1, false), (0, true), (604_800, true), (604_800 + SKEW_S_MAX + 1, false)] {
        assert_eq!(code(&link(seconds)), (!works).then_some(Code::AccessDenied), "{seconds}");
    }
    assert_eq!(verify_at(&link(60), NOW).unwrap().signed_at, Some(Seconds(NOW.0 - 604_800)));
}

/// Returns a link for a row, signed with all that selects it.
fn link_of(row: &OperationRow) -> String {
    let path = match row.level {
        Level::Service => "/",
        Level::Bucket => "/bucket",
        Level::Object => "/bucket/key",
    };
    let parameter = row.parameter.map(|(name, value)| format!("{name}={value}").trim_end_matches('=').to_owned());
    let mut query = Vec::from_iter(row.subresource.map(str::to_owned).into_iter().chain(parameter));
    query.sort();
    let resource = format!("{path}?{}", query.join("&"));
    let lines = row.header.map(|name| format!("{name}:v\n")).unwrap_or_default();
    query.push(credentials(row.method, NOW.0, &format!("{lines}{}", resource.trim_end_matches('?'))));
    query.extend(row.header.map(|name| format!("{name}=v")));
    format!("{path}?{}", query.join("&"))
}

#[test]
fn s12_nothing_that_is_added_changes_the_operation_the_resource_or_the_grants() {
    // All that a holder may add: the terms of listings, and headers that a link of version 4 does not sign either.
    let free = "prefix delimiter encoding-type max-keys marker continuation-token start-after fetch-owner max-buckets \
        bucket-region key-marker version-id-marker upload-id-marker max-uploads part-number-marker max-parts x-id \
        max-directory-buckets annotationName allow-unordered if-match if-none-match if-modified-since \
        if-unmodified-since range if-range content-range cache-control content-disposition content-encoding \
        content-language expires";
    let is_free = |name: &str| free.split_whitespace().any(|known| known == name);
    let headers = Vec::from_iter(HEADERS.iter().map(|row| row.name.replace('*', "x")));
    let headers = headers.iter().map(String::as_str).chain(["x-amz-unheard-of", "x-plinth-unheard-of"]);
    for row in OPERATIONS {
        let link = link_of(row);
        let signed = head(row.method, &link, &[]);
        assert_eq!((code(&signed), route(&signed).unwrap().name), (None, row.name));
        let check = |name: &str, changed: Head, may_pass: bool| {
            let is_same = route(&changed).is_ok_and(|found| found.name == row.name) && changed.target == signed.target;
            // Both listings need the same permission.
            let is_listing = (name, row.name) == ("list-type", "ListObjects")
                && route(&changed).is_ok_and(|it| it.name == "ListObjectsV2");
            assert!(code(&changed).is_some() || is_listing || may_pass && is_same, "{name} on {}", row.name);
        };
        let in_query = PARAMETERS.iter().map(|row| row.name).chain(SUBRESOURCES.iter().copied());
        for name in in_query.chain(headers.clone().filter(|name| name.starts_with("x-amz-"))) {
            let may_pass = is_free(name) || name == "id" && row.subresource.is_none();
            for added in [name.to_owned(), format!("{name}=2"), format!("%{:02X}{}=2", name.as_bytes()[0], &name[1..])]
            {
                check(name, head(row.method, &format!("{link}&{added}"), &[]), may_pass);
                check(name, head(row.method, &link.replacen('?', &format!("?{added}&"), 1), &[]), may_pass);
            }
        }
        headers.clone().for_each(|name| check(name, head(row.method, &link, &[(name, "2")]), is_free(name)));
    }
}

#[test]
fn s12_no_signed_part_can_be_hidden_in_another() {
    let signed = credentials("GET", NOW.0, "x-amz-a:1\nx-amz-b:2\n/b/k?response-expires=0&versionId=7");
    let get = |query: &str| code(&head("GET", &format!("/b/k?{query}&{signed}"), &[]));
    assert_eq!(get("X-Amz-A=1&x-amz-b=2&versionId=7&response-expires=0"), None);
    assert_eq!(get("x-amz-a=1%0Ax-amz-b:2&versionId=7&response-expires=0"), Some(Code::InvalidArgument));
    assert_eq!(get("x-amz-a:1%0Ax-amz-b=2&versionId=7&response-expires=0"), Some(Code::InvalidArgument));
    assert_eq!(get("x-amz-a=1&x-amz-b=2&response-expires=0%26versionId%3D7"), Some(Code::InvalidArgument));
}
