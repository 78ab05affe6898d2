//! Tests of buckets that are cut, as S3 clients, backups and restores see them. Only the operator's client hears of a split.

use super::*;
use crate::s3::lifecycle::run_job;
use crate::s3::snapshots::{derive, recover};
use plinth_env::InjectedFault;
use plinth_jobs::CloneWorker;

const KEYS: [&str; 9] = ["a", "dir/a", "dir/m", "dir/sub/k", "dir/z", "m", "n", "x/1", "x/2"];

impl Server {
    async fn split(&self, bucket: &str, key: &str) {
        let bucket = self.operator.bucket_now(&self.own(bucket)).await.unwrap().unwrap().bucket;
        plinth_sim::split_shard(&self.operator, &*self.wire.operator_link().await, bucket, key).await.unwrap();
    }

    async fn fill_keys(&self, bucket: &str, size: usize) {
        for key in KEYS {
            self.store(&format!("/{bucket}/{key}"), size + key.len()).await;
        }
    }

    /// Returns all lines of a listing, read in pages of some size.
    async fn pages(&self, target: &str, size: usize) -> Vec<String> {
        let (mut lines, mut markers) = (Vec::new(), String::new());
        let limit = if target.contains("uploads") { "max-uploads" } else { "max-keys" };
        loop {
            let page = self.done(request("GET", &format!("{target}&{limit}={size}{markers}"))).await;
            let common = page
                .text()
                .split("<CommonPrefixes><Prefix>")
                .skip(1)
                .map(|it| it.split('<').next().unwrap().to_owned())
                .collect();
            let mut shown = [page.elements("Key"), common].concat();
            assert!(shown.len() <= size);
            shown.sort();
            lines.extend(shown);
            if page.element("IsTruncated").unwrap() == "false" {
                return lines;
            }
            let names = [
                ("NextContinuationToken", "continuation-token"),
                ("NextKeyMarker", "key-marker"),
                ("NextVersionIdMarker", "version-id-marker"),
                ("NextUploadIdMarker", "upload-id-marker"),
            ];
            let escaped = |text: String| text.replace('/', "%2F").replace('=', "%3D").replace('+', "%2B");
            let marker = |(element, name): (&str, &str)| {
                Some(format!("&{name}={}", escaped(page.element(element).filter(|it| !it.is_empty())?)))
            };
            markers = names.into_iter().filter_map(marker).collect();
        }
    }

    async fn listings(&self, bucket: &str) -> Vec<Vec<String>> {
        let mut all = Vec::new();
        for kind in ["list-type=2", "versions", "uploads"] {
            for options in ["", "&delimiter=%2F", "&prefix=dir%2F", "&prefix=dir%2F&delimiter=%2F", "&prefix=q"] {
                for size in [1, 2, 1000] {
                    all.push(self.pages(&format!("/{bucket}?{kind}{options}"), size).await);
                }
            }
        }
        all
    }
}

async fn with_versions() -> Backed {
    let backed = Backed::start().await;
    backed.s3.done(request("PUT", "/bucket")).await;
    backed.s3.keep_versions("bucket", "Enabled").await;
    backed.s3.fill_keys("bucket", 5_000).await;
    backed
}

#[tokio::test]
async fn listings_show_the_same_however_a_bucket_is_cut() {
    let s3 = &with_versions().await.s3;
    s3.store("/bucket/dir/m", 10).await;
    s3.done(request("DELETE", "/bucket/n")).await;
    for key in ["a", "dir/a", "dir/m", "dir/m", "dir/z", "x/1"] {
        s3.done(request("POST", &format!("/bucket/{key}?uploads"))).await;
    }
    derive(s3, "bucket", OriginKind::Snapshot, "snap").await;
    let before = (s3.listings("bucket").await, s3.listings("snap").await, s3.objects("bucket").await);
    // At a key, inside a common prefix, around an empty range, and after the last key.
    for keys in [&["dir/m"][..], &["dir/sub/", "b", "c"], &["zzz", ""]] {
        for key in keys {
            s3.split("bucket", key).await;
        }
        assert_eq!(s3.listings("snap").await, before.1);
        assert_eq!(s3.listings("bucket").await, before.0);
        assert_same(&s3.objects("bucket").await, &before.2);
    }
}

#[test]
fn a_gateway_that_knows_of_no_split_reaches_every_key() {
    let check = || {
        let run = async {
            let s3 = &with_versions().await.s3;
            s3.wire.keep_map(true);
            s3.split("bucket", "m").await;
            let listing = s3.send(request("GET", "/bucket?list-type=2"));
            let hears = async {
                s3.wire.map_kept().await;
                s3.wire.keep_map(false);
                std::future::pending::<Answer>().await
            };
            let keys =
                tokio::select! { answer = listing => answer.elements("Key"), never = hears => never.elements("Key") };
            if keys == KEYS { Ok(()) } else { Err(format!("the listing has {keys:?}")) }
        };
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(run)
    };
    check().unwrap();
    plinth_tests::catches(InjectedFault::MissNewShards, "listings of a bucket that is cut", check);
}

#[tokio::test]
async fn snapshots_clones_and_recoveries_cover_all_shards_of_a_bucket() {
    let s3 = &with_versions().await.s3;
    s3.split("bucket", "dir/m").await;
    s3.split("bucket", "n").await;
    let (first, (_, moment)) = (s3.current("bucket").await, derive(s3, "bucket", OriginKind::Snapshot, "snap").await);
    s3.fill_keys("bucket", 7_000).await;
    let (clone, _) = derive(s3, "snap", OriginKind::Clone, "clone").await;
    s3.split("clone", "dir/z").await;
    assert_eq!(run_job(s3, &CloneWorker, clone.to_bytes(), false).await, "the clone has 9 objects");
    s3.split("snap", "x/2").await;
    for bucket in ["snap", "clone"] {
        assert_eq!(s3.current(bucket).await, first);
        for key in KEYS {
            assert_eq!(s3.done(request("GET", &format!("/{bucket}/{key}"))).await.body, content(5_000 + key.len()));
        }
    }
    for (key, id, _) in s3.all_versions("bucket").await.1.into_iter().skip(1).step_by(2) {
        s3.send(request("DELETE", &format!("/bucket/{key}?versionId={id}"))).await.expect_error(403, "AccessDenied");
    }
    assert!(recover(s3, moment, false).await.starts_with("9 keys restored"));
    assert_eq!(s3.current("bucket").await, first);
    let snapshot = s3.row("snap").await;
    assert!(s3.operator.delete_snapshot(&snapshot).await.unwrap().is_err());
    s3.store("/clone/m", 6_000).await;
    s3.destroy("clone").await;
    assert_eq!(s3.current("snap").await, first);
    s3.operator.delete_snapshot(&snapshot).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_snapshot_has_no_write_without_those_before_it() {
    let s3 = &with_versions().await.s3;
    s3.split("bucket", "m").await;
    let (other, is_done) = (s3.second_gateway().await, std::cell::Cell::new(false));
    let writes = async {
        for size in (20..).take_while(|_| !is_done.get()) {
            s3.store("/bucket/x/1", size).await;
            other.store("/bucket/a", size).await;
        }
    };
    let snapshots = async {
        for number in 0..12 {
            derive(s3, "bucket", OriginKind::Snapshot, &format!("snap{number}")).await;
        }
        is_done.set(true);
    };
    tokio::join!(writes, snapshots);
    for number in 0..12 {
        let size = async |key| s3.done(request("GET", &format!("/snap{number}/{key}"))).await.body.len();
        let (first, second) = (size("x/1").await, size("a").await);
        assert!(second >= 5_000 || first == second || first == second + 1, "{first} and {second}");
    }
}

#[tokio::test]
async fn the_quota_of_a_cut_bucket_is_used_up_exactly_by_racing_gateways() {
    let s3 = &Backed::start().await.s3;
    let mut account = AccountRow::new(1);
    account.limits.bucket_quotas.insert(s3.own("bucket"), Quota { bytes: None, objects: Some(40) });
    s3.edit("account-1", vec![Edit::Put(Entity::Account(account))]).await;
    s3.done(request("PUT", "/bucket")).await;
    s3.fill_keys("bucket", 10).await;
    let gateways = [s3.second_gateway().await, s3.second_gateway().await];
    s3.split("bucket", "m").await;
    let write = async |gateway: &Server, prefix: &str| {
        for number in 0..20 {
            let answer = gateway.send(request("PUT", &format!("/bucket/{prefix}-{number}")).body(content(5_000))).await;
            assert!(answer.status == 200 || answer.text().contains("quota"), "{}", answer.text());
        }
    };
    tokio::join!(
        write(&gateways[0], "b"),
        write(&gateways[1], "o"),
        write(&gateways[0], "y"),
        write(s3, "c"),
        s3.split("bucket", "x")
    );
    let stored = s3.current("bucket").await;
    assert_eq!(stored.len(), 40);
    for key in stored.keys() {
        s3.done(request("GET", &format!("/bucket/{key}"))).await;
    }
    // What one shard frees, another one can use at once.
    s3.done(request("DELETE", "/bucket/a")).await;
    s3.store("/bucket/z", 10).await;
    assert!(s3.send(request("PUT", "/bucket/a").body("v")).await.text().contains("quota"));
}

#[tokio::test]
async fn a_cut_bucket_that_is_not_empty_keeps_its_uploads_when_its_deletion_is_refused() {
    let s3 = &with_versions().await.s3;
    s3.split("bucket", "1").await;
    s3.done(request("POST", "/bucket/0?uploads")).await;
    s3.send(request("DELETE", "/bucket")).await.expect_error(409, "BucketNotEmpty");
    assert_eq!(s3.pages("/bucket?uploads", 10).await, ["0"]);
    s3.destroy("bucket").await;
}

#[tokio::test]
async fn backups_go_on_across_splits_and_restore_the_times_before_and_after_each() {
    let (old, mut moments) = (with_versions().await, Vec::new());
    let s3 = &old.s3;
    derive(s3, "bucket", OriginKind::Snapshot, "snap").await;
    old.back_up().await;
    for (round, keys) in [&["m"][..], &["dir/m", "dir/z", "x/2"]].into_iter().enumerate() {
        for key in keys {
            s3.store("/bucket/x/2", 6_000 + moments.len()).await;
            moments.push((old.mark().await, s3.objects("bucket").await));
            s3.split("bucket", key).await;
            s3.fill_keys("bucket", 100 + round).await;
        }
        moments.push((old.mark().await, s3.objects("bucket").await));
        let pulled = pull(&old.puller, &old.repository, PullOptions::default()).await.unwrap();
        assert_eq!(pulled.why_full, None);
    }
    for (number, (at, objects)) in moments.iter().enumerate() {
        let copy = format!("copy{number}");
        old.restore(s3, RestoreRequest { when: When::At(*at), ..old.bucket("bucket", Some(&copy), None) })
            .await
            .unwrap();
        assert_same(&s3.objects(&copy).await, objects);
    }
    let new = Server::alone(ClusterId(2), NEW).await;
    old.restore(&new, whole()).await.unwrap();
    assert_same(&new.objects("bucket").await, &s3.objects("bucket").await);
}

/// A link that has a bucket split just before the first call of some kind.
struct Splitting {
    link: Arc<dyn Link>,
    when: fn(&MetaRequest) -> bool,
    /// Asks for the split, and waits for it.
    signals: Arc<[tokio::sync::Notify; 2]>,
    is_over: std::sync::atomic::AtomicBool,
}

impl Link for Splitting {
    fn call<'a>(&'a self, peer: &'a Peer, call: Call) -> BoxFuture<'a, Result<plinth_transport::Reply, Failure>> {
        Box::pin(async move {
            let is_due = MetaRequest::decode(&call.header).is_ok_and(|request| (self.when)(&request));
            if is_due && !self.is_over.swap(true, std::sync::atomic::Ordering::SeqCst) {
                self.signals[0].notify_one();
                self.signals[1].notified().await;
            }
            self.link.call(peer, call).await
        })
    }
}

impl Backed {
    /// Runs some work with a client under whose hands a bucket is split.
    async fn splitting<T>(
        &self,
        role: Role,
        bucket: &str,
        when: fn(&MetaRequest) -> bool,
        work: impl AsyncFnOnce(Client) -> T,
    ) -> T {
        let signals = Arc::<[tokio::sync::Notify; 2]>::default();
        let wrap = |link| -> Arc<dyn Link> {
            Arc::new(Splitting { link, when, signals: signals.clone(), is_over: false.into() })
        };
        let client = self.s3.wire.granted(role, wrap).await;
        let split = async {
            signals[0].notified().await;
            self.s3.split(bucket, "m").await;
            signals[1].notify_one();
        };
        tokio::join!(work(client), split).0
    }
}

#[tokio::test]
async fn a_full_backup_and_a_restore_get_every_key_of_a_bucket_that_splits_under_them() {
    let old = with_versions().await;
    let reads_rows = |request: &MetaRequest| matches!(request, MetaRequest::Query(it) if it.group.0 > 0 && matches!(it.query, Query::Rows(_)));
    let back_up = async |client| pull(&client, &old.repository, PullOptions::default()).await.unwrap();
    old.splitting(Role::Backup, "bucket", reads_rows, back_up).await;
    let imports = |request: &MetaRequest| matches!(request, MetaRequest::Mutate(it) if matches!(it.command, plinth_protocol::meta::Command::Import(plinth_protocol::meta::ImportCommand::Import(_))));
    let restore = async |client| old.restore_by(&client, old.bucket("bucket", Some("copy"), None)).await.unwrap();
    old.splitting(Role::Restore, "copy", imports, restore).await;
    assert_same(&old.s3.objects("copy").await, &old.s3.objects("bucket").await);
}
