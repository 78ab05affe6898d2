//! Formats one line of a server access log (S3 User Guide, "Amazon S3 server access log format").
//!
//! Text that the client controls is truncated, and percent-encoded where it could end a field or a line. The values of
//! query parameters that can hold a secret are left out, in the referrer too.

use http::{HeaderMap, Method, header};
use std::fmt::Write;
use std::net::IpAddr;
use std::time::Duration;

use crate::auth::signature::Verified;
use crate::error::Code;
use crate::http::dates::Seconds;
use crate::http::head::{Head, decode};
use crate::support::OperationRow;

/// Bytes that are taken of a request's target, and of any other text.
const TARGET_BYTES_MAX: usize = 4096;
const TEXT_BYTES_MAX: usize = 1024;

/// What is known of a request once its bucket is.
pub(crate) struct Asked<'a> {
    pub head: &'a Head,
    pub row: &'a OperationRow,
    pub verified: &'a Verified,
    pub address: IpAddr,
    pub request_id: &'a str,
    pub host_id: &'a str,
    pub at: Seconds,
}

/// A line whose request is being answered.
pub(crate) struct Line {
    /// The fields before the status, the referrer and user agent, and those after the version id.
    before: String,
    between: String,
    after: String,
    /// Whether the answer's length, or the request's, is the object's size.
    reads: bool,
    writes: bool,
    error: Option<Code>,
    size: Option<u64>,
    version: String,
    /// Time until the answer's head.
    turnaround: Option<Duration>,
}

impl Line {
    /// Begins the line of a request to a bucket of this owner.
    pub fn new(asked: &Asked<'_>, owner: &str) -> Line {
        let Asked { head, row, verified, request_id, host_id, .. } = *asked;
        let header = |name| head.header(name).ok().flatten().unwrap_or_default();
        let is_signed = verified.principal.identity().is_some();
        let query = if head.raw_query.is_empty() { String::new() } else { format!("?{}", head.raw_query) };
        let target = field(&without_secrets(&format!("{}{query}", head.raw_path)), TARGET_BYTES_MAX, b" ");
        let before = format!(
            "{} {} [{}] {} {} {request_id} {} {} \"{} {target} HTTP/1.1\"",
            word(owner),
            head.bucket(),
            asked.at.log(),
            asked.address.to_canonical(),
            word(if is_signed { &verified.arn } else { "" }),
            operation(row, head),
            field(head.target.key.as_deref().unwrap_or_default(), TEXT_BYTES_MAX, b" %+?#&"),
            head.method,
        );
        let quoted = |text: &str| field(text, TEXT_BYTES_MAX, b"");
        let between =
            format!("\"{}\" \"{}\"", quoted(&without_secrets(&header("referer"))), quoted(&header("user-agent")));
        let version = if verified.is_v2 { "SigV2" } else { "SigV4" };
        let (signature, place) = match (is_signed, verified.presigned) {
            (false, _) => ("-", "-"),
            (true, false) => (version, "AuthHeader"),
            (true, true) => (version, "QueryString"),
        };
        let tls = head.tls_version.map(|version| format!("TLSv{version}")).unwrap_or_default();
        let after = format!("{host_id} {signature} - {place} {} {} - -", word(&header("host")), word(&tls));
        let is_plain = head.target.key.is_some() && row.subresource.is_none();
        Line {
            before,
            between,
            after,
            reads: is_plain && matches!(head.method, Method::GET | Method::HEAD),
            writes: matches!(row.name, "PutObject" | "UploadPart"),
            error: None,
            size: header("x-amz-decoded-content-length").parse().ok().or(head.content_length()),
            version: word(head.query.get("versionId").unwrap_or_default()),
            turnaround: None,
        }
    }

    /// Takes the error that the request is answered with.
    pub fn handle_error(&mut self, code: Code) {
        self.error = Some(code).filter(|code| *code != Code::NotModified);
        self.reads = false;
    }

    /// Takes the head of the answer, which has taken so long.
    pub fn handle_answer(&mut self, headers: &HeaderMap, after: Duration) {
        let length = headers.get(header::CONTENT_RANGE).or(headers.get(header::CONTENT_LENGTH));
        let size =
            length.filter(|_| self.reads).and_then(|value| value.to_str().ok()?.rsplit('/').next()?.parse().ok());
        self.size = self.size.filter(|_| self.writes).or(size);
        self.turnaround = Some(after);
    }

    /// Returns the line with its newline. The status is 0 if the sender has gone before the answer.
    pub fn finish(self, status: u16, sent_bytes: u64, total: Duration) -> String {
        let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        format!(
            "{} {} {} {} {} {} {} {} {} {}\n",
            self.before,
            number((status > 0).then_some(status.into())),
            self.error.map_or("-", Code::name),
            number((sent_bytes > 0).then_some(sent_bytes)),
            number(self.size.filter(|_| status > 0)),
            total.as_millis(),
            number(self.turnaround.map(|time| time.as_millis() as u64)),
            self.between,
            self.version,
            self.after,
        )
    }
}

/// Returns `REST.METHOD.RESOURCE`.
fn operation(row: &OperationRow, head: &Head) -> String {
    let resource = match (row.subresource, head.target.key.is_some()) {
        (None, true) => "OBJECT",
        (None, false) => "BUCKET",
        (Some("uploadId"), _) if head.method == Method::PUT => "PART",
        (Some("uploadId"), _) => "UPLOAD",
        (Some("delete"), _) => "MULTI_OBJECT_DELETE",
        (Some("policy"), _) => "BUCKETPOLICY",
        (Some("versions"), _) => "BUCKETVERSIONS",
        (Some("logging"), _) => "LOGGING_STATUS",
        (Some("tagging"), true) => "OBJECT_TAGGING",
        (Some("publicAccessBlock"), _) => "PUBLIC_ACCESS_BLOCK",
        (Some("ownershipControls"), _) => "OWNERSHIP_CONTROLS",
        (Some("object-lock"), _) => "OBJECT_LOCK_CONFIGURATION",
        (Some(name), _) => name,
    };
    let method = if row.header == Some("x-amz-copy-source") { "COPY" } else { row.method };
    format!("REST.{method}.{}", resource.to_ascii_uppercase().replace('-', "_"))
}

/// Replaces the values of all `x-amz-` parameters, and of those of the older signature.
fn without_secrets(url: &str) -> String {
    let Some((path, query)) = url.split_once('?') else { return url.to_owned() };
    let is_secret = |name: &str| {
        let Ok(name) = decode(name, true).map(|name| name.to_ascii_lowercase()) else { return true };
        name.starts_with("x-amz-") || name == "signature" || name == "awsaccesskeyid"
    };
    let shown = |pair: &str| match pair.split_once('=') {
        Some((name, _)) if is_secret(name) => format!("{name}=XXXX"),
        _ => pair.to_owned(),
    };
    format!("{path}?{}", query.split('&').map(shown).collect::<Vec<_>>().join("&"))
}

/// Returns a field that has no quotes around it.
fn word(text: &str) -> String {
    field(text, TEXT_BYTES_MAX, b" ")
}

/// Returns a field in printable ASCII, without quotes, backslashes or the bytes of `also`; a dash for nothing.
fn field(text: &str, bytes_max: usize, also: &[u8]) -> String {
    let mut out = String::from(if text.is_empty() { "-" } else { "" });
    for byte in text.bytes().take(bytes_max) {
        // A spreadsheet would take the field for a formula.
        let is_formula = out.is_empty() && b"=+-@".contains(&byte);
        if (b' '..=b'~').contains(&byte) && !is_formula && byte != b'"' && byte != b'\\' && !also.contains(&byte) {
            out.push(byte.into());
        } else {
            write!(out, "%{byte:02X}").expect("a string takes any text");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_of_a_secret_parameter_keeps_its_value() {
        let url = "/b/k?X-Amz-Signature=s&versionId=1&x%2Damz-security-token=s&Signature=s&%zz=s&acl";
        let shown = "/b/k?X-Amz-Signature=XXXX&versionId=1&x%2Damz-security-token=XXXX&Signature=XXXX&%zz=XXXX&acl";
        assert_eq!(without_secrets(url), shown);
    }

    #[test]
    fn no_text_ends_its_field_or_its_line() {
        assert_eq!(word("a \"b\\\n\u{e9}"), "a%20%22b%5C%0A%C3%A9");
        assert_eq!([word("=1-1"), word("-")], ["%3D1-1", "%2D"]);
        assert_eq!((word("").as_str(), word(&"x".repeat(5000)).len()), ("-", TEXT_BYTES_MAX));
    }
}
