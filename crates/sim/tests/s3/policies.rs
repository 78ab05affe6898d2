//! Tests of bucket policies: condition keys, the authorisation of each key in a batch, and the propagation of policy
//! changes.

use crate::s3::callers::{ANONYMOUS, block, ownership, policy, with_md5};
use crate::s3::client::{ACCESS_KEY, Mode, OTHER_KEY, Request, Server, request};
use crate::s3::cluster::Asked;
use plinth_iam::directory::account_id;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Every request that begins this long after a change is decided by it.
const SPREAD_MAX: Duration = Duration::from_secs(5);

async fn with_object() -> Server {
    let server = Server::with_bucket().await;
    server.send(request("PUT", "/bucket/k").body("v")).await.expect_status(200);
    server
}

fn get() -> Request {
    request("GET", "/bucket/k")
}

fn put() -> Request {
    request("PUT", "/bucket/k").body("v")
}

/// A statement that allows the second account an action.
fn share(server: &Server, action: &str, path: &str) -> Value {
    json!({"Effect": "Allow", "Principal": server.other_account(), "Action": action, "Resource": server.s3_arn(path)})
}

fn everything() -> Value {
    json!({"Effect": "Allow", "Action": "s3:*", "Resource": "*"})
}

#[tokio::test]
async fn p7_conditions_see_what_the_operation_uses() {
    let server = with_object().await;
    server.send(request("PUT", "/bucket/open")).await.expect_status(200);
    let user = server.user_with("account-1", "u", everything()).await;
    let list = |query: &str| request("GET", &format!("/bucket?{query}"));
    let copy = |source| request("PUT", "/bucket/copy").header("x-amz-copy-source", source);
    let link = |request| Request { presigned: true, ..request };
    let located =
        "<CreateBucketConfiguration><LocationConstraint> eu </LocationConstraint></CreateBucketConfiguration>";
    let source = server.own("bucket/k");
    // The condition of a denial, a request that meets it, and one that does not.
    for (operator, key, value, denied, allowed) in [
        ("StringLike", "s3:prefix", "a/*", list("prefix=a%2Fb"), list("prefix=b")),
        ("Null", "s3:delimiter", "true", list("delimiter="), list("delimiter=%2F")),
        ("NumericGreaterThan", "s3:max-keys", "10", list("max-keys=%2B011"), list("max-keys=10")),
        ("StringEquals", "s3:x-amz-copy-source", &source, copy("/bucket%2F%6b?versionId=null"), copy("bucket/open")),
        ("StringEquals", "s3:x-amz-acl", "private", link(request("PUT", "/bucket/k?X-Amz-Acl=private")), put()),
        ("Null", "s3:if-none-match", "true", put(), request("PUT", "/bucket/new").header("if-none-match", "*")),
        ("Null", "s3:if-match", "true", put(), put().header("if-match", "*")),
        ("Bool", "s3:ObjectCreationOperation", "true", put(), request("POST", "/bucket/k?uploads")),
        ("StringEquals", "s3:authType", "REST-QUERY-STRING", link(get()), get()),
        ("NumericLessThan", "s3:signatureAge", "600000", link(get()), get()),
        ("StringEquals", "s3:x-amz-content-sha256", "UNSIGNED-PAYLOAD", put().mode(Mode::Unsigned), put()),
        ("StringEquals", "s3:VersionId", "null", request("GET", "/bucket/k?versionId=null"), get()),
        ("StringEquals", "s3:LocationConstraint", "eu", request("PUT", "/new").body(located), request("PUT", "/new")),
        ("StringEquals", "aws:Referer", "r", get().header("referer", "r"), get()),
        ("StringEquals", "aws:UserAgent", "a", get().header("user-agent", "a"), get()),
    ] {
        let deny = json!({"Effect": "Deny", "Action": "*", "Resource": "*", "Condition": {operator: {key: value}}});
        server.set_user("account-1", "u", json!([everything(), deny])).await;
        let statuses = (server.send_as(&user, denied).await.status, server.send_as(&user, allowed).await.status);
        assert_eq!(statuses, (403, 200), "{key}");
    }
    for (operator, key, holds, fails) in [
        ("IpAddress", "aws:SourceIp", "127.0.0.0/8", "10.0.0.0/8"),
        ("Bool", "aws:SecureTransport", "false", "true"),
        ("DateGreaterThan", "aws:CurrentTime", "2020-01-01T00:00:00Z", "2200-01-01T00:00:00Z"),
        ("NumericGreaterThan", "aws:EpochTime", "1600000000", "9600000000"),
        ("StringEquals", "aws:RequestedRegion", "us-east-1", "eu"),
    ] {
        for (value, status) in [(holds, 200), (fails, 403)] {
            let allow =
                json!({"Effect": "Allow", "Action": "*", "Resource": "*", "Condition": {operator: {key: value}}});
            server.set_user("account-1", "u", allow).await;
            let forged = get().header("x-forwarded-for", "10.0.0.1").header("x-forwarded-proto", "https");
            assert_eq!(server.send_as(&user, forged).await.status, status, "{key} {value}");
        }
    }
}

#[tokio::test]
async fn c3_comparing_an_etag_needs_the_permission_to_read() {
    let server = with_object().await;
    let writes = [share(&server, "s3:PutObject", "bucket/*"), share(&server, "s3:DeleteObject", "bucket/*")];
    let many = request("POST", "/bucket?delete").body("<Delete><Object><Key>k</Key><ETag>e</ETag></Object></Delete>");
    for (statements, code) in
        [(json!(writes), "AccessDenied"), (share(&server, "s3:*Object", "bucket/*"), "PreconditionFailed")]
    {
        server.set_policy(statements).await;
        for ask in [
            put().header("if-match", "e"),
            request("DELETE", "/bucket/k").header("if-match", "e"),
            with_md5(many.clone()),
        ] {
            assert_eq!(server.send_as(OTHER_KEY, ask).await.element("Code").unwrap(), code);
        }
        server.send_as(OTHER_KEY, put().header("if-match", "*")).await.expect_status(200);
    }
}

#[tokio::test]
async fn x2_only_callers_who_could_list_a_key_learn_that_it_is_missing() {
    let server = with_object().await;
    server.send_as(OTHER_KEY, request("PUT", "/theirs")).await.expect_status(200);
    let mut list = share(&server, "s3:ListBucket", "bucket");
    list["Condition"] = json!({"StringLike": {"s3:prefix": "listed/*"}});
    server.set_policy(json!([share(&server, "s3:GetObject", "bucket/*"), list])).await;
    for (path, status) in [("/bucket/k", 200), ("/bucket/none", 403), ("/bucket/listed/none", 404)] {
        server.send_as(OTHER_KEY, request("GET", path)).await.expect_status(status);
        server
            .send_as(OTHER_KEY, request("PUT", "/theirs/k").header("x-amz-copy-source", path))
            .await
            .expect_status(status);
    }
}

#[tokio::test]
async fn d2_a_forbidden_key_stays_however_it_is_named_and_the_others_go() {
    let server = with_object().await;
    server.send(request("PUT", "/bucket/other")).await.expect_status(200);
    let kept = server.s3_arn("bucket/k");
    server.set_policy(json!({"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": kept})).await;
    let objects = ["<Key>k</Key>", "<Key>other</Key>", "<Key>&#107;</Key><VersionId>null</VersionId>"];
    let body = format!("<Delete><Object>{}</Object></Delete>", objects.join("</Object><Object>"));
    let answer = server.send(with_md5(request("POST", "/bucket?delete").body(body))).await.expect_status(200);
    assert_eq!(answer.elements("Code"), ["AccessDenied"; 2]);
    server.send(request("DELETE", "/bucket/k?versionId=null")).await.expect_status(403);
    assert_eq!(server.keys().await, ["k"]);
}

#[tokio::test]
async fn p5_a_bucket_that_denies_everything_is_hidden_from_users_and_repaired_by_root() {
    let server = Server::with_bucket().await;
    let user = server.user_with("account-1", "u", everything()).await;
    server.send_as(&user, request("PUT", "/second")).await.expect_status(200);
    server.send(request("PUT", "/second")).await.expect_error(409, "BucketAlreadyOwnedByYou");
    server
        .set_policy(json!({"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": server.s3_arn("bucket")}))
        .await;
    assert_eq!(server.send_as(&user, request("GET", "/")).await.elements("Name"), ["second"]);
    assert_eq!(server.send(request("GET", "/")).await.elements("Name"), ["bucket", "second"]);
    server.send(request("GET", "/bucket")).await.expect_status(403);
    server.send(request("DELETE", "/bucket?policy")).await.expect_status(204);
    server.send(request("GET", "/bucket")).await.expect_status(200);
}

#[tokio::test]
async fn p6_an_expected_owner_may_be_an_id() {
    let server = with_object().await;
    for (account, status) in [("account-1", 200), ("account-2", 403)] {
        let id = account_id(&server.own(account));
        server.send(request("GET", &format!("/bucket?x-amz-expected-bucket-owner={id}"))).await.expect_status(status);
        let copy = request("PUT", "/bucket/copy").header("x-amz-copy-source", "bucket/k");
        server.send(copy.header("x-amz-source-expected-bucket-owner", &id)).await.expect_status(status);
    }
}

#[tokio::test]
async fn callers_of_one_account_do_not_replay_each_others_tokens() {
    let server = Server::with_bucket().await;
    let one = server.user_with("account-1", "one", everything()).await;
    let two = server.user_with("account-1", "two", everything()).await;
    for (caller, status) in [(one.as_str(), 200), (&two, 412), (ACCESS_KEY, 412), (&one, 200)] {
        let lock = put().header("if-none-match", "*").header("x-amz-client-token", "t");
        server.send_as(caller, lock).await.expect_status(status);
    }
}

#[tokio::test]
async fn p10_a_writer_from_another_account_ends_its_own_uploads_only() {
    let server = Server::with_bucket().await;
    server.set_policy(share(&server, "s3:PutObject", "bucket/*")).await;
    let user = server.user_with("account-2", "writer", everything()).await;
    for (initiator, name, statuses) in [(user.as_str(), "writer", [200, 204]), (ACCESS_KEY, "account-1", [403, 403])] {
        let upload = server.send_as(initiator, request("POST", "/bucket/k?uploads")).await.element("UploadId").unwrap();
        assert_eq!(server.send(request("GET", "/bucket?uploads")).await.elements("DisplayName"), [name, "account-1"]);
        for (method, status) in ["GET", "DELETE"].into_iter().zip(statuses) {
            server.send_as(&user, request(method, &format!("/bucket/k?uploadId={upload}"))).await.expect_status(status);
        }
    }
}

#[tokio::test]
async fn p9_public_policies_are_blocked_until_the_block_is_lifted() {
    let server = with_object().await;
    let public =
        json!({"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": server.s3_arn("bucket/*")});
    server.send(request("PUT", "/bucket?policy").body(policy(public.clone()))).await.expect_error(403, "AccessDenied");
    server.send(request("GET", "/bucket?policy")).await.expect_error(404, "NoSuchBucketPolicy");
    server
        .send(request("PUT", "/bucket?publicAccessBlock").body(block("RestrictPublicBuckets")))
        .await
        .expect_status(200);
    server.set_policy(public).await;
    assert_eq!(server.send(request("GET", "/bucket?policyStatus")).await.elements("IsPublic"), ["true"]);
    server.send_as(ANONYMOUS, get()).await.expect_status(403);
    server.send(request("DELETE", "/bucket?publicAccessBlock")).await.expect_status(204);
    server.send_as(ANONYMOUS, get()).await.expect_status(200);
    // A new bucket of the name inherits nothing.
    for ask in [request("DELETE", "/bucket/k"), request("DELETE", "/bucket"), request("PUT", "/bucket"), put()] {
        assert!(server.send(ask).await.status < 300);
    }
    server.send_as(ANONYMOUS, get()).await.expect_status(403);
}

#[tokio::test]
async fn p8_a_document_that_is_cut_or_damaged_anywhere_is_refused_and_nothing_is_stored() {
    let server = with_object().await;
    let grant = format!("<Grantee><ID>{}</ID></Grantee><Permission>READ</Permission>", server.own("account-2"));
    let owner = format!("<Owner><ID>{}</ID></Owner>", server.own("account-1"));
    let acl = format!(
        "<AccessControlPolicy>{owner}<AccessControlList><Grant>{grant}</Grant></AccessControlList></AccessControlPolicy>"
    );
    for (target, good) in [
        ("/bucket?ownershipControls", ownership("ObjectWriter")),
        ("/bucket?publicAccessBlock", block("BlockPublicAcls")),
        ("/bucket?policy", policy(share(&server, "s3:ListBucket", "bucket"))),
        ("/bucket?acl", acl.clone()),
        ("/bucket/k?acl", acl),
    ] {
        let cut = (0..good.len()).map(|at| good[..at].to_owned());
        let damaged = (0..good.len()).map(|at| format!("{}~{}", &good[..at], &good[at + 1..]));
        let hostile = [good.repeat(2), "[".repeat(20_000), "<a>".repeat(20_000), format!("<!DOCTYPE a>{good}")];
        for bad in cut.chain(damaged).chain(hostile).map(String::into_bytes).chain([vec![0xff; 9]]) {
            let (answer, asked) = server.watch(ACCESS_KEY, request("PUT", target).body(bad.clone())).await;
            let is_stored = asked.iter().any(Asked::is_commit);
            assert_eq!((answer.status, is_stored), (400, false), "{}", String::from_utf8_lossy(&bad));
        }
        let (answer, asked) = server.watch(ACCESS_KEY, request("PUT", target).body(good)).await;
        assert!(answer.status < 300 && asked.iter().any(Asked::is_commit), "{}", answer.text());
    }
}

#[tokio::test]
async fn p4_a_body_that_is_held_back_does_not_outlive_its_permission() {
    let server = with_object().await;
    let user = server.user_with("account-1", "u", everything()).await;
    let many = request("POST", "/bucket?delete").body("<Delete><Object><Key>k</Key></Object></Delete>");
    let open = request("PUT", "/bucket?policy").body(policy(share(&server, "s3:*", "bucket/*")));
    let one = request("DELETE", "/bucket/k").body("idle");
    for (ask, status) in [(with_md5(many), 200), (open, 403), (one, 403), (put(), 403)] {
        server.set_user("account-1", "u", everything()).await;
        let (head, body) =
            Request { access_key: user.clone(), ..ask }.header("expect", "100-continue").sign_parts(&server);
        let mut connection = server.connect().await;
        assert_eq!(connection.exchange(&head, false).await.status, 100);
        server.set_user("account-1", "u", json!({"Effect": "Deny", "Action": "*", "Resource": "*"})).await;
        let answer = connection.exchange(&body, false).await;
        assert_eq!((answer.status, answer.element("Code").as_deref()), (status, Some("AccessDenied")));
    }
    assert_eq!(server.keys().await, ["k"]);
}

/// Asks as the second account until the answer has a status. A slow answer fails nothing, only a late wrong one.
async fn await_status(gateway: &Server, status: u16) {
    let (changed, mut pace) = (Instant::now(), tokio::time::interval(Duration::from_millis(50)));
    loop {
        let age = changed.elapsed();
        let answer = gateway.send_as(OTHER_KEY, get()).await;
        if answer.status == status {
            return;
        }
        assert!(age < SPREAD_MAX, "{} instead of {status} after {age:?}", answer.status);
        pace.tick().await;
    }
}

#[tokio::test]
async fn p4_changes_reach_another_gateway_and_one_that_is_cut_off_stops_granting() {
    let server = with_object().await;
    let second = server.second_gateway().await;
    second.send_as(OTHER_KEY, get()).await.expect_status(403);
    server.set_policy(share(&server, "s3:GetObject", "bucket/*")).await;
    await_status(&second, 200).await;
    server.send(request("DELETE", "/bucket?policy")).await.expect_status(204);
    await_status(&second, 403).await;
    server.set_policy(share(&server, "s3:GetObject", "bucket/*")).await;
    await_status(&second, 200).await;

    second.wire.cut_off_from_directory(true);
    await_status(&second, 503).await;
    server.send(request("DELETE", "/bucket?policy")).await.expect_status(204);
    second.wire.cut_off_from_directory(false);
    let healed = async { while second.send(get()).await.status != 200 {} };
    timeout(Duration::from_secs(60), healed).await.expect("the gateway serves again");
    second.send_as(OTHER_KEY, get()).await.expect_status(403);
}

#[tokio::test]
async fn outsiders_may_say_private_but_share_no_token_and_learn_nothing_by_a_long_key() {
    let server = Server::with_bucket().await;
    server.send(request("DELETE", "/bucket?publicAccessBlock")).await.expect_status(204);
    let mut public = share(&server, "s3:PutObject", "bucket/*");
    public["Principal"] = json!("*");
    server.set_policy(public).await;
    server.send_as(OTHER_KEY, put().header("x-amz-acl", "private")).await.expect_status(200);
    server.send_as(ANONYMOUS, put().header("x-amz-client-token", "t")).await.expect_error(400, "InvalidArgument");
    let long = "k".repeat(1025);
    let body = format!("<Delete><Object><Key>k</Key></Object><Object><Key>{long}</Key></Object></Delete>");
    server.send_as(OTHER_KEY, with_md5(request("POST", "/bucket?delete").body(body))).await.expect_status(403);
}
