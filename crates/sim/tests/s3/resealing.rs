//! Tests of transformations of stored object data: encryption by a background job, repacking, and compression.

use crate::s3::callers::with_md5;
use crate::s3::client::{Server, request};
use crate::s3::lifecycle::{own_bucket_scan, run_job};
use crate::s3::versions::versioning;
use plinth_client::rewrites::{Purpose, Rewriter, Steering};
use plinth_client::{CustomerKey, Protection, Resealing};
use plinth_jobs::EncryptWorker;
use plinth_protocol::keys::reseal::EncryptCursor;
use plinth_protocol::meta::{
    CreateUpload, ObjectCommand, ObjectQuery, ObjectView, Outcome, PartsQuery, PutObject, PutPart, Query, Reply,
    StripeHolder, StripesRow,
};
use plinth_protocol::object::{Content, Etag, ObjectBody, PartRow, StoredHeaders};
use plinth_protocol::stripe::Owner;
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, FailureKind, HybridTime, RequestId, UploadId, VersionId};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

fn content(size: usize) -> Vec<u8> {
    (0..size).map(|at| (at * 7 + at / 1000 + size) as u8).collect()
}

/// The rows of a test's bucket, past the gateway.
struct Rows<'a> {
    server: &'a Server,
    bucket: BucketId,
}

impl<'a> Rows<'a> {
    async fn of(server: &'a Server) -> Self {
        Rows { server, bucket: server.client.bucket_now(&server.own("bucket")).await.unwrap().unwrap().bucket }
    }

    async fn ask(&self, query: Query) -> Reply {
        let client = &self.server.client;
        client.query(client.group_of(self.bucket, ""), query, Instant::now() + Duration::from_secs(30)).await.unwrap()
    }

    async fn commit(&self, command: ObjectCommand) {
        let (client, deadline) = (&self.server.client, Instant::now() + Duration::from_secs(30));
        let outcome = client.mutate(client.group_of(self.bucket, ""), command.into(), None, deadline).await.unwrap();
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }

    fn owner(&self, key: &str) -> Owner {
        Owner { bucket: self.bucket, key: key.into(), upload: None, part: None, ordinal: 0, offset: 0, version: None }
    }

    async fn store(&self, owner: Owner, size: usize, protection: Option<&Protection>) -> Content {
        let client = &self.server.client;
        let key = match protection {
            Some(protection) => Some(client.new_key(self.bucket, protection).await.unwrap()),
            None => None,
        };
        let mut writer = client.write(owner, Some(size as u64), key.into());
        writer.write(&content(size)).await.unwrap();
        writer.finish().await.unwrap()
    }

    /// Writes an object; without a protection as a version before encryption did.
    async fn put(&self, key: &str, size: usize, protection: Option<&Protection>) {
        let version = self.server.client.draw_version();
        let stored = self.store(Owner { version, ..self.owner(key) }, size, protection).await;
        let put = PutObject {
            bucket: self.bucket,
            key: key.into(),
            size_bytes: size as u64,
            etag: Etag { md5: [size as u8; 16], parts: None },
            checksum: None,
            body: ObjectBody::new(StoredHeaders { standard: vec![], user: vec![("a".into(), "b".into())] }, stored),
            expectation: None,
            acl: None,
            version,
            tags: Vec::new(),
            lock: None,
            via: None,
            replica: None,
            class: Default::default(),
        };
        self.commit(ObjectCommand::PutObject(put)).await;
    }

    /// Opens an upload with one part in clear.
    async fn open_upload(&self, key: &str, size: usize) -> UploadId {
        let (bucket, upload) = (self.bucket, UploadId(self.server.client.draw()));
        let create = CreateUpload {
            bucket,
            key: key.into(),
            upload,
            headers: StoredHeaders { standard: vec![], user: vec![] },
            algorithm: None,
            kind: None,
            acl: None,
            initiator: None,
            tags: Vec::new(),
            lock: None,
            envelope: None,
            replica: None,
            class: Default::default(),
        };
        self.commit(ObjectCommand::CreateUpload(create)).await;
        let body = self.store(Owner { upload: Some(upload), part: Some(1), ..self.owner(key) }, size, None).await.body;
        let (modified, request) = (HybridTime(0), RequestId(0));
        let (checksum, envelope, compression) = (None, None, None);
        let part =
            PartRow { size_bytes: size as u64, md5: [1; 16], modified, checksum, body, request, envelope, compression };
        self.commit(ObjectCommand::PutPart(PutPart { bucket, key: key.into(), upload, number: 1, part })).await;
        upload
    }

    async fn view(&self, key: &str, version: Option<VersionId>) -> ObjectView {
        match self.ask(Query::Object(ObjectQuery { bucket: self.bucket, key: key.into(), body: true, version })).await {
            Reply::Object(view) => view,
            other => panic!("{other:?}"),
        }
    }

    async fn parts(&self, key: &str, upload: UploadId) -> Vec<PartRow> {
        let query = PartsQuery { bucket: self.bucket, key: key.into(), upload, from: 0, limit: 100 };
        let Reply::Parts(page) = self.ask(Query::Parts(query)).await else { panic!("the upload has parts") };
        page.parts.into_iter().map(|(_, part)| part).collect()
    }

    /// Returns the DEKs that the bytes of current objects are sealed with; panics if some are in clear.
    async fn deks(&self, keys: &[&str]) -> BTreeSet<u64> {
        let mut deks = BTreeSet::new();
        for key in keys {
            let ObjectView { row, body } = self.view(key, None).await;
            let ObjectBody { body, envelope, .. } = body.unwrap();
            let shared = envelope.expect("it has an envelope").key;
            assert!(row.encryption.is_some() && body.is_sealed_with(Some(shared)), "{key}");
            let Some(upload) = row.upload else {
                deks.insert(shared);
                continue;
            };
            for part in self.parts(key, upload).await {
                let own = part.envelope.map_or(shared, |envelope| envelope.key);
                assert!(part.body.is_sealed_with(Some(own)), "{key}");
                deks.insert(own);
            }
        }
        deks
    }
}

async fn encrypt(server: &Server, is_for_all: bool, twice: bool) -> String {
    let cursor = EncryptCursor { bucket_scan: own_bucket_scan(server), is_for_all, ..EncryptCursor::default() };
    run_job(server, &EncryptWorker, cursor.to_bytes(), twice).await
}

async fn complete(server: &Server, key: &str, upload: UploadId, etags: &[&str]) {
    let part = |(at, etag)| format!("<Part><PartNumber>{}</PartNumber><ETag>{etag}</ETag></Part>", at + 1);
    let parts: String = etags.iter().enumerate().map(part).collect();
    let ask = request("POST", &format!("/bucket/{key}?uploadId={upload}"));
    server
        .send(ask.body(format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")))
        .await
        .expect_status(200);
}

/// Returns what clients see of all versions of the bucket.
async fn seen(server: &Server) -> Vec<(String, Vec<u8>)> {
    let list = server.send(request("GET", "/bucket?versions")).await.expect_status(200);
    let mut all = Vec::new();
    for (key, version) in list.elements("Key").iter().zip(list.elements("VersionId")) {
        let read = server.send(request("GET", &format!("/bucket/{key}?versionId={version}"))).await.expect_status(200);
        let headers = ["etag", "last-modified", "x-amz-meta-a"].map(|name| read.header(name));
        all.push((format!("{key} {version} {headers:?}"), read.body));
    }
    all
}

#[tokio::test]
async fn what_is_in_clear_stays_readable_and_a_job_encrypts_it() {
    let server = Server::with_bucket().await;
    let (rows, first) = (Rows::of(&server).await, "01".repeat(16));
    for (key, size) in [("empty", 0), ("inline", 100), ("striped", 300_000), ("versions", 70_000)] {
        rows.put(key, size, None).await;
    }
    server.send(versioning("Enabled")).await.expect_status(200);
    rows.put("versions", 50, None).await;
    let (mixed, open) = (rows.open_upload("mixed", 5 << 20).await, rows.open_upload("open", 90_000).await);
    let second = server.send(request("PUT", &format!("/bucket/mixed?partNumber=2&uploadId={mixed}")).body("new")).await;
    assert!(rows.parts("mixed", mixed).await[1].envelope.is_some(), "no new part is written in clear");
    complete(&server, "mixed", mixed, &[&first, second.header("etag").unwrap()]).await;
    let before = seen(&server).await;
    assert!(before[2].1 == [content(5 << 20), b"new".to_vec()].concat());

    assert_eq!(encrypt(&server, false, false).await, "6 objects encrypted");
    let keys = ["empty", "inline", "mixed", "striped", "versions"];
    let deks = rows.deks(&keys).await;
    assert!(rows.view("versions", Some(VersionId::NULL)).await.row.encryption.is_some());
    assert!(!rows.parts("open", open).await[0].body.is_sealed_with(None));
    assert_eq!(encrypt(&server, false, false).await, "0 objects encrypted");
    assert!(seen(&server).await == before && rows.deks(&keys).await == deks);

    // Each step is done twice, as after a kill.
    assert_eq!(encrypt(&server, true, true).await, "6 objects encrypted under new keys");
    assert!(seen(&server).await == before && rows.deks(&keys).await.is_disjoint(&deks));
    complete(&server, "open", open, &[&first]).await;
    assert!(server.send(request("GET", "/bucket/open")).await.body == content(90_000));
}

/// Tells when a rewrite has read its first bytes, which then rests at this rate.
struct Reading(tokio::sync::Notify, u64);

impl Steering for Reading {
    fn rate(&self) -> Option<u64> {
        self.0.notify_one();
        Some(self.1)
    }
}

#[tokio::test]
async fn an_object_that_is_replaced_while_it_is_sealed_anew_stays_replaced() {
    let server = Server::with_bucket().await;
    let rows = Rows::of(&server).await;
    for size in [100, 70_000] {
        rows.put("key", size, None).await;
        // The rest counts from the permit, so it must be longer than the read, or the commit would follow at once.
        let reading = Reading(Default::default(), size as u64 / 3);
        let rewriter = Rewriter::new(&server.client, Purpose::Reseal, &reading);
        let resealing = Resealing { rewriter: &rewriter, bucket: rows.bucket, is_for_all: false };
        let mut sealing = std::pin::pin!(resealing.object("key", VersionId::NULL));
        tokio::select! {
            biased;
            () = reading.0.notified() => drop(server.send(request("PUT", "/bucket/key").body(vec![1; size])).await),
            ended = &mut sealing => panic!("{ended:?}"),
        }
        assert_eq!(sealing.await.unwrap_err().kind, FailureKind::Conflict);
        assert!(server.send(request("GET", "/bucket/key")).await.body == vec![1; size]);
    }
}

#[tokio::test]
async fn a_repack_moves_blocks_that_only_a_customer_can_open() {
    let server = Server::with_bucket().await;
    let (rows, client, customer) = (Rows::of(&server).await, &server.client, CustomerKey::new(&[3; 32]).unwrap());
    let (bucket, size) = (rows.bucket, 3_500_000);
    rows.put("key", size, Some(&Protection::Customer(customer.clone()))).await;
    assert!(encrypt(&server, true, false).await.contains("1 of SSE-C were left"));
    let stripes = rows.view("key", None).await.body.unwrap().body.stripes().to_vec();
    let (holder, key) = (StripeHolder::Object, "key".into());
    let row = StripesRow {
        holder,
        bucket,
        key,
        upload: None,
        part: None,
        stripes,
        condemned: None,
        version: None,
        damage: vec![],
    };
    let rewriter = Rewriter::new(client, Purpose::Repack, &None);
    let permit = rewriter.admit(client.group_of(bucket, "key"), Default::default(), size as u64).await.unwrap();
    client.repack(permit, &row).await.unwrap();

    let view = rows.view("key", None).await;
    assert_ne!(view.body.as_ref().unwrap().body.stripes()[0].stripe, row.stripes[0].stripe);
    let key = client.key_of(bucket, &view, Some(&customer)).await.unwrap();
    let (mut reader, mut bytes) = (client.open(bucket, "key", &view, 0..size as u64, key), Vec::new());
    while let Some(piece) = reader.next().await {
        bytes.extend_from_slice(&piece.unwrap());
    }
    assert!(bytes == content(size));
}

#[tokio::test]
async fn a_tag_of_the_bucket_has_objects_parts_and_copies_compressed() {
    let server = Server::with_bucket().await;
    let (rows, body) = (Rows::of(&server).await, content(5 << 20));
    let tag = |key: &str, value: &str| {
        let tags = format!("<Tagging><TagSet><Tag><Key>{key}</Key><Value>{value}</Value></Tag></TagSet></Tagging>");
        server.send(with_md5(request("PUT", "/bucket?tagging").body(tags)))
    };
    server.send(request("PUT", "/bucket/before").body(&body[..400_000])).await.expect_status(200);
    tag("plinth:compression", "lz4").await.expect_error(400, "InvalidTag");
    tag("plinth:compresion", "zstd").await.expect_error(400, "InvalidTag");
    tag("plinth:compression", "zstd").await.expect_status(204);
    server.send(request("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/before")).await.expect_status(200);
    for (key, is_compressed) in [("before", false), ("copy", true)] {
        assert_eq!(rows.view(key, None).await.body.unwrap().compression.is_some(), is_compressed);
        assert!(server.send(request("GET", &format!("/bucket/{key}"))).await.body == body[..400_000]);
    }
    let id = server.send(request("POST", "/bucket/parts?uploads")).await.element("UploadId").unwrap();
    let (upload, mut etags) = (UploadId(u128::from_str_radix(&id, 16).unwrap()), Vec::new());
    for (number, size) in [(1, body.len()), (2, 10)] {
        let ask = request("PUT", &format!("/bucket/parts?partNumber={number}&uploadId={id}")).body(&body[..size]);
        etags.push(server.send(ask).await.header("etag").unwrap().to_owned());
    }
    complete(&server, "parts", upload, &[&etags[0], &etags[1]]).await;
    assert!(rows.parts("parts", upload).await[0].compression.is_some());
    let across = server.send(request("GET", "/bucket/parts").header("range", "bytes=-200000")).await;
    assert!(across.expect_status(206).body == [&body[body.len() - 199_990..], &body[..10]].concat());
}
