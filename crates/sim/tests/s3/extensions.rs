//! Tests of Plinth's extensions to the S3 API: appending to an object, renaming one, and committing many keys
//! atomically.

use crate::s3::callers::with_md5;
use crate::s3::client::{Request, Server, request};
use crate::s3::versions::{upload, versioning};
use md5::{Digest as _, Md5};
use serde_json::json;

async fn atomic() -> Server {
    let server = Server::start().await;
    server.send(request("PUT", "/bucket").header("x-plinth-bucket-scope", "atomic")).await.expect_status(200);
    server
}

async fn put(server: &Server, key: &str, body: impl Into<Vec<u8>>) -> String {
    let answer = server.send(request("PUT", &format!("/bucket/{key}")).header("x-amz-meta-of", key).body(body)).await;
    answer.expect_status(200).header("etag").unwrap().to_owned()
}

async fn get(server: &Server, key: &str) -> Vec<u8> {
    server.send(request("GET", &format!("/bucket/{key}"))).await.expect_status(200).body
}

pub fn append(key: &str, offset: usize, body: &[u8]) -> Request {
    request("PUT", &format!("/bucket/{key}")).header("x-amz-write-offset-bytes", &offset.to_string()).body(body)
}

pub fn rename(from: &str, to: &str) -> Request {
    request("PUT", &format!("/bucket/{to}?renameObject")).header("x-amz-rename-source", from)
}

pub fn commit(token: &str, entries: &str) -> Request {
    let ask = with_md5(request("POST", "/bucket?plinth-commit").body(format!("<Commit>{entries}</Commit>")));
    ask.header("x-plinth-commit-version", "1").header("x-amz-client-token", token)
}

#[tokio::test]
async fn z1_appends_make_a_multipart_object_of_whatever_was_there() {
    let server = Server::with_bucket().await;
    for (key, first) in [("new", None), ("empty", Some(0)), ("inline", Some(100)), ("striped", Some(70_000))] {
        let mut pieces: Vec<Vec<u8>> = first.map(|size| vec![0; size]).into_iter().collect();
        if let Some(first) = pieces.first() {
            put(&server, key, first.clone()).await;
        }
        for piece in [vec![1; 10], vec![2; 90_000], vec![3; 1]] {
            let size = pieces.concat().len();
            server.send(append(key, size + 1, &piece)).await.expect_error(400, "InvalidWriteOffset");
            let answer = server.send(append(key, size, &piece)).await.expect_status(200);
            assert_eq!(answer.header("x-amz-object-size").unwrap(), (size + piece.len()).to_string());
            pieces.push(piece);
        }
        pieces.retain(|piece| !piece.is_empty());
        let read =
            server.send(request("GET", &format!("/bucket/{key}")).header("x-amz-checksum-mode", "ENABLED")).await;
        let md5 = Md5::digest(pieces.iter().flat_map(Md5::digest).collect::<Vec<u8>>());
        let etag = format!("\"{}-{}\"", plinth_tests::hex(&md5), pieces.len());
        assert!(read.body == pieces.concat(), "{key}");
        assert_eq!((read.header("etag"), read.header("x-amz-meta-of")), (Some(&*etag), first.map(|_| key)));
        let whole = server.send(request("PUT", "/bucket/whole").body(pieces.concat())).await;
        assert_eq!(read.header("x-amz-checksum-crc64nvme").unwrap(), whole.header("x-amz-checksum-crc64nvme").unwrap());
    }
    server.send(append("new", 0, b"")).await.expect_error(400, "InvalidArgument");
    server.send(versioning("Enabled")).await.expect_status(200);
    server.send(append("other", 0, b"v")).await.expect_error(409, "InvalidBucketState");
}

#[tokio::test]
async fn z1_of_racing_appends_one_wins_and_its_repetition_gets_its_answer() {
    let server = Server::with_bucket().await;
    let ask = |at: u8| append("k", 0, &[at; 5_000]).header("x-amz-client-token", &at.to_string());
    let answers = futures_util::future::join_all((0..8).map(|at| server.send(ask(at)))).await;
    let winners: Vec<u8> = (0..8).filter(|at| answers[usize::from(*at)].status == 200).collect();
    assert_eq!(get(&server, "k").await, [winners[0]; 5_000], "{winners:?}");
    assert_eq!(winners.len(), 1);
    assert_eq!(server.send(ask(winners[0])).await.expect_status(200).header("x-plinth-replayed"), Some("true"));
}

#[tokio::test]
async fn z2_a_rename_moves_no_bytes_and_frees_its_old_key() {
    let server = atomic().await;
    assert_eq!(server.send(request("HEAD", "/bucket")).await.header("x-plinth-bucket-scope"), Some("atomic"));
    let etag = put(&server, "a", vec![1; 70_000]).await;
    put(&server, "b", "replaced").await;
    server.send(rename("a", "b").header("if-none-match", "*")).await.expect_error(412, "PreconditionFailed");
    server.send(rename("a", "b").header("x-amz-rename-source-if-match", "other")).await.expect_status(412);
    server.send(rename("absent", "b")).await.expect_error(404, "NoSuchKey");
    server.send(rename("a", "a")).await.expect_error(400, "InvalidRequest");
    let ask = rename(&format!("/{}/a", server.own("bucket")), "b").header("x-amz-rename-source-if-match", &etag);
    for replayed in [None, Some("true")] {
        let (answer, asked) =
            server.watch(crate::s3::client::ACCESS_KEY, ask.clone().header("x-amz-client-token", "t")).await;
        assert_eq!(answer.expect_status(200).header("x-plinth-replayed"), replayed);
        assert!(!asked.iter().any(crate::s3::cluster::Asked::is_read_of_a_disk));
    }
    put(&server, "a", vec![2; 70_000]).await;
    server.send(append("b", 70_000, &[3; 9_000])).await.expect_status(200);
    server.send(rename("b", "c")).await.expect_status(200);
    server.send(append("c", 79_000, &[4; 9_000])).await.expect_status(200);
    assert!(get(&server, "c").await == [&[1; 70_000][..], &[3; 9_000], &[4; 9_000]].concat());
    assert!(get(&server, "a").await == [2; 70_000]);
    assert_eq!(server.keys().await, ["a", "c"]);
    server.send(versioning("Enabled")).await.expect_error(409, "InvalidBucketState");
}

#[tokio::test]
async fn z3_a_commit_takes_effect_whole_or_not_at_all() {
    let server = atomic().await;
    for (key, size) in [("large", 70_000), ("small", 5), ("moved", 6), ("old", 7)] {
        put(&server, key, vec![1; size]).await;
    }
    let (created, part) = upload(&server, "new", &[2; 9_000]).await;
    let entries = |condition: &str| {
        format!(
            "<Put><Key>new</Key><UploadId>{}</UploadId>{part}<IfNoneMatch>*</IfNoneMatch></Put>\
             <Copy><Key>c1</Key><Source>large</Source></Copy><Copy><Key>c2</Key><Source>small</Source></Copy>\
             <Rename><Key>r</Key><Source>moved</Source></Rename><Delete><Key>old</Key>{condition}</Delete>",
            created.element("UploadId").unwrap()
        )
    };
    let absent = "<Rename><Key>x</Key><Source>absent</Source></Rename>";
    let failed = server.send(commit("1", &(entries("<IfMatch>other</IfMatch>") + absent))).await.expect_status(412);
    assert_eq!((failed.element("Entry").unwrap(), failed.element("Key").unwrap()), ("5".into(), "old".into()));
    let failed = server.send(commit("2", &(entries("") + absent))).await.expect_error(404, "NoSuchKey");
    assert_eq!(failed.element("Entry").unwrap(), "6");
    assert_eq!(server.keys().await, ["large", "moved", "old", "small"]);
    for replayed in [None, Some("true")] {
        let answer = server.send(commit("3", &entries(""))).await.expect_status(200);
        assert_eq!((answer.elements("ETag").len(), answer.header("x-plinth-replayed")), (4, replayed));
    }
    server.send(commit("3", absent)).await.expect_error(400, "IdempotencyParameterMismatch");
    assert_eq!(server.keys().await, ["c1", "c2", "large", "new", "r", "small"]);
    server.send(request("DELETE", "/bucket/large")).await.expect_status(204);
    for (key, size) in [("c1", 70_000), ("c2", 5), ("new", 9_000), ("r", 6)] {
        assert_eq!(get(&server, key).await.len(), size);
    }
}

#[tokio::test]
async fn z3_a_commit_has_a_thousand_entries_at_most() {
    let server = atomic().await;
    put(&server, "k", vec![1; 4_096]).await;
    let copies = |count: usize| {
        (0..count).map(|at| format!("<Copy><Key>{at}</Key><Source>k</Source></Copy>")).collect::<String>()
    };
    for (entries, code) in [
        (String::new(), "MalformedXML"),
        (copies(1001), "MalformedXML"),
        ("<Delete><Key>k</Key></Delete>".to_owned() + &copies(1), "InvalidRequest"),
    ] {
        server.send(commit("wrong", &entries)).await.expect_error(400, code);
    }
    assert_eq!(server.send(commit("t", &copies(1000))).await.expect_status(200).elements("ETag").len(), 1000);
    assert!(get(&server, "0").await == [1; 4_096] && get(&server, "999").await == [1; 4_096]);
}

#[tokio::test]
async fn z4_only_an_atomic_bucket_takes_renames_and_commits() {
    let server = Server::with_bucket().await;
    put(&server, "a", "v").await;
    for ask in [rename("a", "b"), commit("t", "<Delete><Key>a</Key></Delete>")] {
        server.send(ask).await.expect_error(501, "NotImplemented");
    }
}

#[tokio::test]
async fn p1_every_key_of_an_extension_needs_its_permissions() {
    let server = atomic().await;
    let user = server.user_with("account-1", "u", json!({"Effect": "Deny", "Action": "*", "Resource": "*"})).await;
    let entry = |kind: &str| commit(kind, &format!("<{kind}><Key>to</Key><Source>from</Source></{kind}>"));
    let (read, remove, write) = (("GetObject", "from"), ("DeleteObject", "from"), ("PutObject", "to"));
    for (ask, needs) in [
        (rename("from", "to"), &[read, remove, write][..]),
        (entry("Rename"), &[read, remove, write]),
        (entry("Copy"), &[read, write]),
        (append("from", 1, b"more"), &[read, ("PutObject", "from")]),
        (commit("Delete", "<Delete><Key>from</Key></Delete>"), &[remove]),
    ] {
        put(&server, "from", "v").await;
        for lacking in 0..=needs.len() {
            let allow = |(action, key): &(&str, &str)| json!({"Effect": "Allow", "Action": format!("s3:{action}"), "Resource": server.s3_arn(&format!("bucket/{key}"))});
            let given = needs.iter().enumerate().filter(|(at, _)| *at != lacking).map(|(_, need)| allow(need));
            server.set_user("account-1", "u", given.chain([allow(&("*", "other"))]).collect()).await;
            server.send_as(&user, ask.clone()).await.expect_status(if lacking < needs.len() { 403 } else { 200 });
        }
    }
}

#[tokio::test]
async fn policies_judge_the_destination_of_a_rename_as_that_of_a_copy() {
    let server = atomic().await;
    server.send(request("PUT", "/bucket/from").header("x-amz-tagging", "public=yes")).await.expect_status(200);
    let all = json!({"Effect": "Allow", "Action": "s3:*", "Resource": "*"});
    let user = server.user_with("account-1", "u", all.clone()).await;
    for (key, value) in
        [("s3:RequestObjectTag/public", "yes".to_owned()), ("s3:x-amz-copy-source", server.own("bucket/from"))]
    {
        let denial = json!({"Effect": "Deny", "Action": "s3:PutObject", "Resource": "*", "Condition": {"StringEquals": {key: value}}});
        server.set_user("account-1", "u", json!([all, denial])).await;
        for ask in [rename("from", "to"), commit("t", "<Copy><Key>to</Key><Source>from</Source></Copy>")] {
            server.send_as(&user, ask).await.expect_error(403, "AccessDenied");
        }
    }
}
