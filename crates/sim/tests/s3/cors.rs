//! Tests of cross-origin resource sharing (CORS): a bucket's rules, preflight requests, and the CORS headers of other
//! responses.

use crate::s3::callers::{ANONYMOUS, with_md5};
use crate::s3::client::{Answer, Request, Server, request};
use std::time::Duration;

pub const ANY_PAGE: &str = "<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin>\
    <AllowedMethod>GET</AllowedMethod><AllowedMethod>POST</AllowedMethod></CORSRule></CORSConfiguration>";
const APP: &str = "<CORSRule><ID>app</ID><AllowedOrigin>https://*.app.test</AllowedOrigin>\
    <AllowedMethod>PUT</AllowedMethod><AllowedMethod>GET</AllowedMethod><MaxAgeSeconds>60</MaxAgeSeconds>\
    <ExposeHeader>ETag</ExposeHeader><AllowedHeader>X-Amz-*</AllowedHeader></CORSRule>";
const PAGE: &str = "https://a.app.test";

impl Server {
    pub async fn set_cors(&self, document: &str) {
        self.send(put(document)).await.expect_status(200);
    }
}

fn put(document: &str) -> Request {
    with_md5(request("PUT", "/bucket?cors").body(document))
}

/// Returns a document with some rules before that of [`ANY_PAGE`].
fn before_any(rules: &str) -> String {
    ANY_PAGE.replace("<CORSRule>", &format!("{rules}<CORSRule>"))
}

fn preflight(target: &str, origin: &str, method: &str) -> Request {
    request("OPTIONS", target).header("origin", origin).header("access-control-request-method", method)
}

fn allowed(answer: &Answer) -> Vec<String> {
    let named = answer.headers.iter().filter_map(|(name, value)| Some((name.strip_prefix("access-control-")?, value)));
    let mut lines: Vec<String> = named.map(|(name, value)| format!("{name}: {value}")).collect();
    lines.sort();
    lines
}

#[tokio::test]
async fn n1_rules_come_back_as_stored_and_a_wrong_document_leaves_them() {
    let server = Server::with_bucket().await;
    let get = || server.send(request("GET", "/bucket?cors"));
    get().await.expect_error(404, "NoSuchCORSConfiguration");
    server.set_cors(&before_any(&APP.repeat(99))).await;
    server.send(put(&before_any(&APP.repeat(100)))).await.expect_error(400, "InvalidRequest");
    server.send(put(&ANY_PAGE.replace('*', &"a".repeat(64 << 10)))).await.expect_error(400, "MaxMessageLengthExceeded");
    let headers = "<AllowedHeader>a</AllowedHeader>".repeat(1001) + "</CORSRule>";
    server.send(put(&ANY_PAGE.replace("</CORSRule>", &headers))).await.expect_error(400, "InvalidRequest");
    for (right, wrong) in [("*.app", "*.*"), ("X-Amz-*", "X-*-*"), ("ETag", "E*")] {
        server.send(put(&before_any(&APP.replace(right, wrong)))).await.expect_error(400, "InvalidRequest");
    }
    server.send(put("<CORSConfiguration>")).await.expect_error(400, "MalformedXML");
    assert_eq!(get().await.expect_status(200).text().matches(APP).count(), 99);
    for _ in 0..2 {
        server.send(request("DELETE", "/bucket?cors")).await.expect_status(204);
    }
    get().await.expect_error(404, "NoSuchCORSConfiguration");
}

#[tokio::test]
async fn n2_a_preflight_is_answered_by_the_first_rule_that_allows_all_that_it_asks() {
    let server = Server::with_bucket().await;
    let ask = |request| server.send_as(ANONYMOUS, request);
    ask(preflight("/bucket/k", PAGE, "PUT")).await.expect_error(403, "AccessForbidden");
    ask(preflight("/absent/k", PAGE, "PUT")).await.expect_error(403, "AccessForbidden");
    let bare = ask(request("OPTIONS", "/bucket/k").header("origin", PAGE)).await.expect_error(403, "AccessForbidden");
    assert_eq!([bare.elements("Method"), bare.elements("ResourceType")].concat(), ["OPTIONS", "BUCKET"]);
    server.set_cors(&before_any(APP)).await;
    let naming = |names| preflight("/bucket/k", PAGE, "PUT").header("access-control-request-headers", names);
    let answer = ask(naming("X-AMZ-Date,x-amz-meta-a")).await.expect_status(200);
    let wanted = [
        "allow-credentials: true",
        "allow-headers: x-amz-date, x-amz-meta-a",
        "allow-methods: PUT, GET",
        "allow-origin: https://a.app.test",
        "expose-headers: ETag",
        "max-age: 60",
    ];
    assert_eq!(allowed(&answer), wanted);
    let answer = ask(preflight("/bucket", PAGE, "POST")).await.expect_status(200);
    assert_eq!(allowed(&answer), ["allow-methods: GET, POST", "allow-origin: *"]);
    // The URL is that of the later request, and its signature is not one of OPTIONS.
    ask(preflight("/bucket/k?uploadId=u&partNumber=1&X-Amz-Signature=0", PAGE, "PUT")).await.expect_status(200);
    ask(preflight("/k", PAGE, "PUT").header("host", "bucket.s3.test")).await.expect_status(200);
    for (request, status) in [
        (naming("x-amz-date, authorization"), 403),
        (preflight("/bucket/k", "https://a.app.test.evil", "PUT"), 403),
        (preflight("/bucket/k", PAGE, "DELETE"), 403),
        (preflight("/bucket/k", PAGE, "PATCH"), 400),
        (preflight("/bucket/k", "", "PUT"), 400),
        (request("OPTIONS", "/bucket/k").header("origin", PAGE), 400),
        (naming("a b"), 400),
        (naming(&"x-amz-a,".repeat(101)), 400),
    ] {
        assert!(allowed(&ask(request).await.expect_status(status)).is_empty());
    }
}

#[tokio::test]
async fn n3_answers_and_errors_carry_the_headers_and_the_rules_allow_nothing() {
    let server = Server::with_bucket().await;
    server.set_cors(&before_any(APP)).await;
    let from_page = |method, target| request(method, target).header("origin", PAGE);
    for answer in [
        server.send(from_page("PUT", "/bucket/k").body("v")).await.expect_status(200),
        server.send(from_page("GET", "/bucket/k").header("if-none-match", "*")).await.expect_status(304),
        server.send(from_page("GET", "/bucket/absent")).await.expect_status(404),
        server.send(Request { secret: "wrong".into(), ..from_page("GET", "/bucket/k") }).await.expect_status(403),
        server.send_as(ANONYMOUS, from_page("GET", "/bucket/k")).await.expect_error(403, "AccessDenied"),
    ] {
        assert_eq!(answer.header("access-control-allow-origin"), Some(PAGE));
        assert_eq!(answer.header("access-control-expose-headers"), Some("ETag"));
        assert!(answer.header("vary").unwrap().starts_with("Origin"));
    }
    assert!(allowed(&server.send(from_page("DELETE", "/bucket/k")).await.expect_status(204)).is_empty());
    assert!(allowed(&server.send(request("GET", "/bucket")).await.expect_status(200)).is_empty());
}

#[tokio::test]
async fn n3_another_gateway_follows_a_change_of_the_rules() {
    let server = Server::with_bucket().await;
    server.set_cors(ANY_PAGE).await;
    let other = server.second_gateway().await;
    let ask = || other.send_as(ANONYMOUS, preflight("/bucket", PAGE, "PUT"));
    ask().await.expect_status(403);
    server.set_cors(&before_any(APP)).await;
    let mut pace = tokio::time::interval(Duration::from_millis(100));
    let follows = async {
        while ask().await.status != 200 {
            pace.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), follows).await.expect("the cached rules expire");
}
