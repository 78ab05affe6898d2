//! AWS signature version 2: parses a request's credentials, and builds the text that its signature covers.
//!
//! Reference: "Signing and authenticating REST requests (AWS signature version 2)" of the S3 API. That scheme signs a
//! fixed list of query parameters. Here the list has every parameter that selects an operation or a resource, so a request
//! with one that its client has not signed is refused. The body is signed only through `Content-MD5` or a checksum header.

use aws_lc_rs::constant_time;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderName, header};
use plinth_iam::Credential;
use std::collections::{BTreeMap, BTreeSet};

use super::canonical::{self, has_credentials_in_query, without_keys};
use super::validity::{PRESIGNED_S_MAX, SKEW_S_MAX, expired, skewed};
use crate::error::{Code, S3Error, S3Result};
use crate::http::dates::Seconds;
use crate::http::head::Head;
use crate::support::SUBRESOURCES;

/// The parameters that are signed beside the subresources.
const SIGNED_PARAMETERS: [&str; 11] = [
    "list-type",
    "part",
    "partNumber",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "tagKeys",
    "versionId",
];

/// What a request claims about its signature.
pub(super) struct Claim<'a> {
    pub access_key: &'a str,
    pub signature: &'a str,
    /// `Expires` of a link, as it was sent.
    pub expires: Option<&'a str>,
}

/// Returns whether a request has credentials of this version.
pub(super) fn is_used(head: &Head) -> bool {
    match head.headers.get(header::AUTHORIZATION) {
        Some(value) => value.as_bytes().starts_with(b"AWS "),
        None => is_link(head) && !has_credentials_in_query(head),
    }
}

fn is_link(head: &Head) -> bool {
    head.query.has("AWSAccessKeyId") || head.query.has("Signature")
}

impl<'a> Claim<'a> {
    /// Reads the credentials of a request that [`is_used`] has recognised.
    pub fn read(head: &'a Head) -> S3Result<Self> {
        let mut authorizations = head.headers.get_all(header::AUTHORIZATION).iter();
        let Some(value) = authorizations.next() else { return Claim::of_link(head) };
        if authorizations.next().is_some() || is_link(head) || has_credentials_in_query(head) {
            return Err(S3Error::argument("Authorization", "AWS", "Only one auth mechanism allowed."));
        }
        let parts = value.to_str().ok().and_then(|text| text.strip_prefix("AWS ")?.trim().rsplit_once(':'));
        let text = "AWS authorization header is invalid.  Expected AwsAccessKeyId:signature";
        let (access_key, signature) = parts.ok_or_else(|| S3Error::argument("Authorization", "AWS", text))?;
        Ok(Claim { access_key, signature, expires: None })
    }

    fn of_link(head: &'a Head) -> S3Result<Self> {
        let parameter = |name: &str| {
            let mut found = head.query.pairs().filter(|(known, _)| *known == name);
            match (found.next(), found.next()) {
                (Some((_, value)), None) => Ok(value),
                _ => Code::AccessDenied
                    .fail("Query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters"),
            }
        };
        let expires = Some(parameter("Expires")?);
        Ok(Claim { access_key: parameter("AWSAccessKeyId")?, signature: parameter("Signature")?, expires })
    }

    /// Checks that the request is valid at this time, and returns when it counts as signed.
    pub fn check_time(&self, head: &Head, now: Seconds) -> S3Result<Seconds> {
        if let Some(text) = self.expires {
            let invalid = || Code::AccessDenied.with("Invalid date (should be seconds since epoch)");
            return check_expiry(Seconds(text.parse().map_err(|_| invalid())?), now).map(|()| earliest_signing(now));
        }
        let text = head.header("x-amz-date")?.or(head.header("date")?).unwrap_or_default();
        match Seconds::parse_http(&text).or_else(|| Seconds::parse_amz(&text)).filter(|date| date.0 >= 0) {
            Some(date) if (now.0 - date.0).abs() > SKEW_S_MAX => Err(skewed(date, now)),
            Some(date) => Ok(date),
            None => Code::AccessDenied.fail("AWS authentication requires a valid Date or x-amz-date header"),
        }
    }

    /// Returns the texts that the signature may cover. They differ only in how they spell the same resource.
    ///
    /// # Errors
    /// `AccessDenied` for a header that this version can't sign, `InvalidArgument` if a text would be ambiguous.
    pub fn strings_to_sign(&self, head: &Head) -> S3Result<Vec<String>> {
        let line = |name: &str| Ok::<_, S3Error>(head.header(name)?.unwrap_or_default().into_owned());
        let date = match self.expires {
            Some(expires) => expires.to_owned(),
            None if head.has("x-amz-date") => String::new(),
            None => line("date")?,
        };
        let (method, md5, media_type) = (&head.method, line("content-md5")?, line("content-type")?);
        let before = format!("{method}\n{md5}\n{media_type}\n{date}\n{}", amz_headers(head)?);
        let parameters = parameters(head)?;
        // Most clients don't sign this parameter. Without it, the request is a listing that needs the same permission.
        let is_of_bucket = head.target.bucket.is_some() && head.target.key.is_none();
        let is_listing = parameters == "?list-type=2" && head.method == http::Method::GET && is_of_bucket;
        let plain_listing = is_listing.then_some("");
        let (paths, before) = (paths(head), &before);
        let queries = [&*parameters].into_iter().chain(plain_listing);
        Ok(queries.flat_map(|query| paths.iter().map(move |path| format!("{before}{path}{query}"))).collect())
    }
}

/// Refuses a link or a form that has expired, or that would work for more than a week from now.
pub fn check_expiry(expires: Seconds, now: Seconds) -> S3Result<()> {
    if now > expires {
        return Err(expired(expires, now));
    }
    if expires.0 - now.0 > PRESIGNED_S_MAX + SKEW_S_MAX {
        return Code::AccessDenied.fail("A link or a form must expire within 7 days (604800 seconds).");
    }
    Ok(())
}

/// Returns when a link or a form counts as signed. It does not say, and a policy that bounds `s3:signatureAge` must hold.
pub(super) fn earliest_signing(now: Seconds) -> Seconds {
    Seconds(now.0 - PRESIGNED_S_MAX)
}

/// Checks that a signature is that of one of the texts.
pub(super) fn check(credential: &Credential, texts: &[String], signature: &str) -> S3Result<()> {
    // Some clients leave the plus signs of base64 unescaped in a link.
    let sent = BASE64.decode(signature.replace(' ', "+")).unwrap_or_default();
    let signs =
        |text: &String| constant_time::verify_slices_are_equal(credential.sign_v2(text).as_ref(), &sent).is_ok();
    if texts.iter().any(signs) {
        return Ok(());
    }
    Err(Code::SignatureDoesNotMatch
        .with(
            "The request signature we calculated does not match the signature you provided. Check your key and signing \
             method. If your client has signed less than StringToSign, use signature version 4.",
        )
        .element("AWSAccessKeyId", &*credential.access_key)
        .element("StringToSign", texts.first().map(|text| without_keys(text)).unwrap_or_default())
        .element("SignatureProvided", signature))
}

/// Returns a line for each `x-amz-*` header, and for each parameter that counts as one.
fn amz_headers(head: &Head) -> S3Result<String> {
    let mut names = BTreeSet::new();
    for (name, value) in head.query.pairs() {
        let name = name.to_ascii_lowercase();
        // A line break or a colon would let one parameter pass for two headers.
        let is_one_line = HeaderName::try_from(&name).is_ok() && !value.contains(['\r', '\n']);
        if name.starts_with("x-amz-") && !(is_one_line && names.insert(name.clone())) {
            return Err(S3Error::argument(&name, value, "The parameter is given twice, or is not a valid header."));
        }
    }
    for name in head.headers.keys().map(HeaderName::as_str) {
        if name.starts_with("x-plinth-") {
            let error = Code::AccessDenied.with("There were headers present in the request which were not signed");
            return Err(error.element("HeadersNotSigned", name));
        }
        names.extend(name.starts_with("x-amz-").then(|| name.to_owned()));
    }
    names.iter().map(|name| Ok(format!("{name}:{}\n", head.header(name)?.unwrap_or_default()))).collect()
}

/// Returns the spellings of the path that name the request's bucket and key. The bucket is in it also if a host names it.
fn paths(head: &Head) -> Vec<String> {
    let mut paths = match (&head.target.bucket, &head.target.key) {
        (Some(bucket), None) => vec![format!("/{bucket}/"), format!("/{bucket}")],
        (Some(bucket), Some(_)) if head.is_virtual_host => vec![format!("/{bucket}{}", head.raw_path)],
        _ => vec![head.raw_path.clone()],
    };
    let encoded = canonical::path(&paths[0]).into_owned();
    paths.extend((encoded != paths[0]).then_some(encoded));
    paths
}

/// Returns the signed part of the query, with its question mark.
fn parameters(head: &Head) -> S3Result<String> {
    // `id` selects a configuration. Without a subresource it means nothing.
    let has_subresource = head.query.pairs().any(|(name, _)| SUBRESOURCES.contains(&name));
    let is_signed = |name: &str| {
        SUBRESOURCES.contains(&name) || SIGNED_PARAMETERS.contains(&name) || name == "id" && has_subresource
    };
    let mut signed = BTreeMap::new();
    for (name, value) in head.query.pairs().filter(|(name, _)| is_signed(name)) {
        // Values are signed unescaped, so one could swallow the parameter that follows it.
        let swallows = value.split('&').skip(1).any(|rest| is_signed(rest.split('=').next().unwrap_or_default()));
        if swallows || signed.insert(name, value).is_some() {
            return Err(S3Error::argument(name, value, "The parameter is given twice, or contains another parameter."));
        }
    }
    let pair = |(name, value): (&str, &str)| if value.is_empty() { name.to_owned() } else { format!("{name}={value}") };
    let joined = signed.into_iter().map(pair).collect::<Vec<_>>().join("&");
    Ok(if joined.is_empty() { joined } else { format!("?{joined}") })
}

#[cfg(test)]
#[path = "v2_tests.rs"]
mod tests;
