//! Tests of S3 lifecycle rules: their configuration, the response headers that announce expiry, and the lifecycle job's
//! deletions.

use crate::s3::callers::with_md5;
use crate::s3::client::{Answer, Server, request};
use crate::s3::cluster::Asked;
use bytes::Bytes;
use plinth_jobs::{LifecycleWorker, Next, Progress, Worker};
use plinth_protocol::bucket::lifecycle::{BucketScanCursor, LifecycleCursor};
use plinth_protocol::meta::{Command, JobCommand};
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::wire::Wire;
use std::time::Duration;

/// With days of a millisecond, one has passed when a job begins, and two thousand million have not.
const SOON: &str = "<Expiration><Days>1</Days></Expiration>";
const LATE: &str = "<Expiration><Days>2000000000</Days></Expiration>";
const NONCURRENT: &str =
    "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>";
const ABORT: &str =
    "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>";
const TAG: &str = "<Tag><Key>k</Key><Value>v</Value></Tag>";

fn rule(id: &str, filter: &str, actions: &str) -> String {
    format!("<Rule><ID>{id}</ID><Filter>{filter}</Filter><Status>Enabled</Status>{actions}</Rule>")
}

async fn put_rules(server: &Server, rules: &str) -> Answer {
    let body = format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>");
    server.send(with_md5(request("PUT", "/bucket?lifecycle").body(body))).await
}

pub async fn put(server: &Server, key: &str, body: &str) -> Answer {
    server.send(request("PUT", &format!("/bucket/{key}")).body(body)).await.expect_status(200)
}

pub async fn enable_versions(server: &Server) {
    let body = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    server.send(with_md5(request("PUT", "/bucket?versioning").body(body))).await.expect_status(200);
}

/// The way through the test's bucket alone: other tests share the cluster.
pub fn own_bucket_scan(server: &Server) -> BucketScanCursor {
    BucketScanCursor { only: Some(server.own("bucket")), ..BucketScanCursor::default() }
}

/// Does a job to its end and returns its result. With `twice`, each step is done again from the same cursor, as after a crash.
pub async fn run_job(server: &Server, worker: &dyn Worker, mut cursor: Bytes, twice: bool) -> String {
    let progress = Progress::default();
    loop {
        if twice {
            worker.step(&server.client, Some(cursor.clone()), &progress).await.unwrap();
        }
        match worker.step(&server.client, Some(cursor), &progress).await.unwrap().next {
            Next::GoOn(next) => cursor = next,
            Next::Done(result) | Next::Partial(result) => return result,
        }
    }
}

async fn apply_rules(server: &Server, twice: bool) -> String {
    // This is the time that is to pass, not a state that is waited for.
    tokio::time::sleep(Duration::from_millis(10)).await;
    let cursor = LifecycleCursor { bucket_scan: own_bucket_scan(server), ..LifecycleCursor::default() };
    run_job(server, &LifecycleWorker { day_ms: 1 }, cursor.to_bytes(), twice).await
}

async fn versions(server: &Server) -> Vec<String> {
    server.send(request("GET", "/bucket?versions")).await.expect_status(200).elements("VersionId")
}

fn version_of(answer: Answer) -> String {
    answer.header("x-amz-version-id").expect("a version").to_owned()
}

#[tokio::test]
async fn lifecycle_rules_come_back_as_they_were_sent() {
    let server = Server::with_bucket().await;
    let get = || server.send(request("GET", "/bucket?lifecycle"));
    get().await.expect_error(404, "NoSuchLifecycleConfiguration");
    let and = format!("<And><Prefix></Prefix>{TAG}<ObjectSizeGreaterThan>0</ObjectSizeGreaterThan></And>");
    let date = "<Expiration><Date>2031-01-01T00:00:00.000Z</Date></Expiration>";
    let with_filters = rule("a", "", ABORT) + &rule("b", &and, date) + &rule("c", TAG, NONCURRENT);
    let with_prefix = format!("<Rule><ID>a</ID><Prefix> a&amp;</Prefix><Status>Disabled</Status>{SOON}</Rule>");
    let minimum = "x-amz-transition-default-minimum-object-size";
    for rules in [with_filters, with_prefix] {
        assert_eq!(
            put_rules(&server, &rules).await.expect_status(200).header(minimum),
            Some("all_storage_classes_128K")
        );
        assert!(get().await.text().ends_with(&format!("/\">{rules}</LifecycleConfiguration>")), "{rules}");
    }
    let body = format!("<LifecycleConfiguration>{}</LifecycleConfiguration>", rule("", "", SOON).repeat(1000));
    let ask = || request("PUT", "/bucket?lifecycle").body(body.clone());
    server.send(ask()).await.expect_status(400);
    server.send(with_md5(ask()).header(minimum, "small")).await.expect_error(400, "InvalidRequest");
    server.send(with_md5(ask()).header(minimum, "varies_by_storage_class")).await.expect_status(200);
    let answer = get().await;
    assert_eq!((answer.header(minimum), answer.elements("ID").len()), (Some("varies_by_storage_class"), 1000));
    for _ in 0..2 {
        server.send(request("DELETE", "/bucket?lifecycle")).await.expect_status(204);
    }
    get().await.expect_error(404, "NoSuchLifecycleConfiguration");
}

#[tokio::test]
async fn wrong_lifecycle_rules_get_the_codes_of_aws_and_nothing_is_stored() {
    let server = Server::with_bucket().await;
    let expiration = |inner: &str| rule("a", "", &format!("<Expiration>{inner}</Expiration>"));
    let markers = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
    let sizes = "<And><ObjectSizeGreaterThan>5</ObjectSizeGreaterThan><ObjectSizeLessThan>5</ObjectSizeLessThan></And>";
    let cases = [
        ("MalformedXML", String::new()),
        ("MalformedXML", rule("", "", SOON).repeat(1001)),
        ("MalformedXML", rule("a", "", SOON).replace("Enabled", "enabled")),
        ("MalformedXML", rule("a", "", SOON).replace("<Filter></Filter>", "")),
        ("MalformedXML", rule("a", "logs/", SOON)),
        ("MalformedXML", rule("a", "<And>logs/</And>", SOON)),
        ("MalformedXML", rule("a", &format!("<Prefix>p</Prefix>{TAG}"), SOON)),
        ("MalformedXML", expiration("<Days>1</Days><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker>")),
        ("MalformedXML", expiration("<Date>20200101</Date>")),
        ("InvalidArgument", expiration("<Date>2030-01-01T01:00:00Z</Date>")),
        ("InvalidArgument", expiration("<Days>0</Days>")),
        ("InvalidArgument", rule(&"a".repeat(256), "", SOON)),
        ("InvalidArgument", rule("a", "", SOON).repeat(2)),
        ("InvalidRequest", rule("a", "", "")),
        ("InvalidRequest", rule("a", TAG, ABORT)),
        ("InvalidRequest", rule("a", TAG, markers)),
        ("InvalidRequest", rule("a", sizes, SOON)),
        ("InvalidRequest", rule("a", &format!("<And>{TAG}{TAG}</And>"), SOON)),
        ("InvalidRequest", rule("a", "", SOON) + &rule("b", "", SOON).replace("Filter", "Prefix")),
        ("MalformedXML", rule("a", "", "<Transition><Days>1</Days></Transition>")),
        (
            "InvalidStorageClass",
            rule("a", "", "<Transition><Days>1</Days><StorageClass>GLACIER</StorageClass></Transition>"),
        ),
        (
            "InvalidStorageClass",
            rule("a", "", "<Transition><Days>1</Days><StorageClass>STANDARD_IA</StorageClass></Transition>"),
        ),
        ("NotImplemented", rule("a", "<Not><Prefix>keep/</Prefix></Not>", SOON)),
    ];
    for (code, rules) in cases {
        assert_eq!(put_rules(&server, &rules).await.element("Code").as_deref(), Some(code), "{rules}");
    }
    server.send(request("GET", "/bucket?lifecycle")).await.expect_status(404);
}

#[tokio::test]
async fn answers_tell_the_earliest_expiry_and_abort() {
    let server = Server::with_bucket().await;
    let rules =
        rule("late", "<Prefix>a</Prefix>", LATE) + &rule("a \"day\"", "<Prefix>a</Prefix>", &[SOON, ABORT].concat());
    put_rules(&server, &rules).await.expect_status(200);
    let midnights = || {
        let seconds = (server.client.now().millis() / DAY_MS + 2) * DAY_MS / 1000;
        let date = time::OffsetDateTime::from_unix_timestamp(seconds as i64).unwrap();
        date.format(&time::format_description::well_known::Rfc2822).unwrap().replace("+0000", "GMT")
    };
    let first = midnights();
    let created = server.send(request("POST", "/bucket/a2?uploads")).await;
    let target = format!("/bucket/a2?uploadId={}", created.element("UploadId").unwrap());
    let etag = server.send(request("PUT", &format!("{target}&partNumber=1")).body("v")).await;
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", etag.header("etag").unwrap());
    let listed = server.send(request("GET", &target)).await;
    let answers = [
        put(&server, "a", "v").await,
        server.send(request("GET", "/bucket/a")).await,
        server.send(request("HEAD", "/bucket/a")).await,
        server.send(request("PUT", "/bucket/a1").header("x-amz-copy-source", "/bucket/a")).await,
        server
            .send(request("POST", &target).body(format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>")))
            .await,
    ];
    // The test may run at midnight.
    let dates = [first, midnights()];
    let wanted = dates.clone().map(|date| format!("expiry-date=\"{date}\", rule-id=\"a %22day%22\""));
    for answer in answers {
        assert!(wanted.iter().any(|wanted| answer.header("x-amz-expiration") == Some(wanted)), "{answer:?}");
    }
    for answer in [created, listed] {
        assert!(dates.iter().any(|date| answer.header("x-amz-abort-date") == Some(date)), "{answer:?}");
        assert_eq!(answer.header("x-amz-abort-rule-id"), Some("a %22day%22"));
    }
    assert_eq!(put(&server, "b", "v").await.header("x-amz-expiration"), None);
    assert_eq!(server.send(request("GET", "/bucket/a?versionId=null")).await.header("x-amz-expiration"), None);
}

#[tokio::test]
async fn the_lifecycle_job_deletes_what_filters_select_and_aborts_uploads() {
    let server = Server::with_bucket().await;
    for (key, body) in
        [("a/1", ""), ("a/b/1", ""), ("late", ""), ("off", ""), ("s/large", "1234"), ("s/small", "123"), ("t", "")]
    {
        put(&server, key, body).await;
    }
    server.send(request("PUT", "/bucket/tagged").header("x-amz-tagging", "k=v&l=w").body("")).await.expect_status(200);
    for key in ["a/upload", "late"] {
        server.send(request("POST", &format!("/bucket/{key}?uploads"))).await.expect_status(200);
    }
    let rules = [
        rule("1", "<Prefix>a/</Prefix>", &[SOON, ABORT].concat()),
        rule("2", "<Prefix>a/b/</Prefix>", LATE),
        rule("3", "<Prefix>late</Prefix>", LATE),
        rule("4", "", &[SOON, ABORT].concat()).replace("Enabled", "Disabled"),
        rule("5", "<And><Prefix>s/</Prefix><ObjectSizeGreaterThan>3</ObjectSizeGreaterThan></And>", SOON),
        rule("6", &format!("<And><Prefix>t</Prefix>{TAG}</And>"), SOON),
    ];
    put_rules(&server, &rules.concat()).await.expect_status(200);
    assert_eq!(apply_rules(&server, false).await, "4 versions expired, 1 uploads aborted");
    assert_eq!(server.keys().await, ["late", "off", "s/small", "t"]);
    assert_eq!(server.send(request("GET", "/bucket?uploads")).await.elements("Key"), ["late"]);
}

#[tokio::test]
async fn a_key_with_more_versions_than_a_page_keeps_its_newest_though_steps_are_repeated() {
    let server = std::sync::Arc::new(Server::with_bucket().await);
    enable_versions(&server).await;
    let mut writers = tokio::task::JoinSet::new();
    for server in std::iter::repeat_n(server.clone(), 35) {
        writers.spawn(async move {
            for _ in 0..30 {
                put(&server, "k", "v").await;
            }
        });
    }
    writers.join_all().await;
    put(&server, "z", "v").await;
    server.send(request("DELETE", "/bucket/z")).await.expect_status(204);
    let newest = versions(&server).await[..3].to_vec();
    let keep = NONCURRENT
        .replace("</NoncurrentDays>", "</NoncurrentDays><NewerNoncurrentVersions>2</NewerNoncurrentVersions>");
    let markers = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
    let rules = rule("k", "", &keep) + &rule("z", "<Prefix>z</Prefix>", &[markers, NONCURRENT].concat());
    put_rules(&server, &rules).await.expect_status(200);
    apply_rules(&server, true).await;
    assert_eq!(versions(&server).await, newest);
}

#[tokio::test]
async fn expiry_spares_what_has_changed_since_it_was_judged() {
    let is_expiry = |asked: &Asked| matches!(asked, Asked::Commit(Command::Job(JobCommand::Expire(_))));
    let server = Server::with_bucket().await;
    let other = server.second_gateway().await;
    for key in ["replaced", "same"] {
        put(&server, key, "old").await;
    }
    put_rules(&server, &rule("a", "", SOON)).await.expect_status(200);
    server.wire.hold(is_expiry);
    tokio::join!(apply_rules(&server, false), async {
        server.wire.holds().await;
        put(&other, "replaced", "new").await;
        server.wire.heal();
    });
    assert_eq!(server.keys().await, ["replaced"]);
    server.wire.hold(is_expiry);
    tokio::join!(apply_rules(&server, false), async {
        server.wire.holds().await;
        put_rules(&other, &rule("a", "", LATE)).await.expect_status(200);
        server.wire.heal();
    });
    assert_eq!(server.keys().await, ["replaced"], "the rule that judged it is gone");
}

#[tokio::test]
async fn no_lifecycle_rule_removes_a_locked_version() {
    let server = Server::start().await;
    server.send(request("PUT", "/bucket").header("x-amz-bucket-object-lock-enabled", "true")).await.expect_status(200);
    let until = ("x-amz-object-lock-retain-until-date", "2099-01-01T00:00:00Z");
    let locks: [&[(&str, &str)]; 4] = [
        &[("x-amz-object-lock-mode", "COMPLIANCE"), until],
        &[("x-amz-object-lock-mode", "GOVERNANCE"), until],
        &[("x-amz-object-lock-legal-hold", "ON")],
        &[],
    ];
    let mut made = Vec::new();
    for (index, lock) in locks.iter().enumerate() {
        // One noncurrent version and one current one.
        for _ in 0..2 {
            let ask = with_md5(request("PUT", &format!("/bucket/k{index}")).body("v"));
            let ask = lock.iter().fold(ask, |ask, (name, value)| ask.header(name, value));
            made.push((index, version_of(server.send(ask).await.expect_status(200))));
        }
    }
    // This one gets its hold only after it has been judged.
    let late = version_of(put(&server, "k4", "v").await);
    put(&server, "k4", "v").await;
    put_rules(&server, &rule("all", "", &[SOON, NONCURRENT].concat())).await.expect_status(200);
    server.wire.hold(|asked| matches!(asked, Asked::Commit(Command::Job(JobCommand::Expire(_)))));
    tokio::join!(apply_rules(&server, false), async {
        server.wire.holds().await;
        let ask = request("PUT", &format!("/bucket/k4?legal-hold&versionId={late}"));
        server.send(with_md5(ask.body("<LegalHold><Status>ON</Status></LegalHold>"))).await.expect_status(200);
        server.wire.heal();
    });
    made.push((4, late));
    apply_rules(&server, false).await;
    assert!(server.keys().await.is_empty(), "a lock does not keep a version current");
    for (index, version) in made {
        let status = server.send(request("GET", &format!("/bucket/k{index}?versionId={version}"))).await.status;
        assert_eq!(status, if index == 3 { 404 } else { 200 }, "k{index}");
    }
    assert_eq!(versions(&server).await.len(), 7 + 4, "each key that has a version has one marker");
}

#[tokio::test]
async fn rules_that_must_be_fetched_count_against_the_callers_bandwidth() {
    use plinth_protocol::iam::{AccountLimits, AccountRow, Edit, Entity};
    let server = Server::with_bucket().await;
    put(&server, "k", "").await;
    let rules: String = (0..100).map(|number| rule(&format!("{number:0250}"), "", LATE)).collect();
    put_rules(&server, &rules).await.expect_status(200);
    let limits = AccountLimits { bytes_per_s: Some(10_000), ..AccountRow::new(0).limits };
    server.edit("account-1", vec![Edit::Put(Entity::Account(AccountRow { limits, ..AccountRow::new(0) }))]).await;
    let (other, start) = (server.second_gateway().await, tokio::time::Instant::now());
    for _ in 0..2 {
        other.send(request("HEAD", "/bucket/k")).await.expect_status(200);
    }
    // The rules are worth 2.5 s, of which one is free.
    assert!(start.elapsed() >= Duration::from_millis(1_500));
}
