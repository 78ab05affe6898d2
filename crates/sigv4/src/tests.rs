//! Tests the signer against the examples that AWS publishes, with the access key of its documentation.

use super::*;

const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
const TIMESTAMP: &str = "20130524T000000Z";

/// Signs with the credentials of AWS's examples and returns the signature alone.
fn signature(method: &str, path: &str, query: &str, payload_hash: &str, more: &[(&str, &str)]) -> String {
    let mut headers = vec![
        ("host", "examplebucket.s3.amazonaws.com"),
        ("x-amz-content-sha256", payload_hash),
        ("x-amz-date", TIMESTAMP),
    ];
    headers.extend_from_slice(more);
    headers.sort();
    let mut signer = Signer::new("AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", "us-east-1");
    let request = CanonicalRequest { method, path, query, headers: &headers, payload_hash, timestamp: TIMESTAMP };
    let header = signer.authorization(&request);
    assert!(header.starts_with("AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,"));
    header.rsplit_once('=').unwrap().1.to_string()
}

#[test]
fn get_object_example_of_aws() {
    let found = signature("GET", "/test.txt", "", EMPTY, &[("range", "bytes=0-9")]);
    assert_eq!(found, "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41");
}

#[test]
fn put_object_example_of_aws() {
    let hash = sha256_hex(b"Welcome to Amazon S3.");
    let more = [("date", "Fri, 24 May 2013 00:00:00 GMT"), ("x-amz-storage-class", "REDUCED_REDUNDANCY")];
    let found = signature("PUT", "/test%24file.text", "", &hash, &more);
    assert_eq!(found, "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd");
}

#[test]
fn bucket_lifecycle_example_of_aws() {
    let found = signature("GET", "/", &canonical_query("lifecycle"), EMPTY, &[]);
    assert_eq!(found, "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543");
}

#[test]
fn list_objects_example_of_aws() {
    let found = signature("GET", "/", &canonical_query("prefix=J&max-keys=2"), EMPTY, &[]);
    assert_eq!(found, "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7");
}

#[test]
fn a_kept_key_is_not_used_on_another_day() {
    let mut signer = Signer::new("A", "S", "r");
    let mut on = |timestamp| {
        let headers = [("host", "h")];
        signer.authorization(&CanonicalRequest {
            method: "GET",
            path: "/",
            query: "",
            headers: &headers,
            payload_hash: EMPTY,
            timestamp,
        })
    };
    let (first, other, again) = (on("20130524T000000Z"), on("20130525T000000Z"), on("20130524T000000Z"));
    assert_ne!(first, other);
    assert_eq!(first, again);
}

/// The request of "Transferring Payload in Multiple Chunks", with and without trailer.
fn published_upload(payload_hash: &str, more: &[(&str, &str)]) -> (Signer, String) {
    let mut headers = vec![
        ("content-encoding", "aws-chunked"),
        ("host", "s3.amazonaws.com"),
        ("x-amz-content-sha256", payload_hash),
        ("x-amz-date", TIMESTAMP),
        ("x-amz-decoded-content-length", "66560"),
        ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
    ];
    headers.extend_from_slice(more);
    headers.sort();
    let mut signer = Signer::new("AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", "us-east-1");
    let signature = signer.signature(&CanonicalRequest {
        method: "PUT",
        path: "/examplebucket/chunkObject.txt",
        query: "",
        headers: &headers,
        payload_hash,
        timestamp: TIMESTAMP,
    });
    (signer, signature)
}

#[test]
fn chunked_upload_example_of_aws() {
    let (mut signer, mut signature) =
        published_upload("STREAMING-AWS4-HMAC-SHA256-PAYLOAD", &[("content-length", "66824")]);
    assert_eq!(signature, "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9");
    for (size, expected) in [
        (65_536, "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648"),
        (1_024, "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497"),
        (0, "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9"),
    ] {
        signature = signer.chunk_signature(TIMESTAMP, &signature, &vec![b'a'; size]);
        assert_eq!(signature, expected, "chunk of {size}");
    }
}

#[test]
fn signed_trailer_example_of_aws() {
    let (mut signer, mut signature) =
        published_upload("STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER", &[("x-amz-trailer", "x-amz-checksum-crc32c")]);
    assert_eq!(signature, "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e");
    for size in [65_536, 1_024, 0] {
        signature = signer.chunk_signature(TIMESTAMP, &signature, &vec![b'a'; size]);
    }
    assert_eq!(signature, "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992");
    let trailer = signer.trailer_signature(TIMESTAMP, &signature, "x-amz-checksum-crc32c:sOO8/Q==\n");
    assert_eq!(trailer, "d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435");
}
