//! Tests of bucket snapshots, clones and point-in-time recoveries, as S3 clients see them.

use crate::s3::callers::{ANONYMOUS, ownership, with_md5};
use crate::s3::client::{OTHER_KEY, Request, Server, request};
use crate::s3::lifecycle::run_job;
use crate::s3::versions::{id, upload, versioning};
use plinth_client::Client;
use plinth_jobs::{CloneWorker, EncryptWorker, RecoverWorker};
use plinth_protocol::BucketId;
use plinth_protocol::bucket::lifecycle::BucketScanCursor;
use plinth_protocol::bucket::snapshots::{Moment, OriginKind, RecoverKeys};
use plinth_protocol::keys::reseal::EncryptCursor;
use plinth_protocol::meta::RefusalKind;
use plinth_protocol::object::BucketRow;
use plinth_protocol::wire::Wire;
use serde_json::json;

const KEYS: [&str; 4] = ["dir/inline", "dir/striped", "kms", "parts"];

fn content(key: &str) -> Vec<u8> {
    (0..if key == "dir/inline" { 100 } else { 200_000 }).map(|at| (at * 7 + at / 1000 + key.len()) as u8).collect()
}

async fn row(server: &Server, name: &str) -> BucketRow {
    BucketRow::clone(&server.operator.bucket_now(&server.own(name)).await.unwrap().unwrap())
}

pub async fn derive(server: &Server, parent: &str, kind: OriginKind, name: &str) -> (BucketId, Moment) {
    let (parent, name) = (row(server, parent).await, server.own(name));
    let (bucket, derived) = server.operator.derive_bucket(&parent, kind, &name).await.unwrap().unwrap();
    (bucket, derived.moment.unwrap())
}

async fn clone(server: &Server) {
    let (clone, _) = derive(server, "snap", OriginKind::Clone, "clone").await;
    run_job(server, &CloneWorker, clone.to_bytes(), true).await;
}

pub async fn recover(server: &Server, moment: Moment, is_dry_run: bool) -> String {
    let step = RecoverKeys {
        moment,
        prefix: String::new(),
        after: None,
        began: None,
        is_dry_run,
        from: None,
        erased: Default::default(),
    };
    let state = server.operator.recover_keys(step).await.unwrap().unwrap();
    run_job(server, &RecoverWorker, state.to_bytes(), false).await
}

async fn ok(server: &Server, ask: Request) -> crate::s3::client::Answer {
    let answer = server.send(ask).await;
    assert!(answer.status < 300, "{} {}", answer.status, answer.text());
    answer
}

/// A bucket with objects of all kinds, one from before versioning; their snapshot `snap`; and other objects since.
async fn with_snapshot() -> (Server, Moment) {
    let server = Server::with_bucket().await;
    let put = |key: &str| request("PUT", &format!("/bucket/{key}")).body(content(key));
    ok(&server, put("dir/striped").header("x-amz-meta-a", "b").header("x-amz-tagging", "c=d")).await;
    ok(&server, versioning("Enabled")).await;
    ok(&server, put("dir/inline")).await;
    ok(&server, put("kms").header("x-amz-server-side-encryption", "aws:kms")).await;
    let (created, listed) = upload(&server, "parts", &content("parts")).await;
    let complete = request("POST", &format!("/bucket/parts?uploadId={}", created.element("UploadId").unwrap()));
    ok(&server, complete.body(format!("<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>"))).await;
    ok(&server, put("gone/key")).await;
    ok(&server, request("DELETE", "/bucket/gone/key")).await;
    let (_, moment) = derive(&server, "bucket", OriginKind::Snapshot, "snap").await;
    for key in ["dir/striped", "kms", "parts", "new"] {
        ok(&server, put(key).body("later")).await;
    }
    ok(&server, request("DELETE", "/bucket/dir/inline")).await;
    (server, moment)
}

/// Checks that a bucket has the first objects, and returns what else a client sees of them.
async fn first_objects(server: &Server, bucket: &str) -> Vec<String> {
    assert_eq!(ok(server, request("GET", &format!("/{bucket}?list-type=2"))).await.elements("Key"), KEYS);
    let mut seen = Vec::new();
    for key in KEYS {
        let ask = |query: &str| request("GET", &format!("/{bucket}/{key}{query}"));
        let read = ok(server, ask("").header("x-amz-checksum-mode", "ENABLED")).await;
        assert!(read.body == content(key), "{key}");
        assert!(ok(server, ask("").header("range", "bytes=50-")).await.body == content(key)[50..]);
        let names = ["etag", "x-amz-meta-a", "x-amz-tagging-count", "x-amz-checksum-crc64nvme"];
        let attributes = ok(server, ask("?attributes").header("x-amz-object-attributes", "Checksum,ObjectParts")).await;
        seen.push(format!("{:?} {}", names.map(|name| read.header(name)), attributes.text()));
    }
    seen
}

#[tokio::test]
async fn a_snapshot_is_read_as_a_bucket_and_takes_no_write() {
    let (server, _) = with_snapshot().await;
    assert!(first_objects(&server, "snap").await[1].contains(r#"Some("b"), Some("1")"#));
    server.send(request("GET", "/snap/new")).await.expect_error(404, "NoSuchKey");
    let folders = ok(&server, request("GET", "/snap?list-type=2&delimiter=%2F&max-keys=2")).await;
    assert!(folders.elements("Key") == ["kms"] && folders.text().contains("<Prefix>dir/</Prefix>"));
    assert!(!folders.text().contains("gone/") && folders.element("IsTruncated").unwrap() == "true");
    let versions = ok(&server, request("GET", "/snap?versions&delimiter=%2F&key-marker=dir%2Finline")).await;
    assert_eq!(
        (versions.elements("Key"), versions.elements("VersionId")),
        (vec!["kms".into(), "parts".into()], vec!["null".to_owned(); 2])
    );
    ok(&server, request("PUT", "/bucket/copy").header("x-amz-copy-source", "/snap/parts")).await;
    assert!(ok(&server, request("GET", "/bucket/copy")).await.body == content("parts"));

    let suspend = Request { target: "/snap?versioning".into(), ..versioning("Suspended") };
    let many = with_md5(request("POST", "/snap?delete").body("<Delete><Object><Key>kms</Key></Object></Delete>"));
    let others = [("PUT", "/snap/kms"), ("DELETE", "/snap/kms"), ("POST", "/snap/kms?uploads"), ("DELETE", "/snap")];
    for write in others.map(|(method, target)| request(method, target)).into_iter().chain([suspend, many]) {
        assert!(server.send(write).await.expect_error(403, "AccessDenied").text().contains("is a snapshot"));
    }
}

#[tokio::test]
async fn what_a_snapshot_shows_stays_until_it_is_deleted() {
    let (server, _) = with_snapshot().await;
    let (bucket, snapshot) = (row(&server, "bucket").await, row(&server, "snap").await);
    for taken in ["snap", "bucket"] {
        let again = server.operator.derive_bucket(&bucket, OriginKind::Snapshot, &server.own(taken)).await.unwrap();
        assert_eq!(again.unwrap_err().kind, RefusalKind::BucketExists);
    }
    let destroy = || request("DELETE", "/bucket/dir/striped?versionId=null");
    assert!(server.send(destroy()).await.expect_error(403, "AccessDenied").text().contains("snapshot"));
    server.send(request("DELETE", "/bucket")).await.expect_error(409, "InvalidBucketState");
    ok(&server, versioning("Suspended")).await;
    assert_ne!(id(&ok(&server, request("PUT", "/bucket/dir/striped").body("suspended")).await), "null");
    first_objects(&server, "snap").await;

    server.operator.delete_snapshot(&snapshot).await.unwrap().unwrap();
    server.send(request("GET", "/snap/kms")).await.expect_error(404, "NoSuchBucket");
    server.send(destroy()).await.expect_status(204);
}

#[tokio::test]
async fn a_clone_of_a_snapshot_that_is_being_deleted_leaves_no_bucket() {
    let (server, _) = with_snapshot().await;
    let operator = &server.operator;
    let snapshot = row(&server, "snap").await;
    let name = server.own("clone");
    for shard in operator.shards_of(snapshot.bucket).await.unwrap() {
        let release = plinth_protocol::meta::BucketCommand::ReleaseSnapshot(snapshot.bucket);
        operator.mutate(shard, release.into(), None, crate::objects::deadline()).await.unwrap();
    }
    assert!(operator.derive_bucket(&snapshot, OriginKind::Clone, &name).await.unwrap().is_err());
    assert!(operator.bucket_now(&name).await.unwrap().is_none());
    operator.delete_snapshot(&snapshot).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_clone_begins_as_its_snapshot_and_goes_its_own_way() {
    let (server, _) = with_snapshot().await;
    derive(&server, "snap", OriginKind::Clone, "clone").await;
    for ask in [request("GET", "/clone"), request("GET", "/clone/kms"), request("PUT", "/clone/kms")] {
        server.send(ask).await.expect_error(409, "InvalidBucketState");
    }
    clone(&server).await;
    let first = first_objects(&server, "snap").await;
    assert_eq!(first_objects(&server, "clone").await, first);
    for (bucket, result) in [("clone", "0 objects"), ("bucket", "9 objects")] {
        let bucket_scan = BucketScanCursor { only: Some(server.own(bucket)), ..BucketScanCursor::default() };
        let cursor = EncryptCursor { bucket_scan, is_for_all: true, ..EncryptCursor::default() };
        assert!(run_job(&server, &EncryptWorker, cursor.to_bytes(), false).await.starts_with(result));
    }
    assert_eq!(first_objects(&server, "clone").await, first, "it follows the source's new DEKs");

    let append = || request("PUT", "/clone/parts").header("x-amz-write-offset-bytes", "200000").body("more");
    server.send(append()).await.expect_error(400, "InvalidRequest");
    let own = request("PUT", "/clone/parts").header("x-amz-copy-source", "/clone/parts");
    ok(&server, own.header("x-amz-metadata-directive", "REPLACE")).await;
    ok(&server, append()).await;
    assert!(ok(&server, request("GET", "/clone/parts")).await.body == [content("parts"), b"more".to_vec()].concat());

    let snapshot = row(&server, "snap").await;
    for key in KEYS {
        assert!(server.operator.delete_snapshot(&snapshot).await.unwrap().is_err());
        ok(&server, request("DELETE", &format!("/clone/{key}"))).await;
    }
    assert_eq!(first_objects(&server, "snap").await, first);
    ok(&server, request("DELETE", "/clone")).await;
    server.operator.delete_snapshot(&snapshot).await.unwrap().unwrap();
}

#[tokio::test]
async fn neither_gives_anybody_data_before_the_owner_says_so() {
    let server = Server::with_bucket().await;
    let objects_have_acls = |bucket: &str| {
        let controls = request("PUT", &format!("/{bucket}?ownershipControls")).body(ownership("ObjectWriter"));
        [request("DELETE", &format!("/{bucket}?publicAccessBlock")), with_md5(controls)]
    };
    let public = request("PUT", "/bucket/k").header("x-amz-acl", "public-read").body("secret");
    for ask in objects_have_acls("bucket").into_iter().chain([versioning("Enabled"), public]) {
        ok(&server, ask).await;
    }
    server.send_as(ANONYMOUS, request("GET", "/bucket/k")).await.expect_status(200);
    let all_but_the_source = json!([{"Effect": "Allow", "Action": "s3:*", "Resource": "*"},
        {"Effect": "Deny", "Action": "s3:*", "Resource": server.s3_arn("bucket/*")}]);
    let user = server.user_with("account-1", "wide", all_but_the_source).await;
    derive(&server, "bucket", OriginKind::Snapshot, "snap").await;
    clone(&server).await;
    server.client.directory_now().await.unwrap();
    for bucket in ["snap", "clone"] {
        let (read, open_up) =
            (request("GET", &format!("/{bucket}/k")), request("DELETE", &format!("/{bucket}?policy")));
        for ask in [read.clone(), request("GET", &format!("/{bucket}")), open_up.clone()] {
            server.send_as(&user, ask).await.expect_error(403, "AccessDenied");
        }
        for ask in objects_have_acls(bucket).into_iter().chain([open_up]) {
            ok(&server, ask).await;
        }
        server.send_as(&user, read.clone()).await.expect_status(200);
        for outsider in [ANONYMOUS, OTHER_KEY] {
            server.send_as(outsider, read.clone()).await.expect_error(403, "AccessDenied");
        }
    }
}

#[tokio::test]
async fn a_recovery_makes_old_versions_current_and_destroys_none() {
    let (server, moment) = with_snapshot().await;
    let first = first_objects(&server, "snap").await;
    server.operator.delete_snapshot(&row(&server, "snap").await).await.unwrap().unwrap();
    let versions = async || ok(&server, request("GET", "/bucket?versions")).await.elements("VersionId");
    let before = versions().await;
    for is_dry_run in [true, false] {
        assert_eq!(versions().await, before);
        let result = recover(&server, moment, is_dry_run).await;
        assert!(result.contains("4 keys restored, 1 hidden by a delete marker, 1 unchanged, 0 written"), "{result}");
    }
    assert_eq!(first_objects(&server, "bucket").await, first);
    let after = versions().await;
    assert!(after.len() == before.len() + 5 && before.iter().all(|version| after.contains(version)));

    let destroy = |version: &str| request("DELETE", &format!("/bucket/dir/striped?versionId={version}"));
    assert!(server.send(destroy("null")).await.expect_error(403, "AccessDenied").text().contains("recovery"));
    let recovered = id(&ok(&server, request("HEAD", "/bucket/dir/striped")).await);
    ok(&server, destroy(&recovered)).await;
    ok(&server, destroy("null")).await;
}

#[tokio::test]
async fn a_client_without_a_map_finds_a_snapshot() {
    let server = Server::with_bucket().await;
    ok(&server, versioning("Enabled")).await;
    let (snapshot, moment) = derive(&server, "bucket", OriginKind::Snapshot, "snap").await;
    let link = server.wire.operator_link().await;
    let new_client = || Client::unconnected(server.operator.config().clone(), link.clone());
    assert_eq!(new_client().derivation(snapshot).await.unwrap().and_then(|it| it.moment), Some(moment));
    assert!(!new_client().shards_of_row(&row(&server, "bucket").await).await.unwrap().is_empty());
}
