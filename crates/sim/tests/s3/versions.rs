//! Tests of S3 object versioning: version ids, delete markers, listings, and every operation that takes a version id.

use crate::s3::callers::{ownership, with_md5};
use crate::s3::client::{Answer, Request, Server, request};
use crate::s3::cluster::Asked;
use plinth_protocol::FailureKind;
use plinth_protocol::meta::{BucketCommand, Command};
use serde_json::json;

pub fn versioning(status: &str) -> Request {
    let document = format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
    with_md5(request("PUT", "/bucket?versioning").body(document))
}

async fn versioned() -> Server {
    let server = Server::with_bucket().await;
    server.send(versioning("Enabled")).await.expect_status(200);
    server
}

pub fn id(answer: &Answer) -> String {
    answer.header("x-amz-version-id").expect("a version id").to_owned()
}

async fn put(server: &Server, body: impl Into<Vec<u8>>) -> String {
    id(&server.send(request("PUT", "/bucket/k").body(body)).await.expect_status(200))
}

pub fn of(method: &str, id: &str) -> Request {
    request(method, &format!("/bucket/k?versionId={id}"))
}

async fn ids(server: &Server) -> Vec<String> {
    server.send(request("GET", "/bucket?versions")).await.expect_status(200).elements("VersionId")
}

/// Opens an upload to a key with one part; returns the answer to its creation and the part as a document lists it.
pub async fn upload(server: &Server, key: &str, body: &[u8]) -> (Answer, String) {
    let created = server.send(request("POST", &format!("/bucket/{key}?uploads"))).await.expect_status(200);
    let path = format!("/bucket/{key}?partNumber=1&uploadId={}", created.element("UploadId").unwrap());
    let part = server.send(request("PUT", &path).body(body)).await.expect_status(200);
    assert_eq!(part.header("x-amz-version-id"), created.header("x-amz-version-id"));
    let listed = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.header("etag").unwrap());
    (created, listed)
}

#[tokio::test]
async fn v1_every_write_is_a_version_that_stays_readable() {
    let server = Server::with_bucket().await;
    let old = server.send(request("PUT", "/bucket/k").body(vec![0; 70_000])).await;
    assert_eq!(old.header("x-amz-version-id"), None);
    // The writer's gateway knows the bucket as it was before.
    server.second_gateway().await.send(versioning("Enabled")).await.expect_status(200);
    let (small, large) = (put(&server, "small").await, put(&server, vec![2; 200_000]).await);
    let status = server.send(request("GET", "/bucket?versioning")).await;
    assert_eq!(status.element("Status").unwrap(), "Enabled");
    let (created, part) = upload(&server, "k", &[3; 90_000]).await;
    let complete = request("POST", &format!("/bucket/k?uploadId={}", created.element("UploadId").unwrap()));
    let completed =
        server.send(complete.body(format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"))).await;
    assert_eq!(id(&completed), id(&created));
    let last = put(&server, "last").await;
    let all = [
        (last, b"last".to_vec()),
        (id(&created), vec![3; 90_000]),
        (large, vec![2; 200_000]),
        (small, b"small".to_vec()),
        ("null".into(), vec![0; 70_000]),
    ];
    assert_eq!(ids(&server).await, all.each_ref().map(|(id, _)| id.clone()));
    for (version, body) in &all {
        let answer = server.send(of("GET", version)).await.expect_status(200);
        assert!(id(&answer) == *version && answer.body == *body, "{version}");
    }
    // Deleting the current version makes the one before it current.
    for (version, body) in &all {
        assert!(server.send(request("GET", "/bucket/k")).await.body == *body, "{version}");
        assert_eq!(id(&server.send(of("DELETE", version)).await.expect_status(204)), *version);
        server.send(of("GET", version)).await.expect_error(404, "NoSuchVersion");
    }
    server.send(request("DELETE", "/bucket")).await.expect_status(204);
}

#[tokio::test]
async fn v2_a_delete_marker_hides_its_key_until_it_is_deleted() {
    let server = versioned().await;
    let version = put(&server, "v").await;
    let deleted = server.send(request("DELETE", "/bucket/k")).await.expect_status(204);
    let (marker, is_marker) = (id(&deleted), |answer: &Answer| answer.header("x-amz-delete-marker") == Some("true"));
    let hidden = server.send(request("GET", "/bucket/k")).await.expect_error(404, "NoSuchKey");
    let named = server.send(of("HEAD", &marker)).await.expect_status(405);
    assert!([&deleted, &hidden, &named].iter().all(|answer| is_marker(answer) && id(answer) == marker));
    assert!(named.header("last-modified").is_some() && server.keys().await.is_empty());
    let copy = |source: &str| request("PUT", "/bucket/copy").header("x-amz-copy-source", source);
    server.send(copy("/bucket/k")).await.expect_error(404, "NoSuchKey");
    server.send(copy(&format!("/bucket/k?versionId={marker}"))).await.expect_error(400, "InvalidRequest");
    server.send(request("PUT", "/bucket/k").header("if-match", "*")).await.expect_error(404, "NoSuchKey");
    server.send(request("DELETE", "/bucket/k?tagging")).await.expect_error(405, "MethodNotAllowed");
    let tags = server.send(request("GET", "/bucket/k?tagging")).await.expect_error(405, "MethodNotAllowed");
    assert_eq!(tags.elements("Method"), ["GET"]);
    let acl = request("PUT", "/bucket/k?acl").header("x-amz-acl", "private");
    server.send(acl).await.expect_error(405, "MethodNotAllowed");
    let listing = server.send(request("GET", "/bucket?versions")).await;
    assert_eq!(
        (listing.elements("DeleteMarker").len(), listing.elements("IsLatest")),
        (1, vec!["true".into(), "false".into()])
    );
    assert!(is_marker(&server.send(of("DELETE", &marker)).await));
    assert_eq!(id(&server.send(request("GET", "/bucket/k")).await.expect_status(200)), version);
}

#[tokio::test]
async fn b3_a_bucket_with_only_a_delete_marker_is_not_empty() {
    let server = versioned().await;
    let marker = id(&server.send(request("DELETE", "/bucket/k")).await);
    server.send(request("DELETE", "/bucket")).await.expect_error(409, "BucketNotEmpty");
    assert_ne!(put(&server, "still versioned").await, marker);
}

#[tokio::test]
async fn v3_a_suspended_bucket_replaces_only_its_null_version() {
    let server = versioned().await;
    let kept = put(&server, "kept").await;
    server.send(versioning("Suspended")).await.expect_status(200);
    for body in ["one", "two"] {
        assert_eq!(server.send(request("PUT", "/bucket/k").body(body)).await.header("x-amz-version-id"), None);
    }
    assert_eq!(id(&server.send(request("GET", "/bucket/k")).await), "null");
    assert_eq!(id(&server.send(request("DELETE", "/bucket/k")).await), "null");
    assert_eq!(ids(&server).await, ["null", &kept]);
    server.send(of("GET", "null")).await.expect_status(405);
}

#[tokio::test]
async fn v4_pages_of_versions_go_on_after_versions_that_were_deleted() {
    let server = versioned().await;
    let mut all = Vec::new();
    for key in ["c/1", "b", "b", "b", "b", "a", "a"] {
        all.insert(0, id(&server.send(request("PUT", &format!("/bucket/{key}"))).await));
    }
    let (mut seen, mut markers) = (Vec::new(), String::new());
    loop {
        let page = server.send(request("GET", &format!("/bucket?versions&max-keys=2{markers}"))).await;
        seen.extend(page.elements("VersionId"));
        let Some((key, id)) = page.element("NextKeyMarker").zip(page.element("NextVersionIdMarker")) else { break };
        server.send(request("DELETE", &format!("/bucket/{key}?versionId={id}"))).await.expect_status(204);
        markers = format!("&key-marker={key}&version-id-marker={id}");
    }
    assert_eq!(seen, all);
    let folded = server.send(request("GET", "/bucket?versions&delimiter=%2F&key-marker=b")).await;
    assert_eq!(
        (folded.elements("CommonPrefixes"), folded.element("VersionId")),
        (vec!["<Prefix>c/</Prefix>".into()], None)
    );
    for query in ["version-id-marker=null", "key-marker=a&version-id-marker=x", "max-keys=-1"] {
        server.send(request("GET", &format!("/bucket?versions&{query}"))).await.expect_error(400, "InvalidArgument");
    }
}

#[tokio::test]
async fn v5_copies_conditions_acls_and_attributes_take_a_version() {
    let server = versioned().await;
    let (old, new) = (put(&server, vec![1; 70_000]).await, put(&server, "new").await);
    let etag = server.send(of("HEAD", &old)).await.header("etag").unwrap().to_owned();
    let restore = request("PUT", "/bucket/k").header("x-amz-copy-source", &format!("/bucket/k?versionId={old}"));
    let restored = server.send(restore).await.expect_status(200);
    assert_eq!(restored.header("x-amz-copy-source-version-id"), Some(&*old));
    assert_eq!(server.send(of("GET", &id(&restored))).await.body.len(), 70_000);
    server.send(of("DELETE", &new).header("if-match", &etag)).await.expect_error(412, "PreconditionFailed");
    server.send(of("GET", &old).header("if-none-match", &etag)).await.expect_status(304);
    let attributes = request("GET", &format!("/bucket/k?attributes&versionId={new}"));
    let attributes = server.send(attributes.header("x-amz-object-attributes", "ObjectSize")).await;
    assert_eq!((attributes.element("ObjectSize").unwrap(), id(&attributes)), ("3".into(), new.clone()));
    server.send(request("PUT", "/bucket?ownershipControls").body(ownership("ObjectWriter"))).await.expect_status(200);
    server.send(request("DELETE", "/bucket?publicAccessBlock")).await.expect_status(204);
    let share = request("PUT", &format!("/bucket/k?acl&versionId={new}")).header("x-amz-acl", "public-read");
    server.send(share).await.expect_status(200);
    server.send_as("", of("GET", &new)).await.expect_status(200);
    server.send_as("", of("GET", &old)).await.expect_status(403);
    server.send(of("DELETE", &old).header("if-match", &etag)).await.expect_status(204);
}

#[tokio::test]
async fn d2_a_batch_deletes_versions_and_makes_markers() {
    let server = versioned().await;
    let (version, unknown) = (put(&server, "v").await, "1".repeat(32));
    let named = [version.as_str(), &unknown, "bad"]
        .map(|id| format!("<Object><Key>k</Key><VersionId>{id}</VersionId></Object>"));
    let document = format!("<Delete>{}<Object><Key>k</Key></Object></Delete>", named.concat());
    let answer = server.send(with_md5(request("POST", "/bucket?delete").body(document))).await.expect_status(200);
    assert_eq!((answer.elements("Deleted").len(), answer.elements("Code")), (3, vec!["NoSuchVersion".into()]));
    assert_eq!(ids(&server).await, answer.elements("DeleteMarkerVersionId"));
}

#[tokio::test]
async fn v6_versions_need_permissions_of_their_own() {
    let server = versioned().await;
    let version = put(&server, "v").await;
    let plain =
        json!({"Effect": "Allow", "Action": ["s3:GetObject", "s3:DeleteObject", "s3:PutObject"], "Resource": "*"});
    let user = server.user_with("account-1", "u", plain).await;
    let copy = request("PUT", "/bucket/c").header("x-amz-copy-source", &format!("/bucket/k?versionId={version}"));
    for ask in [of("GET", &version), of("DELETE", &version), of("DELETE", "null"), copy] {
        server.send_as(&user, ask).await.expect_error(403, "AccessDenied");
    }
    server.send_as(&user, request("DELETE", "/bucket/k")).await.expect_status(204);
    let hidden = server.send_as(&user, request("GET", "/bucket/k")).await.expect_status(403);
    assert_eq!(hidden.header("x-amz-delete-marker"), None, "x2");
}

#[tokio::test]
async fn a_versioning_state_that_is_shown_holds_although_its_change_was_interrupted() {
    let server = Server::with_bucket().await;
    let is_learning = |asked: &Asked| matches!(asked, Asked::Commit(Command::Bucket(BucketCommand::LearnRules(_))));
    server.wire.fail(is_learning, 0, FailureKind::Denied);
    server.send(versioning("Enabled")).await.expect_status(503);
    server.wire.heal();
    assert_eq!(server.send(request("GET", "/bucket?versioning")).await.element("Status").unwrap(), "Enabled");
    assert_ne!(put(&server, "v").await, "null");
}

#[tokio::test]
async fn a_wrong_versioning_document_changes_nothing() {
    let server = Server::with_bucket().await;
    for (content, status, code) in [
        ("", 400, "IllegalVersioningConfigurationException"),
        ("<Status>enabled</Status>", 400, "MalformedXML"),
        ("<Status>Enabled</Status><MfaDelete>Enabled</MfaDelete>", 501, "NotImplemented"),
        ("<Status>Enabled</Status><ExcludeFolders>true</ExcludeFolders>", 501, "NotImplemented"),
    ] {
        let document = format!("<VersioningConfiguration>{content}</VersioningConfiguration>");
        server.send(with_md5(request("PUT", "/bucket?versioning").body(document))).await.expect_error(status, code);
    }
    assert_eq!(server.send(request("GET", "/bucket?versioning")).await.element("Status"), None);
}
