//! Tests of server-side encryption as S3 clients see it, and of which digests of encrypted objects the shards learn. A
//! trusted proxy stands in for TLS.

use crate::s3::callers::{ANONYMOUS, with_md5};
use crate::s3::client::{Answer, Request, Server, request};
use crate::s3::cluster::Asked;
use crate::s3::extensions::{append, commit, rename};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use md5::{Digest as _, Md5};
use plinth_protocol::FailureKind;
use plinth_protocol::meta::{Command, Query};
use plinth_protocol::wire::Wire as _;
use plinth_sigv4::hex;
use serde_json::json;

const SSE: &str = "x-amz-server-side-encryption";
const KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const CONTEXT: &str = "x-amz-server-side-encryption-context";
const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";
const KEY: &str = "x-amz-server-side-encryption-customer-key";
const KEY_MD5: &str = "x-amz-server-side-encryption-customer-key-md5";
const SHA: &str = "x-amz-checksum-sha256";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Sse {
    S3,
    Kms(&'static str),
    /// The key is 32 times this byte.
    Customer(u8),
}
use Sse::{Customer, Kms, S3};

const MODES: [Sse; 3] = [S3, Kms("key-1"), Customer(1)];

fn with_key(ask: Request, prefix: &str, key: &[u8]) -> Request {
    let name = |end: &str| format!("x-amz-{prefix}server-side-encryption-customer-{end}");
    let ask = ask.header(&name("algorithm"), "AES256").header(&name("key"), &BASE64.encode(key));
    ask.header(&name("key-md5"), &BASE64.encode(Md5::digest(key)))
}

impl Sse {
    /// Names it for a new object.
    fn write(self, ask: Request) -> Request {
        match self {
            S3 => ask.header(SSE, "AES256"),
            Kms(id) => ask.header(SSE, "aws:kms").header(KEY_ID, id),
            Customer(_) => self.key(ask),
        }
    }

    /// Adds what later requests need.
    fn key(self, ask: Request) -> Request {
        if let Customer(byte) = self { with_key(ask, "", &[byte; 32]) } else { ask }
    }

    fn copy(self, from: &str, to: &str) -> Request {
        let ask = request("PUT", to).header("x-amz-copy-source", from);
        if let Customer(byte) = self { with_key(ask, "copy-source-", &[byte; 32]) } else { ask }
    }

    /// Checks that an answer is a success that tells of it.
    #[track_caller]
    fn told(self, answer: Answer) -> Answer {
        assert!(answer.status < 300, "{self:?}: {} {}", answer.status, answer.text());
        let md5 = if let Customer(byte) = self { Some(BASE64.encode(Md5::digest([byte; 32]))) } else { None };
        let (method, id) = match self {
            S3 => (Some("AES256"), None),
            Kms(id) => (Some("aws:kms"), Some(id)),
            Customer(_) => (None, None),
        };
        assert_eq!([SSE, KEY_ID, KEY_MD5, KEY].map(|name| answer.header(name)), [method, id, md5.as_deref(), None]);
        answer
    }
}

/// A gateway with an atomic bucket.
async fn start() -> Server {
    let server = Server::start_with(|config| config.trusted_proxies = vec!["127.0.0.1".parse().unwrap()]).await;
    server.send(request("PUT", "/bucket").header("x-plinth-bucket-scope", "atomic")).await.expect_status(200);
    server
}

impl Server {
    async fn secure(&self, ask: Request) -> Answer {
        self.send(ask.unsigned("x-forwarded-for", "192.0.2.1").unsigned("x-forwarded-proto", "https")).await
    }

    /// Checks an object's bytes and encryption, and returns the answer with its checksum.
    async fn holds(&self, path: &str, mode: Sse, bytes: &[u8]) -> Answer {
        let ask = |method| mode.key(request(method, path)).header("x-amz-checksum-mode", "ENABLED");
        let (head, got) = (mode.told(self.secure(ask("HEAD")).await), mode.told(self.secure(ask("GET")).await));
        assert!(got.body == bytes, "{path} {mode:?}");
        assert_eq!((head.header("etag"), head.header(SHA)), (got.header("etag"), got.header(SHA)));
        got
    }

    /// Returns whether the commands so far have had a digest of these bytes, in binary or as text.
    fn has_sent_digest(&self, bytes: &[u8]) -> bool {
        let sent = |asked| if let Asked::Commit(command) = asked { Command::to_wire(&command) } else { Vec::new() };
        let sent: Vec<u8> = self.wire.asked().into_iter().flat_map(sent).collect();
        let md5 = Md5::digest(bytes).to_vec();
        let marks = [hex(&md5).into_bytes(), md5, digest(&SHA256, bytes).as_ref().to_vec()];
        marks.iter().any(|mark| sent.windows(mark.len()).any(|window| window == mark))
    }

    async fn create(&self, key: &str, ask: impl FnOnce(Request) -> Request) -> (Answer, String) {
        let created = self.secure(ask(request("POST", &format!("/bucket/{key}?uploads")))).await.expect_status(200);
        let path = format!("/bucket/{key}?uploadId={}", created.element("UploadId").unwrap());
        (created, path)
    }
}

fn sha(bytes: &[u8]) -> String {
    BASE64.encode(digest(&SHA256, bytes))
}

fn crc64_nvme(bytes: &[u8]) -> u64 {
    let shift = |crc: u64, _| (crc >> 1) ^ ((crc & 1) * 0x9a6c_9329_ac4b_c9b5);
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u64::from(*byte), shift))
}

fn put(path: &str, bytes: &[u8]) -> Request {
    request("PUT", path).header(SHA, &sha(bytes)).body(bytes)
}

fn listed(number: u16, etag: &str, checksum: Option<&str>) -> String {
    let checksum = checksum.map(|value| format!("<ChecksumSHA256>{value}</ChecksumSHA256>")).unwrap_or_default();
    format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag>{checksum}</Part>")
}

fn complete(upload: &str, parts: &str) -> Request {
    request("POST", upload).body(format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"))
}

pub fn configuration(rule: &str) -> Request {
    let body = format!("<ServerSideEncryptionConfiguration><Rule>{rule}</Rule></ServerSideEncryptionConfiguration>");
    with_md5(request("PUT", "/bucket?encryption").body(body))
}

pub fn default(algorithm: &str, id: &str) -> String {
    let inner = format!("<SSEAlgorithm>{algorithm}</SSEAlgorithm><KMSMasterKeyID>{id}</KMSMasterKeyID>");
    format!("<ApplyServerSideEncryptionByDefault>{inner}</ApplyServerSideEncryptionByDefault>")
}

fn blocked(kind: &str) -> Request {
    configuration(&format!("<BlockedEncryptionTypes><EncryptionType>{kind}</EncryptionType></BlockedEncryptionTypes>"))
}

pub fn object_encryption(id: &str) -> String {
    format!("<ObjectEncryption><SSE-KMS><KMSKeyArn>{id}</KMSKeyArn></SSE-KMS></ObjectEncryption>")
}

#[tokio::test]
async fn every_mode_gives_its_bytes_back_and_only_sse_s3_tells_a_shard_their_digests() {
    for mode in MODES {
        let server = start().await;
        for size in [0, 100, 70_000] {
            let bytes = vec![7; size];
            let ask = mode.write(put("/bucket/k", &bytes)).header("x-amz-client-token", &size.to_string());
            let first = mode.told(server.secure(ask.clone()).await);
            let again = mode.told(server.secure(ask).await);
            let got = server.holds("/bucket/k", mode, &bytes).await;
            assert_eq!(again.header("x-plinth-replayed"), Some("true"));
            for answer in [&first, &again, &got] {
                assert_eq!((answer.header("etag"), answer.header(SHA)), (first.header("etag"), Some(&*sha(&bytes))));
            }
            assert_eq!(first.header("etag").unwrap().contains(&hex(&Md5::digest(&bytes))), mode == S3);
            assert_eq!(server.has_sent_digest(&bytes), mode == S3);
            let ask = request("GET", "/bucket/k?attributes").header("x-amz-object-attributes", "Checksum");
            assert_eq!(server.secure(mode.key(ask)).await.element("ChecksumSHA256"), Some(sha(&bytes)));
        }
        let other = if mode == Customer(1) { Customer(2) } else { Kms("key-2") };
        let ask = other.write(put("/bucket/k", &[])).header("x-amz-client-token", "0");
        server.secure(ask).await.expect_error(400, "IdempotencyParameterMismatch");
    }
}

#[tokio::test]
async fn a_keyed_etag_tells_other_bytes_from_repeated_ones_and_a_wrong_md5_is_refused() {
    for mode in [Kms("key-1"), Customer(1)] {
        let server = start().await;
        let (_, upload) = server.create("parts", |ask| mode.write(ask)).await;
        let bytes = vec![7; 200_000];
        let other = [&bytes[1..], &[8]].concat();
        let etag_of = async |bytes: &[u8]| {
            let part = mode.key(request("PUT", &format!("{upload}&partNumber=1"))).body(bytes);
            server.secure(part).await.expect_status(200).header("etag").unwrap().to_owned()
        };
        let first = etag_of(&bytes).await;
        assert!(
            first == etag_of(&bytes).await && first != etag_of(&other).await && first != etag_of(&bytes[1..]).await
        );

        // All records of one length that end in their own CRC have the same CRC.
        let record = |text: &[u8]| [text, &crc64_nvme(text).to_le_bytes()].concat();
        let [small, large] = [record(b"pay 100"), record(b"pay 999")];
        assert!(crc64_nvme(&small) == crc64_nvme(&large) && etag_of(&small).await != etag_of(&large).await);
        let repeated =
            |bytes: &[u8]| mode.write(request("PUT", "/bucket/r")).header("x-amz-client-token", "r").body(bytes);
        server.secure(repeated(&small)).await.expect_status(200);
        server.secure(repeated(&large)).await.expect_error(400, "IdempotencyParameterMismatch");

        let with_token = |bytes: &[u8]| mode.write(put("/bucket/k", bytes)).header("x-amz-client-token", "one");
        server.secure(with_token(&bytes)).await.expect_status(200);
        server.secure(with_token(&other)).await.expect_error(400, "IdempotencyParameterMismatch");
        let claiming =
            |of: &[u8]| mode.write(put("/bucket/k", &other)).header("content-md5", &BASE64.encode(Md5::digest(of)));
        server.secure(claiming(&bytes)).await.expect_error(400, "BadDigest");
        server.holds("/bucket/k", mode, &bytes).await;
        server.secure(claiming(&other)).await.expect_status(200);
        let copied = server.secure(S3.write(mode.copy("/bucket/k", "/bucket/plain"))).await.expect_status(200);
        assert!(
            copied.element("ETag").unwrap().contains(&hex(&Md5::digest(&other))),
            "an ordinary copy has the true MD5"
        );
    }
}

#[tokio::test]
async fn an_object_of_sse_c_tells_nothing_without_its_key() {
    let server = start().await;
    let etag = server.secure(Customer(1).write(put("/bucket/k", b""))).await.header("etag").unwrap().to_owned();
    S3.told(server.secure(put("/bucket/plain", b"v")).await);
    let attributes =
        |path: &str| request("GET", &format!("{path}?attributes")).header("x-amz-object-attributes", "ETag");
    for (path, mode, status) in
        [("/bucket/k", S3, 400), ("/bucket/k", Customer(2), 403), ("/bucket/plain", Customer(1), 400)]
    {
        for ask in [request("GET", path), request("HEAD", path), attributes(path)] {
            for (name, value) in [("if-none-match", &*etag), ("if-match", "\"0\""), ("range", "bytes=9-")] {
                let answer = server.secure(mode.key(ask.clone()).header(name, value)).await.expect_status(status);
                assert_eq!(answer.header("etag"), None);
            }
        }
        server
            .secure(mode.copy(path, "/bucket/new").header("x-amz-copy-source-if-match", "0"))
            .await
            .expect_status(status);
    }
    let refused = server.secure(commit("t", "<Copy><Key>new</Key><Source>k</Source></Copy>")).await;
    refused.expect_error(400, "InvalidRequest");
    server.secure(rename("k", "moved")).await.expect_status(200);
    let presigned = Request { presigned: true, ..Customer(1).key(request("GET", "/bucket/moved")) };
    Customer(1).told(server.secure(presigned).await);
    assert_eq!(server.keys().await, ["moved", "plain"]);
}

#[tokio::test]
async fn wrong_headers_are_refused_and_no_error_repeats_a_key() {
    let server = start().await;
    let (plain, secret) = (put("/bucket/k", b"v"), BASE64.encode([0; 32]));
    let (keyed, kms) = (Customer(0).write(plain.clone()), Kms("a").write(plain.clone()));
    let without = |end: &str| {
        let mut ask = keyed.clone();
        ask.headers.retain(|(name, _)| !name.ends_with(end));
        ask
    };
    let in_query = |value: &str| format!("/bucket/k?{KEY}={}", value.replace('=', "%3D"));
    let mut answers = vec![server.send(keyed.clone()).await.expect_error(400, "InvalidArgument")];
    for ask in [
        without("-algorithm"),
        without("-key"),
        without("-md5"),
        keyed.clone().header(KEY_MD5, &BASE64.encode([0; 16])),
        keyed.clone().header(KEY, &format!("{secret}!")),
        Request { target: in_query("other"), ..keyed.clone() },
        with_key(plain.clone(), "", &[0; 31]),
        S3.write(keyed.clone()),
        S3.write(kms.clone()),
        plain.clone().header(KEY_ID, "a"),
        plain.clone().header(CONTEXT, "e30="),
        plain.clone().header(SSE, "aws:kms:dsse"),
        plain.clone().header(SSE, "").header(KEY_ID, "a"),
        kms.clone().header(KEY_ID, "a b"),
        kms.clone().header(KEY_ID, &"a".repeat(513)),
        kms.clone().header(CONTEXT, &BASE64.encode(r#"{"a":1}"#)),
        S3.write(request("GET", "/bucket/k")),
    ] {
        answers.push(server.secure(ask).await.expect_error(400, "InvalidArgument"));
    }
    let algorithm = keyed.clone().header(&format!("{SSE}-customer-algorithm"), "AES128");
    server.secure(algorithm).await.expect_error(400, "InvalidEncryptionAlgorithmError");
    let forged = Request { secret: "wrong".into(), target: in_query(&secret), ..keyed };
    answers.push(server.secure(forged).await.expect_error(403, "SignatureDoesNotMatch"));
    answers.iter().for_each(|answer| assert!(!answer.text().contains(&secret[..40]), "{}", answer.text()));
    assert_eq!(server.keys().await, [""; 0]);
}

#[tokio::test]
async fn y3_copies_go_from_every_mode_to_every_mode_also_onto_themselves() {
    let (server, bytes) = (start().await, vec![3; 9000]);
    for (from, to) in MODES.into_iter().flat_map(|from| [S3, Kms("key-2"), Customer(2)].map(|to| (from, to))) {
        from.told(server.secure(from.write(put("/bucket/k", &bytes))).await);
        for target in ["/bucket/new", "/bucket/k"] {
            let copied = to.told(server.secure(to.write(from.copy("/bucket/k", target))).await);
            assert_eq!(copied.element("ChecksumSHA256"), Some(sha(&bytes)));
            assert_eq!(copied.element("ETag").unwrap().contains(&hex(&Md5::digest(&bytes))), to == S3);
            assert_eq!(server.holds(target, to, &bytes).await.header(SHA), Some(&*sha(&bytes)));
        }
    }
    S3.told(server.secure(Customer(2).copy("/bucket/k", "/bucket/k")).await);
    server.secure(S3.copy("/bucket/k", "/bucket/k")).await.expect_error(400, "InvalidRequest");
}

#[tokio::test]
async fn k3_the_checksums_of_a_hidden_upload_are_judged_and_combined_though_no_shard_sees_them() {
    let (first, second) = (vec![1; 5 << 20], b"second".to_vec());
    let sum = sha(&[&first, &second].map(|part| digest(&SHA256, part).as_ref().to_vec()).concat());
    for mode in [Kms("key-1"), Customer(1)] {
        let server = start().await;
        mode.told(server.secure(mode.write(put("/bucket/source", &second))).await);
        let (created, upload) =
            server.create("k", |ask| mode.write(ask).header("x-amz-checksum-algorithm", "SHA256")).await;
        mode.told(created);
        let part = |number: u16| format!("{upload}&partNumber={number}");
        let one = mode.told(server.secure(mode.key(put(&part(1), &first))).await);
        let two = mode.told(server.secure(mode.key(mode.copy("/bucket/source", &part(3)))).await);
        let sums = [sha(&first), sha(&second)];
        assert_eq!([one.header(SHA).unwrap(), &two.element("ChecksumSHA256").unwrap()], [&sums[0], &sums[1]]);
        assert_eq!(server.secure(mode.key(request("GET", &upload))).await.elements("ChecksumSHA256"), sums);
        let (front, etag) = (listed(1, one.header("etag").unwrap(), Some(&sums[0])), two.element("ETag").unwrap());
        let ask = |last: String| mode.key(complete(&upload, &(front.clone() + &last)));
        let good = ask(listed(3, &etag, Some(&sums[1]))).header(SHA, &format!("{sum}-2"));
        for (bad, code) in [
            (ask(listed(3, &etag, Some(&sums[0]))), "InvalidPart"),
            (ask(listed(2, &etag, Some(&sums[1]))), "InvalidPart"),
            (ask(listed(3, "0", Some(&sums[1]))), "InvalidPart"),
            (ask(listed(3, &etag, None)), "InvalidRequest"),
            (good.clone().header(SHA, &sums[0]), "BadDigest"),
        ] {
            server.secure(bad).await.expect_error(400, code);
        }
        let tokened = good.clone().header("x-amz-client-token", "t");
        for ask in [tokened.clone(), tokened, good.clone()] {
            assert_eq!(mode.told(server.secure(ask).await).element("ChecksumSHA256"), Some(format!("{sum}-2")));
        }
        let got = server.holds("/bucket/k", mode, &[&first[..], &second].concat()).await;
        assert_eq!(got.header(SHA).unwrap(), format!("{sum}-2"));
        assert_eq!(server.holds("/bucket/k?partNumber=2", mode, &second).await.header(SHA).unwrap(), sums[1]);
        let parts = request("GET", "/bucket/k?attributes").header("x-amz-object-attributes", "ObjectParts");
        assert_eq!(server.secure(mode.key(parts)).await.elements("ChecksumSHA256"), sums);
        server.secure(request("DELETE", "/bucket/k")).await.expect_status(204);
        assert_eq!(server.secure(good).await.expect_status(200).element("ChecksumSHA256"), None, "M5");
        assert!(!server.has_sent_digest(&first) && !server.has_sent_digest(&second));
    }
}

#[tokio::test]
async fn m7_parts_must_fit_the_encryption_of_their_upload() {
    let server = start().await;
    for (mode, others) in [(S3, [Kms("a"), Customer(1)]), (Kms("a"), [Kms("b"), S3]), (Customer(1), [Customer(2), S3])]
    {
        let (_, upload) = server.create("k", |ask| mode.write(ask)).await;
        let part = request("PUT", &format!("{upload}&partNumber=1")).body("v");
        let list = listed(1, mode.told(server.secure(mode.write(part.clone())).await).header("etag").unwrap(), None);
        for ask in
            others.into_iter().flat_map(|other| [other.write(part.clone()), other.write(complete(&upload, &list))])
        {
            server.secure(ask).await.expect_error(400, "InvalidRequest");
        }
        assert_eq!(server.secure(part).await.status, if mode == Customer(1) { 400 } else { 200 });
        server.secure(request("GET", &upload)).await.expect_status(200);
        server.secure(complete(&upload, &list)).await.expect_status(200);
        let got = server.holds("/bucket/k", mode, b"v").await;
        assert_eq!(got.header("x-amz-checksum-crc64nvme").is_some(), mode != Customer(1), "completed without the key");
    }
    let (_, upload) =
        server.create("k", |ask| Customer(1).write(ask).header("x-amz-checksum-algorithm", "SHA256")).await;
    server.secure(request("GET", &upload)).await.expect_error(400, "InvalidRequest");
    server.secure(complete(&upload, &listed(1, "0", None))).await.expect_error(400, "InvalidArgument");
}

#[tokio::test]
async fn z1_appends_keep_the_encryption_of_their_object() {
    for mode in MODES {
        let (server, mut bytes) = (start().await, vec![1; 5000]);
        mode.told(server.secure(mode.write(put("/bucket/k", &bytes))).await);
        server.secure(Kms("other").write(append("k", 5000, b"x"))).await.expect_error(400, "EncryptionTypeMismatch");
        for piece in [&b"first"[..], b"second"] {
            let ask = mode.key(append("k", bytes.len(), piece)).header("x-amz-client-token", &piece.len().to_string());
            mode.told(server.secure(ask.clone()).await);
            assert_eq!(mode.told(server.secure(ask).await).header("x-plinth-replayed"), Some("true"));
            bytes.extend(piece);
            assert_eq!(server.has_sent_digest(piece), mode == S3);
        }
        server.holds("/bucket/k", mode, &bytes).await;
        assert_eq!(server.has_sent_digest(&bytes[..5000]), mode == S3);
        if mode == Customer(1) {
            server.secure(append("k", bytes.len(), b"x")).await.expect_status(400);
            server.secure(Customer(2).key(append("k", bytes.len(), b"x"))).await.expect_status(403);
        }
    }
}

#[tokio::test]
async fn the_default_of_a_bucket_applies_to_every_write_that_names_nothing() {
    let (server, mode) = (start().await, Kms("key-1"));
    let shown = async || server.send(request("GET", "/bucket?encryption")).await.expect_status(200);
    assert_eq!(shown().await.element("SSEAlgorithm").unwrap(), "AES256");
    let rule = default("aws:kms", "key-1") + "<BucketKeyEnabled>true</BucketKeyEnabled>";
    server.send(configuration(&rule)).await.expect_status(200);
    assert_eq!(shown().await.element("KMSMasterKeyID").unwrap(), "key-1");
    assert_eq!(mode.told(server.secure(put("/bucket/k", b"one")).await).header(BUCKET_KEY), Some("true"));
    mode.told(server.secure(append("appended", 0, b"two")).await);
    mode.told(server.secure(S3.copy("/bucket/k", "/bucket/k")).await);
    let (created, upload) = server.create("made", |ask| ask.header("x-amz-checksum-algorithm", "SHA256")).await;
    let part = mode.told(server.secure(put(&format!("{upload}&partNumber=1"), b"three")).await);
    let (id, part) = (created.element("UploadId").unwrap(), listed(1, part.header("etag").unwrap(), part.header(SHA)));
    let steps = format!(
        "<Put><Key>made</Key><UploadId>{id}</UploadId>{part}</Put><Copy><Key>new</Key><Source>k</Source></Copy>"
    );
    for _ in 0..2 {
        server.secure(commit("t", &steps)).await.expect_status(200);
    }
    let sum = format!("{}-1", sha(digest(&SHA256, b"three").as_ref()));
    assert_eq!(server.holds("/bucket/made", mode, b"three").await.header(SHA).unwrap(), sum);
    assert_eq!(server.holds("/bucket/new", mode, b"one").await.header(SHA).unwrap(), sha(b"one"));
    assert!(!["one", "two", "three"].iter().any(|text| server.has_sent_digest(text.as_bytes())));
    S3.told(server.secure(S3.write(put("/bucket/k", b"v"))).await);
    let context = BASE64.encode(r#"{"a":"b"}"#);
    let own = put("/bucket/k", b"v").header(SSE, "aws:kms").header(CONTEXT, &context).header(BUCKET_KEY, "false");
    let own = Kms("alias/aws/s3").told(server.secure(own).await);
    assert_eq!((own.header(CONTEXT), own.header(BUCKET_KEY)), (Some(&*context), None));
    server.holds("/bucket/k", Kms("alias/aws/s3"), b"v").await;
    for (rule, status) in [(default("AES256", "a"), 400), (default("aws:kms:dsse", ""), 501), (String::new(), 400)] {
        server.send(configuration(&rule)).await.expect_status(status);
    }
    for _ in 0..2 {
        server.send(request("DELETE", "/bucket?encryption")).await.expect_status(204);
    }
    S3.told(server.secure(put("/bucket/k", b"v")).await);
}

#[tokio::test]
async fn a_bucket_that_blocks_sse_c_takes_no_such_write_and_serves_what_it_has() {
    let (server, mode) = (start().await, Customer(1));
    mode.told(server.secure(mode.write(put("/bucket/k", b"v"))).await);
    let (_, upload) = server.create("k", |ask| mode.write(ask)).await;
    server.send(blocked("SSE-C")).await.expect_status(200);
    server.send(configuration(&default("AES256", ""))).await.expect_status(200);
    assert_eq!(server.send(request("GET", "/bucket?encryption")).await.element("EncryptionType").unwrap(), "SSE-C");
    for ask in [
        put("/bucket/new", b"v"),
        mode.copy("/bucket/k", "/bucket/new"),
        append("k", 1, b"v"),
        request("POST", "/bucket/new?uploads"),
        put(&format!("{upload}&partNumber=1"), b"v"),
        complete(&upload, &listed(1, "0", None)),
    ] {
        server.secure(mode.write(ask)).await.expect_error(403, "AccessDenied");
    }
    server.holds("/bucket/k", mode, b"v").await;
    server.send(blocked("NONE")).await.expect_status(200);
    mode.told(server.secure(mode.write(put("/bucket/new", b"v"))).await);
}

#[tokio::test]
async fn update_object_encryption_moves_no_byte_and_keeps_etag_and_checksum() {
    let (server, bytes) = (start().await, vec![5; 70_000]);
    let update =
        |key: &str| with_md5(request("PUT", &format!("/bucket/{key}?encryption")).body(object_encryption("new")));
    for mode in [S3, Kms("old")] {
        let old = server.secure(mode.write(put("/bucket/k", &bytes))).await;
        server.wire.fail(|asked| matches!(asked, Asked::Disk(_)), 0, FailureKind::Unavailable);
        server.secure(update("k")).await.expect_status(200);
        server.wire.heal();
        let new = server.holds("/bucket/k", Kms("new"), &bytes).await;
        assert_eq!((new.header("etag"), new.header(SHA)), (old.header("etag"), old.header(SHA)));
    }
    server.secure(Customer(1).write(put("/bucket/k", b"v"))).await.expect_status(200);
    server.secure(update("k")).await.expect_error(400, "InvalidRequest");
    server.secure(update("absent")).await.expect_error(404, "NoSuchKey");
}

#[tokio::test]
async fn a_head_needs_no_kek_and_nothing_is_written_without_one() {
    let server = start().await;
    server.secure(put("/bucket/k", b"v")).await.expect_status(200);
    let other = server.second_gateway().await;
    other.wire.fail(|asked| matches!(asked, Asked::Query(Query::Kek(_))), 0, FailureKind::Busy);
    S3.told(other.send(request("HEAD", "/bucket/k").header("x-amz-checksum-mode", "ENABLED")).await);
    let (get, put) = tokio::join!(other.send(request("GET", "/bucket/k")), other.send(put("/bucket/new", b"v")));
    assert_eq!((get.status, put.status), (503, 503));
    assert_eq!(server.keys().await, ["k"]);
}

#[tokio::test]
async fn policies_see_the_encryption_of_a_request_or_of_its_upload_and_sse_kms_is_never_public() {
    let (server, mode) = (start().await, Kms("key-1"));
    server.secure(put("/bucket/plain", b"v")).await.expect_status(200);
    let (_, earlier) = server.create("k", |ask| ask).await;
    server.send(request("DELETE", "/bucket?publicAccessBlock")).await.expect_status(204);
    let all = server.s3_arn("bucket/*");
    let deny = |name: &str, value: &str| {
        let condition = json!({"StringNotEquals": {format!("s3:{name}"): value}});
        json!({"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": all, "Condition": condition})
    };
    let public = json!({"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": all});
    server.set_policy(json!([deny(SSE, "aws:kms"), deny(KEY_ID, "key-1"), public])).await;
    let ask = put("/bucket/k", b"v");
    for ask in
        [S3.write(ask.clone()), Kms("key-2").write(ask.clone()), ask, put(&format!("{earlier}&partNumber=1"), b"v")]
    {
        server.secure(ask).await.expect_error(403, "AccessDenied");
    }
    let (_, upload) = server.create("k", |ask| mode.write(ask)).await;
    let part = mode.told(server.secure(put(&format!("{upload}&partNumber=1"), b"v")).await);
    for _ in 0..2 {
        mode.told(server.secure(complete(&upload, &listed(1, part.header("etag").unwrap(), None))).await);
    }
    S3.told(server.send_as(ANONYMOUS, request("GET", "/bucket/plain")).await);
    server.send_as(ANONYMOUS, request("GET", "/bucket/k")).await.expect_error(400, "InvalidArgument");
}
