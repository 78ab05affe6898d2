//! Fuzz targets for the parsers that anybody can reach: plain functions over untrusted bytes, which panic if an
//! invariant is broken. `make fuzz` runs them under libFuzzer, starting from their samples.

use crate::auth::signature::{Credential, StaticKeys, Verifier};
use crate::bucket::cors::Cors;
use crate::http::chunked::Decoder;
use crate::http::dates::Seconds;
use crate::http::head::Head;
use crate::object::lock;
use crate::post::form_data::read_in_pieces;
use crate::post::form_policy;
use crate::xml::{self, XmlLimits};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use plinth_iam::policy::{Policy, PolicyKind};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// A target's name, its function, and valid inputs. The function returns whether the input was accepted.
pub type Target = (&'static str, fn(&[u8]) -> bool, &'static [&'static str]);

/// All targets.
pub const TARGETS: &[Target] = &[
    ("signature", signature, &[SIGNED, PRESIGNED]),
    ("xml", document, &[CORS, RETENTION]),
    ("form", form, &[FORM]),
    ("chunks", chunks, &["5\r\nhello\r\n6;x=y\r\n world\r\n0\r\nx-amz-checksum-crc32: abc=\r\n\r\n"]),
    ("policy", policy, &[BUCKET_POLICY, FORM_POLICY]),
    ("wire", wire, &[]),
];

// The key and the two requests are examples of S3's API reference.
const ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const SIGNED: &str = "GET /test.txt HTTP/1.1\r\nhost: examplebucket.s3.amazonaws.com\r\nrange: bytes=0-9\r\n\
    x-amz-content-sha256: e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855\r\n\
    x-amz-date: 20130524T000000Z\r\nauthorization: AWS4-HMAC-SHA256 \
    Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,\
    SignedHeaders=host;range;x-amz-content-sha256;x-amz-date,\
    Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41\r\n\r\n";
const PRESIGNED: &str = "GET /test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256\
    &X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request\
    &X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host\
    &X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404 HTTP/1.1\r\n\
    host: examplebucket.s3.amazonaws.com\r\n\r\n";
const CORS: &str = "<?xml version=\"1.0\"?><CORSConfiguration><CORSRule><AllowedOrigin>https://*.a.vn</AllowedOrigin>\
    <AllowedMethod>GET</AllowedMethod><AllowedHeader>x-&#97;&amp;</AllowedHeader><!-- c --><ID><![CDATA[i]]></ID>\
    <MaxAgeSeconds>3</MaxAgeSeconds></CORSRule></CORSConfiguration>";
const RETENTION: &str =
    "<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>2031-01-02T03:04:05.678Z</RetainUntilDate></Retention>";
const FORM: &str = "--bb\r\nContent-Disposition: form-data; name=\"key\"\r\n\r\na/b\r\n--bb\r\n\
    Content-Disposition: form-data; name=\"file\"; filename=\"n\"\r\n\r\nthe content\r\n--bb--\r\n";
const BUCKET_POLICY: &str = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"AWS":["*"]},
    "Action":"s3:Get*","Resource":"arn:aws:s3:::lake/${aws:username}/*","Condition":{"IpAddress":{"aws:SourceIp":"10.0.0.0/8"},
    "DateLessThan":{"aws:CurrentTime":"2031-01-02T03:04:05Z"},"ForAnyValue:StringLike":{"aws:TagKeys":["a?"]}}}]}"#;
const FORM_POLICY: &str = r#"{"expiration":"2031-01-02T03:04:05Z",
    "conditions":[{"bucket":"lake"},["starts-with","$key","a/"],["content-length-range",1,9]]}"#;

fn head_of(data: &[u8]) -> Option<Head> {
    let mut lines = [httparse::EMPTY_HEADER; 64];
    let (mut request, mut headers) = (httparse::Request::new(&mut lines), HeaderMap::new());
    request.parse(data).ok().filter(httparse::Status::is_complete)?;
    for line in request.headers.iter() {
        headers.append(HeaderName::try_from(line.name).ok()?, HeaderValue::from_bytes(line.value).ok()?);
    }
    let (method, uri) = (request.method?.parse().ok()?, request.path?.parse().ok()?);
    Head::read(method, &uri, headers, &["s3.amazonaws.com".into()], false).ok()
}

/// The head of a request. Without the secret, no change makes a signed request ask for something else.
fn signature(data: &[u8]) -> bool {
    let Some((head, now)) = head_of(data).zip(Seconds::parse_amz("20130524T000000Z")) else { return false };
    let keys = StaticKeys::new([Credential::new(ACCESS_KEY, SECRET, "account")]);
    let verifier = Verifier::new("us-east-1".into(), false, Arc::new(keys));
    let verifying = std::pin::pin!(verifier.verify(&head, Ipv4Addr::LOCALHOST.into(), now));
    let outcome = verifying.poll(&mut Context::from_waker(Waker::noop()));
    let is_signed = matches!(outcome, Poll::Ready(Ok(verified)) if verified.access_key() == ACCESS_KEY);
    if is_signed {
        assert_eq!((head.method.as_str(), head.bucket(), head.key()), ("GET", "examplebucket", "test.txt"));
    }
    is_signed
}

/// An XML document, and what is read from its elements.
fn document(data: &[u8]) -> bool {
    let Ok(root) = xml::parse(data, XmlLimits::SMALL) else { return false };
    let _ = (lock::read_hold(&root), lock::read_rule(&root));
    Cors::read(&root).is_ok() | lock::read_retention(&root).is_ok()
}

/// The body of a POST upload. How the network has cut it makes no difference.
fn form(data: &[u8]) -> bool {
    let [whole, cut] =
        [usize::MAX, 3].map(|step| read_in_pieces(data, step).ok().map(|(reader, file)| (reader.fields, file)));
    assert_eq!(whole, cut);
    whole.is_some()
}

/// A body in aws-chunked encoding. How the network has cut it makes no difference, and it has its declared length.
fn chunks(data: &[u8]) -> bool {
    const DECODED_BYTES: usize = 11;
    let decode = |step: usize| {
        let mut decoder = Decoder::new(None, true, vec!["x-amz-checksum-crc32".into()], DECODED_BYTES as u64);
        let mut content = Vec::new();
        for piece in data.chunks(step) {
            decoder.handle_bytes(Bytes::copy_from_slice(piece)).ok()?;
            content.extend(std::iter::from_fn(|| decoder.poll_piece()).flatten());
        }
        Some((content, decoder.finish().ok()?))
    };
    let whole = decode(usize::MAX);
    assert_eq!(whole, decode(3));
    whole.inspect(|(content, _)| assert_eq!(content.len(), DECODED_BYTES)).is_some()
}

/// A policy of IAM, or of a form.
fn policy(data: &[u8]) -> bool {
    let text = String::from_utf8_lossy(data);
    let parsed = [PolicyKind::Identity, PolicyKind::Bucket, PolicyKind::Trust].map(|kind| Policy::parse(&text, kind));
    let fitting = parsed.iter().flatten().filter(|policy| policy.check_bucket("lake").is_ok()).count();
    form_policy::Policy::read(&BASE64_STANDARD.encode(data)).is_ok() || fitting > 0
}

/// What nodes send each other. Its samples are the golden files.
fn wire(data: &[u8]) -> bool {
    plinth_protocol::fuzz::stripe_reference(data);
    plinth_protocol::fuzz::storage_report(data);
    plinth_protocol::fuzz::meta_message(data);
    true
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_target_accepts_its_samples_and_not_their_halves() {
        for (name, target, samples) in super::TARGETS {
            for sample in samples.iter().map(|text| text.as_bytes()) {
                assert!(target(sample) && !target(&sample[..sample.len() / 2]), "{name}");
            }
        }
    }
}
