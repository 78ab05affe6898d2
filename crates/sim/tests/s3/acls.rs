//! Tests of S3 object ownership and access control lists (ACLs).

use crate::s3::callers::{ANONYMOUS, block, ownership};
use crate::s3::client::{ACCESS_KEY, OTHER_KEY, Request, Server, request};
use crate::s3::cluster::Asked;
use plinth_protocol::FailureKind;
use plinth_protocol::iam::Ownership;
use plinth_protocol::meta::{Command, ObjectCommand};
use serde_json::json;

/// A gateway whose buckets have ACLs and no public access block, and one of them.
async fn with_acls(canned: &str) -> Server {
    let server = Server::start_with(|config| {
        config.default_object_ownership = Ownership::ObjectWriter;
        config.default_block_public_access = false;
    })
    .await;
    server.send(put("/bucket", canned)).await.expect_status(200);
    server
}

fn put(target: &str, canned: &str) -> Request {
    request("PUT", target).header("x-amz-acl", canned)
}

fn grant(server: &Server, target: &str, permission: &str) -> Request {
    request("PUT", target).header(&format!("x-amz-grant-{permission}"), &format!("id=\"{}\"", server.own("account-2")))
}

#[tokio::test]
async fn o1_by_default_acls_are_refused_and_none_is_stored() {
    let server = Server::with_bucket().await;
    let (_, asked) = server.watch(ACCESS_KEY, put("/bucket/k", "bucket-owner-full-control")).await;
    assert!(matches!(&asked[..], [Asked::Commit(Command::Object(ObjectCommand::PutObject(put)))] if put.acl.is_none()));
    for (ask, code) in [
        (put("/bucket?acl", "private"), "AccessControlListNotSupported"),
        (grant(&server, "/bucket/k?acl", "read"), "AccessControlListNotSupported"),
        (grant(&server, "/new", "read"), "InvalidBucketAclWithObjectOwnership"),
        (
            put("/new", "public-read").header("x-amz-object-ownership", "ObjectWriter"),
            "InvalidBucketAclWithBlockPublicAccessError",
        ),
    ] {
        server.send(ask).await.expect_error(400, code);
    }
    server.send(request("HEAD", "/new")).await.expect_status(404);
}

#[tokio::test]
async fn o2_ownership_controls_say_whose_an_object_is() {
    let server = with_acls("public-read-write").await;
    let set = |mode| server.send(request("PUT", "/bucket?ownershipControls").body(ownership(mode)));
    server.send_as(OTHER_KEY, put("/bucket/a", "private")).await.expect_status(200);
    server.send_as(OTHER_KEY, put("/bucket/b", "bucket-owner-full-control")).await.expect_status(200);
    set("BucketOwnerPreferred").await.expect_status(200);
    server.send_as(OTHER_KEY, put("/bucket/c", "bucket-owner-full-control")).await.expect_status(200);
    server.send_as(ANONYMOUS, request("PUT", "/bucket/d")).await.expect_status(200);
    assert_eq!(
        server.send(request("GET", "/bucket")).await.elements("ID"),
        ["account-2", "account-2", "account-1", "account-1"]
    );
    for (caller, statuses) in
        [(ACCESS_KEY, [403, 200, 200, 200]), (OTHER_KEY, [200, 200, 403, 403]), (ANONYMOUS, [403; 4])]
    {
        for (key, status) in ('a'..).zip(statuses) {
            server.send_as(caller, request("GET", &format!("/bucket/{key}"))).await.expect_status(status);
        }
    }
    server.send(request("PUT", "/bucket/e").header("x-amz-copy-source", "bucket/a")).await.expect_status(403);
    set("BucketOwnerEnforced").await.expect_error(400, "InvalidBucketAclWithObjectOwnership");
    server.send(put("/bucket?acl", "private")).await.expect_status(200);
    set("BucketOwnerEnforced").await.expect_status(200);
    assert_eq!(server.send(request("GET", "/bucket")).await.elements("ID"), ["account-1"; 4]);
    assert_eq!(server.send(request("GET", "/bucket/a?acl")).await.elements("ID"), ["account-1"; 2]);
    server.send_as(OTHER_KEY, request("GET", "/bucket/a")).await.expect_status(403);
}

#[tokio::test]
async fn o3_each_permission_opens_its_own_operations() {
    let server = with_acls("private").await;
    server.send(request("PUT", "/bucket/k")).await.expect_status(200);
    for path in ["/bucket", "/bucket/k"] {
        let acl = format!("{path}?acl");
        for given in ["read", "write", "read-acp", "write-acp", "full-control"] {
            server.send(grant(&server, &acl, given)).await.expect_status(200);
            for (needed, ask) in [
                ("read", request("GET", path)),
                ("write", request("PUT", "/bucket/theirs")),
                ("read-acp", request("GET", &acl)),
                ("write-acp", put(&acl, "private")),
            ] {
                let is_open = [needed, "full-control"].contains(&given) && (needed, path) != ("write", "/bucket/k");
                let status = server.send_as(OTHER_KEY, ask).await.status;
                assert_eq!(status, if is_open { 200 } else { 403 }, "{needed} with {given} on {path}");
            }
        }
    }
}

#[tokio::test]
async fn o3_an_acl_is_stated_once_and_names_accounts_that_exist() {
    let server = with_acls("private").await;
    let read = |grantees: &str| request("PUT", "/bucket?acl").header("x-amz-grant-read", grantees);
    let other = format!("id={}", server.own("account-2"));
    let gift = format!("<Owner><ID>{}</ID></Owner><AccessControlList/>", server.own("account-2"));
    let gift = format!("<AccessControlPolicy>{gift}</AccessControlPolicy>");
    for (ask, status, code) in [
        (read("id=nobody"), 400, "InvalidArgument"),
        (read("uri=nowhere"), 400, "InvalidArgument"),
        (read("emailAddress=a@example.com"), 405, "MethodNotAllowed"),
        (read(&[other.as_str(); 101].join(",")), 400, "MalformedACLError"),
        (read(&other).header("x-amz-acl", "private"), 400, "InvalidRequest"),
        (read(&other).body(gift.clone()), 400, "UnexpectedContent"),
        (request("PUT", "/bucket?acl").body(gift), 403, "AccessDenied"),
    ] {
        server.send(ask).await.expect_error(status, code);
    }
}

#[tokio::test]
async fn o4_sharing_at_creation_needs_its_own_permission_and_passes_the_block() {
    let server = with_acls("private").await;
    server.send(put("/bucket/k", "public-read")).await.expect_status(200);
    let creates = json!({"Effect": "Allow", "Action": ["s3:*Object", "s3:CreateBucket"], "Resource": "*"});
    let user = server.user_with("account-1", "u", creates).await;
    let writes = |canned| {
        let copy = put("/bucket/new", canned).header("x-amz-copy-source", "bucket/k");
        [put("/bucket/new", canned), copy, request("POST", "/bucket/new?uploads").header("x-amz-acl", canned)]
    };
    for (canned, status) in [("public-read", 403), ("private", 200)] {
        for ask in writes(canned).into_iter().chain([put("/new", canned)]) {
            server.send_as(&user, ask).await.expect_status(status);
        }
    }
    server
        .send_as(&user, request("PUT", "/third").header("x-amz-object-ownership", "ObjectWriter"))
        .await
        .expect_status(403);
    for (setting, written, read) in [("BlockPublicAcls", 403, 200), ("IgnorePublicAcls", 200, 403)] {
        server.send(request("PUT", "/bucket?publicAccessBlock").body(block(setting))).await.expect_status(200);
        let changes = [put("/bucket?acl", "authenticated-read"), put("/bucket/k?acl", "public-read")];
        for ask in writes("public-read").into_iter().chain(changes) {
            server.send(ask).await.expect_status(written);
        }
        server.send_as(ANONYMOUS, request("GET", "/bucket/k")).await.expect_status(read);
    }
}

#[tokio::test]
async fn o5_a_change_of_an_acl_reaches_neither_a_later_object_nor_a_later_acl() {
    let server = with_acls("private").await;
    let second = server.second_gateway().await;
    for meanwhile in [put("/bucket/k", "private"), put("/bucket/k?acl", "private")] {
        server.send(grant(&server, "/bucket/k", "write-acp")).await.expect_status(200);
        server.wire.hold(Asked::is_commit);
        let overtake = async {
            server.wire.holds().await;
            second.send(meanwhile).await.expect_status(200);
            server.wire.heal();
        };
        let (late, ()) = tokio::join!(server.send_as(OTHER_KEY, put("/bucket/k?acl", "public-read")), overtake);
        late.expect_error(403, "AccessDenied");
        server.send_as(ANONYMOUS, request("GET", "/bucket/k")).await.expect_status(403);
    }
}

#[tokio::test]
async fn o5_a_read_that_moves_on_to_a_later_object_is_judged_by_its_acl() {
    let server = with_acls("private").await;
    server.send(put("/bucket/k", "public-read").body(vec![1; 100_000])).await.expect_status(200);
    server.wire.hold(Asked::is_read_of_a_disk);
    let replace = async {
        server.wire.holds().await;
        server.send(put("/bucket/k", "private").body("secret")).await.expect_status(200);
        server.wire.fail(Asked::is_read_of_a_disk, 0, FailureKind::NotFound);
    };
    let (answer, ()) = tokio::join!(server.send_as(ANONYMOUS, request("GET", "/bucket/k")), replace);
    answer.expect_error(403, "AccessDenied");
}

#[tokio::test]
async fn o3_a_document_names_an_owner_that_exists_and_the_right_type_of_each_grantee() {
    let server = with_acls("private").await;
    let id = format!("<ID>{}</ID>", server.own("account-1"));
    let send = |owner: &str, kind: &str| {
        let grant = format!("<Grant><Grantee xsi:type='{kind}'>{id}</Grantee><Permission>READ</Permission></Grant>");
        let body =
            format!("<AccessControlPolicy>{owner}<AccessControlList>{grant}</AccessControlList></AccessControlPolicy>");
        server.send(request("PUT", "/bucket?acl").body(body))
    };
    let owner = format!("<Owner>{id}</Owner>");
    for (owner, kind) in [("", "CanonicalUser"), ("<Owner/>", "CanonicalUser"), (&owner, "Group"), (&owner, "Robot")] {
        send(owner, kind).await.expect_error(400, "MalformedACLError");
    }
    send("<Owner><ID>nobody</ID></Owner>", "CanonicalUser").await.expect_error(400, "InvalidArgument");
    send(&owner, "CanonicalUser").await.expect_status(200);
}

#[tokio::test]
async fn o2_anonymous_writers_share_their_own_objects_only_where_an_acl_lets_them_in() {
    let server = with_acls("public-read-write").await;
    server.send_as(ANONYMOUS, put("/bucket/k", "public-read")).await.expect_status(200);
    server.send_as(ANONYMOUS, request("GET", "/bucket/k")).await.expect_status(200);
    server.send_as(ANONYMOUS, put("/bucket/k?acl", "private")).await.expect_status(403);

    server.send(request("PUT", "/bucket/secret").body("v")).await.expect_status(200);
    server
        .send_as(ANONYMOUS, put("/bucket/secret", "public-read").header("x-amz-write-offset-bytes", "1").body("w"))
        .await;
    server.send_as(ANONYMOUS, request("GET", "/bucket/secret")).await.expect_status(403);

    let all = |effect, action| json!([{"Effect": effect, "Principal": "*", "Action": action, "Resource": server.s3_arn("bucket/*")}]);
    server.set_policy(all("Deny", "s3:PutObjectAcl")).await;
    server.send_as(ANONYMOUS, put("/bucket/k", "public-read")).await.expect_status(403);
    server.set_policy(all("Allow", "s3:PutObject")).await;
    server.send(put("/bucket?acl", "private")).await.expect_status(200);
    server.send_as(ANONYMOUS, request("PUT", "/bucket/k")).await.expect_status(200);
    server.send_as(ANONYMOUS, put("/bucket/k", "public-read")).await.expect_status(403);
}
