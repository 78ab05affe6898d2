//! Tests that the KEKs of buckets are leased, rotated and destroyed, in a whole cluster whose days last a fifth of a
//! second.

use crate::objects::{PATIENCE, content, deadline};
use plinth_client::{Client, DataKey, KEK_DESTROYED, Kek, Protection, Storing};
use plinth_keys::queries;
use plinth_protocol::bucket::{BucketChange, Versioning};
use plinth_protocol::keys::destruction::{LiftVeto, ShredRow, ShredState, StartShred, Veto};
use plinth_protocol::keys::encryption::{KekRing, KekScope, KmsChoice};
use plinth_protocol::keys::rotation::{KeyTarget, RekeyCursor};
use plinth_protocol::meta::*;
use plinth_protocol::object::lock;
use plinth_protocol::object::lock::{LegalHold, LockRule};
use plinth_protocol::object::{Content, Etag, ObjectBody, PartRow, StoredHeaders};
use plinth_protocol::stripe::{Code, Owner};
use plinth_protocol::wire::Wire;
use plinth_protocol::*;
use plinth_sim::{Cluster, Shape};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const META: NodeId = NodeId(1);
const SPEED: u64 = 5 * 86_400;
const KEEP: Duration = Duration::from_secs(2);
/// The bucket that the two shards divide, between the keys `a` and `z`.
const DIVIDED: BucketId = BucketId(1 << 63);
const HEADERS: StoredHeaders = StoredHeaders { standard: Vec::new(), user: Vec::new() };
const SECRET: [u8; 32] = [7; 32];

struct Test {
    cluster: Cluster,
    gateway: Client,
    operator: Client,
    key_manager: JoinHandle<()>,
}

async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let end = Instant::now() + 2 * PATIENCE;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < end, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn bytes_of(key: &str) -> Vec<u8> {
    content(key.bytes().map(u64::from).sum(), if key.ends_with("large") { 200_000 } else { 100 })
}

impl Test {
    async fn start(speed: u64) -> Test {
        let shape = Shape { metas: 1, storages: 3, code: Code::new(2, 1), shards: 2, ..Shape::default() };
        let mut cluster = Cluster::start(shape).await;
        cluster.kek_keep = KEEP;
        cluster.stop_node(META).await;
        cluster.start_node(META).await;
        let (gateway, operator) = (cluster.client().await, cluster.operator_over(|link| link).await);
        let key_manager = cluster.start_key_manager(META, speed).await;
        Test { cluster, gateway, operator, key_manager }
    }

    async fn restart_key_manager(&mut self) {
        self.key_manager.abort();
        self.key_manager = self.cluster.start_key_manager(META, SPEED).await;
    }

    async fn stop(mut self) {
        self.key_manager.abort();
        let _ = (&mut self.key_manager).await;
        for node in self.cluster.map.nodes.clone() {
            self.cluster.stop_node(node.node).await;
        }
    }

    async fn bucket(&self, name: &str, changes: Vec<BucketChange>) -> BucketId {
        match self.gateway.create_bucket(name, "root", None, None, changes).await.unwrap() {
            Outcome::Bucket(row) => row.bucket,
            other => panic!("{other:?}"),
        }
    }

    async fn divided_bucket(&self) -> BucketId {
        let (bucket, name, owner, changes) = (DIVIDED, "divided".into(), "root".into(), Vec::new());
        let create = CreateBucket { bucket, name, owner, location: None, numbered: false, access: None, changes };
        self.system(BucketCommand::CreateBucket(create)).await;
        for key in ["a", "z"] {
            assert_eq!(self.commit(bucket, key, BucketCommand::OpenBucket(bucket)).await, Outcome::Done);
        }
        self.system(BucketCommand::ActivateBucket(bucket)).await;
        assert_eq!(self.gateway.shards_of(bucket).await.unwrap().len(), 2);
        bucket
    }

    async fn system(&self, command: BucketCommand) -> Outcome {
        self.gateway.mutate(GROUP_SYSTEM, command.into(), None, deadline()).await.unwrap()
    }

    async fn commit(&self, bucket: BucketId, key: &str, command: impl Into<Command>) -> Outcome {
        self.gateway.mutate(self.gateway.group_of(bucket, key), command.into(), None, deadline()).await.unwrap()
    }

    async fn store(&self, owner: Owner, key: DataKey) -> (Content, u64) {
        let bytes = bytes_of(&owner.key);
        let mut writer =
            self.gateway.write(owner, Some(bytes.len() as u64), Storing { key: Some(key), compresses: false });
        writer.write(&bytes).await.unwrap();
        (writer.finish().await.unwrap(), bytes.len() as u64)
    }

    /// Stores the bytes of an object, and returns its commit.
    async fn begin(&self, bucket: BucketId, key: &str, protection: Protection) -> ObjectCommand {
        let (key, version) = (key.to_owned(), self.gateway.draw_version());
        let owner = Owner { bucket, key: key.clone(), upload: None, part: None, ordinal: 0, offset: 0, version };
        let (content, size_bytes) = self.store(owner, self.gateway.new_key(bucket, &protection).await.unwrap()).await;
        ObjectCommand::PutObject(PutObject {
            bucket,
            key,
            size_bytes,
            etag: Etag { md5: [7; 16], parts: None },
            checksum: None,
            body: ObjectBody::new(HEADERS, content),
            expectation: None,
            acl: None,
            lock: None,
            tags: Vec::new(),
            version,
            via: None,
            replica: None,
            class: Default::default(),
        })
    }

    async fn put(&self, bucket: BucketId, key: &str) -> Option<VersionId> {
        match self.commit(bucket, key, self.begin(bucket, key, Protection::Bucket).await).await {
            Outcome::Object(row) => row.version,
            other => panic!("{other:?}"),
        }
    }

    /// Opens an upload with one part, and returns its Complete.
    async fn upload(&self, bucket: BucketId, key: &str) -> ObjectCommand {
        let (upload, dek) = (UploadId(7), self.gateway.new_key(bucket, &Protection::Bucket).await.unwrap());
        let create = CreateUpload {
            bucket,
            key: key.into(),
            upload,
            headers: HEADERS,
            algorithm: None,
            kind: None,
            acl: None,
            initiator: None,
            lock: None,
            tags: Vec::new(),
            envelope: Some(Box::new(dek.envelope().clone())),
            replica: None,
            class: Default::default(),
        };
        assert_eq!(self.commit(bucket, key, ObjectCommand::CreateUpload(create)).await, Outcome::Done);
        let owner = Owner {
            bucket,
            key: key.into(),
            upload: Some(upload),
            part: Some(1),
            ordinal: 0,
            offset: 0,
            version: None,
        };
        let (Content { body, compression, .. }, size_bytes) = self.store(owner, dek).await;
        let (md5, modified, request) = ([7; 16], HybridTime(0), RequestId(0));
        let part = PartRow { size_bytes, md5, modified, checksum: None, body, request, envelope: None, compression };
        let put = PutPart { bucket, key: key.into(), upload, number: 1, part };
        assert!(matches!(self.commit(bucket, key, ObjectCommand::PutPart(put)).await, Outcome::Part(_)));
        let (key, parts) = (key.into(), vec![CompletePart { number: 1, etag: "07".repeat(16), checksum: None }]);
        let complete =
            CompleteUpload { bucket, key, upload, parts, expectation: None, size_bytes: None, checksum: None };
        ObjectCommand::CompleteUpload(complete)
    }

    async fn view(&self, bucket: BucketId, key: &str, version: Option<VersionId>) -> ObjectView {
        let query = Query::Object(ObjectQuery { bucket, key: key.into(), body: true, version });
        match self.gateway.query(self.gateway.group_of(bucket, key), query, deadline()).await.unwrap() {
            Reply::Object(view) => view,
            other => panic!("{other:?}"),
        }
    }

    /// Reads an object through a gateway that has borrowed nothing yet.
    async fn read(&self, bucket: BucketId, key: &str, version: Option<VersionId>) -> Result<(), Failure> {
        let (view, client) = (self.view(bucket, key, version).await, self.cluster.client().await);
        let dek = client.key_of(bucket, &view, None).await?;
        let (mut reader, mut bytes) = (client.open(bucket, key, &view, 0..view.row.size_bytes, dek), Vec::new());
        while let Some(piece) = reader.next().await {
            bytes.extend_from_slice(&piece?);
        }
        assert!(bytes == bytes_of(key), "{key}");
        Ok(())
    }

    async fn hold(&self, bucket: BucketId, version: Option<VersionId>, hold: LegalHold) {
        let change =
            ChangeObject { bucket, key: "a".into(), version, request: None, change: ObjectChange::LegalHold(hold) };
        assert!(matches!(self.commit(bucket, "a", ObjectCommand::ChangeObject(change)).await, Outcome::Object(_)));
    }

    async fn request(&self, command: impl Into<Command>) -> JobId {
        match self.operator.mutate(GROUP_SYSTEM, command.into(), None, deadline()).await.unwrap() {
            Outcome::Job(job) => job.id,
            Outcome::Done => JobId(0),
            other => panic!("{other:?}"),
        }
    }

    async fn rekey(&self, target: KeyTarget) -> JobId {
        let (by, reason, cursor) = (String::new(), String::new(), Some(RekeyCursor::new(target, 0).to_bytes()));
        self.request(JobCommand::CreateJob(CreateJob { kind: JobKind::Rekey, by, reason, idle_ms: None, cursor })).await
    }

    async fn shred(&self, buckets: Vec<BucketId>) -> JobId {
        let (account, by, reason) = ("root".into(), "mai".into(), "a test".into());
        self.request(KeyCommand::StartShred(StartShred {
            account,
            bucket: None,
            buckets,
            is_erasure: true,
            by,
            reason,
        }))
        .await
    }

    async fn veto(&self) {
        let placed = JobChange { by: "backup".into(), at: HybridTime(0), reason: String::new() };
        let (name, digest) = ("v".into(), plinth_iam::secret::sha256(&SECRET));
        self.request(KeyCommand::PlaceVeto(Veto { name, target: KeyTarget::All, digest, placed, until_ms: None }))
            .await;
    }

    async fn lift(&self) {
        self.request(KeyCommand::LiftVeto(LiftVeto { name: "v".into(), secret: SECRET.into() })).await;
    }

    async fn ended(&self, id: JobId) -> JobRow {
        until("the job ends", async || {
            let reply = self.operator.query(GROUP_SYSTEM, Query::Jobs(JobsQuery::new(true)), deadline()).await;
            let Ok(Reply::Jobs(list)) = reply else { return None };
            list.jobs.into_iter().find(|job| job.id == id && job.state.is_finished())
        })
        .await
    }

    async fn reaches(&self, job: JobId, state: ShredState) -> ShredRow {
        until(state.name(), async || queries::shred(&self.operator, job).await.ok().filter(|it| it.state == state))
            .await
    }

    async fn ring(&self, bucket: BucketId) -> Option<KekRing> {
        queries::rings(&self.operator, &KeyTarget::Bucket(bucket)).await.unwrap().pop()
    }

    async fn wait_days(&self, days: u64) {
        let run_ms = async || queries::destructions(&self.operator).await.unwrap().clock.run_ms;
        let end_ms = run_ms().await + days * lock::DAY_MS;
        until("days pass", async || (run_ms().await > end_ms).then_some(())).await;
    }

    /// Returns whether any key of the KMS opens an object, directly or by any version of these rings.
    fn is_exposed(&self, view: &ObjectView, rings: &[KekRing]) -> bool {
        let envelope = view.body.as_ref().unwrap().envelope.as_deref().unwrap();
        self.cluster.kms.keys().into_values().any(|key| {
            let versions = rings.iter().flat_map(|ring| &ring.versions);
            let keks: Vec<_> = versions.filter_map(|version| key.unwrap_key(&version.wrapped).ok()).collect();
            keks.into_iter()
                .chain([key])
                .any(|key| Kek { version: envelope.kek, key, stored: None }.open(envelope, None).is_ok())
        })
    }
}

fn locking() -> Vec<BucketChange> {
    vec![BucketChange::Versioning(Versioning::Enabled), BucketChange::Lock(LockRule::default())]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_is_read_after_the_old_version_has_been_destroyed() {
    let mut test = Test::start(SPEED).await;
    let (bucket, locked) = (test.divided_bucket().await, test.bucket("locked", locking()).await);
    let versions = [test.put(locked, "a").await, test.put(locked, "a").await];
    test.hold(locked, versions[0], LegalHold::On).await;
    let keys = ["a", "a-large", "z", "z-large"];
    for key in keys {
        test.put(bucket, key).await;
    }
    let kms = KmsChoice { key_id: "hr".into(), context: r#"{"a":"b"}"#.into(), bucket_key: false };
    test.commit(bucket, "kms", test.begin(bucket, "kms", Protection::Kms(kms)).await).await;
    let late = test.begin(bucket, "late-large", Protection::Bucket).await;
    let complete = test.upload(bucket, "upload-large").await;
    // A new key manager goes on with the job once the KMS is back.
    test.cluster.kms.set_down(true);
    let job = test.rekey(KeyTarget::All).await;
    test.wait_days(1).await;
    test.restart_key_manager().await;
    test.cluster.kms.set_down(false);
    let job = test.ended(job).await;
    assert_eq!(job.result.as_deref(), Some("buckets with a new KEK version: 2; DEKs rewrapped: 8"));
    assert_eq!(job.progress.map(|progress| (progress.done, progress.total)), Some((7, Some(7))));
    assert!(matches!(test.commit(bucket, "late-large", late).await, Outcome::Object(_)));
    let are_new = || test.cluster.kms.keys().keys().map(|name| name.ends_with("-2")).eq([true, true]);
    until("version 1 is destroyed", async || are_new().then_some(())).await;
    assert!(matches!(test.commit(bucket, "upload-large", complete).await, Outcome::Object(_)));
    for key in keys.into_iter().chain(["kms", "late-large", "upload-large"]) {
        assert_eq!(test.read(bucket, key, None).await, Ok(()), "{key}");
    }
    for version in versions {
        assert_eq!(test.read(locked, "a", version).await, Ok(()));
    }
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_key_of_the_kms_opens_shredded_data_or_an_older_copy_of_its_rows() {
    let mut test = Test::start(SPEED).await;
    let (bucket, other) = (test.divided_bucket().await, test.bucket("other", Vec::new()).await);
    test.veto().await;
    for (bucket, key) in [(bucket, "a"), (bucket, "z-large"), (other, "a")] {
        test.put(bucket, key).await;
    }
    let oldest = test.view(bucket, "a", None).await;
    assert_eq!(test.ended(test.rekey(KeyTarget::Bucket(bucket)).await).await.state, JobState::Done);
    let views = [oldest, test.view(bucket, "a", None).await, test.view(bucket, "z-large", None).await];
    let rings = queries::rings(&test.operator, &KeyTarget::All).await.unwrap();
    let late = test.begin(bucket, "late", Protection::Bucket).await;
    let job = test.shred(vec![bucket]).await;
    test.wait_days(8).await;
    assert!(views.iter().all(|view| test.is_exposed(view, &rings)), "the veto keeps both versions");
    test.cluster.kms.set_down(true);
    test.lift().await;
    test.reaches(job, ShredState::Destroying).await;
    test.restart_key_manager().await;
    test.cluster.kms.set_down(false);
    let shred = test.reaches(job, ShredState::Done).await;
    assert!(!views.iter().any(|view| test.is_exposed(view, &rings)));
    assert!(shred.ended.unwrap().at >= shred.destroyed.unwrap().after(KEEP.as_millis() as u64), "leases have ended");
    assert_eq!(shred.buckets.iter().map(|of| (of.objects, of.bytes, of.keys.len())).next(), Some((2, 200_100, 2)));
    assert_eq!(test.read(bucket, "a", None).await.unwrap_err().text, KEK_DESTROYED);
    assert_eq!(test.gateway.kek(KekScope::Bucket(bucket), None).await.err().unwrap().text, KEK_DESTROYED);
    assert!(
        matches!(test.commit(bucket, "late", late).await, Outcome::Refused(it) if it.kind == RefusalKind::NoSuchKek)
    );
    let delete =
        DeleteObject { bucket, key: "a".into(), expectation: None, bypass: false, version: None, replica: None };
    assert_eq!(test.commit(bucket, "a", ObjectCommand::DeleteObject(delete)).await, Outcome::Deleted(true));
    assert_eq!((test.read(other, "a", None).await, test.cluster.kms.keys().len()), (Ok(()), 1));
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_from_the_waiting_time_saves_all_buckets_of_a_shred() {
    let test = Test::start(SPEED).await;
    let (plain, locked) = (test.bucket("plain", Vec::new()).await, test.bucket("locked", locking()).await);
    let version = test.put(locked, "a").await;
    test.put(locked, "a").await;
    test.put(plain, "a").await;
    test.veto().await;
    let job = test.shred(vec![plain.min(locked), plain.max(locked)]).await;
    test.hold(locked, version, LegalHold::On).await;
    test.lift().await;
    let job = test.ended(job).await;
    assert_eq!(job.result.unwrap(), "locked has versions under a retention or a legal hold: 1; one is \"a\"");
    for bucket in [plain, locked] {
        assert_eq!(test.read(bucket, "a", None).await, Ok(()));
        test.put(bucket, "thawed").await;
    }
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_of_a_removed_bucket_is_destroyed_only_if_its_shards_have_nothing_under_it() {
    let test = Test::start(SPEED).await;
    let (full, empty) = (test.divided_bucket().await, test.bucket("empty", Vec::new()).await);
    test.put(full, "z").await;
    test.gateway.new_key(empty, &Protection::Bucket).await.unwrap();
    // What a stolen gateway can do: it does not ask the shards whether the bucket is empty.
    test.system(BucketCommand::BeginDeleteBucket(full)).await;
    assert_eq!(test.system(BucketCommand::RemoveBucket(full)).await, Outcome::Done);
    let due_ms = async || test.ring(full).await.unwrap().retired[0].due_ms;
    let first = due_ms().await;
    test.gateway.delete_bucket("empty", empty).await.unwrap();
    until("the empty bucket's KEK goes", async || test.ring(empty).await.is_none().then_some(())).await;
    until("the other one is put off", async || (due_ms().await > first).then_some(())).await;
    assert_eq!((test.read(full, "z", None).await, test.cluster.kms.keys().len()), (Ok(()), 1));
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kek_is_rotated_after_a_year_without_a_request() {
    let test = Test::start(40 * SPEED).await;
    let bucket = test.bucket("old", Vec::new()).await;
    test.put(bucket, "a").await;
    let job = test.ended(JobId(JOB_ID_FIRST)).await;
    assert_eq!((job.kind, job.state), (JobKind::Rekey, JobState::Done));
    assert_eq!(test.view(bucket, "a", None).await.body.unwrap().envelope.unwrap().kek, 2);
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_lease_spares_the_kms_and_ends_while_that_is_down() {
    let test = Test::start(1).await;
    let bucket = test.bucket("busy", Vec::new()).await;
    test.put(bucket, "a").await;
    let (view, client) = (test.view(bucket, "a", None).await, test.cluster.client().await);
    let (calls, began) = (test.cluster.kms.calls(), Instant::now());
    for _ in 0..1000 {
        client.key_of(bucket, &view, None).await.unwrap();
    }
    let key_leases = 1 + (began.elapsed().as_millis() / (KEEP / 2).as_millis()) as u64;
    assert!((1..=key_leases).contains(&(test.cluster.kms.calls() - calls)));
    test.cluster.kms.set_down(true);
    let failure = until("the lease ends", async || client.key_of(bucket, &view, None).await.err()).await;
    assert!(began.elapsed() >= KEEP && failure.kind == FailureKind::Unavailable, "{failure}");
    assert_eq!(client.default_key(bucket).await.err().map(|it| it.kind), Some(FailureKind::Unavailable));
    test.cluster.kms.set_down(false);
    until("the KMS is back", async || client.key_of(bucket, &view, None).await.ok()).await;
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forged_envelope_keeps_no_other_under_the_old_version() {
    let test = Test::start(SPEED).await;
    let bucket = test.bucket("bucket", Vec::new()).await;
    let mut forged = Command::from(test.begin(bucket, "a", Protection::Bucket).await);
    forged.each_envelope_mut(|_, envelope| envelope.wrapped[0] ^= 1);
    test.commit(bucket, "a", forged).await;
    test.put(bucket, "b").await;
    let job = test.ended(test.rekey(KeyTarget::All).await).await;
    assert!(job.state == JobState::Failed && job.result.unwrap().contains("the envelope of a does not open"));
    assert_eq!(test.view(bucket, "b", None).await.body.unwrap().envelope.unwrap().kek, 2);
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retired_version_that_the_kms_lacks_counts_as_destroyed_only_while_the_newest_opens() {
    let test = Test::start(1).await;
    let bucket = test.bucket("bucket", Vec::new()).await;
    test.put(bucket, "a").await;
    assert_eq!(test.ended(test.rekey(KeyTarget::Bucket(bucket)).await).await.state, JobState::Done);
    let versions = test.ring(bucket).await.unwrap().versions;
    assert_eq!(versions.len(), 2);
    for (gone, kind) in versions.iter().zip([FailureKind::Denied, FailureKind::Unavailable]) {
        plinth_iam::kms::Kms::destroy(&*test.cluster.kms, &gone.kms_key.name).await.unwrap();
        let lent = test.cluster.client().await.kek(KekScope::Bucket(bucket), Some(1)).await;
        assert_eq!(lent.err().map(|failure| failure.kind), Some(kind));
    }
    test.stop().await;
}

#[test]
fn a_client_drops_a_borrowed_kek_that_a_recovery_has_lost() {
    use plinth_sim::{Setup, Speed, Trace, World};
    let mut setup = Setup::new(Shape { metas: 3, ..Shape::default() }, Speed::FLASH);
    setup.kek_keep = Duration::from_secs(300);
    let mut world = World::start_as(1, setup, Trace::default());
    world.client(async |client| {
        let scope = KekScope::Bucket(crate::objects::bucket(&client).await);
        tokio::time::sleep(Duration::from_secs(10)).await;
        let lost = client.kek(scope, None).await.unwrap();
        tokio::time::sleep(Duration::from_secs(30)).await;
        client.refresh_map().await.unwrap();
        assert_ne!(client.kek(scope, None).await.unwrap().key.expose(), lost.key.expose());
    });
    let survivor = NodeId(3);
    world.wait(Duration::from_secs(5));
    world.crash(survivor);
    world.wait(Duration::from_secs(15));
    world.lose(NodeId(1));
    world.lose(NodeId(2));
    world.recover_from(survivor).unwrap();
    world.restart(survivor);
    assert!(world.run(Duration::from_secs(60)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kms_that_lacks_the_key_certifies_nothing() {
    let test = Test::start(SPEED).await;
    let bucket = test.bucket("bucket", Vec::new()).await;
    test.put(bucket, "a").await;
    let name = test.ring(bucket).await.unwrap().versions.remove(0).kms_key.name;
    plinth_iam::kms::Kms::destroy(&*test.cluster.kms, &name).await.unwrap();
    test.reaches(test.shred(vec![bucket]).await, ShredState::Refused).await;
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_does_not_undo_a_change_of_encryption() {
    let test = Test::start(SPEED).await;
    let bucket = test.bucket("bucket", Vec::new()).await;
    let kms = Protection::Kms(KmsChoice { key_id: "hr".into(), context: String::new(), bucket_key: false });
    let Outcome::Object(row) = test.commit(bucket, "a", test.begin(bucket, "a", kms).await).await else { panic!() };
    let (upload, key) = (UploadId(7), String::from("a"));
    let part = async |number| {
        let (upload, part) = (Some(upload), Some(number));
        let owner = Owner { bucket, key: "a".into(), upload, part, ordinal: 0, offset: 0, version: None };
        let dek = test.gateway.new_key(bucket, &Protection::Bucket).await.unwrap();
        let (Content { body, envelope, compression }, size_bytes) = test.store(owner, dek).await;
        let (md5, modified, request) = ([7; 16], HybridTime(0), RequestId(0));
        PartRow { size_bytes, md5, modified, checksum: None, body, request, envelope, compression }
    };
    let append = AppendObject {
        bucket,
        key,
        offset: row.size_bytes,
        base: Some((row.request, row.modified)),
        upload,
        head: Some(part(1).await),
        number: 2,
        part: part(2).await,
        expectation: None,
        headers: HEADERS,
        acl: None,
        tags: Vec::new(),
    };
    let outcome = test.commit(bucket, "a", ObjectCommand::AppendObject(Box::new(append))).await;
    assert!(matches!(outcome, Outcome::Refused(it) if it.kind == RefusalKind::SourceChanged));
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotation_and_a_shred_reach_the_shards_that_are_split_off_meanwhile() {
    let test = Test::start(SPEED).await;
    let (bucket, mut link) = (test.bucket("cut", Vec::new()).await, None);
    let operator = test.cluster.operator_over(|own| link.insert(own).clone()).await;
    let (link, keys) = (link.unwrap(), ["a", "g-large", "m", "t-large", "z"]);
    for key in keys {
        test.put(bucket, key).await;
    }
    let job = test.rekey(KeyTarget::All).await;
    for key in ["m", "g", "t"] {
        plinth_sim::split_shard(&operator, &*link, bucket, key).await.unwrap();
    }
    assert_eq!(test.ended(job).await.state, JobState::Done);
    let is_new = || test.cluster.kms.keys().keys().all(|name| name.ends_with("-2"));
    until("version 1 is destroyed", async || is_new().then_some(())).await;
    let mut views = Vec::new();
    for key in keys {
        assert_eq!(test.read(bucket, key, None).await, Ok(()), "{key}");
        views.push(test.view(bucket, key, None).await);
    }
    let rings = queries::rings(&test.operator, &KeyTarget::All).await.unwrap();
    let job = test.shred(vec![bucket]).await;
    plinth_sim::split_shard(&operator, &*link, bucket, "z").await.unwrap();
    test.reaches(job, ShredState::Done).await;
    assert!(!views.iter().any(|view| test.is_exposed(view, &rings)));
    for key in keys {
        let delete =
            DeleteObject { bucket, key: key.into(), expectation: None, version: None, bypass: false, replica: None };
        let write = CreateUpload {
            bucket,
            key: key.into(),
            upload: UploadId(1),
            headers: HEADERS,
            algorithm: None,
            kind: None,
            acl: None,
            initiator: None,
            lock: None,
            tags: Vec::new(),
            envelope: None,
            replica: None,
            class: Default::default(),
        };
        assert!(
            matches!(test.commit(bucket, key, ObjectCommand::CreateUpload(write)).await, Outcome::Refused(_)),
            "{key}"
        );
        assert_eq!(test.commit(bucket, key, ObjectCommand::DeleteObject(delete)).await, Outcome::Deleted(true));
    }
    test.stop().await;
}
