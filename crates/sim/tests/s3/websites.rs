//! Tests of static website hosting: a bucket's website configuration, and the responses on its website domain.

use crate::s3::callers::{ANONYMOUS, with_md5};
use crate::s3::client::{Answer, Request, Server, request};
use serde_json::json;

const HOST: &str = "bucket.web.s3.test:81";
const LOCATION: &str = "x-amz-website-redirect-location";
const ERROR: &str = "<ErrorDocument><Key>error.html</Key></ErrorDocument>";

/// A configuration with an index document, and more.
pub fn website(more: &str) -> String {
    format!(
        "<WebsiteConfiguration><IndexDocument><Suffix>index.html</Suffix></IndexDocument>{more}</WebsiteConfiguration>"
    )
}

fn page(path: &str) -> Request {
    request("GET", path).header("host", HOST)
}

impl Server {
    pub async fn set_website(&self, document: &str) {
        self.send(with_md5(request("PUT", "/bucket?website").body(document))).await.expect_status(200);
    }

    async fn browse(&self, request: Request) -> Answer {
        self.send_as(ANONYMOUS, request).await
    }

    /// Returns the status and the target of a redirect.
    async fn redirect_of(&self, path: &str) -> String {
        let answer = self.browse(page(path)).await;
        format!("{} {}", answer.status, answer.header("location").unwrap_or_default().replace(&self.own(""), ""))
    }
}

/// A bucket whose objects hold their keys. All but those under `private/` are public.
async fn published(more: &str) -> Server {
    let server = Server::with_bucket().await;
    server.send(request("DELETE", "/bucket?publicAccessBlock")).await.expect_status(204);
    let reads = |effect, path| json!({"Effect": effect, "Principal": "*", "Action": "s3:GetObject", "Resource": server.s3_arn(path)});
    server.set_policy(json!([reads("Allow", "bucket/*"), reads("Deny", "bucket/private/*")])).await;
    for key in ["index.html", "docs/index.html", "/evil.test/index.html", "error.html", "private/index.html"] {
        let put = request("PUT", &format!("/bucket/{key}")).header("content-type", "text/html").body(key);
        server.send(put).await.expect_status(200);
    }
    server.set_website(&website(more)).await;
    server
}

#[tokio::test]
async fn w1_a_bucket_has_a_website_while_it_has_the_configuration() {
    let server = published(ERROR).await;
    server.send(with_md5(request("PUT", "/bucket?website").body("<WebsiteConfiguration/>"))).await.expect_status(400);
    assert!(server.send(request("GET", "/bucket?website")).await.expect_status(200).text().contains(ERROR));
    server.browse(page("/")).await.expect_status(200);
    server.send(request("DELETE", "/bucket?website")).await.expect_status(204);
    server.send(request("GET", "/bucket?website")).await.expect_error(404, "NoSuchWebsiteConfiguration");
    for (host, code) in [(HOST, "NoSuchWebsiteConfiguration"), ("absent.web.s3.test", "NoSuchBucket")] {
        let answer = server.browse(page("/index.html").header("host", host)).await.expect_status(404);
        assert_eq!(answer.header("x-amz-error-code"), Some(code));
        assert!(answer.text().starts_with("<html>") && answer.text().contains(code));
    }
}

#[tokio::test]
async fn w2_pages_are_objects_and_folders_their_index_documents() {
    let server = published("").await;
    for (path, key) in [("/", "index.html"), ("/docs/?a=%ff", "docs/index.html"), ("/error.html", "error.html")] {
        let answer = server.browse(page(path)).await.expect_status(200);
        assert_eq!((&*answer.text(), answer.header("content-type")), (key, Some("text/html")));
    }
    assert_eq!(server.redirect_of("/docs?a=b").await, "302 /docs/?a=b");
    assert_eq!(server.redirect_of("//evil.test").await, "302 /%2Fevil.test/");
    assert_eq!(server.browse(page("/").header("range", "bytes=0-4")).await.expect_status(206).text(), "index");
    let head = server.browse(Request { method: "HEAD".into(), ..page("/") }).await.expect_status(200);
    assert_eq!(head.header("content-length"), Some("10"));
    server.browse(page("/").header("if-none-match", head.header("etag").unwrap())).await.expect_status(304);
    server.set_cors(crate::s3::cors::ANY_PAGE).await;
    let answer = server.browse(page("/").header("origin", "https://a.test")).await;
    assert_eq!(answer.header("access-control-allow-origin"), Some("*"));
}

#[tokio::test]
async fn w3_a_website_shows_what_an_anonymous_get_would_and_is_no_api() {
    let server = published("").await;
    for path in ["/private/index.html", "/private/", "/private", "/absent"] {
        server.browse(page(path)).await.expect_status(403);
    }
    for path in ["/?list-type=2", "/?policy", "/index.html?acl", "/index.html?response-content-type=a%2Fb"] {
        let answer = server.send(page(path)).await.expect_status(200);
        assert_eq!((&*answer.text(), answer.header("content-type")), ("index.html", Some("text/html")));
    }
    for method in ["PUT", "POST", "DELETE"] {
        server.send(Request { method: method.into(), ..page("/index.html") }).await.expect_status(405);
    }
    server.send(request("DELETE", "/bucket?policy")).await.expect_status(204);
    server.send(page("/")).await.expect_status(403);
}

#[tokio::test]
async fn w4_an_error_is_the_error_document_with_its_status_or_else_a_page_of_ours() {
    let server = published(ERROR).await;
    let answer = server.browse(page("/absent").header("range", "bytes=0-1")).await.expect_status(403);
    assert_eq!((&*answer.text(), answer.header("x-amz-error-code")), ("error.html", Some("AccessDenied")));
    let all = [server.s3_arn("bucket"), server.s3_arn("bucket/*")];
    let actions = ["s3:GetObject", "s3:ListBucket"];
    server.set_policy(json!({"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": all})).await;
    assert_eq!(server.browse(page("/absent")).await.expect_status(404).text(), "error.html");
    server.send(request("DELETE", "/bucket/error.html")).await.expect_status(204);
    let text = server.browse(page("/%3Cscript%3E")).await.expect_status(404).text();
    assert!(text.contains("Key: &lt;script&gt;") && text.contains("ErrorDocument: NoSuchKey"), "{text}");
}

#[tokio::test]
async fn w5_the_first_routing_rule_that_matches_redirects() {
    let rule = |condition: &str, redirect: &str| {
        format!("<RoutingRule><Condition>{condition}</Condition><Redirect>{redirect}</Redirect></RoutingRule>")
    };
    let rules = [
        rule("<KeyPrefixEquals>old/</KeyPrefixEquals>", "<ReplaceKeyPrefixWith>docs/</ReplaceKeyPrefixWith>"),
        rule(
            "<KeyPrefixEquals>old</KeyPrefixEquals>",
            "<ReplaceKeyWith>é?a</ReplaceKeyWith><Protocol>https</Protocol>",
        ),
        rule(
            "<KeyPrefixEquals>docs/</KeyPrefixEquals><HttpErrorCodeReturnedEquals>403</HttpErrorCodeReturnedEquals>",
            "<HostName>other.test</HostName><HttpRedirectCode>307</HttpRedirectCode>",
        ),
    ];
    let server = published(&format!("{ERROR}<RoutingRules>{}</RoutingRules>", rules.concat())).await;
    for (path, wanted) in [
        ("/old/a%0D%0A%3F?q", "301 http://bucket.web.s3.test:81/docs/a%0D%0A%3F?q"),
        ("/older?q", "301 https://bucket.web.s3.test:81/%C3%A9?a"),
        ("/docs/absent", "307 http://other.test/docs/absent"),
        ("/docs/", "200 "),
        ("/absent", "403 "),
    ] {
        assert_eq!(server.redirect_of(path).await, wanted);
    }
    let all = "<RedirectAllRequestsTo><HostName>new.test</HostName><Protocol>https</Protocol></RedirectAllRequestsTo>";
    server.set_website(&format!("<WebsiteConfiguration>{all}</WebsiteConfiguration>")).await;
    assert_eq!(server.redirect_of("/docs/a?b").await, "301 https://new.test/docs/a?b");
}

#[tokio::test]
async fn w6_an_object_redirects_on_the_website_only_and_its_copy_does_not() {
    let server = published("").await;
    let put = |key: &str, location: &str| request("PUT", &format!("/bucket/{key}")).header(LOCATION, location);
    for wrong in ["docs/", "javascript:a", &"/".repeat(2049)] {
        server.send(put("moved", wrong)).await.expect_error(400, "InvalidRedirectLocation");
    }
    server.send(put("moved", "/docs/").body("v")).await.expect_status(200);
    server.send(put("private/moved", "/secret")).await.expect_status(200);
    assert_eq!(server.send(request("GET", "/bucket/moved")).await.expect_status(200).header(LOCATION), Some("/docs/"));
    assert_eq!(server.redirect_of("/moved").await, "301 /docs/");
    assert_eq!(server.redirect_of("/private/moved").await, "403 ");
    server.send(request("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/moved")).await.expect_status(200);
    assert_eq!(server.redirect_of("/copy").await, "200 ");
    server.send(put("copy", "https://a.test").header("x-amz-copy-source", "/bucket/copy")).await.expect_status(200);
    assert_eq!(server.redirect_of("/copy").await, "301 https://a.test");
}
