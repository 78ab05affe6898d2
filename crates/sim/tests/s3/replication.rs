//! Tests of bucket replication over S3: its configuration, the permissions to write replicas, and the copying of
//! versions.

use crate::s3::callers::with_md5;
use crate::s3::client::{ACCESS_KEY, Answer, Request, SECRET, Server, request};
use plinth_jobs::replication::{Limits, Target, replicate};
use plinth_node::clock::wall_clock_ms;
use plinth_protocol::object::versions::VersionsQuery;
use plinth_protocol::replication::BucketGrants;
use plinth_remote::{Remote, Settings};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const VERSION: &str = "000000000000000000000000000000ab";

fn versioning(bucket: &str, status: &str) -> Request {
    let document = format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
    with_md5(request("PUT", &format!("/{bucket}?versioning")).body(document))
}

/// Lets the first account of every test write its bucket `copy`.
fn grants() -> BucketGrants {
    BucketGrants((0..2000).map(|test| (format!("test{test}-account-1"), vec![format!("test{test}-copy")])).collect())
}

/// A server with the buckets `bucket` and `copy`, and the target `south`.
async fn start() -> Server {
    let server = Server::start_with(|config| config.replication_targets = [("south".into(), grants())].into()).await;
    for bucket in ["bucket", "copy"] {
        server.send(request("PUT", &format!("/{bucket}"))).await.expect_status(200);
        server.send(versioning(bucket, "Enabled")).await.expect_status(200);
    }
    server
}

fn rule(server: &Server, bucket: &str) -> String {
    format!(
        "<Rule><ID>r</ID><Filter><Not><Prefix>tmp/</Prefix></Not></Filter><Status>Enabled</Status><Destination>\
         <Bucket>arn:aws:s3:::{}</Bucket></Destination><DeleteMarkerReplication><Status>Enabled</Status>\
         </DeleteMarkerReplication></Rule>",
        server.own(bucket)
    )
}

fn configuration(server: &Server, target: &str, bucket: &str) -> Request {
    let (role, rule) = (format!("<Role>arn:aws:iam::1:role/{target}</Role>"), rule(server, bucket));
    let document = format!("<ReplicationConfiguration>{role}{rule}</ReplicationConfiguration>");
    with_md5(request("PUT", "/bucket?replication").body(document))
}

#[tokio::test]
async fn a_configuration_needs_versioning_and_a_bucket_that_operators_have_given_the_account() {
    let server = start().await;
    let get = || request("GET", "/bucket?replication");
    server.send(get()).await.expect_error(404, "ReplicationConfigurationNotFoundError");
    for (target, bucket) in [("west", "copy"), ("south", "theirs")] {
        server.send(configuration(&server, target, bucket)).await.expect_error(400, "InvalidArgument");
    }
    server.send(versioning("bucket", "Suspended")).await.expect_status(200);
    server.send(configuration(&server, "south", "copy")).await.expect_error(400, "InvalidRequest");
    server.send(versioning("bucket", "Enabled")).await.expect_status(200);
    let actions = ["s3:PutReplicationConfiguration", "s3:GetReplicationConfiguration", "s3:GetObject*"];
    let allowed = json!({"Effect": "Allow", "Action": actions, "Resource": "*"});
    let user = server.user_with("account-1", "u", allowed.clone()).await;
    let passes =
        |role| json!({"Effect": "Allow", "Action": "iam:PassRole", "Resource": format!("arn:aws:iam::*:role/{role}")});
    server.set_user("account-1", "u", json!([allowed, passes("west")])).await;
    server.send_as(&user, configuration(&server, "south", "copy")).await.expect_error(403, "AccessDenied");
    server.set_user("account-1", "u", json!([allowed, passes("south")])).await;
    server.send_as(&user, configuration(&server, "south", "copy")).await.expect_status(200);
    let stated = server.send_as(&user, get()).await.expect_status(200).text();
    assert!(stated.contains(&rule(&server, "copy").replace(&server.own(""), "")), "{stated}");
    server.send(versioning("bucket", "Suspended")).await.expect_error(409, "InvalidBucketState");
    server.send_as(&user, request("DELETE", "/bucket?replication")).await.expect_status(204);
    server.send(versioning("bucket", "Suspended")).await.expect_status(200);
}

#[tokio::test]
async fn a_replica_needs_the_actions_of_replication() {
    let server = start().await;
    let time = (wall_clock_ms() - 86_400_000) << 16;
    let replica = |method, path, tags_at: &str| {
        let id = if method == "DELETE" { VERSION.replace("ab", "cd") } else { VERSION.into() };
        request(method, path).header("x-plinth-replica", &format!("1,{id},{time},north,0,{tags_at},,"))
    };
    let user = server.user_with("account-1", "u", json!({"Effect": "Deny", "Action": "*", "Resource": "*"})).await;
    for (ask, action) in [
        (replica("PUT", "/copy/k", "").body("v"), "s3:ReplicateObject"),
        (replica("POST", "/copy/other?uploads", ""), "s3:ReplicateObject"),
        (replica("PUT", "/copy/k?plinth-replica", "7").header("x-amz-tagging", "a=b"), "s3:ReplicateTags"),
        (replica("PUT", "/copy/k?plinth-replica", "8").header("x-amz-tagging", "a=b"), "s3:PutObjectTagging"),
        (replica("DELETE", "/copy/k", ""), "s3:ReplicateDelete"),
    ] {
        server.set_user("account-1", "u", json!([{"Effect": "Allow", "NotAction": action, "Resource": "*"}])).await;
        server.send_as(&user, ask.clone()).await.expect_error(403, "AccessDenied");
        assert!(server.send(ask).await.status < 300, "{action}");
    }
    let bucket = server.client.bucket_now(&server.own("copy")).await.unwrap().unwrap().bucket;
    let (prefix, limit) = ("k".into(), 10);
    let query = VersionsQuery {
        bucket,
        prefix,
        delimiter: None,
        after: None,
        after_version: None,
        after_modified: None,
        limit,
    };
    let rows = server.client.versions(query).await.unwrap().entries;
    assert!(
        rows.len() == 2 && rows.iter().all(|it| it.row.shown_from().millis() > it.row.modified.millis() + 86_000_000)
    );
    let head = server.send(request("HEAD", &format!("/copy/k?versionId={VERSION}"))).await.expect_status(200);
    assert_eq!(
        (head.header("x-amz-replication-status"), head.header("x-amz-tagging-count")),
        (Some("REPLICA"), Some("1"))
    );
    server
        .send(replica("DELETE", &format!("/copy/k?versionId={VERSION}"), ""))
        .await
        .expect_error(400, "InvalidRequest");
    server
        .send(request("PUT", "/copy/k").header("x-plinth-replica", "2,new"))
        .await
        .expect_error(400, "InvalidArgument");
}

async fn sent(server: &Server, key: &str) -> Answer {
    for _ in 0..600 {
        let head = server.send(request("HEAD", &format!("/bucket/{key}"))).await;
        if head.header("x-amz-replication-status") != Some("PENDING") {
            return head;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("{key} is still pending");
}

#[tokio::test]
async fn versions_arrive_with_their_ids_times_and_headers_and_a_refused_one_stops_no_other() {
    let server = start().await;
    server.send(configuration(&server, "south", "copy")).await.expect_status(200);
    let all = json!({"Effect": "Deny", "Principal": "*", "Action": "s3:ReplicateObject", "Resource": server.s3_arn("copy/no")});
    server.send(request("PUT", "/copy?policy").body(crate::s3::callers::policy(all))).await.expect_status(204);
    let odd = "a%20%2B%25/../%C3%A4//b";
    for (key, bytes) in [("no", 1), ("gone", 1), ("tmp/a", 1), ("empty", 0), (odd, 5), ("large", 3 << 20), (odd, 9000)]
    {
        let put = request("PUT", &format!("/bucket/{key}")).body(vec![7; bytes]).header("x-amz-meta-a", "b c");
        server.send(put.header("content-type", "a/b").header("x-amz-tagging", "k=v%2B")).await.expect_status(200);
    }
    server.send(request("DELETE", "/bucket/gone")).await.expect_status(204);
    server.send(request("PUT", "/bucket/gone").body("again")).await.expect_status(200);
    let settings = Settings::new(&format!("http://{}", server.address), ACCESS_KEY, SECRET);
    let own = BucketGrants([(server.own("account-1"), vec!["*".into()])].into());
    let remote = Remote::open(&settings, Arc::new(wall_clock_ms)).unwrap();
    let target = Target::new("south", remote, own, Limits::default()).unwrap();
    let sender = tokio::spawn(replicate(server.client.clone(), vec![target], "north".into()));
    for key in ["gone", "empty", odd, "large"] {
        let source = sent(&server, key).await;
        let copy = server.send(request("GET", &format!("/copy/{key}"))).await.expect_status(200);
        for name in ["etag", "x-amz-version-id", "last-modified", "content-type", "x-amz-meta-a", "x-amz-tagging-count"]
        {
            assert_eq!(source.header(name), copy.header(name), "{name} of {key}");
        }
        let statuses = [&source, &copy].map(|answer| answer.header("x-amz-replication-status"));
        assert_eq!(statuses, [Some("COMPLETED"), Some("REPLICA")]);
    }
    assert_eq!(sent(&server, "no").await.header("x-amz-replication-status"), Some("FAILED"));
    assert_eq!(sent(&server, "tmp/a").await.header("x-amz-replication-status"), None);
    let ids = async |path: &str| server.send(request("GET", path)).await.elements("VersionId");
    assert_eq!(ids("/copy?versions&prefix=gone").await, ids("/bucket?versions&prefix=gone").await);
    assert_eq!(ids("/copy?versions").await.len(), 7);
    sender.abort();
}

#[tokio::test]
async fn a_linked_object_is_sent_whole_and_a_snapshot_does_not_show_a_late_replica() {
    use crate::s3::snapshots::{derive, recover};
    use plinth_protocol::bucket::snapshots::OriginKind;
    let server = Server::start_with(|config| config.replication_targets = [("south".into(), grants())].into()).await;
    for bucket in ["first", "copy"] {
        server.send(request("PUT", &format!("/{bucket}"))).await.expect_status(200);
        server.send(versioning(bucket, "Enabled")).await.expect_status(200);
    }
    let upload = server.send(request("POST", "/first/k?uploads")).await.element("UploadId").unwrap();
    let part = server.send(request("PUT", &format!("/first/k?partNumber=1&uploadId={upload}")).body([7; 9000])).await;
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.header("etag").unwrap());
    let parts = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
    server.send(request("POST", &format!("/first/k?uploadId={upload}")).body(parts)).await.expect_status(200);
    let (_, moment) = derive(&server, "first", OriginKind::Snapshot, "snap").await;
    let (bucket, _) = derive(&server, "snap", OriginKind::Clone, "bucket").await;
    assert!(server.client.fill_clone(bucket).await.unwrap().unwrap().is_ready);
    server.send(versioning("bucket", "Enabled")).await.expect_status(200);
    server.send(request("DELETE", "/bucket/k")).await.expect_status(204);
    server.send(configuration(&server, "south", "copy")).await.expect_status(200);
    recover(&server, plinth_protocol::bucket::snapshots::Moment { bucket, ..moment }, false).await;
    derive(&server, "copy", OriginKind::Snapshot, "before").await;

    let settings = Settings::new(&format!("http://{}", server.address), ACCESS_KEY, SECRET);
    let own = BucketGrants([(server.own("account-1"), vec!["*".into()])].into());
    let remote = Remote::open(&settings, Arc::new(wall_clock_ms)).unwrap();
    let target = Target::new("south", remote, own, Limits::default()).unwrap();
    let sender = tokio::spawn(replicate(server.client.clone(), vec![target], "north".into()));
    assert_eq!(sent(&server, "k").await.header("x-amz-replication-status"), Some("COMPLETED"));
    assert!(server.send(request("GET", "/copy/k")).await.body == [7; 9000]);
    server.send(request("GET", "/before/k")).await.expect_error(404, "NoSuchKey");
    sender.abort();
}
