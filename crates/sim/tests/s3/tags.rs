//! Tests of the tags of objects and buckets, and of the other options of bucket creation, such as the namespace.

use crate::s3::callers::with_md5;
use crate::s3::client::{Request, Server, request};
use plinth_iam::directory::account_id;
use serde_json::json;

fn elements(tags: &[(&str, &str)]) -> String {
    tags.iter().map(|(key, value)| format!("<Tag><Key>{key}</Key><Value>{value}</Value></Tag>")).collect()
}

fn tag(path: &str, tags: &[(&str, &str)]) -> Request {
    let document = format!("<Tagging><TagSet>{}</TagSet></Tagging>", elements(tags));
    with_md5(request("PUT", &format!("{path}?tagging")).body(document))
}

async fn values(server: &Server, path: &str) -> Vec<String> {
    server.send(request("GET", &format!("{path}?tagging"))).await.expect_status(200).elements("Value")
}

fn put(tags: &str) -> Request {
    request("PUT", "/bucket/k").header("x-amz-tagging", tags).body("v")
}

#[tokio::test]
async fn y3_tags_are_replaced_as_a_set_and_copied_unless_told_otherwise() {
    let server = Server::with_bucket().await;
    server.send(put("c=m%E1%BA%ADt&b&a=x+y")).await.expect_status(200);
    assert_eq!(values(&server, "/bucket/k").await, ["x y", "", "mật"]);
    assert_eq!(server.send(request("HEAD", "/bucket/k")).await.header("x-amz-tagging-count"), Some("3"));
    server.send(tag("/bucket/k", &[("d", "4")])).await.expect_status(200);
    for (directive, expected) in [("COPY", "4"), ("REPLACE", "5")] {
        let copy =
            request("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/k").header("x-amz-tagging", "e=5");
        server.send(copy.header("x-amz-tagging-directive", directive)).await.expect_status(200);
        assert_eq!(values(&server, "/bucket/copy").await, [expected]);
    }
    server.send(request("DELETE", "/bucket/k?tagging")).await.expect_status(204);
    assert!(values(&server, "/bucket/k").await.is_empty());
    server.send(tag("/bucket/absent", &[])).await.expect_error(404, "NoSuchKey");
}

#[tokio::test]
async fn wrong_tags_are_refused_and_nothing_is_stored() {
    let server = Server::with_bucket().await;
    let (key, value) = ("ậ".repeat(128), "v".repeat(256));
    server.send(put("")).await.expect_status(200);
    server.send(tag("/bucket/k", &[(&key, &value)])).await.expect_status(200);
    let (long_key, long_value, names) =
        (format!("{key}k"), format!("{value}v"), (0..11).map(|at| at.to_string()).collect::<Vec<_>>());
    let eleven: Vec<_> = names.iter().map(|name| (name.as_str(), "")).collect();
    for tags in [
        &[("a", "1"), ("a", "2")][..],
        &[("", "")],
        &[(&long_key, "")],
        &[("k", &long_value)],
        &[("aws:k", "")],
        &[("k", "*")],
    ] {
        server.send(tag("/bucket/k", tags)).await.expect_error(400, "InvalidTag");
    }
    server.send(put("a=1&a=2")).await.expect_error(400, "InvalidTag");
    server.send(tag("/bucket/k", &eleven)).await.expect_error(400, "BadRequest");
    server.send(put(&names.join("&"))).await.expect_error(400, "BadRequest");
    for header in ["a=%ff", "=", "a=1,b=2"] {
        server.send(put(header)).await.expect_error(400, "InvalidArgument");
    }
    let refused = server.send(put("a=1*")).await.expect_error(400, "InvalidTag");
    assert_eq!(["TagKey", "TagValue"].map(|name| refused.element(name).unwrap()), ["a", "1*"]);
    assert_eq!(values(&server, "/bucket/k").await, [value]);
}

#[tokio::test]
async fn v2_a_delete_marker_has_no_tags_and_only_those_who_may_list_learn_of_it() {
    let server = Server::with_bucket().await;
    server.send(crate::s3::versions::versioning("Enabled")).await.expect_status(200);
    server.send(request("DELETE", "/bucket/k")).await.expect_status(204);
    let tagger = json!({"Effect": "Allow", "Action": "s3:*Tagging", "Resource": "*"});
    let tagger = server.user_with("account-1", "u", tagger).await;
    for ask in [request("GET", "/bucket/k?tagging"), tag("/bucket/k", &[]), request("DELETE", "/bucket/k?tagging")] {
        let answer = server.send(ask.clone()).await.expect_error(405, "MethodNotAllowed");
        assert_eq!(answer.element("ResourceType").unwrap(), "DeleteMarker");
        assert_eq!(answer.header("x-amz-delete-marker"), Some("true"));
        server.send_as(&tagger, ask).await.expect_error(403, "AccessDenied");
    }
}

#[tokio::test]
async fn k8_a_configuration_needs_a_checksum() {
    let server = Server::with_bucket().await;
    let bare = request("PUT", "/bucket?tagging").body(tag("/bucket", &[("a", "1")]).body);
    server.send(bare).await.expect_error(400, "InvalidRequest");
    server.send(request("GET", "/bucket?tagging")).await.expect_error(404, "NoSuchTagSet");
}

#[tokio::test]
async fn policies_see_the_tags_that_an_object_has_and_those_that_it_would_get() {
    let server = Server::with_bucket().await;
    let when = |action: &str, key: &str| json!({"Effect": "Allow", "Action": action, "Resource": "*", "Condition": {"StringEquals": {key: "open"}}});
    let writes = json!({"Effect": "Allow", "Action": ["s3:PutObject", "s3:GetObjectTagging"], "Resource": "*"});
    let statements = json!([
        when("s3:GetObject", "s3:ExistingObjectTag/class"),
        when("s3:PutObjectTagging", "s3:RequestObjectTag/class"),
        writes
    ]);
    let user = server.user_with("account-1", "u", statements).await;
    let copy = || request("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/k");
    for (class, status) in [("secret", 403), ("open", 200)] {
        server.send(put(&format!("Class=open&class={class}"))).await.expect_status(200);
        for ask in
            [request("GET", "/bucket/k"), copy(), put(&format!("class={class}")), tag("/bucket/k", &[("class", class)])]
        {
            server.send_as(&user, ask).await.expect_status(status);
        }
    }
    // Tags that come with a copy are judged like those in a header.
    let denial = json!({"Effect": "Deny", "Action": "s3:PutObject", "Resource": "*", "Condition": {"StringEquals": {"s3:RequestObjectTag/class": "open"}}});
    server.set_user("account-1", "u", json!([{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}, denial])).await;
    server.send_as(&user, copy()).await.expect_status(403);
}

#[tokio::test]
async fn a_bucket_has_tags_from_its_creation_and_every_gateway_sees_their_changes() {
    let server = Server::start().await;
    let document =
        format!("<CreateBucketConfiguration><Tags>{}</Tags></CreateBucketConfiguration>", elements(&[("a", "1")]));
    let created = server.send(request("PUT", "/bucket").body(document)).await.expect_status(200);
    assert_eq!(created.header("x-amz-bucket-arn"), Some(&*server.s3_arn("bucket")));
    let other = server.second_gateway().await;
    assert_eq!(values(&other, "/bucket").await, ["1"]);
    server.send(tag("/bucket", &[("b", "2")])).await.expect_status(204);
    assert_eq!(values(&other, "/bucket").await, ["2"]);
    server.send(request("DELETE", "/bucket")).await.expect_status(204);
    server.send(request("PUT", "/bucket")).await.expect_status(200);
    other.send(request("GET", "/bucket?tagging")).await.expect_error(404, "NoSuchTagSet");
}

#[tokio::test]
async fn b4_reserved_names_are_refused_and_an_account_keeps_its_namespace() {
    let server = Server::start().await;
    let name = |account: &str| format!("/b-{}-us-east-1-an", account_id(&server.own(account)));
    let own = |path: &str| request("PUT", path).header("x-amz-bucket-namespace", "account-regional");
    for ask in [
        request("PUT", "/b--x-s3"),
        request("PUT", "/b-s3alias"),
        request("PUT", &name("account-1")),
        own(&name("account-2")),
        own("/bucket"),
    ] {
        server.send(ask).await.expect_error(400, "InvalidBucketName");
    }
    server.send(own(&name("account-1"))).await.expect_status(200);
    server.send(request("PUT", "/du-an")).await.expect_status(200);
}
