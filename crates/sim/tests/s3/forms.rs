//! Tests of uploads from HTML forms (PostObject).

use crate::s3::callers::{ANONYMOUS, ownership};
use crate::s3::client::{ACCESS_KEY, Answer, OTHER_KEY, Request, SECRET, Server, amz_date, request};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use plinth_node::clock::wall_clock_ms;
use plinth_protocol::iam::Subject;
use serde_json::{Value, json};

/// The ETag of `v`.
const ETAG: &str = "9e3669d19b675bd57058fd4664205d2a";

#[derive(Clone)]
struct Form {
    fields: Vec<(String, String)>,
    conditions: Vec<Value>,
    expiration: &'static str,
    signed_s: u64,
    file: Vec<u8>,
}

impl Form {
    /// A form for the key `k`, whose policy is yet to be signed.
    fn new(server: &Server) -> Form {
        let conditions = vec![json!({"bucket": server.own("bucket")})];
        let (expiration, signed_s) = ("2200-01-01T00:00:00Z", wall_clock_ms() / 1000);
        Form { fields: Vec::new(), conditions, expiration, signed_s, file: b"v".to_vec() }.allow("key", "k")
    }

    /// Sets a field.
    fn field(mut self, name: &str, value: &str) -> Form {
        self.fields.retain(|(known, _)| known != name);
        self.fields.push((name.into(), value.into()));
        self
    }

    fn condition(mut self, condition: Value) -> Form {
        self.conditions.push(condition);
        self
    }

    /// Sets a field, and lets the policy allow any value of it.
    fn allow(self, name: &str, value: &str) -> Form {
        self.field(name, value).condition(json!(["starts-with", format!("${name}"), ""]))
    }

    fn signed_by(self, access_key: &str) -> Form {
        let date = amz_date(self.signed_s);
        let scope = format!("{}/us-east-1/s3/aws4_request", &date[..8]);
        let form = self.allow("X-Amz-Algorithm", "AWS4-HMAC-SHA256").allow("X-Amz-Date", &date);
        let form = form.allow("X-Amz-Credential", &format!("{access_key}/{scope}"));
        let policy = BASE64.encode(json!({"expiration": form.expiration, "conditions": form.conditions}).to_string());
        let sign = |key: Vec<u8>, text: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
        };
        let signature = scope.split('/').chain([&*policy]).fold(format!("AWS4{SECRET}").into_bytes(), sign);
        form.field("Policy", &policy).field("X-Amz-Signature", &plinth_sigv4::hex(&signature))
    }

    fn signed(self) -> Form {
        self.signed_by(ACCESS_KEY)
    }

    fn request(&self, target: &str) -> Request {
        let part = |name: &str| format!("--cut\r\nContent-Disposition: form-data; name=\"{name}\"");
        let fields: String =
            self.fields.iter().map(|(name, value)| format!("{}\r\n\r\n{value}\r\n", part(name))).collect();
        let before = format!("{fields}{}; filename=\"C:\\a\\é 1.txt\"\r\n\r\n", part("file"));
        let after = format!("\r\n{}\r\n\r\nSend\r\n--cut--\r\n", part("submit"));
        let body = [before.as_bytes(), &self.file, after.as_bytes()].concat();
        request("POST", target).header("content-type", "multipart/form-data; boundary=cut").body(body)
    }

    async fn send(&self, server: &Server) -> Answer {
        server.post(self.request("/bucket")).await
    }
}

/// Writes a request as a browser does: without any header of a signature.
fn as_browser(server: &Server, request: &Request) -> Vec<u8> {
    let (head, body) = request.sign_parts(server);
    let is_sent =
        |line: &&str| !["authorization", "x-amz-content", "x-amz-date"].iter().any(|name| line.starts_with(name));
    [String::from_utf8(head).unwrap().split_inclusive('\n').filter(is_sent).collect::<String>().into_bytes(), body]
        .concat()
}

impl Server {
    async fn post(&self, request: Request) -> Answer {
        self.connect().await.exchange(&as_browser(self, &request), false).await
    }
}

#[tokio::test]
async fn f1_every_field_needs_a_condition_and_every_condition_has_to_hold() {
    let server = Server::with_bucket().await;
    let form = || Form::new(&server);
    let typed =
        |value| form().condition(json!(["starts-with", "$content-type", "image/"])).field("Content-Type", value);
    for refused in [
        form().field("x-amz-meta-a", "b"),
        form().condition(json!({"key": "other"})),
        form().condition(json!(["eq", "key", "k"])),
        form().condition(json!(["starts-with", "$x-amz-meta-a", "b"])),
        form().condition(json!(["starts-with", "$key", "up/"])),
        typed("image/png, text/html"),
        Form { expiration: "2020-01-01T00:00:00Z", ..form() },
        Form { signed_s: wall_clock_ms() / 1000 - 8 * 86_400, ..form() },
    ] {
        refused.signed().send(&server).await.expect_error(403, "AccessDenied");
    }
    form().condition(json!({})).signed().send(&server).await.expect_error(400, "InvalidPolicyDocument");
    assert!(server.keys().await.is_empty());
    typed("image/png").field("X-Ignore-This", "a").signed().send(&server).await.expect_status(204);
    assert_eq!(server.keys().await, ["k"]);
}

#[tokio::test]
async fn f2_a_form_is_good_for_its_own_bucket_only() {
    let server = Server::with_bucket().await;
    server.send(request("PUT", "/other")).await.expect_status(200);
    let form = Form::new(&server).signed();
    let unbound = Form { conditions: Vec::new(), ..Form::new(&server) }.allow("key", "k").signed();
    for refused in [form.clone(), form.clone().field("bucket", &server.own("bucket")), unbound] {
        server.post(refused.request("/other")).await.expect_error(403, "AccessDenied");
    }
    form.clone().field("bucket", &server.own("other")).send(&server).await.expect_error(403, "AccessDenied");
    server.send(request("GET", "/other/k")).await.expect_status(404);
    let answer = server.post(form.request("/").header("host", "bucket.s3.test")).await.expect_status(204);
    assert_eq!(answer.header("location").unwrap(), format!("http://{}.s3.test/k", server.own("bucket")));
}

#[tokio::test]
async fn f3_the_file_is_stored_whole_and_within_its_range_or_not_at_all() {
    let server = Server::with_bucket().await;
    for size in [0, 4096, 70_000, (2 << 20) + 1] {
        let file: Vec<u8> = b"\r\n--cu\r\r\n-".iter().copied().cycle().take(size).collect();
        let form = |least: usize, most: usize| {
            Form { file: file.clone(), ..Form::new(&server) }
                .condition(json!(["content-length-range", least, most]))
                .signed()
        };
        form(size + 1, size + 9).send(&server).await.expect_error(400, "EntityTooSmall");
        if size > 0 {
            form(0, size - 1).send(&server).await.expect_error(400, "EntityTooLarge");
        }
        let mut cut = form(0, size).request("/bucket");
        cut.body.truncate(cut.body.len() - 5);
        server.post(cut).await.expect_error(400, "MalformedPOSTRequest");
        assert!(server.keys().await.is_empty());
        form(size, size).send(&server).await.expect_status(204);
        assert!(server.send(request("GET", "/bucket/k")).await.expect_status(200).body == file, "{size}");
        server.send(request("DELETE", "/bucket/k")).await.expect_status(204);
    }
}

#[tokio::test]
async fn f3_a_file_that_is_far_too_large_or_forbidden_is_refused_before_it_is_sent() {
    let server = Server::with_bucket().await;
    let large = Form { file: vec![0; 1 << 20], ..Form::new(&server) };
    let limited = large.clone().condition(json!(["content-length-range", 0, 9])).signed();
    for (form, code) in [(limited, "EntityTooLarge"), (large.signed_by(OTHER_KEY), "AccessDenied")] {
        let bytes = as_browser(&server, &form.request("/bucket"));
        let answer = server.connect().await.exchange(&bytes[..4000], false).await;
        assert_eq!((&*answer.element("Code").unwrap(), answer.header("connection")), (code, Some("close")));
    }
}

#[tokio::test]
async fn fields_that_never_end_are_given_up_and_hold_nothing_of_the_budget_of_bodies() {
    let server = Server::with_bucket().await;
    let ask = Form::new(&server).request("/bucket");
    let bytes = as_browser(&server, &ask.clone().header("expect", "100-continue"));
    let mut connection = server.connect().await;
    assert_eq!(connection.exchange(&bytes[..bytes.len() - ask.body.len() + 10], false).await.status, 100);
    server
        .post(Request { sends_length: false, body: Vec::new(), ..ask })
        .await
        .expect_error(411, "MissingContentLength");
    assert_eq!(server.gauge("plinth_s3_in_flight_bytes"), 0);
    tokio::time::pause();
    let answer = connection.answer(false).await.expect_error(400, "RequestTimeout");
    assert_eq!(answer.header("connection"), Some("close"));
}

#[tokio::test]
async fn f3_the_answer_is_the_one_that_the_form_asks_for() {
    let server = Server::with_bucket().await;
    server.set_cors(crate::s3::cors::ANY_PAGE).await;
    let form = |name, value| Form::new(&server).field("key", "up/${filename}").allow(name, value).signed();
    for (asked, status) in [("200", 200), ("204", 204), ("404", 204)] {
        let ask = form("success_action_status", asked).request("/bucket").header("origin", "https://a.test");
        let answer = server.post(ask).await.expect_status(status);
        assert_eq!((answer.body.len(), answer.header("etag").unwrap().trim_matches('"')), (0, ETAG));
        assert_eq!(answer.header("access-control-allow-origin"), Some("*"));
    }
    let created = form("success_action_status", "201").send(&server).await.expect_status(201);
    assert_eq!(created.element("Key").unwrap(), "up/é 1.txt");
    assert_eq!(created.element("Location").unwrap(), "http://127.0.0.1:9000/bucket/up/%C3%A9%201.txt");
    let moved = form("success_action_redirect", "https://a.test/?b#c").send(&server).await.expect_status(303);
    let query = format!("bucket={}&key=up%2F%C3%A9%201.txt&etag=%22{ETAG}%22", server.own("bucket"));
    assert_eq!(moved.header("location").unwrap(), format!("https://a.test/?b&{query}#c"));
    form("redirect", "javascript:a").send(&server).await.expect_status(204);
    assert_eq!(server.keys().await, ["up/é 1.txt"]);
}

#[tokio::test]
async fn f4_fields_mean_what_the_headers_of_a_put_mean_and_others_are_refused() {
    let server = Server::with_bucket().await;
    for (name, value, status, code) in [
        ("x-amz-checksum-crc32", "AAAAAA==", 400, "BadDigest"),
        ("Content-MD5", "AAAAAAAAAAAAAAAAAAAAAA==", 400, "BadDigest"),
        ("acl", "public-read", 400, "AccessControlListNotSupported"),
        ("x-amz-storage-class", "GLACIER", 400, "InvalidStorageClass"),
        ("x-amz-meta-a", "b\r\nc: d", 400, "InvalidArgument"),
        ("x-amz-meta-a", &"b".repeat(2048), 400, "MetadataTooLarge"),
        ("x-ignore-a", &"b".repeat(20 << 10), 400, "MaxPostPreDataLengthExceededError"),
        ("tagging", "<Tagging/>", 400, "MalformedXML"),
        ("key", "", 400, "InvalidArgument"),
        ("KEY", "twice", 400, "InvalidArgument"),
        ("key", &"k".repeat(1025), 400, "KeyTooLongError"),
        ("x-amz-server-side-encryption", "aws:kms:dsse", 400, "InvalidArgument"),
        ("x-amz-copy-source", "/bucket/k", 501, "NotImplemented"),
        ("If-None-Match", "*", 501, "NotImplemented"),
    ] {
        Form::new(&server).allow(name, value).signed().send(&server).await.expect_error(status, code);
    }
    let plain = Form::new(&server).signed().request("/bucket");
    server.post(plain.clone().header("x-amz-meta-a", "b")).await.expect_error(501, "NotImplemented");
    server.send(plain.clone()).await.expect_error(501, "NotImplemented");
    server.post(plain.header("content-type", "text/plain")).await.expect_error(412, "PreconditionFailed");
    assert!(server.keys().await.is_empty());

    server.send(request("DELETE", "/bucket?publicAccessBlock")).await.expect_status(204);
    server.send(request("PUT", "/bucket?ownershipControls").body(ownership("ObjectWriter"))).await.expect_status(200);
    let kept = [("content-type", "a/b"), ("x-amz-meta-a", "b"), ("x-amz-website-redirect-location", "/")];
    let form = Form::new(&server).allow("acl", "public-read").allow("x-amz-checksum-algorithm", "SHA256");
    let form = kept.iter().fold(form, |form, (name, value)| form.allow(name, value));
    assert!(form.signed().send(&server).await.expect_status(204).header("x-amz-checksum-sha256").is_some());
    let answer = server.send_as(ANONYMOUS, request("GET", "/bucket/k")).await.expect_status(200);
    assert_eq!(kept.map(|(name, _)| (name, answer.header(name).unwrap())), kept);
}

#[tokio::test]
async fn f4_a_form_makes_a_version_with_tags_and_a_lock_if_its_signer_may_set_them() {
    let server = Server::start().await;
    server.send(request("PUT", "/bucket").header("x-amz-bucket-object-lock-enabled", "true")).await.expect_status(200);
    let tags = "<TagSet><Tag><Key>a+b</Key><Value>c =é</Value></Tag></TagSet>";
    let form = Form::new(&server)
        .allow("tagging", &format!("<Tagging>{tags}</Tagging>"))
        .allow("x-amz-object-lock-legal-hold", "ON")
        .allow("x-amz-checksum-crc32", "a2Q7hA==");
    let writer = json!({"Effect": "Allow", "Action": "s3:PutObject", "Resource": "*"});
    let writer = server.user_with("account-1", "u", writer).await;
    form.clone().signed_by(&writer).send(&server).await.expect_error(403, "AccessDenied");
    let answer = form.signed().send(&server).await.expect_status(204);
    let version = format!("/bucket/k?versionId={}", answer.header("x-amz-version-id").unwrap());
    assert!(server.send(request("GET", &format!("{version}&tagging"))).await.text().contains(tags));
    server.send(request("DELETE", &version)).await.expect_error(403, "AccessDenied");
}

#[tokio::test]
async fn f5_a_signature_is_verified_like_any_other_and_wrong_ones_lock_the_key() {
    let server = Server::with_bucket().await;
    let key = server.add_key("account-1", Subject::Root).await;
    let form = Form::new(&server).signed_by(&key);
    let other_policy = BASE64.encode(r#"{"expiration": "2200-01-01T00:00:00Z", "conditions": []}"#);
    for (name, value, status, code) in [
        ("X-Amz-Algorithm", "MD5", 400, "InvalidArgument"),
        ("X-Amz-Date", "20000101T000000Z", 400, "InvalidArgument"),
        ("X-Amz-Credential", "a", 400, "InvalidArgument"),
        ("AWSAccessKeyId", "a", 400, "InvalidArgument"),
        ("x-amz-security-token", "a", 400, "InvalidToken"),
        ("Policy", &other_policy, 403, "SignatureDoesNotMatch"),
    ] {
        form.clone().field(name, value).send(&server).await.expect_error(status, code);
    }
    for at in 0..form.fields.len() {
        let mut short = form.clone();
        let (name, _) = short.fields.remove(at);
        let wanted = if name == "key" { "InvalidAccessKeyId" } else { "InvalidArgument" };
        let unknown = format!("PLNONE0000000000000A/{}/us-east-1/s3/aws4_request", &amz_date(form.signed_s)[..8]);
        let short = if name == "key" { short.field("X-Amz-Credential", &unknown) } else { short };
        assert_eq!(short.send(&server).await.element("Code").unwrap(), wanted, "{name}");
    }
    let wrong = form.clone().field("X-Amz-Signature", "0");
    let is_locked = async { while wrong.send(&server).await.element("Code").unwrap() == "SignatureDoesNotMatch" {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), is_locked).await.expect("a lock");
    form.send(&server).await.expect_error(403, "AccessDenied");
    assert!(server.keys().await.is_empty());
}

#[tokio::test]
async fn f6_a_form_is_authorised_as_a_put_of_its_key_by_its_signer_or_by_nobody() {
    let server = Server::with_bucket().await;
    let condition = json!({"StringEquals": {"s3:authType": "POST", "s3:x-amz-acl": "private"}});
    let mut allow = json!({"Effect": "Allow", "Action": "s3:PutObject", "Resource": server.s3_arn("bucket/up/*"), "Condition": condition});
    let user = server.user_with("account-1", "u", allow.clone()).await;
    let form = |key| Form::new(&server).field("key", key);
    let private = |key| form(key).allow("acl", "private");
    for refused in [private("k").signed_by(&user), form("up/a").signed_by(&user), private("up/a")] {
        refused.send(&server).await.expect_error(403, "AccessDenied");
    }
    server.wire.take_actors();
    private("up/a").signed_by(&user).send(&server).await.expect_status(204);
    assert!(server.wire.take_actors().remove(0).unwrap().principal.unwrap().ends_with(":user/u"));
    server.send(request("DELETE", "/bucket?publicAccessBlock")).await.expect_status(204);
    (allow["Principal"], allow["Condition"]) = (json!("*"), json!({"StringEquals": {"aws:Referer": "r"}}));
    server.set_policy(allow).await;
    for (key, referer, status) in [("up/b", "r", 204), ("up/c", "other", 403), ("k", "r", 403)] {
        server.post(form(key).request("/bucket").header("referer", referer)).await.expect_status(status);
    }
    assert_eq!(server.keys().await, ["up/a", "up/b"]);
}
