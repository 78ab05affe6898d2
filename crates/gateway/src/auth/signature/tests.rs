//! Tests of SigV4 verification: the vectors published in "Authenticating Requests (AWS Signature Version 4)" of the S3
//! API reference, and the statements S1 to S8.

use super::*;
use crate::http::head::HEADER_COUNT_MAX;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};

const ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const SOURCE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
const NOW: &str = "20130524T000000Z";
const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

fn head(method: &str, uri: &str, headers: &[(&str, &str)]) -> Head {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.append(HeaderName::try_from(*name).expect("a name"), HeaderValue::try_from(*value).expect("a value"));
    }
    let uri: Uri = uri.parse().expect("a URI");
    let domains = ["s3.amazonaws.com".to_owned()];
    Head::read(Method::from_bytes(method.as_bytes()).expect("a method"), &uri, map, &domains, false).expect("a head")
}

fn verifier(region_is_strict: bool) -> Verifier {
    let keys = StaticKeys::new([Credential::new(ACCESS_KEY, SECRET, "account")]);
    Verifier::new("us-east-1".into(), region_is_strict, Arc::new(keys))
}

fn verify_at(head: &Head, now: &str) -> S3Result<Verified> {
    let now = Seconds::parse_amz(now).expect("a date");
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(verifier(false).verify(head, SOURCE, now))
}

fn verify(head: &Head) -> S3Result<Verified> {
    verify_at(head, NOW)
}

fn authorization(signed: &str, signature: &str) -> String {
    format!(
        "AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/20130524/us-east-1/s3/aws4_request,SignedHeaders={signed},Signature={signature}"
    )
}

const GET_SIGNATURE: &str = "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41";
const GET_SIGNED: &str = "host;range;x-amz-content-sha256;x-amz-date";

fn get_with(extra: &[(&str, &str)]) -> Head {
    let auth = authorization(GET_SIGNED, GET_SIGNATURE);
    let mut headers = vec![
        ("host", "examplebucket.s3.amazonaws.com"),
        ("range", "bytes=0-9"),
        ("x-amz-content-sha256", EMPTY),
        ("x-amz-date", NOW),
        ("authorization", auth.as_str()),
    ];
    headers.extend_from_slice(extra);
    head("GET", "/test.txt", &headers)
}

fn code(result: S3Result<Verified>) -> Code {
    match result {
        Ok(_) => panic!("accepted"),
        Err(error) => error.code(),
    }
}

#[test]
fn published_get_object_verifies() {
    let verified = verify(&get_with(&[])).expect("the published signature");
    assert_eq!(verified.access_key(), ACCESS_KEY);
    assert!(matches!(verified.payload, PayloadProof::Hash(_)));
}

#[test]
fn published_put_object_verifies() {
    let signed = "date;host;x-amz-content-sha256;x-amz-date;x-amz-storage-class";
    let auth = authorization(signed, "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd");
    let request = head(
        "PUT",
        "/test%24file.text",
        &[
            ("host", "examplebucket.s3.amazonaws.com"),
            ("date", "Fri, 24 May 2013 00:00:00 GMT"),
            ("x-amz-date", NOW),
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
            ("x-amz-content-sha256", "44ce7dd67c959e0d3524ffac1771dfbba87d2b6b4b4e99e42034a8b803f8b072"),
            ("authorization", auth.as_str()),
        ],
    );
    verify(&request).expect("the published signature");
    // The same object, its special character left as it is by the sender.
    let headers: Vec<(String, String)> = request
        .headers
        .iter()
        .map(|(name, value)| (name.to_string(), value.to_str().expect("ASCII").to_owned()))
        .collect();
    let headers: Vec<(&str, &str)> = headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    verify(&head("PUT", "/test$file.text", &headers)).expect("the encoded form is tried too");
}

#[test]
fn published_bucket_requests_verify() {
    let signed = "host;x-amz-content-sha256;x-amz-date";
    for (uri, signature) in [
        ("/?lifecycle", "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543"),
        ("/?max-keys=2&prefix=J", "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"),
        ("/?prefix=J&max-keys=2", "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"),
    ] {
        let auth = authorization(signed, signature);
        let request = head(
            "GET",
            uri,
            &[
                ("host", "examplebucket.s3.amazonaws.com"),
                ("x-amz-content-sha256", EMPTY),
                ("x-amz-date", NOW),
                ("authorization", auth.as_str()),
            ],
        );
        verify(&request).expect(uri);
    }
}

const PRESIGNED: &str = "/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request&X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host&X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";

fn presigned(uri: &str, extra: &[(&str, &str)]) -> Head {
    let mut headers = vec![("host", "examplebucket.s3.amazonaws.com")];
    headers.extend_from_slice(extra);
    head("GET", uri, &headers)
}

#[test]
fn published_presigned_url_verifies() {
    let verified = verify(&presigned(PRESIGNED, &[])).expect("the published signature");
    assert!(verified.presigned);
    assert_eq!(verified.payload, PayloadProof::Unsigned);
}

/// The published example of a chunked upload: 65,536, 1,024 and 0 bytes of `a`.
fn published_chunks() -> (Head, [(usize, &'static str); 3]) {
    let signed = "content-encoding;content-length;host;x-amz-content-sha256;x-amz-date;x-amz-decoded-content-length;x-amz-storage-class";
    let auth = authorization(signed, "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9");
    let request = head(
        "PUT",
        "/examplebucket/chunkObject.txt",
        &[
            ("host", "s3.amazonaws.com"),
            ("x-amz-date", NOW),
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
            ("x-amz-content-sha256", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"),
            ("content-encoding", "aws-chunked"),
            ("x-amz-decoded-content-length", "66560"),
            ("content-length", "66824"),
            ("authorization", auth.as_str()),
        ],
    );
    let chunks = [
        (65_536, "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648"),
        (1_024, "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497"),
        (0, "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9"),
    ];
    (request, chunks)
}

#[test]
fn k7_published_chunk_signatures_release_their_chunks() {
    let (request, chunks) = published_chunks();
    let mut verified = verify(&request).expect("the published signature");
    assert_eq!(verified.payload, PayloadProof::Chunked { signed: true, trailer: false });
    let mut decoder = crate::http::chunked::Decoder::new(verified.chunks.take(), false, Vec::new(), 66_560);
    let mut released = 0;
    for (size, signature) in chunks {
        let line = format!("{size:x};chunk-signature={signature}\r\n");
        decoder.handle_bytes(line.into()).expect("a line");
        decoder.handle_bytes(vec![b'a'; size].into()).expect("a chunk");
        while let Some(piece) = decoder.poll_piece() {
            released += piece.len();
        }
        decoder.handle_bytes(bytes::Bytes::from_static(b"\r\n")).expect("its end");
    }
    decoder.finish().expect("complete");
    assert_eq!(released, 66_560);
}

#[test]
fn k7_a_chunk_with_a_wrong_byte_releases_nothing() {
    let (request, chunks) = published_chunks();
    for at in [0, 1, 65_535] {
        let mut verified = verify(&request).expect("the published signature");
        let mut decoder = crate::http::chunked::Decoder::new(verified.chunks.take(), false, Vec::new(), 66_560);
        let (size, signature) = chunks[0];
        let line = format!("{size:x};chunk-signature={signature}\r\n");
        decoder.handle_bytes(line.into()).expect("a line");
        let mut body = vec![b'a'; size];
        body[at] ^= 1;
        let mut failed = None;
        for piece in body.chunks(1000) {
            assert!(decoder.poll_piece().is_none(), "released before its signature");
            if let Err(error) = decoder.handle_bytes(bytes::Bytes::copy_from_slice(piece)) {
                failed = Some(error.code());
                break;
            }
        }
        assert_eq!(failed, Some(Code::SignatureDoesNotMatch));
        assert!(decoder.poll_piece().is_none());
    }
}

#[test]
fn k7_the_final_chunk_needs_its_signature_too() {
    let (request, mut chunks) = published_chunks();
    chunks[2].1 = chunks[1].1;
    let mut verified = verify(&request).expect("the published signature");
    let mut decoder = crate::http::chunked::Decoder::new(verified.chunks.take(), false, Vec::new(), 66_560);
    let errors = chunks.map(|(size, signature)| {
        let chunk = format!("{size:x};chunk-signature={signature}\r\n{}\r\n", "a".repeat(size));
        decoder.handle_bytes(chunk.into()).err().map(|error| error.code())
    });
    assert_eq!(errors, [None, None, Some(Code::SignatureDoesNotMatch)]);
}

/// The published example of a signed trailer over the same chunks.
#[test]
fn published_trailer_signature_verifies() {
    let signed = "content-encoding;host;x-amz-content-sha256;x-amz-date;x-amz-decoded-content-length;x-amz-storage-class;x-amz-trailer";
    let auth = authorization(signed, "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e");
    let request = head(
        "PUT",
        "/examplebucket/chunkObject.txt",
        &[
            ("host", "s3.amazonaws.com"),
            ("x-amz-date", NOW),
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
            ("x-amz-content-sha256", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"),
            ("content-encoding", "aws-chunked"),
            ("x-amz-decoded-content-length", "66560"),
            ("x-amz-trailer", "x-amz-checksum-crc32c"),
            ("authorization", auth.as_str()),
        ],
    );
    let mut verified = verify(&request).expect("the published signature");
    let mut signer = verified.chunks.take().expect("signed chunks");
    let sha = |size: usize| digest::digest(&digest::SHA256, &vec![b'a'; size]);
    let chunks = [
        (65_536, "b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2"),
        (1_024, "1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7"),
        (0, "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992"),
    ];
    for (size, signature) in chunks {
        assert!(signer.accepts_chunk(sha(size).as_ref(), signature), "chunk of {size}");
    }
    let trailer = b"x-amz-checksum-crc32c:sOO8/Q==\n";
    let signature = "d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435";
    assert!(signer.accepts_trailer(trailer, signature));
}

#[test]
fn s2_every_known_header_unsigned_is_refused() {
    for row in crate::support::HEADERS {
        let name = row.name.replace('*', "x");
        if !name.starts_with("x-amz-") && !name.starts_with("x-plinth-") {
            continue;
        }
        let Err(error) = verify(&presigned(PRESIGNED, &[(name.as_str(), "v")])) else { panic!("{name} was obeyed") };
        assert_eq!(error.code(), Code::AccessDenied, "{name}");
        assert!(error.has_element("HeadersNotSigned"), "{name}");
    }
    for (name, value) in [("x-amz-copy-source", "/b/k"), ("x-amz-unheard-of", "1"), ("x-plinth-unheard-of", "1")] {
        assert_eq!(code(verify(&get_with(&[(name, value)]))), Code::AccessDenied, "{name}");
    }
}

#[test]
fn s2_host_must_be_signed() {
    let uri = PRESIGNED.replace("X-Amz-SignedHeaders=host", "X-Amz-SignedHeaders=date");
    assert_eq!(code(verify(&presigned(&uri, &[]))), Code::AccessDenied);
}

#[test]
fn s2_signed_headers_are_sorted_unique_and_bounded() {
    let refused = |signed: &str| {
        let uri = PRESIGNED.replace("X-Amz-SignedHeaders=host", &format!("X-Amz-SignedHeaders={signed}"));
        let Err(error) = verify(&presigned(&uri, &[])) else { panic!("{signed} was accepted") };
        (error.code(), error.to_string())
    };
    let names = |count: usize| (0..count).map(|at| format!("h{at:05}")).collect::<Vec<_>>().join("%3B");
    for (signed, because) in [
        ("host%3Bdate", "sorted"),
        ("host%3Bhost", "sorted"),
        (&format!("host%3B{}", names(2)), "sorted"),
        (&format!("{}%3Bhost", names(HEADER_COUNT_MAX)), "more headers"),
        ("host%3B", "lower-case"),
        ("Host", "lower-case"),
    ] {
        let (code, text) = refused(signed);
        assert_eq!(code, Code::AccessDenied, "{signed}");
        assert!(text.contains(because), "{signed}: {text}");
    }
    // As many as a request may have are judged by their signature.
    assert_eq!(refused(&format!("{}%3Bhost", names(HEADER_COUNT_MAX - 1))).0, Code::SignatureDoesNotMatch);
}

/// A key ring that counts how often it is asked.
#[derive(Default)]
struct Counting(std::sync::atomic::AtomicUsize);

impl KeyRing for Counting {
    fn find<'a>(&'a self, _: &'a Attempt<'a>) -> plinth_iam::keys::BoxFuture<'a, Result<Arc<Credential>, KeyError>> {
        self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        Box::pin(async { Err(KeyError::UnknownKey) })
    }
}

#[test]
fn impossible_access_key_ids_are_never_looked_up() {
    let ring = Arc::new(Counting::default());
    let verifier = Verifier::new("us-east-1".into(), false, ring.clone());
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let now = Seconds::parse_amz(NOW).expect("a date");
    let long = "A".repeat(10_000);
    for (id, asked) in
        [(long.as_str(), 0), (&long[..129], 0), ("a%20b", 0), ("%C3%A9", 0), (&long[..128], 1), ("Ab_9-", 2)]
    {
        let uri = PRESIGNED.replace(ACCESS_KEY, id);
        let Err(error) = runtime.block_on(verifier.verify(&presigned(&uri, &[]), SOURCE, now)) else {
            panic!("accepted")
        };
        assert_eq!(error.code(), Code::InvalidAccessKeyId, "{id}");
        assert_eq!(ring.0.load(std::sync::atomic::Ordering::Relaxed), asked, "{id}");
    }
}

#[test]
fn s3_a_header_and_its_parameter_must_not_differ() {
    let request = head("GET", "/b/k?x-amz-checksum-mode=ENABLED", &[("x-amz-checksum-mode", "other")]);
    assert_eq!(request.header("x-amz-checksum-mode").expect_err("differ").code(), Code::InvalidArgument);
    let request = head("GET", "/b/k?X-Amz-Checksum-Mode=ENABLED", &[]);
    assert_eq!(request.header("x-amz-checksum-mode").expect("one").as_deref(), Some("ENABLED"));
}

#[test]
fn s4_presigned_urls_expire() {
    assert_eq!(code(verify_at(&presigned(PRESIGNED, &[]), "20130525T000001Z")), Code::AccessDenied);
    verify_at(&presigned(PRESIGNED, &[]), "20130525T000000Z").expect("its last second");
    for (value, want) in [("0", None), ("604801", None), ("-1", None), ("x", None), ("604800", Some(()))] {
        let uri = PRESIGNED.replace("X-Amz-Expires=86400", &format!("X-Amz-Expires={value}"));
        let got = code(verify(&presigned(&uri, &[])));
        let expected = match want {
            // Well-formed, but another URL than the one that was signed.
            Some(()) => Code::SignatureDoesNotMatch,
            None => Code::AuthorizationQueryParametersError,
        };
        assert_eq!(got, expected, "{value}");
    }
}

#[test]
fn s4_two_credentials_at_once_are_refused() {
    let auth = authorization("host", GET_SIGNATURE);
    assert_eq!(code(verify(&presigned(PRESIGNED, &[("authorization", &auth)]))), Code::InvalidArgument);
}

#[test]
fn s5_clocks_may_differ_by_fifteen_minutes() {
    verify_at(&get_with(&[]), "20130524T001500Z").expect("in time");
    verify_at(&get_with(&[]), "20130523T234500Z").expect("in time");
    for late in ["20130524T001501Z", "20130523T234459Z"] {
        let Err(error) = verify_at(&get_with(&[]), late) else { panic!("accepted") };
        assert_eq!(error.code(), Code::RequestTimeTooSkewed);
        assert!(error.has_element("ServerTime"));
    }
}

#[test]
fn s5_the_scope_must_fit() {
    for (from, to) in [("20130524/", "20130525/"), ("/s3/", "/iam/"), ("aws4_request", "aws4_other")] {
        let auth = authorization(GET_SIGNED, GET_SIGNATURE).replace(from, to);
        let mut request = get_with(&[]);
        request.headers.insert("authorization", HeaderValue::try_from(auth).expect("a value"));
        assert_eq!(code(verify(&request)), Code::AuthorizationHeaderMalformed, "{to}");
    }
}

#[test]
fn s6_any_region_is_accepted_unless_strict() {
    let mut request = get_with(&[]);
    let auth = authorization(GET_SIGNED, GET_SIGNATURE).replace("us-east-1", "eu-west-1");
    request.headers.insert("authorization", HeaderValue::try_from(auth).expect("a value"));
    // Another region means another signing key: accepted as a region, refused as a signature.
    assert_eq!(code(verify(&request)), Code::SignatureDoesNotMatch);
    let now = Seconds::parse_amz(NOW).expect("a date");
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let Err(error) = runtime.block_on(verifier(true).verify(&request, SOURCE, now)) else { panic!("accepted") };
    assert_eq!(error.code(), Code::AuthorizationHeaderMalformed);
    assert!(error.has_element("Region"));
}

#[test]
fn s7_the_payload_hash_is_required_and_well_formed() {
    let mut request = get_with(&[]);
    request.headers.remove("x-amz-content-sha256");
    assert_eq!(code(verify(&request)), Code::InvalidRequest);
    request.headers.insert("x-amz-content-sha256", HeaderValue::from_static("nonsense"));
    assert_eq!(code(verify(&request)), Code::InvalidArgument);
}

#[test]
fn s8_a_mismatch_shows_what_we_computed() {
    let mut request = get_with(&[]);
    request.headers.insert("range", HeaderValue::from_static("bytes=0-8"));
    let Err(error) = verify(&request) else { panic!("accepted") };
    assert_eq!(error.code(), Code::SignatureDoesNotMatch);
    assert!(error.has_element("CanonicalRequest") && error.has_element("StringToSign"));
}

#[test]
fn only_requests_without_any_credentials_are_anonymous() {
    let bare = head("GET", "/b/k", &[("host", "h")]);
    assert!(matches!(*verify(&bare).expect("anonymous").principal, Principal::Anonymous));
    assert_eq!(code(verify(&head("GET", "/b/k", &[(TOKEN, "t")]))), Code::InvalidToken);
    let chunked = head("PUT", "/b/k", &[(PAYLOAD_HASH, "STREAMING-AWS4-HMAC-SHA256-PAYLOAD")]);
    assert_eq!(code(verify(&chunked)), Code::AccessDenied);
    let second = head("GET", "/b/k", &[("host", "h"), ("authorization", "AWS key:signature")]);
    assert_eq!(code(verify(&second)), Code::InvalidRequest);
    let query = head("GET", "/b/k?AWSAccessKeyId=a&Signature=b&Expires=1", &[("host", "h")]);
    assert_eq!(code(verify(&query)), Code::InvalidRequest);
    let unknown = get_with(&[]);
    let mut unknown = unknown;
    let auth = authorization(GET_SIGNED, GET_SIGNATURE).replace(ACCESS_KEY, "AKIAUNKNOWN");
    unknown.headers.insert("authorization", HeaderValue::try_from(auth).expect("a value"));
    assert_eq!(code(verify(&unknown)), Code::InvalidAccessKeyId);
}

#[test]
fn s9_any_flipped_byte_of_a_presigned_url_is_refused() {
    let bytes = PRESIGNED.as_bytes();
    for at in 0..bytes.len() {
        for flip in [1u8, 0x20] {
            let mut flipped = bytes.to_vec();
            flipped[at] ^= flip;
            let Ok(text) = String::from_utf8(flipped) else { continue };
            let Ok(uri) = text.parse::<Uri>() else { continue };
            let mut map = HeaderMap::new();
            map.insert("host", HeaderValue::from_static("examplebucket.s3.amazonaws.com"));
            let domains = ["s3.amazonaws.com".to_owned()];
            let Ok(head) = Head::read(Method::GET, &uri, map, &domains, false) else { continue };
            // An escape in lower case is the same escape (S1). A parameter's name in another letter case is another
            // query, and fails like one.
            let is_digit = bytes[at.saturating_sub(2)..at].contains(&b'%');
            let is_same = flip == 0x20 && is_digit && bytes[at].is_ascii_alphabetic();
            assert_eq!(verify(&head).is_ok_and(|verified| verified.presigned), is_same, "{text}");
        }
    }
}

#[test]
fn c37_a_secret_is_never_shown() {
    let credential = Credential::new(ACCESS_KEY, SECRET, "account");
    assert!(!format!("{credential:?}").contains(SECRET));
}

#[test]
fn a_wrong_signature_does_not_show_the_cookies_of_its_request() {
    let shown = super::without_keys("GET\n/b/k\n\ncookie:session=canary\nhost:h\n\ncookie;host\nUNSIGNED-PAYLOAD");
    assert!(!shown.contains("canary") && shown.contains("host:h"), "{shown}");
}
