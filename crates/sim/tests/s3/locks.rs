//! Tests of S3 Object Lock over HTTP: retentions, legal holds, and the permissions for them.
//! `crates/state/src/tests/locks.rs` covers clocks and garbage collection.

use crate::s3::callers::with_md5;
use crate::s3::client::{Request, Server, request};
use crate::s3::versions::{id, of, versioning};
use serde_json::json;

const UNTIL: &str = "2999-01-01T00:00:00.123Z";
const BYPASS: &str = "x-amz-bypass-governance-retention";

async fn locking() -> Server {
    let server = Server::start().await;
    server.send(request("PUT", "/bucket").header("x-amz-bucket-object-lock-enabled", "true")).await.expect_status(200);
    server
}

fn put_retained(mode: &str, until: &str) -> Request {
    let put = with_md5(request("PUT", "/bucket/k").body("v"));
    put.header("x-amz-object-lock-mode", mode).header("x-amz-object-lock-retain-until-date", until)
}

fn retain(mode: &str, until: &str) -> Request {
    let document = format!("<Retention><Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>");
    with_md5(request("PUT", "/bucket/k?retention").body(document))
}

fn hold(status: &str) -> Request {
    with_md5(request("PUT", "/bucket/k?legal-hold").body(format!("<LegalHold><Status>{status}</Status></LegalHold>")))
}

fn configure(default: &str) -> Request {
    let rule = format!(
        "<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>{default}</DefaultRetention></Rule>"
    );
    with_md5(
        request("PUT", "/bucket?object-lock")
            .body(format!("<ObjectLockConfiguration>{rule}</ObjectLockConfiguration>")),
    )
}

#[tokio::test]
async fn g1_only_governance_yields_and_only_to_a_caller_who_may_bypass_it_and_asks_to() {
    let server = locking().await;
    let all = json!({"Effect": "Allow", "Action": "s3:*", "Resource": "*"});
    let denial = json!({"Effect": "Deny", "Action": "s3:BypassGovernanceRetention", "Resource": "*"});
    let (admin, denied) = (
        server.user_with("account-1", "a", all.clone()).await,
        server.user_with("account-1", "d", json!([all, denial])).await,
    );
    for (mode, caller, asks) in ["GOVERNANCE", "COMPLIANCE"]
        .iter()
        .flat_map(|mode| [(mode, &admin, "true"), (mode, &admin, "false"), (mode, &denied, "true")])
    {
        let yields = (*mode, caller, asks) == ("GOVERNANCE", &admin, "true");
        for operation in ["delete", "batch", "shorten"] {
            let version = id(&server.send(put_retained(mode, UNTIL)).await.expect_status(200));
            let batch = format!("<Delete><Object><Key>k</Key><VersionId>{version}</VersionId></Object></Delete>");
            let ask = match operation {
                "delete" => of("DELETE", &version),
                "batch" => with_md5(request("POST", "/bucket?delete").body(batch)),
                _ => retain(mode, "2998-01-01T00:00:00Z"),
            };
            let answer = server.send_as(caller, ask.header(BYPASS, asks)).await;
            assert_eq!(
                answer.element("Code").as_deref(),
                (!yields).then_some("AccessDenied"),
                "{mode} {asks} {operation}"
            );
            let left = server.send(of("HEAD", &version)).await;
            assert_eq!(
                left.header("x-amz-object-lock-retain-until-date") != Some(UNTIL),
                yields,
                "{mode} {asks} {operation}"
            );
        }
    }
}

#[tokio::test]
async fn g2_a_legal_hold_protects_until_it_is_lifted() {
    let server = locking().await;
    let unproved = request("PUT", "/bucket/k").header("x-amz-object-lock-legal-hold", "ON").body("v");
    server.send(unproved).await.expect_error(400, "InvalidRequest");
    let version = id(&server.send(request("PUT", "/bucket/k")).await);
    let status = async || server.send(request("GET", "/bucket/k?legal-hold")).await;
    status().await.expect_error(404, "NoSuchObjectLockConfiguration");
    server.send(hold("on")).await.expect_error(400, "MalformedXML");
    server.send(hold("ON")).await.expect_status(200);
    assert_eq!(status().await.element("Status").unwrap(), "ON");
    server.send(of("DELETE", &version).header(BYPASS, "true")).await.expect_error(403, "AccessDenied");
    server.send(hold("OFF")).await.expect_status(200);
    server.send(of("DELETE", &version)).await.expect_status(204);
}

#[tokio::test]
async fn g3_a_default_retention_reaches_every_new_version_and_a_copy_gets_no_other() {
    let server = locking().await;
    server.send(put_retained("COMPLIANCE", UNTIL)).await.expect_status(200);
    server.send(configure("<Mode>GOVERNANCE</Mode><Years>1</Years>")).await.expect_status(200);
    assert_eq!(server.send(request("GET", "/bucket?object-lock")).await.element("Years").unwrap(), "1");
    server.send(request("PUT", "/bucket/plain").body("v")).await.expect_error(400, "InvalidRequest");
    server.send(with_md5(request("PUT", "/bucket/plain").body("v"))).await.expect_status(200);
    server.send(request("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/k")).await.expect_status(200);
    let upload = server.send(request("POST", "/bucket/parts?uploads")).await.element("UploadId").unwrap();
    let target = format!("/bucket/parts?uploadId={upload}");
    let part = server.send(with_md5(request("PUT", &format!("{target}&partNumber=1")).body("v"))).await;
    let list = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.header("etag").unwrap());
    let list = format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>");
    server.send(request("POST", &target).body(list)).await.expect_status(200);
    for key in ["plain", "copy", "parts"] {
        let retention = server.send(request("GET", &format!("/bucket/{key}?retention"))).await;
        assert_eq!(retention.element("Mode").unwrap(), "GOVERNANCE");
    }
    server.send(versioning("Suspended")).await.expect_error(409, "InvalidBucketState");
}

#[tokio::test]
async fn a_lock_that_cannot_hold_is_refused() {
    let server = Server::with_bucket().await;
    let day = "<Mode>COMPLIANCE</Mode><Days>1</Days>";
    server.send(request("PUT", "/bucket/k")).await.expect_status(200);
    for ask in [
        put_retained("COMPLIANCE", UNTIL),
        retain("COMPLIANCE", UNTIL),
        hold("ON"),
        request("GET", "/bucket/k?retention"),
    ] {
        server.send(ask).await.expect_error(400, "InvalidRequest");
    }
    server.send(request("GET", "/bucket?object-lock")).await.expect_error(404, "ObjectLockConfigurationNotFoundError");
    server.send(configure(day)).await.expect_error(409, "InvalidBucketState");
    server.send(versioning("Enabled")).await.expect_status(200);
    for (ask, status, code) in [
        (configure("<Mode>COMPLIANCE</Mode><Days>0</Days>"), 400, "InvalidArgument"),
        (configure("<Mode>COMPLIANCE</Mode><Years>101</Years>"), 400, "InvalidArgument"),
        (request("PUT", "/bucket?object-lock"), 400, "MissingRequestBodyError"),
        (configure("<Mode>COMPLIANCE</Mode><Days>1</Days><Years>1</Years>"), 400, "MalformedXML"),
        (configure("<Mode>compliance</Mode><Days>1</Days>"), 400, "MalformedXML"),
        (configure(&format!("{day}<DefaultEventHold/>")), 501, "NotImplemented"),
    ] {
        server.send(ask).await.expect_error(status, code);
    }
    server.send(configure(day)).await.expect_status(200);
    for ask in [
        put_retained("COMPLIANCE", "2001-01-01T00:00:00Z"),
        put_retained("OTHER", UNTIL),
        put_retained("COMPLIANCE", "soon"),
    ] {
        server.send(ask).await.expect_error(400, "InvalidArgument");
    }
    // An object from before the lock can get one.
    server.send(retain("COMPLIANCE", UNTIL)).await.expect_status(200);
    server.send(of("DELETE", "null")).await.expect_error(403, "AccessDenied");
}

#[tokio::test]
async fn a_date_in_the_past_is_refused_before_the_key_is_looked_for() {
    let answer = locking().await.send(retain("GOVERNANCE", "2001-01-01T00:00:00Z")).await;
    assert_eq!(answer.expect_error(400, "InvalidArgument").element("ArgumentName").unwrap(), "RetainUntilDate");
}

#[tokio::test]
async fn policies_see_the_lock_in_headers_and_in_documents() {
    let server = locking().await;
    server.send(put_retained("GOVERNANCE", "2990-01-01T00:00:00Z")).await.expect_status(200);
    let plain = json!({"Effect": "Allow", "Action": ["s3:PutObject", "s3:GetObject"], "Resource": "*"});
    let user = server.user_with("account-1", "u", plain.clone()).await;
    server.send_as(&user, put_retained("GOVERNANCE", UNTIL)).await.expect_status(403);
    assert_eq!(server.send_as(&user, request("HEAD", "/bucket/k")).await.header("x-amz-object-lock-mode"), None);
    for (condition, denied) in [
        (json!({"StringEquals": {"s3:object-lock-mode": "GOVERNANCE"}}), ("COMPLIANCE", UNTIL)),
        (
            json!({"NumericLessThan": {"s3:object-lock-remaining-retention-days": "400000"}}),
            ("GOVERNANCE", "9000-01-01T00:00:00Z"),
        ),
    ] {
        let limited =
            json!({"Effect": "Allow", "Action": "s3:PutObjectRetention", "Resource": "*", "Condition": condition});
        server.set_user("account-1", "u", json!([plain, limited])).await;
        for ask in [retain, put_retained] {
            server.send_as(&user, ask(denied.0, denied.1)).await.expect_status(403);
            server.send_as(&user, ask("GOVERNANCE", UNTIL)).await.expect_status(200);
        }
    }
}

#[tokio::test]
async fn g1_a_denial_of_the_bypass_sees_the_tags_of_the_version() {
    let server = locking().await;
    let condition = json!({"StringEquals": {"s3:ExistingObjectTag/case": "open"}});
    let denial =
        json!({"Effect": "Deny", "Action": "s3:BypassGovernanceRetention", "Resource": "*", "Condition": condition});
    let user = server
        .user_with("account-1", "u", json!([{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}, denial]))
        .await;
    for (tags, code) in [("case=open", Some("AccessDenied")), ("case=closed", None)] {
        let version = id(&server.send(put_retained("GOVERNANCE", UNTIL).header("x-amz-tagging", tags)).await);
        let batch = format!("<Delete><Object><Key>k</Key><VersionId>{version}</VersionId></Object></Delete>");
        let batch = with_md5(request("POST", "/bucket?delete").body(batch));
        for ask in [retain("GOVERNANCE", "2998-01-01T00:00:00Z"), of("DELETE", &version), batch] {
            assert_eq!(server.send_as(&user, ask.header(BYPASS, "true")).await.element("Code").as_deref(), code);
        }
    }
}
