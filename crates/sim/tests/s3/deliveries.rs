//! Tests of the objects that the cluster writes by itself: inventory reports and access logs.

use crate::s3::callers::{ANONYMOUS, policy, with_md5};
use crate::s3::client::{Answer, OTHER_KEY, Request, Server, request};
use crate::s3::lifecycle::{enable_versions, own_bucket_scan, put, run_job};
use md5::Digest as _;
use plinth_jobs::{InventoryWorker, Next, Progress, Worker};
use plinth_protocol::bucket::inventory::InventoryCursor;
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::wire::Wire;
use serde_json::{Value, json};
use std::io::Read;
use std::time::Duration;

const WORKER: InventoryWorker = InventoryWorker { day_ms: DAY_MS, file_rows: 1 };

/// A configuration whose reports go to one of the test's buckets.
pub fn inventory(server: &Server, id: &str, destination: &str) -> String {
    format!(
        "<InventoryConfiguration><Id>{id}</Id><IsEnabled>true</IsEnabled><Destination><S3BucketDestination>\
        <Format>CSV</Format><Bucket>{}</Bucket><Prefix>inv</Prefix></S3BucketDestination></Destination><Schedule>\
        <Frequency>Weekly</Frequency></Schedule><IncludedObjectVersions>All</IncludedObjectVersions><OptionalFields>\
        <Field>ETag</Field><Field>Size</Field></OptionalFields></InventoryConfiguration>",
        server.s3_arn(destination)
    )
}

fn put_inventory(id: &str, body: String) -> Request {
    request("PUT", &format!("/bucket?inventory&id={id}")).body(body)
}

fn put_logging(server: &Server, target: &str) -> Request {
    let enabled = format!("<TargetBucket>{}</TargetBucket><TargetPrefix>log/</TargetPrefix>", server.own(target));
    let body = format!("<BucketLoggingStatus><LoggingEnabled>{enabled}</LoggingEnabled></BucketLoggingStatus>");
    with_md5(request("PUT", "/bucket?logging").body(body))
}

async fn write_reports(server: &Server, twice: bool) -> String {
    let cursor = InventoryCursor { bucket_scan: own_bucket_scan(server), ..InventoryCursor::default() };
    run_job(server, &WORKER, cursor.to_bytes(), twice).await
}

/// Returns the keys in the bucket `out` as the cluster has them, with the test's prefix in the names of buckets.
async fn delivered(server: &Server) -> Vec<String> {
    let keys = server.send(request("GET", "/out")).await.expect_status(200).elements("Key");
    keys.iter().map(|key| key.replace("/bucket/", &format!("/{}/", server.own("bucket")))).collect()
}

async fn read(server: &Server, key: &str) -> Answer {
    let target = format!("/out/{}", key.replace('=', "%3D"));
    server.send(request("GET", &target).header("x-amz-checksum-mode", "ENABLED")).await.expect_status(200)
}

fn md5(bytes: &[u8]) -> String {
    plinth_tests::hex(&md5::Md5::digest(bytes))
}

#[tokio::test]
async fn inventory_configurations_are_stored_listed_in_pages_and_deleted() {
    let server = Server::with_bucket().await;
    let good = inventory(&server, "a", "absent");
    for (status, code, from, to) in [
        (400, "IdMismatch", "<Id>a", "<Id>b"),
        (400, "InvalidS3DestinationBucket", "arn:aws:s3:::", ""),
        (400, "MalformedXML", "Weekly", "Hourly"),
        (400, "MalformedXML", "Size", "Colour"),
        (501, "NotImplemented", "CSV", "ORC"),
        (400, "MalformedXML", "<Format>", "<Encryption/><Format>"),
    ] {
        server.send(put_inventory("a", good.replace(from, to))).await.expect_error(status, code);
    }
    server.send(put_inventory("a%2Fb", good.clone())).await.expect_error(400, "InvalidArgument");
    for method in ["GET", "DELETE"] {
        server.send(request(method, "/bucket?inventory&id=a")).await.expect_error(404, "NoSuchConfiguration");
    }
    let ids: Vec<String> = (0..101).map(|number| format!("i{number:03}")).collect();
    for id in &ids {
        server.send(put_inventory(id, inventory(&server, id, "absent"))).await.expect_status(204);
    }
    let one = String::from_utf8(server.send(request("GET", "/bucket?inventory&id=i007")).await.body).unwrap();
    assert!(one.ends_with(&inventory(&server, "i007", "absent")["<InventoryConfiguration".len()..]), "{one}");
    let first = server.send(request("GET", "/bucket?inventory")).await;
    let next = format!("/bucket?inventory&continuation-token={}", first.element("NextContinuationToken").unwrap());
    let second = server.send(request("GET", &next)).await;
    assert_eq!([first.elements("Id"), second.elements("Id")].concat(), ids);
    assert_eq!([first, second].map(|page| page.element("IsTruncated").unwrap()), ["true", "false"]);
    server.send(request("DELETE", "/bucket?inventory&id=i007")).await.expect_status(204);
    server.send(request("GET", "/bucket?inventory&id=i007")).await.expect_status(404);
}

#[tokio::test]
async fn a_report_has_every_version_once_though_steps_are_repeated() {
    let server = std::sync::Arc::new(Server::with_bucket().await);
    server.send(request("PUT", "/out")).await.expect_status(200);
    put(&server, "a%20%22%0A", "v").await;
    enable_versions(&server).await;
    let marker = server.send(request("DELETE", "/bucket/a%20%22%0A")).await;
    // A file ends in the middle of this key.
    let mut writers = tokio::task::JoinSet::new();
    for server in std::iter::repeat_n(server.clone(), 40) {
        writers.spawn(async move {
            for _ in 0..25 {
                put(&server, "k", "v").await;
            }
        });
    }
    writers.join_all().await;
    server.send(put_inventory("a", inventory(&server, "a", "out"))).await.expect_status(204);
    assert_eq!(write_reports(&server, true).await, "1 reports written");
    let keys = delivered(&server).await;
    let [checksum, manifest, _, _, symlink] = &keys[..] else { panic!("{keys:?}") };
    assert!(checksum.ends_with("Z/manifest.checksum") && symlink.contains("/a/hive/dt="), "{keys:?}");
    let manifest = read(&server, manifest).await.body;
    assert_eq!(read(&server, checksum).await.text().trim(), md5(&manifest));
    let manifest: Value = serde_json::from_slice(&manifest).unwrap();
    assert_eq!(manifest["fileSchema"], "Bucket, Key, VersionId, IsLatest, IsDeleteMarker, Size, ETag");
    let (mut text, mut links) = (String::new(), String::new());
    for file in manifest["files"].as_array().unwrap() {
        let key = file["key"].as_str().unwrap();
        let content = read(&server, key).await.body;
        assert_eq!(*file, json!({"key": key, "size": content.len(), "MD5checksum": md5(&content)}));
        flate2::read::GzDecoder::new(&content[..]).read_to_string(&mut text).unwrap();
        links += &format!("s3://{}/{key}\n", server.own("out"));
    }
    assert_eq!(read(&server, symlink).await.body, links.as_bytes());
    let (lines, bucket): (Vec<&str>, _) = (text.lines().collect(), server.own("bucket"));
    let marker = marker.header("x-amz-version-id").unwrap();
    assert_eq!(lines[0], format!(r#""{bucket}","a+%22%0A","{marker}","true","true","","""#));
    assert_eq!(lines[1], format!(r#""{bucket}","a+%22%0A","","false","false","1","{}""#, md5(b"v")));
    assert_eq!((lines.len(), std::collections::BTreeSet::from_iter(&lines).len()), (1002, 1002));
    assert_eq!(lines.iter().filter(|line| line.contains(r#""true","false""#)).count(), 1);
}

#[tokio::test]
async fn a_report_tells_the_encryption_of_objects_and_has_that_of_its_configuration_or_its_bucket() {
    let named = "<Encryption><SSE-KMS><KeyId>named</KeyId></SSE-KMS></Encryption>";
    let plain = "<Encryption><SSE-S3></SSE-S3></Encryption>";
    for (element, key_id) in [("", Some("default")), (named, Some("named")), (plain, None)] {
        let server = Server::with_bucket().await;
        server.send(request("PUT", "/out")).await.expect_status(200);
        let default = crate::s3::encryption::configuration(&crate::s3::encryption::default("aws:kms", "default"));
        server.send(Request { target: "/out?encryption".into(), ..default }).await.expect_status(200);
        put(&server, "a", "v").await;
        let kms = request("PUT", "/bucket/b").header("x-amz-server-side-encryption", "aws:kms");
        server.send(kms).await.expect_status(200);
        let document = inventory(&server, "a", "out").replace("<Format>", &format!("{element}<Format>"));
        let document = document.replace(">ETag<", ">EncryptionStatus<").replace(">Size<", ">BucketKeyStatus<");
        server.send(put_inventory("a", document)).await.expect_status(204);
        assert!(server.send(request("GET", "/bucket?inventory&id=a")).await.text().contains(element));
        assert_eq!(write_reports(&server, false).await, "1 reports written");
        let mut text = String::new();
        for key in delivered(&server).await.iter().filter(|key| key.ends_with(".gz")) {
            let file = read(&server, key).await;
            assert_eq!(file.header("x-amz-server-side-encryption-aws-kms-key-id"), key_id);
            assert!(file.header("etag").unwrap().contains(&md5(&file.body)));
            flate2::read::GzDecoder::new(&file.body[..]).read_to_string(&mut text).unwrap();
        }
        assert!(text.contains(r#""SSE-S3","DISABLED""#) && text.contains(r#""SSE-KMS","ENABLED""#), "{text}");
    }
}

#[tokio::test]
async fn a_weekly_report_is_written_once_and_none_whose_files_were_replaced() {
    let server = Server::with_bucket().await;
    server.send(request("PUT", "/out")).await.expect_status(200);
    put(&server, "k", "v").await;
    server.send(put_inventory("a", inventory(&server, "a", "out"))).await.expect_status(204);
    let (progress, mut bucket_scan) = (Progress::default(), own_bucket_scan(&server));
    let step =
        async |cursor: InventoryCursor| match WORKER.step(&server.client, Some(cursor.to_bytes()), &progress).await {
            Ok(plinth_jobs::Step { next: Next::GoOn(next), .. }) => InventoryCursor::decode(&next).unwrap(),
            other => panic!("{other:?}"),
        };
    // As the daily job, when it has come to this bucket.
    (bucket_scan.bucket, bucket_scan.is_inside) = (bucket_scan.only.take(), true);
    let first = InventoryCursor { bucket_scan, ..InventoryCursor::default() };
    let listed = step(step(first.clone()).await).await;
    let file = format!("/out/{}", delivered(&server).await[0]);
    server.send(request("PUT", &file).body("forged")).await.expect_status(200);
    assert_eq!((step(listed).await.failed, delivered(&server).await.len()), (1, 1));
    assert_eq!(step(step(step(first.clone()).await).await).await.written, 1);
    let again = step(first).await;
    assert_eq!((again.report, again.after.as_deref()), (None, Some("a")));
}

#[tokio::test]
async fn nothing_is_delivered_where_its_account_or_its_author_may_not_write() {
    let server = Server::with_bucket().await;
    put(&server, "k", "v").await;
    // The destination appears later, in another account.
    let unnamed = inventory(&server, "a", "out");
    server.send(put_inventory("a", unnamed.clone())).await.expect_status(204);
    server.send_as(OTHER_KEY, request("PUT", "/out")).await.expect_status(200);
    let named = unnamed.replace("<Format>", &format!("<AccountId>{}</AccountId><Format>", server.own("account-2")));
    server.send(put_inventory("a", named.clone())).await.expect_error(403, "AccessDenied");
    let first = plinth_iam::directory::account_id(&server.own("account-1"));
    let allow = json!({"Effect": "Allow", "Principal": {"AWS": first}, "Action": "s3:PutObject",
        "Resource": server.s3_arn("out/inv/*")});
    let share = request("PUT", "/out?policy").body(policy(allow));
    server.send_as(OTHER_KEY, share).await.expect_status(204);
    assert!(write_reports(&server, false).await.ends_with("has another owner"), "it must not read the listing");
    server.send(put_inventory("a", unnamed)).await.expect_error(400, "InvalidS3DestinationBucket");
    server.send(put_logging(&server, "out")).await.expect_error(400, "InvalidTargetBucketForLogging");
    server.send(put_logging(&server, "absent")).await.expect_error(400, "InvalidTargetBucketForLogging");
    server.send(put_inventory("a", named)).await.expect_status(204);
    assert_eq!(write_reports(&server, false).await, "1 reports written");
    server.send_as(OTHER_KEY, request("DELETE", "/out?policy")).await.expect_status(204);
    assert!(write_reports(&server, false).await.starts_with("0 reports written, 1 failed"));
    assert_eq!(server.send_as(OTHER_KEY, request("GET", "/out")).await.elements("Key").len(), 4);
    // Within an account, whoever configures a delivery must be able to write its objects.
    server.send(request("PUT", "/own")).await.expect_status(200);
    let all = [server.s3_arn("bucket"), server.s3_arn("bucket/*")];
    let user = server.user_with("account-1", "u", json!({"Effect": "Allow", "Action": "s3:*", "Resource": all})).await;
    let configure = |target| put_inventory("b", inventory(&server, "b", target));
    for ask in [put_logging(&server, "own"), configure("own"), configure("absent")] {
        server.send_as(&user, ask).await.expect_error(403, "AccessDenied");
    }
    let of = |target, account| {
        let named = format!("<AccountId>{}</AccountId><Format>", server.own(account));
        put_inventory("b", inventory(&server, "b", target).replace("<Format>", &named))
    };
    let user = server.user_with("account-1", "v", json!({"Effect": "Allow", "Action": "s3:*", "Resource": "*"})).await;
    server.send_as(&user, of("absent", "account-1")).await.expect_status(204);
    server.send_as(&user, of("absent", "account-2")).await.expect_error(403, "AccessDenied");
    for guess in ["account-1", "account-2"] {
        server.send(of("out", guess)).await.expect_error(403, "AccessDenied");
    }
}

#[tokio::test]
async fn requests_are_logged_in_the_format_of_aws_without_their_secrets() {
    let server = Server::start_with(|config| config.access_log_every = Duration::from_millis(50)).await;
    for bucket in ["/bucket", "/out"] {
        server.send(request("PUT", bucket)).await.expect_status(200);
    }
    assert_eq!(server.send(request("GET", "/bucket?logging")).await.element("LoggingEnabled"), None);
    server.send(put_logging(&server, "out")).await.expect_status(200);
    let stored = put(&server, "a%20b", "12345").await;
    let ask = request("GET", "/bucket/a%20b").header("range", "bytes=1-2").header("user-agent", "a \"b\"");
    server.send(ask.header("referer", "http://h/p?X-Amz-Signature=secret")).await.expect_status(206);
    server.send_as(ANONYMOUS, request("GET", "/bucket/k?x-amz-meta-a=secret")).await.expect_status(403);
    assert_eq!(server.send(request("GET", "/bucket?logging")).await.element("TargetPrefix").unwrap(), "log/");
    let counted = async |what: &str, lines| {
        let name = format!("plinth_s3_access_log_{what}_lines_total");
        let wait = async {
            while server.gauge(&name) < lines {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), wait).await.expect(what);
    };
    counted("delivered", 4).await;
    let mut text = String::new();
    for key in delivered(&server).await {
        text += &read(&server, &key).await.text();
    }
    let line = |part: &str| text.lines().find(|line| line.contains(part)).unwrap_or_else(|| panic!("{part}: {text}"));
    let fields: Vec<&str> = line(" REST.PUT.OBJECT ").split(' ').collect();
    assert_eq!(
        (fields.len(), &fields[..2], &fields[3..5]),
        (29, &["account-1", "bucket"][..], &["+0000]", "127.0.0.1"][..])
    );
    assert!(fields[5].ends_with(":root") && Some(fields[6]) == stored.header("x-amz-request-id"), "{text}");
    assert_eq!(fields[8..16].join(" "), "a%20b \"PUT /bucket/a%20b HTTP/1.1\" 200 - - 5");
    assert_eq!(fields[22..25], ["SigV4", "-", "AuthHeader"]);
    assert!(line(" 206 - 2 5 ").contains(" \"http://h/p?X-Amz-Signature=XXXX\" \"a %22b%22\" - "));
    assert!(line(" 403 AccessDenied ").contains(" 127.0.0.1 - ") && !text.contains("secret"), "{text}");
    let deny =
        json!({"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": server.s3_arn("out/*")});
    server.send(request("PUT", "/out?policy").body(policy(deny))).await.expect_status(204);
    server.send(with_md5(request("PUT", "/bucket?logging").body("<BucketLoggingStatus/>"))).await.expect_status(200);
    counted("dropped", 1).await;
    assert_eq!(server.send(request("GET", "/bucket?logging")).await.element("LoggingEnabled"), None);
}
