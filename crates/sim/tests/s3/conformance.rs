//! Tests of details in which third-party test suites and clients expect AWS's behaviour.

use crate::s3::callers::{policy, with_md5};
use crate::s3::client::{Answer, OTHER_KEY, Request, Server, request};
use crate::s3::objects::crc32_base64;
use crate::s3::websites::website;
use serde_json::json;

async fn with_object() -> Server {
    let server = Server::with_bucket().await;
    let put = request("PUT", "/bucket/k").header("cache-control", "max-age=60").body("0123456789");
    server.send(put).await.expect_status(200);
    server
}

/// Starts an upload of `/bucket/m`, and returns the target that names it.
async fn start(server: &Server, create: impl FnOnce(Request) -> Request) -> String {
    let answer = server.send(create(request("POST", "/bucket/m?uploads"))).await.expect_status(200);
    format!("/bucket/m?uploadId={}", answer.element("UploadId").expect("an id"))
}

fn complete(upload: &str, etag: &str, more: &str) -> Request {
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag>{more}</Part>");
    request("POST", upload).body(format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"))
}

fn attributes(key: &str, wanted: &str) -> Request {
    request("GET", &format!("/bucket/{key}?attributes")).header("x-amz-object-attributes", wanted)
}

fn etag(answer: &Answer) -> &str {
    answer.header("etag").expect("an ETag")
}

#[tokio::test]
async fn annotations_and_other_new_subresources_leave_the_object_alone() {
    let server = with_object().await;
    for method in ["GET", "PUT", "DELETE"] {
        server.send(request(method, "/bucket/k?annotation&annotationName=a")).await.expect_error(501, "NotImplemented");
    }
    for name in ["metadataJournalTable", "metadataInventoryTable", "metadataAnnotationTable", "default-storage-class"] {
        server.send(request("PUT", &format!("/bucket?{name}"))).await.expect_error(501, "NotImplemented");
    }
    let upload = start(&server, |create| create).await;
    server.send(request("GET", &format!("{upload}&part"))).await.expect_error(501, "NotImplemented");
    let copy = request("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/k");
    server.send(copy.header("x-amz-object-annotation-directive", "EXCLUDE")).await.expect_status(200);
    assert_eq!(server.send(request("GET", "/bucket/copy")).await.text(), "0123456789");
}

#[tokio::test]
async fn a_client_that_offers_rdma_is_told_to_do_without() {
    let server = with_object().await;
    for method in ["GET", "PUT"] {
        let answer = server.send(request(method, "/bucket/k").header("x-amz-rdma-token", "1")).await;
        assert_eq!(answer.expect_error(501, "NotImplemented").header("x-amz-rdma-reply"), Some("501"));
    }
}

#[tokio::test]
async fn requests_that_fit_no_operation_are_the_clients_mistake() {
    let server = with_object().await;
    server.send(request("PUT", "/bucket/k?partNumber=1")).await.expect_error(400, "InvalidArgument");
    for name in ["uploads", "versions"] {
        server.send(request("GET", &format!("/bucket/k?{name}"))).await.expect_error(400, "InvalidRequest");
    }
    let answer = server.send(request("POST", "/bucket/k?acl")).await.expect_error(405, "MethodNotAllowed");
    assert_eq!(answer.header("allow"), Some("GET, PUT"));
    for (value, status, code) in
        [("", 403, "AccessDenied"), ("Bearer x", 400, "InvalidArgument"), ("AWS x:y", 400, "InvalidRequest")]
    {
        let head = format!("GET / HTTP/1.1\r\nhost: h\r\nauthorization: {value}\r\n\r\n");
        server.connect().await.exchange(head.as_bytes(), false).await.expect_error(status, code);
    }
    let copy = |source| request("PUT", "/bucket/copy").header("x-amz-copy-source", source);
    server.send(copy("/bucket/k").body("lost")).await.expect_error(400, "InvalidRequest");
}

#[tokio::test]
async fn l4_an_empty_token_begins_a_listing_and_buckets_come_in_pages() {
    let server = with_object().await;
    let answer = server.send(request("GET", "/bucket?list-type=2&continuation-token=")).await.expect_status(200);
    assert_eq!((answer.elements("Key"), answer.elements("ContinuationToken")), (vec!["k".into()], vec![String::new()]));
    for name in ["/bucket-a", "/bucket-b"] {
        server.send(request("PUT", name)).await.expect_status(200);
    }
    let (mut token, mut pages) = (Some(String::new()), Vec::new());
    while let Some(next) = token {
        let page = server.send(request("GET", &format!("/?max-buckets=2&continuation-token={next}"))).await;
        token = page.element("ContinuationToken");
        pages.push(page.expect_status(200).elements("Name"));
    }
    assert_eq!(pages, [vec!["bucket", "bucket-a"], vec!["bucket-b"]]);
}

#[tokio::test]
async fn r1_head_shows_the_range_that_get_would_send() {
    let server = with_object().await;
    let head = server.send(request("HEAD", "/bucket/k").header("range", "bytes=2-4")).await.expect_status(206);
    assert_eq!((head.header("content-range"), head.header("content-length")), (Some("bytes 2-4/10"), Some("3")));
    server.send(request("HEAD", "/bucket/k").header("range", "bytes=10-")).await.expect_status(416);
    server.send(request("HEAD", "/bucket/k").header("range", "bytes= -1")).await.expect_status(200);
}

#[tokio::test]
async fn c5_not_modified_renews_what_a_cache_was_told_and_attributes_take_conditions() {
    let server = with_object().await;
    let answer = server.send(request("GET", "/bucket/k").header("if-none-match", "*")).await.expect_status(304);
    assert_eq!(answer.header("cache-control"), Some("max-age=60"));
    server.send(attributes("k", "ETag").header("if-match", etag(&answer))).await.expect_status(200);
    server.send(attributes("k", "ETag").header("if-none-match", etag(&answer))).await.expect_status(304);
    server.send(attributes("k", "ETag").header("if-match", "other")).await.expect_error(412, "PreconditionFailed");
    server.send(attributes("k", "")).await.expect_error(400, "InvalidRequest");
}

#[tokio::test]
async fn k1_a_body_may_name_its_algorithm_as_an_upload_does() {
    let server = Server::with_bucket().await;
    let put = |name| request("PUT", "/bucket/k").header("x-amz-checksum-algorithm", name).body("v");
    let answer = server.send(put("CRC32").header("x-amz-checksum-type", "FULL_OBJECT")).await.expect_status(200);
    assert_eq!(answer.header("x-amz-checksum-crc32"), Some(crc32_base64(b"v").as_str()));
    let other = put("SHA1").header("x-amz-checksum-crc32", &crc32_base64(b"v"));
    server.send(other).await.expect_error(400, "InvalidRequest");
}

#[tokio::test]
async fn k2_attributes_show_a_composite_checksum_without_the_number_of_parts() {
    let server = Server::with_bucket().await;
    let upload = start(&server, |create| create.header("x-amz-checksum-algorithm", "CRC32")).await;
    let part = server.send(request("PUT", &format!("{upload}&partNumber=1")).body("v")).await.expect_status(200);
    let listed = |value: &str| complete(&upload, etag(&part), &format!("<ChecksumCRC32>{value}</ChecksumCRC32>"));
    server.send(listed("no base64")).await.expect_error(400, "InvalidArgument");
    let own = crc32_base64(b"v");
    server.send(listed(&own).header("x-amz-mp-object-size", "-1")).await.expect_error(400, "InvalidRequest");
    let whole = server.send(listed(&own)).await.expect_status(200).element("ChecksumCRC32").expect("a checksum");
    let answer = server.send(attributes("m", "Checksum,ObjectParts")).await.expect_status(200);
    assert_eq!(answer.elements("ChecksumCRC32"), [whole.strip_suffix("-1").expect("one part"), &own]);
    assert_eq!(answer.elements("PartsCount"), ["1"]);
}

#[tokio::test]
async fn m7_an_upload_without_an_algorithm_lists_no_checksums() {
    let server = with_object().await;
    let upload = start(&server, |create| create).await;
    let copy = request("PUT", &format!("{upload}&partNumber=1")).header("x-amz-copy-source", "/bucket/k");
    for ask in [copy, request("GET", &upload)] {
        let text = server.send(ask).await.expect_status(200).text();
        assert!(text.contains("<ETag>") && !text.contains("Checksum"), "{text}");
    }
    let behind = server.send(request("GET", &format!("{upload}&part-number-marker=2147483647"))).await;
    assert!(behind.expect_status(200).elements("Part").is_empty());
}

#[tokio::test]
async fn y2_a_part_is_copied_from_another_account_once_that_allows_it() {
    let server = Server::with_bucket().await;
    for ask in [request("PUT", "/foreign"), request("PUT", "/foreign/s").body("theirs")] {
        server.send_as(OTHER_KEY, ask).await.expect_status(200);
    }
    let upload = start(&server, |create| create).await;
    let copy = || request("PUT", &format!("{upload}&partNumber=1")).header("x-amz-copy-source", "/foreign/s");
    server.send(copy()).await.expect_error(403, "AccessDenied");
    let reader = json!({"AWS": plinth_iam::directory::account_id(&server.own("account-1"))});
    let objects = server.s3_arn("foreign/*");
    let allow = policy(json!({"Effect": "Allow", "Principal": reader, "Action": "s3:GetObject", "Resource": objects}));
    server.send_as(OTHER_KEY, request("PUT", "/foreign?policy").body(allow)).await.expect_status(204);
    let etag = server.send(copy()).await.expect_status(200).element("ETag").expect("an ETag");
    server.send(complete(&upload, &etag, "")).await.expect_status(200);
    assert_eq!(server.send(request("GET", "/bucket/m")).await.text(), "theirs");
}

#[tokio::test]
async fn p2_attributes_also_need_the_permission_to_read_and_a_version_its_own() {
    let server = with_object().await;
    let allow = |actions: &[&str]| json!({"Effect": "Allow", "Action": actions, "Resource": "*"});
    let user = server.user_with("account-1", "u", allow(&["s3:GetObjectAttributes"])).await;
    server.send_as(&user, attributes("k", "ETag")).await.expect_error(403, "AccessDenied");
    server.set_user("account-1", "u", allow(&["s3:GetObjectAttributes", "s3:GetObject"])).await;
    server.send_as(&user, attributes("k", "ETag")).await.expect_status(200);
    server.send_as(&user, request("GET", "/bucket/k?versionId=null")).await.expect_error(403, "AccessDenied");
    server.set_user("account-1", "u", allow(&["s3:GetObjectVersion"])).await;
    server.send_as(&user, request("GET", "/bucket/k?versionId=null")).await.expect_status(200);
    server.send_as(&user, request("GET", "/bucket/k")).await.expect_error(403, "AccessDenied");
}

#[tokio::test]
async fn l2_a_marker_inside_a_common_prefix_skips_all_of_it() {
    let server = Server::with_bucket().await;
    for key in ["a/1", "a/2", "b"] {
        server.send(request("PUT", &format!("/bucket/{key}"))).await.expect_status(200);
        server.send(request("POST", &format!("/bucket/{key}?uploads"))).await.expect_status(200);
    }
    let page = server.send(request("GET", "/bucket?delimiter=%2F&marker=a%2F1")).await;
    assert!(page.element("CommonPrefixes").is_some(), "except in version 1");
    for marker in ["list-type=2&start-after", "versions&key-marker", "uploads&key-marker"] {
        let page = server.send(request("GET", &format!("/bucket?delimiter=%2F&{marker}=a%2F1"))).await;
        assert_eq!((page.elements("Key"), page.element("CommonPrefixes")), (vec!["b".into()], None), "{marker}");
    }
}

#[tokio::test]
async fn m8_the_last_page_of_uploads_has_markers_too() {
    let server = Server::with_bucket().await;
    let empty = server.send(request("GET", "/bucket?uploads")).await.expect_status(200);
    assert_eq!((empty.element("NextKeyMarker"), empty.element("Prefix")), (Some(String::new()), None));
    start(&server, |create| create).await;
    let page = server.send(request("GET", "/bucket?uploads")).await.expect_status(200);
    assert_eq!(page.elements("NextKeyMarker"), ["m"]);
    assert_eq!(page.elements("NextUploadIdMarker"), page.elements("UploadId"));
}

#[tokio::test]
async fn wrong_settings_of_a_bucket_have_the_codes_of_aws() {
    let server = Server::with_bucket().await;
    let put = |more| server.send(with_md5(request("PUT", "/bucket?website").body(website(more))));
    let all = "<RedirectAllRequestsTo><HostName>h</HostName></RedirectAllRequestsTo>";
    put(all).await.expect_error(400, "InvalidArgument");
    let rule = "<RoutingRules><RoutingRule><Condition/><Redirect><HostName>h</HostName></Redirect></RoutingRule></RoutingRules>";
    put(rule).await.expect_error(400, "InvalidRequest");
    let answer = server.send(request("PUT", "/new").header("x-amz-object-ownership", "Nobody")).await;
    answer.expect_error(400, "InvalidArgument");
}

#[tokio::test]
async fn m8_the_ids_of_later_uploads_begin_with_a_later_time() {
    let server = Server::with_bucket().await;
    let mut times = Vec::new();
    for _ in 0..8 {
        let target = start(&server, |create| create).await;
        times.push(target.split_once('=').expect("an id").1[..12].to_owned());
    }
    assert!(times.is_sorted(), "{times:?}");
}

#[tokio::test]
async fn listings_name_their_region_and_a_refused_range_is_repeated() {
    let server = with_object().await;
    for target in ["/bucket", "/bucket?list-type=2"] {
        assert_eq!(server.send(request("GET", target)).await.header("x-amz-bucket-region"), Some("us-east-1"));
    }
    let answer = server.send(request("GET", "/bucket/k").header("range", "bytes=20-30")).await;
    assert_eq!(answer.expect_error(416, "InvalidRange").elements("RangeRequested"), ["bytes=20-30"]);
}

#[tokio::test]
async fn sentences_that_clients_compare_are_spelled_as_by_aws() {
    let server = with_object().await;
    let system_tag = "<Tagging><TagSet><Tag><Key>aws:a</Key><Value/></Tag></TagSet></Tagging>";
    for (ask, sentence) in [
        (request("DELETE", "/nothing"), "The specified bucket does not exist"),
        (request("GET", "/bucket?tagging"), "The TagSet does not exist"),
        (
            request("GET", "/bucket/k").header("if-match", "a"),
            "At least one of the pre-conditions you specified did not hold",
        ),
        (
            with_md5(request("PUT", "/bucket?tagging").body(system_tag)),
            "System tags cannot be added/updated by requester",
        ),
    ] {
        assert_eq!(server.send(ask).await.element("Message").as_deref(), Some(sentence));
    }
}

#[tokio::test]
async fn refusals_name_what_was_asked_for() {
    let server = with_object().await;
    for (ask, element, text) in [
        (request("GET", "/bucket/k?partNumber=3"), "PartNumberRequested", "3"),
        (request("GET", "/bucket/k?partNumber=3"), "ActualPartCount", "1"),
        (request("PUT", "/bucket/k").header("x-amz-acl", "open"), "ArgumentName", "x-amz-acl"),
        (request("PUT", "/bucket/k").header("x-amz-storage-class", "COLD"), "StorageClassRequested", "COLD"),
    ] {
        assert_eq!(server.send(ask).await.element(element).as_deref(), Some(text));
    }
    assert_eq!(server.send(request("HEAD", "/bucket")).await.header("content-type"), Some("application/xml"));
}

#[tokio::test]
async fn a_bucket_that_never_had_versioning_knows_only_the_null_version() {
    let server = with_object().await;
    let (other, target) = (server.second_gateway().await, format!("/bucket/k?versionId={}", "1".repeat(32)));
    for method in ["GET", "DELETE"] {
        other.send(request(method, &target)).await.expect_error(400, "InvalidArgument");
    }
    other.send(request("GET", "/bucket/k?versionId=null")).await.expect_status(200);
    crate::s3::lifecycle::enable_versions(&server).await;
    other.send(request("GET", &target)).await.expect_error(404, "NoSuchVersion");
}

#[tokio::test]
async fn k4_a_part_has_no_checksum_if_that_is_of_the_full_object() {
    let server = Server::with_bucket().await;
    let crc32 = format!("<ChecksumCRC32>{}</ChecksumCRC32>", crc32_base64(b"v"));
    let crc32c = "<ChecksumCRC32C>AAAAAA==</ChecksumCRC32C>";
    for (kind, is_shown) in [("FULL_OBJECT", false), ("COMPOSITE", true)] {
        let create = |create: Request| create.header("x-amz-checksum-algorithm", "CRC32");
        let upload = start(&server, |ask| create(ask).header("x-amz-checksum-type", kind)).await;
        let part = server.send(request("PUT", &format!("{upload}&partNumber=1")).body("v")).await;
        server.send(complete(&upload, etag(&part), crc32c)).await.expect_error(400, "BadDigest");
        server
            .send(complete(&upload, etag(&part), &(crc32.clone() + crc32c)))
            .await
            .expect_error(400, "InvalidArgument");
        server.send(complete(&upload, etag(&part), &crc32)).await.expect_status(200);
        let read = server.send(request("GET", "/bucket/m?partNumber=1").header("x-amz-checksum-mode", "ENABLED")).await;
        assert_eq!(read.expect_status(206).header("x-amz-checksum-crc32").is_some(), is_shown);
    }
}
