//! Tests of restores and drills: S3 clients see the restored data as they saw the original.

mod again;
mod joint;
mod lost;
mod ranges;
mod repositories;
mod rules;
mod speed;
mod splits;

use crate::s3::callers::{ownership, with_md5};
use crate::s3::client::{Answer, Request, Server, request};
use crate::s3::extensions::{append, rename};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use md5::{Digest as _, Md5};
use plinth_backup::drill::drill;
use plinth_backup::pull::{PullOptions, pull};
use plinth_backup::replay::Keys;
use plinth_backup::repository::{Manifest, Memory, Repository, RepositoryError};
use plinth_backup::restore::{Progress, Restore, RestoreError, RestoreRequest, Scope, When};
use plinth_client::Client;
use plinth_iam::kms::SecretKey;
use plinth_protocol::bucket::quotas::Quota;
use plinth_protocol::bucket::snapshots::OriginKind;
use plinth_protocol::iam::{AccountRow, Edit, Entity};
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::meta::{MetaRequest, ObjectQuery, Query, Reply};
use plinth_protocol::object::BucketRow;
use plinth_protocol::object::versions::{VersionEntry, VersionsQuery};
use plinth_protocol::stripe::{Code, Owner};
use plinth_protocol::wire::Wire as _;
use plinth_protocol::{ClusterId, Failure, GroupId, HybridTime, Method, Role};
use plinth_sim::Shape;
use plinth_state::{Database, MemoryStore, StateError};
use plinth_transport::{BoxFuture, Call, Link, Peer};
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

const OLD: Shape =
    Shape { metas: 1, storages: 3, code: Code::new(2, 1), fragment_bytes_max: 1 << 20, shards: 2, racks: 0 };
/// Its stripes end elsewhere.
const NEW: Shape =
    Shape { metas: 1, storages: 4, code: Code::new(3, 1), fragment_bytes_max: 1 << 18, shards: 1, racks: 0 };

fn scratch(_: GroupId) -> Result<Database, StateError> {
    Ok(Database::Memory(MemoryStore::new()))
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

fn content(size: usize) -> Vec<u8> {
    (0..size).map(|at| (at * 7 + at / 1000 + size) as u8).collect()
}

/// A cluster, and a backup agent beside it.
struct Backed {
    s3: Server,
    puller: Client,
    files: Arc<Memory>,
    repository: Repository,
}

impl Backed {
    async fn start() -> Backed {
        let s3 = Server::alone(ClusterId(1), OLD).await;
        for account in ["account-1", "account-2"] {
            s3.edit(account, vec![Edit::Put(Entity::Account(AccountRow::new(1)))]).await;
        }
        let (puller, files) = (s3.wire.granted(Role::Backup, |link| link).await, Arc::new(Memory::default()));
        let repository = Repository::create(files.clone(), &SecretKey::draw()).await.unwrap();
        Backed { s3, puller, files, repository }
    }

    async fn back_up(&self) -> Manifest {
        pull(&self.puller, &self.repository, PullOptions::default()).await.unwrap().manifest
    }

    async fn restore_by(&self, client: &Client, request: RestoreRequest) -> Result<Arc<Progress>, RestoreError> {
        let progress = Arc::<Progress>::default();
        let restore = Restore::prepare(&self.repository, client, &scratch, request, progress.clone()).await?;
        restore.run().await.map(|()| progress)
    }

    async fn restore(&self, target: &Server, request: RestoreRequest) -> Result<Arc<Progress>, RestoreError> {
        let done = self.restore_by(&target.wire.granted(Role::Restore, |link| link).await, request).await;
        // A gateway remembers buckets and identities for some seconds.
        target.client.directory_now().await.unwrap();
        for row in target.buckets().await {
            target.client.bucket_now(&row).await.unwrap();
        }
        done
    }

    fn bucket(&self, name: &str, new_name: Option<&str>, keys: Option<Keys>) -> RestoreRequest {
        let (name, new_name) = (self.s3.own(name), new_name.map(|name| self.s3.own(name)));
        RestoreRequest::new(Scope::Bucket { name, keys, new_name, new_owner: None })
    }

    fn over(&self, name: &str) -> RestoreRequest {
        RestoreRequest { confirm: Some(self.s3.own(name)), ..self.bucket(name, None, None) }
    }

    /// Returns a time after all that has been done, and before all that follows.
    async fn mark(&self) -> HybridTime {
        let time = self.s3.time().await.after(1);
        while self.s3.time().await <= time.after(1) {}
        time
    }
}

fn whole() -> RestoreRequest {
    RestoreRequest::new(Scope::Cluster { is_beside: false })
}

fn with_customer_key(ask: Request) -> Request {
    let name = |end: &str| format!("x-amz-server-side-encryption-customer-{end}");
    let ask = ask.header(&name("algorithm"), "AES256").header(&name("key"), &BASE64.encode([5; 32]));
    ask.header(&name("key-md5"), &BASE64.encode(Md5::digest([5; 32])))
}

impl Server {
    async fn over_tls(&self, ask: Request) -> Answer {
        let path = ask.target.split('?').next().unwrap();
        let is_of_bytes = ask.method != "DELETE" && !["?tagging", "?acl"].iter().any(|it| ask.target.contains(it));
        let ask = if path.contains("customer") && is_of_bytes { with_customer_key(ask) } else { ask };
        self.send(ask.unsigned("x-forwarded-for", "192.0.2.1").unsigned("x-forwarded-proto", "https")).await
    }

    async fn done(&self, ask: Request) -> Answer {
        let (target, answer) = (ask.target.clone(), self.over_tls(ask).await);
        assert!(answer.status < 300, "{target}: {}", answer.text());
        answer
    }

    async fn store(&self, path: &str, size: usize) -> Answer {
        self.done(request("PUT", path).body(content(size))).await
    }

    async fn set(&self, path: &str, document: &str) {
        self.done(with_md5(request("PUT", path).body(document))).await;
    }

    async fn keep_versions(&self, bucket: &str, status: &str) {
        let document = format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
        self.set(&format!("/{bucket}?versioning"), &document).await;
    }

    async fn store_parts(&self, create: Request, sizes: &[(u16, usize)]) {
        let path = create.target.replace("?uploads", "");
        let id = self.done(create.header("x-amz-checksum-algorithm", "SHA256")).await.element("UploadId").unwrap();
        let mut listed = String::new();
        for &(number, size) in sizes {
            let (bytes, target) = (content(size), format!("{path}?partNumber={number}&uploadId={id}"));
            let sum = BASE64.encode(digest(&SHA256, &bytes));
            let part = self.done(request("PUT", &target).header("x-amz-checksum-sha256", &sum).body(bytes)).await;
            let etag = part.header("etag").unwrap();
            listed += &format!(
                "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag><ChecksumSHA256>{sum}</ChecksumSHA256></Part>"
            );
        }
        let document = format!("<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>");
        self.done(request("POST", &format!("{path}?uploadId={id}")).body(document)).await;
    }

    async fn buckets(&self) -> Vec<String> {
        let query =
            plinth_protocol::meta::BucketsQuery { prefix: String::new(), after: None, limit: 100, account: None };
        self.client.buckets(query).await.unwrap().buckets.into_iter().map(|row| row.name).collect()
    }

    async fn row(&self, bucket: &str) -> BucketRow {
        BucketRow::clone(&self.client.bucket_now(&self.own(bucket)).await.unwrap().unwrap())
    }

    /// Returns the rows of all versions.
    async fn rows(&self, bucket: &str) -> Vec<VersionEntry> {
        let (bucket, mut all) = (self.row(bucket).await.bucket, Vec::<VersionEntry>::new());
        loop {
            let (after, after_modified) = all.last().map(|last| (last.key.clone(), last.row.modified)).unzip();
            let (prefix, limit) = (String::new(), 1000);
            let query =
                VersionsQuery { bucket, prefix, delimiter: None, after, after_version: None, after_modified, limit };
            let page = self.client.versions(query).await.unwrap();
            all.extend(page.entries);
            if !page.more {
                return all;
            }
        }
    }

    async fn time(&self) -> HybridTime {
        let mut latest = None;
        for group in self.client.all_groups() {
            let query = if group.0 == 0 { Query::Bucket(String::new()) } else { Query::ShardStat };
            self.client.query(group, query, Instant::now() + Duration::from_secs(30)).await.unwrap();
            latest = latest.max(self.client.group_time(group));
        }
        latest.unwrap()
    }

    /// Returns every version of a bucket as key and id, each with whether it is a delete marker.
    async fn all_versions(&self, bucket: &str) -> (String, Vec<(String, String, bool)>) {
        let text = self.done(request("GET", &format!("/{bucket}?versions"))).await.text();
        let inner = |text: &str, name: &str| {
            text.split(&format!("<{name}>")).nth(1).unwrap().split('<').next().unwrap().to_owned()
        };
        let of = |name: &'static str| {
            let entries = text.split(&format!("<{name}>")).skip(1).map(str::to_owned).collect::<Vec<_>>();
            entries.into_iter().map(move |it| (inner(&it, "Key"), inner(&it, "VersionId"), name == "DeleteMarker"))
        };
        let all = of("Version").chain(of("DeleteMarker")).collect();
        (text, all)
    }

    /// Returns all that S3 tells of a bucket's objects.
    async fn objects(&self, bucket: &str) -> Vec<String> {
        let (listing, versions) = self.all_versions(bucket).await;
        let mut told = vec![listing.replace(&format!("<Name>{bucket}</Name>"), "")];
        for (key, id, _) in versions.into_iter().filter(|(_, _, is_marker)| !is_marker) {
            let ask = |what: &str| request("GET", &format!("/{bucket}/{key}?{what}versionId={id}"));
            let parts = ask("attributes&").header("x-amz-object-attributes", "ETag,Checksum,ObjectParts,ObjectSize");
            for ask in [ask("").header("x-amz-checksum-mode", "ENABLED"), ask("tagging&"), ask("acl&"), parts] {
                let mut answer = self.done(ask).await;
                answer.headers.retain(|(name, _)| !["date", "x-amz-request-id", "x-amz-id-2"].contains(&name.as_str()));
                told.push(format!("{key} {id} {:?} {:?}", answer.headers, Md5::digest(&answer.body)));
            }
        }
        told
    }

    /// The same, with its configuration.
    async fn all_of(&self, bucket: &str) -> Vec<String> {
        let mut told = self.objects(bucket).await;
        for what in
            ["versioning", "object-lock", "tagging", "lifecycle", "policy", "ownershipControls", "cors", "encryption"]
        {
            let answer = self.over_tls(request("GET", &format!("/{bucket}?{what}"))).await;
            told.push(if answer.status == 200 { answer.text() } else { format!("{what} {}", answer.status) });
        }
        told
    }

    /// Returns the current objects by their ETags.
    async fn current(&self, bucket: &str) -> BTreeMap<String, String> {
        let answer = self.done(request("GET", &format!("/{bucket}?list-type=2"))).await;
        answer.elements("Key").into_iter().zip(answer.elements("ETag")).collect()
    }

    async fn empty(&self, bucket: &str) {
        for (key, id, _) in self.all_versions(bucket).await.1 {
            self.done(request("DELETE", &format!("/{bucket}/{key}?versionId={id}"))).await;
        }
    }

    async fn destroy(&self, bucket: &str) {
        self.empty(bucket).await;
        self.done(request("DELETE", &format!("/{bucket}"))).await;
    }
}

#[track_caller]
fn assert_same(restored: &[String], wanted: &[String]) {
    restored.iter().zip(wanted).for_each(|(restored, wanted)| assert_eq!(restored, wanted));
    assert_eq!(restored.len(), wanted.len());
}

const TAG: &str = "<Tagging><TagSet><Tag><Key>plinth:compression</Key><Value>zstd</Value></Tag></TagSet></Tagging>";
const EXPIRY: &str = "<LifecycleConfiguration><Rule><ID>r</ID><Filter></Filter><Status>Enabled</Status>\
    <Expiration><Days>30</Days></Expiration></Rule></LifecycleConfiguration>";

/// Makes the buckets `bucket`, `history` and `locked`, with every kind of object.
async fn fill(s3: &Server) {
    let kms = |ask: Request| ask.header("x-amz-server-side-encryption", "aws:kms");
    s3.done(request("PUT", "/bucket").header("x-plinth-bucket-scope", "atomic")).await;
    s3.set("/bucket?ownershipControls", &ownership("ObjectWriter")).await;
    s3.set("/bucket?lifecycle", EXPIRY).await;
    s3.set_policy(
        json!({"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": s3.s3_arn("bucket/x")}),
    )
    .await;
    for size in [0, 100, 4097, 65_476, 2_300_000] {
        s3.store(&format!("/bucket/plain{size}"), size).await;
        s3.store(&format!("/bucket/customer{size}"), size).await;
        s3.done(kms(request("PUT", &format!("/bucket/kms{size}")).body(content(size)))).await;
    }
    let described = request("PUT", "/bucket/described").header("x-amz-meta-a", "b").header("content-type", "text/x");
    let granted = format!("id={}", s3.own("account-2"));
    s3.done(described.header("x-amz-tagging", "c=d").header("x-amz-grant-read", &granted).body("text")).await;
    s3.store_parts(kms(request("POST", "/bucket/parts?uploads")), &[(1, 5 << 20), (4, 10)]).await;
    s3.store("/bucket/log", 70_000).await;
    s3.done(append("log", 70_000, &content(9))).await;
    s3.done(append("log", 70_009, &content(90_000))).await;
    s3.done(rename("log", "renamed")).await;
    s3.done(rename("plain4097", "moved")).await;
    s3.set("/bucket?tagging", TAG).await;
    s3.store("/bucket/compressed", 900_000).await;
    s3.done(request("POST", "/bucket/open?uploads")).await;
    let clear = s3.gateway_in_clear().await;
    for size in [50, 1_700_000] {
        clear.store(&format!("/bucket/clear{size}"), size).await;
    }
    fill_history(s3).await;
    s3.done(request("PUT", "/locked").header("x-amz-bucket-object-lock-enabled", "true")).await;
    let put = with_md5(request("PUT", "/locked/k").body(content(9000))).header("x-amz-object-lock-legal-hold", "ON");
    let put = put.header("x-amz-object-lock-mode", "COMPLIANCE");
    s3.done(put.header("x-amz-object-lock-retain-until-date", "2999-01-01T00:00:00Z")).await;
}

async fn fill_history(s3: &Server) {
    s3.done(request("PUT", "/history")).await;
    s3.store_parts(request("POST", "/history/k?uploads"), &[(2, 70_000)]).await;
    s3.keep_versions("history", "Enabled").await;
    s3.store("/history/k", 80_000).await;
    s3.done(request("DELETE", "/history/k")).await;
    s3.store_parts(request("POST", "/history/k?uploads"), &[(1, 30_000)]).await;
    s3.store("/history/gone", 10).await;
    s3.done(request("DELETE", "/history/gone")).await;
    s3.keep_versions("history", "Suspended").await;
    s3.store("/history/gone", 20_000).await;
    s3.done(request("DELETE", "/history/gone")).await;
}

#[tokio::test]
async fn every_kind_of_object_and_every_identity_comes_back_in_a_cluster_of_another_shape() {
    let (old, new) = tokio::join!(Backed::start(), Server::alone(ClusterId(2), NEW));
    fill(&old.s3).await;
    let reader =
        old.s3.user_with("account-1", "r", json!({"Effect": "Allow", "Action": "s3:Get*", "Resource": "*"})).await;
    let mut over_quota = AccountRow::new(1);
    (over_quota.limits.quota, over_quota.limits.buckets) = (Some(Quota { bytes: Some(1), objects: None }), Some(1));
    old.s3.edit("account-1", vec![Edit::Put(Entity::Account(over_quota.clone()))]).await;
    let backup = old.back_up().await;

    let scratch_cluster = Server::alone(ClusterId(3), NEW).await;
    let target = scratch_cluster.wire.granted(Role::Restore, |link| link).await;
    let drilled = drill(&old.repository, &target, &scratch, None, Arc::default()).await.unwrap();
    assert_eq!((drilled.objects, drilled.unopened, drilled.whole.buckets), (26, 5, 3));

    assert!(old.restore(&old.s3, whole()).await.unwrap_err().to_string().contains("is in use"));
    old.restore(&new, whole()).await.unwrap();
    for bucket in ["bucket", "history", "locked"] {
        assert_same(&new.all_of(bucket).await, &old.s3.all_of(bucket).await);
    }
    assert!(new.done(request("GET", "/bucket?uploads")).await.elements("UploadId").is_empty());
    new.send_as(&reader, request("GET", "/bucket/moved")).await.expect_status(200);
    new.send_as(&reader, request("DELETE", "/bucket/moved")).await.expect_status(403);
    assert_eq!(new.client.directory_now().await.unwrap().account(&new.own("account-1")).unwrap().row, over_quota);
    new.done(rename("renamed", "again")).await;
    new.client.refresh_map().await.unwrap();
    assert!(new.client.map().epoch.0 > backup.contents.epoch.unwrap().0 + 1_000_000);
    let refused = pull(&old.puller, &old.repository, PullOptions::default()).await.unwrap_err();
    assert!(refused.to_string().contains("was restored as"), "{refused}");
}

#[tokio::test]
async fn any_moment_comes_back_beside_the_living_bucket_and_over_it() {
    let (old, mut rng) = (Backed::start().await, rand::rngs::StdRng::seed_from_u64(plinth_tests::seed::seed()));
    let s3 = &old.s3;
    for bucket in ["plain", "kept"] {
        s3.done(request("PUT", &format!("/{bucket}"))).await;
    }
    s3.keep_versions("kept", "Enabled").await;
    let (first, mut moments) = (old.back_up().await, Vec::new());
    for round in 0..4 {
        for (bucket, _) in ["plain", "kept"].iter().flat_map(|bucket| (0..6).map(move |step| (bucket, step))) {
            let (path, versions) = (format!("/{bucket}/k{}", rng.random_range(0..4)), s3.all_versions(bucket).await.1);
            match (rng.random_range(0..5), versions.get(rng.random_range(0..6))) {
                (0, _) => s3.done(request("DELETE", &path)).await,
                (1, Some((key, id, _))) => s3.done(request("DELETE", &format!("/{bucket}/{key}?versionId={id}"))).await,
                _ => s3.store(&path, rng.random_range(0..12_000)).await,
            };
        }
        let state = async |bucket| (s3.objects(bucket).await, s3.current(bucket).await);
        moments.push((old.mark().await, [state("plain").await, state("kept").await]));
        if round == 1 {
            pull(&old.puller, &old.repository, PullOptions { is_full: true, ..Default::default() }).await.unwrap();
        }
    }
    old.back_up().await;
    for (number, (at, states)) in moments.iter().enumerate() {
        for (bucket, (objects, current)) in ["plain", "kept"].into_iter().zip(states) {
            let (copy, when) = (format!("{bucket}{number}"), When::At(*at));
            old.restore(s3, RestoreRequest { when, ..old.bucket(bucket, Some(&copy), None) }).await.unwrap();
            assert_same(&s3.objects(&copy).await, objects);

            let (over, before) =
                (RestoreRequest { when, ..old.bucket(bucket, None, None) }, s3.all_versions(bucket).await.1);
            assert!(old.restore(s3, over.clone()).await.unwrap_err().to_string().contains("--confirm"));
            let over = RestoreRequest { confirm: Some(s3.own(bucket)), ..over };
            old.restore(s3, over.clone()).await.unwrap();
            assert_eq!(&s3.current(bucket).await, current);
            let after = s3.all_versions(bucket).await.1;
            assert!(bucket == "plain" || before.iter().all(|version| after.contains(version)));
            let again = old.restore(s3, over).await.unwrap();
            assert_eq!((again.written.get(), again.removed.get(), again.bytes.get()), (0, 0, 0));
        }
    }
    let early = RestoreRequest {
        when: When::At(first.contents.earliest.before(5_000)),
        ..old.bucket("plain", Some("x"), None)
    };
    assert!(old.restore(s3, early).await.unwrap_err().to_string().contains("the repository can restore"));
}

#[tokio::test]
async fn what_was_deleted_comes_back_without_a_time_being_named() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    old.back_up().await;
    fill_history(s3).await;
    s3.store("/history/a/1", 5000).await;
    s3.store("/history/a/12", 6000).await;
    s3.set("/history?lifecycle", EXPIRY).await;
    let (wanted, current) = (s3.all_of("history").await, s3.current("history").await);
    s3.destroy("history").await;
    old.back_up().await;

    for (copy, prefix, is_exact, keys) in [("one", "a/1", true, 1), ("some", "a/1", false, 2)] {
        old.restore(s3, old.bucket("history", Some(copy), Some(Keys { prefix: prefix.into(), is_exact })))
            .await
            .unwrap();
        assert_eq!(s3.current(copy).await, current.clone().into_iter().take(keys).collect());
        s3.over_tls(request("GET", &format!("/{copy}?lifecycle"))).await.expect_status(404);
        assert!(s3.done(request("GET", &format!("/{copy}?policy"))).await.text().contains("OnlyRoot"));
    }
    let of_another =
        |method| Request { access_key: crate::s3::client::OTHER_KEY.into(), ..request(method, "/history") };
    s3.done(of_another("PUT")).await;
    let confirmed = RestoreRequest { confirm: Some(s3.own("history")), ..old.bucket("history", None, None) };
    assert!(old.restore(s3, confirmed).await.unwrap_err().to_string().contains("belongs to"));
    s3.done(of_another("DELETE")).await;
    old.restore(s3, old.bucket("history", None, None)).await.unwrap();
    assert_same(&s3.all_of("history").await, &wanted);
}

#[tokio::test]
async fn an_account_gets_its_identities_back_and_loses_those_of_an_intruder() {
    let old = Backed::start().await;
    let (s3, all) = (&old.s3, json!({"Effect": "Allow", "Action": "s3:*", "Resource": "*"}));
    s3.done(request("PUT", "/bucket")).await;
    s3.store("/bucket/k", 9000).await;
    let (owner, wanted) = (s3.user_with("account-1", "owner", all.clone()).await, s3.all_of("bucket").await);
    old.back_up().await;
    s3.set_user("account-1", "owner", json!({"Effect": "Deny", "Action": "s3:*", "Resource": "*"})).await;
    let intruder = s3.user_with("account-1", "intruder", all).await;
    s3.store("/bucket/k", 10).await;
    s3.store("/bucket/note", 10).await;
    s3.set("/bucket?lifecycle", EXPIRY).await;

    let account = RestoreRequest::new(Scope::Account(s3.own("account-1")));
    assert!(old.restore(s3, account.clone()).await.unwrap_err().to_string().contains("--confirm"));
    old.restore(s3, RestoreRequest { confirm: Some(s3.own("account-1")), ..account }).await.unwrap();
    assert_same(&s3.all_of("bucket").await, &wanted);
    s3.send_as(&owner, request("GET", "/bucket/k")).await.expect_status(200);
    s3.send_as(&intruder, request("GET", "/bucket/k")).await.expect_status(403);
}

#[tokio::test]
async fn a_clone_comes_back_with_data_of_its_own_and_no_snapshot_changes() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    fill_history(s3).await;
    s3.keep_versions("history", "Enabled").await;
    let lost = crate::s3::versions::id(&s3.store("/history/lost", 9000).await);
    old.back_up().await;
    s3.done(request("DELETE", &format!("/history/lost?versionId={lost}"))).await;
    for (parent, kind, name) in [("history", OriginKind::Snapshot, "then"), ("then", OriginKind::Clone, "clone")] {
        let parent = s3.client.bucket_now(&s3.own(parent)).await.unwrap().unwrap();
        let (bucket, _) = s3.operator.derive_bucket(&parent, kind, &s3.own(name)).await.unwrap().unwrap();
        while kind == OriginKind::Clone && !s3.client.fill_clone(bucket).await.unwrap().unwrap().is_ready {}
    }
    let (shown, cloned) = (s3.current("then").await, s3.objects("clone").await);
    old.restore(s3, RestoreRequest { confirm: Some(s3.own("history")), ..old.bucket("history", None, None) })
        .await
        .unwrap();
    assert!(s3.done(request("GET", "/history/lost")).await.body == content(9000));
    assert_eq!(s3.current("then").await, shown);

    old.back_up().await;
    old.restore(s3, old.bucket("clone", Some("copy"), None)).await.unwrap();
    assert_same(&s3.objects("copy").await, &cloned);
    assert!(
        old.restore(s3, old.bucket("then", Some("other"), None)).await.unwrap_err().to_string().contains("snapshot")
    );
}

/// The link of a process that is killed when its last commit has taken effect, before it hears of that.
struct Mortal {
    link: Arc<dyn Link>,
    commits: AtomicI64,
    killed: Arc<Notify>,
}

impl Link for Mortal {
    fn call<'a>(&'a self, peer: &'a Peer, call: Call) -> BoxFuture<'a, Result<plinth_transport::Reply, Failure>> {
        Box::pin(async move {
            let is_commit =
                call.method == Method::Meta && matches!(MetaRequest::decode(&call.header), Ok(MetaRequest::Mutate(_)));
            let left = self.commits.fetch_sub(is_commit.into(), Ordering::SeqCst);
            if left > 0 {
                let reply = self.link.call(peer, call).await;
                if !(is_commit && left == 1) {
                    return reply;
                }
                self.killed.notify_one();
            }
            std::future::pending().await
        })
    }
}

#[tokio::test]
async fn a_restore_that_is_killed_after_any_commit_resumes_and_starts_no_rule_before_its_end() {
    let (old, new) = tokio::join!(Backed::start(), Server::alone(ClusterId(2), NEW));
    fill_history(&old.s3).await;
    old.s3.set("/history?lifecycle", EXPIRY).await;
    old.back_up().await;
    let (wanted, objects) = (old.s3.all_of("history").await, old.s3.all_versions("history").await.1.len());
    for commits in 1.. {
        let killed = Arc::new(Notify::new());
        let mortal = |link| Arc::new(Mortal { link, commits: commits.into(), killed: killed.clone() }) as Arc<dyn Link>;
        let client = new.wire.granted(Role::Restore, mortal).await;
        tokio::select! {
            done = old.restore_by(&client, whole()) => {
                assert!(done.is_ok() && commits > 5, "{done:?}");
                break;
            }
            () = killed.notified() => {}
        }
        let deadline = Instant::now() + Duration::from_secs(30);
        let Reply::Restores(known) = new.operator.query(GroupId(0), Query::Restores, deadline).await.unwrap() else {
            panic!()
        };
        if known.first().is_some_and(|row| row.ended.is_some()) {
            assert!(commits > 5);
            break;
        }
        if new.client.bucket_now(&new.own("history")).await.unwrap().is_some_and(|row| !row.documents.is_empty()) {
            new.client.directory_now().await.unwrap();
            assert_eq!(new.all_versions("history").await.1.len(), objects);
        }
        // It keeps to its time, although a later backup has come before it could record its succession.
        if commits == 1 {
            old.s3.store("/history/later", 1).await;
            old.back_up().await;
        }
    }
    new.client.directory_now().await.unwrap();
    assert_same(&new.all_of("history").await, &wanted);
    assert!(new.done(request("GET", "/history?uploads")).await.elements("UploadId").is_empty());
}

#[tokio::test]
async fn a_damaged_backup_leaves_the_target_untouched_and_fails_a_drill() {
    let (old, new) = tokio::join!(Backed::start(), Server::alone(ClusterId(2), NEW));
    old.s3.done(request("PUT", "/bucket")).await;
    old.s3.store("/bucket/small", 100).await;
    old.s3.store_parts(request("POST", "/bucket/parts?uploads"), &[(1, 900_000)]).await;
    old.back_up().await;
    let (name, pack) = old.files.files("packs/").into_iter().max_by_key(|(_, bytes)| bytes.len()).unwrap();
    let mut flipped = pack.to_vec();
    flipped[pack.len() / 2] ^= 1;
    for (bytes, reason) in
        [(None, "is missing"), (Some(pack.slice(1..)), "is truncated"), (Some(flipped.into()), "is corrupt")]
    {
        old.files.damage(&name, bytes);
        let refused = old.restore(&new, whole()).await.unwrap_err().to_string();
        assert!(refused.contains(reason), "{refused}");
        new.client.refresh_map().await.unwrap();
        assert!(new.buckets().await.is_empty() && new.client.map().epoch.0 < 1000);
        assert!(new.client.directory_now().await.unwrap().account(&new.own("account-1")).is_none());
    }
    let scratch_cluster = Server::alone(ClusterId(3), NEW).await;
    let target = scratch_cluster.wire.granted(Role::Restore, |link| link).await;
    let failed = drill(&old.repository, &target, &scratch, None, Arc::default()).await.unwrap_err();
    assert!(matches!(failed, RestoreError::Repository(RepositoryError::Damaged(_))), "{failed}");

    assert!(old.restore(&new, RestoreRequest { accepted_loss: 2, ..whole() }).await.is_err());
    old.restore(&new, RestoreRequest { accepted_loss: 1, ..whole() }).await.unwrap();
    assert_eq!(new.current("bucket").await.into_keys().collect::<Vec<_>>(), ["small"]);
}

#[tokio::test]
async fn bytes_that_were_wrong_when_they_were_backed_up_fail_a_drill_and_a_forgotten_key_is_named() {
    let (old, new) = tokio::join!(Backed::start(), Server::alone(ClusterId(2), NEW));
    old.s3.done(request("PUT", "/bucket")).await;
    old.s3.store("/bucket/sealed", 9000).await;
    let client = &old.s3.client;
    let bucket = client.bucket_now(&old.s3.own("bucket")).await.unwrap().unwrap().bucket;
    // Bytes in clear, and a row with the MD5 of others.
    let owner = Owner { bucket, key: "k".into(), upload: None, part: None, ordinal: 0, offset: 0, version: None };
    let mut writer = client.write(owner, Some(9000), Default::default());
    writer.write(&content(9000)).await.unwrap();
    crate::objects::commit(client, bucket, "k", 9000, writer.finish().await.unwrap()).await;
    old.back_up().await;
    let target = new.wire.granted(Role::Restore, |link| link).await;
    let failed = drill(&old.repository, &target, &scratch, None, Arc::default()).await.unwrap_err();
    assert!(failed.to_string().ends_with("bucket/k: its MD5 differs"), "{failed}");

    old.repository.forget(&[KekScope::Bucket(bucket)]).await.unwrap();
    let refused = old.restore(&old.s3, old.bucket("bucket", Some("copy"), None)).await.unwrap_err().to_string();
    assert!(refused.contains("bucket/sealed") && refused.contains("destroyed by plinth backup forget"), "{refused}");
    assert_eq!(old.s3.buckets().await.len(), 1);
}
