//! Tests of authorisation for every S3 operation in the gateway's table (`OPERATIONS`): each needs its own IAM action
//! and no other, and refuses all unauthorised callers alike.

use crate::s3::callers::{ANONYMOUS, block, ownership, policy, with_md5};
use crate::s3::client::{Answer, OTHER_KEY, Request, Server, request};
use crate::s3::cluster::Asked;
use plinth_gateway::support::{Authentication, Level, OPERATIONS, Operation, OperationRow};
use plinth_protocol::meta::Query;
use serde_json::json;

/// The ETag of `v`.
const ETAG: &str = "9e3669d19b675bd57058fd4664205d2a";

/// The operations that are not named like their actions, as AWS's reference has them.
const ACTIONS: &[(&str, &str)] = &[
    ("ListBuckets", "ListAllMyBuckets"),
    ("HeadBucket", "ListBucket"),
    ("ListObjects", "ListBucket"),
    ("ListObjectsV2", "ListBucket"),
    ("ListObjectVersions", "ListBucketVersions"),
    ("DeleteBucketTagging", "PutBucketTagging"),
    ("GetObjectLockConfiguration", "GetBucketObjectLockConfiguration"),
    ("PutObjectLockConfiguration", "PutBucketObjectLockConfiguration"),
    ("GetBucketLifecycleConfiguration", "GetLifecycleConfiguration"),
    ("PutBucketLifecycleConfiguration", "PutLifecycleConfiguration"),
    ("DeleteBucketLifecycle", "PutLifecycleConfiguration"),
    ("GetBucketInventoryConfiguration", "GetInventoryConfiguration"),
    ("PutBucketInventoryConfiguration", "PutInventoryConfiguration"),
    ("DeleteBucketInventoryConfiguration", "PutInventoryConfiguration"),
    ("GetBucketEncryption", "GetEncryptionConfiguration"),
    ("PutBucketEncryption", "PutEncryptionConfiguration"),
    ("DeleteBucketEncryption", "PutEncryptionConfiguration"),
    ("GetBucketReplication", "GetReplicationConfiguration"),
    ("PutBucketReplication", "PutReplicationConfiguration"),
    ("DeleteBucketReplication", "PutReplicationConfiguration"),
    ("UpdateReplica", "ReplicateObject"),
    ("ListMultipartUploads", "ListBucketMultipartUploads"),
    ("DeleteObjects", "DeleteObject"),
    ("CopyObject", "PutObject"),
    ("RenameObject", "PutObject"),
    ("Commit", "PutObject"),
    ("HeadObject", "GetObject"),
    ("GetBucketCors", "GetBucketCORS"),
    ("PutBucketCors", "PutBucketCORS"),
    ("DeleteBucketCors", "PutBucketCORS"),
    ("CreateMultipartUpload", "PutObject"),
    ("UploadPart", "PutObject"),
    ("UploadPartCopy", "PutObject"),
    ("CompleteMultipartUpload", "PutObject"),
    ("ListParts", "ListMultipartUploadParts"),
    ("DeleteBucketOwnershipControls", "PutBucketOwnershipControls"),
    ("GetBucketNotificationConfiguration", "GetBucketNotification"),
    ("PutBucketNotificationConfiguration", "PutBucketNotification"),
    ("GetPublicAccessBlock", "GetBucketPublicAccessBlock"),
    ("PutPublicAccessBlock", "PutBucketPublicAccessBlock"),
    ("DeletePublicAccessBlock", "PutBucketPublicAccessBlock"),
    ("GetBucketAccelerateConfiguration", "GetAccelerateConfiguration"),
    ("GetBucketAnalyticsConfiguration", "GetAnalyticsConfiguration"),
    ("GetBucketMetricsConfiguration", "GetMetricsConfiguration"),
    ("GetBucketIntelligentTieringConfiguration", "GetIntelligentTieringConfiguration"),
];

/// What a PUT of a subresource sends.
const DOCUMENTS: &[(&str, &str)] = &[
    ("versioning", "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"),
    ("tagging", "<Tagging><TagSet><Tag><Key>k</Key><Value>v</Value></Tag></TagSet></Tagging>"),
    (
        "lifecycle",
        "<LifecycleConfiguration><Rule><Filter/><Status>Disabled</Status><Expiration><Days>1</Days></Expiration></Rule>\
        </LifecycleConfiguration>",
    ),
    ("logging", "<BucketLoggingStatus/>"),
    // Its document names a bucket of the test.
    ("inventory", ""),
    (
        "object-lock",
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>",
    ),
    (
        "retention",
        "<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>2999-01-01T00:00:00Z</RetainUntilDate></Retention>",
    ),
    ("notification", "<NotificationConfiguration/>"),
    ("legal-hold", "<LegalHold><Status>OFF</Status></LegalHold>"),
];

/// Returns the rows whose requests are signed in their heads. `forms.rs` and `cors.rs` test the others.
fn rows() -> impl Iterator<Item = &'static OperationRow> {
    OPERATIONS.iter().filter(|row| !matches!(row.operation, Some(Operation::PostObject | Operation::Preflight)))
}

/// Returns every action that a row needs, each with its resource.
fn needs(server: &Server, row: &OperationRow) -> Vec<(String, String)> {
    let action = match row.operation {
        Some(_) => format!("s3:{}", ACTIONS.iter().find(|(name, _)| *name == row.name).map_or(row.name, |pair| pair.1)),
        None => row.needs.action.to_string(),
    };
    let resource = match (row.level, row.operation) {
        (Level::Service, _) => "*".to_owned(),
        (_, Some(Operation::CreateBucket | Operation::DeleteBucket)) => server.s3_arn("empty"),
        (Level::Object, _) | (_, Some(Operation::DeleteObjects | Operation::Commit)) => server.s3_arn("bucket/k"),
        (Level::Bucket, _) => server.s3_arn("bucket"),
    };
    let read = match row.operation {
        Some(Operation::CopyObject | Operation::UploadPartCopy) => Some("bucket/source"),
        Some(Operation::GetObjectAttributes) => Some("bucket/k"),
        _ => None,
    };
    let read = read.map(|path| ("s3:GetObject".into(), server.s3_arn(path)));
    let delivers = row.operation == Some(Operation::PutBucketInventoryConfiguration);
    let write = delivers.then(|| ("s3:PutObject".into(), server.s3_arn("bucket/inv/*")));
    let list = delivers.then(|| ("s3:ListBucketVersions".into(), server.s3_arn("bucket")));
    [(action, resource)].into_iter().chain(read).chain(write).chain(list).collect()
}

/// A request that the bucket's owner would succeed with.
fn request_of(server: &Server, row: &OperationRow, key: &str, upload: &str) -> Request {
    use Operation::*;
    let path = match (row.level, row.operation) {
        (Level::Service, _) => "/".to_owned(),
        (_, Some(CreateBucket | DeleteBucket)) => "/empty".to_owned(),
        (Level::Bucket, _) => "/bucket".to_owned(),
        (Level::Object, _) => format!("/bucket/{key}"),
    };
    let query = match (row.subresource, row.parameter) {
        (Some("uploadId"), _) if row.method == "PUT" => format!("?partNumber=1&uploadId={upload}"),
        (Some("uploadId"), _) => format!("?uploadId={upload}"),
        (Some("inventory"), _) => "?inventory&id=a".to_owned(),
        (Some(name), _) => format!("?{name}"),
        (None, Some((name, value))) => format!("?{name}={value}"),
        (None, None) => String::new(),
    };
    let ask = request(row.method, &format!("{path}{query}"));
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{ETAG}</ETag></Part>");
    match row.operation {
        Some(PutObject | UploadPart) => ask.body("v"),
        Some(CopyObject | UploadPartCopy) => ask.header("x-amz-copy-source", "/bucket/source"),
        Some(DeleteObjects) => with_md5(ask.body(format!("<Delete><Object><Key>{key}</Key></Object></Delete>"))),
        Some(CompleteMultipartUpload) => ask.body(format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>")),
        Some(PutBucketCors) => with_md5(ask.body(crate::s3::cors::ANY_PAGE)),
        Some(PutBucketWebsite) => with_md5(ask.body(crate::s3::websites::website(""))),
        Some(PutBucketRequestPayment) => with_md5(ask.body(payer("BucketOwner"))),
        Some(PutBucketEncryption) => {
            crate::s3::encryption::configuration(&crate::s3::encryption::default("AES256", ""))
        }
        Some(UpdateObjectEncryption) => with_md5(ask.body(crate::s3::encryption::object_encryption("a"))),
        Some(RenameObject) => ask.header("x-amz-rename-source", "source"),
        Some(Commit) => with_md5(
            ask.body(format!("<Commit><Put><Key>{key}</Key><UploadId>{upload}</UploadId>{part}</Put></Commit>")),
        )
        .header("x-plinth-commit-version", "1")
        .header("x-amz-client-token", "once"),
        Some(GetObjectAttributes) => ask.header("x-amz-object-attributes", "ETag"),
        Some(PutBucketAcl | PutObjectAcl) => ask.header("x-amz-acl", "private"),
        Some(PutBucketInventoryConfiguration) => ask.body(crate::s3::deliveries::inventory(server, "a", "bucket")),
        Some(PutBucketPolicy) => ask.body(idle_policy(server)),
        Some(PutPublicAccessBlock) => ask.body(block("BlockPublicAcls")),
        Some(PutBucketOwnershipControls) => ask.body(ownership("ObjectWriter")),
        None if row.header.is_some() => row.header.iter().fold(ask, |ask, name| ask.header(name, "x")),
        _ => match DOCUMENTS.iter().find(|(name, _)| row.method == "PUT" && row.subresource == Some(name)) {
            Some((_, document)) => with_md5(ask.body(*document)),
            None => ask,
        },
    }
}

/// Has the owner put the document that a row reads.
async fn configure(server: &Server, row: &OperationRow) {
    let is_put = |put: &&OperationRow| (put.method, put.level, put.subresource) == ("PUT", row.level, row.subresource);
    let has_document = DOCUMENTS.iter().any(|(name, _)| row.subresource == Some(name));
    if let Some(put) = OPERATIONS.iter().find(is_put).filter(|_| has_document && row.method != "PUT") {
        let answer = server.send(request_of(server, put, "k", "")).await;
        assert!(answer.status < 300, "{}: {}", put.name, answer.text());
    }
}

fn payer(name: &str) -> String {
    format!("<RequestPaymentConfiguration><Payer>{name}</Payer></RequestPaymentConfiguration>")
}

fn idle_policy(server: &Server) -> String {
    policy(json!({"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": server.s3_arn("bucket/unused")}))
}

/// Makes all that the requests name, and returns the upload's id.
async fn fill(server: &Server) -> String {
    server.set_cors(crate::s3::cors::ANY_PAGE).await;
    server.set_website(&crate::s3::websites::website("")).await;
    for path in ["/bucket/k", "/bucket/source"] {
        server.send(request("PUT", path).body("v")).await.expect_status(200);
    }
    server.send(request("PUT", "/bucket?policy").body(idle_policy(server))).await.expect_status(204);
    let upload = server.send(request("POST", "/bucket/k?uploads")).await.element("UploadId").expect("an id");
    server
        .send(request("PUT", &format!("/bucket/k?partNumber=1&uploadId={upload}")).body("v"))
        .await
        .expect_status(200);
    upload
}

/// DeleteObjects tells a user of the bucket's account of the denial key by key.
fn is_denied(row: &OperationRow, answer: &Answer) -> bool {
    if row.operation != Some(Operation::DeleteObjects) {
        return answer.status == 403;
    }
    answer.status == 200
        && answer.element("Code").as_deref() == Some("AccessDenied")
        && !answer.text().contains("<Deleted>")
}

#[tokio::test]
async fn p1_all_other_actions_and_resources_together_open_no_route_and_touch_nothing() {
    let server = Server::with_bucket().await;
    server.send(request("PUT", "/empty")).await.expect_status(200);
    let upload = fill(&server).await;
    let user = server.user_with("account-1", "u", json!({"Effect": "Allow", "Action": "*", "Resource": "*"})).await;
    for row in rows() {
        for (action, resource) in needs(&server, row) {
            let mut all_else = vec![json!({"Effect": "Allow", "NotAction": action, "Resource": "*"})];
            all_else.extend(row.operation.map(|_| json!({"Effect": "Allow", "Action": "*", "NotResource": resource})));
            server.set_user("account-1", "u", all_else.into()).await;
            let (answer, asked) = server.watch(&user, request_of(&server, row, "k", &upload)).await;
            assert_eq!((is_denied(row, &answer), asked), (true, vec![]), "{} without {action}", row.name);
        }
    }
}

#[tokio::test]
async fn p1_every_route_obeys_a_denial_on_each_key_that_all_requests_have() {
    let server = Server::with_bucket().await;
    server.send(request("PUT", "/empty")).await.expect_status(200);
    let upload = fill(&server).await;
    let all = json!({"Effect": "Allow", "Action": "*", "Resource": "*"});
    let user = server.user_with("account-1", "u", all.clone()).await;
    let with_headers = |ask: Request| ask.header("referer", "https://a.test/").header("user-agent", "test");
    let mut present = 0;
    for key in plinth_iam::policy::CONDITION_KEYS.iter().filter(|key| !key.ends_with('/')) {
        let denial = json!({"Effect": "Deny", "Action": "*", "Resource": "*", "Condition": {"Null": {*key: "false"}}});
        server.set_user("account-1", "u", json!([all, denial])).await;
        if server.send_as(&user, with_headers(request("GET", "/bucket/k"))).await.status == 200 {
            continue;
        }
        present += 1;
        for row in rows() {
            let answer = server.send_as(&user, with_headers(request_of(&server, row, "k", &upload))).await;
            assert!(is_denied(row, &answer), "{} with {key}", row.name);
        }
    }
    assert_eq!(present, 19);
}

#[tokio::test]
async fn p1_the_right_action_opens_every_route_and_its_commits_name_the_caller() {
    let server = Server::with_bucket().await;
    let user = server.user_with("account-1", "u", json!({"Effect": "Deny", "Action": "*", "Resource": "*"})).await;
    // `extensions.rs` has an atomic bucket for these two.
    let needs_atomic = |operation| matches!(operation, Operation::RenameObject | Operation::Commit);
    // `replication.rs` has a target and a replica for these.
    let replicates = |row: &&OperationRow| matches!(row.subresource, Some("replication" | "plinth-replica"));
    for row in rows().filter(|row| !replicates(row) && row.operation.is_some_and(|operation| !needs_atomic(operation)))
    {
        let upload = fill(&server).await;
        configure(&server, row).await;
        let allow = |(action, resource)| json!({"Effect": "Allow", "Action": action, "Resource": resource});
        server.set_user("account-1", "u", needs(&server, row).into_iter().map(allow).collect()).await;
        server.wire.take_actors();
        let answer = server.send_as(&user, request_of(&server, row, "k", &upload)).await;
        assert!(answer.status < 300 && answer.element("Code").is_none(), "{}: {}", row.name, answer.text());
        for actor in server.wire.take_actors() {
            let actor = actor.expect(row.name);
            assert!(
                actor.principal.unwrap().ends_with(":user/u") && actor.source.unwrap() == "127.0.0.1",
                "{}",
                row.name
            );
        }
    }
}

#[tokio::test]
async fn payment_annotations_and_rdma_are_accepted_only_where_they_ask_for_nothing() {
    let server = Server::with_bucket().await;
    let pay = |name| with_md5(request("PUT", "/bucket?requestPayment").body(payer(name)));
    server.send(pay("Requester")).await.expect_error(501, "NotImplemented");
    server.send(pay("Nobody")).await.expect_error(400, "MalformedXML");
    assert_eq!(server.send(request("GET", "/bucket?requestPayment")).await.element("Payer").unwrap(), "BucketOwner");
    let answer = server.send(request("PUT", "/bucket/k").header("x-amz-rdma-token", "t")).await;
    assert_eq!(answer.expect_error(501, "NotImplemented").header("x-amz-rdma-reply"), Some("501"));
    assert!(server.keys().await.is_empty());
    server.send(request("PUT", "/bucket/k")).await.expect_status(200);
    for (directive, status) in [("EXCLUDE", 200), ("PERHAPS", 400)] {
        let copy = request("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/k");
        server.send(copy.header("x-amz-object-annotation-directive", directive)).await.expect_status(status);
    }
}

/// All of an answer that does not repeat the request.
fn shape(answer: &Answer) -> (u16, Option<String>, Vec<String>, Option<String>) {
    let names = answer.headers.iter().map(|(name, _)| name.clone()).filter(|name| name != "connection").collect();
    (answer.status, answer.element("Message"), names, answer.header("content-length").map(str::to_owned))
}

#[tokio::test]
async fn p1_outsiders_get_the_same_refusal_after_the_same_work_whether_or_not_the_key_exists() {
    let server = Server::with_bucket().await;
    server.send(request("PUT", "/empty")).await.expect_status(200);
    let upload = fill(&server).await;
    let admin = server.user_with("account-2", "u", json!({"Effect": "Allow", "Action": "*", "Resource": "*"})).await;
    let is_own = |row: &OperationRow| matches!(row.operation, Some(Operation::ListBuckets | Operation::CreateBucket));
    for (mode, reads_max) in [("BucketOwnerEnforced", 0), ("ObjectWriter", 1)] {
        server.send(request("PUT", "/bucket?ownershipControls").body(ownership(mode))).await.expect_status(200);
        for caller in [OTHER_KEY, &admin, ANONYMOUS] {
            for row in rows().filter(|row| caller == ANONYMOUS || !is_own(row)) {
                let ask = |key, upload| match (request_of(&server, row, key, upload), row.level) {
                    (ask, Level::Object) => ask.header("if-none-match", "*").header("range", "bytes=9-"),
                    (ask, _) => ask,
                };
                let (present, asked) = server.watch(caller, ask("k", &upload)).await;
                let (absent, asked_absent) = server.watch(caller, ask("x", ETAG)).await;
                let case = format!("{} by '{caller}' in {mode}: {asked:?}", row.name);
                assert_eq!(
                    (present.status, shape(&present), asked.len()),
                    (403, shape(&absent), asked_absent.len()),
                    "{case}"
                );
                assert!(row.method == "HEAD" || present.element("Message").unwrap() == "Access Denied", "{case}");
                assert!(asked.len() <= reads_max, "{case}");
                assert!(asked.iter().all(|asked| matches!(asked, Asked::Query(Query::Object(_)))), "{case}");
            }
        }
    }
}

#[tokio::test]
async fn p3_a_policy_that_allows_everything_opens_only_the_routes_for_anonymous_callers() {
    let server = Server::with_bucket().await;
    let upload = fill(&server).await;
    server.send(request("DELETE", "/bucket?publicAccessBlock")).await.expect_status(204);
    let all = [server.s3_arn("bucket"), server.s3_arn("bucket/*")];
    server.set_policy(json!({"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": all})).await;
    for row in rows() {
        let answer = server.send_as(ANONYMOUS, request_of(&server, row, "k", &upload)).await;
        assert_eq!(answer.status == 403, row.needs.authentication == Authentication::Signed, "{}", row.name);
    }
    assert_eq!(server.send_as(ANONYMOUS, request("GET", "/bucket/source")).await.text(), "v");
    let disguised = request("GET", "/bucket/source?response-content-type=text%2Fhtml");
    server.send_as(ANONYMOUS, disguised).await.expect_error(400, "InvalidRequest");
    server.send_as(OTHER_KEY, request("DELETE", "/bucket?policy")).await.expect_error(405, "MethodNotAllowed");
}

#[tokio::test]
async fn h1_no_route_of_a_private_bucket_asks_an_outsider_for_its_body() {
    let server = Server::with_bucket().await;
    for row in rows() {
        let ask = Request { access_key: OTHER_KEY.into(), ..request_of(&server, row, "k", ETAG) };
        if !ask.body.is_empty() {
            let (head, _) = ask.header("expect", "100-continue").sign_parts(&server);
            assert_eq!(server.connect().await.exchange(&head, false).await.status, 403, "{}", row.name);
        }
    }
}
